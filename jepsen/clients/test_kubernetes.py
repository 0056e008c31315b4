"""The Helm chart on a real kubelet, with the commands of docs/deploy/kubernetes.md: test_kubernetes.py BINARY.

Needs root, Docker and the programs that `.ci/packages` installs.
"""

import base64
import json
import os
import shutil
import sys
import tempfile
import time
from pathlib import Path

from deployment import Objects, certificate, images, load, main
from kubernetes_cluster import Kubernetes, run_isolated
from launcher import KEYS, client, run, succeeds, wait
from suite import check, equal
from test_manual import BLOCK

PAGE = Path("docs/deploy/kubernetes.md").read_text()
SECRET, INSTALL, SCALE, UPGRADE, STOP, RECOVER, START = (code for _, code in BLOCK.findall(PAGE))
# One machine runs all pods. The stack size is for unoptimised builds.
VALUES = {
    "replicas": 3,
    "onePodPerMachine": False,
    "resources": {"requests": {"cpu": "100m", "memory": "100Mi"}},
    "tlsSecret": "tls",
    "extraEnv": [
        {"name": name, "value": os.environ[name]}
        for name in ("RUST_MIN_STACK", "ASHLAR_ASSUME_SEPARATE_DEVICES")
        if name in os.environ
    ],
}


def shell(script, **options):
    return run("bash", "-euo", "pipefail", "-c", script, **options)


def pods(cluster):
    return {pod["metadata"]["name"]: pod for pod in cluster.items("pods")}


def containers(cluster):
    statuses = (one for pod in pods(cluster).values() for one in pod["status"]["containerStatuses"])
    return {status["containerID"] for status in statuses}


def ashlar(*words):
    return "kubectl", "exec", "ashlar-0", "--", "ashlar", *words


def issue_certificate(cluster, name):
    """Stores a new certificate in the chart's Secret, and returns a client of the Service that trusts only it."""
    (address,) = (one["spec"]["clusterIP"] for one in cluster.items("services") if one["metadata"]["name"] == "ashlar")
    chain, key = certificate(cluster.directory / name, address)
    shell(f"kubectl create secret tls tls --cert={chain} --key={key} --dry-run=client -oyaml | kubectl apply -f-")
    return client(f"{address}:9000", chain), chain


def install(cluster):
    for number in range(5):
        cluster.add_volume(f"disk{number}")
    run("kubectl", "label", "namespace", "default", "pod-security.kubernetes.io/enforce=restricted")
    os.environ["IMAGE"] = f"{os.environ['REPOSITORY']}:first"
    shell(SECRET)
    KEYS["ASHLAR_ROOT_SECRET_KEY"] = base64.b64decode(cluster.items("secrets")[0]["data"]["root-secret-key"]).decode()
    command, rest = INSTALL.split("\n", 1)
    shell(f"{command} --values=-", input=json.dumps(VALUES))
    s3, _ = issue_certificate(cluster, "first")
    shell(rest)
    return s3


def renew(cluster):
    s3, chain = issue_certificate(cluster, "second")
    for name, pod in pods(cluster).items():
        command = "curl", "--cacert", chain, "--connect-to", f"::{pod['status']['podIP']}:", s3.meta.endpoint_url
        wait(f"the new certificate on {name}", lambda command=command: succeeds(*command))
    return s3


def delay_a_stop(cluster):
    """While one of three pods is down, a deleted one keeps running."""
    run("kubectl", "cordon", "machine")
    run("kubectl", "delete", "pod", "ashlar-2")
    old = pods(cluster)["ashlar-1"]["metadata"]["uid"]
    assert not succeeds("kubectl", "delete", "pod", "ashlar-1", "--timeout=20s")
    run("kubectl", "exec", "ashlar-1", "--", "curl", "-f", "http://localhost:7401/health/ready")
    run("kubectl", "uncordon", "machine")
    wait("the delayed stop", lambda: all(pod["metadata"]["uid"] != old for pod in pods(cluster).values()))
    run("kubectl", "wait", "--for=jsonpath={.status.availableReplicas}=3", "statefulset/ashlar", "--timeout=5m")


def recover(cluster):
    # The archive may lack the writes of the last 10 s.
    time.sleep(10)
    shell(STOP)
    lost = list(cluster.directory.glob("volumes/*/node"))
    equal(len(lost), 5)
    for directory in [*lost, *cluster.directory.glob("volumes/*/disk/node-copy")]:
        shutil.rmtree(directory)
    assert "The metadata was recovered" in shell(RECOVER, cwd=cluster.directory)
    shell(START)


@check
def the_chart_installs_scales_upgrades_and_recovers(cluster):
    s3 = install(cluster)
    objects = Objects(s3)
    with load("delete two of three pods", objects, s3):
        delay_a_stop(cluster)

    before = containers(cluster)
    with load("scale", objects, s3):
        shell(SCALE)
    equal(sorted(node["name"] for node in json.loads(run(*ashlar("node", "ls", "--json")))), sorted(pods(cluster)))
    s3 = renew(cluster)
    assert before < containers(cluster), "scaling or renewal restarted a pod"

    os.environ["IMAGE"] = f"{os.environ['REPOSITORY']}:next"
    with load("upgrade", objects, s3):
        shell(UPGRADE, timeout=900)
    equal([pod["spec"]["containers"][0]["image"] for pod in pods(cluster).values()], [os.environ["IMAGE"]] * 5)

    recover(cluster)
    # kube-proxy adds pods to the Service some time after they become ready.
    wait("the Service", lambda: succeeds("curl", "--insecure", s3.meta.endpoint_url))
    objects.add(s3)
    objects.verify(s3)
    run("helm", "uninstall", "ashlar")
    wait("the pods to end", lambda: not pods(cluster))


if place := os.environ.get("KUBERNETES_TEST_DIRECTORY"):
    main(lambda: Kubernetes(Path(place)).running(Path(place, "images.tar"), f"{os.environ['REPOSITORY']}:pause"))

with tempfile.TemporaryDirectory() as temporary:
    name = f"localhost/ashlar-test-{os.getpid()}"
    with images(name):
        tags = [f"{name}:{tag}" for tag in ("first", "next", "pause")]
        for tag in tags[:2]:
            run("docker", "tag", name, tag)
        run("docker", "build", "--tag", tags[2], "-", input=f'FROM {name}\nENTRYPOINT ["sleep", "infinity"]')
        run("docker", "save", "--output", f"{temporary}/images.tar", *tags)
        run("docker", "image", "rm", *tags)
    tools = [str(Path("target", one, "bin").resolve()) for one in ("tools", "tools-kubernetes")]
    path = ":".join([*tools, os.environ["PATH"]])
    sys.exit(run_isolated(KUBERNETES_TEST_DIRECTORY=temporary, REPOSITORY=name, PATH=path))
