"""What must hold with no fault, within the tolerance that `status` reported, and beyond it."""

import contextlib
import re
import signal
import time
from pathlib import Path
from typing import Any

from machines import Node
from model import Name, Unavailable
from store import Store, has_sound_disk, last_words, note

# The remedies of `status` that need no decision and no new hardware.
REMEDIES = re.compile(r"`ashlar (disk remove \w+|cluster audit|cluster confirm-restore|(?:backup|cluster snapshot) release)`")
# The advice to restart a node is followed once, and only if the problem lasts.
RESTART_AFTER_SECONDS = 15


def tolerance(store: Store, domain: str = "disks") -> int:
    def reported() -> int:
        if not (found := store.status()["tolerance"]):
            raise Unavailable("the tolerance is unknown")
        return int(found[domain])

    count = store.until("status", reported)
    note(f"status tolerates the loss of {count} {domain}")
    return count


def expect_healthy(store: Store) -> None:
    """The store becomes healthy, returns every object and accepts writes."""
    expect_readable(store)
    await_health(store)
    done: set[Name | str] = set()
    store.until("the clients' objects to read", lambda: store.traffic.verify(done))
    seed = store.random.random()
    store.until("writes", lambda: store.model.write(store.gateway(), seed))


def expect_tolerated(store: Store) -> None:
    """Every object reads, and `status` reports missing disks. Writes may fail."""

    def reports_missing_disks() -> None:
        if hides_missing_disks(store):
            raise Unavailable("status reports healthy")

    expect_readable(store)
    store.until("a report of the missing disks", reports_missing_disks)
    try_writes(store)


def expect_no_wrong_answer(store: Store, start_seconds: float = 15) -> None:
    """Anything may fail, but every answer is right. The affected nodes must have restarted since the fault."""
    deadline = time.monotonic() + start_seconds
    while time.monotonic() < deadline and any(node.is_running() and not node.passes("serves") for node in store.nodes):
        time.sleep(0.3)
    for node in store.nodes:
        if node.process and not node.is_running():
            note(f"{node} exited: {last_words(node)}")
    with contextlib.suppress(Unavailable):
        assert not hides_missing_disks(store), "status reports healthy although disks are missing"
    with contextlib.suppress(Unavailable):
        store.model.verify(store.gateway(), set())
    try_writes(store)


def expect_readable(store: Store) -> None:
    done: set[Name | str] = set()

    def read() -> None:
        require(store, "serves")
        store.model.verify(store.gateway(), done)

    store.until("every object to read", read)


def try_writes(store: Store, may_be_lost: bool = False) -> None:
    seed = store.random.random()
    with contextlib.suppress(Unavailable):
        store.model.write(store.gateway(), seed, may_be_lost)


def await_health(store: Store) -> None:
    restart_at = dict.fromkeys(store.nodes, time.monotonic() + RESTART_AFTER_SECONDS)

    def check() -> None:
        require(store, "ready")
        while store.next_steps:
            if is_wanted(store, command := store.next_steps.pop(0)):
                store.command(*command.split())
        status = store.status()
        if status["health"] != "healthy":
            follow_remedies(store, status, restart_at)
            raise Unavailable("; ".join(f"{one['summary']} ({one['remedy']})" for one in status["problems"]))
        identify_disks(store, status)
        shape = tuple(len(node.disks) for node in store.nodes)
        require_tolerance(status, store.full_tolerance[shape])
        if not store.full_tolerance or len(shape) == 2:
            store.full_tolerance[shape] = status["tolerance"]["disks"]

    store.until("a healthy status", check)


def follow_remedies(store: Store, status: Any, restart_at: dict[Node, float]) -> None:
    advice = "\n".join(f"{problem['summary']} {problem['remedy']}" for problem in status["problems"])
    for command in dict.fromkeys(REMEDIES.findall(advice)):
        if not is_wanted(store, command):
            continue
        note(f"ashlar {command}, as status advises")
        store.run(*command.split(), node=store.gateway())
    # Only discarded writes explain so many orphans. After any other step, the warning is a finding.
    counts = re.findall(r"audit\.orphans_max to at least (\d+)", advice)
    if counts and store.recoveries + store.restores:
        note("restart with a higher --orphans-max, as status advises")
        for node in store.nodes:
            node.orphans_max = max(map(int, counts))
        store.stop(store.nodes, signal.SIGTERM)
        store.start()
    for node, due in list(restart_at.items()):
        if time.monotonic() > due and re.search(rf"(?m)^(?=.*\b{node}\b).*restart the node", advice):
            note(f"restart {node}, as status advises")
            del restart_at[node]
            store.stop([node], signal.SIGTERM)
            store.start()


def is_wanted(store: Store, command: str) -> bool:
    return command.replace("backup release", "cluster snapshot release") not in store.postponed


def identify_disks(store: Store, status: Any) -> None:
    for disk in store.disks:
        found = [one for one in status["disks"] if Path(one["directory"] or "").is_relative_to(disk.path)]
        if not found:
            raise Unavailable(f"status does not list {disk}")
        assert len(found) == 1, f"a healthy status counts {disk} twice: {[one['directory'] for one in found]}"
        disk.id = found[0]["disk"]


def require_tolerance(status: Any, expected: int) -> None:
    count = status["tolerance"] and status["tolerance"]["disks"]
    if count is None or count < expected:
        raise Unavailable(f"status is {status['health']} and tolerates {count} disks instead of {expected}")


def hides_missing_disks(store: Store) -> bool:
    return any(disk.fault in ("wiped", "unmounted") for disk in store.disks) and store.status()["health"] == "healthy"


def require(store: Store, health_check: str) -> None:
    for node in store.nodes:
        if node.process and has_sound_disk(node) and not node.passes(health_check):
            raise Unavailable(f"{node} fails /health/{health_check}")
