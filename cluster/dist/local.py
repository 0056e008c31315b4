"""Packages a binary that was built on this machine, for cluster/deb/build and cluster/docker/build.sh."""

import sys
import tempfile
from pathlib import Path

import binaries
import debian
import image
import notices
import packages
from files import Tree, read
from project import ROOT, Failure, run


def main(kind: str, path: str, destination: str) -> None:
    version = binaries.version(binaries.inspect(Path(path).resolve()))
    with tempfile.TemporaryDirectory() as directory:
        stripped = Path(directory, "ashlar")
        run("strip", "-o", stripped, path)
        binary = binaries.inspect(stripped)
        if kind == "deb":
            Path(destination).mkdir(parents=True, exist_ok=True)
            packages.write_deb(binary, version, documents(binary), Path(destination))
        else:
            load_images(binary, version, destination)


def load_images(binary: binaries.Binary, version: str, name: str) -> None:
    base = debian.latest(binary.architecture)
    glibc = next(package.field("Version") for package in base if package.field("Package") == "libc6").partition("-")[0]
    if binary.glibc > tuple(map(int, glibc.split("."))):
        raise Failure(f"the binary needs glibc {binaries.dotted(binary.glibc)}, but the image has {glibc}: use `cargo xtask dist`")
    variants = image.build(binary, version, documents(binary), base)
    default_tag = "" if ":" in name.rpartition("/")[2] else ":latest"
    run("docker", "load", input=image.docker_archive({name + suffix + default_tag: one for suffix, one in variants.items()}))


def documents(binary: binaries.Binary) -> Tree:
    """A package for one's own use can be made without Rust, for example under sudo."""
    try:
        return notices.documents(binary.architecture)
    except Failure as error:
        print(f"warning: the third-party notices are left out, so do not distribute the result: {error}", file=sys.stderr)
        return {"LICENSE": read(ROOT / "LICENSE")}


if __name__ == "__main__":
    try:
        main(*sys.argv[1:])
    except (Failure, OSError) as error:
        sys.exit(f"error: {error}")
