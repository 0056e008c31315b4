"""Peers, disk loss and certificates, with real processes on loopback: test_deploy.py BINARY."""

import itertools
import json
import os
import socket
import subprocess
import tempfile
from functools import partial
from pathlib import Path

from deployment import BUCKET, Objects, main
from launcher import ASHLAR, ENV, KEYS, peers, run, site, start_all, wait
from suite import check, equal


def expire(tls, authority):
    """Replaces the node certificate in `tls` with one that expired in 2021."""
    with tempfile.TemporaryDirectory() as work:
        config = "[ca]\ndatabase=index\nrand_serial=yes\n"
        config += "policy=names\ncopy_extensions=copy\n[names]\nCN=supplied\n"
        Path(work, "config").write_text(config, encoding="utf-8")
        Path(work, "index").touch()
        request = ["x509", "-x509toreq", "-copy_extensions", "copy", "-out", "request"]
        run("openssl", *request, "-in", tls / "node.pem", "-key", tls / "node.key", cwd=work)
        sign = ["ca", "-batch", "-config", "config", "-name", "ca", "-in", "request", "-notext"]
        sign += ["-outdir", ".", "-md", "sha256", "-out", tls / "node.pem"]
        sign += ["-startdate", "20200101000000Z", "-enddate", "20210101000000Z"]
        sign += ["-cert", authority / "ca.pem", "-keyfile", authority / "ca.key"]
        run("openssl", *sign, cwd=work)


@check
def peers_form_one_cluster_and_find_each_other_at_new_addresses(new):
    nodes = [new(2) for _ in range(3)]
    for node in nodes[:0:-1]:
        node.start(peers(nodes)).says(f"cannot reach {nodes[0].internal}")
    nodes[0].start(peers(nodes))
    for node in nodes:
        node.ready()
    nodes[0].says("profile 4+2")
    equal(nodes[0].members()["node-1"]["name"], socket.gethostname())
    objects = Objects(nodes[1].s3)
    for node in nodes:
        node.kill()
        node.move()
    start_all(nodes)
    objects.add(nodes[0].s3)
    objects.verify(nodes[2].s3)


@check
def a_wiped_node_waits_for_its_cluster_and_replaces_itself(new):
    nodes = sorted((new() for _ in range(3)), key=lambda node: node.internal)
    start_all(nodes)
    objects = Objects(nodes[0].s3)
    for node in nodes:
        node.kill()
    nodes[0].wipe()
    nodes[0].start(peers(nodes)).says("cannot reach")
    assert not (nodes[0].dir / "d1").exists()
    for node in nodes[1:]:
        node.start(peers(nodes))
    nodes[0].says("removed the node that this one replaces")
    assert "node-1" not in nodes[1].members()
    nodes[1].kill()
    objects.verify(nodes[0].s3)


@check
def init_on_one_node_creates_a_cluster_of_guarded_peers(new):
    first, second = new(), new()
    flags = peers([first, second]), "--no-bootstrap"
    first.start(*flags).says("has --no-bootstrap")
    equal(second.start(*flags, "--init").process.wait(60), 0)
    second.start(*flags).ready()
    equal(sorted(second.members()), ["node-1", "node-2"])


@check
def bad_input_is_explained_and_writes_nothing(new):
    node, *others = nodes = [new() for _ in range(3)]
    for other in others:
        other.start(peers(nodes)).says("waiting for peers")
    for flag, secret, cause in [
        (peers(nodes), "x" * 32, "use the same secret"),
        (peers(nodes), "short", "fewer than 16"),
        (peers(others), KEYS["ASHLAR_CLUSTER_SECRET"], "add it to the peers"),
        ("--peers=localhost:74000", "x" * 32, "HOST:PORT"),
    ]:
        node.start(flag, ASHLAR_CLUSTER_SECRET=secret).says(cause)
        equal(node.process.wait(60), 1)
    for one in nodes:
        equal(os.listdir(one.dir), ["log"])
    for other in others:
        other.process.terminate()
        equal(other.process.wait(60), 0)


@check
def one_node_survives_the_loss_of_each_disk_in_turn(new):
    node = new(4).start()
    node.says("profile 2+2")
    objects = Objects(node.s3)
    node.ask("bucket", "profile", BUCKET, "2+2")
    margins = json.loads(node.ask("cluster", "durability", "--json"))["durability"]["by_margin"]
    equal((list(margins["disk"]), list(margins["node"])), (["2"], ["0"]), "failures that the objects survive")
    equal(json.loads(node.ask("status", "--json"))["tolerance"]["disks"], 2)
    for disk in ["d1", "d2", "d3", "d4"]:
        place = node.dir / disk / "disk"
        old = json.loads(next(node.dir.glob("**/identity.json")).with_name("disks.json").read_bytes())[str(place)]
        node.kill()
        node.wipe(disk)
        node.start().says("metadata survives the loss of 2 disks")
        objects.verify(node.s3)
        objects.add(node.s3)
        place.mkdir(parents=True)
        # A new cluster takes disks once it has raised its metadata versions.
        wait("a dry run", partial(node.accepts, "disk", "replace", old, place, "--dry-run"))
        node.ask("disk", "replace", old, place, "--wait")
    objects.verify(node.s3)


@check
def a_running_node_moves_to_another_copy(new):
    node = new(4)
    # Forces snapshots, so that a copy needs more than the log.
    config = "dir = 'd1/node'\ndata.disks = ['d{1...4}/disk']\nmeta.snapshot_log_bytes = '16KiB'"
    (node.dir / "node.toml").write_text(config, encoding="utf-8")
    node.start("--config", "node.toml").ready()
    objects = Objects(node.s3)
    objects.add(node.s3, [8000] * 20)
    wait("a snapshot", lambda: any(node.dir.glob("d2/disk/node-copy/meta/snapshots/*")))
    (node.dir / "d1").rename(node.dir / "unplugged")
    node.says("Storage:", times=2)
    objects.verify(node.s3)
    equal(node.s3.list_objects_v2(Bucket=BUCKET)["KeyCount"], len(objects.written))


@check
def preallocation_is_small_at_first(new):
    node = new(16).start()
    node.ready()
    Objects(node.s3).add(node.s3, [1 << 20, 20_000] * 50)
    # du fails if a file is renamed while it counts.
    node.kill()
    used = int(run("du", "-sB1", node.dir).split()[0])
    print(f"50 MiB of objects on 16 disks take {used} bytes")
    assert used < 10**9


@check
def an_expired_certificate_is_renewed_and_a_removed_node_is_refused(new):
    first, second = new().start(), new()
    first.ready()
    (second.dir / "token").write_text("\ufeff" + first.token(), encoding="utf-8")
    (second.dir / "node.toml").write_text("dir = 'd1/node'\nroles = ['gateway']", encoding="utf-8")
    flags = "--config", "node.toml", "--join", first.internal, "--token-file", "token"
    second.start(*flags).ready()
    authority, tls = first.dir / "d1/node/tls", second.dir / "d1/node/tls"
    assert not (tls / "ca.key").exists()
    for node, place in [(first, authority), (second, tls)]:
        node.kill()
        expire(place, authority)
    second.start(*flags)
    first.start()
    second.says("renewed this node's certificate")
    second.ready()
    Objects(second.s3).verify(first.s3)
    for place, (days, status) in itertools.product([authority, tls], [(364, 0), (366, 1)]):
        command = "openssl", "x509", "-in", place / "node.pem", "-checkend", str(days * 86400)
        equal(subprocess.call(command, stdout=subprocess.DEVNULL), status)

    def is_refused():
        command = ASHLAR, "token", "d1"
        done = subprocess.run(command, cwd=second.dir, env=ENV, capture_output=True, check=False)
        assert done.returncode == 0 or b"was removed" in done.stderr, done.stderr
        return done.returncode != 0

    # The second node's certificate, used at the first node's port.
    (second.dir / "d1/node/address").write_text(first.internal, encoding="utf-8")
    assert not is_refused()
    first.ask("node", "remove", *(first.members().keys() - {"node-1"}))
    wait("the refusal", is_refused)
    second.kill()
    first.kill()
    first.start().ready()
    assert is_refused()


@check
def tokens_work_while_the_first_node_is_down(new):
    def join(member):
        node = new()
        (node.dir / "token").write_text(member.token(), encoding="utf-8")
        node.start("--join", member.internal, "--token-file", "token").ready()
        wait("the authority's key", (node.dir / "d1/node/tls/ca.key").exists)
        return node

    def is_replicated():
        return all(len(one["voters"]) == 3 for one in json.loads(first.ask("range", "ls", "--json")))

    first = new().start()
    first.ready()
    third = join(join(first))
    wait("three voters", is_replicated)
    first.kill()
    equal(len(join(third).members()), 4)


main(site)
