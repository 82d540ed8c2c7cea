"""A backup leaves room on the coordinator's disk, and `lote status` reports a scheduled one that fails or is late."""

from __future__ import annotations

import os
import shutil
import subprocess

import pytest
from lote_cluster import free_ports, wait_for

pytestmark = pytest.mark.once

MIB = 1024 * 1024


def found(members, monkeypatch) -> None:
    monkeypatch.setenv("LOTE_DATA_DIR", str(members.data("c1")))
    members.found(**{name: f"127.0.0.1:{port}" for name, port in free_ports().items()})


def health(members) -> str:
    return members.run("status", "--check")[1].strip()


@pytest.fixture
def small_disk(members):
    """The disk of the coordinator, which is also where its backups go."""
    disk = members.home / "disk"
    disk.mkdir()
    if subprocess.run(["mount", "-t", "tmpfs", "-o", "size=2g", "tmpfs", disk], check=False).returncode != 0:
        pytest.skip("small disks need root")
    (disk / "c1").mkdir(mode=0o700)
    members.data("c1").symlink_to(disk / "c1")
    yield disk
    subprocess.run(["umount", "--lazy", disk], check=True)


def resize(disk, free_mib: int) -> None:
    size = shutil.disk_usage(disk).used + free_mib * MIB
    subprocess.run(["mount", "-o", f"remount,size={size}", disk], check=True)


def test_a_backup_that_does_not_fit_is_refused_and_reported(members, small_disk, monkeypatch):
    found(members, monkeypatch)
    backup = ["backup", "--every", "1d", "--keep", "7", str(small_disk / "backups")]
    (members.home / "data").write_bytes(os.urandom(40 * MIB))
    members.ok("storage", "cp", "data", "lote:box/data")

    resize(small_disk, free_mib=45)
    code, said = members.run(*backup)
    assert code == 1 and "needs another 40.0 MiB on the coordinator's own disk" in said, said
    assert "the last scheduled backup on c1 failed: the backup needs" in health(members)
    members.ok("backup", "on-another-disk")
    assert "backup" in members.operate("status")["health"]["kinds"], "a backup by hand repairs no schedule"

    resize(small_disk, free_mib=2000)
    members.ok(*backup)
    wait_for("the problem to end", lambda: health(members) == "OK")

    # Unchanged files are links to those of the last backup.
    resize(small_disk, free_mib=45)
    members.ok(*backup)


@pytest.fixture
def subvolume(members, small_disk):
    """An overlay. Like a subvolume of btrfs, it has a device number of its own, and uses the space of the disk."""
    layers = {"lowerdir": members.home / "lower", "upperdir": small_disk / "upper", "workdir": small_disk / "work"}
    folder = members.home / "subvolume"
    for path in [folder, *layers.values()]:
        path.mkdir()
    options = ",".join(f"{name}={path}" for name, path in layers.items())
    subprocess.run(["mount", "-t", "overlay", "-o", options, "overlay", folder], check=True)
    assert folder.stat().st_dev != small_disk.stat().st_dev
    yield folder
    subprocess.run(["umount", "--lazy", folder], check=True)


def test_a_refused_backup_in_a_subvolume_removes_only_what_it_wrote(members, small_disk, subvolume, monkeypatch):
    found(members, monkeypatch)
    backup = subvolume / "backup"

    def store(name: str, mib: int) -> None:
        (members.home / name).write_bytes(os.urandom(mib * MIB))
        members.ok("storage", "cp", name, f"lote:box/{name}")

    def chunks() -> set[str]:
        return {path.name for path in backup.glob("content/chunks/*/*")}

    # This is what a backup leaves if it is interrupted just before its end.
    store("early", 1)
    members.ok("backup", str(backup))
    (backup / "backup.json").rename(backup / "unfinished")
    earlier = chunks()

    store("late", 40)
    for free_mib, reason in [(45, "needs another 40.0 MiB"), (10, "needs more space than")]:
        resize(small_disk, free_mib)
        code, said = members.run("backup", str(backup))
        assert code == 1 and reason in said, said
        assert earlier and chunks() == earlier
        assert not (backup / "state.snapshot").exists()

    resize(small_disk, free_mib=2000)
    members.ok("backup", str(backup))
    assert chunks() > earlier


def test_a_scheduled_backup_is_late_after_two_periods(members, monkeypatch):
    found(members, monkeypatch)
    members.ok("backup", "--every", "1d", "monday")
    assert health(members) == "OK"

    members.kill("c1")
    monkeypatch.setenv("LOTE_TEST_WALL_CLOCK_OFFSET_MS", str(5 * 86_400_000))
    members.coordinator("c1")
    code, said = members.run("status", "--check")
    assert code == 1 and said.startswith("DEGRADED: no scheduled backup on c1 has succeeded for 5 days"), said
    members.ok("status", "--wait")

    members.ok("backup", "--forget-schedule")
    assert health(members) == "OK"
