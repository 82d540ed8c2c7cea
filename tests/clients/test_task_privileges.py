"""A task never silently runs as root, and cannot make its worker read a file that is closed to the task."""

from __future__ import annotations

import json
import os

import pytest
from harness.commands import run
from harness.one_job import job
from harness.promises import RIGHTS_ARE_KEPT, promise
from lote_cluster import wait_for

__all__ = ["job"]
pytestmark = [pytest.mark.once, pytest.mark.skipif(os.geteuid() != 0, reason="only root can run tasks as others")]


@pytest.mark.parametrize("command", ["worker", "up --batch-port=0 --blob-port=0"])
def test_tasks_are_not_root_for_a_closed_folder(job, tmp_path, command):
    assert int(job.succeeded(job.run_shell("id -u"))) > 1_000
    closed = tmp_path / "closed"
    closed.mkdir(mode=0o700)
    code, said = run(*command.split(), "--data-dir", str(closed / "data"))
    assert code != 0 and "--task-users worker" in said and "chmod o+x /" in said, said


def test_what_stands_in_the_place_of_a_stream(job):
    """Neither a pipe nor a link holds up the worker, or shows what the task may not read."""
    key = job.cluster.data_dir / "lote.env"
    for put in ("mkfifo ../stderr.txt", f"ln -s {key} ../stderr.txt", "mkdir ../stderr.txt"):
        task = job.run_shell(f"rm ../stderr.txt; {put}; exit 3")
        assert task.execution_info.exit_code == 3
    assert job.succeeded(job.run_shell("echo goes on")) == "goes on\n"
    failures = lambda: json.loads(job.cluster.lote("job", "failures", "j", "--output", "json"))
    told = wait_for("their last words", lambda: (found := failures())["groups"] and found)
    with promise(RIGHTS_ARE_KEPT):
        assert "LOTE_DATA_DIR" in key.read_text() and "LOTE_DATA_DIR" not in json.dumps(told), told
