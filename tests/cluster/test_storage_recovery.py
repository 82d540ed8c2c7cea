"""A storage disk that is lost is filled again, from the other coordinators or from a backup."""

from __future__ import annotations

import shutil
from collections import Counter

import pytest
from disk_lab import DiskLab
from faulty_disk import Fault, faulty_disks  # noqa: F401
from lote_cluster import wait_for

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(240)]


def test_all_coordinators_repair_the_copies_of_an_emptied_disk(lote_cluster, folder):
    first = DiskLab(lote_cluster(coordinators=3, workers=0)).cluster.coordinators["c1"]
    first.stop()
    shutil.rmtree(folder / "c1/coordinator/chunks")
    (folder / "c1/coordinator/chunks.marked").unlink()
    first.start()

    def count_copies() -> Counter:
        return Counter(chunk.name for chunk in folder.glob("c?/coordinator/chunks/chunks/*/*"))

    wait_for("two copies of each chunk", lambda: min(count_copies().values()) >= 2, 120, 0.5)


def test_a_restore_only_reads_its_backup_and_marks_the_new_disk(faulty_disks, lote_cluster, folder):  # noqa: F811
    lab = DiskLab(lote_cluster(coordinators=1, workers=0))
    assert "is not a coordinator's data folder" in lab.run("c1", "backup", f"{folder}/from-a-client").stderr

    disk = faulty_disks(folder / "backups")
    lab.lote("c1", "backup", f"--data-dir={folder}/c1", f"{disk.folder}/monday")
    disk.inject(Fault.READ_ONLY)
    lab.lote("c1", "restore", f"{disk.folder}/monday", f"--data-dir={folder}/new")

    (folder / "new/coordinator/chunks").rename(folder / "unmounted")
    assert "mount its disk" in lab.run("c1", "coordinator", f"--data-dir={folder}/new").stderr
