"""Runs one job of xtask's pool, and ends every process that the job has started.

The job is interrupted when standard input closes, and thus when xtask ends for any reason. Its output goes to
standard error. Standard output gets the CPU seconds of all its processes.
"""

import argparse
import contextlib
import ctypes
import fcntl
import os
import select
import signal
import socket
import struct
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

CLONE_NEWUSER, CLONE_NEWNET = 0x10000000, 0x40000000
PR_SET_CHILD_SUBREAPER = 36
SIOCSIFFLAGS, IFF_UP = 0x8914, 1
# Time for an interrupted job to remove its containers and mounts.
INTERRUPT_SECONDS = 30
# Time for helpers outside the job's process group to thaw frozen file systems.
HELPER_SECONDS = 5
POLL_SECONDS = 0.1


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--isolate", action="store_true", help="run in a new network namespace")
    parser.add_argument("--timeout", type=int, required=True, metavar="SECONDS")
    parser.add_argument("command", nargs="+")
    options = parser.parse_args()
    if options.isolate:
        enter_network_namespace()
    # Orphans become children of this process, even if they have their own session.
    libc("prctl", PR_SET_CHILD_SUBREAPER, 1)
    # A shell ignores SIGINT in background commands, and the job would inherit that.
    for number in signal.SIGINT, signal.SIGTERM:
        signal.signal(number, signal.default_int_handler)
    with private_tmpdir():
        job = subprocess.Popen(options.command, stdin=subprocess.DEVNULL, stdout=sys.stderr, process_group=0)
        try:
            in_time = await_exit(job.pid, options.timeout, sys.stdin.fileno())
        finally:
            stop(job)
    if not in_time:
        print(f"FAIL {' '.join(options.command)}: interrupted, or not finished after {options.timeout} s", file=sys.stderr)
    with contextlib.suppress(BrokenPipeError):
        os.write(sys.stdout.fileno(), b"%.2f" % (os.times().children_user + os.times().children_system))
    return 0 if in_time and job.returncode == 0 else 1


def enter_network_namespace() -> None:
    """Without root, this takes a user namespace. The job keeps its user ID there, and has no capabilities."""
    user, group = os.geteuid(), os.getegid()
    libc("unshare", CLONE_NEWNET | (CLONE_NEWUSER if user else 0))
    if user:
        for name, text in ("setgroups", "deny"), ("uid_map", f"{user} {user} 1"), ("gid_map", f"{group} {group} 1"):
            Path("/proc/self", name).write_text(text, encoding="ascii")
    with socket.socket() as control:
        fcntl.ioctl(control, SIOCSIFFLAGS, struct.pack("16sH22x", b"lo", IFF_UP))


@contextlib.contextmanager
def private_tmpdir() -> Iterator[None]:
    """Commands find the newest demo through a file in TMPDIR. The directory stays if the job leaves logs in it."""
    directory = os.environ["TMPDIR"] = tempfile.mkdtemp(prefix="e2e-")
    # Some servers run as another user.
    os.chmod(directory, 0o1777)
    try:
        yield
    finally:
        with contextlib.suppress(OSError):
            os.rmdir(directory)


def await_exit(job: int, seconds: int, *cancel: int) -> bool:
    """Reaps orphans while it waits. The job stays a zombie, so that the ID of its group cannot be reused."""
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        while exited := os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT):
            if exited.si_pid == job:
                return True
            os.waitpid(exited.si_pid, 0)
        if select.select(cancel, [], [], POLL_SECONDS)[0]:
            break
    return False


def stop(job: subprocess.Popen[bytes]) -> None:
    os.killpg(job.pid, signal.SIGINT)
    await_exit(job.pid, INTERRUPT_SECONDS)
    os.killpg(job.pid, signal.SIGKILL)
    job.wait()
    deadline = time.monotonic() + HELPER_SECONDS
    with contextlib.suppress(ChildProcessError):
        while True:
            if os.waitpid(-1, os.WNOHANG)[0]:
                continue
            if time.monotonic() > deadline:
                kill_children()
            time.sleep(POLL_SECONDS)


def kill_children() -> None:
    for pid in filter(str.isdigit, os.listdir("/proc")):
        with contextlib.suppress(OSError):
            if b"\nPPid:\t%d\n" % os.getpid() in Path("/proc", pid, "status").read_bytes():
                os.kill(int(pid), signal.SIGKILL)


def libc(function: str, *arguments: int) -> None:
    if ctypes.CDLL(None, use_errno=True)[function](*map(ctypes.c_ulong, arguments)):
        sys.exit(f"{function}: {os.strerror(ctypes.get_errno())}")


if __name__ == "__main__":
    sys.exit(main())
