"""The aarch64 binary under emulation: emulated.py python test_aarch64.py X86_64_BINARY AARCH64_BINARY [WORD]"""

import json
import re
import sys
from pathlib import Path

from deployment import BUCKET, SIZES, Objects, main
from isolation import isolate
from launcher import ASHLAR, ENV, peers, run, site, wait
from suite import check, content, equal

isolate()
ARM = Path(sys.argv.pop(2)).resolve()
CHECKSUMS = "CRC32", "SHA1", "SHA256"


def start(node, binary, *flags, **env):
    (node.dir / "log").write_bytes(b"")
    return node.spawn(node.disks, *flags, env=ENV | env, cwd=node.dir, binary=binary)


class Data:
    """Objects of every layout: plain, encrypted and compressed, with checksums."""

    def __init__(self, node):
        self.objects, self.written = Objects(node.s3), {}
        node.ask("master-key", "export", "master-key")
        node.s3.create_bucket(Bucket="compressed")
        node.ask("bucket", "compression", "compressed", "zstd")

    def add(self, s3):
        self.objects.add(s3, [*SIZES, 9_000_000])
        for size, algorithm in zip(SIZES, CHECKSUMS, strict=True):
            key = f"key-{len(self.written)}"
            for bucket, options in (BUCKET, {"ServerSideEncryption": "AES256"}), ("compressed", {}):
                self.written[bucket, key] = content(key, size).hex().encode()
                s3.put_object(Bucket=bucket, Key=key, Body=self.written[bucket, key], ChecksumAlgorithm=algorithm, **options)

    def verify(self, s3):
        self.objects.verify(s3)
        for (bucket, key), body in self.written.items():
            assert s3.get_object(Bucket=bucket, Key=key, ChecksumMode="ENABLED")["Body"].read() == body, (bucket, key)


@check
def a_store_moves_between_the_architectures(new):
    node = start(new(6), ASHLAR).ready()
    data = Data(node)
    for binary, stop in (ARM, node.stop), (ASHLAR, node.kill), (ARM, node.kill), (ASHLAR, node.stop):
        data.add(node.s3)
        stop()
        data.verify(start(node, binary).ready().s3)
    # Decodes the parity that both have written.
    node.stop()
    node.wipe("d[12]")
    data.verify(start(node, ARM).ready().s3)


@check
def a_mixed_cluster_agrees_and_survives_the_loss_of_either_kind(new):
    nodes = [new(2) for _ in range(3)]
    binaries = dict(zip(nodes, (ASHLAR, ARM, ASHLAR), strict=True))
    for node in [start(node, binaries[node], peers(nodes)) for node in nodes]:
        node.ready()
    data = Data(nodes[0])
    joined = new(2)
    binaries[joined] = ARM
    start(joined, ARM, peers([*nodes, joined])).ready()
    equal(len(nodes[0].members()), 4)
    for lost in nodes[:2]:
        for node in binaries:
            data.add(node.s3)
        member = next(name for name, one in lost.members().items() if lost.internal in json.dumps(one))
        wait("full redundancy", lambda lost=lost, member=member: lost.accepts("node", "can-stop", member))
        lost.kill()
        for node in binaries.keys() - {lost}:
            wait("a leader", node.is_ready)
            data.verify(node.s3)
        start(lost, binaries[lost], peers([*binaries])).ready()
    # Fails if the state hashes of the replicas differ.
    run(ARM, "meta", "verify", "--member", joined.disks, env=ENV)


@check
def checksums_erasure_coding_and_aes_use_vector_instructions(new):
    """QEMU logs code when it first runs, so the log grows by what a request needs for the first time."""
    node = new(6)
    start(node, ARM, QEMU_LOG="in_asm", QEMU_LOG_FILENAME=str(node.dir / "code")).ready()
    node.ask("master-key", "export", "master-key")
    node.s3.create_bucket(Bucket=BUCKET)
    with (node.dir / "code").open() as log:

        def new_instructions(size, **options):
            log.read()
            node.s3.put_object(Bucket=BUCKET, Key="key", Body=content("key", size), **options)
            return set(re.findall(r"(?m)^0x\w+: +\w{8} +(\w+) +v\d", log.read()))

        new_instructions(10)
        # Inline objects are not erasure-coded.
        equal({"pmull", "pmull2"} - new_instructions(4000), set(), "missing in CRC")
        equal({"tbl"} - new_instructions(3_000_000), set(), "missing in erasure coding")
        equal({"sha1su0"} - new_instructions(4000, ChecksumAlgorithm="SHA1"), set(), "missing in SHA-1")
        equal({"aese"} - new_instructions(3_000_000, ServerSideEncryption="AES256"), set(), "missing in AES")
    # Signatures and the log have needed these since the start.
    everything = set(re.findall(r"(?m)^0x\w+: +\w{8} +(\w+)", (node.dir / "code").read_text()))
    equal({"sha256h", "crc32cx"} - everything, set(), "missing instructions")


@check
def the_binary_runs_with_pages_of_64_kib(new):
    """The kernel of RHEL 8 has them."""
    alignments = re.findall(r"(?m)^ +LOAD .* (0x\w+)$", run("readelf", "--program-headers", "--wide", ARM))
    equal(set(alignments), {"0x10000"})
    node = start(new(4), ARM, QEMU_PAGESIZE="65536", QEMU_SET_ENV="LD_SHOW_AUXV=1").ready()
    assert re.search(r"AT_PAGESZ: +65536\n", node.log()), "this QEMU cannot change the page size"
    Objects(node.s3).verify(node.s3)


main(site)
