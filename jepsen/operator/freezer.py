"""Freezes and thaws file systems for one sequence, from a process outside its namespaces.

A process that writes to a frozen file system cannot be killed, and keeps its mounts and loop devices. This process
therefore thaws everything when the sequence ends for any reason, or stops sending requests.
"""

import contextlib
import fcntl
import os
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

FIFREEZE, FITHAW = 0xC0045877, 0xC0045878
SOCKET_VARIABLE = "OPERATOR_FREEZER_FD"
FROZEN_SECONDS_MAX = 900


@contextlib.contextmanager
def running(images: Path) -> Iterator[int]:
    """Starts the process for the disk images in a directory, and yields the socket for the sequence."""
    ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
    with theirs:
        # In its own session, it survives Ctrl-C.
        process = subprocess.Popen([sys.executable, "-B", __file__, images], stdin=theirs.fileno(), start_new_session=True)
    with process, ours:
        try:
            yield ours.fileno()
        finally:
            ours.shutdown(socket.SHUT_RDWR)


def request(action: str, directory: int) -> None:
    """Requests a "freeze" or a "thaw" of the file system with this open directory."""
    with socket.socket(fileno=os.dup(int(os.environ[SOCKET_VARIABLE]))) as channel:
        socket.send_fds(channel, [action.encode()], [directory])
        if channel.recv(16) != b"done":
            raise RuntimeError(f"the freezer ended before the {action}")


def own_loop_device(directory: int, images: Path) -> Path:
    """The loop device under an open directory. Raises an error unless its image is in `images`."""
    number = os.fstat(directory).st_dev
    device = Path(f"/sys/dev/block/{os.major(number)}:{os.minor(number)}")
    backing = device / "loop/backing_file"
    is_own = backing.exists() and Path(backing.read_text(encoding="utf-8").strip()).parent == images
    if not is_own or number == os.stat("/").st_dev:
        raise RuntimeError(f"device {device.name} is not a loop device of this test")
    return Path("/dev", device.resolve().name)


def serve(channel: socket.socket, images: Path) -> None:
    frozen: dict[Path, contextlib.ExitStack] = {}
    with contextlib.ExitStack() as cleanup:
        while True:
            channel.settimeout(FROZEN_SECONDS_MAX if frozen else None)
            action, directories, _, _ = socket.recv_fds(channel, 16, 1)
            if not action:
                return
            (directory,) = directories
            device = own_loop_device(directory, images)
            if action == b"freeze":
                fcntl.ioctl(directory, FIFREEZE)
                frozen[device] = cleanup.enter_context(contextlib.ExitStack())
                frozen[device].callback(os.close, directory)
                frozen[device].callback(fcntl.ioctl, directory, FITHAW)
            else:
                frozen.pop(device).close()
                os.close(directory)
            channel.send(b"done")


if __name__ == "__main__":
    serve(socket.socket(fileno=0), Path(sys.argv[1]))
