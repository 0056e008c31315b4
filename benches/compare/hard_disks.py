"""File systems on the hard disks that hard_disk.c models. They need root and the libfuse3 headers."""

import subprocess
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

DISK_GIB = 32


def run(*command: str | Path) -> str:
    return subprocess.check_output(command, text=True).strip()


@contextmanager
def mounted(directory: Path, mount_points: list[str]) -> Iterator[None]:
    """Put a new disk on each mount point. The images are kept in `directory`."""
    directory.mkdir(parents=True, exist_ok=True)
    model = directory / "hard_disk"
    libraries = run("pkg-config", "--cflags", "--libs", "fuse3").split()
    run("cc", "-O2", Path(__file__).with_name("hard_disk.c"), "-o", model, *libraries)
    with ExitStack() as cleanup:
        for number, mount_point in enumerate(mount_points):
            image, file = directory / f"image{number}", directory / f"model{number}"
            run("truncate", f"--size={DISK_GIB}G", image)
            # Lazy initialisation would write to the disk during the samples.
            run("mkfs.ext4", "-q", "-E", "lazy_itable_init=0,lazy_journal_init=0", image)
            file.touch()
            process = cleanup.enter_context(subprocess.Popen([model, image, file], start_new_session=True))
            cleanup.callback(process.terminate)
            while not file.stat().st_size:
                if process.poll() is not None:
                    raise RuntimeError("the disk model did not start; it needs root and /dev/fuse")
                time.sleep(0.01)
            device = run("losetup", "--direct-io=on", "--find", "--show", file)
            cleanup.callback(run, "losetup", "--detach", device)
            run("mount", "--mkdir", device, mount_point)
            cleanup.callback(run, "umount", mount_point)
        yield


def dd_mib_per_second(mount_points: list[str]) -> tuple[float, float]:
    """The total rates of sequential writes and reads, on all disks at once."""
    mib, files = 512, [Path(mount_point, "dd") for mount_point in mount_points]

    def rate(operands: list[list[str]]) -> float:
        started = time.monotonic()
        copies = [subprocess.Popen(["dd", "status=none", "bs=8M", f"count={mib // 8}", *each]) for each in operands]
        if sum(copy.wait() != 0 for copy in copies):
            raise RuntimeError("dd failed")
        return mib * len(files) / (time.monotonic() - started)

    write = rate([["if=/dev/zero", f"of={file}", "oflag=direct", "conv=fdatasync"] for file in files])
    read = rate([[f"if={file}", "of=/dev/null", "iflag=direct"] for file in files])
    for file in files:
        file.unlink()
    return write, read
