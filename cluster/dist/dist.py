"""Builds the files of a release. See docs/internals/releasing.md."""

import argparse
import platform
import re
import shutil
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path

import binaries
import debian
import image
import notices
import packages
import sbom
from files import sha256
from project import ARCHITECTURES, ROOT, VERSION, WORK_DIR, Architecture, Failure, git

DEFAULT_OUTPUT = ROOT / "target/release-files"


def main() -> None:
    args = parse_arguments()
    if args.update_base:
        debian.update_lock(args.mirror)
        return
    if args.output != DEFAULT_OUTPUT and args.output.exists() and any(args.output.iterdir()):
        raise Failure(f"{args.output} is not empty")
    if missing := [name for name in ("dpkg-deb", "git", "mmdebstrap", "readelf", "tar") if not shutil.which(name)]:
        raise Failure(f"these programs are not installed: {', '.join(missing)}")
    given = [binaries.inspect(path) for path in args.binary]
    architectures = [one.architecture for one in given] or [one for one in ARCHITECTURES if not args.arch or one.name in args.arch]
    if len(set(architectures)) < len(architectures):
        raise Failure("--binary names two programs of one architecture")
    for binary in given:
        # A program for another architecture cannot be asked.
        if binary.architecture.name == platform.machine() and binaries.version(binary) != VERSION:
            raise Failure(f"{binary.path} is not version {VERSION}")
    if not given:
        require_commit()
        for architecture in architectures:
            binaries.require_target(architecture)
    # Whatever can fail quickly comes before the compilation.
    chart = packages.chart(args.image and f"{args.image}:{VERSION}")
    bases = {one: (debian.latest if args.latest_base else debian.locked)(one, args.mirror) for one in architectures}
    built = given or [binaries.build(architecture, args.build_dir) for architecture in architectures]
    if not given:
        require_commit()
    with tempfile.TemporaryDirectory() as directory:
        Path(directory, f"ashlar-{VERSION}.tgz").write_bytes(chart)
        write_files(built, bases, Path(directory))
        if args.output == DEFAULT_OUTPUT and args.output.exists():
            shutil.rmtree(args.output)
        args.output.mkdir(parents=True, exist_ok=True)
        for path in sorted(Path(directory).iterdir()):
            print(shutil.copy(path, args.output))


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="cargo xtask dist", description="Build archives, packages, images and the Helm chart.")
    programs = parser.add_mutually_exclusive_group()
    programs.add_argument("--arch", action="append", choices=[one.name for one in ARCHITECTURES], help="build only for this architecture")
    programs.add_argument("--binary", action="append", type=absolute, default=[], help="package this program instead of compiling one")
    parser.add_argument("--output", type=absolute, default=DEFAULT_OUTPUT, metavar="DIR", help="an empty directory (default: replace target/release-files)")
    parser.add_argument("--build-dir", type=absolute, default=WORK_DIR / "build", metavar="DIR", help="Cargo's target directory")
    parser.add_argument("--image", type=repository, default="", metavar="REPOSITORY", help="where the chart finds the image by default")
    parser.add_argument("--mirror", action="append", default=[], help="a Debian mirror or sources.list line for the image's packages")
    parser.add_argument("--latest-base", action="store_true", help="ignore cluster/docker/packages.lock")
    parser.add_argument("--update-base", action="store_true", help="only write the current versions to cluster/docker/packages.lock")
    return parser.parse_args()


def absolute(text: str) -> Path:
    return Path(text).resolve()


def repository(text: str) -> str:
    if not re.fullmatch(r"([\w.-]+(:\d+)?/)?[a-z0-9._/-]*", text, re.ASCII):
        raise argparse.ArgumentTypeError("expected the name of an image in lower case, without a tag")
    return text


def require_commit() -> None:
    if changes := git("status", "--porcelain", "--untracked-files=no"):
        raise Failure(f"a release is built from a commit, but these files have changed:\n{changes}")


def write_files(built: Sequence[binaries.Binary], bases: dict[Architecture, list[debian.Package]], directory: Path) -> None:
    images: dict[str, list[image.Image]] = {}
    for binary in sorted(built, key=lambda binary: binary.architecture.debian):
        architecture, content = binary.architecture, binary.path.read_bytes()
        name, base, documents = f"ashlar-{VERSION}-{architecture.name}", bases[architecture], notices.documents(architecture)
        variants = image.build(binary, VERSION, documents, base)
        tagged = {f"ashlar{suffix}:{tag}": one for suffix, one in variants.items() for tag in (VERSION, "latest")}
        for suffix, one in variants.items():
            images.setdefault(VERSION + suffix, []).append(one)
        packages.write_deb(binary, VERSION, documents, directory)
        (directory / f"{name}.tar.gz").write_bytes(packages.archive(name, content, documents))
        (directory / f"{name}.docker.tar").write_bytes(image.docker_archive(tagged))
        (directory / f"{name}.cdx.json").write_bytes(sbom.describe(architecture, content))
        (directory / f"{name}.image.cdx.json").write_bytes(sbom.describe(architecture, content, base))
    (directory / f"ashlar-{VERSION}.oci.tar").write_bytes(image.oci_archive(images))
    sources = debian.source_directions([package for base in bases.values() for package in base])
    (directory / f"ashlar-{VERSION}.image-sources.txt").write_bytes(sources)
    sums = [f"{sha256(path.read_bytes())}  {path.name}\n" for path in sorted(directory.iterdir())]
    (directory / "SHA256SUMS").write_text("".join(sums))


if __name__ == "__main__":
    try:
        main()
    except (Failure, OSError) as error:
        sys.exit(f"dist: {error}")
