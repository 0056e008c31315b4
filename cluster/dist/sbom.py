"""Software bills of materials in CycloneDX 1.5."""

from collections.abc import Sequence
from typing import Any
from urllib.parse import quote

import linked_crates
from debian import RELEASE, Package
from files import sha256, to_json
from project import VERSION, Architecture, iso_time, output


def describe(architecture: Architecture, binary: bytes, base: Sequence[Package] = ()) -> bytes:
    """With `base`, describes the container image; otherwise, the binary."""
    linked = linked_crates.find(architecture)
    components = {crate.name + crate.version: of_crate(crate) for crate in linked}
    graph = {purl(crate.name, crate.version): [purl(*key) for key in crate.dependencies] for crate in linked}
    subject = components["ashlar" + VERSION]
    subject |= {"type": "application", "hashes": hashes(sha256(binary))}
    subject["properties"] = [{"name": "ashlar:compiler", "value": output("rustc", "--version").strip()}]
    everything = [*components.values(), *map(of_package, base)]
    if base:
        graph["image"] = [subject["bom-ref"], *(of_package(package)["bom-ref"] for package in base)]
        subject = {"type": "container", "bom-ref": "image", "name": "ashlar", "version": VERSION}
    return to_json(
        {
            "bomFormat": "CycloneDX",
            "specVersion": "1.5",
            "version": 1,
            "metadata": {"timestamp": iso_time(), "component": subject},
            "components": [component for component in everything if component is not subject],
            "dependencies": [{"ref": name, "dependsOn": needed} for name, needed in graph.items()],
        }
    )


def of_crate(crate: linked_crates.Crate) -> dict[str, Any]:
    component = library(crate.name, crate.version, purl(crate.name, crate.version), crate.checksum)
    return component | {"licenses": [{"expression": crate.licence}]}


def of_package(package: Package) -> dict[str, Any]:
    name, version, architecture = (package.field(name) for name in ("Package", "Version", "Architecture"))
    url = f"pkg:deb/debian/{quote(name)}@{quote(version)}?arch={architecture}&distro={RELEASE}"
    # Security advisories name the source package.
    if source := package.field("Source"):
        url += "&upstream=" + quote(source.replace(" (", "@").rstrip(")"))
    return library(name, version, url, package.checksum)


def library(name: str, version: str, url: str, checksum: str) -> dict[str, Any]:
    component = {"type": "library", "bom-ref": url, "purl": url, "name": name, "version": version}
    return component | ({"hashes": hashes(checksum)} if checksum else {})


def purl(name: str, version: str) -> str:
    return f"pkg:cargo/{name}@{quote(version)}"


def hashes(checksum: str) -> list[dict[str, str]]:
    return [{"alg": "SHA-256", "content": checksum}]
