"""Each fault of `faulty_disk.py` does what it says, and heals."""

import subprocess

import pytest
from faulty_disk import Fault, faulty_disks  # noqa: F401
from lote_cluster import wait_for
from rig import cli, clock
from rig.process import state_of


def start_write(disk) -> subprocess.Popen:
    command = ["dd", "if=/dev/zero", f"of={disk.folder}/files/new", "bs=64k", "count=1", "conv=fsync"]
    return subprocess.Popen(command, env=cli.ENVIRONMENT, stderr=subprocess.PIPE, text=True)


@pytest.fixture
def disk(faulty_disks, folder):  # noqa: F811
    (folder / "data/files").mkdir(parents=True)
    (folder / "data/files/old").write_text("kept")
    return faulty_disks(folder / "data", mib=64)


def test_failures_heal_while_a_file_is_open(disk):
    errors = {
        Fault.FULL: "No space left on device",
        Fault.IO_ERRORS: "Input/output error",
        Fault.READ_ONLY: "Read-only file system",
        Fault.VANISHED: "No such file or directory",
    }
    for fault, error in errors.items():
        with (disk.folder / "files/old").open():
            disk.inject(fault)
            assert error in start_write(disk).communicate()[1]

            disk.heal()
            assert "1+0 records out" in start_write(disk).communicate()[1]
            assert (disk.folder / "files/old").read_text() == "kept"


def test_a_hung_disk_blocks_writes(disk):
    disk.inject(Fault.HUNG)
    with start_write(disk) as write:
        try:
            wait_for("the write to block", lambda: state_of(write.pid) == "D")
            assert not (disk.folder / "files/new").exists()
        finally:
            disk.heal()
        assert write.wait() == 0


def test_syncs_are_delayed(disk):
    disk.inject(Fault.SLOW_SYNCS)
    began = clock.now()
    start_write(disk).communicate()
    assert clock.now() - began > 0.38
