"""Servers on loop-mounted ext4 file systems that can fail or hang. Needs root. The binary is the first argument."""

import fcntl
import json
import os
import struct
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from launcher import ENV, SINGLE_ENV, TIMEOUT_SECONDS, Server, run

EXT4_IOC_SHUTDOWN, WITHOUT_FLUSH = 0x8004587D, 2


class Site:
    def __init__(self, stack: ExitStack) -> None:
        self.stack, self.root = stack, Path(stack.enter_context(tempfile.TemporaryDirectory()))
        self.disks: list[Path] = []
        self.processes = stack.enter_context(ExitStack())

    def disk(self, size: str = "1G") -> Path:
        path = self.root / f"d{len(self.disks) + 1}"
        image = path.with_suffix(".img")
        path.mkdir()
        run("truncate", "-s", size, image)
        run("mkfs.ext4", "-q", "-b", "4096", image)
        run("mount", "-o", "loop", image, path)
        self.stack.callback(run, "umount", "--lazy", path)
        self.disks.append(path)
        return path

    def check_own(self, disk: Path) -> None:
        assert disk in self.disks
        run("mountpoint", "-q", disk)

    def fail(self, disk: Path) -> None:
        """Makes every read and write return EIO."""
        self.check_own(disk)
        descriptor = os.open(disk, os.O_RDONLY)
        fcntl.ioctl(descriptor, EXT4_IOC_SHUTDOWN, struct.pack("I", WITHOUT_FLUSH))
        os.close(descriptor)

    @contextmanager
    def frozen(self, *disks: Path) -> Iterator[None]:
        """A second process thaws the disks when its input closes, so also if this one is killed."""
        for disk in disks:
            self.check_own(disk)
        thaw = f'read -t {2 * TIMEOUT_SECONDS}; for disk; do fsfreeze -u "$disk"; done'
        with subprocess.Popen(["bash", "-c", thaw, "thaw", *disks], stdin=subprocess.PIPE, start_new_session=True):
            for disk in disks:
                run("fsfreeze", "-f", disk)
            yield


class Node(Server):
    def __init__(self, site: Site, disks: list[Path], *flags: str, number: int = 1) -> None:
        self.disks, self.flags, self.name = disks, flags, f"n{number}"
        super().__init__(site.root / f"{self.name}.log", f"127.0.0.{number}")
        site.processes.callback(self.kill)
        self.start()

    def start(self) -> None:
        self.spawn(*self.disks, "--name", self.name, *self.flags, env=ENV if "--peers" in self.flags else SINGLE_ENV)

    def command(self, *words: str | Path) -> list[str | Path]:
        return [sys.argv[1], *words, "--member", self.disks[-1]]

    def listed(self, disk: Path) -> dict[str, Any]:
        disks = json.loads(run(*self.command("disk", "ls", "--json")))
        return next(one for one in disks if Path(one["directory"] or "/").is_relative_to(disk))


@contextmanager
def site() -> Iterator[Site]:
    with ExitStack() as stack:
        place = Site(stack)
        try:
            yield place
        except Exception:
            for log in place.root.glob("*.log"):
                print(log.name, *log.read_text().splitlines()[-40:], sep="\n")
            raise
        finally:
            place.processes.close()
