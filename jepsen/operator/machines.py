"""Disks as tmpfs mounts and nodes as processes. Needs private mount and network namespaces."""

import contextlib
import fcntl
import os
import secrets
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from launcher import Process, is_ready

ACCESS_KEY, SECRET_KEY = "admin", secrets.token_hex(20)
CLUSTER_SECRET = secrets.token_hex(32)
ENV = {name: value for name, value in os.environ.items() if name in ("PATH", "RUST_MIN_STACK", "ASHLAR_LOG")}
# Only the pages in use take memory.
DISK_BYTES = 16 << 30
TIMEOUT_SECONDS = int(os.environ.get("OPERATOR_TIMEOUT_SECONDS", "240"))


class Keys(NamedTuple):
    access_key: str
    secret_key: str


def mount(*arguments: str | Path) -> None:
    subprocess.run(["mount", "--no-mtab", *arguments], check=True)


class Disk:
    """A file system that keeps its contents at `device` while it is not mounted at `path`."""

    def __init__(self, node: "Node", path: Path) -> None:
        self.node, self.path = node, path
        self.device = Path(tempfile.mkdtemp(prefix=f".{path.name}-", dir=path.parent))
        self.id = ""
        # "wiped", "unmounted", "damaged", "full" or "slow"; on a loop device also "failed" or "frozen".
        self.fault: str | None = None
        self.create()
        path.mkdir()
        mount("--bind", self.device, path)

    def __repr__(self) -> str:
        return self.path.name

    def create(self) -> None:
        user = self.node.user
        mount("-t", "tmpfs", "-o", f"size={DISK_BYTES},mode=700,uid={user},gid={user}", "disk", self.device)

    def node_directories(self) -> list[Path]:
        return [*self.path.glob("node"), *self.path.glob("**/node-copy")]

    def has_metadata(self) -> bool:
        return any((directory / "meta").exists() for directory in self.node_directories())

    def files(self) -> list[Path]:
        return sorted(Path(parent, name) for parent, _, names in os.walk(self.device) for name in names)

    def unmount(self) -> None:
        subprocess.run(["umount", "--no-mtab", "--lazy", self.path], check=True)

    def wipe(self) -> None:
        """Detaches the disk first, so that a running node cannot write between two deletions."""
        self.unmount()
        for entry in self.device.iterdir():
            if entry.is_dir():
                shutil.rmtree(entry)
            else:
                entry.unlink()
        mount("--bind", self.device, self.path)
        self.fault = "wiped"

    def discard(self) -> None:
        self.wipe()
        self.unmount()
        self.node.disks.remove(self)

    @contextlib.contextmanager
    def unmounted(self) -> Iterator[None]:
        self.unmount()
        before, self.fault = self.fault, "unmounted"
        yield
        mount("--bind", self.device, self.path)
        self.fault = before

    @contextlib.contextmanager
    def full(self) -> Iterator[None]:
        """Shrinks the file system before filling it, to save memory."""
        with self.node.paused():
            mount("-o", f"remount,size={shutil.disk_usage(self.device).used + (32 << 20)}", self.device)
            with open(self.device / "filler", "wb", buffering=0) as filler:
                while shutil.disk_usage(self.device).free:
                    filler.write(bytes(1 << 20))
        before, self.fault = self.fault, "full"
        yield
        mount("-o", f"remount,size={DISK_BYTES}", self.device)
        (self.device / "filler").unlink()
        self.fault = before

    def hung(self) -> contextlib.AbstractContextManager[None]:
        return self.leased(self.files())

    def slow(self) -> contextlib.AbstractContextManager[None]:
        """Only the shard store opens late."""
        return self.leased([file for file in self.files() if {"seg", "idx", "ashlar.lock"} & set(file.parts[-2:])])

    @contextlib.contextmanager
    def leased(self, files: list[Path]) -> Iterator[None]:
        """Leases files of a stopped node. Opening one then takes `fs.lease-break-time`, normally 45 s."""
        signal.signal(signal.SIGIO, signal.SIG_IGN)
        before, self.fault = self.fault, "slow"
        with contextlib.ExitStack() as leases:
            for path in {path.stat().st_ino: path for path in files}.values():
                fcntl.fcntl(leases.enter_context(open(path, "rb")), fcntl.F_SETLEASE, fcntl.F_WRLCK)
            yield
        self.fault = before


class Node(Process):
    """An `ashlar server` on its own loopback address."""

    def __init__(self, number: int, home: Path, binary: Path, user: int) -> None:
        self.name, self.ip = f"n{number}", f"127.0.0.{number}"
        self.home, self.binary, self.user = home, binary, user
        self.disks: list[Disk] = []
        self.disks_made = 0
        self.disk_kind = Disk
        # The root key that clients use. The server's environment keeps the first one.
        self.keys = Keys(ACCESS_KEY, SECRET_KEY)
        self.log = home / f"{self.name}.log"
        self.log_start = 0
        self.orphans_max: int | None = None

    def __repr__(self) -> str:
        return self.name

    def new_disk(self) -> Disk:
        """Mounts a disk that is not yet on the node's command line."""
        self.disks_made += 1
        return self.disk_kind(self, self.home / "mnt" / f"{self.name}d{self.disks_made}")

    def start(self, peers: list["Node"], *flags: str) -> None:
        command = [str(self.binary), "server", *(str(disk.path) for disk in self.disks), f"--name={self.name}", *flags]
        command += [f"--listen={self.ip}:9000", f"--internal-listen={self.ip}:7400", f"--admin-listen={self.ip}:7401"]
        env = ENV | {"ASHLAR_ROOT_ACCESS_KEY": ACCESS_KEY, "ASHLAR_ROOT_SECRET_KEY": SECRET_KEY}
        if self.orphans_max is not None:
            command.append(f"--orphans-max={self.orphans_max}")
        if len(peers) > 1:
            command.append("--peers=" + ",".join(peer.ip for peer in peers))
            env["ASHLAR_CLUSTER_SECRET"] = CLUSTER_SECRET
        with open(self.log, "a", encoding="utf-8") as log:
            print("$", *command, file=log, flush=True)
            self.log_start = log.tell()
            user = self.user or None
            self.process = subprocess.Popen(command, env=env, stdout=log, stderr=log, user=user, group=user)

    def stop(self, how: signal.Signals = signal.SIGKILL, seconds: int = TIMEOUT_SECONDS) -> None:
        super().stop(how, seconds)
        self.process = None

    @contextlib.contextmanager
    def paused(self) -> Iterator[None]:
        if self.process:
            self.process.send_signal(signal.SIGSTOP)
        yield
        if self.process:
            self.process.send_signal(signal.SIGCONT)

    def output(self) -> str:
        """The output since the last start."""
        return self.log.read_bytes()[self.log_start :].decode(errors="replace")

    def passes(self, health_check: str) -> bool:
        return is_ready(f"{self.ip}:7401", health_check)
