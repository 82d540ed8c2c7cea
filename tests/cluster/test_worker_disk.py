"""What becomes of a worker's tasks and files when its disk has a fault, and that a sound disk raises no alarm."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import time
from contextlib import ExitStack

import pytest
from disk_lab import DiskLab
from faulty_disk import Fault, faulty_disks  # noqa: F401
from harness.moved_clock import HOUR, MovedClock
from harness.promises import NOTHING_IS_LOST, NOTHING_RUNS_TWICE, promise
from lote_cluster import binary, wait_for
from readiness import page
from rig import cli
from rig.process import Process, crash_host

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(240)]

IS_FULL_SIZE = os.environ.get("LOTE_SLOW") == "1"
SHORT_LEASE_S = 10


def lote(cluster, *arguments) -> str:
    coordinator = cluster.coordinators["c1"]
    environment = {**os.environ, "LOTE_DATA_DIR": str(coordinator.data_dir)}
    with coordinator.host.entered():
        done = subprocess.run([binary(), *arguments], env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def submit(cluster, job: str, script: str, *options: str) -> None:
    lote(cluster, "submit", "--pool", "p", "--id", job, *options, "--", "sh", "-c", script)


def wait_for_status(cluster, text: str) -> None:
    wait_for(f"`{text}` in the status", lambda: text in " ".join(lote(cluster, "status").split()), 90, interval=0.5)


def assert_no_alarm(cluster) -> None:
    """A monitor logs every change of its verdict, however short."""
    for member in cluster.members.values():
        assert "disk_monitor" not in member.log.read_text()


@pytest.fixture
def disk(faulty_disks, folder):  # noqa: F811
    return faulty_disks(folder / "w1")


@pytest.fixture
def cluster(disk, lote_cluster):
    cluster = lote_cluster(coordinators=1, workers=1, lease=60)
    lote(cluster, "pool", "create", "p", "--nodes", "1", "--slots", "3", "--wait")
    return cluster


@pytest.mark.parametrize("fault", [Fault.IO_ERRORS, Fault.READ_ONLY, Fault.VANISHED], ids=lambda fault: fault.value)
def test_only_a_task_that_needs_the_disk_runs_again(cluster, disk, folder, fault, gate, second_gate):
    starts = folder / "starts"
    submit(cluster, "earlier", "echo kept >result", "--wait")
    submit(cluster, "writes", f'echo writes >>{starts}; {gate.wait}; echo 1 >"$AZ_BATCH_TASK_WORKING_DIR/result"')
    submit(cluster, "computes", f"echo computes >>{starts}; {second_gate.wait}")
    wait_for("both tasks", lambda: gate.waiting() and second_gate.waiting())

    disk.inject(fault)
    submit(cluster, "new", f"echo new >>{starts}")
    gate.open()
    wait_for_status(cluster, "the disk of worker w1")
    wait_for("the closed node", lambda: "DiskFault" in lote(cluster, "node", "list", "p"))
    second_gate.open()
    lote(cluster, "job", "wait", "computes")
    assert "new" not in starts.read_text()
    assert "disk_monitor" in cluster.workers["w1"].log.read_text()

    disk.heal()
    for job in ("writes", "new"):
        lote(cluster, "job", "wait", job)
    with promise(NOTHING_RUNS_TWICE):
        assert sorted(starts.read_text().split()) == ["computes", "new", "writes", "writes"]
    with promise(NOTHING_IS_LOST):
        lote(cluster, "job", "collect", "earlier", "result", "--to", folder / "collected")
        assert [file.read_text() for file in folder.glob("collected/**/result")] == ["kept\n"]


def test_what_a_repaired_disk_has_lost_reaches_no_result(cluster, disk, folder, gate):
    project = folder / "project"
    project.mkdir()
    (project / "model").write_text("model\n")
    script = f"echo early >out; {gate.wait}; cat {project}/model >>out"
    submit(cluster, "job", script, f"--with={project}", "--store=out", "--store-in=lote:made")
    first_run = wait_for("the task", gate.waiting)

    disk.fail_with_unsynced_data()
    wait_for_status(cluster, "the disk of worker w1")
    disk.heal()
    wait_for("the second run", lambda: set(gate.waiting()) - set(first_run), 120)
    gate.open()

    lote(cluster, "job", "wait", "job")
    lote(cluster, "storage", "cp", "lote:made/out", folder / "out")
    with promise(NOTHING_IS_LOST):
        assert (folder / "out").read_text() == "early\nmodel\n"


def test_a_hung_disk_is_named_although_it_blocks_the_actors(cluster, disk, gate):
    submit(cluster, "earlier", "true", "--wait")
    submit(cluster, "held", gate.wait)
    wait_for("the task", gate.waiting)
    disk.inject(Fault.HUNG)
    # The node's actor itself moves the task's directory aside.
    lote(cluster, "job", "delete", "earlier")

    wait_for_status(cluster, f"the disk of worker w1 does not respond, so it takes no tasks ({disk.folder}")
    assert 'name="w1",state="stalled"} 1' in page(cluster.coordinators["c1"], "/metrics")[1]
    assert json.loads(lote(cluster, "show", "held", "--output", "json"))["overview"]["stalledMachine"] == "w1"

    disk.heal()
    gate.open()
    submit(cluster, "later", "true", "--wait")


def start_a_task_and_block_the_actors(lab: DiskLab, disk, gate) -> list[int]:
    """Returns the processes of a task on w1 that may run only while its worker has a lease."""
    # Each worker has room for one such node.
    lab.lote("c1", "pool", "create", "farm", "--nodes=2", "--cores=2")
    lab.lote("c1", "pool", "set", "farm", "--if-cut-off=stop")
    lab.lote("c1", "submit", "--id=earlier", "--wait", "--shell", "true")
    lab.lote("c1", "submit", "--id=healthy", "--shell", gate.wait)
    processes = wait_for("the task", gate.waiting)
    lab.cluster.add_worker()

    disk.inject(Fault.HUNG)
    # The node's actor itself moves the task's directory aside.
    lab.lote("c1", "job", "delete", "earlier")
    return processes


def test_a_hung_disk_costs_no_lease(disk, lote_cluster, gate):
    lab = DiskLab(lote_cluster(coordinators=3, workers=1, lease=SHORT_LEASE_S))
    processes = start_a_task_and_block_the_actors(lab, disk, gate)

    # A disk counts as hung only after two such leases.
    wait_for("the closed node", lambda: "DiskFault" in lab.lote("c1", "node", "list", "farm"), 90, 0.5)
    assert gate.waiting() == processes
    lab.lote("c1", "submit", "--wait", "--shell", "true")

    # The worker needs a new session, for which it cannot ask its actors.
    lab.cluster.leader().change_build(None)
    end = time.monotonic() + 2 * SHORT_LEASE_S
    wait_for("two more leases", lambda: time.monotonic() > end, 3 * SHORT_LEASE_S)
    assert gate.waiting() == processes
    assert "w1" in cli.sessions(lab.cluster.leader().status())

    disk.heal()
    lab.lote("c1", "submit", "--host=w1", "--wait", "--shell", "true")
    with promise(NOTHING_RUNS_TWICE):
        assert gate.waiting() == processes
    gate.open()
    lab.lote("c1", "wait", "healthy")
    assert "was blocked" in lab.cluster.workers["w1"].log.read_text()


def test_a_removed_worker_with_a_hung_disk_stops_its_task_before_the_next_run(disk, lote_cluster, gate):
    lab = DiskLab(lote_cluster(coordinators=1, workers=1, lease=SHORT_LEASE_S))
    first_run = set(start_a_task_and_block_the_actors(lab, disk, gate))

    lab.lote("c1", "host", "remove", "--force", "w1")
    wait_for("the second run", lambda: set(gate.waiting()) - first_run, 90)
    with promise(NOTHING_RUNS_TWICE):
        assert first_run.isdisjoint(gate.waiting())


def test_a_sleep_during_a_probe_raises_no_alarm(faulty_disks, lote_cluster, folder, monkeypatch):  # noqa: F811
    disks = [faulty_disks(folder / name) for name in ("c1", "w1")]
    clock = MovedClock(folder)
    monkeypatch.setitem(cli.ENVIRONMENT, "LD_PRELOAD", clock.variables["LD_PRELOAD"])
    cluster = lote_cluster(coordinators=1, workers=1, lease=60)
    lote(cluster, "pool", "create", "p", "--nodes", "1", "--wait")

    # Every monitor begins a probe within this time, and cannot finish it.
    for disk in disks:
        disk.inject(Fault.HUNG)
    time.sleep(6)
    for member in cluster.members.values():
        os.kill(member.process.pid, signal.SIGSTOP)
    time.sleep(21)

    clock.suspend(8 * HOUR)
    for member in cluster.members.values():
        member.thaw()
    time.sleep(2)
    assert_no_alarm(cluster)


@pytest.mark.timeout(1200)
def test_a_busy_machine_raises_no_alarm(lote_cluster, folder):
    """All members share the machine's disk with `dd`, and its cores with 30 endless loops."""
    cluster = lote_cluster(coordinators=3, workers=2, lease=60)
    lote(cluster, "pool", "create", "p", "--nodes", "2", "--wait")
    lab = DiskLab(cluster)

    writer = f"while dd if=/dev/zero of={folder}/ballast bs=1M count=2048 conv=fsync; do :; done"
    with ExitStack() as load:
        load.callback(crash_host, cluster.client)
        for script in [writer, *["while :; do :; done"] * 30]:
            load.callback(Process(cluster.client, ["sh", "-c", script], folder / "load.log").kill)

        end = time.monotonic() + (600 if IS_FULL_SIZE else 20)
        while time.monotonic() < end:
            lote(cluster, "submit", "--pool", "p", "--input", "files/c1-large", "--wait", "--shell", "true")
            assert "unusable" not in lote(cluster, "node", "list", "p")

    assert_no_alarm(cluster)
    assert lab.repaired_chunks("c1") == 0
