"""The table of faults for `lote worker --temporary`: each kind of job meets each way in which such a worker ends.

The worker runs on another machine, as another user and without the submitter's folder, as in a pod or an allocation.
"""

from __future__ import annotations

import re
import shlex
import signal
import stat
import time
from collections.abc import Callable
from pathlib import Path

import pytest
from harness.gates import Gate
from harness.promises import NOTHING_IS_LOST, NOTHING_RUNS_TWICE, promise
from lote_cluster import wait_for
from rig import names
from rig.process import Process, crash_host
from rig.remote_site import SYSTEM_PATH, RemoteSite

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(400)]

PATIENCE = 120
#: The time between SIGTERM and SIGKILL that Slurm and Kubernetes give by default.
KILL_WAIT = 30
NO_CONNECTION = 4
UNSENT_RESULTS = 5

#: `work NAME` notes its start, and waits at the gate. After SIGTERM it saves a checkpoint, and exits with 0.
WORK = """#!/bin/sh
trap 'echo saved > $1.checkpoint; echo interrupted; exit 0' TERM
echo "$1 starts from: $(cat $1.checkpoint 2>/dev/null)"
echo start >> {marks}/$1
{gate.poll}
echo "$(id -un) has finished" | tee $1.result
echo finish >> {marks}/$1
"""
#: The options of each kind of job.
KINDS = {
    "snapshot": "--here --bring always",
    "scratch": "--folder .",
    "no-requeue": "--here --bring always --no-requeue",
}


class Queue:
    """A personal queue, and a machine on which temporary workers start."""

    def __init__(self, network, folder: Path, gate: Gate):
        self.network = network
        self.gate = gate
        self.site = RemoteSite(network, folder, path=f"/home/bin:{SYSTEM_PATH}")
        self.machine = self.site.login
        self.workstation = self.site.add_workstation()
        self.project = self.workstation.user.write("project/input", "").parent
        self._folder = folder
        self._workers = 0

        program = self.site.user.home.parent / "bin/lote"
        program.parent.mkdir()
        program.hardlink_to(self.workstation.user.home.parent / "bin/lote")

        self.marks = gate.folder / "marks"
        self.marks.mkdir()
        self.marks.chmod(0o777)
        self.work = gate.folder / "work"
        self.work.write_text(WORK.format(marks=self.marks, gate=gate))
        self.work.chmod(0o755)

    def open_to_workers(self) -> None:
        self.run(f"lote up --detach --allow-join --advertise {self.workstation.host.address} --lease-seconds 10")
        token = re.search(r"lote1\.\S+", self.run("lote token create --uses 9"))
        assert token
        self.site.user.write("token", f"{token[0]}\n")

    def run(self, lines: str) -> str:
        return self.workstation.run(f"cd project\n{lines}").stdout

    def start_worker(self, options: str = "--temporary") -> Process:
        self._workers += 1
        line = f"exec lote worker {options} --cores 1 --label pod --no-discover --join - < token"
        return self.machine.start(line, self._folder / f"worker-{self._workers}.log")

    def submit(self, kinds: list[str]) -> None:
        for kind in kinds:
            self.run(f"lote submit --id {kind} --label pod {KINDS[kind]} -- {self.work} {kind}")

    def marks_of(self, kind: str) -> list[str]:
        path = self.marks / kind
        return path.read_text().split() if path.exists() else []

    def wait_for_marks(self, kinds: list[str], marks: list[str]) -> None:
        wait_for(f"{marks} of {kinds}", lambda: all(self.marks_of(kind) == marks for kind in kinds), PATIENCE)

    def temporary_hosts(self) -> list[str]:
        return re.findall(r"\blogin-[0-9a-f]{6}\b", self.run("lote host list"))

    def data_folders(self) -> list[Path]:
        return list(self.machine.var_tmp.glob("lote-worker-*"))


@pytest.fixture
def queue(network, folder, gate) -> Queue:
    return Queue(network, folder, gate)


def wait_for_exit(worker: Process, exit_code: int = 0, timeout: float = PATIENCE) -> None:
    wait_for("the worker's exit", lambda: not worker.is_running(), timeout)
    assert worker.exit_code() == exit_code, worker.log_tail()


def time_limit(queue: Queue, workers: list[Process]) -> None:
    for worker in workers:
        wait_for_exit(worker)
        assert "the time limit is near" in worker.log.read_text()


def scancel(queue: Queue, workers: list[Process]) -> None:
    """SIGTERM for every process. The workers have to exit before SIGKILL would follow."""
    # A task may exit before the keeper has its signal, and the keeper doubts that for a tenth of the task's run time.
    began = time.monotonic()
    wait_for("five seconds of work", lambda: time.monotonic() > began + 5)

    for pid in queue.machine.processes():
        names.send_signal(pid, signal.SIGTERM)
    for worker in workers:
        wait_for_exit(worker, timeout=KILL_WAIT)


def sigterm_for_the_worker(queue: Queue, workers: list[Process]) -> None:
    for worker in workers:
        assert worker.stop(KILL_WAIT) == 0, worker.log_tail()


def removed(queue: Queue, workers: list[Process]) -> None:
    for host in queue.temporary_hosts():
        queue.run(f"lote host remove {host}")
    for worker in workers:
        wait_for_exit(worker)


def sigterm_during_a_short_outage(queue: Queue, workers: list[Process]) -> None:
    queue.network.cut(queue.machine.host)
    for worker in workers:
        names.send_signal(worker.pid, signal.SIGTERM)
    wait_for("the tasks to end", lambda: not queue.machine.processes(str(queue.work)))

    queue.network.heal()
    for worker in workers:
        wait_for_exit(worker, timeout=KILL_WAIT)


Fault = Callable[[Queue, list[Process]], None]
FAULTS = [time_limit, scancel, sigterm_for_the_worker, removed, sigterm_during_a_short_outage]


@pytest.mark.parametrize("fault", FAULTS, ids=lambda fault: fault.__name__)
def test_a_worker_gives_its_tasks_back_and_leaves_nothing(queue: Queue, fault: Fault):
    queue.open_to_workers()
    queue.submit(list(KINDS))
    # The workers share a machine, and each takes one task.
    options = "--temporary=60s" if fault is time_limit else "--temporary"
    workers = [queue.start_worker(options) for _ in KINDS]
    queue.wait_for_marks(list(KINDS), ["start"])
    assert [stat.S_IMODE(folder.stat().st_mode) for folder in queue.data_folders()] == [0o700] * len(KINDS)

    fault(queue, workers)
    wait_for("the last process", lambda: not queue.machine.processes())
    assert (queue.data_folders(), queue.temporary_hosts()) == ([], [])

    # The token still works, and the tasks continue from what they have saved.
    queue.gate.open()
    successor = queue.start_worker()
    queue.run("lote wait snapshot; lote wait scratch; ! lote wait no-requeue")
    assert successor.stop(KILL_WAIT) == 0, successor.log_tail()

    with promise(NOTHING_IS_LOST):
        assert queue.run("lote logs snapshot") == "snapshot starts from: saved\nab123 has finished\n"
        assert (queue.project / "snapshot.result").read_text() == "ab123 has finished\n"
        assert (queue.project / "no-requeue.checkpoint").read_text() == "saved\n"
    with promise(NOTHING_RUNS_TWICE):
        assert queue.marks_of("no-requeue") == ["start"]
        assert queue.marks_of("snapshot") == queue.marks_of("scratch") == ["start", "start", "finish"]

    assert queue.run("lote logs snapshot --attempt 1") == "snapshot starts from: \ninterrupted\n"
    assert queue.run("lote logs scratch --tail 1") == "ab123 has finished\n"


def test_logs_outlive_an_idle_worker(queue: Queue):
    queue.open_to_workers()
    script = "seq 400000; echo 'ValueError: no data' >&2; exit 3"
    queue.run(f"lote submit --id long --label pod --folder . -- sh -c {shlex.quote(script)}")
    queue.run("lote submit --id silent --label pod --folder . -- true")

    worker = queue.start_worker("--temporary --idle-seconds 10")
    wait_for_exit(worker)
    assert "idle for 10" in worker.log.read_text()

    lines = queue.run("lote logs long").splitlines()
    assert (lines[0], lines[-1]) == ("1", "400000")
    assert queue.run("lote logs long --tail 2") == "399999\n400000\n"
    assert queue.run("lote logs long --stderr --follow") == "ValueError: no data\n"
    assert queue.run("lote logs silent") == ""
    assert "ValueError: no data" in queue.run("lote job failures long || true")


def test_tasks_outlast_a_connection_that_drops(queue: Queue):
    queue.open_to_workers()
    queue.submit(["snapshot"])
    worker = queue.start_worker("--temporary --idle-seconds 5 --log info")
    queue.wait_for_marks(["snapshot"], ["start"])

    # The result waits for longer than the idle time, and the worker stays.
    queue.network.cut(queue.machine.host)
    queue.gate.open()
    wait_for("three dials", lambda: worker.log.read_text().count("no session with") >= 3, PATIENCE)
    queue.network.heal()
    queue.run("lote wait snapshot")
    wait_for_exit(worker)

    with promise(NOTHING_RUNS_TWICE):
        assert queue.marks_of("snapshot") == ["start", "finish"]
    assert (queue.project / "snapshot.result").exists()


def test_a_result_that_cannot_be_sent_stays_on_the_machine(queue: Queue):
    queue.open_to_workers()
    queue.submit(["snapshot"])
    worker = queue.start_worker()
    queue.wait_for_marks(["snapshot"], ["start"])

    queue.network.cut(queue.machine.host)
    assert worker.stop(KILL_WAIT) == UNSENT_RESULTS, worker.log_tail()
    wait_for("the last process", lambda: not queue.machine.processes())

    place = re.search(r"files remain on login in /var/tmp/(\S+)", worker.log.read_text())
    assert place, worker.log_tail()
    with promise(NOTHING_IS_LOST):
        assert (queue.machine.var_tmp / place[1] / "snapshot.checkpoint").read_text() == "saved\n"


def test_a_remote_keeps_a_result_that_cannot_be_sent(queue: Queue):
    queue.run("lote up --detach; lote remote add gpu1")
    queue.run(f"lote submit --id snapshot --remote gpu1 -- {queue.work} snapshot")
    queue.wait_for_marks(["snapshot"], ["start"])

    queue.network.cut(queue.machine.host)
    (worker,) = queue.machine.processes("worker --temporary")
    names.send_signal(worker, signal.SIGTERM)
    wait_for("the worker's exit", lambda: worker not in queue.machine.processes(), KILL_WAIT)

    (remote_folder,) = queue.site.remote_folders()
    (rescued,) = (remote_folder / "rescued").iterdir()
    assert re.fullmatch(r"job\d+-1-attempt1-\S+", rescued.name)
    with promise(NOTHING_IS_LOST):
        assert (rescued / "snapshot.checkpoint").read_text() == "saved\n"


def test_a_killed_worker_takes_its_tasks_with_it(queue: Queue):
    queue.open_to_workers()
    queue.submit(["snapshot"])
    queue.run("lote pool set machine --wait-for-machine 15s")
    worker = queue.start_worker()
    queue.wait_for_marks(["snapshot"], ["start"])

    worker.kill()
    wait_for("the last process", lambda: not queue.machine.processes())
    (abandoned,) = queue.data_folders()

    # SIGKILL for every process comes if the grace time is too short.
    queue.start_worker()
    queue.wait_for_marks(["snapshot"], ["start", "start"])
    crash_host(queue.machine.host)

    queue.gate.open()
    successor = queue.start_worker()
    queue.run("lote wait snapshot")
    assert successor.stop(KILL_WAIT) == 0
    with promise(NOTHING_IS_LOST):
        assert list(abandoned.rglob("snapshot.checkpoint"))


def test_a_worker_that_cannot_start_says_why_and_leaves_nothing(queue: Queue):
    def failure(line: str) -> tuple[int, str]:
        done = queue.machine.run(line, check=False)
        assert queue.data_folders() == []
        return done.returncode, done.stderr.splitlines()[-1]

    exit_code, reason = failure("lote worker --temporary")
    assert exit_code == 1
    assert "LOTE_JOIN" in reason

    # The limit of a user namespace applies only to the processes in it.
    without_namespaces = "echo 0 > /proc/sys/user/max_mnt_namespaces; lote worker --temporary --remote-folder remote"
    exit_code, reason = failure(f"unshare --map-root-user sh -ec {shlex.quote(without_namespaces)}")
    assert exit_code == 3
    assert "login cannot run tasks" in reason
    assert "namespaces are disabled" in reason

    queue.open_to_workers()
    queue.run("lote down")
    exit_code, reason = failure("lote worker --temporary --connect-seconds 2 --join - < token")
    assert exit_code == NO_CONNECTION
    assert "could not reach the cluster" in reason
