"""Random sequences of incidents and maintenance, on loop devices and with clients that write throughout."""

from random import Random

import incidents
import oracle
import revocations
import rollbacks
import seeded
import steps
import trust
from machines import Disk
from seeded import Episode
from store import Store, note

# Lower seeds belong to `seeded`.
FIRST_SEED = 1000
SHAPES = [(1, 6), (3, 2), (1, 4), (3, 1), (1, 3)]


def run(store: Store, seed: int) -> None:
    nodes, disks = SHAPES[seed % len(SHAPES)]
    note(f"== {nodes} x {disks}")
    store.random = Random(seed)
    incidents.deploy(store, nodes, disks)
    for index, episode in enumerate(plan(seed)):
        store.random = Random(f"{seed} {index}")
        note("== " + episode.__name__.replace("_", " "))
        episode(store)
        store.start()
        oracle.expect_healthy(store)


def plan(seed: int) -> list[Episode]:
    return Random(seed).choices(list(EPISODES), list(EPISODES.values()), k=seeded.EPISODES_PER_SEQUENCE)


def stop_a_node_beside_a_failed_disk(store: Store) -> None:
    disk, nodes = store.random.choice(store.disks), store.random.sample(store.nodes, len(store.nodes))
    incidents.stop_nodes_beside_a_failed_disk(store, disk, nodes)


def fail_disks_while_tolerated(store: Store) -> None:
    while trust.fail_tolerated(store, seeded.shuffled_disks(store), store.random.randint(1, 2)):
        trust.await_detection(store)
        trust.check_readiness(store)
    trust.remount(store)


def replace_failed_disks(store: Store) -> None:
    # A degraded write between the answer and the failure would lower the tolerance.
    with store.traffic.paused():
        trust.fail_tolerated(store, [disk for disk in seeded.shuffled_disks(store) if len(disk.node.disks) > 1])
    for disk in store.disks:
        if disk.fault and all(other.fault for other in disk.node.disks):
            trust.remount(store)
        elif disk.fault:
            trust.replace_as_advised(store, disk)


def fail_idle_disks(store: Store) -> None:
    incidents.fail_idle_disks(store, half_of_the_disks(store))


def fail_controller(store: Store) -> None:
    incidents.fail_controller(store, half_of_the_disks(store))


def hang_disk(store: Store) -> None:
    disk = seeded.any_disk(store)
    if oracle.tolerance(store) > 0:
        incidents.hang_disk(store, disk, replaces=store.random.random() < 0.5 and len(disk.node.disks) > 1)


def restore_backup(store: Store) -> None:
    procedures = store.random.choices([rollbacks.recover, seeded.replace_disk], k=store.random.randint(1, 2))
    with rollbacks.restored_afterwards(store):
        for procedure in procedures:
            free_data(store)
            procedure(store)
            oracle.expect_healthy(store)


def recover_twice(store: Store) -> None:
    with rollbacks.recovered_twice(store):
        free_data(store)


def revoke_key(store: Store) -> None:
    stopped = store.random.sample(store.nodes, store.random.randint(0, 1) if len(store.nodes) >= 3 else 0)
    age_seconds = store.random.choice([0, 0, steps.ARCHIVE_SECONDS])
    revocations.revoke_and_recover(store, store.random.random() < 0.5, stopped, age_seconds)


def maintain(store: Store) -> None:
    choices = [seeded.upgrade, seeded.add_disk, seeded.remove_disk, seeded.replace_disk, seeded.unmount_disks]
    store.random.choice(choices + [seeded.remove_node] * (len(store.nodes) >= 3))(store)


def free_data(store: Store) -> None:
    store.random.choice([rollbacks.write_objects, rollbacks.delete_objects, rollbacks.change_profile])(store)


def half_of_the_disks(store: Store) -> list[Disk]:
    """Mostly spares the metadata, without which the store gives no answers to act on."""
    disks = store.random.sample(store.disks, len(store.disks))
    if store.random.random() < 0.7:
        disks.sort(key=Disk.has_metadata)
    return disks[: len(disks) // 2]


# The values are weights. A change to this table changes the sequence of every seed.
EPISODES: dict[Episode, int] = {
    stop_a_node_beside_a_failed_disk: 2,
    fail_disks_while_tolerated: 2,
    replace_failed_disks: 2,
    fail_idle_disks: 1,
    fail_controller: 2,
    hang_disk: 2,
    restore_backup: 2,
    recover_twice: 2,
    revoke_key: 2,
    maintain: 3,
}
