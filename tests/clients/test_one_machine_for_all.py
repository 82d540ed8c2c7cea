"""What a task may not do to the machine that it shares, and what a folder may not do to tasks."""

from __future__ import annotations

import json
import os
import subprocess
import time

import pytest
from harness.promises import RIGHTS_ARE_KEPT, promise
from jobs import Job, ready_nodes
from lote_cluster import Cluster, binary, wait_for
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
    assert f"tasks run as root, since `{cluster.home}` is closed" in cluster.log.read_text()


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


def test_half_a_restore_is_no_cluster(job, tmp_path):
    subprocess.run([binary(), "backup", tmp_path / "b", "--data-dir", job.cluster.data_dir], check=True, timeout=60)
    restored = ["--data-dir", str(tmp_path / "r")]
    # Killed as soon as there is a folder. On a busy machine it may come to its end between two looks.
    restore = subprocess.Popen([binary(), "restore", tmp_path / "b", *restored], stdout=subprocess.DEVNULL)
    has_begun = lambda: (tmp_path / "r" / "restore-unfinished").exists() or restore.poll() == 0
    wait_for("the folder", has_begun, interval=0.0005)
    restore.kill()
    restore.wait()
    if (tmp_path / "r" / "restore-unfinished").exists():
        code, said = run("up", *restored, "--batch-port=0", "--blob-port=0")
        assert code != 0 and "`lote restore` has not come to its end" in said, said
        assert run("restore", str(tmp_path / "b"), *restored)[0] == 0
    assert (tmp_path / "r" / "coordinator").is_dir()


def test_one_task_that_fills_the_disk(members, monkeypatch):
    """It fails, and says why. Others wait for room, as they would run elsewhere if they could."""
    monkeypatch.setenv("LOTE_TASK_USERS", "worker")
    members.found()
    disk = members.data("w")
    disk.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=200m", "tmpfs", disk], check=True)
    try:
        members.worker("w", "--join", members.token(), "--memory", "8000")
        members.operate("pool", "create", "p", "--nodes", "1", "--slots", "2", "--wait")
        script = "if [ $LOTE_ARRAY_INDEX = 20 ]; then cat /dev/zero > big; fi; echo hello"
        submit = ["job", "submit", "--id", "j", "--array", "1-500", "--data-dir", str(members.data("c1"))]
        members.ok(*submit, "--", "sh", "-c", script)
        wait_for("the full node", lambda: members.operate("node", "list", "p")["nodes"][0]["state"] == "unusable")
        # The node may be seen to be full before the task has ended.
        wait_for("the failure", lambda: members.operate("job", "failures", "j")["groups"])
        # No other task may fail in this time.
        time.sleep(1)
        (group,) = members.operate("job", "failures", "j")["groups"]
        assert (group["count"], group["tasks"]) == (1, ["20"])
        assert "has filled the node's disk" in group["said"], group
    finally:
        members.end()
        subprocess.run(["umount", "--lazy", disk], check=True)
