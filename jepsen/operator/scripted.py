"""Fixed sequences, each named after the behaviour that it checks."""

import importlib
import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from unittest import SkipTest

import oracle
import steps
from machines import ACCESS_KEY, ENV, SECRET_KEY, TIMEOUT_SECONDS
from model import ABSENT, BUCKETS, ERASURE_CODED, Name, Register, digest
from store import Store

SCRIPTS: dict[str, Callable[[Store], None]] = {}
# The names of the long scripts.
DEEP: set[str] = set()
NOBODY = 65534


def script(function: Callable[[Store], None]) -> Callable[[Store], None]:
    SCRIPTS[function.__name__] = function
    return function


def deep(function: Callable[[Store], None]) -> Callable[[Store], None]:
    DEEP.add(function.__name__)
    return script(function)


def load() -> None:
    """Registers the scripts of the `scripted_*.py` files."""
    for file in sorted(Path(__file__).parent.glob("scripted_*.py")):
        importlib.import_module(file.stem)


@script
def three_nodes_outlive_all_their_disks_and_metadata(store: Store) -> None:
    steps.deploy(store, 3, 2)
    replace_everything_and_recover(store)


@script
def one_node_outlives_all_its_disks_and_metadata(store: Store) -> None:
    steps.deploy(store, 1, 4)
    replace_everything_and_recover(store)


@script
def disks_that_open_late_lose_no_write(store: Store) -> None:
    steps.deploy(store, 1, 3)
    with steps.impaired(store, store.disks[1:], "slow"):
        oracle.expect_no_wrong_answer(store, start_seconds=90)
    store.start()
    oracle.expect_tolerated(store)
    expect = oracle.expect_tolerated if oracle.tolerance(store) > 0 else oracle.expect_no_wrong_answer
    steps.wipe(store, store.disks[:1])
    expect(store)


@script
def a_replaced_first_disk_can_be_detached(store: Store) -> None:
    steps.deploy(store, 1, 2)
    steps.replace_disk(store, store.disks[0])
    steps.restart(store, store.nodes, signal.SIGKILL)
    oracle.expect_healthy(store)
    assert store.recoveries == 0, "the node needed a recovery"


@script
def a_replacement_is_one_disk_after_a_restart(store: Store) -> None:
    steps.deploy(store, 1, 3)
    steps.replace_disk(store, store.disks[2])
    steps.restart(store, store.nodes)
    oracle.expect_healthy(store)
    assert oracle.tolerance(store) == 1
    steps.wipe(store, store.disks[2:])
    oracle.expect_tolerated(store)


@script
def each_disk_can_be_wiped_and_replaced_in_turn(store: Store) -> None:
    steps.deploy(store, 1, 4)
    for disk in store.disks:
        steps.wipe(store, [disk])
        oracle.expect_tolerated(store)
        steps.replace_wiped(store)
        oracle.expect_healthy(store)
    assert store.recoveries == 0, "the node needed a recovery"


@script
def a_damaged_log_does_not_overwrite_a_good_copy(store: Store) -> None:
    steps.deploy(store, 1, 4)
    for how in ("delete", "flip", "truncate"):
        store.stop(store.nodes, signal.SIGTERM)
        disk = next(disk for disk in store.disks if any(disk.device.glob("**/meta/wal/*.log")))
        steps.damage(store, disk, max(disk.device.glob("**/meta/wal/*.log")), how)
        store.start()
        oracle.expect_healthy(store)
    assert store.recoveries == 0, "the node needed a recovery"


@script
def running_on_each_half_of_the_disks_loses_no_write(store: Store) -> None:
    steps.deploy(store, 1, 4)
    for absent in (store.disks[1::2], store.disks[0::2]):
        with steps.impaired(store, absent, "unmounted"):
            oracle.expect_no_wrong_answer(store)
    store.start()
    oracle.expect_healthy(store)


@script
def six_disks_survive_the_loss_of_the_first_two(store: Store) -> None:
    steps.deploy(store, 1, 6)
    tolerance = oracle.tolerance(store)
    steps.wipe(store, store.disks[:2])
    oracle.expect_tolerated(store)
    assert (tolerance, store.recoveries) == (2, 0)
    for disk in store.disks[2:]:
        store.until(f"status through {disk}", partial(store.run, "status", f"--member={disk.path}"))
    steps.replace_wiped(store)
    oracle.expect_healthy(store)


@script
def a_cluster_node_heals_after_losing_its_first_disk(store: Store) -> None:
    steps.deploy(store, 3, 2)
    steps.wipe(store, store.disks[:1])
    oracle.expect_tolerated(store)
    steps.replace_wiped(store)
    oracle.expect_healthy(store)
    store.stop(store.nodes[1:2])
    oracle.expect_tolerated(store)
    assert store.recoveries == 0, "the cluster needed a recovery"


@script
def one_surviving_replica_recovers_the_cluster(store: Store) -> None:
    steps.deploy(store, 3, 2)
    steps.await_archive(store)
    steps.wipe(store, [node.disks[0] for node in store.nodes[:2]])
    oracle.expect_no_wrong_answer(store)
    store.recover()
    oracle.expect_tolerated(store)
    steps.replace_wiped(store)
    oracle.expect_healthy(store)


@script
def both_nodes_of_a_pair_start_after_a_recovery(store: Store) -> None:
    steps.deploy(store, 2, 2)
    steps.await_archive(store)
    steps.delete_metadata(store)
    store.recover()
    oracle.expect_healthy(store)
    assert store.recoveries == 1, "the cluster needed a second recovery"


@script
def a_second_disk_protects_existing_objects(store: Store) -> None:
    steps.deploy(store, 1, 1)
    steps.add_disk(store, store.nodes[0])
    store.until("redundancy", lambda: oracle.require_tolerance(store.status(), 1))
    steps.wipe(store, store.disks[:1])
    oracle.expect_tolerated(store)


@script
def a_node_runs_and_starts_with_a_full_first_disk(store: Store) -> None:
    steps.deploy(store, 1, 4)
    (node,) = store.nodes
    with steps.impaired(store, store.disks[:1], "full"):
        for _ in range(2):
            # Enough inline data to outgrow the pages that the metadata files already have.
            for _ in range(20):
                store.until("a write", lambda: store.model.change(node, Name("inline", "k0"), os.urandom(8000)))
            oracle.expect_tolerated(store)
            assert store.exits[node] == 0, "the node exited"
            steps.restart(store, [node])
    oracle.expect_healthy(store)


@script
def failed_disks_on_two_nodes_are_replaced_one_at_a_time(store: Store) -> None:
    steps.deploy(store, 3, 2)
    failed = [node.disks[1] for node in store.nodes[:2]]
    steps.wipe(store, failed)
    oracle.expect_tolerated(store)
    for disk in failed:
        steps.replace_disk(store, disk)
    oracle.expect_healthy(store)


@script
def the_service_user_can_start_after_root_recovers(store: Store) -> None:
    steps.deploy(store, 1, 2, user=service_user())
    steps.await_archive(store)
    steps.delete_metadata(store)
    store.recover()
    oracle.expect_healthy(store)
    assert store.recoveries == 1, "the node needed a second recovery"


@script
def the_service_user_can_start_after_root_adopts_and_restores(store: Store) -> None:
    steps.deploy(store, 1, 1, user=service_user())
    first, backup, keys = store.disks[0].path, str(store.home / "mnt/backup"), store.home / "mnt/keys"
    shutil.copytree(first / "node/tls", keys / "tls")
    shutil.copy(first / "node/root.json", keys)
    store.run("cluster", "snapshot", "save", backup, "--keep-deleted", f"--member={first}")
    steps.delete_metadata(store)
    store.run("cluster", "snapshot", "adopt", "n1", backup, f"--keys={keys}", f"--member={first}")
    store.run("cluster", "snapshot", "restore", backup, f"--member={first}")
    store.start()
    oracle.expect_healthy(store)
    assert store.recoveries == 0, "the node needed a recovery"


def replace_everything_and_recover(store: Store) -> None:
    for disk in store.disks:
        steps.replace_disk(store, disk)
    oracle.expect_healthy(store)
    time.sleep(steps.ARCHIVE_SECONDS)
    steps.delete_metadata(store)
    store.recover()
    oracle.await_health(store)
    read_and_write_with_aws_cli(store)
    oracle.expect_healthy(store)


def read_and_write_with_aws_cli(store: Store) -> None:
    downloads = store.home / "mnt/downloads"
    for bucket in BUCKETS:
        aws(store, "s3", "sync", f"s3://{bucket}", str(downloads / bucket))
    for name, register in store.model.objects.items():
        file = downloads / name.bucket / (name.key + name.version)
        if name.version:
            version = f"--bucket={name.bucket}", f"--key={name.key}", f"--version-id={name.version}"
            aws(store, "s3api", "get-object", *version, str(file))
        register.observe(name, digest(file.read_bytes()) if file.exists() else ABSENT)
    file = downloads / "new"
    file.write_bytes(store.random.randbytes(ERASURE_CODED))
    for bucket, *flags in [["plain"], ["encrypted", "--sse=AES256"], ["versioned"]]:
        aws(store, "s3", "cp", str(file), f"s3://{bucket}/new", *flags)
        store.model.objects[Name(bucket, "new")] = Register(digest(file.read_bytes()))


def aws(store: Store, *words: str) -> None:
    env = ENV | {"AWS_ACCESS_KEY_ID": ACCESS_KEY, "AWS_SECRET_ACCESS_KEY": SECRET_KEY, "HOME": str(store.home)}
    env |= {"AWS_DEFAULT_REGION": "us-east-1", "AWS_EC2_METADATA_DISABLED": "true"}
    command = [sys.executable, "-m", "awscli", f"--endpoint-url=http://{store.gateway().ip}:9000", *words]
    subprocess.run(command, env=env, stdout=subprocess.DEVNULL, timeout=TIMEOUT_SECONDS, check=True)


def service_user() -> int:
    if int(Path("/proc/self/uid_map").read_text(encoding="utf-8").split()[2]) <= NOBODY:
        raise SkipTest("needs root")
    return NOBODY
