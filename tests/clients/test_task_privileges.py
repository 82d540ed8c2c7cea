"""A task never silently runs as root, and cannot make its worker read a file that is closed to the task."""

from __future__ import annotations

import json
import os

import pytest
from harness.promises import RIGHTS_ARE_KEPT, promise
from jobs import Job, ready_nodes
from lote_cluster import Cluster, wait_for
from sdk import load as load_sdk
from test_up import run
from typed import typed

pytestmark = [pytest.mark.once, pytest.mark.skipif(os.geteuid() != 0, reason="only root can run tasks as others")]


@pytest.fixture(scope="module")
def job():
    """On a cluster in a folder that was made for its owner alone, as `lote restore` and some umasks do."""
    cluster = Cluster("shared", workers=1)
    cluster.home.chmod(0o711)
    cluster.data_dir.mkdir(mode=0o700)
    try:
        cluster.start()
        sdk = load_sdk(cluster.endpoints)
        sdk.create_pool(sdk.pool("p", nodes=1, slots=2))
        ready_nodes(sdk, "p", 1)
        sdk.create_job(sdk.job("j", "p"))
        job = Job(sdk, "j")
        job.cluster = cluster
        yield job
        cluster.stop()
    finally:
        cluster.remove()


def test_tasks_are_not_root_for_a_closed_folder(job, tmp_path):
    assert int(job.succeeded(job.run_shell("id -u"))) > 1_000
    closed = tmp_path / "closed"
    closed.mkdir(mode=0o700)
    code, said = run("worker", "--data-dir", str(closed / "w"))
    assert code != 0 and "tasks would run as root" in said and f"chmod o+x {tmp_path.parent.parent}" in said, said


def test_lote_up_below_a_closed_folder_works_and_says_that_tasks_are_root(own_cluster, tmp_path):
    cluster = own_cluster("closed", workers=1)
    cluster.home.chmod(0o700)
    cluster.start()
    assert typed(cluster.data_dir, tmp_path)("run", "--", "id", "-u")[:2] == (0, "0\n")
    assert f"tasks run as root, since other users cannot enter `{cluster.home}`" in cluster.log.read_text()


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
