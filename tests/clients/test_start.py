"""When a job may start: its hold, its begin time and its dependencies are set and lifted one by one."""

from __future__ import annotations

import pytest
from lote_cluster import Cluster, wait_for
from raw import RawBatch
from slurm_front import Slurm
from typed import typed

pytestmark = pytest.mark.once

QUIET = ["-o", "/dev/null"]


@pytest.fixture(scope="module")
def own():
    cluster = Cluster("start", workers=1)
    try:
        cluster.start()
        for pool in ("p", "q"):
            cluster.lote("pool", "create", pool, "--nodes", "1", "--slots", "4", "--wait")
        yield cluster
    finally:
        cluster.remove()


@pytest.fixture
def slurm(own, tmp_path):
    return Slurm(own, tmp_path, "p")


@pytest.fixture
def lote(own, tmp_path):
    return typed(own.data_dir, tmp_path)


def reason(slurm, job) -> str:
    return slurm.run("squeue", "-h", "-j", str(job), "-o", "%t %r").strip()


def test_a_hold_outlasts_a_dependency(slurm):
    first = slurm.submit("-H", *QUIET, "--wrap", "true")
    second = slurm.submit("-H", "-d", f"afterok:{first}", "-o", "out", "--wrap", "echo ran")
    assert f"Dependency=afterok:{first}(unfulfilled)" in slurm.run("scontrol", "show", "job", str(second))
    slurm.run("scontrol", "release", str(first))
    wait_for("the dependency", lambda: "Dependency=(null)" in slurm.run("scontrol", "show", "job", str(second)))
    assert reason(slurm, second) == "PD JobHeldUser"
    slurm.run("scontrol", "release", str(second))
    assert slurm.ended(second) == {str(second): "COMPLETED"}
    assert slurm.read("out") == "ran\n"


def test_scontrol_changes_one_condition_at_a_time(slurm):
    other = slurm.submit("-H", *QUIET, "--wrap", "true")
    job = slurm.submit("--begin=now+1hour", *QUIET, "--wrap", "true")
    for words, expected in [
        (["hold", str(job)], "JobHeldUser"),
        (["release", str(job)], "BeginTime"),
        (["update", f"JobId={job}", f"Dependency=after:{other}"], "Dependency"),
        (["update", f"JobId={job}", "StartTime=now", "Partition=q"], "Dependency"),
        (["release", str(job)], "Dependency"),
    ]:
        slurm.run("scontrol", *words)
        assert reason(slurm, job) == f"PD {expected}", words
    circle = slurm.call("scontrol", "update", f"JobId={other}", f"Dependency=afterany:{job}")
    assert circle.returncode == 1 and "would wait for itself" in circle.stderr
    slurm.run("scontrol", "update", f"JobId={job}", "StartTime=now+1", "Dependency=")
    assert slurm.ended(job) == {str(job): "COMPLETED"}
    assert slurm.run("sacct", "-X", "-n", "-P", "-j", str(job), "-o", "Partition") == "q\n"
    slurm.run("scancel", str(other))


def test_one_task_of_a_held_array_is_released(slurm):
    job = slurm.submit("-H", "-a", "1-3", *QUIET, "--wrap", "true")
    slurm.run("scontrol", "release", f"{job}_2")
    wait_for("task 2", lambda: slurm.states(job).get(f"{job}_2") == "COMPLETED")
    assert slurm.run("squeue", "-h", "-j", str(job), "-t", "PD", "-o", "%i %r") == f"{job}_[1,3] JobHeldUser\n"
    slurm.run("scontrol", "release", str(job))
    assert set(slurm.ended(job).values()) == {"COMPLETED"}


def test_azure_sees_disabled_and_enables_whatever_the_job_waits_for(own, lote, gate):
    batch = RawBatch(own.endpoints)
    assert lote("job", "submit", "--pool", "p", "--id", "long", "--", *gate.words)[0] == 0
    assert lote("job", "submit", "--pool", "p", "--id", "late", "--after", "long", "--", "true")[0] == 0
    assert lote("job", "hold", "late")[0] == 0
    code, _, complaint = lote("job", "wait", "late")
    assert code != 0 and "is disabled" in complaint
    assert batch.send("GET", "/jobs/late").json()["state"] == "disabled"
    batch.send("POST", "/jobs/late/enable").expect(202)
    assert lote("job", "wait", "late")[0] == 0
