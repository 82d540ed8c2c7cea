"""A submitted job is shown in a terminal, addressed by its number, and changed by `lote job set` or a retry."""

from __future__ import annotations

import re

import pytest
from harness.promises import RIGHTS_ARE_KEPT, promise
from harness.small_lab import AZURE, lab, people
from lote_cluster import wait_for
from slurm_commands import Slurm

__all__ = ["lab", "people"]
pytestmark = pytest.mark.once


def test_a_crash_is_explained_to_its_owner_alone(people):
    anna, ben = people
    job = anna.submit("--gpus 1", "echo epoch 1; echo KeyError: label >&2; exit 3")
    wait_for("the error", lambda: anna.show(job)["overview"]["lastError"])
    anna.waits_until(job, "failed")

    assert re.search(
        rf"^{job} +sh -c 'echo epoch.* anna +failed .* 1 +\S+ +[\d.]+ m?s", anna.sees("queue"), re.MULTILINE
    )
    assert re.search(r"exit code +3\nlast error +KeyError: label$", anna.sees(f"job show {job}"), re.MULTILINE)
    for option in ("", "--follow", "--all"):
        assert anna.sees(f"logs {job} {option}") == "epoch 1\nKeyError: label"
    assert anna.sees(f"logs {job} --stdout") == "epoch 1"

    assert anna.ok(f"logs {job}") == "epoch 1\n"
    assert anna.ok("queue").split()[:4] == ["JOB", "OWNER", "STATE", "POOL"]
    assert "KeyError" not in anna.ok(f"job show {job}")
    with promise(RIGHTS_ARE_KEPT):
        assert "KeyError" not in ben.sees("queue") + ben.sees(f"job show {job}") + str(ben.show(job))
        assert re.fullmatch(r"FAILED.*\n1( +-){4} +only the job's owner.*\n", ben.ok(f"job failures {job}"))
    assert re.search(r"(?m)^1 +ended ", ben.ok(f"job tasks {job}"))


def test_every_command_takes_a_number(lab, people, gate):
    anna, ben = people
    job = anna.submit("--id numbered --hold --notify true", f"echo up; touch made; {gate.wait}")
    his = ben.submit("--hold")
    assert anna.show("@last")["job"] == anna.show(job[1:])["job"] == "numbered"
    assert f"@{ben.show('@last')['number']}" == his
    assert job[1:] in anna.ok("slurm squeue -h -o %i").split()
    assert f"write `{job}`" in anna.refused(f"cancel {job[1:]}")
    assert "write `@last`" in anna.refused("logs last")
    assert "there is no job @99999" in anna.refused("cancel @99999")
    assert "is not a valid job reference" in anna.refused("logs @first")

    namesake = anna.submit(f"--id {job[1:]} --after @last:any --hold")
    assert anna.show(job[1:])["awaits"] == ["numbered"], "an id comes before a number"

    for line in ("job hold {}", "job set {} --priority -1", "job release {}"):
        anna.ok(line.format(job))
    wait_for("the task", gate.waiting)
    anna.ok(f"job signal {job} CONT")
    assert anna.ok(f"cancel {job} {namesake}") == f"job numbered is being cancelled\njob {job[1:]} is being cancelled\n"
    anna.waits_until(job, "cancelled")
    gate.open()

    for line in (
        *(f"job {verb} {{}}" for verb in ("retry", "wait", "tasks", "tasks --csv", "failures", "files", "cat")),
        *("job collect {} made", "show {}", "inspect task {} 1", "run --after {} -- true"),
        "job submit --resume --id {} --wait -- true",
    ):
        anna.ok(line.format(job))
    assert "numbered/1" in anna.ok(f"events --job {job}")
    assert "`numbered` was not copied to other machines" in anna.refused(f"job pull {job}")
    lab.lote("account", "token", "issue", "one", "--job", job)
    assert "job numbered" in lab.lote("account", "token", "list")
    assert anna.ok(f"job delete {job}") == "job numbered is being removed\n"


def test_a_retry_gets_more_and_notifies_again(people, gate):
    anna, _ = people
    script = f'[ "$CUDA_VISIBLE_DEVICES" = 0,1 ] || {gate.wait}'
    anna.ok("job submit --id late --gpus 1 --time-limit 1s --notify", 'echo "$LOTE_AFTER"', "--", "sh", "-c", script)
    anna.ok("job wait late-notify")
    first = anna.ok("logs late-notify")
    assert "time limit" in anna.sees("job failures late")
    assert "time limit" in anna.sees("job tasks late") and "TaskEnded" in anna.ok("job tasks late")

    (node,) = re.findall(r"node-\d+", anna.sees("node list main"))
    of_job = [f"{command} late" for command in ("job show", "job tasks", "job failures", "events --job")]
    for line in (
        *of_job,
        "inspect task late 1",
        "pool list",
        "inspect pool main",
        f"inspect node main {node}",
        "status",
    ):
        assert not AZURE.search(anna.sees(line)), line

    assert "lote job retry late" in anna.refused("job set late --gpus 2")
    assert "allows at most" in anna.refused("job retry late --time-limit 6h")
    anna.ok("job retry late --id apart --time-limit 1h --gpus 2")
    anna.ok("job wait apart-notify")
    assert anna.ok("logs apart-notify").startswith("apart: ")

    anna.ok("job retry late --time-limit 1h --gpus 2 --memory 100M --wait")
    assert anna.show("late")["overview"]["timeLimitMs"] == 3_600_000
    anna.ok("job wait late-notify")
    (second,) = anna.ok("logs late-notify").splitlines()
    assert second.startswith("late: ") and second not in first


def test_more_time_keeps_the_rules_by_every_way_in(lab, people, gate):
    anna, ben = people
    job = anna.submit("--id timed --gpus 1 --time-limit 30m", gate.wait)
    wait_for("a second of its run", lambda: (anna.show(job)["overview"]["runMs"] or 0) > 1_500)
    anna.ok(f"job set {job} --task-time-limit 1h")
    assert anna.show(job)["overview"]["timeLeftMs"] > 50 * 60_000
    assert "has not started" in anna.refused(f"job set {job} --gpus 2")
    for option in ("--deadline", "--task-time-limit"):
        assert "has already passed" in anna.refused(f"job set {job} {option} 1s")
    _, printed, note = anna("job", "set", job, "--deadline", "9h")
    assert printed == "job timed has been updated\n" and "after its creation" in note

    reserved = ben.submit("--gpus 2")
    elsewhere = anna.submit("--pool slots --hold --time-limit 6h")
    with promise(RIGHTS_ARE_KEPT):
        assert "belongs to `anna`" in ben.refused(f"job set {job} --task-time-limit 5m")
        for hours, why in ((6, "at most 5 h"), (2, "is needed from")):
            assert why in anna.refused(f"job set {job} --task-time-limit {hours}h")
            assert why in anna.refused(f"slurm scontrol update JobId={job[1:]} TimeLimit={hours}:00:00")
            constraints = {"constraints": {"maxWallClockTime": f"PT{hours}H"}}
            assert why in anna.send("PUT", "/jobs/timed/tasks/1", constraints).message
        assert "at most 5 h" in anna.refused(f"slurm scontrol update JobId={elsewhere[1:]} Partition=main")

    lab.lote("job", "set", job, "--task-time-limit", "6h")
    assert anna.ok(f"slurm squeue -h -j {job[1:]} -o %l") == "6:00:00\n"
    anna.ok(f"slurm scontrol update JobId={job[1:]} TimeLimit=5")
    gate.open()
    ben.ok(f"job wait {reserved}")


def test_a_waiting_job_changes_its_size(people):
    anna, _ = people
    job = anna.submit("--gpus 3", "echo $CUDA_VISIBLE_DEVICES")
    assert "nothing runs" in anna("job", "set", job, "--gpus", "4")[2]
    assert "is not available" in anna.refused(f"slurm scontrol update JobId={job[1:]} Gres=gpu:5")
    anna.ok(f"slurm scontrol update JobId={job[1:]} Gres=gpu:2")
    anna.ok(f"job wait {job}")
    assert anna.ok(f"logs {job}") == "0,1\n"

    sweep = anna.submit("--id sweep --hold --array 1-1500")
    wait_for("all tasks", lambda: anna.show(sweep)["active"] == 1_500)
    anna.ok(f"job set {sweep} --task-time-limit 7m")
    anna.ok(f"slurm scontrol update JobId={sweep[1:]}_2 TimeLimit=9")
    tasks = [anna.send("GET", f"/jobs/sweep/tasks/{task}").json() for task in (1, 2, 999, 1_500)]
    assert [task["constraints"]["maxWallClockTime"] for task in tasks] == ["PT7M", "PT9M", "PT7M", "PT7M"]


def test_a_slurm_script_sees_its_new_size(lab, tmp_path_factory):
    home = tmp_path_factory.mktemp("slurm")
    home.chmod(0o755)
    slurm = Slurm(lab, home, "main")
    script = "echo $SLURM_GPUS_ON_NODE $SLURM_MEM_PER_NODE $((SLURM_JOB_END_TIME - SLURM_JOB_START_TIME))"
    job = slurm.submit("--hold", "--gres=gpu:1", "-t", "5", "-o", "size.out", "--wrap", script)
    lab.lote("job", "set", f"@{job}", "--gpus", "2", "--memory", "200M", "--task-time-limit", "10m")
    lab.lote("job", "release", f"@{job}")
    assert slurm.ended(job) == {str(job): "COMPLETED"}
    assert (home / "size.out").read_text() == "2 200 600\n"


def test_a_task_that_waits_on_its_node_changes_too(people, gate):
    anna, _ = people
    anna.submit("--pool slots", gate.wait)
    wait_for("the first task", gate.waiting)
    job = anna.submit("--pool slots", "echo $CUDA_VISIBLE_DEVICES")
    anna.ok(f"job set {job} --gpus 2")
    gate.open()
    anna.ok(f"job wait {job}")
    assert anna.ok(f"logs {job}") == "0,1\n"


def test_jobs_share_a_name(people):
    anna, _ = people
    first, second = (anna.submit("--name fit --hold") for _ in range(2))
    assert re.findall(r"(@\d+) +fit +anna +held", anna.sees("queue")) == [second, first]
