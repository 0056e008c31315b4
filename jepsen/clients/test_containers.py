"""The image and the Compose files, on an internal Docker network: test_containers.py BINARY."""

import contextlib
import itertools
import json
import os
import shutil
import subprocess
import tempfile
from functools import partial
from pathlib import Path

import yaml
from deployment import Objects, images, load, main
from launcher import KEYS, client, is_ready, run, succeeds, wait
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
        wait(f"can-stop {node}", lambda: succeeds(*command))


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


@check
def a_file_written_for_minio_needs_only_another_image(project):
    project.load(Path(__file__).resolve().with_name("minio-compose.yml"))
    project.file.with_name("user").write_text(KEYS["ASHLAR_ROOT_ACCESS_KEY"] + "\n")
    project.file.with_name("password").write_text(KEYS["ASHLAR_ROOT_SECRET_KEY"] + "\n")
    for name, service in project.spec["services"].items():
        service["image"] = f"{PROJECT}-root"
        project.compose("up", "-d", name)
        health = partial(run, "docker", "inspect", "-f", "{{.State.Health.Status}}", project.container(name))
        wait(f"the health check of {name}", lambda health=health: health() == "healthy\n")
        Objects(project.s3(name)).verify(project.s3(name))
        wait("the console's port", partial(is_ready, f"{project.ip(name)}:9001"))
    project.s3("shell").head_bucket(Bucket="uploads")
    shell = "docker", "exec", project.container("shell"), "sh", "-c"
    run(*shell, "mc alias set other http://four-disks:9000 user password && mc ready other")
    run(*shell, "MC_HOST_own=http://user:password@localhost:9000 mc ready --cluster-read own")
    for command in "mc mb local/bucket", "mc ready unknown", "MC_HOST_local=http://localhost:9 timeout 2 mc ready local":
        assert not succeeds(*shell, command), command


with images(PROJECT):
    main(site)
