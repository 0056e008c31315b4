"""The objects that the store must hold, and the S3 requests that change and check them.

A wrong answer fails an assertion at once. An error raises `Unavailable`, and the caller decides whether to accept it.
"""

import base64
import hashlib
import re
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from http.client import HTTPException
from random import Random
from types import SimpleNamespace
from typing import Any, NamedTuple

import raw
from machines import Keys, Node

INLINE, REPLICATED, ERASURE_CODED = SIZES = 100, 20_000, 300_000
# The headers that each bucket's objects are written with, and must be returned with.
BUCKETS: dict[str, dict[str, str]] = {
    "inline": {},
    "plain": {},
    "encrypted": {"x-amz-server-side-encryption": "AES256"},
    "versioned": {},
    "locked": {"x-amz-object-lock-mode": "COMPLIANCE"},
}
KEYS_PER_BUCKET = 6
VERSIONING = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
ABSENT = "no object"


class Unavailable(Exception):
    """A request or command failed, or a condition does not hold yet."""


class UnknownOutcome(Unavailable):
    """The request may take effect, now or later."""


class Name(NamedTuple):
    bucket: str
    key: str
    version: str = ""

    def __str__(self) -> str:
        return f"/{self.bucket}/{self.key}" + (f"?versionId={self.version}" if self.version else "")


@dataclass
class Register:
    """The last value that was acknowledged or read, and the values of writes with an unknown outcome."""

    value: str = ABSENT
    unknown: list[str] = field(default_factory=list)

    def observe(self, name: Name, seen: str) -> None:
        if seen != self.value:
            finding = "false 404" if seen == ABSENT else "stale or wrong bytes"
            assert seen in self.unknown, f"{finding}: {name} returned {seen} instead of {self.value}"
            self.unknown.remove(seen)
            self.value = seen


class Model:
    def __init__(self, buckets: Iterable[str] = BUCKETS) -> None:
        self.buckets = list(buckets)
        self.objects: dict[Name, Register] = {}

    def create_buckets(self, node: Node) -> None:
        for bucket in BUCKETS:
            headers = {"x-amz-bucket-object-lock-enabled": "true"} if bucket == "locked" else {}
            request(node, "PUT", f"/{bucket}", (200, 409), headers)
        request(node, "PUT", "/versioned?versioning", (200,), body=VERSIONING)

    def write(self, node: Node, seed: float, may_be_lost: bool = False) -> None:
        """Creates or overwrites objects of every kind, and deletes one."""
        random = Random(seed)
        sizes = [("inline", INLINE), ("plain", REPLICATED), ("plain", ERASURE_CODED)]
        sizes += [(bucket, random.choice(SIZES)) for bucket in ("encrypted", "versioned", "locked")]
        changes = [(bucket, random.randbytes(size)) for bucket, size in sizes]
        for bucket, body in [(random.choice(list(BUCKETS)), None), *changes]:
            self.change(node, Name(bucket, f"k{random.randrange(KEYS_PER_BUCKET)}"), body, may_be_lost)

    def change(self, node: Node, name: Name, body: bytes | None, may_be_lost: bool = False) -> None:
        register = self.objects.setdefault(name, Register())
        value = ABSENT if body is None else digest(body)
        try:
            answer = request(node, "DELETE", str(name), (204,)) if body is None else put(node, name, body)
        except UnknownOutcome:
            register.unknown.append(value)
            raise
        registers = [register]
        if body is not None and name.bucket in ("versioned", "locked"):
            version = name._replace(version=answer.headers["x-amz-version-id"])
            assert version not in self.objects, f"the version ID of {version} was used twice"
            registers.append(self.objects.setdefault(version, Register()))
        for register in registers:
            if may_be_lost:
                register.unknown.append(value)
            else:
                register.value = value

    def verify(self, node: Node, done: set[Name | str]) -> None:
        """Checks the objects and buckets that are not `done`, and adds those that pass."""

        def verify_one(name: Name | str) -> None:
            if isinstance(name, Name):
                self.verify_object(node, name)
            else:
                self.verify_listing(node, name)
            done.add(name)

        names: list[Name | str] = [*self.objects, *self.buckets]
        # The reads overlap, because each error can take seconds.
        with ThreadPoolExecutor(16) as pool:
            checks = [pool.submit(verify_one, name) for name in names if name not in done]
        errors = [error for check in checks if (error := check.exception())]
        for error in errors:
            if not isinstance(error, Unavailable):
                raise error
        if errors:
            raise Unavailable(f"{len(errors)} of {len(names)} reads failed, such as {errors[0]}")

    def verify_object(self, node: Node, name: Name) -> None:
        answer = request(node, "GET", str(name), (200, 404))
        self.objects[name].observe(name, digest(answer.body) if answer.status == 200 else ABSENT)
        if answer.status == 200:
            headers = BUCKETS.get(name.bucket, {})
            assert headers.items() <= answer.headers.items(), f"{name} lost {headers}"
            if name.bucket == "locked" and name.version:
                assert request(node, "DELETE", str(name), (204, 403)).status == 403, f"{name} could be deleted"

    def verify_listing(self, node: Node, bucket: str) -> None:
        current = {name.key: one for name, one in self.objects.items() if name.bucket == bucket and not name.version}
        uncertain = {key for key, one in current.items() if one.unknown}
        expected = {key for key, one in current.items() if one.value != ABSENT}
        answer = request(node, "GET", f"/{bucket}?list-type=2", (200, 404))
        assert answer.status == 200, f"false 404: bucket {bucket}"
        listed = set(re.findall("<Key>(.*?)</Key>", answer.body.decode()))
        assert listed ^ expected <= uncertain, f"{bucket} lists {sorted(listed)} instead of {sorted(expected)}"


def put(node: Node, name: Name, body: bytes) -> Any:
    headers = dict(BUCKETS.get(name.bucket, {}))
    if name.bucket == "locked":
        headers["x-amz-object-lock-retain-until-date"] = "2100-01-01T00:00:00Z"
    return request(node, "PUT", str(name), (200,), headers, body)


def request(
    node: Node,
    method: str,
    path: str,
    expected: tuple[int, ...],
    headers: dict[str, str] | None = None,
    body: bytes = b"",
    keys: Keys | None = None,
) -> Any:
    target = SimpleNamespace(endpoints=[f"http://{node.ip}:9000"], region="us-east-1")
    checksum = {"content-md5": digest(body)} if body else {}
    try:
        answer = raw.send(target, method, path, (headers or {}) | checksum, body, keys=keys or node.keys)
    except ConnectionRefusedError as error:
        raise Unavailable(f"{node} refuses connections") from error
    except (OSError, HTTPException) as error:
        raise UnknownOutcome(f"{method} {path} on {node}: {error!r}") from error
    if answer.status not in expected:
        kind = UnknownOutcome if answer.status in (500, 504) else Unavailable
        raise kind(f"{method} {path} on {node}: {answer.status} {answer.body[:300]!r}")
    return answer


def digest(body: bytes) -> str:
    return base64.b64encode(hashlib.md5(body).digest()).decode()
