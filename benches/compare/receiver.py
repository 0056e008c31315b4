"""A webhook in its own process. It parses as little as it can, so that it does not limit the sender."""

import multiprocessing
import re
import select
import socket
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from multiprocessing.connection import Connection

import machine

ADDRESS, PORT = "127.0.0.1", 7300
URL = f"http://{ADDRESS}:{PORT}/events"
LENGTH = re.compile(rb"\r\ncontent-length: *(\d+)", re.IGNORECASE)
KEY = re.compile(rb'"key":"([^"]*)"')
RESPONSE = b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n"


class Receiver:
    def __init__(self, pid: int, control: Connection) -> None:
        self.pid, self.control = pid, control
        # The time of the first event for each key, on the monotonic clock.
        self.arrivals: dict[str, float] = {}

    def cpu_seconds(self) -> float:
        return machine.cpu_seconds([self.pid])

    def missing(self, keys: set[str], quiet_seconds: float) -> set[str]:
        """Wait for an event for each key, or until no new one has arrived for so long."""
        missing, progress_at = keys - self.arrivals.keys(), time.monotonic()
        while missing and time.monotonic() < progress_at + quiet_seconds:
            time.sleep(0.1)
            self.control.send(None)
            for key, arrived_at in self.control.recv():
                if key not in self.arrivals:
                    self.arrivals[key], progress_at = arrived_at, time.monotonic()
                    missing.discard(key)
        return missing


@contextmanager
def listening() -> Iterator[Receiver]:
    """Outside of this context, connections to the webhook are refused."""
    ours, theirs = multiprocessing.Pipe()
    with socket.create_server((ADDRESS, PORT), backlog=4096) as listener, theirs:
        process = multiprocessing.get_context("fork").Process(target=serve, args=(listener, theirs))
        process.start()
    try:
        assert process.pid is not None
        yield Receiver(process.pid, ours)
    finally:
        process.kill()
        process.join()
        ours.close()


def serve(listener: socket.socket, control: Connection) -> None:
    """Answer requests, and send the new arrivals whenever `control` asks."""
    poll = select.epoll()
    poll.register(listener, select.EPOLLIN)
    poll.register(control, select.EPOLLIN)
    connections: dict[int, tuple[socket.socket, bytearray]] = {}
    arrivals: list[tuple[str, float]] = []
    while True:
        for descriptor, _ in poll.poll():
            if descriptor in connections:
                if not receive(*connections[descriptor], arrivals):
                    connections.pop(descriptor)[0].close()
            elif descriptor == listener.fileno():
                connection = listener.accept()[0]
                connections[connection.fileno()] = connection, bytearray()
                poll.register(connection, select.EPOLLIN)
            else:
                control.recv()
                control.send(arrivals)
                arrivals.clear()


def receive(connection: socket.socket, buffer: bytearray, arrivals: list[tuple[str, float]]) -> bool:
    """Answer the request if it is complete. Return whether the connection is still open."""
    with suppress(ConnectionError):
        data = connection.recv(2**16)
        buffer += data
        if (head := buffer.find(b"\r\n\r\n")) >= 0:
            length = LENGTH.search(buffer, 0, head)
            if len(buffer) >= head + 4 + (int(length[1]) if length else 0):
                arrivals += [(key.decode(), time.monotonic()) for key in KEY.findall(buffer, head)]
                buffer.clear()
                connection.sendall(RESPONSE)
        return bool(data)
    return False
