"""The archive, the Debian package and the Helm chart."""

import os
import tempfile
from pathlib import Path

from binaries import Binary, dotted
from files import File, Tree, below, compress, md5sums, read, tar
from project import ROOT, SUMMARY, VERSION, Failure, git, run, timestamp

CLUSTER = ROOT / "cluster"
GLIBC_LIBRARIES = "ld-linux", "libc.so", "libdl.so", "libm.so", "libpthread.so", "librt.so", "libutil.so"
COPYRIGHT = b"""Copyright The ashlar developers

ashlar is licensed under the Apache License 2.0, which is in
/usr/share/common-licenses/Apache-2.0. The THIRD-PARTY-NOTICES files in this
directory have the licences of the libraries that it contains.
"""


def archive(name: str, binary: bytes, documents: Tree) -> bytes:
    """Has what a machine without the source tree needs, including the manual."""
    included = tracked("README.md", "CHANGELOG.md", ".github/SECURITY.md", "docs", ":!docs/reliability/runs", "cluster/compose", "cluster/helm", "cluster/monitoring", "cluster/systemd")
    return compress(tar(below(name, included | documents | {"ashlar": File(binary, 0o755)})))


def chart(image: str) -> bytes:
    """A non-empty `image` becomes the default of that value."""
    directory = "cluster/helm/"
    tree = {name.removeprefix(directory): entry for name, entry in tracked(directory).items()}
    values, unset = (CLUSTER / "helm/ashlar/values.yaml").read_text(), '\nimage: ""\n'
    metadata = (CLUSTER / "helm/ashlar/Chart.yaml").read_text().splitlines()
    if unset not in values or not {f"version: {VERSION}", f"appVersion: {VERSION}"} <= set(metadata):
        raise Failure(f"the chart must have an empty image, and the version and appVersion {VERSION}")
    tree["ashlar/values.yaml"] = File(values.replace(unset, f'\nimage: "{image}"\n').encode())
    return compress(tar(tree | {"ashlar/LICENSE": read(ROOT / "LICENSE")}))


def tracked(*paths: str) -> Tree:
    return {name: read(ROOT / name) for name in git("ls-files", "-z", "--", *paths).split("\0") if name}


def write_deb(binary: Binary, version: str, documents: Tree, output_dir: Path) -> None:
    notices = {name: entry for name, entry in documents.items() if name != "LICENSE"}
    changelog = File(compress((ROOT / "CHANGELOG.md").read_bytes()))
    tree = below("usr/share/doc/ashlar", notices | {"copyright": File(COPYRIGHT), "NEWS.gz": changelog})
    tree |= {
        "etc/ashlar/node.toml": read(CLUSTER / "systemd/node.toml"),
        "lib/systemd/system/ashlar.service": read(CLUSTER / "systemd/ashlar.service"),
        "usr/bin/ashlar": read(binary.path, 0o755),
        "usr/share/bash-completion/completions/ashlar": File(b'eval "$(/usr/bin/ashlar completions bash)"\n'),
    }
    control: Tree = {name: read(CLUSTER / "deb" / name, 0o755) for name in ("postinst", "prerm")}
    control |= {"conffiles": File(b"/etc/ashlar/node.toml\n"), "control": control_file(binary, version, tree), "md5sums": md5sums(tree)}
    path = output_dir / f"ashlar_{version}_{binary.architecture.debian}.deb"
    with tempfile.TemporaryDirectory() as directory:
        os.chmod(directory, 0o755)
        run("tar", "--extract", "--preserve-permissions", "--file=-", "--directory", directory, input=tar(tree | below("DEBIAN", control)))
        run("dpkg-deb", "--root-owner-group", "-Zgzip", "--build", directory, path, env=os.environ | {"SOURCE_DATE_EPOCH": str(timestamp())})


def control_file(binary: Binary, version: str, tree: Tree) -> File:
    fields = {
        "Package": "ashlar",
        # For dpkg, only a tilde sorts a pre-release before the release.
        "Version": version.replace("-", "~"),
        "Architecture": binary.architecture.debian,
        "Maintainer": "The ashlar developers",
        "Installed-Size": sum(len(entry.content) // 1024 + 1 for entry in tree.values() if isinstance(entry, File)),
        "Depends": ", ".join(dependencies(binary)),
        "Recommends": "ca-certificates",
        "Section": "net",
        "Priority": "optional",
        "Description": f"{SUMMARY}\n A self-hosted object store with replicated metadata and erasure-coded data.",
    }
    return File("".join(f"{name}: {value}\n" for name, value in fields.items()).encode())


def dependencies(binary: Binary) -> list[str]:
    others = {name for name in binary.libraries if not name.startswith(GLIBC_LIBRARIES)}
    if unknown := others - {"libgcc_s.so.1"}:
        raise Failure(f"{binary.path} needs libraries whose packages are not known: {', '.join(sorted(unknown))}")
    return ["passwd", *([f"libc6 (>= {dotted(binary.glibc)})"] if binary.glibc else []), *(["libgcc-s1"] if others else [])]
