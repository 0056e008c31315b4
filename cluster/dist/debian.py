"""Downloads the Debian packages of the container image, and keeps their versions in a lock file."""

import os
import re
import shutil
import tempfile
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import quote

from files import sha256
from project import ARCHITECTURES, ROOT, WORK_DIR, Architecture, Failure, output, run

RELEASE = "trixie"
RELEASE_NUMBER = "13"
# For health checks, entry point scripts, `kubectl cp`, recovery and local times. Their dependencies are added.
WANTED = "base-files", "bash", "ca-certificates", "coreutils", "curl", "grep", "libgcc-s1", "tar", "tzdata"
LOCK = ROOT / "cluster/docker/packages.lock"
CACHE = WORK_DIR / "debian"


@dataclass(frozen=True)
class Package:
    checksum: str
    control: str

    @staticmethod
    def cached(checksum: str) -> "Package":
        return Package(checksum, output("dpkg-deb", "--field", cache_path(checksum)))

    def field(self, name: str) -> str:
        return "".join(re.findall(rf"(?m)^{name}: (.*)", self.control))

    def source(self) -> tuple[str, str]:
        """The name and version of its source package."""
        name, _, version = self.field("Source").partition(" ")
        return name or self.field("Package"), version.strip("()") or self.field("Version")


def source_directions(packages: Sequence[Package]) -> bytes:
    """Some of the licences require these. Unlike the mirrors, Debian's snapshot archive keeps every version."""
    lines = ["The ashlar image contains unmodified Debian packages. Their source code is at these addresses:", ""]
    for name, version in sorted({package.source() for package in packages}):
        lines.append(f"https://snapshot.debian.org/package/{quote(name)}/{quote(version)}/")
    return "\n".join([*lines, ""]).encode()


def latest(architecture: Architecture, mirrors: Sequence[str] = ()) -> list[Package]:
    return download(architecture, WANTED, mirrors)


def locked(architecture: Architecture, mirrors: Sequence[str]) -> list[Package]:
    rows = [line.split()[1:] for line in LOCK.read_text().splitlines() if line.startswith(f"{architecture.debian} ")]
    if not all(is_cached(checksum) for _, _, checksum in rows):
        try:
            download(architecture, [f"{name}={version}" for name, version, _ in rows], mirrors)
        except Failure as error:
            advice = "if Debian has replaced a package, run `cargo xtask dist --update-base`, or name a snapshot with --mirror"
            raise Failure(f"{error}; {advice}") from error
    if different := [name for name, _, checksum in rows if not is_cached(checksum)]:
        raise Failure(f"the checksums in {LOCK} do not match: {', '.join(different)}")
    return [Package.cached(checksum) for _, _, checksum in rows]


def update_lock(mirrors: Sequence[str]) -> None:
    lines = [f"# The Debian {RELEASE} packages of the release image. Written by `cargo xtask dist --update-base`."]
    for architecture in ARCHITECTURES:
        for package in latest(architecture, mirrors):
            lines.append(f"{architecture.debian} {package.field('Package')} {package.field('Version')} {package.checksum}")
    LOCK.write_text("\n".join(lines) + "\n")


def download(architecture: Architecture, names: Sequence[str], mirrors: Sequence[str]) -> list[Package]:
    """mmdebstrap resolves the dependencies and checks Debian's signatures. It runs no script of a package."""
    CACHE.mkdir(parents=True, exist_ok=True)
    options = f"--mode={'chrootless' if os.geteuid() else 'root'}", "--variant=extract", f"--architectures={architecture.debian}"
    skipped = "--skip=check/qemu,check/canmount,essential/unlink,cleanup/apt/cache"
    packages = []
    with tempfile.TemporaryDirectory() as directory:
        run("mmdebstrap", *options, skipped, f"--include={','.join(names)}", RELEASE, directory, *mirrors)
        for path in Path(directory, "var/cache/apt/archives").glob("*.deb"):
            checksum = sha256(path.read_bytes())
            if not is_cached(checksum):
                shutil.copyfile(path, cache_path(checksum))
            packages.append(Package.cached(checksum))
    if missing := set(WANTED) - {package.field("Package") for package in packages}:
        raise Failure(f"mmdebstrap did not keep these packages: {', '.join(sorted(missing))}")
    return sorted(packages, key=lambda package: package.field("Package"))


def cache_path(checksum: str) -> Path:
    return CACHE / f"{checksum}.deb"


def is_cached(checksum: str) -> bool:
    return cache_path(checksum).exists() and sha256(cache_path(checksum).read_bytes()) == checksum
