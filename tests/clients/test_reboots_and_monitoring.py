"""Reboots and the history of hosts, metrics, the age of the backup, and the alerts of the status command.

No test reboots this machine. A worker's reboot command only writes to a file, and a new boot is a file mounted over the boot id.
"""

from __future__ import annotations

import os
import signal
import subprocess
import uuid
from urllib.request import urlopen

import pytest
from lote_cluster import binary, free_ports, wait_for

pytestmark = pytest.mark.once


@pytest.fixture
def lote(members, monkeypatch):
    """Runs a command as the operator of a cluster that has a pool and no worker yet."""
    monkeypatch.setenv("LOTE_DATA_DIR", str(members.data("c1")))
    monkeypatch.setenv("LOTE_STATUS_COMMAND", f'echo "$LOTE_STATUS_KINDS|$LOTE_STATUS" >> {members.home}/alerts')
    members.found(**{name: f"127.0.0.1:{port}" for name, port in free_ports().items()})
    members.ok("pool", "create", "main", "--machines")
    return members.ok


def add_worker(members, name: str, *options: str) -> None:
    members.worker(name, "--join", members.token(), *options)
    wait_for("the report of the boot", lambda: "booted" in members.run("host", "show", name)[1])


def boot_again(members, name: str, *options: str) -> None:
    members.running[name].send_signal(signal.SIGINT)
    members.running[name].wait()

    boot_id = members.home / "boot_id"
    boot_id.write_text(f"{uuid.uuid4()}\n")
    script = 'mount --bind "$0" /proc/sys/kernel/random/boot_id && exec "$@"'
    worker = [binary(), "worker", "--data-dir", members.data(name), "--cores", "4", *options]
    members.running[name] = subprocess.Popen(
        ["unshare", "--mount", "sh", "-c", script, boot_id, *worker], env=members.environment()
    )


def history(members, name: str) -> list[str]:
    return [entry["text"] for entry in members.operate("host", "show", name)["history"]]


def lines(members, name: str) -> list[str]:
    path = members.home / name
    return path.read_text().splitlines() if path.exists() else []


def metrics(members) -> dict[str, float]:
    with urlopen(f"{members.endpoints('c1').batch_url}/metrics", timeout=20) as answer:
        samples = [line.rsplit(" ", 1) for line in answer.read().decode().splitlines() if not line.startswith("#")]
    return {name: float(value) for name, value in samples}


def states(lote) -> list[str]:
    return lote("slurm", "sacct", "-XnP", "-o", "State").split()


@pytest.mark.skipif(os.geteuid() != 0, reason="shows a worker another boot id by a mount")
def test_a_machine_reboots_once_when_it_is_idle_and_then_takes_tasks(members, lote, gate):
    calls = members.home / "calls"
    stand_in = ["--reboot-command", f"echo stand-in >> {calls}"]
    add_worker(members, "w1", *stand_in)
    lote("slurm", "sbatch", "-J", "long", "--wrap", f"{gate.wait}; echo first >> {calls}")
    wait_for("the first job", gate.waiting)

    assert "when its running tasks (1 at present) have finished" in lote(
        "host", "reboot", "w1", "--reason", "new kernel"
    )
    waiter = members.start("waiter", "host", "reboot", "w1", "--wait")
    wait_for("the repeated request", lambda: "accepts no new tasks" in members.log("waiter"))
    lote("slurm", "sbatch", "--wrap", f"echo second >> {calls}")
    shown = lote("host", "show", "w1")
    assert "waiting until the machine is idle" in shown and "long" in shown

    members.kill("c1")
    members.coordinator("c1")
    gate.open()
    wait_for("the reboot command", lambda: "stand-in" in lines(members, "calls"))

    # A restart of the worker alone is no reboot.
    members.running["w1"].send_signal(signal.SIGINT)
    members.running["w1"].wait()
    members.worker("w1", *stand_in)
    wait_for("the worker", lambda: "started again" in history(members, "w1")[-1])
    assert members.operate("host", "show", "w1")["reboot"] == "issued"

    boot_again(members, "w1", *stand_in)
    assert waiter.wait(60) == 0 and "w1 has rebooted and is accepting tasks again" in members.log("waiter")
    wait_for("the second job", lambda: states(lote) == ["COMPLETED"] * 2)
    assert lines(members, "calls") == ["first", "stand-in", "second"]
    assert history(members, "w1")[-2:] == [f"rebooted into Linux {os.uname().release}", "resumed"]
    assert "reboot machine w1" in lote("events", "--audit")


def test_a_reboot_that_cannot_work_names_the_reason(members, lote):
    def refusal(*words: str) -> str:
        code, said = members.run("host", "reboot", *words)
        assert code == 1, said
        return said

    add_worker(members, "plain")
    add_worker(members, "failing", "--reboot-command", "echo Access denied; exit 4")
    assert "its worker has no reboot command" in refusal("plain")
    assert "is a coordinator" in refusal("c1")
    assert "no member is called `other`" in refusal("other")
    assert "`lote host drain plain` first" in refusal("failing")
    assert "drain of" not in lote("status")

    lote("host", "drain", "plain")
    reason = "its reboot command exited with 4: Access denied"
    assert reason in refusal("failing", "--wait")
    assert f"worker failing is drained, as {reason}" in members.run("status", "--check")[1]


def test_a_machine_keeps_its_name_and_history_after_its_removal(members, lote):
    add_worker(members, "w1", "--epilog", "echo scratch is full; false")
    lote("slurm", "sbatch", "--wait", "--wrap", "true")
    wait_for("the drain in the log", lambda: "scratch is full" in members.log("c1"))
    assert "w1" in lote("inspect", "node", "main", "w1")
    lote("host", "resume", "w1")
    lote("host", "remove", "w1")

    joined, software, size, *later = history(members, "w1")
    assert joined == "joined the cluster" and software.startswith("runs lote") and size.startswith("offers")
    assert later == ["drain: its epilog exited with 1: scratch is full", "resumed", "removed from the cluster"]
    assert "state     removed" in lote("host", "show", "w1")
    assert lote("slurm", "sacct", "-XnP", "-o", "NodeList") == "w1\n"


def test_metrics_show_gpus_the_queue_and_the_backup(members, lote, gate):
    add_worker(members, "w1", "--gpus", "3")
    for options in ([], [], ["--hold"]):
        lote("slurm", "sbatch", "--gres=gpu:2", *options, "--wrap", gate.wait)
    wait_for("the first job", gate.waiting)
    wait_for("a waiting time", lambda: metrics(members)["lote_longest_wait_seconds"] > 0)

    found = metrics(members)
    assert found['lote_host_info{host="1",name="w1",state="joined"}'] == 1
    assert found['lote_host_gpus{host="1",name="w1",state="allocated"}'] == 2
    assert found['lote_host_gpus{host="1",name="w1",state="free"}'] == 1
    assert found["lote_waiting_jobs"] == 1
    assert "lote_backup_age_seconds" not in found and "backup   none recorded" in lote("status")

    lote("backup", "monday")
    members.kill("c1")
    members.coordinator("c1")
    assert metrics(members)["lote_backup_age_seconds"] < 120
    assert members.operate("status")["lastBackup"]


def test_the_status_command_hears_of_a_fault_and_of_its_end_across_a_restart(members, lote):
    add_worker(members, "w1", "--epilog", "echo 'no $HOME'; false")
    lote("slurm", "sbatch", "--wait", "--wrap", "true")
    wait_for("the alert", (members.data("c1") / "reported-status").exists, 60)
    degraded = members.run("status", "--check")[1].strip()
    assert "no $HOME" in degraded

    lote("host", "resume", "w1")
    members.kill("c1")
    members.coordinator("c1")
    wait_for("the second alert", lambda: len(lines(members, "alerts")) > 1, 60)
    assert lines(members, "alerts") == [f"unfit_worker|{degraded}", "|OK"]
