"""Disks with ext4 on a loop device, which can return I/O errors or hang under a running node."""

import contextlib
import fcntl
import os
import shutil
import struct
import subprocess
from collections.abc import Iterator
from unittest import SkipTest

import freezer
from machines import Disk, mount

IMAGE_BYTES = 1 << 30
SHUTDOWN, NO_LOG_FLUSH = 0x8004587D, 2


class LoopDisk(Disk):
    def create(self) -> None:
        """The kernel detaches a device from `mount -o loop` when its last user ends."""
        if not shutil.which("mkfs.ext4") or not os.access("/dev/loop-control", os.W_OK):
            raise SkipTest("needs root, loop devices and mkfs.ext4")
        image = self.device.with_name(self.device.name + ".img")
        image.touch(exist_ok=False)
        os.truncate(image, IMAGE_BYTES)
        subprocess.run(["mkfs.ext4", "-q", "-m0", f"-Eroot_owner={self.node.user}:{self.node.user}", image], check=True)
        try:
            mount("-t", "ext4", "-o", "loop,noinit_itable", image, self.device)
        except subprocess.CalledProcessError as error:
            raise SkipTest("cannot mount a loop device") from error

    @contextlib.contextmanager
    def opened(self) -> Iterator[int]:
        """The top directory, verified to be on a device of this sequence."""
        directory = os.open(self.device, os.O_RDONLY | os.O_DIRECTORY)
        try:
            self.loop = freezer.own_loop_device(directory, self.device.parent)
            yield directory
        finally:
            os.close(directory)

    def fail(self) -> None:
        """Reads and writes return EIO until `remount`. Data that was not synced is lost."""
        with self.opened() as directory:
            fcntl.ioctl(directory, SHUTDOWN, struct.pack("I", NO_LOG_FLUSH))
        self.fault = "failed"

    def remount(self) -> None:
        """Ends a failure. The node must be stopped."""
        # While it is open, the device stays attached to this image.
        with open(self.loop, "rb"):
            subprocess.run(["umount", "--no-mtab", self.path, self.device], check=True)
            mount("-t", "ext4", "-o", "noinit_itable", self.loop, self.device)
        mount("--bind", self.device, self.path)
        self.fault = None

    @contextlib.contextmanager
    def frozen(self) -> Iterator[None]:
        """Writes block, and the node cannot be stopped."""
        with self.opened() as directory:
            freezer.request("freeze", directory)
            self.fault = "frozen"
            try:
                yield
            finally:
                freezer.request("thaw", directory)
                self.fault = None

    def discard(self) -> None:
        """As on an unplugged disk, open files stop working too."""
        if self.fault not in ("failed", "frozen"):
            self.fail()
        self.unmount()
        self.node.disks.remove(self)


def of(disk: Disk) -> LoopDisk:
    assert isinstance(disk, LoopDisk), f"{disk} is not on a loop device"
    return disk
