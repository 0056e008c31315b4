"""What the tests of external keys share: a cluster's secrets, and a search of its disks for them."""

import base64
import errno
import json
import os
import subprocess

import boto3
from botocore.client import Config
from deployment import BUCKET, SIZES, Objects
from launcher import ASHLAR, ENV, KEYS, TIMEOUT_SECONDS
from suite import content, equal


def client(node, service, *credentials):
    session = boto3.Session(*credentials, region_name="us-east-1")
    return session.client(service, endpoint_url=f"http://{node.public}", config=Config(retries={"total_max_attempts": 1}))


def key_file(node, name="key"):
    (node.dir / name).write_text(os.urandom(32).hex() + "\n")
    return f"--master-key-file={node.dir / name}"


def restart(node, *flags):
    node.process.terminate()
    node.process.wait(TIMEOUT_SECONDS)
    node.start(*flags).ready()


def problems(node):
    report = json.loads(node.ask("status", "--json"))
    return "\n".join(f"{problem['summary']}: {problem['remedy']}" for problem in report["problems"])


def error_of(*words):
    done = subprocess.run(
        [ASHLAR, *words], env=ENV, capture_output=True, text=True, timeout=TIMEOUT_SECONDS, check=False
    )
    equal(done.returncode, 1, done.stdout)
    return done.stderr


def refuses_to_start(node, message, *flags):
    def state():
        return {path: path.stat().st_ctime_ns for path in node.dir.glob("d*/**/*")}

    before = state()
    equal(node.start(*flags).process.wait(TIMEOUT_SECONDS), 1)
    assert message in node.log(), node.log()
    assert state() == before, "the refused start changed a file"


def written_ranges(path):
    """All of a file but its holes."""
    with open(path, "rb", buffering=0) as file:
        end = 0
        while True:
            try:
                start = file.seek(end, os.SEEK_DATA)
            except OSError as error:
                if error.errno != errno.ENXIO:
                    raise
                return
            end = file.seek(start, os.SEEK_HOLE)
            yield os.pread(file.fileno(), end - start, start)


class Secrets:
    """Gives a new cluster encrypted objects and an access key."""

    def __init__(self, node):
        self.forms = {b"PRIVATE KEY": "TLS key"}
        self.add("root secret", KEYS["ASHLAR_ROOT_SECRET_KEY"].encode())
        self.add("cluster secret", KEYS["ASHLAR_CLUSTER_SECRET"].encode())
        node.ask("master-key", "export", "export")
        self.add_key(node.dir / "export", "master key")
        self.add("tenant secret", json.loads(node.ask("account", "create", "tenant", "--json"))["secret_key"].encode())
        self.objects = Objects(node.s3)
        rule = {"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}}
        node.s3.put_bucket_encryption(Bucket=BUCKET, ServerSideEncryptionConfiguration={"Rules": [rule]})
        self.objects.add(node.s3)
        for key, size in self.objects.written[len(SIZES) :]:
            self.forms[content(key, size)[:32]] = "content"

    def add(self, name, raw):
        self.forms |= dict.fromkeys([raw, raw.hex().encode(), base64.b64encode(raw)], name)

    def add_key(self, path, name):
        self.add(name, bytes.fromhex(path.read_text().split(":")[-1]))

    def rotate_root_key(self, node, *options):
        new = json.loads(node.ask("cluster", "rotate-root-key", "--json", *options))
        self.add("new root secret", new["secret_key"].encode())
        return new["access_key"], new["secret_key"]

    def found_on(self, *nodes):
        """Kills the nodes, and searches every file on their disks and in their backups, and their logs."""
        found = set()
        for node in nodes:
            node.kill()
            for path in filter(os.path.isfile, [*node.dir.glob("*/**/*"), node.dir / "log"]):
                for data in written_ranges(path):
                    found |= {name for form, name in self.forms.items() if form in data}
        return found
