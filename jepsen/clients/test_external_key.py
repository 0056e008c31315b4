"""Key files, and the conversion of a running cluster to them: test_external_key.py BINARY."""

import json
import shutil
import subprocess
import time

from deployment import BUCKET, main
from launcher import ASHLAR, ENV, KEYS, peers, run, site, start_all, wait
from stolen_disk import (
    Secrets,
    client,
    error_of,
    key_file,
    problems,
    refuses_to_start,
    restart,
)
from suite import check, equal, refused


@check
def no_disk_holds_a_secret_and_only_the_right_key_starts_the_node(new):
    node = new(2)
    key, other = key_file(node), key_file(node, "other")
    node.start(key).ready()
    secrets = Secrets(node)
    secrets.add_key(node.dir / "key", "external key")
    secrets.add("join token", bytes.fromhex(node.token().removeprefix("ashlar-join-")[:32]))
    assert "no disk holds a usable key" in node.ask("status")
    node.ask("cluster", "snapshot", "save", "backup")
    (node.dir / "key").rename(node.dir / "moved")
    assert "needs the node's external key" in error_of("master-key", "export", "-", "--member", node.disks)
    equal(secrets.found_on(node), set())

    refuses_to_start(node, "set --master-key-file")
    refuses_to_start(node, "cannot read the key file", key)
    refuses_to_start(node, "a different one", other)
    refuses_to_start(node, "does not hold a key", "--master-key-file=backup/manifest.json")
    refuses_to_start(node, "a stolen disk would include it", key_file(node, "d2/key"))
    assert "a different one" in error_of("recover", node.disks, "--yes", other)

    node.start(other, "--previous-master-key-file=moved", ASHLAR_ASSUME_SEPARATE_DEVICES="0").ready()
    assert "that disk is not protected" in node.ask("master-key", "status")
    node.kill()
    refuses_to_start(node, "a different one", "--master-key-file=moved")
    node.wipe("d1")
    run(ASHLAR, "recover", node.disks, "--yes", other, env=ENV)
    restart(node, other)
    secrets.objects.verify(node.s3)
    equal(secrets.found_on(node), set())


@check
def saved_keys_restore_a_node_and_an_export_replaces_a_lost_key_file(new):
    node = new()
    key = key_file(node)
    equal(node.start(key, "--init").process.wait(60), 0)
    node.start(key).ready()
    secrets = Secrets(node)
    node.ask("cluster", "snapshot", "save", "backup")
    shutil.copytree(node.dir / "d1/node/tls", node.dir / "saved/tls")
    shutil.copy(node.dir / "d1/node/root.json", node.dir / "saved")

    def adopt(*options):
        command = ASHLAR, "cluster", "snapshot", "adopt", "node-1", "backup", "--member", node.disks, *options
        run(*command, cwd=node.dir, env=ENV | {"ASHLAR_MASTER_KEY_FILE": "key"})

    node.kill()
    node.wipe("d1/node")
    adopt("--keys=saved")
    node.ask("cluster", "snapshot", "restore", "backup")
    restart(node, key)
    secrets.objects.add(node.s3)

    node.kill()
    key_file(node)
    (node.dir / "d1/node/meta").rename(node.dir / "d1/node/meta.replaced-100")
    adopt("--keys=new", "--new-keys")
    run(ASHLAR, "recover", node.disks, "--yes", env=ENV)
    restart(node, key)
    assert "MISSING" in node.ask("master-key", "status")
    node.ask("master-key", "import", "export")
    secrets.objects.verify(node.s3)
    equal(secrets.found_on(node), set())


@check
def a_cluster_converts_online_and_refuses_the_keys_of_an_earlier_disk(new):
    nodes = first, second, last = [new() for _ in range(3)]
    flags = {node: (peers(nodes), key_file(node)) for node in nodes}
    start_all(nodes)
    secrets = Secrets(first)
    assert "not a stolen disk" in first.ask("status")
    root = KEYS["ASHLAR_ROOT_ACCESS_KEY"], KEYS["ASHLAR_ROOT_SECRET_KEY"]
    session = client(first, "sts", *root).get_session_token()["Credentials"]
    temporary = client(first, "s3", session["AccessKeyId"], session["SecretAccessKey"], session["SessionToken"])
    removed = new()
    (removed.dir / "d1/disk").mkdir(parents=True)
    for record in first.dir.glob("d1/disk/ashlar.node-*"):
        shutil.copy(record, removed.dir / "d1/disk")
    shutil.copytree(first.dir / "d1/node", removed.dir / "d1/node", ignore=shutil.ignore_patterns("meta", "*.new"))

    (first.dir / "link").hardlink_to(first.dir / "d1/node/root.json")
    for node in first, second:
        restart(node, *flags[node])
    assert root[1] in (first.dir / "link").read_text()
    assert "stored unencrypted on node-" in problems(first)
    last.process.terminate()
    last.process.wait(60)
    equal(secrets.found_on(last), {"TLS key", "root secret", "master key"})
    assert "nothing was changed" in error_of("cluster", "rotate-authority", "--member", first.disks)
    secrets.objects.verify(second.s3)
    refuses_to_start(last, "stored unencrypted", peers(nodes), f"--master-key-file={first.dir}/export")
    restart(last, *flags[last])
    assert "rotate-authority" in problems(first)
    assert removed.accepts("master-key", "export", "-")

    # All nodes die as soon as one has its new certificate.
    certificate = last.dir / "d1/node/tls/node.pem"
    old = certificate.read_text()
    command = ASHLAR, "cluster", "rotate-authority", "--member", first.disks
    with subprocess.Popen(command, env=ENV, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as rotation:
        while certificate.read_text() == old and rotation.poll() is None:
            time.sleep(0.001)
        for node in nodes:
            node.process.kill()
    assert certificate.read_text() != old
    for node in nodes:
        node.kill()
        node.start(*flags[node])
    for node in nodes:
        node.ready()

    second.ask("cluster", "rotate-authority")
    # The old keys must fail at the server, not because the client distrusts the new authority.
    with open(removed.dir / "d1/node/tls/ca.pem", "a", encoding="utf-8") as trusted:
        trusted.write((first.dir / "d1/node/tls/ca.pem").read_text())
    assert not removed.accepts("master-key", "export", "-")
    assert "master-key rotate" in problems(first)
    temporary.list_objects_v2(Bucket=BUCKET)
    # Too early: the old master key protects this root key.
    secrets.rotate_root_key(first)
    first.ask("master-key", "rotate", "rotated")
    secrets.add_key(first.dir / "rotated", "new master key")
    refused(400, "ExpiredToken", temporary.list_objects_v2, Bucket=BUCKET)
    assert "rotate-root-key" in problems(first)
    secrets.rotate_root_key(first, "--overlap=1h")
    assert "overlap" in problems(first)
    root = secrets.rotate_root_key(first)
    assert json.loads(last.ask("master-key", "protection", "--json"))["protected"]

    joiner = new()
    (joiner.dir / "token").write_text(first.token())
    join = "node", "join", first.internal, joiner.disks, f"--token-file={joiner.dir}/token"
    join += (f"--internal-listen={joiner.internal}",)
    assert "give the new node --master-key-file" in error_of(*join)
    joiner.start(peers([*nodes, joiner])).says("give the new node --master-key-file")
    joiner.kill()
    key = key_file(joiner)
    assert key.replace("=", " ") in run(ASHLAR, *join, key, env=ENV)
    joiner.start(key).ready()
    secrets.objects.verify(client(joiner, "s3", *root))
    wait("the authority's key", (joiner.dir / "d1/node/tls/ca.key").exists)
    equal(secrets.found_on(*nodes, joiner), set())


if __name__ == "__main__":
    main(site)
