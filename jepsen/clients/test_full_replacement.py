"""Replaces a disk of a full store. Needs root to mount. Run: test_full_replacement.py BINARY [WORD]"""

import subprocess

from botocore.exceptions import ClientError
from deployment import BUCKET, Objects, main
from launcher import TIMEOUT_SECONDS, run, wait
from loop_disks import Node, Site, site
from suite import check, equal

SIZE = "128M"
LARGE = 4_000_000
DELETED = 30


def is_out_of_space(node: Node) -> bool:
    return "no writable disk has enough free space" in run(*node.command("job", "ls", "--json"))


def replace_when_full(place: Site, count: int, position: int, fails: bool) -> None:
    node = Node(place, [place.disk(SIZE) for _ in range(count)]).ready()
    objects, old = Objects(node.s3), node.disks[position]
    for size in (LARGE, 300_000, 100_000):
        try:
            objects.add(node.s3, [size] * 2000)
            raise AssertionError("the store does not fill up")
        except ClientError as error:
            equal(error.response["ResponseMetadata"]["HTTPStatusCode"], 507, "status of a full store")
    if fails:
        place.fail(old)
        wait("the probe", lambda: node.listed(old)["state"] == "out of service")
    too_small = node.command("disk", "replace", old, place.disk("64M"))
    refused = subprocess.run(too_small, capture_output=True, text=True, check=False)
    assert refused.returncode and "bytes" in refused.stdout + refused.stderr, refused
    new = place.disk(SIZE)
    job = subprocess.Popen(node.command("disk", "replace", old, new, "--wait"), stdout=subprocess.DEVNULL)
    place.processes.callback(job.kill)
    wait("the end of the job or of the space", lambda: job.poll() is not None or (fails and is_out_of_space(node)))
    if job.poll() is None:
        # The rebuild also creates the shards that the old disk missed while it was full.
        held = node.listed(new)
        assert held["free_bytes"] < LARGE // 4, f"the job stopped although space is free: {held}"
        # The disk holds at most one of four data columns of each object.
        assert held["shard_bytes"] < 1.05 * sum(size for _, size in objects.written) / 4, held
        objects.verify(node.s3)
        for key, _ in objects.written[:DELETED]:
            node.s3.delete_object(Bucket=BUCKET, Key=key)
        del objects.written[:DELETED]
        print("deleted objects to let the rebuild finish")
    equal(job.wait(TIMEOUT_SECONDS), 0, "exit status of the replacement")
    objects.verify(node.ready().s3)


@check
def a_failed_disk_of_six_is_replaced(place: Site) -> None:
    replace_when_full(place, 6, 4, fails=True)


@check
def a_failed_disk_of_seven_with_a_metadata_copy_is_replaced(place: Site) -> None:
    replace_when_full(place, 7, 1, fails=True)


@check
def a_working_first_disk_is_replaced(place: Site) -> None:
    replace_when_full(place, 4, 0, fails=False)


if __name__ == "__main__":
    main(site)
