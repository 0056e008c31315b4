"""Runs scripts one after another against one demo, and sums their totals. Run: on_demo.py BINARY SCRIPT..."""

import json
import re
import signal
import subprocess
import sys
import time
from pathlib import Path

from launcher import Demo

STOP_SECONDS_MAX = 30


def run(script: str, demo: Demo) -> tuple[int, int]:
    """Returns the numbers of passed and failed checks. A crash counts as one failure."""
    command = [sys.executable, "-uB", str(Path(__file__).with_name(script)), str(demo.base / "printed.json")]
    began, line = time.monotonic(), ""
    with subprocess.Popen(command, env=demo.environment, stdout=subprocess.PIPE, text=True) as process:
        for line in process.stdout or []:
            print(line, end="")
    print(f"{script} took {time.monotonic() - began:.1f} s")
    totals = re.fullmatch(r"(\d+) passed, (\d+) failed\n", line)
    if totals and (totals[2] == "0") == (process.returncode == 0):
        return int(totals[1]), int(totals[2])
    print(f"FAIL {script} ended without totals that match its exit status")
    return 0, 1


def main() -> int:
    with Demo(9200) as demo:
        (demo.base / "printed.json").write_text(json.dumps(demo.facts))
        results = [run(script, demo) for script in sys.argv[2:]]
        is_clean = demo.is_running() and demo.stop(signal.SIGINT, STOP_SECONDS_MAX) == 0
    print("PASS" if is_clean else "FAIL", "Ctrl-C stops the demo cleanly")
    results.append((1, 0) if is_clean else (0, 1))
    passed, failed = map(sum, zip(*results, strict=True))
    print(f"{passed} passed, {failed} failed")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
