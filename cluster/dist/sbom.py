"""Software bills of materials in CycloneDX 1.5."""

from collections.abc import Sequence
from typing import Any
from urllib.parse import quote

import linked_crates
from debian import RELEASE_NUMBER, Package
from files import sha256, to_json
from project import VERSION, Architecture, iso_time, output


def describe(architecture: Architecture, binary: bytes, base: Sequence[Package] = ()) -> bytes:
    """With `base`, describes the container image; otherwise, the binary."""
    linked = linked_crates.find(architecture)
    components = {crate.name + crate.version: of_crate(crate) for crate in linked}
    graph = {f"{crate.name}@{crate.version}": ["@".join(key) for key in crate.dependencies] for crate in linked}
    subject = components["ashlar" + VERSION]
    subject |= {"type": "application", "hashes": hashes(sha256(binary))}
    subject["properties"] = [{"name": "ashlar:compiler", "value": output("rustc", "--version").strip()}]
    everything = [*components.values(), *map(of_package, base)]
    if base:
        # Without it, scanners ignore the packages.
        everything.append({"type": "operating-system", "bom-ref": "debian", "name": "debian", "version": RELEASE_NUMBER})
        graph |= {"image": [subject["bom-ref"], "debian"], "debian": [of_package(package)["bom-ref"] for package in base]}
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
    component = library(crate.name, crate.version, f"{crate.name}@{crate.version}") | {"licenses": [{"expression": crate.licence}]}
    # A package URL would claim that ashlar's own crates are published.
    published = {"purl": f"pkg:cargo/{crate.name}@{quote(crate.version)}", "hashes": hashes(crate.checksum)}
    return component | (published if crate.checksum else {})


def of_package(package: Package) -> dict[str, Any]:
    name, version, architecture = (package.field(name) for name in ("Package", "Version", "Architecture"))
    # Security advisories name the source package.
    upstream = quote("@".join(package.source()))
    url = f"pkg:deb/debian/{quote(name)}@{quote(version)}?arch={architecture}&distro=debian-{RELEASE_NUMBER}&upstream={upstream}"
    return library(name, version, url) | {"purl": url, "hashes": hashes(package.checksum)}


def library(name: str, version: str, reference: str) -> dict[str, Any]:
    return {"type": "library", "bom-ref": reference, "name": name, "version": version}


def hashes(checksum: str) -> list[dict[str, str]]:
    return [{"alg": "SHA-256", "content": checksum}]
