"""An S3 client that reports when each write started and was acknowledged, which ashlar-load does not."""

import hashlib
import hmac
import itertools
import threading
import time
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from http.client import HTTPConnection, HTTPException

from machine import ADDRESS
from servers import ACCESS_KEY, SECRET_KEY

BUCKET = "events"
CLIENTS = 16
BODY = bytes(4096)
SIGNED_HEADERS = "host;x-amz-content-sha256;x-amz-date"


@dataclass
class Writes:
    # The times of the request and of its response, on the monotonic clock.
    acknowledged: dict[str, tuple[float, float]] = field(default_factory=dict)
    # The key of the last of them.
    latest: str = ""
    # Each error ends one client.
    errors: list[Exception] = field(default_factory=list)
    clients: list[Future[None]] = field(default_factory=list)

    def wait(self) -> None:
        for client in self.clients:
            client.result()
        if self.errors:
            raise RuntimeError(f"a write failed: {self.errors[0]}")


def connect(port: int) -> "closing[HTTPConnection]":
    return closing(HTTPConnection(ADDRESS, port, timeout=60))


def request(connection: HTTPConnection, method: str, key: str = "", query: str = "", body: bytes = b"", bucket: str = BUCKET) -> tuple[int, bytes]:
    """Send a signed request, and return the status and the body. The key must need no escaping, and the query must be canonical."""
    path, now = f"/{bucket}/{key}".rstrip("/"), time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
    scope, digest = f"{now[:8]}/us-east-1/s3/aws4_request", hashlib.sha256(body).hexdigest()
    headers = dict(zip(SIGNED_HEADERS.split(";"), [f"{connection.host}:{connection.port}", digest, now], strict=True))
    canonical = "\n".join([method, path, query, *map(":".join, headers.items()), "", SIGNED_HEADERS, digest])
    signature = f"AWS4{SECRET_KEY}".encode()
    for text in [*scope.split("/"), f"AWS4-HMAC-SHA256\n{now}\n{scope}\n{hashlib.sha256(canonical.encode()).hexdigest()}"]:
        signature = hmac.digest(signature, text.encode(), "sha256")
    headers["authorization"] = f"AWS4-HMAC-SHA256 Credential={ACCESS_KEY}/{scope}, SignedHeaders={SIGNED_HEADERS}, Signature={signature.hex()}"
    connection.request(method, f"{path}?{query}".rstrip("?"), body, headers)
    response = connection.getresponse()
    return response.status, response.read()


def put(connection: HTTPConnection, key: str = "", query: str = "", body: bytes = b"") -> None:
    status, answer = request(connection, "PUT", key, query, body)
    if status != 200:
        raise HTTPException(f"PUT /{BUCKET}/{key}: {status} {answer!r}")


@contextmanager
def writing(port: int, count: int, rate: float = float("inf"), clients: int = CLIENTS) -> Iterator[Writes]:
    """Write new objects in the background, at most `rate` per second, until `count` or the end of the context."""
    writes, numbers, stopped, began = Writes(), itertools.count(), threading.Event(), time.monotonic()
    prefix = time.monotonic_ns()

    def client() -> None:
        with connect(port) as connection:
            while (number := next(numbers)) < count and not stopped.wait(began + number / rate - time.monotonic()):
                key, started = f"{prefix}-{number}", time.monotonic()
                try:
                    put(connection, key, body=BODY)
                except (OSError, HTTPException) as error:
                    writes.errors.append(error)
                    return
                writes.acknowledged[key] = started, time.monotonic()
                writes.latest = key

    with ThreadPoolExecutor(clients) as pool:
        try:
            writes.clients = [pool.submit(client) for _ in range(clients)]
            yield writes
        finally:
            stopped.set()


def write(port: int, count: int, rate: float = float("inf")) -> dict[str, tuple[float, float]]:
    """Like `writing`, but waits, and fails if a write does."""
    with writing(port, count, rate) as writes:
        writes.wait()
    return writes.acknowledged
