"""Compare the space and speed of compression with MinIO's, on files from this machine's packages. Needs curl."""

import argparse
import json
import random
import subprocess
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

import harness
import machine
import pages
from compare import log
from servers import ACCESS_KEY, SECRET_KEY, Ashlar, Minio, Server
from workloads import TOPOLOGIES

MIB = 1 << 20
CLIENTS = 4
SUFFIXES = {"logs": {".log"}, "JSON": {".json"}, "CSV": {".csv"}, "source code": {".c", ".h", ".py", ".rs"}}
RANDOM = "random"
# The name of a row, and whether it compresses.
SERVERS = {"ashlar": True, "ashlar, off": False, "MinIO": True}


def files_of(roots: list[Path], suffixes: set[str]) -> Iterator[bytes]:
    """The distinct contents of the matching files, in the order of their paths."""
    seen = set()
    for path in sorted(path for root in roots for path in root.rglob("*") if path.suffix in suffixes):
        try:
            content = path.read_bytes()
        except OSError:
            continue
        if hash(content) not in seen:
            seen.add(hash(content))
            yield content


def corpus(kind: str, arguments: argparse.Namespace, directory: Path) -> list[Path]:
    """Concatenate files of one kind, and divide them into objects."""
    limit, content = arguments.mib * MIB, bytearray()
    for part in [random.Random(0).randbytes(limit)] if kind == RANDOM else files_of(arguments.roots, SUFFIXES[kind]):
        content += part[: limit - len(content)]
        if len(content) == limit:
            break
    objects: list[Path] = []
    for start in range(0, len(content), arguments.object_mib * MIB):
        # MinIO compresses by the suffix of the key.
        objects.append(directory / f"{kind.split()[0].lower()}-{len(objects)}.txt")
        objects[-1].write_bytes(content[start : start + arguments.object_mib * MIB])
    return objects


def curl(server: Server, arguments: list[str]) -> float:
    """Return the duration of the requests."""
    signing = ["--aws-sigv4", "aws:amz:us-east-1:s3", "--user", f"{ACCESS_KEY}:{SECRET_KEY}"]
    options = ["--header", "x-amz-content-sha256: UNSIGNED-PAYLOAD", "--noproxy", "*", "--fail", "--fail-early", "--no-progress-meter"]
    began = time.monotonic()
    subprocess.run(["curl", *signing, *options, "--parallel", "--parallel-max", str(CLIENTS), *arguments], check=True)
    seconds = time.monotonic() - began
    server.check_running()
    return seconds


def stored_bytes(server: Server) -> int:
    if isinstance(server, Ashlar):
        return int(json.loads(server.command("status", "--json"))["capacity"]["raw_used_bytes"])
    return sum(path.stat().st_size for path in server.directory.glob("node*-disk*/bucket/**/*") if path.is_file())


def measure(server: Server, objects: list[Path], arguments: argparse.Namespace) -> list[str]:
    """Return the stored share in percent, and the PUT and GET throughput."""
    size, before = sum(path.stat().st_size for path in objects), stored_bytes(server)
    puts, gets = [], []
    for number in range(arguments.rounds):
        urls = {path: f"{server.origin}:{server.s3_ports[0]}/bucket/{number}-{path.name}" for path in objects}
        puts.append(size / MIB / curl(server, [word for path, url in urls.items() for word in ["--upload-file", str(path), url]]))
        gets.append(size / MIB / curl(server, [word for url in urls.values() for word in ["--output", "/dev/null", url]]))
    copy = objects[0].with_suffix(".copy")
    curl(server, ["--output", str(copy), urls[objects[0]]])
    if copy.read_bytes() != objects[0].read_bytes():
        raise server.failure(0, "an object has changed")
    stored = (stored_bytes(server) - before) / arguments.rounds
    return [f"{size / MIB:.1f}", f"{100 * stored / size:.1f}", harness.spread(puts), harness.spread(gets)]


def run(name: str, program: Path, corpora: dict[str, list[Path]], arguments: argparse.Namespace) -> Iterator[list[str]]:
    with tempfile.TemporaryDirectory(dir=arguments.dir) as data:
        server = (Minio if name == "MinIO" else Ashlar)(program, TOPOLOGIES["one"], Path(data))
        if isinstance(server, Minio):
            server.wrapper = ["/usr/bin/env", "MINIO_COMPRESSION_ENABLE=on"]
        try:
            server.start()
            server.wait_until_ready()
            curl(server, ["--request", "PUT", "--output", "/dev/null", f"{server.origin}:{server.s3_ports[0]}/bucket"])
            if isinstance(server, Ashlar) and SERVERS[name]:
                server.command("bucket", "compression", "bucket", "zstd")
            for kind, objects in corpora.items():
                log(f"{name}: {kind}")
                yield [kind, name, *measure(server, objects, arguments)]
        finally:
            server.stop()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("--roots", type=Path, nargs="+", default=[Path("/usr"), Path("/var/log")], help="directories that are searched for files")
    add("--mib", type=int, default=128, help="the most content of each kind (default: %(default)s)")
    add("--object-mib", type=int, default=8, help="the size of an object (default: %(default)s)")
    add("--rounds", type=int, default=3)
    harness.add_options(parser, "ashlar", "minio")
    arguments = parser.parse_args()
    if min(arguments.mib, arguments.object_mib, arguments.rounds) <= 0:
        parser.error("--mib, --object-mib and --rounds must be positive")
    programs = harness.prepare(arguments, "ashlar", "minio")
    with tempfile.TemporaryDirectory(dir=arguments.dir) as directory:
        corpora = {kind: objects for kind in [*SUFFIXES, RANDOM] if (objects := corpus(kind, arguments, Path(directory)))}
        rows = [row for name in SERVERS for row in run(name, programs["minio" if name == "MinIO" else "ashlar"], corpora, arguments)]
    rows.sort(key=lambda row: list(corpora).index(row[0]))
    heads = ["Content", "Server", "MiB", "Stored, %", "PUT, MiB/s", "GET, MiB/s"]
    print(f"{machine.describe(arguments.dir)}\n\n{pages.table([heads, *rows])}")


if __name__ == "__main__":
    main()
