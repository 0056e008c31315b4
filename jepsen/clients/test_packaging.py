"""The files in cluster/ and the page on moving from MinIO. Run: test_packaging.py BINARY [WORD]

Needs dpkg-dev, systemd-analyze, promtool, helm, minio and mc, which `.ci/packages` installs.
"""

import json
import os
import re
import subprocess
import sys
import tempfile
from pathlib import Path

import yaml
from botocore import UNSIGNED
from deployment import Objects, main, run, wait
from single_node import ADMIN, ROOT, S3, client, server
from suite import check, content, equal, refused
from test_manual import BLOCK

MONITORING = Path("cluster/monitoring")
MINIO = "127.0.0.1:29953"


@check
def alerts_and_dashboard_queries_are_valid_and_use_existing_metrics(directory):
    run("promtool", "test", "rules", MONITORING / "alerts.test.yml")
    panels = json.loads((MONITORING / "dashboard.json").read_text().replace("$__rate_interval", "1m"))["panels"]
    rules = [{"record": f"panel{one['id']}", "expr": one["targets"][0]["expr"]} for one in panels]
    queries = Path(directory, "queries.yml")
    queries.write_text(json.dumps({"groups": [{"name": "dashboard", "rules": rules}]}))
    known = set(Path("crates/admin/src/metrics.txt").read_text().split())
    for file in queries, MONITORING / "alerts.yml":
        run("promtool", "check", "rules", file)
        equal({name.removesuffix("_bucket") for name in re.findall(r"ashlar_\w+", file.read_text())} - known, set())


@check
def the_chart_renders_flags_that_the_server_accepts(_):
    chart = ["cluster/helm/ashlar", "--set", "image=a:1,existingSecret=keys,tlsSecret=tls,disks.count=2"]
    run("helm", "lint", "--strict", *chart)
    specs = {one["kind"]: one.get("spec", one) for one in yaml.safe_load_all(run("helm", "template", "s", "-n", "n", *chart))}
    equal(specs["PodDisruptionBudget"]["selector"], specs["StatefulSet"]["selector"])
    (container,) = specs["StatefulSet"]["template"]["spec"]["containers"]
    equal(specs["ConfigMap"]["data"]["peers"], "s-{0...3}.s-peers.n.svc")
    assert "/data/disk2" in container["args"]
    usage = run(sys.argv[1], *container["args"], "--help")
    for values, variable in [("", "ASHLAR_MASTER_KEY_FILE"), (",vaultKey=https://v", "ASHLAR_VAULT_TOKEN_FILE")]:
        options = "--show-only=templates/statefulset.yaml", f"--set=masterKeySecret=k{values}"
        pod = yaml.safe_load(run("helm", "template", "s", *chart, *options))["spec"]["template"]["spec"]
        (path,) = (Path(one["value"]) for one in pod["containers"][0]["env"] if one["name"] == variable)
        (mount,) = (one for one in pod["containers"][0]["volumeMounts"] if one["mountPath"] == str(path.parent))
        assert {"name": mount["name"], "secret": {"secretName": "k"}} in pod["volumes"]
        assert variable in usage


@check
def the_debian_package_has_a_valid_unit_and_a_working_binary(directory):
    run("cluster/deb/build", sys.argv[1], directory)
    run("dpkg-deb", "--extract", *Path(directory).glob("*.deb"), directory)
    binary, unit = f"{directory}/usr/bin/ashlar", Path(directory, "lib/systemd/system/ashlar.service")
    unit.write_text(unit.read_text().replace("ExecStart=ashlar", f"ExecStart={binary}"))
    run("systemd-analyze", "verify", "--recursive-errors=no", unit)
    with server(directory, binary=binary):
        Objects(client(ROOT)).verify(client(ROOT))


@check
def the_page_on_moving_from_minio_carries_over_objects_policies_and_keys(directory):
    app = {"access_key": "photo-app", "secret_key": os.urandom(16).hex()}
    environment = os.environ | {
        "HOME": directory,
        "PATH": f"{Path(sys.argv[1]).resolve().parent}:{os.environ['PATH']}",
        "MINIO_UPDATE": "off",
        "MINIO_BROWSER": "off",
        "MINIO_URL": f"http://{MINIO}",
        "MINIO_ROOT_USER": ROOT["access_key"],
        "MINIO_ROOT_PASSWORD": ROOT["secret_key"],
        "ASHLAR_URL": f"http://{S3}",
        "ASHLAR_ADMIN_ENDPOINT": f"http://{ADMIN}",
        "ASHLAR_ACCESS_KEY": ROOT["access_key"],
        "ASHLAR_SECRET_KEY": ROOT["secret_key"],
        "APP_SECRET": app["secret_key"],
    }

    def shell(script):
        run("bash", "-euo", "pipefail", "-c", script, cwd=directory, env=environment)

    aliases, *steps, switch = [code for _, code in BLOCK.findall(Path("docs/deploy/from-minio.md").read_text())]
    statement = {"Effect": "Allow", "Action": "s3:PutObject", "Resource": "arn:aws:s3:::photos/*"}
    Path(directory, "p.json").write_text(json.dumps({"Version": "2012-10-17", "Statement": [statement]}))
    objects = {"public/é +.jpg": content("small", 100), "large": content("large", 20 << 20), "gone": b""}
    old, new = client(ROOT, address=MINIO), client(ROOT)
    command = ["minio", "server", "--quiet", "--address", MINIO, f"{directory}/minio"]
    with server(directory), subprocess.Popen(command, env=environment) as minio:
        try:
            wait("MinIO", lambda: subprocess.call(["curl", "-sf", f"http://{MINIO}/minio/health/cluster"]) == 0)
            shell(aliases + "mc mb old/photos; mc anonymous set download old/photos/public")
            shell("mc admin policy create old uploader p.json")
            for key, body in objects.items():
                old.put_object(Bucket="photos", Key=key, Body=body, ContentType="image/jpeg", Metadata={"a": "1"})
            shell("".join(steps))
            old.delete_object(Bucket="photos", Key=objects.popitem()[0])
            shell(switch)
        finally:
            minio.kill()
        equal([one["Key"] for one in new.list_objects_v2(Bucket="photos")["Contents"]], sorted(objects))
        for key, body in objects.items():
            copy = new.get_object(Bucket="photos", Key=key)
            equal((copy["ContentType"], copy["Metadata"]["a"], copy["Body"].read()), ("image/jpeg", "1", body))
        client(app, signature_version=UNSIGNED).head_object(Bucket="photos", Key="public/é +.jpg")
        client(app).put_object(Bucket="photos", Key="new")
        refused(403, "AccessDenied", client(app).get_object, Bucket="photos", Key="new")


if __name__ == "__main__":
    os.environ["PATH"] = f"{Path('target/tools/bin').resolve()}:{os.environ['PATH']}"
    main(tempfile.TemporaryDirectory)
