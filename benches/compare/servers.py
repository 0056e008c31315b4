"""Starts and stops the servers. Keep the settings in docs/benchmarks.md in step with this file."""

import json
import os
import secrets
import shutil
import ssl
import subprocess
import time
import urllib.request
from abc import ABC, abstractmethod
from pathlib import Path

import machine
from machine import ADDRESS
from workloads import Topology

ACCESS_KEY = "benchmark"
SECRET_KEY = os.environ.get("ASHLAR_BENCH_SECRET") or secrets.token_hex(20)
START_SECONDS = 180


def create_certificate(directory: Path) -> None:
    """A self-signed certificate, with the file names that MinIO expects."""
    (directory / "CAs").mkdir(parents=True)
    command = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"]
    command += ["-subj", "/CN=benchmark", "-addext", f"subjectAltName=IP:{ADDRESS}", "-addext", "basicConstraints=CA:FALSE"]
    subprocess.run([*command, "-keyout", "private.key", "-out", "public.crt"], cwd=directory, check=True, capture_output=True)
    shutil.copy(directory / "public.crt", directory / "CAs")


class Server(ABC):
    """One product, running as one process per node."""

    name: str
    program_name: str
    version_argument = "--version"

    def __init__(self, program: Path, topology: Topology, parent: Path) -> None:
        self.program = program
        self.topology = topology
        self.nodes = topology.nodes
        self.directory = parent / f"{self.name}-{self.nodes}"
        self.certificate = self.directory / "certs/public.crt"
        self.origin = f"{'https' if topology.tls else 'http'}://{ADDRESS}"
        if topology.tls:
            create_certificate(self.certificate.parent)
        context = ssl.create_default_context(cafile=self.certificate if topology.tls else None)
        self.http = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=context))
        self.processes: list[subprocess.Popen[bytes]] = []
        self.s3_ports: list[int] = []
        self.writable_at = 0.0
        # A command that replaces itself with its arguments.
        self.wrapper: list[str] = []

    @abstractmethod
    def start_node(self, node: int) -> None:
        """Start a process without waiting for it."""

    @abstractmethod
    def probe(self) -> None:
        """Raise OSError unless every node is ready."""

    @property
    def pids(self) -> list[int]:
        return [process.pid for process in self.processes]

    def version(self) -> str:
        done = subprocess.run([self.program, self.version_argument], capture_output=True, text=True, check=True)
        return done.stdout.splitlines()[0]

    def disks(self, node: int) -> list[str]:
        return [f"{self.directory}/node{node}-disk{disk}" for disk in range(self.topology.disks)]

    def get(self, port: int, path: str) -> bytes:
        with self.http.open(f"{self.origin}:{port}{path}", timeout=10) as response:
            return bytes(response.read())

    def log(self, node: int) -> Path:
        return self.directory / f"node{node}.log"

    def start(self) -> None:
        for node in range(self.nodes):
            for disk in self.disks(node):
                Path(disk).mkdir(parents=True, exist_ok=True)
            self.start_node(node)

    def spawn(self, node: int, arguments: list[str], environment: dict[str, str]) -> None:
        with self.log(node).open("wb") as log:
            process = subprocess.Popen(
                [*self.wrapper, self.program, *arguments],
                env={"HOME": str(self.directory), "AWS_EC2_METADATA_DISABLED": "true", **environment},
                cwd=self.directory,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )
        self.processes.append(process)

    def failure(self, node: int, problem: str) -> RuntimeError:
        log = self.log(node).read_text(errors="replace")[-2000:]
        return RuntimeError(f"{self.name}: {problem}\nThe log of node {node} ends with:\n{log}")

    def check_running(self) -> None:
        for node, process in enumerate(self.processes):
            if process.poll() is not None:
                raise self.failure(node, f"exited with status {process.returncode}")

    def wait_until_ready(self) -> None:
        deadline = time.monotonic() + START_SECONDS
        while True:
            self.check_running()
            try:
                return self.probe()
            except OSError as error:
                if time.monotonic() > deadline:
                    raise self.failure(0, f"not ready after {START_SECONDS} s: {error}") from error
            time.sleep(0.05)

    def wait_until_writable(self) -> None:
        time.sleep(max(0, self.writable_at - time.monotonic()))

    def kill_last_node(self) -> None:
        with self.processes.pop() as process:
            process.kill()
        self.s3_ports.pop()

    def stop(self) -> None:
        for process in self.processes:
            process.kill()
        for process in self.processes:
            process.wait()
        self.processes.clear()
        self.s3_ports.clear()


class Ashlar(Server):
    name = "ashlar"
    program_name = "ashlar"
    S3, INTERNAL, ADMIN = 7000, 7100, 7200

    def start_node(self, node: int) -> None:
        self.s3_ports.append(self.S3 + node)
        # Internal TLS can be disabled only on a loopback address, with a fixed list of members.
        plain = self.topology.tls is False
        internal = "127.0.0.1" if plain else ADDRESS
        arguments = [
            "server",
            *([f"--config={self.plain_config(node)}"] if plain else self.disks(node)),
            f"--name=node{node}",
            f"--listen={ADDRESS}:{self.S3 + node}",
            f"--internal-listen={internal}:{self.INTERNAL + node}",
            f"--admin-listen={ADDRESS}:{self.ADMIN + node}",
        ]
        if self.topology.tls:
            arguments += [f"--tls-cert={self.certificate}", f"--tls-key={self.certificate.with_name('private.key')}"]
        environment = {"ASHLAR_ROOT_ACCESS_KEY": ACCESS_KEY, "ASHLAR_ROOT_SECRET_KEY": SECRET_KEY}
        if self.nodes > 1 and not plain:
            peers = ",".join(f"{internal}:{self.INTERNAL + peer}" for peer in range(self.nodes))
            environment |= {"ASHLAR_PEERS": peers, "ASHLAR_CLUSTER_SECRET": f"cluster-{SECRET_KEY}"}
        self.spawn(node, arguments, environment)

    def command(self, *words: str) -> str:
        """Run an administrative command, and return its output."""
        keys = {"ASHLAR_ACCESS_KEY": ACCESS_KEY, "ASHLAR_SECRET_KEY": SECRET_KEY}
        return subprocess.check_output([self.program, *words, f"--endpoint={self.origin}:{self.ADMIN}"], env=keys, text=True)

    def metric(self, name: str) -> float:
        """The sum over all nodes and labels."""
        lines = (line for node in range(self.nodes) for line in self.get(self.ADMIN + node, "/metrics").decode().splitlines())
        return sum(float(line.split()[-1]) for line in lines if line.startswith((f"{name} ", f"{name}{{")))

    def plain_config(self, node: int) -> Path:
        # Every founder with the meta role is a voter. A cluster that forms by itself has three.
        roles = [f"roles = {json.dumps(['meta'] * (peer < 3) + ['data', 'gateway'])}" for peer in range(self.nodes)]
        lines = [f'dir = "{self.directory}/node{node}"', f"data.disks = {json.dumps(self.disks(node))}"]
        lines += [roles[node], "internal.tls = false", "[founding]", f'cluster = "{"1" * 32}"']
        for peer in range(self.nodes):
            lines += ["[[founding.nodes]]", f"id = {peer + 1}", f'name = "node{peer}"', 'zone = "zone-1"']
            lines += [f'address = "127.0.0.1:{self.INTERNAL + peer}"', roles[peer]]
        config = self.directory / f"node{node}.toml"
        config.write_text("\n".join(lines))
        return config

    def probe(self) -> None:
        for node in range(self.nodes):
            self.get(self.ADMIN + node, "/health/ready")


class Baseline(Ashlar):
    """Another build of ashlar, to measure a change."""

    name = "baseline"
    program_name = "baseline"


class Minio(Server):
    name = "MinIO"
    program_name = "minio"
    S3 = 9000

    def start_node(self, node: int) -> None:
        self.s3_ports.append(self.S3 + node)
        drives = self.disks(node)
        environment = {
            "MINIO_ROOT_USER": ACCESS_KEY,
            "MINIO_ROOT_PASSWORD": SECRET_KEY,
            "MINIO_UPDATE": "off",
            "MINIO_CALLHOME_ENABLE": "off",
            "MINIO_BROWSER": "off",
        }
        if self.nodes > 1:
            # In this order, each erasure set has one drive of every node.
            drives = [
                f"{self.origin}:{self.S3 + peer}{self.disks(peer)[disk]}"
                for disk in range(len(drives))
                for peer in range(self.nodes)
            ]
        if len(drives) > 1:
            environment |= {
                "MINIO_ERASURE_SET_DRIVE_COUNT": "6",
                "MINIO_STORAGE_CLASS_STANDARD": "EC:2",
                # By default MinIO writes more parity while a drive is offline.
                "MINIO_STORAGE_CLASS_OPTIMIZE": "capacity",
                "MINIO_CI_CD": "on",  # Allows drives on the root file system.
            }
        options = [f"--address={ADDRESS}:{self.S3 + node}", f"--certs-dir={self.certificate.parent}"]
        self.spawn(node, ["server", *options, *drives], environment)

    def probe(self) -> None:
        for port in self.s3_ports:
            self.get(port, "/minio/health/cluster")

    def fill_page_cache(self, prefix: str) -> None:
        """Read all shards below a prefix. Requests would miss some, because each node prefers its own drives."""
        for directory in self.directory.glob(f"node*-disk*/*/{prefix}"):
            machine.read_files(directory)

    def shards(self, prefix: str) -> int:
        """The number of shards on all drives for the objects below a prefix."""
        return len(list(self.directory.glob(f"node*-disk*/*/{prefix}/**/xl.meta")))


class Seaweed(Server):
    name = "SeaweedFS"
    program_name = "weed"
    version_argument = "version"

    def __init__(self, program: Path, topology: Topology, parent: Path) -> None:
        super().__init__(program, topology, parent)
        # SeaweedFS creates sockets in /tmp that are named after its ports, and the namespace does not isolate them.
        while True:
            self.master = 10000 + 10 * secrets.randbelow(800)
            if not self.sockets():
                break
        self.filer, self.s3, self.volume = range(self.master + 1, self.master + 4)

    def sockets(self) -> list[Path]:
        """The sockets of our ten HTTP ports and their gRPC ports."""
        patterns = (f"seaweedfs-*-{port // 10}?.sock" for port in (self.master, self.master + 10000))
        return [path for pattern in patterns for path in Path("/tmp").glob(pattern)]

    def stop(self) -> None:
        super().stop()
        for path in self.sockets():
            path.unlink()

    def start_node(self, node: int) -> None:
        common = [f"-ip={ADDRESS}", f"-dir={','.join(self.disks(node))}"]
        if node > 0:
            self.spawn(node, ["volume", *common, f"-port={self.volume + node}", f"-master={ADDRESS}:{self.master}"], {})
            return
        self.s3_ports.append(self.s3)
        arguments = [
            "server",
            *common,
            "-s3",
            "-master.peers=none",
            "-master.telemetry=false",
            f"-master.port={self.master}",
            f"-filer.port={self.filer}",
            f"-s3.port={self.s3}",
            f"-volume.port={self.volume}",
            # The default of 8 is too few for a bucket and the filer's log.
            "-volume.max=16",
        ]
        if self.nodes > 1:
            arguments.append("-master.defaultReplication=002")
        self.spawn(node, arguments, {"AWS_ACCESS_KEY_ID": ACCESS_KEY, "AWS_SECRET_ACCESS_KEY": SECRET_KEY})

    def probe(self) -> None:
        self.get(self.s3, "/healthz")
        centers = json.loads(self.get(self.master, "/dir/status"))["Topology"]["DataCenters"] or []
        joined = sum(len(rack["DataNodes"] or []) for center in centers for rack in center["Racks"] or [])
        if joined < self.nodes:
            raise OSError(f"only {joined} volume servers have joined")
        # A master can refuse writes for 15 s after its election, while it waits for volume servers.
        self.writable_at = time.monotonic() + 15


SERVERS: dict[str, type[Server]] = {"ashlar": Ashlar, "minio": Minio, "seaweedfs": Seaweed}
