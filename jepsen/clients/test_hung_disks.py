"""Disks that hang, or fail while idle. Needs root to mount and freeze. Run: test_hung_disks.py BINARY [WORD]"""

import signal
import time

from botocore.exceptions import BotoCoreError, ClientError
from deployment import Objects, main
from launcher import FIRST_PORT, run, wait
from loop_disks import Node, Site, site
from suite import check, equal

RESUME_SECONDS = 15
# Longer than every disk timeout.
STALL_SECONDS = 14


def single(place: Site, count: int = 6) -> tuple[Node, Objects]:
    node = Node(place, [place.disk() for _ in range(count)]).ready()
    return node, Objects(node.s3)


def writes_resume(node: Node, objects: Objects, size: int = 300_000) -> None:
    def writes() -> bool:
        assert node.process.poll() is None, "the node has exited"
        try:
            objects.add(node.s3, [size])
        except (BotoCoreError, ClientError):
            return False
        return True

    began = time.monotonic()
    wait("a write", writes)
    gap = time.monotonic() - began
    print(f"writes resumed after {gap:.1f} s")
    assert gap < RESUME_SECONDS


def survives_a_crash(node: Node, objects: Objects) -> None:
    objects.add(node.s3)
    node.kill()
    node.start()
    objects.verify(node.ready().s3)
    assert "panicked" not in node.log()


@check
def an_idle_disk_shows_its_errors(place: Site) -> None:
    node, _ = single(place)
    place.fail(node.disks[4])
    wait("the probe", lambda: node.listed(node.disks[4])["state"] == "out of service")
    bad, good = node.listed(node.disks[4]), node.listed(node.disks[3])
    assert bad["read_errors"] and bad["write_errors"] and good["latency_ms"], (bad, good)
    equal((good["node_name"], good["read_errors"], good["write_errors"]), ("n1", 0, 0), "a working disk")


@check
def a_thawed_primary_returns_and_the_next_one_can_hang(place: Site) -> None:
    node, objects = single(place)
    for _ in range(2):
        (primary,) = (disk for disk in node.disks if any(disk.rglob("identity.json")))
        with place.frozen(primary):
            writes_resume(node, objects)
            objects.verify(node.s3)
        wait("the disk", lambda disk=primary: node.listed(disk)["state"] == "healthy")
        wait("its demotion", lambda disk=primary: not any(disk.rglob("identity.json")))
    survives_a_crash(node, objects)


@check
def a_node_starts_without_a_frozen_disk_and_opens_it_later(place: Site) -> None:
    node, objects = single(place)
    for disk in node.disks[5], node.disks[0]:
        node.process.kill()
        node.process.wait()
        with place.frozen(disk):
            node.start()
            writes_resume(node, objects)
            objects.verify(node.ready().s3)
        wait("the disk", lambda disk=disk: node.listed(disk)["state"] == "healthy")
    survives_a_crash(node, objects)


def replace_frozen(place: Site, node: Node, objects: Objects, position: int) -> None:
    old, new = node.disks[position], place.disk()
    with place.frozen(old):
        writes_resume(node, objects)
        run(*node.command("disk", "replace", old, new, "--wait"))
        objects.verify(node.ready().s3)
    survives_a_crash(node, objects)


@check
def a_hung_first_disk_is_replaced(place: Site) -> None:
    replace_frozen(place, *single(place), 0)


@check
def a_hung_secondary_is_replaced(place: Site) -> None:
    replace_frozen(place, *single(place), 1)


def cluster(place: Site) -> list[Node]:
    peers = "--peers", f"127.0.0.{{1...3}}:{FIRST_PORT + 1}"
    nodes = [Node(place, [place.disk(), place.disk()], *peers, number=number) for number in (1, 2, 3)]
    return [node.ready() for node in nodes]


@check
def a_hung_majority_keeps_its_logs_and_no_node_is_ready(place: Site) -> None:
    nodes = cluster(place)
    objects = Objects(nodes[0].s3)
    with place.frozen(nodes[1].disks[0], nodes[2].disks[0]):
        time.sleep(STALL_SECONDS)
        equal([node.is_ready() for node in nodes], [False] * 3, "readiness")
    writes_resume(nodes[0], objects)
    assert not any("restarting" in node.ready().log() for node in nodes)


@check
def the_metadata_disk_of_a_peer_is_replaced(place: Site) -> None:
    nodes = cluster(place)
    replace_frozen(place, nodes[0], Objects(nodes[0].s3), 0)


@check
def one_of_two_disks_hangs(place: Site) -> None:
    node, objects = single(place, 2)
    with place.frozen(node.disks[0]):
        writes_resume(node, objects, size=100)
    wait("the disk", lambda: node.listed(node.disks[0])["state"] == "healthy")
    objects.verify(node.s3)


@check
def a_pause_or_a_stall_of_all_disks_fails_none(place: Site) -> None:
    node, objects = single(place)
    node.process.send_signal(signal.SIGSTOP)
    time.sleep(STALL_SECONDS)
    node.process.send_signal(signal.SIGCONT)
    with place.frozen(*node.disks):
        time.sleep(STALL_SECONDS)
        assert not node.is_ready()
    writes_resume(node, objects)
    equal({node.ready().listed(disk)["state"] for disk in node.disks}, {"healthy"}, "states")
    assert "restarting" not in node.log()


if __name__ == "__main__":
    main(site)
