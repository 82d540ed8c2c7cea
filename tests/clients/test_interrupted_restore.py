"""A data folder whose `lote restore` was interrupted is refused until the restore is repeated."""

from __future__ import annotations

import os
import subprocess

import pytest
from harness.commands import run
from harness.one_job import job  # noqa: F401
from lote_cluster import binary, wait_for

pytestmark = [pytest.mark.once, pytest.mark.skipif(os.geteuid() != 0, reason="only root can run tasks as others")]


def test_half_a_restore_is_no_cluster(job, tmp_path):  # noqa: F811
    subprocess.run([binary(), "backup", tmp_path / "b", "--data-dir", job.cluster.data_dir], check=True, timeout=60)
    restored = ["--data-dir", str(tmp_path / "r")]
    # Killed as soon as there is a folder. On a busy machine it may come to its end between two looks.
    restore = subprocess.Popen([binary(), "restore", tmp_path / "b", *restored], stdout=subprocess.DEVNULL)
    has_begun = lambda: (tmp_path / "r" / "restore-unfinished").exists() or restore.poll() == 0
    wait_for("the folder", has_begun, interval=0.0005)
    restore.kill()
    restore.wait()
    if (tmp_path / "r" / "restore-unfinished").exists():
        code, said = run("up", *restored, "--task-users=worker", "--batch-port=0", "--blob-port=0")
        assert code != 0 and "`lote restore` has not finished" in said, said
        assert run("restore", str(tmp_path / "b"), *restored)[0] == 0
    assert (tmp_path / "r" / "coordinator").is_dir()
