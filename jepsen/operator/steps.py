"""The manual's procedures, and accidents. Random and scripted sequences are made of these."""

import contextlib
import os
import shutil
import signal
import time
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path

import oracle
from machines import Disk, Node
from model import Unavailable
from store import LOSS_SECONDS_MAX, Refused, Store, has_sound_disk, note

# A write that is this old survives the loss of every metadata replica.
ARCHIVE_SECONDS = LOSS_SECONDS_MAX


def deploy(store: Store, nodes: int, disks: int, binary: Path | None = None, user: int = 0) -> None:
    for _ in range(nodes):
        store.new_node(disks, binary or store.binary, user)
    store.start()
    oracle.await_health(store)
    # The key is exported because encryption requires that. No recovery gets to use the file.
    key = store.home / "mnt" / "master.key"
    member = f"--member={store.disks[0].path}"
    store.until("the master key", lambda: store.run("master-key", "export", str(key), member))
    key.unlink()
    store.until("buckets", lambda: store.model.create_buckets(store.gateway()))
    oracle.expect_healthy(store)


def restart(store: Store, nodes: Iterable[Node], how: signal.Signals = signal.SIGTERM) -> None:
    store.stop(nodes, how)
    store.start()


def upgrade(store: Store) -> None:
    for node in store.nodes:
        if len(store.nodes) >= 3:
            store.command("node", "can-stop", node.name)
        note(f"upgrade {node}")
        node.binary = store.binary
        restart(store, [node])
        store.until("readiness", lambda: oracle.require(store, "ready"))
        oracle.expect_tolerated(store)


def add_disk(store: Store, node: Node) -> None:
    disk = node.new_disk()
    store.command("disk", "add", node.name, str(disk.path))
    node.disks.append(disk)


def remove_disk(store: Store, disk: Disk) -> None:
    try:
        store.command("disk", "drain", disk.id, "--wait")
    except Refused as refusal:
        note(str(refusal))
        return
    store.command("disk", "remove", disk.id, removes=disk.id)
    note(f"detach {disk}")
    disk.discard()


def replace_disk(store: Store, old: Disk) -> None:
    """Replaces a working or failed disk with one at a new mount point."""
    new = old.node.new_disk()
    note(f"replace {old} with {new}")
    answer = store.command("disk", "replace", old.id, str(new.path), "--wait")
    assert "can be detached" in answer, f"{old} cannot be detached after its replacement: {answer}"
    old.node.disks.insert(old.node.disks.index(old), new)
    note(f"detach {old}")
    old.discard()


def replace_wiped(store: Store) -> None:
    """Replaces the wiped disks at their mount points, one at a time. A node that lost all of them replaces itself."""
    # During a rebalance or under a recovery's hold, one rebuild may wait for the other disk. The manual then starts both.
    jobs = str(store.until("status", store.status)["jobs"]) if all(node.process for node in store.nodes) else ""
    may_wait = "rebalance" in jobs or store.recoveries > 0
    mode = "--detach" if may_wait and sum(disk.fault == "wiped" for disk in store.disks) > 1 else "--wait"
    for node in store.nodes:
        wiped = [disk for disk in node.disks if disk.fault == "wiped"]
        is_empty = wiped == node.disks
        for disk in wiped:
            if not is_empty:
                store.command("disk", "replace", disk.id, str(disk.path), mode)
            disk.fault = None
        store.start()


def replace_damaged(store: Store) -> None:
    wipe(store, [disk for disk in store.disks if disk.fault == "damaged"])
    oracle.expect_tolerated(store)
    replace_wiped(store)


def add_node(store: Store) -> None:
    store.new_node(min(len(store.nodes[0].disks), 2), store.binary)
    if len(store.nodes) == 2:
        # A single node runs without peers.
        store.stop(store.nodes, signal.SIGTERM)
    store.start()


def remove_node(store: Store, node: Node) -> None:
    other = next(other for other in store.nodes if other is not node)
    try:
        store.command("node", "drain", node.name, node=other)
    except Refused as refusal:
        note(str(refusal))
        return
    store.command("node", "remove", node.name, "--wait", removes=node.name, node=other)
    store.stop([node], signal.SIGTERM)
    store.nodes.remove(node)
    for disk in list(node.disks):
        disk.discard()


def wipe(store: Store, disks: list[Disk], is_live: bool = False) -> None:
    for disk in disks:
        if not is_live or all(other in disks or other.fault for other in disk.node.disks):
            store.stop([disk.node])
        note(f"wipe {disk}")
        with disk.node.paused():
            disk.wipe()
    store.start()


@contextlib.contextmanager
def impaired(store: Store, disks: list[Disk], fault: str) -> Iterator[None]:
    """Runs with disks that are "unmounted", "hung", "slow" or "full". All but the last begin with a restart."""
    nodes = [] if fault == "full" else [disk.node for disk in disks]
    store.stop(nodes)
    with contextlib.ExitStack() as faults:
        note(f"{disks} are {fault}")
        for disk in disks:
            faults.enter_context(getattr(disk, fault)())
        store.start()
        yield
        if fault == "unmounted":
            store.stop(nodes)
    note(f"{disks} are no longer {fault}")


def damage(store: Store, disk: Disk, file: Path, how: str) -> None:
    """Does a "flip", "truncate" or "delete". The offset lies before the zeros that a preallocated file ends with."""
    content = file.read_bytes().rstrip(b"\0") or b"\0"
    offset = int(store.random.random() * len(content))
    note(f"{how} {disk}/{file.relative_to(disk.device)} (offset {offset} of {len(content)})")
    disk.fault = "damaged"
    if how == "delete":
        file.unlink()
    elif how == "truncate":
        os.truncate(file, offset)
    else:
        with open(file, "r+b") as opened:
            opened.seek(offset)
            opened.write(bytes([content[offset] ^ (1 << store.random.randrange(8))]))


def repair_damage(store: Store) -> None:
    """Replaces the damaged disks if `status` complains. Otherwise they stay, and count against the tolerance."""
    is_node_at_risk = not all(map(has_sound_disk, store.nodes))
    if is_node_at_risk or "disk replace" in str(store.until("status", store.status)["problems"]):
        replace_damaged(store)


def await_archive(store: Store) -> None:
    """Lets the acknowledged writes age, then adds some that a recovery may lose."""
    time.sleep(ARCHIVE_SECONDS)
    oracle.try_writes(store, may_be_lost=True)


def delete_metadata(store: Store, spared: Sequence[Node] = ()) -> None:
    store.stop(store.nodes)
    note("delete every metadata directory" + (f", except on {spared}" if spared else ""))
    for disk in store.disks:
        if disk.node in spared:
            continue
        for directory in disk.node_directories():
            shutil.rmtree(directory)


def try_recovery(store: Store) -> None:
    """Beyond the tolerance, follows the advice to recover. The command may refuse."""
    if any(node.process and "ashlar recover" in node.output() for node in store.nodes):
        try:
            store.recover()
        except Unavailable as refusal:
            note(str(refusal))
            store.start()
        oracle.expect_no_wrong_answer(store)
