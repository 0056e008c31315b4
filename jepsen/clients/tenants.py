"""Checks that run side by side on shared nodes, each with its own accounts. The binary is the first argument."""

import contextlib
import functools
import json
import secrets
import subprocess
import sys
import threading
import time
import traceback
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import boto3
import launcher
import raw
import urllib3
from botocore.client import Config
from launcher import KEYS, TIMEOUT_SECONDS
from suite import CHECKS

ROOT = KEYS["ASHLAR_ROOT_ACCESS_KEY"], KEYS["ASHLAR_ROOT_SECRET_KEY"]
CHECKS_AT_ONCE = 3
# boto3's default session and the addresses of nodes are not thread-safe.
SETUP = threading.Lock()
wait = functools.partial(launcher.wait, interval=0.3)


class Tenant:
    """An account's S3 client and one bucket, and the command line with its key."""

    def __init__(self, node, keys=ROOT, name=None):
        self.node, self.keys, self.name = node, keys, name
        self.s3 = self.client("s3")
        self.bucket = f"bucket-{secrets.token_hex(4)}"

    @property
    def where(self):
        return {"Bucket": self.bucket}

    def client(self, service):
        config = Config(retries={"total_max_attempts": 1}, proxies={}, signature_version="s3v4" if service == "s3" else "v4")
        credentials = {"aws_access_key_id": self.keys[0], "aws_secret_access_key": self.keys[1]}
        with SETUP:
            return boto3.client(service, "us-east-1", endpoint_url=f"http://{self.node.public}", config=config, **credentials)

    def with_bucket(self, **options):
        self.s3.create_bucket(**self.where, **options)
        return self

    def run(self, *words, input=None, stdin=None, stdout=subprocess.PIPE, stderr=subprocess.PIPE, **environment):
        environment |= {"ASHLAR_ACCESS_KEY": self.keys[0], "ASHLAR_SECRET_KEY": self.keys[1]}
        command = [launcher.ASHLAR, *words, "--endpoint", f"http://{self.node.admin}"]
        streams = {"input": input, "stdin": stdin, "stdout": stdout, "stderr": stderr}
        return subprocess.run(command, env=launcher.ENV | environment, **streams, text=True, timeout=TIMEOUT_SECONDS, check=False)

    def command(self, *words, fails=None, **environment):
        """The output of a command that succeeds, or else of one whose error contains `fails`."""
        done = self.run(*words, **environment)
        assert (done.returncode == 0) == (fails is None) and (fails or "") in done.stderr, f"{words}: {done.stdout}{done.stderr}"
        return done.stderr if done.returncode else done.stdout

    def add_markers(self, key, thousands):
        """Without the SDK's request id, by which the server takes a repeated delete for a retry."""

        def drop_id(request, **_):
            del request.headers["amz-sdk-invocation-id"]

        self.s3.meta.events.register("before-send.s3.DeleteObjects", drop_id, unique_id="drop-id")
        for _ in range(thousands):
            assert "Errors" not in self.s3.delete_objects(**self.where, Delete={"Objects": [{"Key": key}] * 1000, "Quiet": True})

    def write(self, *keys):
        for key in keys:
            self.s3.put_object(**self.where, Key=key)

    def send(self, method, path, headers=None, **options):
        site = SimpleNamespace(endpoints=[f"http://{self.node.public}"], region="us-east-1")
        return raw.send(site, method, path, headers, keys=self.keys, **options)

    def user(self, *statements):
        """A key of a new user with this policy, for the same bucket."""
        iam, name = self.client("iam"), f"user-{secrets.token_hex(4)}"
        iam.create_user(UserName=name)
        iam.put_user_policy(UserName=name, PolicyName="own", PolicyDocument=policy(*statements))
        key = iam.create_access_key(UserName=name)["AccessKey"]
        user = type(self)(self.node, (key["AccessKeyId"], key["SecretAccessKey"]))
        user.bucket = self.bucket
        return user


class SharedSite:
    """What one check gets: the shared nodes, and nodes of its own that end with it."""

    account = Tenant

    def __init__(self, shared_nodes, stack):
        self.shared_nodes, self.stack = shared_nodes, stack
        self.create_node = stack.enter_context(launcher.site())

    def new_node(self):
        with SETUP:
            return self.create_node()

    def new_account(self, shared_node):
        """A new account on the shared node with this index."""
        node, name = self.shared_nodes[shared_node].result(), f"tenant-{secrets.token_hex(4)}"
        key = json.loads(Tenant(node).command("account", "create", name, "--json"))
        return self.account(node, (key["access_key"], key["secret_key"]), name)


def started(node, settings="", **environment):
    (node.dir / "node.toml").write_text(f"dir = 'd1/node'\ndata.disks = ['d1/disk']\n{settings}")
    node.start("--config", "node.toml", **environment).ready()
    return node


def allow(action, resource="*", **more):
    return {"Effect": "Allow", "Action": action, "Resource": resource} | more


def deny(action, resource="*", **more):
    return allow(action, resource, **more) | {"Effect": "Deny"}


def policy(*statements):
    return json.dumps({"Version": "2012-10-17", "Statement": statements})


def metrics(node):
    lines = urllib3.request("GET", f"http://{node.admin}/metrics", timeout=30).data.decode().splitlines()
    return {name: float(value) for name, value in (line.rsplit(" ", 1) for line in lines if line.startswith("ashlar_"))}


def passes(site, shared_nodes, one):
    name, began = one.__name__.replace("_", " "), time.monotonic()
    try:
        with contextlib.ExitStack() as stack:
            one(site(shared_nodes, stack))
    except Exception:  # noqa: BLE001
        sys.stdout.write(f"FAIL {name}: {traceback.format_exc()}\n")
        return False
    sys.stdout.write(f"PASS {name} in {time.monotonic() - began:.1f} s\n")
    return True


def main(site, starters):
    """Runs the checks whose names contain the second argument. Each of `starters` starts a shared node, and returns it."""
    # The slowest checks are the last.
    chosen = [one for one in reversed(CHECKS) if "".join(sys.argv[2:3]) in one.__name__]
    with launcher.site() as new_node, ThreadPoolExecutor(CHECKS_AT_ONCE) as pool:
        shared = [new_node() for _ in starters]
        starting = [pool.submit(start, node) for start, node in zip(starters, shared, strict=True)]
        failed = list(pool.map(functools.partial(passes, site, starting), chosen)).count(False)
        for index, node in enumerate(shared if failed else []):
            print(f"--- shared node {index}\n{node.log()[-3000:]}")
    print(f"{len(chosen) - failed} passed, {failed} failed")
    sys.exit(1 if failed else 0)
