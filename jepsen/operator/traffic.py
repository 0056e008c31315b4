"""Clients that read, write and delete in their own bucket while the operator works.

They accept errors but no wrong answer. Once the store is repaired, every write that it acknowledged must read.
"""

import contextlib
import itertools
import threading
import time
from collections.abc import Callable, Iterator
from random import Random

from machines import Node
from model import SIZES, Model, Name, Register, Unavailable, request

BUCKET = "traffic"
CLIENTS = 2
REUSED_KEYS = 4
PAUSE_SECONDS = 0.5
# One write in this many goes to a key that is never overwritten.
NEW_KEY_EVERY = 5
# The model lists only one page.
OBJECTS_MAX = 900


class Traffic:
    def __init__(self, gateway: Callable[[], Node]) -> None:
        self.gateway = gateway
        self.model = Model([BUCKET])
        self.locks: list[threading.RLock] = []
        # The end of each attempt, with the values that its object could have had until then.
        self.history: list[tuple[float, Name, set[str]]] = []
        self.acknowledged: list[float] = []
        self.findings: list[Exception] = []

    def start(self) -> None:
        request(self.gateway(), "PUT", f"/{BUCKET}", (200, 409))
        for client in range(CLIENTS):
            self.locks.append(threading.RLock())
            threading.Thread(target=self.run, args=[client], daemon=True).start()

    def run(self, client: int) -> None:
        random = Random(client)
        for count in itertools.count(REUSED_KEYS):
            is_new = count % NEW_KEY_EVERY == 0 and len(self.model.objects) < OBJECTS_MAX
            key = count if is_new else random.randrange(REUSED_KEYS)
            body = random.randbytes(random.choice(SIZES)) if random.random() < 0.85 else None
            try:
                with self.locks[client]:
                    self.read_and_change(Name(BUCKET, f"c{client}-{key}"), body)
            except Exception as finding:  # noqa: BLE001
                self.findings.append(finding)
                return
            time.sleep(PAUSE_SECONDS)

    def read_and_change(self, name: Name, body: bytes | None) -> None:
        """An unreadable object is left alone, because overwriting it would hide its loss."""
        register = self.model.objects.setdefault(name, Register())
        before = {register.value, *register.unknown}
        with contextlib.suppress(Unavailable):
            self.model.verify_object(self.gateway(), name)
            self.model.change(self.gateway(), name, body)
            self.acknowledged.append(time.monotonic())
        self.history.append((time.monotonic(), name, before))

    @contextlib.contextmanager
    def paused(self) -> Iterator[None]:
        with contextlib.ExitStack() as held:
            for lock in self.locks:
                held.enter_context(lock)
            yield

    def allow_rollback(self, since: float) -> None:
        """Each object may return to any value that it has had since that time."""
        with self.paused():
            for ended, name, values in self.history:
                if ended >= since:
                    unknown = self.model.objects[name].unknown
                    unknown.extend(values.difference(unknown))

    def last_write(self) -> float:
        return max(self.acknowledged, default=0)

    def verify(self, done: set[Name | str]) -> None:
        if self.locks:
            with self.paused():
                self.model.verify(self.gateway(), done)
            if not self.acknowledged:
                raise Unavailable("the clients have not written anything")
        self.raise_findings()

    def raise_findings(self) -> None:
        if self.findings:
            raise self.findings[0]
