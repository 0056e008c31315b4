"""The set-up values of the Helm chart, and the examples of docs/deploy/provision.md: test_provision_chart.py BINARY. Needs helm."""

import re
import shutil
import subprocess
from pathlib import Path

import yaml
from deployment import main
from launcher import site
from suite import check, equal

ROOT = Path(__file__).resolve().parents[2]
CHART = ROOT / "cluster/helm/ashlar"
EXAMPLES = re.findall(r"```(?:toml|yaml)\n(.*?)```", (ROOT / "docs/deploy/provision.md").read_text(encoding="utf-8"), re.DOTALL)
TOML, _, VALUES = EXAMPLES


def helm(values, chart=CHART):
    command = ROOT / "target/tools/bin/helm", "template", "s", chart, "--set", "image=a:1,existingSecret=keys", "--values", "-"
    return subprocess.run(command, input=values, capture_output=True, text=True, timeout=60, check=False)


def render(values, chart=CHART):
    """The pod template, and the set-up file if there is one."""
    done = helm(values, chart)
    equal(done.returncode, 0, done.stderr)
    found = {(one["kind"], one["metadata"]["name"]): one for one in yaml.safe_load_all(done.stdout)}
    files = found.get(("ConfigMap", "s-provision"), {}).get("data", {})
    return found["StatefulSet", "s"]["spec"]["template"], files.get("setup.toml")


@check
def the_server_applies_what_the_chart_renders(new):
    pod, text = render(VALUES)
    (container,) = pod["spec"]["containers"]
    assert "--provision=/provision/setup.toml" in container["args"]
    volumes = {volume["name"]: volume for volume in pod["spec"]["volumes"]}
    mounts = {mount["mountPath"]: volumes.get(mount["name"]) for mount in container["volumeMounts"]}
    equal(mounts["/provision"]["configMap"], {"name": "s-provision"})
    equal(mounts["/provision-secrets/app-keys"]["secret"], {"secretName": "app-keys"})
    for file in text.replace("/provision-secrets/app-keys/", ""), render(yaml.safe_dump({"provision": TOML}))[1]:
        node = new()
        (node.dir / "secret-key").write_text("a-private-value")
        (node.dir / "setup.toml").write_text(file)
        node.start("--provision=setup.toml", APP_SECRET="a-private-value").ready()
        equal(node.s3.get_bucket_lifecycle_configuration(Bucket="photos")["Rules"][0]["Expiration"], {"Days": 7})
        assert "app" in node.ask("key", "ls")


@check
def a_changed_value_replaces_the_pods(_):
    versions = VALUES, VALUES, VALUES.replace("expire_days: 7", "expire_days: 8")
    first, same, changed = (render(values + "podAnnotations: {own: kept}")[0]["metadata"]["annotations"] for values in versions)
    assert first == same != changed
    equal(changed["own"], "kept")


@check
def values_of_an_older_chart_render_the_same_pods(new):
    older = shutil.copytree(CHART, new().dir / "chart")
    values = yaml.safe_load((older / "values.yaml").read_text())
    del values["provision"], values["provisionSecrets"]
    (older / "values.yaml").write_text(yaml.safe_dump(values))
    pod, text = render("", older)
    equal((pod, text), render(""))
    assert "provision" not in str(pod)
    assert "[buckets.one]" in render("provision: {buckets: {one: {}}}", older)[1]


@check
def a_literal_secret_or_a_missing_value_is_refused(_):
    literal = VALUES.replace("{file: /provision-secrets/app-keys/secret-key}", "a-private-value")
    for values, message in (literal, "must refer to a Secret"), ("provision: {buckets: {one: {}, two: null}}", "has no value"):
        done = helm(values)
        assert done.returncode == 1 and message in done.stderr and "private-value" not in done.stderr, done


if __name__ == "__main__":
    main(site)
