"""A job's start conditions: its hold, its begin time and its dependencies are set and lifted one by one."""

from __future__ import annotations

import pytest
from harness.signed_in import Person
from harness.unix_users import new_user_id
from lote_cluster import Cluster, wait_for
from raw import RawBatch
from slurm_commands import Slurm
from typed import typed

pytestmark = pytest.mark.once

QUIET = ["-o", "/dev/null"]


@pytest.fixture(scope="module")
def own():
    cluster = Cluster("start", workers=1, is_shared=True)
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
    assert code != 0 and "is held" in complaint
    assert batch.send("GET", "/jobs/late").json()["state"] == "disabled"
    batch.send("POST", "/jobs/late/enable").expect(202)
    assert lote("job", "wait", "late")[0] == 0


def test_sbatch_takes_starts_tasks_and_alternatives(slurm, gate):
    array = slurm.submit("-H", "-a", "1-2", *QUIET, "--wrap", f"test $SLURM_ARRAY_TASK_ID = 1 || {gate.wait}")
    never = slurm.submit("-H", *QUIET, "--wrap", "true")
    wishes = [f"after:{array}", f"afterok:{array}_1", f"afterok:{never}?afterany:{array}_1"]
    jobs = [slurm.submit("-d", wish, *QUIET, "--wrap", "true") for wish in wishes]
    whole = slurm.submit("-d", f"afterok:{array}", "--begin=now+1hour", *QUIET, "--wrap", "true")
    assert {reason(slurm, job) for job in [*jobs, whole]} == {"PD Dependency"}
    slurm.run("scontrol", "release", str(array))
    for job in jobs:
        assert slurm.ended(job) == {str(job): "COMPLETED"}
    assert reason(slurm, whole) == "PD Dependency"
    gate.open()
    wait_for("the dependency", lambda: reason(slurm, whole) == "PD BeginTime")
    slurm.run("scancel", str(never), str(whole))
    for wish in ("afterok:999999", f"afterok:{array}_7", f"after:{array}+5"):
        refused = slurm.call("sbatch", "-d", wish, "--wrap", "true")
        assert refused.returncode == 1 and "Job dependency problem" in refused.stderr, refused.stderr


def test_a_job_whose_dependency_has_failed_is_cancelled_unless_it_asks_to_wait(slurm):
    bad = slurm.submit(*QUIET, "--wrap", "false")
    slurm.ended(bad)
    skipped = slurm.submit("-d", f"afterok:{bad}", *QUIET, "--wrap", "true")
    assert slurm.ended(skipped) == {str(skipped): "CANCELLED"}
    waits = slurm.submit("-d", f"afterok:{bad}", "--kill-on-invalid-dep=no", *QUIET, "--wrap", "true")
    wait_for("its reason", lambda: reason(slurm, waits) == "PD DependencyNeverSatisfied")
    slurm.run("scontrol", "update", f"JobId={waits}", "Dependency=")
    assert slurm.ended(waits) == {str(waits): "COMPLETED"}


def test_singletons_run_in_turn(slurm, gate):
    alike = ["-J", "alone", "-d", "singleton", *QUIET, "--wrap"]
    first, second = slurm.submit(*alike, gate.wait), slurm.submit(*alike, "true")
    wait_for("the first job", gate.waiting)
    assert reason(slurm, second) == "PD Dependency"
    gate.open()
    assert (slurm.ended(first), slurm.ended(second)) == ({str(first): "COMPLETED"}, {str(second): "COMPLETED"})


def test_a_slow_item_holds_up_only_itself(slurm, gate):
    script = f"case $SLURM_ARRAY_TASK_ID in 1) {gate.wait};; 3) false;; esac"
    first = slurm.submit("-a", "1-3", *QUIET, "--wrap", script)
    second = slurm.submit("-a", "1-3", "-d", f"aftercorr:{first}", *QUIET, "--wrap", "true")
    expected = {f"{second}_1": "PENDING", f"{second}_2": "COMPLETED", f"{second}_3": "CANCELLED"}
    wait_for(
        "the other items",
        lambda: {k.replace("[", "").replace("]", ""): v for k, v in slurm.states(second).items()} == expected,
    )
    gate.open()
    assert slurm.ended(second) == {**expected, f"{second}_1": "COMPLETED"}


@pytest.mark.parametrize("who", ["key", "person"])
def test_lote_job_submit_has_all_three_conditions(own, lote, tmp_path, who):
    if who == "person":
        lote = Person(own, tmp_path, "anna", new_user_id())
    submit = lambda job, *words: lote("job", "submit", "--pool", "p", "--id", f"{who}-{job}", *words)
    assert submit("a", "--hold", "--array", "1-2", "--", "test", "{}", "=", "1")[0] == 0
    assert submit("each", "--after", f"{who}-a:each", "--array", "1-2", "--", "true")[0] == 0
    assert submit("late", "--hold", "--begin", "1h", "--after", f"{who}-a/1", "--", "true")[0] == 0
    assert "has been released, but is still waiting for the job" in lote("job", "release", f"{who}-late")[1]
    assert lote("job", "release", f"{who}-a")[0] == 0
    code, said, _ = lote("job", "wait", f"{who}-each")
    assert code == 1 and "1 succeeded, 1 failed" in said and "task 2 failed" in said, said
    wait_for("the dependency", lambda: "begins at" in lote("show", f"{who}-late")[1])
    assert "starts without waiting for its begin time" in lote("job", "release", f"{who}-late")[1]
    assert lote("job", "wait", f"{who}-late")[0] == 0
    code, _, complaint = submit("never", "--after", f"{who}-a/2", "--", "true")
    assert code != 0 and "has failed (task 2 failed)" in complaint, complaint
    assert submit("either", "--after", f"{who}-a/2,{who}-a/1", "--after-any", "--wait", "--", "true")[0] == 0
