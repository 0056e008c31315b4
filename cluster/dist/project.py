"""The source tree, the supported architectures, and running other programs."""

import functools
import re
import subprocess
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[2]
VERSION: str = re.findall(r'(?m)^version = "(.+)"$', (ROOT / "Cargo.toml").read_text(encoding="utf-8"))[0]
# Tools, downloads and compiled code.
WORK_DIR = ROOT / "target/packaging"
SUMMARY = "S3-compatible object store"


class Failure(Exception):
    """An error whose message is enough for the user."""


@dataclass(frozen=True)
class Architecture:
    # As `uname -m` prints it.
    name: str
    # The name that Debian and OCI use.
    debian: str
    elf_machine: int

    @property
    def triple(self) -> str:
        return f"{self.name}-unknown-linux-gnu"


ARCHITECTURES = Architecture("x86_64", "amd64", 62), Architecture("aarch64", "arm64", 183)


def run(*command: str | Path, **options: Any) -> subprocess.CompletedProcess[bytes]:
    try:
        done = subprocess.run(command, check=False, **options)
    except FileNotFoundError as error:
        raise Failure(f"{command[0]} is not installed") from error
    if done.returncode != 0:
        raise Failure(f"{command[0]} failed with status {done.returncode}")
    return done


def output(*command: str | Path, **options: Any) -> str:
    return run(*command, stdout=subprocess.PIPE, **options).stdout.decode()


def git(*arguments: str) -> str:
    return output("git", "-C", ROOT, *arguments).strip()


@functools.cache
def timestamp() -> int:
    """The time of every file in a release: that of the commit, or in a source archive that of its manifest."""
    if (ROOT / ".git").exists():
        return int(git("log", "-1", "--no-show-signature", "--format=%ct"))
    return int((ROOT / "Cargo.toml").stat().st_mtime)


def iso_time() -> str:
    return time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(timestamp()))


@functools.cache
def sysroot() -> Path:
    return Path(output("rustc", "--print", "sysroot", cwd=ROOT).strip())
