"""A metadata restore after the data has moved to other disks: test_restore.py BINARY [WORD]."""

import json
import shutil

from deployment import Objects, main
from launcher import site, wait
from suite import check, equal


def disks(node):
    return json.loads(node.ask("disk", "ls", "--json"))


def problems(node):
    return {problem["summary"]: problem["remedy"] for problem in json.loads(node.ask("status", "--json"))["problems"]}


def restore(node, cluster_map):
    for directory in [node.dir / "d1/node/meta", *node.dir.glob("d*/**/node-copy")]:
        shutil.rmtree(directory, ignore_errors=True)
    node.ask("backup", "restore", node.dir / "backup", "--map", node.dir / cluster_map)
    node.start().ready()


@check
def a_restore_with_an_outdated_map_is_reported_and_can_be_repeated(new):
    node = new(3).start().ready()
    objects = Objects(node.s3)
    objects.add(node.s3, [300_000] * 10)
    # Without users, a restore needs no confirmation.
    node.ask("key", "create", "app", "--policy", "readwrite")
    node.ask("backup", "save", node.dir / "backup", "--keep-deleted")
    node.stop()
    shutil.copy(node.dir / "d1/node/cluster-map-0", node.dir / "old-map")

    node.start().ready()
    originals = [disk["disk"] for disk in disks(node)]
    for name in "d4", "d5", "d6":
        (node.dir / name).mkdir()
        node.ask("disk", "add", "node-1", node.dir / name)
    for disk in originals:
        node.ask("disk", "drain", disk, "--wait")
    wait("empty disks", lambda: all(disk["shards"] == 0 for disk in disks(node) if disk["disk"] in originals))
    node.stop()
    shutil.copy(node.dir / "d4/cluster-map-0", node.dir / "new-map")

    restore(node, "old-map")
    wait("the report", lambda: any("newer metadata" in summary for summary in problems(node)))
    node.accepts("cluster", "audit")
    [remedy] = [remedy for summary, remedy in problems(node).items() if "lost objects" in summary]
    assert "newer metadata first" in remedy, remedy
    assert not node.accepts("cluster", "confirm-restore")
    node.stop()

    restore(node, "new-map")
    objects.verify(node.s3)
    node.ask("cluster", "audit")
    node.ask("cluster", "confirm-restore")
    equal([summary for summary in problems(node) if "newer metadata" in summary or "lost" in summary], [])
    objects.add(node.s3)
    objects.verify(node.s3)


if __name__ == "__main__":
    main(site)
