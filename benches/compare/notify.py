"""Compare the webhook notifications of one ashlar node and one MinIO node: loss after kill -9, latency, and the drain of a backlog."""

import argparse
import math
import random
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from http.client import HTTPException
from pathlib import Path

import harness
import machine
import pages
import receiver
import writer
from compare import log
from results import figure
from servers import ACCESS_KEY, SECRET_KEY, START_SECONDS, Ashlar, Minio, Server
from workloads import TOPOLOGIES

ASHLAR, DEFAULT, QUEUE, SYNC = "ashlar", "MinIO", "MinIO, queue_dir", "MinIO, queue_dir and sync_events"
P99_MS_MAX = 100
# Both servers get this ARN, so both send MinIO's format.
RULES = b"""<NotificationConfiguration><QueueConfiguration>
<Queue>arn:minio:sqs::hook:webhook</Queue><Event>s3:ObjectCreated:*</Event>
</QueueConfiguration></NotificationConfiguration>"""
# An event is missing if nothing has arrived for this long. MinIO retries every 3 s, and ashlar at least every 5 s.
QUIET_SECONDS = 7
# The receiver may be the limit if it uses this much of a core.
RECEIVER_BUSY = 0.8


class NotifyingMinio(Minio):
    setting = DEFAULT

    def spawn(self, node: int, arguments: list[str], environment: dict[str, str]) -> None:
        environment |= {"MINIO_NOTIFY_WEBHOOK_ENABLE_hook": "on", "MINIO_NOTIFY_WEBHOOK_ENDPOINT_hook": receiver.URL}
        if self.setting != DEFAULT:
            environment["MINIO_NOTIFY_WEBHOOK_QUEUE_DIR_hook"] = str(self.directory / "queue")
            environment["MINIO_NOTIFY_WEBHOOK_QUEUE_LIMIT_hook"] = str(10**7)
        if self.setting == SYNC:
            environment["MINIO_API_SYNC_EVENTS"] = "on"
        super().spawn(node, arguments, environment)


def start(server: Server) -> int:
    """Return the S3 port."""
    server.start()
    server.wait_until_ready()
    return server.s3_ports[0]


def put_when_ready(server: Server, key: str = "", query: str = "", body: bytes = b"") -> None:
    """A server may refuse requests for a moment after it reports that it is ready."""
    deadline = time.monotonic() + START_SECONDS
    while True:
        try:
            with writer.connect(server.s3_ports[0]) as connection:
                return writer.put(connection, key, query, body)
        except HTTPException as error:
            if time.monotonic() > deadline:
                raise server.failure(0, str(error)) from error
        time.sleep(0.1)


def check_delivery(server: Server, webhook: receiver.Receiver) -> None:
    """Fail unless a new write has an event, so that a broken setup does not count as a loss."""
    for _ in range(3):
        key = f"probe-{time.monotonic_ns()}"
        put_when_ready(server, key)
        if not webhook.missing({key}, QUIET_SECONDS):
            return
    raise server.failure(0, "no event reaches the webhook")


@contextmanager
def notifying(name: str, programs: dict[str, Path], parent: Path) -> Iterator[Server]:
    """A new server that has delivered an event. The webhook is then down."""
    with tempfile.TemporaryDirectory(dir=parent) as data:
        server: Server
        if name == ASHLAR:
            server = Ashlar(programs["ashlar"], TOPOLOGIES["one"], Path(data))
        else:
            server = NotifyingMinio(programs["minio"], TOPOLOGIES["one"], Path(data))
            server.setting = name
        try:
            with receiver.listening() as webhook:
                start(server)
                if name == ASHLAR:
                    command = [str(server.program), "target", "add", "hook", receiver.URL, f"--endpoint={server.origin}:{Ashlar.ADMIN}"]
                    subprocess.run(command, env={"ASHLAR_ACCESS_KEY": ACCESS_KEY, "ASHLAR_SECRET_KEY": SECRET_KEY}, stdout=subprocess.DEVNULL, check=True)
                put_when_ready(server)
                put_when_ready(server, query="notification=", body=RULES)
                check_delivery(server, webhook)
            machine.flush(parent)
            yield server
        finally:
            server.stop()


def kill_under_writes(server: Server, seconds: float) -> tuple[int, int]:
    """Return the number of acknowledged writes, and of those without an event."""
    with writer.writing(server.s3_ports[0], sys.maxsize) as writes:
        time.sleep(seconds)
        if writes.errors or not writes.acknowledged:
            raise server.failure(0, f"writes failed before the kill: {writes.errors}")
        server.stop()
    with receiver.listening() as webhook:
        start(server)
        missing = webhook.missing(set(writes.acknowledged), QUIET_SECONDS)
        if missing:
            check_delivery(server, webhook)
        return len(writes.acknowledged), len(missing - webhook.arrivals.keys())


def measure_loss(server: Server, arguments: argparse.Namespace) -> tuple[dict[str, str], bool]:
    # Each server is killed at the same moments.
    moments = random.Random(0)
    written, lost = zip(*(kill_under_writes(server, moments.uniform(1, 2)) for _ in range(arguments.kills)), strict=True)
    row = {"Acknowledged writes": f"{sum(written):,}", "Without an event": f"{sum(lost):,}", "In each kill": ", ".join(map(str, lost))}
    return row, not any(lost)


def percentile(values: list[float], share: float) -> float:
    return sorted(values)[math.ceil(share * len(values)) - 1]


def measure_latency(server: Server, arguments: argparse.Namespace) -> tuple[dict[str, str], bool]:
    port, rate = server.s3_ports[0], arguments.rate
    with receiver.listening() as webhook:
        webhook.missing(set(writer.write(port, rate, rate)), QUIET_SECONDS)
        writes = writer.write(port, math.ceil(rate * arguments.seconds), rate)
        missing = webhook.missing(set(writes), QUIET_SECONDS)
    starts, ends = zip(*writes.values(), strict=True)
    arrivals = [webhook.arrivals.get(key, math.inf) for key in writes]
    row, p99 = {"PUT/s": figure(len(writes) / (max(ends) - min(starts)))}, {}
    for title, earlier, later in [("PUT", starts, ends), ("Response to event", ends, arrivals), ("Request to event", starts, arrivals)]:
        delays = [1000 * (end - begin) for begin, end in zip(earlier, later, strict=True)]
        p99[title] = percentile(delays, 0.99)
        row[f"{title}, p50 / p99 ms"] = f"{percentile(delays, 0.5):,.1f} / {p99[title]:,.1f}"
    return row | {"Without an event": str(len(missing))}, not missing and p99["Response to event"] < P99_MS_MAX


def measure_drain(server: Server, arguments: argparse.Namespace) -> tuple[dict[str, str], bool]:
    keys = set(writer.write(server.s3_ports[0], arguments.backlog))
    machine.flush(server.directory)
    machine.reset_peak_memory(server.pids)
    memory_before, cpu_before = machine.peak_memory_mib(server.pids), machine.cpu_seconds(server.pids)
    with receiver.listening() as webhook:
        returned_at = time.monotonic()
        missing = webhook.missing(keys, QUIET_SECONDS)
        receiver_seconds, server_seconds = webhook.cpu_seconds(), machine.cpu_seconds(server.pids) - cpu_before
    arrivals = sorted(webhook.arrivals[key] for key in keys - missing)
    if len(arrivals) < 2:
        raise server.failure(0, "the backlog was not delivered")
    seconds = arrivals[-1] - arrivals[0]
    busy = receiver_seconds / seconds
    row = {
        "Events/s": figure((len(arrivals) - 1) / seconds),
        "First event, s": f"{arrivals[0] - returned_at:.1f}",
        "Last event, s": f"{arrivals[-1] - returned_at:.1f}",
        "Server CPU per event, ms": f"{1000 * server_seconds / len(arrivals):.2f}",
        "RSS before / peak, MiB": f"{memory_before:.0f} / {machine.peak_memory_mib(server.pids):.0f}",
        "Receiver's use of a core": f"{busy:.0%}{', which may be the limit' if busy > RECEIVER_BUSY else ''}",
        "Without an event": str(len(missing)),
    }
    return row, not missing


# MinIO keeps no backlog without queue_dir, and sync_events changes only how events enter the queue.
MEASURES = {
    "loss": ("{kills} times kill -9 under writes, with the webhook down", measure_loss, [ASHLAR, DEFAULT, QUEUE, SYNC]),
    "latency": ("Latency at {rate} PUT/s", measure_latency, [ASHLAR, DEFAULT, QUEUE, SYNC]),
    "drain": ("Backlog of {backlog:,} events", measure_drain, [ASHLAR, QUEUE]),
}


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("--measures", nargs="+", choices=list(MEASURES), default=list(MEASURES))
    add("--servers", nargs="+", choices=["ashlar", "minio"], default=["ashlar", "minio"])
    add("--kills", type=int, default=5, help="kills of each server (default: %(default)s)")
    add("--rate", type=int, default=300, help="PUT/s in the latency sample (default: %(default)s)")
    add("--seconds", type=float, default=10, help="length of the latency sample (default: %(default)s)")
    add("--backlog", type=int, default=20_000, help="events to drain (default: %(default)s)")
    harness.add_options(parser, "ashlar", "minio")
    arguments = parser.parse_args()
    if min(arguments.kills, arguments.rate, arguments.seconds, arguments.backlog - 1) <= 0:
        parser.error("--kills, --rate and --seconds must be positive, and --backlog at least 2")
    return arguments


def main() -> None:
    arguments = parse_arguments()
    programs = harness.prepare(arguments, *arguments.servers)
    print(machine.describe(arguments.dir))
    for path in programs.values():
        print(subprocess.check_output([path, "--version"], text=True).splitlines()[0])
    missed = []
    for kind in arguments.measures:
        title, measure, names = MEASURES[kind]
        rows = []
        for name in [name for name in names if ("ashlar" if name == ASHLAR else "minio") in programs]:
            log(f"{kind}: {name}")
            with notifying(name, programs, arguments.dir) as server:
                row, meets_target = measure(server, arguments)
            rows.append({"Server": name} | row)
            if name == ASHLAR and not meets_target:
                missed.append(kind)
        print(f"\n{title.format_map(vars(arguments))}\n\n{pages.table([list(rows[0]), *(list(row.values()) for row in rows)])}", flush=True)
    if missed:
        sys.exit(f"ashlar lost events, or its p99 is not below {P99_MS_MAX} ms: {', '.join(missed)}")


if __name__ == "__main__":
    main()
