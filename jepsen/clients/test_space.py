"""Free space after deletions, and a damaged key-value store. Needs root to mount. Run: test_space.py BINARY [WORD]"""

import base64
import hmac
import os
import shutil
import subprocess
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from email.utils import formatdate
from http.client import HTTPConnection
from pathlib import Path

import launcher
from botocore.exceptions import ClientError
from deployment import BUCKET, Objects, main
from launcher import ENV, KEYS, Server, run, wait
from suite import check

WRITERS = 16


class Node(Server):
    def __init__(self, stack):
        self.stack, self.root = (
            stack,
            Path(stack.enter_context(tempfile.TemporaryDirectory())),
        )
        self.disks = []
        super().__init__()

    def add_disk(self, *mount):
        disk = self.root / f"d{len(self.disks)}"
        disk.mkdir()
        self.disks.append(disk)
        if mount:
            run("mount", *mount, disk)
            self.stack.callback(run, "umount", disk)

    def start(self, *arguments):
        self.stack.callback(self.kill)
        self.spawn(*(arguments or self.disks), env=ENV | {"ASHLAR_LOG": "error"}).ready()

    def used_mib(self):
        # Files may vanish during the count.
        counted = subprocess.run(
            ["du", "-smc", *self.disks], capture_output=True, check=False
        )
        return int(counted.stdout.split()[-2])

    def fill(self, numbers, body):
        """Writes until the disk is full, and returns the stored keys. boto3 is too slow for so many requests."""

        def write(share):
            with closing(HTTPConnection(self.public, timeout=120)) as connection:
                for count, number in enumerate(share):
                    if not put(connection, f"/{BUCKET}/{number}", body):
                        return share[:count]
            return share

        with ThreadPoolExecutor(WRITERS) as pool:
            shares = pool.map(
                write, [numbers[first::WRITERS] for first in range(WRITERS)]
            )
            return [str(number) for share in shares for number in share]

    def delete(self, keys):
        for first in range(0, len(keys), 500):
            objects = [{"Key": key} for key in keys[first : first + 500]]
            assert "Errors" not in self.s3.delete_objects(
                Bucket=BUCKET, Delete={"Objects": objects, "Quiet": True}
            )

    def refills(self, size, delete):
        """Fills the disks, deletes some objects, and waits until half as many new ones have been accepted."""
        self.start()
        self.s3.create_bucket(Bucket=BUCKET)
        body = os.urandom(size)
        keys = self.fill(range(100_000), body)
        assert len(keys) * size > 25 << 20, f"only {len(keys)} objects fit"
        self.delete(keys[delete])
        began, wanted = (
            time.monotonic(),
            {str(-number) for number in range(1, len(keys[delete]) // 2)},
        )
        print(f"{len(keys)} objects fit; deleted {len(keys[delete])}", flush=True)

        def is_refilled():
            wanted.difference_update(self.fill(sorted(wanted), body))
            return not wanted

        wait("space", is_refilled)
        print(f"wrote half as many again within {time.monotonic() - began:.0f} s")
        del keys[delete]
        for key in keys[::10]:
            assert self.s3.get_object(Bucket=BUCKET, Key=key)["Body"].read() == body


def put(connection, path, body):
    date = formatdate(usegmt=True)
    digest = hmac.digest(
        KEYS["ASHLAR_ROOT_SECRET_KEY"].encode(),
        f"PUT\n\n\n{date}\n{path}".encode(),
        "sha1",
    )
    signature = (
        f"AWS {KEYS['ASHLAR_ROOT_ACCESS_KEY']}:{base64.b64encode(digest).decode()}"
    )
    connection.request("PUT", path, body, {"Date": date, "Authorization": signature})
    response = connection.getresponse()
    text = response.read()
    assert response.status in (200, 507), text
    return response.status == 200


@contextmanager
def site():
    with ExitStack() as stack:
        yield Node(stack)


@check
def deleted_inline_objects_free_their_space(node):
    for _ in range(4):
        node.add_disk("-t", "tmpfs", "-o", "size=32G", "tmpfs")
    node.start()
    node.s3.create_bucket(Bucket=BUCKET)
    keys = node.fill(range(40_000), os.urandom(8000))
    assert len(keys) == 40_000
    print(f"{node.used_mib()} MiB before the deletion", flush=True)
    node.delete(keys)
    began = time.monotonic()
    try:
        wait("free space", lambda: not node.is_running() or node.used_mib() < 100)
        assert node.is_running(), "the node has exited"
    finally:
        print(f"{node.used_mib()} MiB after {time.monotonic() - began:.0f} s")


@check
def a_small_disk_full_of_inline_objects_recovers(node):
    node.add_disk("-t", "tmpfs", "-o", "size=256M", "tmpfs")
    node.refills(8000, slice(50, None))


@check
def small_objects_fill_the_data_disk_beside_a_smaller_metadata_disk(node):
    for size in ["256M", "512M"]:
        node.add_disk("-t", "tmpfs", "-o", f"size={size}", "tmpfs")
    metadata, data = node.disks
    config = node.root / "node.toml"
    config.write_text(f'dir = "{metadata}/node"\ndata.disks = ["{data}"]')
    node.start("--config", config)
    node.s3.create_bucket(Bucket=BUCKET)
    body, keys = os.urandom(8000), set()

    def is_full():
        """Writes can be refused for a while, until the inline content has moved out."""
        keys.update(node.fill([key for key in map(str, range(100_000)) if key not in keys], body))
        # The reserve is 160 MiB. Inline content takes space here too, in the archive and the metadata copy.
        return shutil.disk_usage(data).free < 170 << 20 and len(keys) * len(body) > shutil.disk_usage(metadata).total

    wait("a full data disk, with more content than the metadata disk could hold", is_full)
    print(f"{len(keys)} objects fit; used MiB: {[shutil.disk_usage(disk).used >> 20 for disk in node.disks]}")
    for key in sorted(keys)[::50]:
        assert node.s3.get_object(Bucket=BUCKET, Key=key)["Body"].read() == body


@check
def delete_markers_leave_the_reserve_for_a_restore_and_a_purge(node):
    def command(*words):
        done = subprocess.run([launcher.ASHLAR, *words, f"--endpoint=http://{node.admin}"], env=ENV | keys, capture_output=True, text=True, check=False)
        assert done.returncode == 0 or words == ("status",), done
        return done.stdout

    def delete(objects):
        try:
            answer = node.s3.delete_objects(Bucket=BUCKET, Delete={"Objects": objects, "Quiet": True})
        except ClientError as error:
            return {error.response["Error"]["Code"]}
        return {error["Code"] for error in answer.get("Errors", [])}

    keys = {name.replace("_ROOT", ""): value for name, value in KEYS.items()}
    node.add_disk("-t", "tmpfs", "-o", "size=128M", "tmpfs")
    node.start()
    objects = Objects(node.s3)
    node.s3.put_bucket_versioning(Bucket=BUCKET, VersioningConfiguration={"Status": "Enabled"})
    command("bucket", "history", BUCKET, "--keep=1d")
    command("bucket", "snapshot", "create", BUCKET, "good")
    node.delete([one["Key"] for one in node.s3.list_objects_v2(Bucket=BUCKET)["Contents"]])
    refusals = [delete([{"Key": f"flood/{os.urandom(500).hex()}"} for _ in range(1000)]) for _ in range(80)]
    assert set().union(*refusals) - {"SlowDown"} == {"InsufficientStorage"}, refusals
    assert "writes are refused" in command("status")
    command("bucket", "restore", BUCKET, "--at=good")
    objects.verify(node.s3)
    for page in node.s3.get_paginator("list_object_versions").paginate(Bucket=BUCKET, Prefix="flood/"):
        assert not delete([{"Key": one["Key"], "VersionId": one["VersionId"]} for one in page["DeleteMarkers"]])
    command("bucket", "history", BUCKET, "--purge-prefix=flood/")
    wait("space", lambda: node.fill([-1], b"new"))
    objects.verify(node.s3)


@check
def a_node_starts_after_a_compaction_has_filled_its_disk(node):
    node.add_disk("-t", "tmpfs", "-o", "size=256M", "tmpfs")
    node.start()
    objects = Objects(node.s3)
    node.kill()
    unfinished = node.disks[0] / "node/meta/map/keyspaces/1/tables/999"
    with suppress(OSError):
        unfinished.write_bytes(bytes(256 << 20))
    assert os.statvfs(unfinished).f_bavail == 0
    node.start()
    objects.add(node.s3)
    objects.verify(node.s3)


@check
def a_full_btrfs_disk_recovers(node):
    image = node.root / "image"
    run("truncate", "-s", "3G", image)
    run("mkfs.btrfs", "-q", image)
    node.add_disk("-o", "loop", image)
    node.refills(1_000_000, slice(None, None, 2))


@check
def shards_leave_the_reserve_free_between_btrfs_commits(node):
    image = node.root / "image"
    run("truncate", "-s", "3G", image)
    run("mkfs.btrfs", "-q", image)
    node.add_disk("-o", "loop,commit=300", image)
    disk = node.disks[0]
    node.start()
    node.s3.create_bucket(Bucket=BUCKET)
    # A new data chunk forces a commit, so create all chunks now, and keep a few files in each.
    files = [disk / f"filler-{number}" for number in range(2400)]
    for path in files:
        with path.open("wb") as file:
            os.posix_fallocate(file.fileno(), 0, 1 << 20)
    run("sync", "-f", disk)
    del files[::100]
    for path in files:
        path.unlink()
    run("sync", "-f", disk)
    assert len(node.fill(range(100_000), os.urandom(1_000_000))) > 1000
    run("sync", "-f", disk)
    free_mib = shutil.disk_usage(disk).free >> 20
    assert free_mib > 900, f"only {free_mib} MiB of the reserve are left"


@check
def a_damaged_store_is_rebuilt_before_it_serves(node):
    def flip(path):
        data = bytearray(path.read_bytes())
        data[len(data) // 8] ^= 1
        path.write_bytes(data)

    node.add_disk()
    node.start()
    objects = Objects(node.s3)
    for stop, pattern, damage in [
        ("terminate", "keyspaces/1/tables/*", flip),
        ("terminate", "keyspaces/1/v*", flip),
        ("terminate", "*.jnl", Path.unlink),
        ("terminate", "values/*", flip),
        ("terminate", "values/*", Path.unlink),
        ("kill", "keyspaces/1/current", lambda path: os.truncate(path, 3)),
    ]:
        objects.add(node.s3)
        objects.add(node.s3, [4096])
        getattr(node.process, stop)()
        node.process.wait()
        damage(max((node.disks[0] / "node/meta/map").glob(pattern)))
        node.start()
        objects.verify(node.s3)


if __name__ == "__main__":
    main(site)
