"""`lote schedule`, as people type it."""

from __future__ import annotations

import json

import pytest
from harness.commands import run
from harness.one_job import POOL
from harness.promises import RIGHTS_ARE_KEPT, promise
from harness.signed_in import Person
from harness.unix_users import new_user_id
from lote_cluster import Cluster, wait_for
from raw import RawBatch
from typed import typed

pytestmark = pytest.mark.once


@pytest.fixture(scope="module")
def own():
    cluster = Cluster("schedules", workers=1)
    try:
        cluster.start()
        RawBatch(cluster.endpoints).send("POST", "/pools", body={**POOL, "taskSlotsPerNode": 4}).expect(201)
        yield cluster
    finally:
        cluster.remove()


def lote(own, *arguments, **options):
    """`--` and what follows must come last."""
    at = arguments.index("--") if "--" in arguments else len(arguments)
    folder = ["--data-dir", str(own.data_dir)]
    return run(*arguments[:at], *folder, *arguments[at:], timeout=60, **options)


def shown(own, schedule):
    return json.loads(lote(own, "schedule", "show", schedule, "--output", "json")[1])


def test_a_schedule_from_its_first_job_to_its_end(own, tmp_path):
    script = tmp_path / "report.py"
    script.write_text("import os; print('report of', os.environ['TEAM'])")
    code, said = lote(
        own, "schedule", "create", "nightly", "--every", "1d", "--window", "2h", "--end", "30d", "--pool", "p",
        "--env", "TEAM=ours", "--file", str(script), "--time-limit", "10m", "--", "python3", "report.py",
    )  # fmt: skip
    assert code == 0 and "will create its next job in" in said, said
    first = "nightly:job-1"
    wait_for("the end of the first job", lambda: '"completed"' in lote(own, "show", first, "--output", "json")[1])
    assert lote(own, "job", "cat", first) == (0, "report of ours\n")
    code, said = lote(own, "schedule", "list")
    assert code == 0 and "nightly" in said and "1d" in said and first in said, said
    # Only what is given changes.
    code, said = lote(own, "schedule", "change", "nightly", "--every", "12h")
    assert code == 0, said
    times = shown(own, "nightly")["schedule"]
    assert (times["recurrenceInterval"], times["startWindow"]) == ("PT12H", "PT2H") and "doNotRunAfter" in times
    # Its files stay for the jobs to come when a job goes.
    assert lote(own, "job", "delete", first)[0] == 0
    (files,) = [item["value"] for item in shown(own, "nightly")["jobSpecification"]["metadata"]]
    assert RawBatch(own.endpoints) and files.startswith("lote-files-")
    code, said = lote(own, "schedule", "create", "nightly", "--replace", "--every", "1m", "--pool", "p", "--", "date")
    assert code == 0 and shown(own, "nightly")["jobSpecification"]["jobManagerTask"]["commandLine"] == "date", said
    for verb, state in [("disable", "disabled"), ("enable", "active"), ("end", "completed")]:
        code, said = lote(own, "schedule", verb, "nightly")
        assert code == 0, said
        wait_for(f"it is {state}", lambda state=state: shown(own, "nightly")["state"] == state)
    assert lote(own, "schedule", "create", "nightly", "--pool", "p", "--file", str(script), "--", "date")[0] == 1
    assert lote(own, "schedule", "delete", "nightly")[0] == 0
    assert "lote-files-" not in lote(own, "storage", "ls")[1]
    wait_for("its deletion", lambda: lote(own, "schedule", "list") == (0, "no schedules\n"))


def test_what_is_refused_is_named(own):
    create = ["schedule", "create", "wrong", "--pool", "p"]
    for arguments, why in [
        (["--every", "10s"], "it must be a minute or more"),
        (["--start-after", "tonight"], "`tonight` is not a time"),
        (["--array", "1-3"], "several tasks cannot be used with a schedule"),
        (["--preemptible"], "never preempted"),
        (["--hold"], "the schedule's own times"),
        (["--needs", "licence"], "no limit `licence`"),
        (["--image", "two words"], "not the name of an image"),
    ]:
        code, said = lote(own, *create, *arguments, "--", "true")
        assert code != 0 and why in said, said
    code, said = lote(own, "schedule", "change", "none", "--every", "1h")
    assert code != 0 and "none" in said, said
    assert lote(own, "schedule", "list") == (0, "no schedules\n")


@pytest.fixture
def machine(own_cluster):
    cluster = own_cluster("scheduled", workers=1, cores=4, variables={"LOTE_GPUS": "2", "LOTE_TASK_USERS": "worker"})
    cluster.start()
    cluster.lote("pool", "create", "all", "--machines", "--wait")
    return cluster


def test_options_outlive_a_restart_and_a_change_through_azure(machine, tmp_path):
    options = ["--start-after=1d", "--gpus=1", "--cores=1", "--memory=200M"]
    options += ["--no-requeue", "--time-limit=9m", "--signal=USR1"]
    line = 'echo "$PWD gpu $CUDA_VISIBLE_DEVICES"'
    code, said = lote(machine, "schedule", "create", "fit", *options, "--cwd", str(tmp_path), "--", "sh", "-c", line)
    assert code == 0, said
    machine.stop()
    machine.start()

    job = shown(machine, "fit")["jobSpecification"]
    assert job["jobManagerTask"]["commandLine"] == f"sh -c '{line}'"
    changed = {"schedule": {}, "jobSpecification": job | {"priority": 5}}
    RawBatch(machine.endpoints).send("PUT", "/jobschedules/fit", body=changed).expect(200)

    machine.lote("job", "wait", "fit:job-1")
    assert machine.lote("job", "cat", "fit:job-1") == f"{tmp_path} gpu 0\n"
    assert typed(machine.data_dir, tmp_path)("slurm", "sacct", "-anXP", "-o", "ReqMem")[1] == "200M\n"


def test_a_job_of_a_schedule_waits_for_what_it_reserves(machine, gate):
    machine.lote("limit", "set", "licence", "1")
    assert lote(machine, "job", "submit", "--gpus", "2", "--needs", "licence", "--", *gate.words)[0] == 0
    wait_for("the task that holds both GPUs", gate.waiting)

    waiting = {"gpu": "--gpus=1", "licence": "--needs=licence", "whole": "--exclusive"}
    for name, option in ({"far": "--label=far"} | waiting | {"free": "--priority=9"}).items():
        assert lote(machine, "schedule", "create", name, option, "--", "true")[0] == 0
    machine.lote("job", "wait", "free:job-1")
    state = lambda name: RawBatch(machine.endpoints).send("GET", f"/jobs/{name}:job-1/tasks/1").json()["state"]
    assert [state(name) for name in waiting] == ["active"] * 3

    gate.open()
    machine.lote("job", "wait", *(f"{name}:job-1" for name in waiting))
    assert state("far") == "active"
    assert "nothing runs" in lote(machine, "schedule", "create", "huge", "--gpus", "9", "--", "true")[1]


def test_the_route_keeps_owners_and_applies_a_request_once(machine, tmp_path):
    anna, ben = (Person(machine, tmp_path, name, new_user_id()) for name in ("anna", "ben"))
    job = {"key": "once", "pool": "all", "command": ["true"]}
    request = {"id": "hers", "times": {"everyS": 86_400}, "job": job}
    post = lambda **fields: anna.send("POST", "/lote/schedules", request | {"job": job | fields})
    assert [post().status, post().status, post(key="other").status] == [200, 200, 409]
    assert "--max-parallel cannot be used with a schedule" in post(maxParallel=2).message

    replace = ["schedule", "create", "hers", "--replace", "--every", "1d"]
    with promise(RIGHTS_ARE_KEPT):
        assert "belongs to `anna`" in ben(*replace, "--", "date")[2]
        assert anna(*replace, "--priority", "5", "--", "date")[0] == 1
    assert lote(machine, *replace, "--priority", "5", "--", "date")[0] == 0
    assert shown(machine, "hers")["jobSpecification"]["owner"] == "anna"
    assert anna(*replace, "--priority", "5", "--", "id")[0] == 0


def test_a_deletion_removes_the_uploads_of_the_owner_and_no_others(machine, tmp_path):
    anna, ben = (Person(machine, tmp_path, name, new_user_id()) for name in ("anna", "ben"))
    (anna.folder / "data").touch()
    create = ["schedule", "create", "hers", "--every", "1d"]
    assert anna(*create, "--file", "data", "--", "true")[0] == 0
    assert anna(*create, "--replace", "--", "true")[0] == 0
    assert "lote-files-" in machine.lote("storage", "ls")
    machine.lote("schedule", "delete", "hers")
    assert "lote-files-" not in machine.lote("storage", "ls")

    hers = "lote-files-hers"
    anna.store("PUT", f"/{hers}?restype=container").expect(201)
    job = {"poolInfo": {"poolId": "all"}, "metadata": [{"name": "lote-files", "value": hers}]}
    ben.send("POST", "/jobs", {"id": "once", **job}).expect(201)
    ben.send("POST", "/jobschedules", {"id": "his", "schedule": {}, "jobSpecification": job}).expect(201)
    machine.lote("job", "delete", "once")
    machine.lote("schedule", "delete", "his")
    ben.send("POST", "/lote/schedules", {"id": "not valid", "job": {"key": "k", "sent": hers}}).expect(400)
    with promise(RIGHTS_ARE_KEPT):
        assert hers in machine.lote("storage", "ls")


def test_a_notice_is_private_and_goes_with_its_schedule(machine, tmp_path, gate):
    anna, ben = (Person(machine, tmp_path, name, new_user_id()) for name in ("anna", "ben"))
    # The job never ends before the schedule is deleted, so nothing is posted.
    hook = f"{machine.endpoints.batch_url}/secret-hook"
    assert anna("schedule", "create", "hers", "--share", "--notify", hook, *gate.words)[0] == 0

    notice = "/jobs/hers%3Ajob-1-notify"
    assert b"secret-hook" in anna.send("GET", notice).body
    with promise(RIGHTS_ARE_KEPT):
        for path in (notice, f"{notice}/tasks/1", "/jobs", "/jobschedules/hers", "/jobschedules/hers/jobs"):
            assert b"secret-hook" not in ben.send("GET", path).body, path

    assert anna("schedule", "delete", "hers")[0] == 0
    wait_for("the deletion of all jobs", lambda: not anna.send("GET", "/jobs").json()["value"])
