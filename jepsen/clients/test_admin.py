"""The admin API and the CLI with --endpoint, signed by botocore: test_admin.py BINARY [WORD]."""

import json
import os
import re
import subprocess
import sys
import urllib.error
import urllib.request
from pathlib import Path

from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from launcher import Demo, until
from suite import Cluster, check, content, equal, main

BINARY = os.path.abspath(sys.argv[1])
UNSIGNED = ("", "")


def send(cluster, path, body=None, key=None, tamper=None):
    """GET, or POST if there is a body. Returns the status and the JSON response."""
    data = None if body is None else json.dumps(body).encode()
    request = AWSRequest("GET" if data is None else "POST", f"{cluster.admin[1]}/api/v1{path}", data=data)
    if key != UNSIGNED:
        S3SigV4Auth(Credentials(*(key or (cluster.access_key, cluster.secret_key))), "s3", "any").add_auth(request)
    prepared = urllib.request.Request(request.url, tamper or data, dict(request.headers))
    try:
        with urllib.request.urlopen(prepared, timeout=90) as response:
            return response.status, json.load(response)
    except urllib.error.HTTPError as error:
        return error.code, json.load(error)


def api(cluster, path, body=None, key=None, status=200):
    seen, response = send(cluster, path, body, key)
    equal(seen, status, f"{path}: {response}")
    return response


def ashlar(cluster, *words, key=None, fails=False):
    access, secret = key or (cluster.access_key, cluster.secret_key)
    names = {"ASHLAR_ADMIN_ENDPOINT": cluster.admin[1], "ASHLAR_ACCESS_KEY": access, "ASHLAR_SECRET_KEY": secret}
    done = subprocess.run(
        [BINARY, *words], env=os.environ | names, capture_output=True, text=True, timeout=240, check=False
    )
    equal(done.returncode != 0, fails, f"{words}: {done.stderr}{done.stdout[-450:]}")
    return done.stderr if fails else done.stdout


def directory(name=""):
    path = Path(sys.argv[1]).parent / name
    path.mkdir(exist_ok=True)
    return str(path)


def operations(cluster):
    for path, methods in api(cluster, "/openapi.json", key=UNSIGNED)["paths"].items():
        for method, operation in methods.items():
            yield path.removeprefix("/api/v1"), {} if method == "post" else None, operation


@check
def a_new_cluster_is_healthy(cluster):
    until(lambda: api(cluster, "/cluster/versions")["root"] >= 7)
    cluster.client().create_bucket(Bucket="kept")
    cluster.client().put_object(Bucket="kept", Key="object", Body=content("kept", 1 << 20))
    text = ashlar(cluster, "status", "--check")
    for part in ["6 of 6 online", "12 of 12 healthy", "1.0 MiB in 1 object", "1 zone"]:
        assert part in text, text
    assert "durability" in ashlar(cluster, "completions", "bash")


@check
def every_operation_needs_a_valid_signature(cluster):
    for path, body, _ in operations(cluster):
        api(cluster, path, body, UNSIGNED, 403)
        api(cluster, path, body, (cluster.access_key, "wrong"), 403)
    assert send(cluster, "/jobs/pause", {"kind": "scrub"}, tamper=b'{"kind": "audit"}')[0] in (400, 403)
    assert not any(job["paused"] for job in api(cluster, "/jobs")["jobs"])
    equal(api(cluster, "/node", key=UNSIGNED)["node"], 2, "a released route")


@check
def policies_decide_each_action(cluster):
    statement = {"Effect": "Allow", "Action": "admin:ViewCluster", "Resource": "*"}
    api(
        cluster,
        "/policies/put",
        {"name": "view", "document": json.dumps({"Version": "2012-10-17", "Statement": [statement]})},
    )
    api(cluster, "/users/create", {"name": "viewer", "policies": ["view"]})
    created, account = (
        api(cluster, "/keys/create", {"user": "viewer"}),
        api(cluster, "/accounts/create", {"name": "tenant"}),
    )
    viewer, tenant = (created["access_key"], created["secret_key"]), (account["access_key"], account["secret_key"])
    for path, body, operation in operations(cluster):
        if operation["x-scope"] == "cluster":
            api(cluster, path, body, tenant, 403)
            api(cluster, path, body, viewer, 200 if operation["x-action"] == statement["Action"] else 403)
    for method, key, status in [("Overview", viewer, 200), ("Overview", tenant, 403), ("EndSparing", viewer, 403)]:
        api(cluster, "/rpc", {"method": f"/ashlar.v1.Operator/{method}", "frame": "0000000000"}, key, status)
    assert "node-6" in ashlar(cluster, "node", "ls", key=viewer)
    assert "admin:ChangeTopology" in ashlar(cluster, "node", "drain", "node-6", key=viewer, fails=True)
    assert "first account" in ashlar(cluster, "node", "ls", key=tenant, fails=True)


@check
def the_openapi_document_defines_its_references(cluster):
    document = api(cluster, "/openapi.json")
    equal(
        set(re.findall(r'"\$ref": "#/components/schemas/(\w+)"', json.dumps(document))),
        set(document["components"]["schemas"]),
    )


@check
def bad_input_names_the_cause(cluster):
    rpc = {"method": "/ashlar.v1.Operator/Overview", "frame": "0000000000"}
    for path, body, status, cause in [
        ("/nodes/drain", {"node": "node-6", "dryrun": True}, 400, "unknown field `dryrun`"),
        ("/nodes/remove", {"node": "node-6"}, 409, "drain it first"),
        ("/disks/drain", {"disk": "none"}, 404, "unknown disk"),
        ("/buckets/profile", {"bucket": "kept", "profile": "x"}, 400, "not a profile"),
        ("/ranges/split", {}, 400, "either"),
        ("/cluster/snapshot", {"directory": "here"}, 400, "absolute"),
        ("/missing", None, 404, "no operation"),
        ("/rpc", rpc | {"method": "/ashlar.v1.Metadata/Execute"}, 501, "cannot be relayed"),
        ("/rpc", rpc | {"address": cluster.admin[0].removeprefix("http://")}, 404, "no member"),
    ]:
        assert cause in api(cluster, path, body, status=status)["message"], path
    assert "S3 port" in ashlar(cluster, "status", "--endpoint", cluster.endpoints[0], fails=True)


@check
def ranges_split_and_merge(cluster):
    child = api(cluster, "/ranges/split", {"bucket": "kept", "key": "z"})
    until(lambda: child["range"] in [one["range"] for one in api(cluster, "/ranges")])
    # The new range is listed before the last step of the split, and until then a merge is refused.
    until(lambda: send(cluster, "/ranges/merge", child)[0] == 200)
    until(lambda: child["range"] not in [one["range"] for one in api(cluster, "/ranges")])


@check
def the_api_and_both_ports_of_the_cli_agree(cluster):
    api(cluster, "/buckets/quota", {"bucket": "kept", "quota_bytes": 1 << 30})
    equal(api(cluster, "/buckets")[0]["quota_bytes"], 1 << 30)
    for noun in ["node", "bucket"]:
        for target in [[], ["--member", cluster.nodes[0]["config"]]]:
            equal(json.loads(ashlar(cluster, noun, "ls", "--json", *target)), api(cluster, f"/{noun}s"))
    equal(api(cluster, "/buckets/profile?bucket=kept")["profile"], api(cluster, "/status")["profile"])
    equal(api(cluster, "/cluster/audit", {})["objects"], 1)
    equal(api(cluster, "/nodes/can-stop?node=node-6")["refusals"], [])
    equal([replica["is_right"] for replica in api(cluster, "/ranges/verify", {"range": "root"})], [True] * 3)
    ashlar(cluster, "cluster", "snapshot", "save", directory("backup"), "--on-node")
    ashlar(cluster, "cluster", "snapshot", "verify", directory("backup"))


@check
def a_backup_is_downloaded_through_the_endpoint(cluster: Cluster) -> None:
    path, save = "/cluster/snapshot/download", ["cluster", "snapshot", "save", directory("downloaded")]
    abandoned = f"{path}?id={api(cluster, f'{path}/start', {})['id']}"
    assert api(cluster, f"{abandoned}&file=manifest.json&offset=0")["data"]
    equal(api(cluster, f"{abandoned}&file=manifest.json&offset={2**64 - 1}")["data"], "")
    api(cluster, f"{abandoned}&file=..%2F..%2Fdownload.lock&offset=0", status=409)
    api(cluster, f"{path}/end", {"id": "..", "is_stored": False}, status=409)
    assert "valid backup" in ashlar(cluster, *save, "--keep-deleted")
    api(cluster, f"{abandoned}&file=manifest.json&offset=0", status=409)
    equal(list(Path(directory()).rglob("download")), [])
    assert "not empty" in ashlar(cluster, *save, fails=True)
    ashlar(cluster, "cluster", "snapshot", "verify", directory("downloaded"))
    ashlar(cluster, "cluster", "snapshot", "release")


@check
def a_node_joins_with_a_token_and_is_removed_in_the_background(cluster):
    token = Path(directory()) / "token"
    token.write_text(ashlar(cluster, "node", "token"))
    seed = api(cluster, "/nodes")[0]["address"]
    config = token.with_name("extra.toml")
    config.write_text(f'dir = "{directory("extra")}"\nroles = ["gateway"]\ninternal.listen = "127.0.0.1:28915"\n')
    ashlar(cluster, "node", "join", seed, "--token-file", str(token), "--config", str(config))
    [new] = api(cluster, "/nodes")[6:]
    ashlar(cluster, "node", "remove", new["node"], "--detach")
    until(lambda: len(api(cluster, "/nodes")) == 6)
    equal(api(cluster, "/removals"), [])


@check
def a_replacement_outlives_the_cli_and_the_root_leader(cluster):
    # A disk that has only begun to fill drains quickly.
    old = api(cluster, "/disks/add", {"node": "node-4", "directory": directory("old-disk")})["new_disk"]
    until(lambda: any(disk["disk"] == old and disk["slots"] for disk in api(cluster, "/disks")))
    for kind in ["rebalance", "drain"]:
        api(cluster, "/jobs/pause", {"kind": kind})
    for admin in cluster.admin:
        until(lambda admin=admin: b"drain" in urllib.request.urlopen(f"{admin}/health/ready").read())
    ashlar(cluster, "disk", "replace", old, directory("new-disk"), "--detach")
    text = ashlar(cluster, "status")
    assert f"replacing disk {old}" in text and "ashlar job resume drain" in text, text
    leader = api(cluster, "/ranges")[0]["leader"]
    for verb in ["kill", "start"]:
        ashlar(cluster, "demo", verb, leader, "--dir", directory())
    equal(len(api(cluster, "/removals")), 1)
    api(cluster, "/jobs/resume", {"kind": "drain"})
    until(lambda: not api(cluster, "/removals"))
    equal([disk["disk"] for disk in api(cluster, "/disks") if disk["state"] == "removed"], [old])
    equal(cluster.client().get_object(Bucket="kept", Key="object")["Body"].read(), content("kept", 1 << 20))


@check
def status_explains_an_outage(cluster):
    ashlar(cluster, "demo", "kill", "node-4", "--dir", directory())
    assert "degraded" in ashlar(cluster, "status", "--check", fails=True)
    assert "node-4 does not respond" in ashlar(cluster, "status")
    for node in ["node-1", "node-3"]:
        ashlar(cluster, "demo", "kill", node, "--dir", directory())
    status = api(cluster, "/status")
    equal((status["health"], status["tolerance"], len(status["problems"])), ("critical", None, 4), status["problems"])
    assert "no quorum" in status["problems"][0]["summary"]


if __name__ == "__main__":
    # The container image sets these, and the demo's nodes must ignore them.
    with Demo(28910, "--processes", ASHLAR_LISTEN="127.0.0.1:28908", ASHLAR_ADMIN_LISTEN="127.0.0.1:28909") as DEMO:
        sys.argv[1] = str(DEMO.dir / "demo.json")
        main()
