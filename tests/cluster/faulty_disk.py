"""A real ext4 file system on a loop device of its own, which a test can break and heal while Lote uses it.

    disk = faulty_disks(folder / "w1")      # before the member starts
    disk.inject(Fault.IO_ERRORS)
    disk.heal()

The file system is mounted in a private place, and one of its folders is bound to the place that Lote uses. All faults
are aimed at the private mount, so that none can hit the machine's own disk after the other mount has vanished.
"""

from __future__ import annotations

import enum
import errno
import fcntl
import os
import shutil
import struct
import subprocess
from pathlib import Path

import pytest
from rig import cli
from rig.network import run

EXT4_IOC_SHUTDOWN = 0x8004587D
BLOCK_BYTES = 4096

#: The disk thaws when standard input closes, even if pytest was killed. No signal ends a process that waits for it.
FREEZER = 'fsfreeze --freeze "$1" || exit; echo frozen; read -r _; fsfreeze --unfreeze "$1"'

#: Delays the syncs of each device whose number is the name of a file in `SLOW_DEVICES`.
SLOW_SYNCS_SOURCE = """
#include <stdio.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

static int sync_slowly(long call, int descriptor) {
    struct stat status;
    char flag[4096];
    if (fstat(descriptor, &status) == 0) {
        snprintf(flag, sizeof flag, "%s/%lu", SLOW_DEVICES, (unsigned long)status.st_dev);
        if (access(flag, F_OK) == 0) usleep(400 * 1000);
    }
    return syscall(call, descriptor);
}

int fsync(int descriptor) { return sync_slowly(SYS_fsync, descriptor); }
int fdatasync(int descriptor) { return sync_slowly(SYS_fdatasync, descriptor); }
int syncfs(int descriptor) { return sync_slowly(SYS_syncfs, descriptor); }
"""


class Fault(enum.Enum):
    #: Reads and writes fail with EIO.
    IO_ERRORS = "io-errors"
    #: Writes fail with EROFS, because the kernel has found an error.
    READ_ONLY = "read-only"
    #: The disk is unmounted, which uncovers an empty folder. Open files keep working.
    VANISHED = "vanished"
    #: Writes block. Reads keep working.
    HUNG = "hung"
    #: No block is free.
    FULL = "full"
    #: Each sync of a member takes 400 ms longer.
    SLOW_SYNCS = "slow-syncs"


class FaultyDisk:
    def __init__(self, folder: Path, mib: int, private_folder: Path, slow_devices: Path):
        """Mounts a new disk at `folder`, and moves that folder's content onto it. No process may be using it."""
        self.folder = folder
        self.fault: Fault | None = None
        self._private_folder = private_folder
        self._slow_devices = slow_devices
        self._generation = 0
        self._freezer: subprocess.Popen | None = None

        private_folder.mkdir()
        run("mkfs.ext4", "-q", "-m0", f"-b{BLOCK_BYTES}", str(self._image), f"{mib}M")
        self._mount_image()

        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        run("cp", "--archive", str(folder), str(self._root / "content"))
        shutil.rmtree(folder)
        folder.mkdir(mode=0o700)
        self._bind()

    def inject(self, fault: Fault) -> None:
        assert self.fault is None, f"{self.folder} still has the fault {self.fault}"
        assert self._root.is_mount(), "the fault would hit the machine's own disk"
        # What a test has set up must not depend on when the kernel last wrote its cache.
        run("sync", "--file-system", str(self._root))

        match fault:
            case Fault.IO_ERRORS:
                self._shut_down()
            case Fault.READ_ONLY:
                self._report_an_error()
            case Fault.VANISHED:
                self._unbind()
            case Fault.HUNG:
                self._freeze()
            case Fault.FULL:
                self._fill()
            case Fault.SLOW_SYNCS:
                self._slow_flag.touch()
        self.fault = fault

    def fail_with_unsynced_data(self) -> None:
        """Like `IO_ERRORS`, but the repaired disk has only what had reached the device."""
        # This commits the journal with the files' names. ext4 writes their data up to 30 s later.
        with (self._root / "commit").open("w") as file:
            os.fsync(file.fileno())

        on_device = self._image.with_suffix(".unsynced")
        run("cp", "--sparse=always", str(self._image), str(on_device))
        self.inject(Fault.IO_ERRORS)
        on_device.replace(self._image)

    def heal(self) -> None:
        """After `IO_ERRORS` and `READ_ONLY`, files that were open stay broken, as after a real repair."""
        match self.fault:
            case Fault.IO_ERRORS | Fault.READ_ONLY:
                self._mount_repaired_copy()
            case Fault.VANISHED:
                self._bind()
            case Fault.HUNG:
                self.thaw()
            case Fault.FULL:
                (self._root / "filler").unlink()
                run("sync", "--file-system", str(self._root))
            case Fault.SLOW_SYNCS:
                self._slow_flag.unlink()
        self.fault = None

    def thaw(self) -> None:
        if self._freezer:
            self._freezer.communicate(timeout=60)
            self._freezer = None

    @property
    def _image(self) -> Path:
        return self._private_folder / f"image-{self._generation}"

    @property
    def _root(self) -> Path:
        return self._private_folder / f"mount-{self._generation}"

    @property
    def _slow_flag(self) -> Path:
        return self._slow_devices / str(self._root.stat().st_dev)

    def _mount_image(self) -> None:
        """The kernel releases the loop device with the last mount."""
        self._root.mkdir()
        run("mount", "-o", "loop,errors=remount-ro,noinit_itable", str(self._image), str(self._root))

    def _bind(self) -> None:
        run("mount", "--bind", "--make-private", str(self._root / "content"), str(self.folder))

    def _unbind(self) -> None:
        """Each repair has added a mount."""
        while f" {self.folder} " in Path("/proc/self/mounts").read_text():
            run("umount", "--lazy", str(self.folder))

    def _shut_down(self) -> None:
        descriptor = os.open(self._root, os.O_RDONLY)
        try:
            fcntl.ioctl(descriptor, EXT4_IOC_SHUTDOWN, struct.pack("I", 0))
        finally:
            os.close(descriptor)

    def _report_an_error(self) -> None:
        device = Path(run("findmnt", "--noheadings", "--output=SOURCE", "--mountpoint", str(self._root)).strip())
        assert device.name.startswith("loop"), device
        Path("/sys/fs/ext4", device.name, "trigger_fs_error").write_text("injected by a test")

    def _freeze(self) -> None:
        command = ["sh", "-c", FREEZER, "freezer", self._root]
        self._freezer = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, start_new_session=True)
        assert self._freezer.stdout.readline() == b"frozen\n"

    def _fill(self) -> None:
        with (self._root / "filler").open("wb") as filler:
            step_bytes = 1 << 30
            while step_bytes >= BLOCK_BYTES:
                try:
                    os.posix_fallocate(filler.fileno(), os.fstat(filler.fileno()).st_size, step_bytes)
                except OSError as error:
                    if error.errno != errno.ENOSPC:
                        raise
                    step_bytes //= 2

    def _mount_repaired_copy(self) -> None:
        """Open files keep the broken file system alive, so its own image cannot be mounted again.

        The copy is mounted on top, so that the empty folder underneath never shows.
        """
        broken_image = self._image
        self._generation += 1
        run("cp", "--sparse=always", str(broken_image), str(self._image))

        check = subprocess.run(["e2fsck", "-fy", self._image], capture_output=True, text=True, check=False)
        assert check.returncode in (0, 1), check.stdout + check.stderr

        self._mount_image()
        self._bind()


@pytest.fixture
def faulty_disks(folder, network, monkeypatch):
    """`faulty_disks(place, mib=1024)` mounts a disk at a place below `folder`, with which it is removed.

    This depends on `network`, so that all disks thaw before the processes on its hosts are killed.
    """
    if not (all(map(shutil.which, ["mkfs.ext4", "fsfreeze"])) and os.path.exists("/dev/loop-control")):
        pytest.skip("needs e2fsprogs, fsfreeze and loop devices")

    slow_devices = folder / "slow-devices"
    slow_devices.mkdir()
    library = folder / "slow-syncs.so"
    options = ["-shared", "-fPIC", f'-DSLOW_DEVICES="{slow_devices}"', "-o", library]
    subprocess.run(["cc", *options, "-x", "c", "-"], input=SLOW_SYNCS_SOURCE, text=True, check=True)
    monkeypatch.setitem(cli.ENVIRONMENT, "LD_PRELOAD", str(library))

    disks: list[FaultyDisk] = []

    def mount(place: Path, mib: int = 1024) -> FaultyDisk:
        assert place.is_relative_to(folder), place
        disks.append(FaultyDisk(place, mib, folder / f"disk-{len(disks)}", slow_devices))
        return disks[-1]

    yield mount
    for disk in disks:
        disk.thaw()
