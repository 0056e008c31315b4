"""Fixed sequences in which the operator acts on the store's answers while clients write."""

import signal
from functools import partial

import incidents
import oracle
import revocations
import rollbacks
import steps
import trust
from machines import Disk
from model import REPLICATED, Name, request
from scripted import deep, script
from store import Store

HUNG_DISK_GAP_SECONDS_MAX = 15


@deep
def a_backup_stays_restorable_across_a_recovery(store: Store) -> None:
    incidents.deploy(store, 1, 3, Disk)
    with rollbacks.restored_afterwards(store):
        rollbacks.delete_objects(store)
        rollbacks.recover(store)
    oracle.expect_healthy(store)


@deep
def a_backup_stays_restorable_across_a_replacement(store: Store) -> None:
    incidents.deploy(store, 3, 2, Disk)
    with rollbacks.restored_afterwards(store):
        rollbacks.delete_objects(store)
        steps.replace_disk(store, store.disks[0])
    oracle.expect_healthy(store)


@deep
def the_advice_on_the_orphans_of_a_restore_can_be_followed(store: Store) -> None:
    incidents.deploy(store, 1, 3, Disk)
    with rollbacks.restored_afterwards(store):
        for _ in range(12):
            rollbacks.write_objects(store)
    for _ in range(2):
        oracle.expect_healthy(store)
        store.command("cluster", "audit")
    assert store.nodes[0].orphans_max, "status did not report the orphans"
    oracle.expect_healthy(store)


@deep
def a_second_recovery_undoes_overwrites(store: Store) -> None:
    incidents.deploy(store, 1, 3, Disk)
    with rollbacks.recovered_twice(store):
        rollbacks.write_objects(store)
    oracle.expect_healthy(store)


@deep
def a_second_recovery_undoes_a_profile_change(store: Store) -> None:
    incidents.deploy(store, 1, 4, Disk)
    with rollbacks.recovered_twice(store):
        rollbacks.change_profile(store)
    oracle.expect_healthy(store)


@script
def can_stop_accounts_for_a_failed_disk(store: Store) -> None:
    incidents.deploy(store, 3, 2)
    incidents.stop_nodes_beside_a_failed_disk(store, store.disks[1], store.nodes[1:])
    oracle.expect_healthy(store)
    assert any(trust.stop_if_allowed(store, store.nodes[1]) for _ in trust.attempts(trust.DETECTION_SECONDS)), (
        "a node of the repaired cluster cannot be stopped"
    )


@deep
def the_tolerance_accounts_for_idle_disks(store: Store) -> None:
    incidents.deploy(store, 1, 6)
    incidents.fail_idle_disks(store, disks_without_metadata(store))
    oracle.expect_healthy(store)


@deep
def tolerated_disks_can_fail_and_be_detached(store: Store) -> None:
    incidents.deploy(store, 1, 6)
    with store.traffic.paused():
        oracle.await_health(store)
        assert trust.fail_tolerated(store, store.disks) == 2
    for disk in store.disks[:2]:
        trust.replace_as_advised(store, disk)
    oracle.expect_healthy(store)


@deep
def deleted_objects_do_not_block_replacing_failed_disks(store: Store) -> None:
    """Their only remaining shards are on the failed disks."""
    incidents.deploy(store, 1, 4)
    names = [Name("plain", f"small-{number}") for number in range(40)]
    for name in names:
        store.until("a write", partial(rollbacks.change, store, name, store.random.randbytes(REPLICATED)))
    failed = store.disks[1::2]
    with store.traffic.paused():
        oracle.await_health(store)
        assert trust.fail_tolerated(store, failed) == 2
    for name in names:
        store.until("a deletion", partial(rollbacks.change, store, name, None))
    for disk in failed:
        trust.replace_as_advised(store, disk)
    oracle.expect_healthy(store)


@script
def advice_after_a_controller_fault_destroys_nothing(store: Store) -> None:
    incidents.deploy(store, 1, 6)
    incidents.fail_controller(store, disks_without_metadata(store))
    oracle.expect_healthy(store)


@deep
def writes_resume_while_the_first_disk_hangs(store: Store) -> None:
    incidents.deploy(store, 1, 6)
    seconds = incidents.hang_disk(store, store.disks[0], replaces=True)
    oracle.expect_healthy(store)
    assert seconds <= HUNG_DISK_GAP_SECONDS_MAX, f"writes resumed after {seconds:.1f} s"


@deep
def a_root_key_revoked_while_a_node_is_stopped_stays_revoked(store: Store) -> None:
    incidents.deploy(store, 3, 1, Disk)
    revocations.revoke_and_recover(store, is_root=True, stopped=store.nodes[2:], age_seconds=steps.ARCHIVE_SECONDS)
    oracle.expect_healthy(store)


@deep
def a_root_key_revoked_just_before_the_loss_stays_revoked(store: Store) -> None:
    incidents.deploy(store, 3, 1, Disk)
    for stopped in ([], store.nodes[2:]):
        revocations.revoke_and_recover(store, is_root=True, stopped=stopped)
        oracle.expect_healthy(store)


@deep
def a_user_key_revoked_while_a_node_is_stopped_stays_revoked(store: Store) -> None:
    incidents.deploy(store, 3, 1, Disk)
    revocations.revoke_and_recover(store, is_root=False, stopped=store.nodes[2:])
    oracle.expect_healthy(store)


@deep
def a_user_key_revoked_just_before_the_loss_stays_revoked(store: Store) -> None:
    incidents.deploy(store, 3, 1, Disk)
    revocations.revoke_and_recover(store, is_root=False, stopped=[])
    oracle.expect_healthy(store)


def disks_without_metadata(store: Store) -> list[Disk]:
    """Their failure leaves the node running, so that it can answer."""
    disks = [disk for disk in store.disks if not disk.has_metadata()]
    assert len(disks) == 3, f"expected three disks without metadata, but found {disks}"
    return disks


@deep
def a_returning_disk_ends_a_root_key_that_a_recovery_revived(store: Store) -> None:
    steps.deploy(store, 1, 3)
    node, (outdated, *current) = store.nodes[0], store.disks
    old, new = node.keys, revocations.new_keys()
    with steps.impaired(store, [outdated], "unmounted"):
        oracle.expect_readable(store)
        revocations.rotate_root_key(store, new)
        store.stop([node], signal.SIGTERM)
    with current[0].unmounted(), current[1].unmounted():
        store.run("recover", str(outdated.path), "--yes")
    store.start()
    store.until("the new key to work", partial(revocations.expect_only, node, new, old))


@script
def an_object_acl_revoked_just_before_the_loss_stays_revoked(store: Store) -> None:
    steps.deploy(store, 1, 3)
    node = store.nodes[0]
    request(node, "PUT", "/shared", (200,), {"x-amz-object-ownership": "ObjectWriter"})
    request(node, "DELETE", "/shared?publicAccessBlock", (204,))
    request(node, "PUT", "/shared/key", (200,), {"x-amz-acl": "public-read"})
    request(node, "PUT", "/shared/key?acl", (200,), {"x-amz-acl": "private"})
    steps.delete_metadata(store)
    store.recover()
    acl = store.until("the ACL", partial(request, node, "GET", "/shared/key?acl", (200, 404)))
    assert acl.status == 200 and b"AllUsers" not in acl.body, acl.body
