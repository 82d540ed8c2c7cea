"""Which task starts next in a pool of machines: reservations, backfilling, and what an operator sets."""

from __future__ import annotations

import json
import os
import pty
import re
import shlex
import subprocess

import pytest
from lote_cluster import Cluster, wait_for
from manual import lines_of
from slurm_commands import Slurm
from typed import typed

pytestmark = pytest.mark.once


@pytest.fixture(scope="module")
def own():
    """Its tests change rules and limits, and take the whole machine."""
    cluster = Cluster("scheduling", workers=1, variables={"LOTE_GPUS": "2"})
    try:
        cluster.start()
        cluster.lote("pool", "create", "main", "--machines", "--wait")
        yield cluster
    finally:
        cluster.remove()


@pytest.fixture
def lote(own, tmp_path):
    return typed(own.data_dir, tmp_path)


@pytest.fixture(scope="module")
def slurm(own, tmp_path_factory):
    home = tmp_path_factory.mktemp("scheduling")
    home.chmod(0o755)
    slurm = Slurm(own, home, "main")
    del slurm.variables["SBATCH_PARTITION"]
    return slurm


def submit(lote, job: str, options: str, *command: str) -> str:
    """Returns the warnings."""
    code, _, complained = lote("job", "submit", "--id", job, *options.split(), "--", *(command or ["true"]))
    assert code == 0, complained
    return complained


def started(lote, job: str) -> str | None:
    (task,) = json.loads(lote("job", "tasks", job, "--output", "json")[1])["tasks"]
    return task.get("executionInfo", {}).get("startTime")


def why(lote, job: str) -> str:
    return json.loads(lote("show", job, "--output", "json")[1])["waiting"][0]["because"]


@pytest.mark.skipif((os.cpu_count() or 1) < 2, reason="each task takes a core")
def test_a_large_job_reserves_its_machine_and_only_short_tasks_pass_it(lote, slurm, gate):
    submit(lote, "first", "--gpus 1 --time-limit 30m", *gate.words)
    wait_for("the first task", gate.waiting)
    large = slurm.submit("--gres=gpu:2", "-o", "/dev/null", "--wrap", "true")
    submit(lote, "long", "--gpus 1 --time-limit 1h")
    submit(lote, "short", "--gpus 1 --time-limit 5m")
    assert lote("job", "wait", "short")[0] == 0
    assert started(lote, "long") is None and "is reserved for" in why(lote, "long")
    assert "(reserved)" in lote("host", "list")[1]
    assert sorted(slurm.run("squeue", "-h", "-t", "PD", "-o", "%r").split()) == ["Priority", "Resources"]

    jobs = json.loads(lote("job", "list", "--output", "json")[1])["jobs"]
    reserved, behind = sorted((job for job in jobs if "place" in job), key=lambda job: job["place"])
    assert 20 * 60_000 < reserved["startsInMs"] <= 30 * 60_000 and behind.get("startsInMs") is None
    said = why(lote, reserved["id"])
    assert re.search(r"1 GPU free\. \S+ is reserved for it and will be free by .* job `first` has to end", said), said
    starts = dict(line.split() for line in slurm.run("squeue", "--start", "-h", "-o", "%i %S").splitlines())
    assert re.fullmatch(r"\d{4}-.*", starts.pop(str(large))) and list(starts.values()) == ["N/A"]

    gate.open()
    assert lote("job", "wait", "long")[0] == 0
    assert slurm.ended(large) == {str(large): "COMPLETED"}
    # Fractions of a second have no trailing zeros, so the times sort correctly only without their `Z`.
    assert started(lote, reserved["id"]).removesuffix("Z") <= started(lote, "long").removesuffix("Z")


def test_an_exclusive_job_has_all_cores_and_gpus_of_its_machine(lote, slurm, gate):
    script = f"echo $CUDA_VISIBLE_DEVICES $SLURM_GPUS_ON_NODE $SLURM_CPUS_ON_NODE; {gate.wait}"
    job = slurm.submit("--exclusive", "-o", "whole.out", "--wrap", script)
    wait_for("the job", gate.waiting)
    submit(lote, "after-whole", "")
    assert "no suitable machine has any free cores" in why(lote, "after-whole")
    gate.open()
    assert slurm.ended(job) == {str(job): "COMPLETED"}
    assert slurm.read("whole.out") == f"0,1 2 {slurm.run('sinfo', '-h', '-p', 'main', '-o', '%c')}"
    assert lote("job", "wait", "after-whole")[0] == 0
    assert lote("run", "--exclusive", "--", "sh", "-c", "echo $CUDA_VISIBLE_DEVICES")[1] == "0,1\n"


def test_a_task_is_not_offered_the_gpus_of_others(lote, slurm, gate):
    show = 'echo "[${CUDA_VISIBLE_DEVICES-unset}]"'
    job = slurm.submit("--export=ALL,CUDA_VISIBLE_DEVICES=1", "-o", "none.out", "--wrap", show)
    assert slurm.ended(job) == {str(job): "COMPLETED"}
    assert slurm.read("none.out") == "[]\n"
    assert lote("run", "--", "sh", "-c", show)[1] == "[0,1]\n"
    submit(lote, "holds-a-gpu", "--gpus 1", "sh", "-c", gate.wait)
    wait_for("the job", gate.waiting)
    assert lote("run", "--", "sh", "-c", show)[1] == "[1]\n"
    gate.open()
    assert lote("job", "wait", "holds-a-gpu")[0] == 0


def test_a_preemptible_task_is_warned_and_runs_again_also_in_a_retry(lote, gate):
    marks = gate.folder / "marks"
    marks.touch()
    marks.chmod(0o666)
    script = f"""#!/bin/sh
#SBATCH --signal=B:USR1@5
test -s {marks} || {{ echo failed >> {marks}; exit 1; }}
trap 'echo warned >> {marks}; exit' USR1; echo begun >> {marks}; {gate.wait} & wait
"""
    assert lote("job", "submit", "--id", "spare", "--gpus", "2", "--preemptible", "--wait", input=script)[0] == 1
    assert lote("job", "retry", "spare")[0] == 0
    wait_for("the preemptible task", gate.waiting)
    assert lote("run", "--gpus", "1", "--priority", "1", "--", "true")[0] == 0
    gate.open()
    assert lote("job", "wait", "spare")[0] == 0
    assert marks.read_text().split() == ["failed", "begun", "warned", "begun"]


def test_status_names_the_job_without_a_limit_that_holds_up_an_overdue_one(lote, gate):
    assert lote("pool", "set", "main", "--overdue", "1s")[0] == 0
    try:
        submit(lote, "endless", "--gpus 1", *gate.words)
        wait_for("the task", gate.waiting)
        submit(lote, "patient", "--gpus 2")
        line = "job `patient` is overdue, and waits for a task of job `endless`, which has no time limit"
        wait_for("the line", lambda: line in lote("status")[1])
    finally:
        lote("pool", "set", "main", "--overdue", "none")
    gate.open()
    assert lote("job", "wait", "patient")[0] == 0


def test_any_gpu_does_with_a_warning_where_no_machine_knows_its_type(lote):
    code, said, complained = lote("run", "--gpus", "a100:2", "--", "sh", "-c", "echo $CUDA_VISIBLE_DEVICES")
    assert (code, said) == (0, "0,1\n") and "any GPU will do for `a100`" in complained


def test_a_job_above_what_one_person_may_have_is_refused_or_its_owner_is_warned(lote, slurm):
    assert lote("limit", "set", "gpus", "--each", "1")[0] == 0
    assert lote("limit", "set", "memory", "--each", "1G")[0] == 0
    try:
        assert re.search(r"memory .* 1 GiB", lote("limit", "list")[1])
        assert "each user may have at most 1 GiB" in submit(lote, "greedy", "--memory 1100M")
        refused = slurm.call("sbatch", "--gres=gpu:2", "--wrap", "true")
        assert refused.returncode == 1 and "2 GPUs; each user may have at most 1" in refused.stderr
    finally:
        lote("limit", "remove", "gpus")
        lote("limit", "remove", "memory")
    assert lote("job", "wait", "greedy")[0] == 0


def test_a_pool_has_rules_and_one_pool_is_the_default(lote, slurm):
    def pool_of_new_jobs() -> set[str]:
        by_lote = lote("run", "--", "sh", "-c", "echo $AZ_BATCH_POOL_ID")[1]
        return {by_lote, slurm.run("srun", "sh", "-c", "echo $AZ_BATCH_POOL_ID")}

    assert lote("pool", "create", "other", "--machines", "--wait")[0] == 0
    try:
        assert pool_of_new_jobs() == {"main\n"}
        rules = ["--default", "--default-time", "10m", "--max-time", "1h", "--memory-per-core", "200M"]
        assert "pool other, the default" in lote("pool", "set", "other", *rules)[1]
        assert pool_of_new_jobs() == {"other\n"}
        job = slurm.submit("--hold", "-o", "/dev/null", "--wrap", "true")
        assert slurm.run("squeue", "-h", "-j", str(job), "-o", "%l %m") == "10:00 200M\n"
        slurm.run("scancel", str(job))
        assert "pool `other` allows at most 1 h" in slurm.call("sbatch", "-t", "61", "--wrap", "true").stderr
        assert "above the longest" in lote("pool", "set", "other", "--max-time", "5m")[2]
        assert re.search("maximum time limit: +none", lote("pool", "set", "other", "--max-time", "none")[1])
    finally:
        lote("pool", "delete", "other", "--force")


def test_before_a_drain_only_tasks_start_that_end_in_time(lote):
    members = json.loads(lote("host", "list", "--output", "json")[1])["members"]
    (host,) = [member["name"] for member in members if member["role"] == "worker"]
    assert "will be drained at" in lote("host", "drain", host, "--at", "1h", "--reason", "new fans")[1]
    try:
        assert "new fans" in lote("host", "list")[1]
        submit(lote, "too-long", "--time-limit 2h")
        assert lote("run", "--time-limit", "10m", "--host", host, "--", "true")[0] == 0
        assert f"{host} is drained at" in why(lote, "too-long")
    finally:
        lote("host", "resume", host)
    assert lote("job", "wait", "too-long")[0] == 0


@pytest.mark.parametrize("command", [["srun", "--pty"], ["salloc"]])
def test_a_job_with_a_terminal_ends_when_the_terminal_closes(slurm, gate, command):
    ours, theirs = pty.openpty()
    words = ["setsid", "--ctty", "--wait", *command, "--gres=gpu:2", *gate.words]
    front = subprocess.Popen(words, cwd=slurm.home, env=slurm.environment, stdin=theirs, stdout=theirs, stderr=theirs)
    os.close(theirs)
    wait_for("the command", gate.waiting)
    os.close(ours)
    front.wait(60)
    wait_for("the end of the command", lambda: not gate.waiting(), 60)
    slurm.run("srun", "--gres=gpu:2", "true")


def test_a_shell_goes_before_the_earlier_jobs_of_its_owner(lote, slurm, gate):
    slurm.submit("--gres=gpu:2", "-o", "/dev/null", "--wrap", gate.wait)
    wait_for("the first job", gate.waiting)
    earlier = slurm.submit("--gres=gpu:2", "-o", "/dev/null", "--wrap", "true")

    def queue() -> list[str]:
        jobs = json.loads(lote("job", "list", "--output", "json")[1])["jobs"]
        return [job for _, job in sorted((job["place"], job["id"]) for job in jobs if "place" in job)]

    (before,) = queue()
    ours, theirs = pty.openpty()
    words = ["setsid", "--ctty", "--wait", "srun", "--pty", "--gres=gpu:2", "true"]
    front = subprocess.Popen(words, cwd=slurm.home, env=slurm.environment, stdin=theirs, stdout=theirs, stderr=theirs)
    os.close(theirs)
    try:
        wait_for("the shell's job", lambda: len(queue()) == 2)
        assert queue()[1] == before
        gate.open()
        assert front.wait(60) == 0
    finally:
        os.close(ours)
    assert slurm.ended(earlier) == {str(earlier): "COMPLETED"}


def test_a_job_log_is_replayed_without_a_cluster(tmp_path):
    lines = ["JobID|User|Submit|Elapsed|Timelimit|AllocTRES"]
    jobs = [("anna", "01:00:00", 3), ("<ben>", "00:10:00", 4), ("carl", "02:00:00", 1), ("carl", "00:30:00", 1)]
    for number, (user, took, gpus) in enumerate(jobs):
        lines.append(f"{number}|{user}|2026-01-01T08:0{number}:00|{took}|{took}|cpu=1,gres/gpu={gpus}")
    (tmp_path / "jobs.txt").write_text("\r\n".join(lines))
    lote = typed(tmp_path / "none", tmp_path)

    def waits(machines: str, *what_if: str) -> dict[str, int]:
        options = ["--machines", machines, *what_if, "--html", "page.html", "--output", "json"]
        said = lote("sim", "replay", "jobs.txt", *options)
        return {user["name"]: user["longestWaitMs"] // 60_000 for user in json.loads(said[1])["byUser"]}

    # Carl's short job passes Ben's, and his long one does not.
    assert waits("8::4") == {"anna": 0, "<ben>": 59, "carl": 68}
    assert waits("8::4", "--each", "gpus=3") == {"anna": 0, "carl": 57}
    assert waits("8::4", "--preemptible", "User=carl") == {"anna": 0, "<ben>": 59, "carl": 68}
    assert waits("8::4", "--no-time-limits", "--default-time", "20m")["<ben>"] == 19
    assert waits("2x8::4") == {"anna": 0, "<ben>": 0, "carl": 8}
    page = (tmp_path / "page.html").read_text()
    assert "&lt;ben&gt;" in page and page.count("<svg") == 3
    assert "GPU HOURS" in page

    # Anna borrows three GPUs. Carl's first job finds a free one, and the other jobs would exceed the limit.
    lending = ["--machines", "8::4", "--each", "gpus=1", "--lend", "--preemptible", "User=anna"]
    assert "Users within their limits waited" in lote("sim", "replay", "jobs.txt", *lending)[1]
    totals = json.loads(lote("sim", "replay", "jobs.txt", *lending, "--output", "json")[1])["all"]
    assert (totals["gpuHours"], totals["waitWithinLimitsMs"]) == (5.5, 0)
    assert "name the machines" in lote("sim", "replay", "jobs.txt")[2]


def test_the_commands_of_the_manual(tmp_path):
    cluster = Cluster("scheduling-manual", workers=1)
    try:
        cluster.start()
        cluster.lote("pool", "create", "main", "--machines", "--wait")
        members = json.loads(cluster.lote("host", "list", "--output", "json"))["members"]
        (host,) = [member["name"] for member in members if member["role"] == "worker"]
        lines = lines_of("docs/guides/lab.md", "--default-time")
        rules, _, _ = [cluster.lote(*shlex.split(line.replace("gpu2", host), comments=True)[1:]) for line in lines]
        assert "pool main, the default" in rules and "7 days" in rules and re.search("per idle GPU: +2", rules)
        assert "256 GiB" in cluster.lote("limit", "list") and "new fans" in cluster.lote("host", "list")
    finally:
        cluster.remove()

    sacct, replay = lines_of("docs/development/simulating.md", "lote sim replay")
    fields = re.search(r"-o (\S+)", sacct)[1].replace(",", "|")
    (tmp_path / "jobs.txt").write_text(
        f"{fields}\n1|anna|2026-01-01T08:00:00|Unknown|01:00:00|02:00:00|cpu=64,gres/gpu=8,mem=9G\n"
    )
    code, said, _ = typed(tmp_path / "none", tmp_path)(*replay.split()[1:])
    assert code == 0 and "anna" in said and (tmp_path / "report.html").exists()
