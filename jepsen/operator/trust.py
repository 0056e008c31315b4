"""An operator who believes the store: each function asks it a question, acts on the answer and checks the result."""

import contextlib
import json
import re
import signal
import time
from collections.abc import Iterator

import loop
import oracle
import steps
from machines import Disk, Node
from model import SIZES, Name, Unavailable, request
from store import Store, detail, note

# After this time, the store's answers must reflect a fault, with or without requests.
DETECTION_SECONDS = 45


def fail(disks: list[Disk]) -> None:
    for disk in disks:
        note(f"{disk} returns I/O errors")
        loop.of(disk).fail()


def remount(store: Store) -> None:
    failed = [disk for disk in store.disks if disk.fault == "failed"]
    store.stop([disk.node for disk in failed])
    note(f"remount {failed}")
    for disk in failed:
        loop.of(disk).remount()
    store.start()


def await_detection(store: Store) -> None:
    """Waits until `status` shows the faulty disks, or has had the time to."""
    for _ in attempts(DETECTION_SECONDS):
        with contextlib.suppress(Unavailable):
            states = {one["disk"]: one["state"] for one in store.status()["disks"]}
            shown = {disk: states.get(disk.id) for disk in store.disks if disk.fault}
            if "healthy" not in shown.values():
                note(f"status shows {shown}")
                return
    note(f"status does not show every faulty disk after {DETECTION_SECONDS} s")


def stop_if_allowed(store: Store, node: Node) -> bool:
    """Stops and restarts a node that "can be stopped". The others must serve meanwhile."""
    try:
        answer = store.run("node", "can-stop", node.name, node=store.gateway())
    except Unavailable as refusal:
        note(" ".join(str(refusal).split()))
        return False
    note(answer.splitlines()[0])
    store.stop([node], signal.SIGTERM)
    expect_reads(store, f"{node} could be stopped")
    store.until(f"writes, because {node} could be stopped", lambda: write(store, balanced(store)))
    store.start()
    return True


def fail_tolerated(store: Store, candidates: list[Disk], count_max: int | None = None) -> int:
    """Fails as many of the disks as `status` tolerates, and returns that number."""
    count = oracle.tolerance(store)
    victims = [disk for disk in candidates if not disk.fault][: max(count, 0)][:count_max]
    fail(victims)
    if count >= 0:
        expect_reads(store, f"status tolerated {count} more disks")
    return len(victims)


def check_status(store: Store) -> None:
    """Every object reads, unless `status` is critical and claims no tolerance. An unknown tolerance promises nothing."""
    try:
        status = store.status()
    except Unavailable as error:
        note(str(error))
        return
    count = status["tolerance"] and status["tolerance"]["disks"]
    claim = f"status is {status['health']} and tolerates {count} disks"
    note(claim)
    if count is not None and (count >= 0 or status["health"] != "critical"):
        expect_reads(store, claim)


def check_readiness(store: Store) -> None:
    """Each node accepts writes or reports that it is not ready."""
    for node in store.nodes:
        failure = ""
        for _ in attempts(DETECTION_SECONDS):
            try:
                if node.passes("ready"):
                    write(store, node)
                break
            except Unavailable as error:
                failure = str(error)
        else:
            assert not node.passes("ready"), f"{node} stays ready, but accepts no writes: {failure}"


def delete_lost_objects(store: Store) -> list[Name]:
    """Deletes the objects that are reported as lost. The model keeps them, so the report must have been true."""
    try:
        detail(store.run("cluster", "audit", node=store.gateway()))
        report = json.loads(store.run("cluster", "durability", "--json", "--worst=1000", node=store.gateway()))
        problems = store.status()["problems"]
    except Unavailable as error:
        note("no report of lost objects: " + " ".join(str(error).split()))
        return []
    advice = [one["remedy"] for one in problems if re.search(r"\b(or|then) delete them", one["remedy"])]
    listed = report["lost"] or (report["worst"] if advice else [])
    lost = sorted({Name(one["bucket"], one["key"]) for one in listed})
    note(f"delete {len(lost)} objects that are reported as lost; status advises {advice}")
    for name in lost:
        if name in store.model.objects:
            with contextlib.suppress(Unavailable):
                request(store.gateway(), "DELETE", str(name), (204,))
    return lost


def replace_as_advised(store: Store, disk: Disk) -> None:
    def advised() -> None:
        problems = store.status()["problems"]
        if not any(re.search(f"disk (replace|remove) {disk.id}", one["remedy"]) for one in problems):
            raise Unavailable(f"status reports {[one['summary'] for one in problems]}")

    store.until(f"the advice to replace {disk}", advised)
    steps.replace_disk(store, disk)
    expect_reads(store, f"{disk} could be detached")


def expect_reads(store: Store, claim: str) -> None:
    done: set[Name | str] = set()
    store.until(f"every object to read, because {claim}", lambda: store.model.verify(balanced(store), done))


def write(store: Store, node: Node) -> None:
    for size in SIZES:
        store.model.change(node, Name("plain", f"probe-{size}"), time.time_ns().to_bytes(10, "big") * (size // 10))


def balanced(store: Store) -> Node:
    """A node that a load balancer would use."""
    for node in [store.gateway(), *store.nodes]:
        if node.passes("serves"):
            return node
    raise Unavailable("no node passes /health/serves")


def attempts(seconds: float) -> Iterator[None]:
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        yield
        time.sleep(1)
