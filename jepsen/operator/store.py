"""A store as its operator handles it: start nodes, run commands and follow their advice."""

import contextlib
import json
import re
import signal
import subprocess
import time
from collections import Counter
from collections.abc import Callable, Iterable
from pathlib import Path
from random import Random
from typing import Any, TypeVar

from machines import ENV, TIMEOUT_SECONDS, Disk, Node
from model import Model, Unavailable
from traffic import Traffic

T = TypeVar("T")
# A supervisor gives up after this many exits in a row.
EXITS_MAX = 3
# A recovery may lose the writes of this period, unless it reports otherwise.
LOSS_SECONDS_MAX = 10


class Refused(Exception):
    """A command declined a change for which the cluster is too small."""


class Store:
    def __init__(self, home: Path, binary: Path, released: Path) -> None:
        self.home, self.binary, self.released = home, binary, released
        self.random = Random(0)
        self.model = Model()
        self.traffic = Traffic(self.gateway)
        self.disk_kind = Disk
        self.nodes: list[Node] = []
        self.nodes_made = 0
        self.cluster = ""
        # The disk tolerance at deployment and with a second node, keyed by the disks per node.
        self.full_tolerance: Counter[tuple[int, ...]] = Counter()
        self.exits: Counter[Node] = Counter()
        self.recoveries = 0
        self.restores = 0
        # The commands that the last recovery asked for, to run once the nodes are ready.
        self.next_steps: list[str] = []
        # The advised commands to skip, because they would release data that a later step needs.
        self.postponed: list[str] = []
        # Whether starts and commands may be killed midway.
        self.kills = False

    @property
    def disks(self) -> list[Disk]:
        return [disk for node in self.nodes for disk in node.disks]

    def new_node(self, disks: int, binary: Path, user: int = 0) -> Node:
        self.nodes_made += 1
        node = Node(self.nodes_made, self.home, binary, user)
        node.disk_kind = self.disk_kind
        if self.nodes:
            node.keys = self.nodes[0].keys
        node.disks = [node.new_disk() for _ in range(disks)]
        self.nodes.append(node)
        return node

    def gateway(self) -> Node:
        """Any running node. The choice depends on timing, so it must not consume the seeded generator."""
        running = [node for node in self.nodes if node.is_running()]
        if not running:
            raise Unavailable("no node is running")
        return Random().choice([node for node in running if has_sound_disk(node)] or running)

    def start(self) -> None:
        """Starts the stopped nodes, except those without disks, which would look like new ones."""
        for node in self.nodes:
            if node.is_running() or all(disk.fault in ("wiped", "unmounted", "failed") for disk in node.disks):
                continue
            note(f"start {node} on {node.disks}")
            self.exits[node] = 0
            node.start(self.nodes)
            if (delay := self.kill_delay()) is not None:
                time.sleep(delay)
                self.stop([node])
                node.start(self.nodes)

    def stop(self, nodes: Iterable[Node], how: signal.Signals = signal.SIGKILL) -> None:
        for node in nodes:
            if node.process:
                note(f"{how.name} to {node}")
                node.stop(how)

    def supervise(self) -> None:
        """Restarts nodes that have exited, and recovers if one asks for it. A node with a sound disk must come up."""
        for node in self.nodes:
            if not node.process or node.is_running():
                continue
            node.stop()
            self.exits[node] += 1
            note(f"{node} exited: {last_words(node)}")
            if not has_sound_disk(node):
                continue
            assert self.exits[node] < EXITS_MAX, f"{node} does not start: {last_words(node)}"
            if "ashlar recover" in last_words(node):
                exits = self.exits[node]
                self.recover()
                self.exits[node] = exits
            else:
                node.start(self.nodes)

    def recover(self, *options: str) -> str:
        self.stop(self.nodes, signal.SIGTERM)
        words = ["recover", *(str(disk.path) for disk in self.disks), "--yes", *options]
        note("ashlar " + " ".join(words))
        if (delay := self.kill_delay()) is not None:
            self.interrupt(words, delay)
        try:
            output = self.run(*words)
        except Unavailable as refusal:
            if not (flags := " ".join(re.findall(r"--without node-\d+", str(refusal)))):
                raise
            note(f"repeat the command with {flags}")
            output = self.run(*words, *flags.split())
        detail(output)
        self.next_steps = re.findall("ashlar (cluster confirm-restore|(?:backup|cluster snapshot) release[^`]*)", output)
        self.recoveries += 1
        if "--from-generation" in output and "No acknowledged write is lost" not in output:
            self.traffic.allow_rollback(self.traffic.last_write() - LOSS_SECONDS_MAX)
        self.start()
        return output

    def until(self, goal: str, attempt: Callable[[], T]) -> T:
        """Repeats `attempt` while it raises `Unavailable`."""
        deadline, pause, reason = time.monotonic() + TIMEOUT_SECONDS, 0.1, ""
        while True:
            self.traffic.raise_findings()
            self.supervise()
            try:
                return attempt()
            except Unavailable as error:
                if reason != str(error):
                    reason = str(error)
                    detail(f"waiting for {goal}: {reason}")
            assert time.monotonic() < deadline, f"timed out waiting for {goal}: {reason}"
            time.sleep(pause)
            pause = min(pause * 1.4, 3)

    def status(self) -> Any:
        status = json.loads(self.run("status", "--json", node=self.gateway()))
        (self.home / "status.json").write_text(json.dumps(status, indent=1), encoding="utf-8")
        # The ID is zero until the node has fetched the cluster map.
        if int(status["cluster"], 16):
            self.cluster = self.cluster or status["cluster"]
            assert status["cluster"] == self.cluster, f"a new cluster, {status['cluster']}, reports {status['health']}"
        return status

    def command(self, *words: str, removes: str = "", node: Node | None = None) -> str:
        """Runs a command until it succeeds or `status` no longer lists the disk or node `removes`."""

        def attempt() -> str:
            try:
                return self.run(*words, node=node or self.gateway())
            except Unavailable as error:
                if re.search("refused: .*add (disks|a node|nodes|another)", str(error)):
                    raise Refused(str(error)) from None
                if removes and f'"{removes}"' not in json.dumps(self.status()):
                    return ""
                raise

        note("ashlar " + " ".join(words))
        if (delay := self.kill_delay()) is not None:
            self.interrupt(words, delay, node or self.gateway())
            self.stop([self.random.choice(self.nodes)])
            self.start()
        output = self.until("the command", attempt)
        detail(output)
        return output

    def run(self, *words: str, node: Node | None = None, timeout: float = TIMEOUT_SECONDS) -> str:
        """Runs `ashlar` once, against the admin port of `node` if there is one."""
        binary, env = self.binary, dict(ENV)
        if node:
            binary, env["ASHLAR_ADMIN_ENDPOINT"] = node.binary, f"http://{node.ip}:7401"
            env |= {"ASHLAR_ACCESS_KEY": node.keys.access_key, "ASHLAR_SECRET_KEY": node.keys.secret_key}
        done = subprocess.run([binary, *words], env=env, capture_output=True, text=True, timeout=timeout, check=False)
        assert "panicked at" not in done.stderr, done.stderr
        if done.returncode != 0:
            raise Unavailable(f"ashlar {words[0]}: {done.stdout}{done.stderr}".strip())
        return done.stdout

    def interrupt(self, words: Iterable[str], delay: float, node: Node | None = None) -> None:
        note(f"kill the command after {delay:.2f} s, then repeat it")
        with contextlib.suppress(subprocess.TimeoutExpired, Unavailable):
            self.run(*words, node=node, timeout=delay)

    def kill_delay(self) -> float | None:
        """From 20 ms to 2 s, evenly on a logarithmic scale."""
        return 0.02 * 100 ** self.random.random() if self.kills and self.random.random() < 0.6 else None


def has_sound_disk(node: Node) -> bool:
    return any(disk.fault is None for disk in node.disks)


def last_words(node: Node) -> str:
    """The output after the last log line, which is the reason for an exit."""
    return re.split(r"(?m)^\d{4}-\d\d-\d\dT.*\n", node.output())[-1].strip() or node.output()[-600:]


def note(action: str) -> None:
    """Records an action for the report of a failure."""
    print(time.strftime("%H:%M:%S", time.gmtime()), action, flush=True)


def detail(text: str) -> None:
    """Records text for the log only."""
    for line in text.splitlines():
        print("\t" + time.strftime("%H:%M:%S", time.gmtime()), line, flush=True)
