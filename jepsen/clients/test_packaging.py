"""The files in cluster/. Run: test_packaging.py BINARY [WORD]

Needs systemd-analyze, promtool and helm, which `.ci/packages` installs.
"""

import json
import os
import re
import sys
import tempfile
from pathlib import Path

import yaml
from deployment import Objects, main
from launcher import run, server
from single_node import ROOT, client
from suite import check, equal

MONITORING = Path("cluster/monitoring")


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


if __name__ == "__main__":
    os.environ["PATH"] = f"{Path('target/tools/bin').resolve()}:{os.environ['PATH']}"
    main(tempfile.TemporaryDirectory)
