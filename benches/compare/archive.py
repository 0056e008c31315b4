"""Measure PUT throughput with the metadata archive on and off, on new clusters in alternating order."""

import argparse
import json
import statistics
import tempfile
from pathlib import Path

import harness
from compare import run_server
from measure import Bench
from servers import Ashlar
from workloads import ROWS, TOPOLOGIES


class Configured(Ashlar):
    """Takes its directories from a configuration file, which also sets meta.archive."""

    archive = True

    def spawn(self, node: int, arguments: list[str], environment: dict[str, str]) -> None:
        disks, config = self.disks(node), self.directory / f"node{node}.toml"
        settings = {"dir": f"{self.directory}/node{node}", "data.disks": disks, "meta.archive": self.archive}
        config.write_text("".join(f"{key} = {json.dumps(value)}\n" for key, value in settings.items()))
        super().spawn(node, [*(word for word in arguments if word not in disks), f"--config={config}"], environment)


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("--rows", nargs="+", choices=[row.name for row in ROWS if row.mode == "put"], default=["put-4k", "put-64k"])
    add("--topology", choices=["one", "six"], default="one")
    add("--rounds", type=int, default=5)
    add("--seconds", type=float, default=8, help="length of a sample; the archive writes every three seconds")
    harness.add_options(parser, "ashlar", "ashlar-load")
    return parser.parse_args()


def main() -> None:
    arguments = parse_arguments()
    program, load = harness.prepare(arguments, "ashlar", "ashlar-load").values()

    def rate(row: str, archive: bool) -> float:
        with tempfile.TemporaryDirectory(dir=arguments.dir) as data:
            server = Configured(program, TOPOLOGIES[arguments.topology], Path(data))
            server.archive = archive
            [sample] = run_server(Bench(load, arguments.seconds, arguments.topology, server), [each for each in ROWS if each.name == row])
            if sample.errors or any(server.directory.glob("**/archive/range-*/*.log")) != archive:
                raise server.failure(0, "requests failed, or meta.archive had no effect")
            return sample.rate

    for row in arguments.rows:
        ratios = []
        for number in range(arguments.rounds):
            rates = {archive: rate(row, archive) for archive in [number % 2 == 0, number % 2 == 1]}
            ratios.append(rates[True] / rates[False])
        print(f"{row}: on/off {statistics.median(ratios):.3f} ({min(ratios):.3f} to {max(ratios):.3f})")


if __name__ == "__main__":
    main()
