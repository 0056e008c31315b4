"""The options and the preparation that the single-purpose benchmarks share."""

import argparse
import signal
import statistics
from pathlib import Path

import machine
import pages
from compare import find_program

BUILT = ("ashlar", "ashlar-load")


def add_options(parser: argparse.ArgumentParser, *programs: str) -> None:
    """Add an option for the path of each program, and --dir."""
    for name in programs:
        if name in BUILT:
            parser.add_argument(f"--{name}", dest=name, metavar="PATH", help="prebuilt program (default: build a release)")
        else:
            parser.add_argument(f"--{name}", default=name, metavar="PATH", help="program (default: search PATH)")
    parser.add_argument("--dir", type=lambda text: Path(text).resolve(), default=pages.ROOT / "target/bench", help="directory for data")


def prepare(arguments: argparse.Namespace, *programs: str) -> dict[str, Path]:
    """Find or build the programs, create the directory, and enter a new network namespace."""
    # Stop the servers and delete their data on SIGTERM too.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    paths = {name: find_program(name, getattr(arguments, name)) for name in programs}
    arguments.dir.mkdir(parents=True, exist_ok=True)
    machine.isolate_network()
    return paths


def spread(values: list[float]) -> str:
    return f"{statistics.median(values):.2f} ({min(values):.2f} to {max(values):.2f})"
