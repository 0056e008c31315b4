"""The image and the Compose files, on an internal Docker network: test_containers.py BINARY."""

import contextlib
import itertools
import json
import os
import random
import shutil
import subprocess
import sys
import tempfile
import threading
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import yaml
from deployment import KEYS, Objects, client, is_ready, main, run, wait
from suite import check, equal

CLUSTER = Path(__file__).resolve().parents[2] / "cluster"
PROJECT = f"ashlar-test-{os.getpid()}"
COMPOSE = ["docker-compose"] if shutil.which("docker-compose") else ["docker", "compose"]


class Project:
    def __init__(self, file):
        self.file = file
        self.spec = {}

    def load(self, name):
        """Takes a Compose file and cuts it off from everything outside its own network."""
        self.spec = yaml.safe_load((CLUSTER / "compose" / name).read_text(encoding="utf-8"))
        self.spec["networks"] = {"default": {"internal": True}}
        for service in self.spec["services"].values():
            service.update(ports=[], dns=["127.0.0.1"])
            # Passed through for unoptimised builds.
            service["environment"]["RUST_MIN_STACK"] = None

    def compose(self, *words):
        self.file.write_text(json.dumps(self.spec), encoding="utf-8")
        env = os.environ | KEYS | {"ASHLAR_IMAGE": PROJECT}
        return run(*COMPOSE, "-p", PROJECT, "-f", self.file, *words, env=env)

    def container(self, node):
        labels = [f"project={PROJECT}", f"service={node}"]
        filters = [f"--filter=label=com.docker.compose.{label}" for label in labels]
        return run("docker", "ps", "-q", *filters).strip()

    def ip(self, node):
        template = "{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}"
        return run("docker", "inspect", "-f", template, self.container(node)).strip()

    def s3(self, node):
        return client(f"{self.ip(node)}:9000")

    def up(self, *nodes):
        self.compose("up", "-d", *nodes)
        for node in nodes:
            wait(node, partial(is_ready, f"{self.ip(node)}:7401"))

    def members(self, node):
        listed = run("docker", "exec", self.container(node), "ashlar", "node", "ls", "--json")
        return sorted(member["name"] for member in json.loads(listed))

    def wait_until_dispensable(self, node):
        command = "docker", "exec", self.container(node), "ashlar", "node", "can-stop", node
        quiet = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
        wait(f"can-stop {node}", lambda: subprocess.call(command, **quiet) == 0)


@contextlib.contextmanager
def site():
    with tempfile.TemporaryDirectory() as directory:
        project = Project(Path(directory) / "compose.json")
        try:
            yield project
        except Exception:
            print(project.compose("logs", "--no-color", "--tail=200"))
            raise
        finally:
            project.compose("down", "--volumes", "--timeout=1")


@contextlib.contextmanager
def load(step, objects, s3):
    """Writes and verifies objects during the step and a little longer. Any failed request is fatal."""
    done, choices = threading.Event(), random.Random(step)

    def work():
        remaining = 3
        while remaining:
            objects.add(s3)
            objects.verify(s3, objects.written[-3:] + choices.sample(objects.written, 3))
            remaining -= done.wait(0.5)

    with ThreadPoolExecutor(1) as pool:
        working = pool.submit(work)
        try:
            yield
        finally:
            done.set()
        working.result()
    print(f"{step}: no request failed, {len(objects.written)} objects")


@check
def one_node_keeps_its_objects_without_its_first_volume(project):
    project.load("one-node.yml")
    project.up("ashlar")
    objects = Objects(project.s3("ashlar"))
    project.compose("down")
    run("docker", "volume", "rm", f"{PROJECT}_disk1")
    project.up("ashlar")
    objects.verify(project.s3("ashlar"))


@check
def four_nodes_serve_through_failure_growth_and_restarts(project):
    project.load("four-nodes.yml")
    services = project.spec["services"]
    project.up(*services)
    s3 = project.s3("node4")
    objects = Objects(s3)

    with load("kill a node", objects, s3):
        project.compose("kill", "node2")
    with load("bring it back", objects, s3):
        project.up("node2")
        project.wait_until_dispensable("node1")
    with load("wipe a node", objects, s3):
        project.compose("kill", "node1")
        project.compose("rm", "-f", "node1")
        run("docker", "volume", "rm", f"{PROJECT}_node1-disk1", f"{PROJECT}_node1-disk2")
        project.up("node1")
        logs = "docker", "logs", project.container("node1")
        said = b"removed the node that this one replaces"
        wait(said, lambda: said in subprocess.check_output(logs, stderr=subprocess.STDOUT))
    with load("add a node", objects, s3):
        project.spec["volumes"] |= {"node5-disk1": None, "node5-disk2": None}
        services["node5"] = services["node4"] | {
            "hostname": "node5",
            "command": ["server", "/data{1...2}", "--peers", "node{1...5}"],
            "volumes": ["node5-disk1:/data1", "node5-disk2:/data2"],
        }
        project.up("node5")
    for node, gateway in itertools.pairwise([*services, "node1"]):
        with load(f"restart {node}", objects, project.s3(gateway)):
            project.wait_until_dispensable(node)
            project.compose("stop", node)
            project.up(node)

    before = set(map(project.ip, services))
    template = "{{(index .IPAM.Config 0).Subnet}}"
    subnet = run("docker", "network", "inspect", "-f", template, f"{PROJECT}_default").strip()
    project.compose("down")
    # Occupying the old subnet forces new addresses.
    run("docker", "network", "create", "--internal", "--subnet", subnet, f"{PROJECT}_old")
    try:
        project.up(*services)
    finally:
        run("docker", "network", "rm", f"{PROJECT}_old")
    assert before.isdisjoint(map(project.ip, services))
    equal(project.members("node1"), list(services))
    objects.add(project.s3("node5"))
    objects.verify(project.s3("node1"))


run(CLUSTER / "docker/build.sh", sys.argv[1], PROJECT)
try:
    main(site)
finally:
    run("docker", "image", "rm", PROJECT)
