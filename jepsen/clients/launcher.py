"""Starts, awaits and stops the servers and demos of the test scripts. The binary is the script's first argument."""

import contextlib
import itertools
import json
import os
import secrets
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import Any, Self, TypeVar

import boto3
from botocore.client import BaseClient, Config

T = TypeVar("T")

ASHLAR = Path(sys.argv[1]).resolve()
KEYS = {
    "ASHLAR_ROOT_ACCESS_KEY": "admin",
    "ASHLAR_ROOT_SECRET_KEY": secrets.token_hex(20),
    "ASHLAR_CLUSTER_SECRET": secrets.token_hex(32),
}
# The tests keep all data directories on one file system.
SEPARATE_DEVICES = {"ASHLAR_ASSUME_SEPARATE_DEVICES": "1"}
INHERITED_ENV = {name: value for name, value in os.environ.items() if not name.startswith("ASHLAR_")}
ENV = INHERITED_ENV | KEYS | SEPARATE_DEVICES
SINGLE_ENV = {name: value for name, value in ENV.items() if name != "ASHLAR_CLUSTER_SECRET"}
# Scripts that run at once without network namespaces get different addresses.
ADDRESSES = (f"127.{os.getpid() >> 8 & 255}.{os.getpid() & 255}.{n}" for n in itertools.count(2))
FIRST_PORT = 27900
# The addresses of `server`.
S3, INTERNAL, ADMIN = (f"127.0.0.1:{FIRST_PORT + n}" for n in range(3))
TIMEOUT_SECONDS = 300


class Process:
    """An `ashlar` process that can be started several times."""

    process: subprocess.Popen[bytes] | None = None

    def is_running(self) -> bool:
        # Another thread may replace the process.
        process = self.process
        return process is not None and process.poll() is None

    def kill(self) -> None:
        if self.process:
            self.process.kill()
            self.process.wait(TIMEOUT_SECONDS)

    def stop(self, how: signal.Signals = signal.SIGTERM, seconds: int = TIMEOUT_SECONDS) -> int | None:
        """Returns the exit status. After the timeout, it kills the process and raises an error."""
        if not self.process:
            return None
        self.process.send_signal(how)
        try:
            self.process.wait(seconds)
        finally:
            self.kill()
        return self.process.returncode


class Server(Process):
    """An `ashlar server`. Without a log file, its log goes to the script's standard error."""

    def __init__(self, log_file: Path | None = None, ip: str | None = None) -> None:
        self.log_file = log_file
        self.move(ip)

    def move(self, ip: str | None = None) -> None:
        """Sets the address of the next start, by default an unused one."""
        ip = ip or next(ADDRESSES)
        self.public, self.internal, self.admin = (f"{ip}:{FIRST_PORT + n}" for n in range(3))
        self.s3 = client(self.public)

    def spawn(self, *arguments: str | Path, env: Mapping[str, str], cwd: Path | None = None, binary: str | Path = ASHLAR) -> Self:
        ports = "--listen", self.public, "--internal-listen", self.internal, "--admin-listen", self.admin
        with open(self.log_file or os.devnull, "ab") as log:
            errors = log if self.log_file else None
            self.process = subprocess.Popen([binary, "server", *arguments, *ports], cwd=cwd, env=env, stdout=log, stderr=errors)
        return self

    def log(self) -> str:
        assert self.log_file, "the server has no log file"
        return self.log_file.read_text(encoding="utf-8")

    def says(self, text: str, times: int = 1) -> None:
        wait(text, lambda: not self.is_running() or self.log().count(text) >= times)
        assert self.log().count(text) >= times, f"the node exited before it said {text!r}"

    def is_ready(self) -> bool:
        assert self.is_running(), "the node has exited"
        return is_ready(self.admin)

    def ready(self) -> Self:
        wait("readiness", self.is_ready)
        return self


class Node(Server):
    """A server with a directory for its disks and for the log of its last start."""

    def __init__(self, root: str, disks: int) -> None:
        self.dir = Path(tempfile.mkdtemp(dir=root))
        self.disks = f"{self.dir}/d{{1...{disks}}}"
        super().__init__(self.dir / "log")

    def start(self, *flags: str | Path, **env: str) -> Self:
        (self.dir / "log").write_bytes(b"")
        return self.spawn(*([] if "--config" in flags else [self.disks]), *flags, env=ENV | env, cwd=self.dir)

    def ready(self) -> Self:
        self.says("Storage:")
        return super().ready()

    def wipe(self, pattern: str = "d*") -> None:
        for disk in self.dir.glob(pattern):
            shutil.rmtree(disk)

    def ask(self, *words: str | Path) -> str:
        return run(ASHLAR, *words, "--member", self.disks, cwd=self.dir, env=ENV)

    def accepts(self, *words: str | Path) -> bool:
        return succeeds(ASHLAR, *words, "--member", self.disks, env=ENV)

    def members(self) -> dict[str, Any]:
        return {node["node"]: node for node in json.loads(self.ask("node", "ls", "--json"))}

    def token(self) -> str:
        return run(ASHLAR, "token", "d1", cwd=self.dir, env=ENV)


class Demo(Process):
    """An `ashlar demo` that runs during a `with` block. Commands find it through a file in its TMPDIR."""

    def __init__(self, port: int, *flags: str, **env: str) -> None:
        self.base = Path(tempfile.mkdtemp(prefix="ashlar-demo-"))
        self.dir = self.base / "demo"
        self.command = [str(ASHLAR), "demo", "--json", "--port", str(port), "--dir", str(self.dir), *flags]
        self.environment = INHERITED_ENV | env | {"TMPDIR": str(self.base)}
        self.facts: dict[str, Any] = {}

    def __enter__(self) -> Self:
        with contextlib.ExitStack() as on_error:
            on_error.callback(self.__exit__)
            self.start()
            on_error.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()
        shutil.rmtree(self.base)

    def start(self) -> None:
        """Returns when the demo is ready."""
        self.process = subprocess.Popen(self.command, stdout=subprocess.PIPE, env=self.environment)
        line = self.process.stdout.readline() if self.process.stdout else b""
        assert line, "the demo did not start"
        self.facts = json.loads(line)

    def ashlar(self, *words: str | Path) -> str:
        return run(ASHLAR, *words, env=self.environment)


@contextlib.contextmanager
def site() -> Iterator[Callable[..., Node]]:
    """Yields a function that creates nodes. Kills them afterwards, and prints their logs after an error."""
    nodes: list[Node] = []

    def node(disks: int = 1) -> Node:
        nodes.append(Node(root, disks))
        return nodes[-1]

    with tempfile.TemporaryDirectory() as root:
        try:
            yield node
        except Exception:
            for one in filter(lambda one: one.process, nodes):
                print(f"--- {one.internal}\n{one.log()[-3000:]}")
            raise
        finally:
            for one in nodes:
                one.kill()


def peers(nodes: Sequence[Node]) -> str:
    return "--peers=" + ",".join(node.internal for node in nodes)


def start_all(nodes: Sequence[Node]) -> None:
    for node in [node.start(peers(nodes)) for node in nodes]:
        node.ready()


@contextlib.contextmanager
def server(directory: str | Path, *flags: str | Path, binary: str | Path = ASHLAR, settings: str = "", disks: int = 1) -> Iterator[None]:
    """Runs a single node at `S3` and `ADMIN`. It must stop cleanly."""
    config, node = Path(directory, "node.toml"), Server(ip="127.0.0.1")
    paths = [f"{directory}/disk{index or ''}" for index in range(disks)]
    config.write_text(f'dir = "{directory}/node"\ndata.disks = {paths}\n{settings}')
    try:
        node.spawn("--config", config, *flags, env=SINGLE_ENV | {"ASHLAR_LOG": "error,openraft=off"}, binary=binary).ready()
        yield
    finally:
        status = node.stop()
    assert status == 0, f"the node exited with status {status}"


def client(address: str, trusted: Path | None = None) -> BaseClient:
    """An S3 client that never retries. With a `trusted` certificate, it uses HTTPS."""
    return boto3.client(
        "s3",
        endpoint_url=f"{'https' if trusted else 'http'}://{address}",
        verify=trusted and str(trusted),
        aws_access_key_id=KEYS["ASHLAR_ROOT_ACCESS_KEY"],
        aws_secret_access_key=KEYS["ASHLAR_ROOT_SECRET_KEY"],
        region_name="us-east-1",
        config=Config(retries={"total_max_attempts": 1}, proxies={}),
    )


def is_ready(admin: str, health_check: str = "ready") -> bool:
    with contextlib.closing(HTTPConnection(admin, timeout=10)) as connection:
        try:
            connection.request("GET", f"/health/{health_check}")
            return connection.getresponse().status == 200
        except (OSError, HTTPException):
            return False


def run(*command: str | Path, timeout: float = TIMEOUT_SECONDS, **options: Any) -> str:
    done = subprocess.run(command, capture_output=True, text=True, timeout=timeout, check=False, **options)
    assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
    return str(done.stdout)


def succeeds(*command: str | Path, env: Mapping[str, str] | None = None) -> bool:
    return subprocess.run(command, env=env, capture_output=True, timeout=TIMEOUT_SECONDS, check=False).returncode == 0


def wait(what: str, probe: Callable[[], T], seconds: float = TIMEOUT_SECONDS, interval: float = 0.5) -> T:
    """Returns the first true result of `probe`."""
    deadline = time.monotonic() + seconds
    while not (found := probe()):
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        time.sleep(interval)
    return found


def until(condition: Callable[[], object], seconds: float = 180) -> None:
    wait(f"a condition for {seconds} s", condition, seconds)
