"""Full disks, and data folders that are deleted while the cluster runs."""

from __future__ import annotations

import contextlib
import os
import re
import shlex
import shutil
import subprocess
import time
import zipfile

import pytest
from harness.one_job import with_a_job
from harness.promises import NOTHING_IS_LOST, promise
from harness.signed_in import Person
from harness.unix_users import new_user_id
from jobs import shell
from lote_cluster import binary, processes_naming, wait_for
from raw import RawBatch
from sdk import Output

pytestmark = pytest.mark.once


def test_nothing_is_acknowledged_into_a_deleted_folder(own_cluster):
    cluster = own_cluster("deleted")
    cluster.start()
    batch = RawBatch(cluster.endpoints)
    shutil.rmtree(cluster.data_dir, ignore_errors=True)
    shutil.rmtree(cluster.data_dir, ignore_errors=True)
    # It may have stopped by itself already.
    with contextlib.suppress(OSError):
        answer = batch.send("POST", "/jobs", body={"id": "gone", "poolInfo": {"poolId": "none"}})
        with promise(NOTHING_IS_LOST):
            assert answer.status >= 500
    assert cluster.process.wait(30) != 0
    assert "was deleted while this coordinator was using it" in cluster.log_tail()
    cluster.process = None


@pytest.fixture
def small_disk(own_cluster, tmp_path):
    """A cluster on a disk of 640 MiB."""
    cluster = own_cluster("small")
    mounted = subprocess.run(["mount", "-t", "tmpfs", "-o", "size=640m", "tmpfs", str(cluster.home)], check=False)
    if mounted.returncode != 0:
        pytest.skip("small disks need root")
    yield cluster
    if cluster.process:
        cluster.kill()
    for process in processes_naming(str(cluster.data_dir)):
        os.kill(process, 9)
    subprocess.run(["umount", "--lazy", str(cluster.home)], check=True)


def test_old_output_goes_only_if_that_helps(small_disk, monkeypatch):
    def leave_free(mib: int) -> None:
        with (small_disk.home / f"photos-{mib}").open("wb") as photos:
            os.posix_fallocate(photos.fileno(), 0, shutil.disk_usage(small_disk.home).free - (mib << 20))

    def remaining() -> set[str]:
        return {path.name for path in small_disk.data_dir.glob("workers/*/nodes/*/root/workitems/*/*/*/wd/*")}

    with monkeypatch.context() as last_week:
        last_week.setenv("LOTE_TEST_WALL_CLOCK_OFFSET_MS", str(-8 * 86_400_000))
        small_disk.workers = 1
        small_disk.start()
        small_disk.lote("pool", "create", "p", "--nodes", "1", "--wait")
        for name, options in [("kept", ["--keep"]), ("plain", [])]:
            small_disk.lote("submit", "-n", "--wait", *options, "--shell", f"head -c 40M /dev/zero >{name}")
        small_disk.stop()
    small_disk.start()
    small_disk.lote("host", "clock", "--set")
    assert remaining() == {"kept", "plain"}

    leave_free(100)
    wait_for("the deletion", lambda: "plain" not in remaining())
    small_disk.lote("submit", "-n", "--wait", "--shell", "true")
    with promise(NOTHING_IS_LOST):
        assert remaining() == {"kept"}

    # The worker takes no tasks with so little room.
    leave_free(55)
    wait_for("the last resort", lambda: not remaining())
    small_disk.lote("submit", "-n", "--wait", "--shell", "true")


def test_what_comes_for_tasks_does_not_fill_the_disk(small_disk, tmp_path):
    """Neither a package that is larger unpacked than anybody thought, nor a file."""
    small_disk.start()
    zeros = tmp_path / "zeros.zip"
    with (
        zipfile.ZipFile(zeros, "w", zipfile.ZIP_DEFLATED, compresslevel=1) as made,
        made.open("data/zeros.bin", "w", force_zip64=True) as out,
    ):
        for _ in range(1024):
            out.write(bytes(1 << 20))
    small_disk.lote("app", "package", "add", "big", "1", str(zeros))
    job = with_a_job(small_disk)
    package = job.sdk.package("big", "1")
    details = job.run("/bin/true", application_package_references=[package], timeout=60).execution_info.failure_info
    assert details.code == "ApplicationPackageError" and "do not fit on the disk" in details.message, details
    assert shutil.disk_usage(small_disk.home).free > 300 << 20, "what was unpacked is gone"
    assert job.succeeded(job.run("/bin/echo goes on")) == "goes on\n"


# This writer is slow enough to be killed in time even on a loaded machine. It never ends by itself.
RUNAWAY = "while :; do head -c 1M /dev/zero; sleep 0.005; done"


def advised_command(cluster, pattern: str) -> str:
    """The command with which `lote status` advises to remove a file."""
    found = wait_for("the advice", lambda: re.search(f"`({pattern} [^`]+)`", cluster.lote("status")))
    return found[1]


def test_a_runaway_log_fails_its_task_and_leaves_the_worker_open(small_disk):
    small_disk.start()
    job = with_a_job(small_disk)

    job.run(shell("echo first; echo second >/dev/stdout; cat /dev/zero"), id="loud", timeout=90)
    wait_for("the reason", lambda: "log has reached its limit" in small_disk.lote("job", "failures", "j"))
    (log,) = small_disk.data_dir.glob("**/loud/stdout.txt")
    with promise(NOTHING_IS_LOST):
        assert 200 << 20 < log.stat().st_size < 290 << 20
        assert log.read_bytes().rstrip(b"\0") == b"first\nsecond\n"

    assert job.succeeded(job.run("/bin/echo next")) == "next\n"


def test_a_runaway_file_costs_only_its_task(small_disk, gate):
    small_disk.start()
    job = with_a_job(small_disk)
    job.add(shell(f"head -c 350M /dev/zero >log; {gate.wait}"), id="quiet")
    wait_for("the quiet task", gate.waiting)

    job.run(shell(f"exec >log; echo first; echo 42 >result; {RUNAWAY}"), id="loud", timeout=90)
    wait_for("the reason", lambda: "has filled the node's disk" in small_disk.lote("job", "failures", "j"))
    (quiet_log,) = small_disk.data_dir.glob("**/quiet/wd/log")
    (loud_log,) = small_disk.data_dir.glob("**/loud/wd/log")
    with promise(NOTHING_IS_LOST):
        assert quiet_log.stat().st_size == 350 << 20
        assert loud_log.stat().st_size > 100 << 20
        assert loud_log.read_bytes().rstrip(b"\0") == b"first\n"
        assert (loud_log.parent / "result").read_text() == "42\n"

    _, *arguments = shlex.split(advised_command(small_disk, "lote disk remove"))
    assert arguments[-1] == str(quiet_log)
    subprocess.run([binary(), *arguments], check=True, timeout=60)
    assert job.succeeded(job.run("/bin/echo next", timeout=90)) == "next\n"
    assert gate.waiting()


def test_the_job_whose_many_files_fill_the_disk_is_named(small_disk, gate):
    small_disk.start()
    job = with_a_job(small_disk)
    job.add(shell(f"for n in $(seq 30); do head -c 10M /dev/zero >log-$n; done; {gate.wait}"))
    wait_for("the files", gate.waiting)

    with open(small_disk.home / "filler", "wb") as filler:
        os.posix_fallocate(filler.fileno(), 0, shutil.disk_usage(small_disk.home).free - (48 << 20))
    job.add("/bin/true")
    wait_for("the advice", lambda: "the largest job there is `j`" in small_disk.lote("status"))


def test_a_redirected_runaway_log_is_kept_and_named(small_disk, monkeypatch):
    monkeypatch.setenv("LOTE_TASK_USERS", "worker")
    small_disk.start()
    log = small_disk.home / "loud $1.log"

    monkeypatch.setenv("LOTE_DATA_DIR", str(small_disk.data_dir))
    sbatch = [binary(), "slurm", "sbatch", "--wait", f"--output={log}", f"--wrap=echo first; {RUNAWAY}"]
    assert subprocess.run(sbatch, cwd=small_disk.home, timeout=90, check=False).returncode != 0

    wait_for("the reason", lambda: "has filled the node's disk" in small_disk.lote("job", "failures", "@1"))
    with promise(NOTHING_IS_LOST):
        assert log.stat().st_size > 400 << 20

    assert shlex.split(advised_command(small_disk, "rm")) == ["rm", str(log)]
    log.unlink()
    small_disk.lote("submit", "--wait", "--shell", "true")


def test_a_users_package_does_not_close_the_machine(small_disk, tmp_path):
    small_disk.start()
    job = with_a_job(small_disk)
    anna = Person(small_disk, tmp_path, "anna", new_user_id())
    with zipfile.ZipFile(anna.folder / "big.zip", "w", zipfile.ZIP_DEFLATED) as made:
        made.writestr("zeros", bytes(30 << 20))
    assert anna("app", "package", "add", "big", "1", "big.zip", "--default")[0] == 0

    anna.send("POST", "/jobs", {"id": "hers", "poolInfo": {"poolId": "p"}}).expect(201)
    task = {"id": "t", "commandLine": "true", "applicationPackageReferences": [{"applicationId": "big"}]}
    anna.send("POST", "/jobs/hers/tasks", task).expect(201)
    assert anna("job", "wait", "hers")[0] == 0
    (installed,) = small_disk.data_dir.glob("**/big/1/zeros")

    # The node needs 64 MiB.
    with (small_disk.home / "filler").open("w") as filler:
        os.posix_fallocate(filler.fileno(), 0, shutil.disk_usage(small_disk.home).free - (60 << 20))
    assert job.succeeded(job.run("/bin/echo next", timeout=90)) == "next\n"
    wait_for("the removal of the package", lambda: not installed.exists())


def test_a_full_disk_is_named_and_can_be_emptied(small_disk, gate):
    small_disk.start()
    job = with_a_job(small_disk)
    job.add(shell(f"touch out.bin; {gate.wait}"), id="fills")
    # The test writes the file, because the worker may stop a task before the disk is full.
    (file,) = wait_for("the file", lambda: gate.waiting() and list(small_disk.data_dir.glob("**/wd/out.bin")))
    subprocess.run(["/bin/sh", "-c", f"cat /dev/zero > {file}"], check=False, stderr=subprocess.DEVNULL)
    command = [str(binary()), "job", "submit", "--pool", "p", "--data-dir", str(small_disk.data_dir), "--", "/bin/true"]

    def refused() -> str:
        done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
        return done.stderr if done.returncode else ""

    said = wait_for("a refusal", refused, 60)
    assert "is full" in said and "lote disk show" in said, said
    wait_for("the name of the file", lambda: "out.bin" in small_disk.lote("status"))
    assert "out.bin" not in refused(), "paths are for the operator, and refusals for everybody"
    shown = small_disk.lote("disk", "show")
    (path,) = [line.split(maxsplit=1)[1] for line in shown.splitlines() if line.endswith("/out.bin")]
    # It helps as well where nothing runs that could be asked.
    small_disk.kill()
    command = [str(binary()), "disk", "remove", path, "--data-dir", str(small_disk.data_dir)]
    subprocess.run(command, check=True, timeout=60)
    small_disk.start()
    assert "is full" not in small_disk.lote("status")
    small_disk.lote("job", "delete", "j")


@pytest.mark.parametrize("step", ["before it starts", "while it runs", "before its upload"])
def test_a_disk_that_is_full_at_any_step_of_a_task(small_disk, step, gate, second_gate):
    """It ends once there is room, and is a success only with its result."""
    from blobs import Blobs

    small_disk.start()
    job = with_a_job(small_disk)
    filler, begun = small_disk.home / "filler", small_disk.home / "begun"

    def fill():
        subprocess.run(["/bin/sh", "-c", f"cat /dev/zero > {filler}"], check=False, stderr=subprocess.DEVNULL)

    with Blobs(small_disk.endpoints).new_container("results") as container:
        container.put("input", "input")
        given = job.sdk.resource_file(http_url=container.blob_url("input"), file_path="input")
        fills_itself = f"cat /dev/zero > {filler}" if step == "before its upload" else gate.wait
        script = f"touch {begun}; cat input > r.txt || exit 1; {fills_itself} 2>/dev/null; exit 0"
        if step == "before it starts":
            # What is asked for has to be written down first.
            id = job.add(second_gate.wait, id="first")
            last = job.add(shell(script), resource_files=[given], outputs=[Output("r.txt", container.url("rcw"))])
            job.sdk.terminate_task("j", id)
            fill()
        else:
            last = job.add(shell(script), resource_files=[given], outputs=[Output("r.txt", container.url("rcw"))])
            wait_for("its start", begun.exists)
            if step == "while it runs":
                fill()
        wait_for("the full disk", filler.exists)
        gate.open()
        # The disk stays full for a while, so that the task's next steps meet it.
        time.sleep(2)
        filler.unlink()
        task = job.completed(last, 60)
        if task.execution_info.result == "success":
            with promise(NOTHING_IS_LOST):
                assert container.get("r.txt") == b"input"
        else:
            assert task.execution_info.failure_info.message

        def after() -> str | None:
            """The coordinator looks for room now and then, and says until then that it is busy."""
            try:
                return job.add("/bin/echo goes on")
            except job.sdk.errors:
                return None

        assert job.succeeded(job.completed(wait_for("room again", after), 60)) == "goes on\n"


@pytest.mark.skipif(os.geteuid() != 0, reason="small disks need root")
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
