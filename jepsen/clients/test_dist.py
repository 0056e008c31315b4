"""The files that `cargo xtask dist` makes of a binary, and the release workflow: test_dist.py BINARY [WORD]

Needs mmdebstrap, skopeo, helm and actionlint, which `.ci/packages` installs, and a Debian mirror.
"""

import contextlib
import json
import os
import re
import subprocess
import sys
import tempfile
from pathlib import Path
from urllib.parse import quote

import yaml
from cyclonedx.schema import SchemaVersion
from cyclonedx.validation.json import JsonStrictValidator
from deployment import main
from launcher import ASHLAR, run
from suite import check, equal

DIST = sys.executable, "-B", "cluster/dist/dist.py"
VERSION = run(ASHLAR, "--version").split()[1]


def package(output, **options):
    run(*DIST, f"--binary={ASHLAR}", "--latest-base", "--image=registry.example.com:5000/ashlar", f"--output={output}", **options)


def one(directory, pattern):
    (path,) = directory.glob(pattern)
    return path


def unpack_image(files, directory):
    """skopeo checks the digests."""
    source = f"oci-archive:{one(files, '*.oci.tar')}:{VERSION}-root"
    run("skopeo", "--insecure-policy", "copy", source, f"dir:{directory}/layers")
    (directory / "root").mkdir()
    for layer in json.loads((directory / "layers/manifest.json").read_text())["layers"]:
        run("tar", "-xf", directory / "layers" / layer["digest"].removeprefix("sha256:"), "-C", directory / "root")
    return directory / "root"


@check
def packaging_again_gives_the_same_bytes(files):
    with tempfile.TemporaryDirectory() as again:
        package(again, umask=0o077, env=os.environ | {"TZ": "Asia/Tokyo", "LC_ALL": "C"})
        equal(Path(again, "SHA256SUMS").read_text(), (files / "SHA256SUMS").read_text())
    equal(len(run("sha256sum", "--check", "SHA256SUMS", cwd=files).splitlines()), len(list(files.iterdir())) - 1)


@check
def every_program_and_library_of_the_image_has_a_package_and_a_licence(files):
    with tempfile.TemporaryDirectory() as directory:
        root = unpack_image(files, Path(directory))
        query = "dpkg-query", f"--admindir={root}/var/lib/dpkg"
        installed = dict(line.split() for line in run(*query, "--show", "--showformat=${Package} ${Version}\n").splitlines())
        owned = set(run(*query, "--listfiles", *installed).splitlines())
        present = {f"/{path.relative_to(root)}" for name in ("bin", "lib", "sbin") for path in (root / "usr" / name).rglob("*")}
        equal(present - owned, {f"/usr/bin/{name}" for name in ("ashlar", "awk", "docker-entrypoint.sh", "mc", "minio", "sh")})
        equal([name for name in installed if not (root / "usr/share/doc" / name / "copyright").is_file()], [])
        equal(run("dpkg", f"--root={root}", "--verify"), "")
        assert (root / "etc/ssl/certs/ca-certificates.crt").read_text().count("-----BEGIN CERTIFICATE-----\n") > 100
        for source in run(*query, "--show", "--showformat=${source:Package}/${source:Version}/\n").split():
            assert f"/{quote(source)}\n" in (root / "usr/share/doc/SOURCES.txt").read_text(), source
    listed = json.loads(one(files, "*.image.cdx.json").read_text())["components"]
    equal([one["name"] for one in listed if one["type"] == "operating-system"], ["debian"])
    equal({one["name"]: one["version"] for one in listed if one.get("purl", "").startswith("pkg:deb/")}, installed)


@check
def the_sbom_and_the_notices_name_every_crate_that_left_a_path_in_the_binary(files):
    for path in files.glob("*.cdx.json"):
        equal(JsonStrictValidator(SchemaVersion.V1_5).validate_str(path.read_text()), None)
    listed = {f"{one['name']}-{one['version']}" for one in json.loads(one(files, "*64.cdx.json").read_text())["components"]}
    found = {name.decode() for name in re.findall(rb"/registry/src/[\w.-]+/([\w.+-]+)/", ASHLAR.read_bytes())}
    assert len(found) > 100, found
    equal(found - listed, set())
    notices = run("tar", "-xOf", one(files, "*.tar.gz"), "--wildcards", "*/THIRD-PARTY-NOTICES.txt")
    equal(found - {"-".join(words) for words in re.findall(r"(?m)^(\S+) (\S+)\n    Licence: ", notices)}, set())
    for bundled in "zstd/LICENSE", "aws-lc/LICENSE", "mimalloc/LICENSE":
        assert bundled in notices, bundled
    assert "<copyright holders>" not in notices
    assert "/THIRD-PARTY-NOTICES.txt" in run("dpkg-deb", "--contents", one(files, "*.deb"))


@check
def the_chart_uses_the_published_image(files):
    chart = one(files, "*.tgz"), "--set=existingSecret=keys"
    run("helm", "lint", "--strict", *chart)
    pods = yaml.safe_load(run("helm", "template", "s", *chart, "--show-only=templates/statefulset.yaml"))["spec"]["template"]
    equal(pods["spec"]["containers"][0]["image"], f"registry.example.com:5000/ashlar:{VERSION}")


@check
def mistakes_are_refused_before_anything_is_written(files):
    before = sorted(files.iterdir())
    for arguments, message in [
        ([f"--binary={ASHLAR}", f"--output={files}"], "is not empty"),
        (["--binary=Cargo.toml", f"--output={files}/new"], "is not a Linux program"),
        (["--binary=/bin/true", f"--output={files}/new"], "is not ashlar"),
        ([f"--binary={ASHLAR}", f"--binary={ASHLAR}", f"--output={files}/new"], "two programs of one architecture"),
        ([f"--binary={ASHLAR}", "--image=ashlar:1", f"--output={files}/new"], "without a tag"),
    ]:
        done = subprocess.run([*DIST, *arguments], capture_output=True, text=True, check=False)
        assert done.returncode != 0 and message in done.stderr, done
    equal(sorted(files.iterdir()), before)


@check
def the_release_workflow_is_valid(_):
    run("actionlint", ".github/workflows/release.yml")


os.environ["PATH"] = f"{Path('target/tools-release/bin').resolve()}:{Path('target/tools/bin').resolve()}:{os.environ['PATH']}"
with tempfile.TemporaryDirectory() as output:
    package(output)
    main(lambda: contextlib.nullcontext(Path(output)))
