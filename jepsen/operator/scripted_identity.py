"""Disks that are unmounted, mixed up, or back after they were declared dead."""

import contextlib
from pathlib import Path
from unittest import SkipTest

import oracle
import steps
from machines import TIMEOUT_SECONDS, Disk, Node, mount
from model import Unavailable
from scripted import deep, script
from store import Store


@script
def a_peer_with_unmounted_disks_does_not_join_as_a_new_node(store: Store) -> None:
    steps.deploy(store, 3, 2)
    node = store.nodes[2]
    await_recorded_mounts(store, node)
    store.stop([node])
    with contextlib.ExitStack() as stack:
        for disk in node.disks:
            stack.enter_context(disk.unmounted())
        expect_refusal(node, store.nodes, "was a mount point", "--no-bootstrap")
        assert not [entry for disk in node.disks for entry in disk.path.iterdir()], "it wrote to the system disk"


@deep
def a_refused_peer_is_replaced_by_empty_disks(store: Store) -> None:
    a_peer_with_unmounted_disks_does_not_join_as_a_new_node(store)
    node = store.nodes[2]
    steps.wipe(store, node.disks)
    steps.replace_wiped(store)
    oracle.expect_healthy(store)


@deep
def init_lets_a_refused_peer_join_on_plain_directories(store: Store) -> None:
    a_peer_with_unmounted_disks_does_not_join_as_a_new_node(store)
    node = store.nodes[2]
    with node.disks[0].unmounted(), node.disks[1].unmounted():
        node.start(store.nodes, "--init")
        assert node.process
        assert node.process.wait(TIMEOUT_SECONDS) == 0, node.output()
        assert store.cluster in node.output(), node.output()
        steps.restart(store, [node])
        oracle.expect_readable(store)


@script
def a_new_node_refuses_a_mount_point_from_fstab_that_is_not_mounted(store: Store) -> None:
    node, table = store.new_node(2, store.binary), store.home / "fstab"
    if not Path("/etc/fstab").exists():
        raise SkipTest("there is no /etc/fstab to mount over")
    table.write_text("".join(f"disk {disk.path} tmpfs nofail 0 0\n" for disk in node.disks), encoding="utf-8")
    # Only the mount namespace of this sequence sees it.
    mount("--bind", table, "/etc/fstab")
    with node.disks[1].unmounted():
        expect_refusal(node, [], "is listed in /etc/fstab and not mounted")
        assert not list(node.disks[1].path.iterdir()), "it wrote to the system disk"
    store.start()
    oracle.await_health(store)


@script
def a_disk_of_another_store_is_refused_in_any_position(store: Store) -> None:
    other = store.new_node(1, store.binary)
    store.start()
    store.until("the other store", lambda: oracle.require(store, "ready"))
    store.stop([store.nodes.pop()])
    steps.deploy(store, 1, 3)
    node, own = store.nodes[0], store.disks
    store.stop([node])
    before = modification_times(own + other.disks)
    for position in range(3):
        node.disks = own[:position] + other.disks + own[position + 1 :]
        expect_refusal(node, [], "belong to different nodes")
    assert modification_times(own + other.disks) == before, "a refused start changed a disk"
    node.disks = own
    store.start()
    oracle.expect_healthy(store)


@deep
def an_unmounted_directory_is_not_formatted(store: Store) -> None:
    steps.deploy(store, 1, 3)
    node = store.nodes[0]
    await_recorded_mounts(store, node)
    old, new = node.disks[2], node.new_disk()
    node.disks.append(new)
    with steps.impaired(store, [old, new], "unmounted"):
        store.until("readiness", lambda: oracle.require(store, "ready"))
        try:
            answer = store.run("disk", "replace", old.id, str(old.path), node=node)
        except Unavailable as refusal:
            answer = str(refusal)
        assert "was a mount point" in answer, answer
        assert not [*old.path.iterdir(), *new.path.iterdir()], "the node wrote to the system disk"
    store.start()
    oracle.expect_healthy(store)


@deep
def disks_that_the_released_version_declared_dead_rejoin(store: Store) -> None:
    steps.deploy(store, 3, 2, store.released)
    store.stop(store.nodes[2:])
    for disk in store.nodes[2].disks:
        store.command("disk", "lose", disk.id)
    oracle.expect_tolerated(store)
    for node in store.nodes:
        node.binary = store.binary
    steps.restart(store, store.nodes)
    oracle.expect_healthy(store)
    store.stop(store.nodes[:1])
    oracle.expect_tolerated(store)


def expect_refusal(node: Node, peers: list[Node], reason: str, *flags: str) -> None:
    node.start(peers, *flags)
    assert node.process
    assert node.process.wait(TIMEOUT_SECONDS) != 0, node.output()
    assert reason in node.output(), node.output()
    node.stop()


def await_recorded_mounts(store: Store, node: Node) -> None:
    """A new cluster is ready before it has raised its apply version, which the record needs."""

    def require_record() -> None:
        if "recorded this node's mount points" not in node.output():
            raise Unavailable(f"{node.name} has not logged it")

    store.until("the record of the mount points", require_record)


def modification_times(disks: list[Disk]) -> dict[Path, int]:
    return {file: file.stat().st_mtime_ns for disk in disks for file in disk.files()}
