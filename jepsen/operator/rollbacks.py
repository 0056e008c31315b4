"""Restores and repeated recoveries. Whatever happens in between, the earlier state must read until it is released."""

import contextlib
import copy
import re
import shutil
import signal
import tempfile
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import oracle
import steps
import trust
from machines import Node
from model import ERASURE_CODED, REPLICATED, Name
from store import Store, detail, note

# Long enough for garbage collection and finished moves to free data that is not held.
COLLECTION_SECONDS = 15
RELEASE_ALL = "backup release"
OBJECTS = [Name("plain", f"held-{number}") for number in range(10)]


@contextlib.contextmanager
def restored_afterwards(store: Store) -> Iterator[None]:
    """Saves a backup with `--keep-deleted`, and restores it after the block."""
    write_objects(store)
    began, objects = time.monotonic(), copy.deepcopy(store.model.objects)
    backup = store.until("a backup", lambda: save(store))
    with unreleased(store, RELEASE_ALL):
        yield
    store.stop(store.nodes, signal.SIGTERM)
    restore(store, backup)
    store.model.objects = objects
    store.traffic.allow_rollback(began)
    store.start()
    trust.expect_reads(store, "the backup was saved with --keep-deleted")


@contextlib.contextmanager
def recovered_twice(store: Store) -> Iterator[None]:
    """Loses the metadata and recovers, then repeats the recovery after the block, as the command offers."""
    write_objects(store)
    time.sleep(steps.ARCHIVE_SECONDS)
    began, objects = time.monotonic() - steps.ARCHIVE_SECONDS, copy.deepcopy(store.model.objects)
    steps.delete_metadata(store)
    with unreleased(store, RELEASE_ALL, f"{RELEASE_ALL} --recovery"):
        offer = re.search(r"--from-generation \d+", store.recover())
        assert offer, "a recovery from the archive did not offer --from-generation"
        oracle.expect_healthy(store)
        yield
    store.stop(store.nodes, signal.SIGTERM)
    store.model.objects = objects
    store.traffic.allow_rollback(began)
    store.recover(*offer[0].split())
    trust.expect_reads(store, "the first recovery was not released")


@contextlib.contextmanager
def unreleased(store: Store, *commands: str) -> Iterator[None]:
    before, store.postponed = store.postponed, [*store.postponed, *commands]
    yield
    store.command("cluster", "audit")
    time.sleep(COLLECTION_SECONDS)
    store.postponed = before


def save(store: Store) -> str:
    backup = tempfile.mkdtemp(prefix="backup-", dir=store.home / "mnt")
    note(f"ashlar cluster snapshot save {backup} --keep-deleted")
    detail(store.run("cluster", "snapshot", "save", backup, "--keep-deleted", f"--member={store.disks[0].path}"))
    return backup


def restore(store: Store, backup: str) -> None:
    """Follows the manual. A node that runs from a `node-copy` thereby loses its directory.

    The restore recreates that of the first node. The others are adopted.
    """
    keys = Path(tempfile.mkdtemp(prefix="keys-", dir=store.home / "mnt"))
    directories = [directory for disk in store.disks for directory in disk.node_directories()]
    source = next(one for one in directories if (one / "identity.json").exists() and (one / "tls/ca.key").exists())
    shutil.copytree(source / "tls", keys / "tls")
    shutil.copy(source / "root.json", keys)
    note("remove the metadata and its copies")
    for directory in directories:
        if (outdated := directory / "meta" if directory.name == "node" else directory).exists():
            shutil.rmtree(outdated)
    for node in store.nodes[1:]:
        if not any(disk.path.joinpath("node/identity.json").exists() for disk in node.disks):
            note(f"ashlar cluster snapshot adopt {node}")
            detail(store.run("cluster", "snapshot", "adopt", node.name, backup, f"--keys={keys}", member(node)))
    note(f"ashlar cluster snapshot restore {backup}")
    detail(store.run("cluster", "snapshot", "restore", backup, member(store.nodes[0])))
    store.restores += 1
    store.next_steps = ["cluster confirm-restore", RELEASE_ALL]


def member(node: Node) -> str:
    """The option for a configuration file that lists all of the node's disks, as `adopt` requires."""
    first = max(node.disks, key=lambda disk: (disk.path / "node/identity.json").exists())
    lines = [f"name = '{node}'", f"dir = '{first.path}/node'", f"internal.listen = '{node.ip}:7400'"]
    lines.append(f"data.disks = {[str(disk.path) for disk in node.disks]}")
    file = node.home / f"{node}.toml"
    file.write_text("\n".join(lines), encoding="utf-8")
    return f"--member={file}"


def write_objects(store: Store) -> None:
    note(f"write {len(OBJECTS)} objects")
    for name in OBJECTS:
        body = store.random.randbytes(store.random.choice([REPLICATED, ERASURE_CODED]))
        store.until("a write", partial(change, store, name, body))


def delete_objects(store: Store) -> None:
    note(f"delete {len(OBJECTS)} objects")
    for name in OBJECTS:
        store.until("a deletion", partial(change, store, name, None))


def change(store: Store, name: Name, body: bytes | None) -> None:
    store.model.change(store.gateway(), name, body)


def change_profile(store: Store) -> None:
    store.command("bucket", "profile", "plain", "1+2", "--wait")


def recover(store: Store) -> None:
    steps.await_archive(store)
    steps.delete_metadata(store)
    store.recover()
    oracle.expect_healthy(store)
