"""Incidents with failed or hung disks, for random and scripted sequences."""

import contextlib
import itertools
import os
import time
from concurrent.futures import ThreadPoolExecutor

import loop
import oracle
import rollbacks
import steps
import trust
from machines import Disk, Node
from model import ERASURE_CODED, Name, Unavailable
from store import Store, note


def deploy(store: Store, nodes: int, disks: int, kind: type[Disk] = loop.LoopDisk) -> None:
    """Deploys a store whose clients write until the sequence ends."""
    store.disk_kind = kind
    steps.deploy(store, nodes, disks)
    store.until("the clients' bucket", store.traffic.start)


def stop_nodes_beside_a_failed_disk(store: Store, disk: Disk, nodes: list[Node]) -> None:
    """The audit gives the store an answer that the failure makes obsolete."""
    store.command("cluster", "audit")
    if trust.fail_tolerated(store, [disk]):
        trust.await_detection(store)
    for node in nodes:
        if trust.stop_if_allowed(store, node):
            break
    trust.remount(store)


def fail_idle_disks(store: Store, disks: list[Disk]) -> None:
    with store.traffic.paused():
        # The archive would otherwise still be writing to the disks.
        time.sleep(steps.ARCHIVE_SECONDS)
        store.command("cluster", "audit")
        trust.fail(disks)
        trust.await_detection(store)
        trust.check_status(store)
    trust.remount(store)


def fail_controller(store: Store, disks: list[Disk]) -> None:
    """The disks fail together and return intact, so nothing is lost."""
    rollbacks.write_objects(store)
    trust.fail(disks)
    oracle.expect_no_wrong_answer(store, start_seconds=0)
    trust.await_detection(store)
    lost = trust.delete_lost_objects(store)
    if not lost:
        trust.check_status(store)
        trust.check_readiness(store)
    trust.remount(store)
    finding = f"{len(lost)} objects on intact disks were reported as lost"
    try:
        oracle.expect_readable(store)
    except AssertionError as error:
        if lost:
            raise AssertionError(f"{finding}, and deleted as advised: {error}") from error
        raise
    assert not lost, finding


def hang_disk(store: Store, disk: Disk, replaces: bool) -> float:
    """Returns the number of seconds until the first write succeeded."""
    note(f"{disk} hangs")
    with loop.of(disk).frozen():
        seconds = write_gap(store)
        note(f"no write succeeded for {seconds:.1f} s")
        trust.check_readiness(store)
        store.until(f"writes while {disk} hangs", lambda: trust.write(store, trust.balanced(store)))
        trust.expect_reads(store, "one disk is tolerated")
        if replaces:
            trust.replace_as_advised(store, disk)
    note(f"{disk} no longer hangs")
    return seconds


def write_gap(store: Store) -> float:
    """Starts a write every second until one succeeds, so that a blocked request does not lengthen the result."""
    began = time.monotonic()
    acknowledged: list[float] = []

    def write(number: int) -> None:
        with contextlib.suppress(Unavailable):
            store.model.change(store.gateway(), Name("plain", f"gap-{number}"), os.urandom(ERASURE_CODED))
            acknowledged.append(time.monotonic())

    with ThreadPoolExecutor(trust.DETECTION_SECONDS) as pool:
        attempts = itertools.takewhile(lambda _: not acknowledged, trust.attempts(trust.DETECTION_SECONDS))
        list(pool.map(write, (number for number, _ in enumerate(attempts))))
    return min(acknowledged, default=time.monotonic()) - began
