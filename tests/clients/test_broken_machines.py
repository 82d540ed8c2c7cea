"""One of two machines is broken: its tasks go to the other, and the operator learns why. Also a coordinator with a wrong clock."""

from __future__ import annotations

import json
import os
import shlex
import signal
import subprocess
import uuid

import pytest
from harness.separate_workers import pool_on, problems
from lote_cluster import binary, free_ports, processes_naming, wait_for
from manual import lines_of

pytestmark = pytest.mark.once


@pytest.fixture
def lote(members, monkeypatch):
    """Runs a command as the operator."""
    monkeypatch.setenv("LOTE_DATA_DIR", str(members.data("c1")))
    members.found(**{name: f"127.0.0.1:{port}" for name, port in free_ports().items()})
    return members.ok


@pytest.mark.skipif(os.geteuid() != 0, reason="hides a folder by a mount")
def test_tasks_avoid_the_machine_that_lacks_their_folder(members, lote):
    folder, token = members.home / "home/anna", members.token("--uses", "2")
    folder.mkdir(parents=True)
    members.worker("good", "--join", token)
    hide = ["unshare", "--mount", "sh", "-c", 'mount -t tmpfs none "$0" && exec "$@"', folder.parent]
    worker = [binary(), "worker", "--data-dir", members.data("bad"), "--name", "bad", "--cores", "4", "--join", token]
    members.running["bad"] = subprocess.Popen([*hide, *worker], env=members.environment(), stdout=subprocess.DEVNULL)
    pool_on(members, "good", "bad")

    # A machine that answered at submission would not get the job at all.
    members.running["bad"].send_signal(signal.SIGSTOP)
    job = lote("slurm", "sbatch", "--parsable", "-D", str(folder), "-a", "1-100", "--wrap", "true").split()[0]
    members.running["bad"].send_signal(signal.SIGCONT)
    lote("job", "wait", lote("job", "last").strip())
    rows = lote("slurm", "sacct", "-XnP", "-j", job, "-o", "State,NodeList,Restarts").split()
    assert rows == ["COMPLETED|good|0"] * 100
    assert f"tasks of job {job} start elsewhere, but not on worker bad: " in problems(members)
    assert f"cannot enter {folder}" in problems(members)
    lote("host", "resume", "bad")
    assert problems(members) == "OK\n"

    code, said = members.run("job", "submit", "--wait", "--array", "1-6", "--", "no-such-program")
    assert code != 0 and "6 failed" in said, said
    assert problems(members) == "OK\n", "a task that starts nowhere says nothing about a machine"


def test_the_status_names_a_keeper_that_does_not_answer(members, lote):
    members.worker("frozen", "--join", members.token())
    pool_on(members, "frozen")
    keepers = processes_naming(str(members.data("frozen") / "keeper"))
    (keeper,) = (process for process, command in keepers.items() if " keeper " in command)

    os.kill(keeper, signal.SIGSTOP)
    try:
        wait_for("the fault", lambda: f"`kill -CONT {keeper}`" in problems(members), 60, interval=1)
    finally:
        os.kill(keeper, signal.SIGCONT)
    wait_for("the end of the fault", lambda: problems(members) == "OK\n")


def test_a_failed_prolog_drains_its_machine_and_the_task_runs_elsewhere(members, lote):
    token, calls = members.token("--uses", "2"), members.home / "calls"
    members.worker("bad", "--join", token, "--prolog", "echo no scratch disk; exit 3")
    note = 'echo "{} $LOTE_JOB_NUMBER [$SECRET]" >> ' + str(calls)
    members.worker("good", "--join", token, "--prolog", note.format("before"), "--epilog", note.format("after"))
    pool_on(members, "good", "bad")
    lote("host", "drain", "good")
    job = lote("slurm", "sbatch", "--parsable", "--no-requeue", "--export=SECRET=1", "--wrap", "true").split()[0]
    reason = "its prolog exited with 3: no scratch disk"
    wait_for("the drain", lambda: f"worker bad is drained, as {reason}" in problems(members))
    listed = lote("slurm", "sinfo", "-R", "-h", "-o", "%N|%E").splitlines()
    assert sorted(listed) == [f"bad|{reason}", "good|drained by an operator"]
    lote("host", "resume", "good")
    wait_for("the job", lambda: lote("slurm", "sacct", "-XnP", "-o", "State,Restarts") == "COMPLETED|0\n")
    assert calls.read_text() == f"before {job} []\nafter {job} []\n"


def test_a_failed_health_check_drains_its_machine_which_may_then_be_switched_off(members, lote):
    worker = members.worker("bad", "--join", members.token(), "--health-check", "echo GPU 1 is gone >&2; false")
    wait_for("the drain", lambda: "its health check exited with 1: GPU 1 is gone" in problems(members))
    assert "drain of bad at " in lote("status")
    worker.send_signal(signal.SIGINT)
    wait_for("the machine to be lost", lambda: members.members()["bad"]["state"] == "lost", 60)
    assert problems(members) == "OK\n"


def test_the_commands_of_the_manual(members, lote):
    (line,) = lines_of("docs/guides/outages.md", "lote worker --health-check")
    members.worker("checked", "--join", members.token(), *shlex.split(line)[2:])
    wait_for("the drain", lambda: "worker checked is drained, as its health check" in problems(members))
    lote("pool", "create", "main", "--machines")
    for line in [
        *lines_of("docs/guides/outages.md", "--no-requeue"),
        *lines_of("docs/guides/outages.md", "lote host lease"),
    ]:
        lote(*shlex.split(line, comments=True)[1:])
    assert "30 min" in lote("pool", "set", "main") and "2 min" in lote("host", "lease")


def test_one_start_with_a_clock_that_is_ahead_spoils_nothing(members, lote, monkeypatch):
    members.worker("w", "--join", members.token())
    pool_on(members, "w")
    lote("job", "submit", "--id", "old", "--wait", "--", "true")
    lote("job", "retention", "90d")
    members.kill("c1")
    monkeypatch.setenv("LOTE_TEST_WALL_CLOCK_OFFSET_MS", str(500 * 86_400_000))
    members.coordinator("c1")
    wait_for("the wrong time in the state", lambda: members.log("c1").count("is up") == 2)
    members.kill("c1")
    monkeypatch.delenv("LOTE_TEST_WALL_CLOCK_OFFSET_MS")
    members.coordinator("c1")
    assert "ahead of the clock" in problems(members)
    assert "is not ahead" in lote("host", "clock", "--set")
    members.kill("c1")
    members.coordinator("c1")
    lote("job", "submit", "--id", "new", "--wait", "--", "true")
    assert problems(members) == "OK\n"
    created = {job["id"]: job["creationTime"] for job in json.loads(lote("job", "list", "--output", "json"))["jobs"]}
    assert created["old"] < created["new"] <= members.operate("host", "clock")["clock"]


@pytest.mark.skipif(os.geteuid() != 0, reason="gives a worker another machine's id by a mount")
def test_retries_leave_the_machine_that_fails_every_task(members, lote, gate):
    token = members.token("--uses", "2")
    machine_id = members.home / "machine-id"
    machine_id.write_text(f"{uuid.uuid4()}\n")
    mounts = 'for id in /proc/sys/kernel/random/boot_id /etc/machine-id; do mount --bind "$0" $id; done; exec "$@"'
    worker = [binary(), "worker", "--data-dir", members.data("bad"), "--name", "bad", "--cores", "4", "--join", token]
    command = ["unshare", "--mount", "sh", "-c", mounts, machine_id, *worker]
    members.running["bad"] = subprocess.Popen(command, env=members.environment(), stdout=subprocess.DEVNULL)
    members.worker("good", "--join", token)
    pool_on(members, "good", "bad")
    tasks = ["--array", "1-4", "--shell", f"[ $LOTE_HOST = good ] || exit 3; {gate.wait}"]

    lote("submit", "--id", "retried", "--retries", "1", *tasks)
    wait_for("the reason", lambda: "it failed within seconds on bad" in lote("show", "retried"))
    _, said = members.run("submit", "--id", "once", "--wait", *tasks)
    assert "all 4 tasks of group 1 failed on bad" in said
    assert "all 4 tasks of group 1 failed on bad" in lote("job", "failures", "once")

    gate.open()
    assert "4 succeeded" in lote("job", "wait", "retried")
