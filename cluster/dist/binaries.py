"""Compiles the release binaries, and reads what a binary needs from its ELF headers."""

import os
import re
import sys
from dataclasses import dataclass
from pathlib import Path

from project import ARCHITECTURES, ROOT, Architecture, Failure, output, run, sysroot

# RHEL 8 has this version, and Debian 11 has 2.31.
GLIBC = (2, 28)
# These would change the code that is generated.
IGNORED_VARIABLES = re.compile(
    r"(.*_)?(RUSTFLAGS|CFLAGS|CXXFLAGS|CPPFLAGS|LDFLAGS)(_.*)?|(TARGET_)?(CC|CXX|AR)(_.*)?"
    r"|RUSTC_(WORKSPACE_)?WRAPPER|CARGO_(PROFILE|PKG|MANIFEST|TARGET|BUILD_TARGET|INCREMENTAL).*|AWS_LC_SYS_.*"
)


@dataclass(frozen=True)
class Binary:
    path: Path
    architecture: Architecture
    # The oldest glibc that can load it.
    glibc: tuple[int, ...]
    libraries: tuple[str, ...]


def inspect(path: Path) -> Binary:
    with path.open("rb") as file:
        header = file.read(20)
    machine = int.from_bytes(header[18:], "little")
    known = [one for one in ARCHITECTURES if header.startswith(b"\x7fELF") and one.elf_machine == machine]
    if not known:
        raise Failure(f"{path} is not a Linux program for x86-64 or aarch64")
    text = output("readelf", "--dynamic", "--version-info", "--wide", path, env=os.environ | {"LC_ALL": "C"})
    versions = [tuple(map(int, found.split("."))) for found in re.findall(r"Name: GLIBC_([\d.]+)", text)]
    return Binary(path, known[0], max(versions, default=()), tuple(re.findall(r"\(NEEDED\).*\[(.+)\]", text)))


def version(binary: Binary) -> str:
    if not (found := re.match(r"ashlar (\S+)", output(binary.path, "--version"))):
        raise Failure(f"{binary.path} is not ashlar")
    return found[1]


def build(architecture: Architecture, build_dir: Path) -> Binary:
    """Zig compiles the C code and links against an old glibc, so the machine's compiler and libraries play no part."""
    cargo_home = Path(os.environ.get("CARGO_HOME", Path.home() / ".cargo"))
    compiler = re.findall(r"commit-hash: (\w+)", output("rustc", "-vV"))[0]
    library_source = sysroot() / "lib/rustlib/src/rust"
    # Panic messages hold paths. The last match counts.
    prefixes = {ROOT: "/ashlar", cargo_home: "/cargo", library_source: f"/rustc/{compiler}", build_dir: "/build"}
    remap = [f"--remap-path-prefix={old}={new}" for old, new in prefixes.items()]
    env = {name: value for name, value in os.environ.items() if not IGNORED_VARIABLES.fullmatch(name)} | {
        "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
        "CARGO_ZIGBUILD_PYTHON_PATH": sys.executable,
        "CARGO_ENCODED_RUSTFLAGS": "\x1f".join(["--cfg=tokio_unstable", *remap]),
        "CARGO_PROFILE_DIST_STRIP": "symbols",
        "CFLAGS": " ".join(f"'-ffile-prefix-map={old}={new}'" for old, new in prefixes.items()),
        "CC_SHELL_ESCAPED_FLAGS": "1",
        # C code can include the time of its compilation. A constant also keeps it from being rebuilt for each commit.
        "SOURCE_DATE_EPOCH": "0",
    }
    target = f"{architecture.triple}.{dotted(GLIBC)}"
    options = "--locked", "--profile=dist", "--package=ashlar", f"--target={target}", f"--target-dir={build_dir}"
    run("cargo-zigbuild", "build", *options, env=env, cwd=ROOT)
    binary = inspect(build_dir / architecture.triple / "dist/ashlar")
    if binary.glibc > GLIBC:
        raise Failure(f"{binary.path} needs glibc {dotted(binary.glibc)}, but must run on {dotted(GLIBC)}")
    return binary


def require_target(architecture: Architecture) -> None:
    if not (sysroot() / "lib/rustlib" / architecture.triple).is_dir():
        raise Failure(f"Rust has no standard library for {architecture.name}: run `rustup target add {architecture.triple}`")


def dotted(version: tuple[int, ...]) -> str:
    return ".".join(map(str, version))
