"""The root file system of the container image: unpacked Debian packages with their licences and dpkg's database.

No installation script runs, so building for another architecture needs no emulator. `configuration` writes the few files
that the scripts would have created.
"""

import subprocess
from collections.abc import Sequence
from fnmatch import fnmatch

from debian import Package, cache_path, source_directions
from files import Directory, File, Link, Tree, md5sums, untar
from project import run

OMITTED = "usr/lib/*/gconv/*", "usr/share/doc/*/*", "usr/share/info/*", "usr/share/locale/*", "usr/share/man/*"
LICENCES = "usr/share/doc/*/copyright"


def assemble(packages: Sequence[Package]) -> Tree:
    system: Tree = {}
    status = []
    for package in packages:
        archive = run("dpkg-deb", "--fsys-tarfile", cache_path(package.checksum), stdout=subprocess.PIPE).stdout
        tree = {name: entry for name, entry in untar(archive).items() if is_kept(name)}
        name = package.field("Package")
        if package.field("Multi-Arch") == "same":
            name += ":" + package.field("Architecture")
        system |= tree
        system[f"var/lib/dpkg/info/{name}.list"] = File("".join(f"/{path}\n" for path in [".", *tree]).encode())
        system[f"var/lib/dpkg/info/{name}.md5sums"] = md5sums(tree)
        status.append(package.control.replace("\n", "\nStatus: install ok installed\n", 1) + "\n")
    system["var/lib/dpkg/status"] = File("".join(status).encode())
    # Says that the names above include the architecture.
    system["var/lib/dpkg/info/format"] = File(b"1\n")
    system["usr/share/doc/SOURCES.txt"] = File(source_directions(packages))
    return system | configuration(system)


def is_kept(name: str) -> bool:
    return fnmatch(name, LICENCES) or not any(fnmatch(name, pattern) for pattern in OMITTED)


def configuration(system: Tree) -> Tree:
    authorities = [entry for name, entry in sorted(system.items()) if fnmatch(name, "usr/share/ca-certificates/*.crt")]
    bundle = b"".join(entry.content.rstrip() + b"\n" for entry in authorities if isinstance(entry, File))
    return {
        "etc/group": File(b"root:x:0:\n"),
        "etc/nsswitch.conf": File(b"hosts: files dns\n"),
        "etc/passwd": File(b"root:x:0:0::/root:/bin/sh\n"),
        "etc/ssl/certs/ca-certificates.crt": File(bundle),
        # Keys get mounted below these two, which Debian closes to other users.
        "etc/ssl/private": Directory(),
        "root": Directory(),
        "usr/bin/awk": Link("mawk"),
        # Health checks that were written for MinIO use /dev/tcp, which dash lacks.
        "usr/bin/sh": Link("bash"),
    }
