"""The Rust crates that are linked into the binary."""

import functools
import json
import re
from dataclasses import dataclass
from pathlib import Path

from project import ROOT, Architecture, output


@dataclass(frozen=True)
class Crate:
    name: str
    version: str
    # An SPDX expression.
    licence: str
    authors: tuple[str, ...]
    repository: str
    directory: Path
    # The SHA-256 of the published crate. Empty for ashlar's own crates.
    checksum: str
    dependencies: tuple[tuple[str, str], ...]


@functools.cache
def find(architecture: Architecture) -> tuple[Crate, ...]:
    """In order of name. `cargo metadata` alone would add what only the tests' features need."""
    options = "--locked", "--format-version=1", f"--filter-platform={architecture.triple}"
    packages = json.loads(output("cargo", "metadata", *options, cwd=ROOT))["packages"]
    locked = re.findall(r'name = "(.+)"\nversion = "(.+)"\nsource = .+\nchecksum = "(.+)"', (ROOT / "Cargo.lock").read_text())
    checksums = {(name, version): checksum for name, version, checksum in locked}
    graph = dependency_graph(architecture)
    by_key = {(package["name"], package["version"]): package for package in packages}
    return tuple(
        Crate(
            name=key[0],
            version=key[1],
            # Older crates write `/` for `OR`.
            licence=re.sub(r"\s*/\s*", " OR ", by_key[key]["license"]),
            authors=tuple(by_key[key]["authors"]),
            repository=by_key[key]["repository"] or "",
            directory=Path(by_key[key]["manifest_path"]).parent,
            checksum=checksums[key] if by_key[key]["source"] else "",
            dependencies=tuple(sorted(graph[key])),
        )
        for key in sorted(graph)
    )


def dependency_graph(architecture: Architecture) -> dict[tuple[str, str], set[tuple[str, str]]]:
    options = "--locked", "--package=ashlar", "--edges=normal,no-proc-macro", "--prefix=depth", "--color=never"
    lines = output("cargo", "tree", *options, f"--target={architecture.triple}", cwd=ROOT)
    graph: dict[tuple[str, str], set[tuple[str, str]]] = {}
    path: list[tuple[str, str]] = []
    for depth, name, version in re.findall(r"(?m)^(\d+)(\S+) v(\S+)", lines):
        path[int(depth) :] = [(name, version)]
        graph.setdefault(path[-1], set())
        if len(path) > 1:
            graph[path[-2]].add(path[-1])
    return graph
