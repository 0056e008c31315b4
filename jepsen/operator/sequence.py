"""Runs one sequence inside the namespaces that operate.py made: sequence.py NAME HOME BINARY RELEASED."""

import contextlib
import os
import subprocess
import sys
import traceback
from pathlib import Path
from unittest import SkipTest

import scripted
import seeded
import seeded_incidents
from machines import mount
from model import Unavailable
from store import Store, detail


def main() -> int:
    if os.getpid() != 1:
        sys.exit("this script mounts file systems and must not run on its own: use operate.py")
    name, home, binary, released = sys.argv[1], *map(Path, sys.argv[2:])
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    (home / "mnt").mkdir()
    mount("-t", "tmpfs", "-o", "mode=755", "machine", home / "mnt")
    store = Store(home, install(binary, home / "mnt/ashlar"), install(released, home / "mnt/ashlar-released"))
    scripted.load()
    os.chdir(home)
    try:
        if name in scripted.SCRIPTS:
            scripted.SCRIPTS[name](store)
        elif (seed := int(name.removeprefix("seed_"))) < seeded_incidents.FIRST_SEED:
            seeded.run(store, seed)
        else:
            seeded_incidents.run(store, seed)
        store.traffic.raise_findings()
        detail(f"the clients made {len(store.traffic.acknowledged)} changes during the steps")
        for log in home.glob("n*.log"):
            assert b"panicked at" not in log.read_bytes(), f"{log.name} has a panic"
    except SkipTest as reason:
        print(reason)
        return os.EX_UNAVAILABLE
    except Exception as error:  # noqa: BLE001
        detail(traceback.format_exc())
        save_evidence(store)
        print(" ".join(str(error).split()) or repr(error))
        return 1
    finally:
        for node in store.nodes:
            node.stop()
    return 0


def install(binary: Path, place: Path) -> Path:
    """Makes the binary reachable for any user, and keeps it if a build replaces the original."""
    place.touch()
    mount("--bind", binary, place)
    return place


def save_evidence(store: Store) -> None:
    """The disks vanish with the namespace."""
    with open(store.home / "files.txt", "wb") as listing:
        command = ["find", *(str(disk.path) for disk in store.disks), "-type", "f", "-printf", r"%p %s %u %TT\n"]
        subprocess.run(command, stdout=listing, stderr=listing, check=False)
    with contextlib.suppress(Unavailable, AssertionError, subprocess.TimeoutExpired):
        store.status()


if __name__ == "__main__":
    sys.exit(main())
