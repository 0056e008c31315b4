"""A demo for one suite, which may then stop nodes and remove disks."""

import contextlib
import os
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator


@contextlib.contextmanager
def running(binary: str, port: int) -> Iterator[str]:
    """Yields the path of the demo's `demo.json`."""
    with tempfile.TemporaryDirectory(prefix="ashlar-suite-") as directory:
        command = [binary, "demo", "--processes", "--json", "--port", str(port), "--dir", f"{directory}/demo"]
        with subprocess.Popen(command, stdout=subprocess.PIPE, env=os.environ | {"TMPDIR": directory}) as demo:
            try:
                if demo.stdout is None or not demo.stdout.readline():
                    raise RuntimeError("the demo did not start")
                yield f"{directory}/demo/demo.json"
            finally:
                demo.terminate()


def until(condition: Callable[[], object], seconds: int = 180) -> None:
    """Waits for a background job."""
    deadline = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError(f"the condition is still false after {seconds} s")
        time.sleep(0.5)
