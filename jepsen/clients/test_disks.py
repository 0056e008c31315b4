"""Disk paths, replacements, reported health and cluster metrics: test_disks.py BINARY."""

import json
import os
import re
from http.client import HTTPConnection

from botocore.exceptions import ClientError
from deployment import BUCKET, SIZES, Objects, main
from launcher import is_ready, peers, site, start_all, wait
from suite import check, equal


def status(node):
    return json.loads(node.ask("status", "--json"))


def verdict(node):
    report = status(node)
    return report["health"], (report["tolerance"] or {}).get("disks")


def problems(node):
    return "; ".join(problem["summary"] for problem in status(node)["problems"])


def metrics(node):
    connection = HTTPConnection(node.admin, timeout=30)
    connection.request("GET", "/metrics")
    lines = connection.getresponse().read().decode().splitlines()
    samples = (line.rsplit(" ", 1) for line in lines if line.startswith("ashlar_"))
    return {name: float(value) for name, value in samples}


def until_healthy(node, disks):
    wait("health", lambda: verdict(node)[0] == "healthy")
    equal([disk["state"] for disk in status(node)["disks"]], ["healthy"] * disks)


def filled(node):
    node.ready()
    return Objects(node.s3)


def replace(node, old, new):
    (node.dir / new).mkdir(parents=True, exist_ok=True)
    return node.ask("disk", "replace", old, new, "--wait")


def restart(node, *flags):
    node.kill()
    node.start(*flags).ready()


@check
def every_spelling_names_the_same_disk(new):
    node = new(3).start()
    objects = filled(node)
    (node.dir / "link").symlink_to("d3")
    for name in ["d3", "./d3/disk/", "link", "d2/../link/disk", node.dir / "d3"]:
        assert "already in use" in node.ask("disk", "add", "node-1", name), name
    assert "can be detached" in replace(node, "link/", "d4")
    (node.dir / "d4/inner").mkdir()
    assert not node.accepts("disk", "add", "node-1", node.dir / "d4/inner")
    node.disks = f"{node.dir}/d{{1...2}}/disk"
    for others in [["d4"], ["d3", "d4/disk/"]]:
        restart(node, *others)
        until_healthy(node, 3)
    node.wipe("d3")
    restart(node, "d3", "d4")
    until_healthy(node, 3)
    assert not (node.dir / "d4/disk").exists()
    objects.verify(node.s3)


@check
def an_idle_node_reports_a_wiped_disk_and_replaces_it_in_place(new):
    node = new(3).start()
    objects = filled(node)
    for turn, name in enumerate(["d3", "d3/disk"]):
        until_healthy(node, 3)
        (node.dir / "d3").rename(node.dir / f"unplugged{turn}")
        equal(verdict(node), ("degraded", 0))
        replace(node, name, name)
    restart(node)
    until_healthy(node, 3)
    objects.verify(node.s3)


@check
def directories_on_one_device_tolerate_nothing_but_can_be_replaced(new):
    node = new(3).start(ASHLAR_ASSUME_SEPARATE_DEVICES="0")
    objects = filled(node)
    node.says("data has no redundancy")
    equal(verdict(node), ("degraded", 0))
    assert "share a device" in problems(node)
    audit = json.loads(node.ask("cluster", "durability", "--json"))
    assert audit["durability"]["by_margin"]["disk"]["0"]["objects"] >= 2, audit
    assert "can be detached" not in replace(node, "d3", "d4")
    objects.verify(node.s3)


@check
def a_replacement_ends_while_another_disk_is_offline_or_dead(new):
    node = new(6).start()
    objects = filled(node)
    node.kill()
    node.wipe("d[56]")
    restart(node)
    replace(node, "d5", "new1")
    node.ask("disk", "lose", "d6")
    (node.dir / "new1").rename(node.dir / "unplugged")
    replace(node, "new1", "new2")
    objects.verify(node.s3)


@check
def a_node_replaces_its_only_disk(new):
    node = new(1).start()
    objects = filled(node)
    replace(node, "d1", "d2")
    node.kill()
    node.wipe("d1")
    node.disks = f"{node.dir}/d2"
    restart(node)
    until_healthy(node, 1)
    equal(status(node)["profile"], "1+0")
    objects.verify(node.s3)


@check
def a_member_without_a_working_disk_starts_and_takes_a_new_one(new):
    nodes = [new(1) for _ in range(3)]
    start_all(nodes)
    node, objects = nodes[0], Objects(nodes[0].s3)
    node.kill()
    node.wipe("d1/disk")
    restart(node, peers(nodes))
    replace(node, "d1", "d1")
    until_healthy(node, 3)
    objects.verify(node.s3)


@check
def degraded_writes_lower_the_tolerance_until_they_are_repaired(new):
    node = new(4).start()
    objects = filled(node)
    node.ask("job", "pause", "repair")
    (node.dir / "d4").rename(node.dir / "unplugged")
    equal(verdict(node)[0], "degraded")
    objects.add(node.s3)
    node.kill()
    node.wipe("d4")
    (node.dir / "unplugged").rename(node.dir / "d4")
    restart(node)
    equal(verdict(node), ("degraded", 1))
    node.ask("job", "resume", "repair")
    wait("the repair", lambda: verdict(node) == ("healthy", 2))


@check
def readiness_fails_while_too_few_disks_work_but_a_restart_can_finish(new):
    node = new(6).start()
    filled(node)
    until_healthy(node, 6)
    for name in ["d4", "d5", "d6"]:
        (node.dir / name / "disk").rename(node.dir / f"unplugged-{name}")
    wait("the outage", lambda: not is_ready(node.admin))
    probe = HTTPConnection(node.public, timeout=10)
    probe.request("GET", "/minio/health/cluster")
    equal(probe.getresponse().status, 503)
    probe.close()
    equal(verdict(node), ("critical", -1))
    report = json.loads(node.ask("cluster", "durability", "--json"))
    assert report["unreachable"]["objects"] and not report["lost"], report
    assert not node.accepts("cluster", "lost", "--accept")
    restart(node)


@check
def lost_versions_are_listed_and_accepted_under_a_compliance_lock(new):
    node = new(1).start("--audit-log", "audit.log")
    node.ready()
    s3, body = node.s3, b"damage this " * 2000
    s3.create_bucket(Bucket=BUCKET, ObjectLockEnabledForBucket=True)
    where = {"Bucket": BUCKET, "Key": "key"}
    locked = where | {"ObjectLockMode": "COMPLIANCE", "ObjectLockRetainUntilDate": "2099-01-01T00:00:00Z"}
    older = s3.put_object(Body=body, **locked)["VersionId"]
    s3.put_object(Body=bytes(len(body)), **locked)
    upload = where | {"UploadId": s3.create_multipart_upload(**locked)["UploadId"]}
    parts = [{"PartNumber": 1, "ETag": s3.upload_part(Body=body, PartNumber=1, **upload)["ETag"]}]
    newer = s3.complete_multipart_upload(MultipartUpload={"Parts": parts}, **upload)["VersionId"]
    for segment in node.dir.glob("d1/disk/seg/*"):
        with segment.open("r+b") as file:
            for found in re.finditer(b"(damage this ){100}", file.read(1 << 20)):
                os.pwrite(file.fileno(), b"!", found.start())

    def fails(request, version):
        try:
            request(VersionId=version, **where)
        except ClientError:
            return True
        return False

    def lost(*flags):
        page = json.loads(node.ask("cluster", "lost", "--json", *flags))
        return [(one["version_id"], one["accepted"]) for one in page["lost"]], page["next"]

    assert fails(s3.get_object, older) and fails(s3.get_object, newer)
    first, token = lost("--limit", "1")
    equal(first + lost("--after", token)[0], [(newer, False), (older, False)])
    assert not node.accepts("cluster", "lost", "--after", token[:-2])
    lost("--accept", "--bucket", BUCKET, "--key", "key", "--version-id", older)
    equal((lost()[0], verdict(node)[0]), ([(newer, False), (older, True)], "critical"))
    assert newer in node.ask("cluster", "lost", "--accept")
    equal(verdict(node)[0], "degraded")
    assert fails(s3.delete_object, older)
    equal(len(s3.list_object_versions(Bucket=BUCKET)["Versions"]), 3)
    wait("the audit log", lambda: f"1 lost versions: {BUCKET}/key ({older})" in (node.dir / "audit.log").read_text())


@check
def objects_in_an_earlier_profile_limit_the_tolerance(new):
    node = new(1).start()
    filled(node)
    restart(node, "d2", "d3")
    wait("the new profile", lambda: status(node)["profile"] == "1+1")
    wait("the warning", lambda: "weaker profile" in problems(node))
    equal(verdict(node), ("degraded", 0))


@check
def metrics_show_the_capacity_and_the_largest_buckets(new):
    node = new(1)
    config = "dir = 'd1/node'\ndata.disks = ['d1/disk']\nadmin.bucket_metrics_max = 1"
    (node.dir / "node.toml").write_text(config, encoding="utf-8")
    node.start("--config", "node.toml").ready()
    node.s3.create_bucket(Bucket="a-smaller-one")
    Objects(node.s3)

    wait("the bucket", lambda: metrics(node).get(f'ashlar_bucket_bytes{{bucket="{BUCKET}"}}') == sum(SIZES))
    page = metrics(node)
    assert not any("a-smaller-one" in name for name in page)
    equal((page["ashlar_cluster_buckets"], page['ashlar_cluster_fault_tolerance{domain="disk"}']), (2, 0))
    equal(page["ashlar_cluster_capacity_bytes"], status(node)["capacity"]["raw_bytes"])
    assert 0 < page["ashlar_cluster_free_bytes"] < page["ashlar_cluster_capacity_bytes"]


@check
def a_replaced_disk_leaves_no_scrub_alert(new):
    node = new(1)
    config = "dir = 'd1/node'\ndata.disks = ['d1/disk']\ndata.scrub_cycle_seconds = 3600"
    (node.dir / "node.toml").write_text(config, encoding="utf-8")
    filled(node.start("--config", "node.toml"))
    (node.dir / "d2").mkdir()
    [first] = status(node)["disks"]
    node.ask("disk", "add", "node-1", node.dir / "d2")
    [added] = {disk["disk"] for disk in status(node)["disks"]} - {first["disk"]}
    age = f'ashlar_scrub_verified_age_seconds{{disk="{added}"}}'
    wait("a scrub", lambda: metrics(node).get(age))
    replace(node, "d2", "d3")
    wait("the end of the age", lambda: metrics(node)[age] == 0)


if __name__ == "__main__":
    main(site)
