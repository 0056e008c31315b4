"""The operator test: maintenance and accidents on real processes, each sequence in its own namespaces."""

import argparse
import importlib
import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import freezer

HERE = Path(__file__).resolve().parent
CLIENTS = HERE.parent / "clients"
# When the first process of a PID namespace ends, the kernel ends the others and frees the mounts.
UNSHARE = ["unshare", "--mount", "--net", "--pid", "--kill-child", "--mount-proc"]
UNSHARE += ["--map-root-user"] if os.geteuid() else []
SEQUENCE_SECONDS_MAX = 1800


def main() -> int:
    options, names = parse_arguments()
    os.environ["PATH"] += ":/usr/sbin:/sbin"
    if obstacle := namespace_obstacle():
        print(f"SKIP the operator test needs `unshare`, `ip` and the right to create namespaces: {obstacle}")
        print(f"0 passed, 0 failed, {len(names)} skipped")
        return 0
    logs = Path(tempfile.mkdtemp(prefix="ashlar-operator-")).resolve()
    logs.chmod(0o755)
    with ThreadPoolExecutor(options.jobs) as pool:
        counts = Counter(pool.map(lambda name: run(name, logs / name, options), names))
    if not any(logs.iterdir()):
        logs.rmdir()
    print(f"{counts['PASS']} passed, {counts['FAIL']} failed, {counts['SKIP']} skipped")
    return 1 if counts["FAIL"] else 0


def parse_arguments() -> tuple[argparse.Namespace, list[str]]:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=executable)
    parser.add_argument("--from", dest="released", type=executable, help="the binary that upgrades start from")
    parser.add_argument("--seeds", type=seeds, default=[], help="random sequences, such as 1-200 or 3,17")
    parser.add_argument("--scripted", nargs="*", metavar="WORD", help="scripted sequences: the basic ones, or any with a WORD")
    parser.add_argument("--deep", action="store_true", help="the long scripted sequences")
    parser.add_argument("--part", type=part, default=slice(None), metavar="K/N", help="every Nth sequence, from the Kth")
    parser.add_argument("--jobs", type=int, default=8, help="sequences that run at once (default 8)")
    parser.add_argument("--keep", action="store_true", help="also keep the logs of sequences that pass")
    options = parser.parse_args()
    sys.path.append(str(CLIENTS))
    scripted = importlib.import_module("scripted")
    scripted.load()

    def is_chosen(name: str) -> bool:
        is_in_tier = options.deep if name in scripted.DEEP else options.scripted == []
        return is_in_tier or any(word in name for word in options.scripted or [])

    names = list(filter(is_chosen, scripted.SCRIPTS))
    names += [f"seed_{seed}" for seed in options.seeds]
    names = names[options.part]
    if not names or options.jobs < 1:
        parser.error("nothing to run: choose sequences with --seeds, --scripted or --deep, and at least one job")
    return options, names


def run(name: str, home: Path, options: argparse.Namespace) -> str:
    home.mkdir()
    command = [*UNSHARE, sys.executable, "-B", str(HERE / "sequence.py"), name, str(home)]
    command += [options.binary, options.released or options.binary]
    env, began = os.environ | {"PYTHONPATH": str(CLIENTS), "AWS_EC2_METADATA_DISABLED": "true"}, time.monotonic()
    with open(home / "steps.log", "a", encoding="utf-8") as log, freezer.running(home / "mnt") as channel:
        env[freezer.SOCKET_VARIABLE] = str(channel)
        try:
            status = subprocess.call(
                command, env=env, stdout=log, stderr=log, pass_fds=[channel], timeout=SEQUENCE_SECONDS_MAX
            )
        except subprocess.TimeoutExpired:
            status = 1
            print(f"not finished after {SEQUENCE_SECONDS_MAX} s", file=log)
    verdict = {0: "PASS", os.EX_UNAVAILABLE: "SKIP"}.get(status, "FAIL")
    *steps, reason = (home / "steps.log").read_text(encoding="utf-8").splitlines() or ["no output"]
    report = f"{verdict} {name.replace('_', ' ')} in {time.monotonic() - began:.0f} s"
    report += "\n" if verdict == "PASS" else f": {reason}\n"
    if verdict == "FAIL":
        report += "".join(f"    {step}\n" for step in steps if not step.startswith("\t"))
    if verdict == "FAIL" or options.keep:
        report += f"    logs: {home}\n"
    else:
        shutil.rmtree(home)
    print(report.replace(f"{home}/mnt/", ""), end="", flush=True)
    return verdict


def namespace_obstacle() -> str:
    try:
        done = subprocess.run([*UNSHARE, "ip", "link", "set", "lo", "up"], capture_output=True, text=True, check=False)
    except OSError as error:
        return str(error)
    return f"{done.stderr.strip()} (status {done.returncode})" if done.returncode else ""


def executable(text: str) -> Path:
    path = Path(text).resolve()
    if not shutil.which(path):
        raise argparse.ArgumentTypeError(f"{text} is not an executable file")
    return path


def part(text: str) -> slice:
    number, count = map(int, text.split("/"))
    if not 1 <= number <= count:
        raise argparse.ArgumentTypeError("K must be between 1 and N")
    return slice(number - 1, None, count)


def seeds(text: str) -> list[int]:
    spans = [part.split("-", 1) for part in text.split(",")]
    return sorted({seed for span in spans for seed in range(int(span[0]), int(span[-1]) + 1)})


if __name__ == "__main__":
    sys.exit(main())
