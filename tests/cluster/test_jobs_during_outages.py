"""A running job during outages of the coordinators and of its machine: how often it starts, and what it misses."""

from __future__ import annotations

import itertools
import json
import os
import signal
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from lote_cluster import binary, wait_for
from rig.figures import tell

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(240)]

LEASE = 2.0
WAIT = 20
#: Writes its process id and the time five times a second, until the file `end` exists.
COUNT = 'echo "run $SLURM_RESTART_COUNT"; until [ -e end ]; do echo $$ $(date +%s.%N) >> ticks; sleep 0.2; done'
RESTARTED = "COMPLETED|1|restarted because its machine stopped answering"


class Lab:
    def __init__(self, cluster, folder: Path, size: tuple[str, ...] = ("--nodes", "2", "--size", "standard_d2s_v3")):
        self.cluster, self.folder = cluster, folder
        self.first = cluster.coordinators["c1"]
        wait_for("the workers", lambda: self.lote("host", "list").count("joined") == len(cluster.workers))
        self.lote("pool", "create", "main", *size, "--wait")
        self.lote("pool", "set", "main", "--wait-for-machine", f"{WAIT}s")

    def lote(self, *words: str) -> str:
        variables = {**os.environ, "LOTE_DATA_DIR": str(self.first.data_dir)}
        with self.first.host.entered():
            done = subprocess.run(
                [binary(), *words],
                cwd=self.folder,
                env=variables,
                capture_output=True,
                text=True,
                timeout=90,
                check=False,
            )
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def submit(self, *options: str, script: str = COUNT):
        """Returns the worker on which the job runs."""
        self.job = self.lote("slurm", "sbatch", "--parsable", "-o", "out", *options, "--wrap", script).strip()
        wait_for("the job", lambda: self.runs() and self.sacct("State") == "RUNNING")
        return self.cluster.workers[self.sacct("NodeList")]

    def sacct(self, fields: str = "State,Restarts,SystemComment") -> str:
        return self.lote("slurm", "sacct", "-XnP", "-j", self.job, "-o", fields).strip()

    def runs(self) -> list[list[float]]:
        """The ticks of each run."""
        ticks, by_process = self.folder / "ticks", {}
        for line in ticks.read_text().split("\n")[:-1] if ticks.exists() else []:
            process, at = line.split()
            by_process.setdefault(process, []).append(float(at))
        return list(by_process.values())

    def has_stopped(self, run: int) -> bool:
        return time.time() - self.runs()[run][-1] > 3

    def silent_machine(self) -> dict | None:
        return json.loads(self.lote("show", f"@{self.job}", "--output", "json"))["overview"].get("silentMachine")

    def outlast_loss(self) -> None:
        """Waits until a worker is lost, and its job has had time to start elsewhere."""
        wait_for("the loss", lambda: "lost" in self.lote("host", "list"), 60)
        lost = time.time()
        wait_for("further ticks", lambda: self.runs()[0][-1] > lost + 3)

    def finish(self, what: str) -> tuple[int, str]:
        """Lets the job end. Returns how often it started, and what `sacct` says."""
        (self.folder / "end").touch()
        wait_for("the job's end", lambda: self.sacct("State") not in ("RUNNING", "PENDING"), 60)
        ticks = sorted(itertools.chain(*self.runs()))
        missing = sum(later - at for at, later in itertools.pairwise(ticks) if later - at > 1)
        starts, said = len(self.runs()), self.sacct()
        tell(f"{what}: {starts} starts, {missing:.0f} s missing, sacct says {said}")
        return starts, said


@pytest.fixture
def lab(lote_cluster, folder):
    return lambda coordinators=1: Lab(lote_cluster(coordinators=coordinators, workers=2, lease=LEASE), folder)


@pytest.mark.parametrize("coordinators", [1, 3])
def test_all_coordinators_are_stopped_for_longer_than_the_wait(lab, coordinators):
    lab = lab(coordinators)
    lab.submit()
    for coordinator in lab.cluster.coordinators.values():
        coordinator.stop()
    stopped = time.time()
    wait_for("more than ten leases", lambda: lab.runs()[0][-1] > stopped + WAIT + 2 * LEASE, 60)
    for coordinator in lab.cluster.coordinators.values():
        coordinator.start()
    for coordinator in lab.cluster.coordinators.values():
        coordinator.wait_until_ready()
    assert lab.finish(f"{coordinators} of {coordinators} coordinators stopped") == (1, "COMPLETED|0|")


def test_the_only_coordinator_stands_still_for_longer_than_the_wait(lab):
    lab = lab()
    lab.submit()
    lab.first.freeze()
    frozen = time.time()
    wait_for("the wait", lambda: lab.runs()[0][-1] > frozen + WAIT + 2 * LEASE, 60)
    lab.first.thaw()
    wait_for("both workers", lambda: lab.lote("host", "list").count("joined") == 2)
    assert lab.finish("the coordinator frozen") == (1, "COMPLETED|0|")


def test_a_worker_is_cut_off_for_less_than_the_wait(lab):
    lab = lab()
    lab.cluster.network.cut(lab.submit().host)
    wait_for("the lease to expire", lambda: "lease expired" in lab.first.log.read_text())
    lab.cluster.network.heal()
    assert lab.finish("worker cut off briefly") == (1, "COMPLETED|0|")


def test_a_worker_is_cut_off_for_more_than_the_wait(lab):
    lab = lab()
    lab.lote("pool", "set", "main", "--wait-for-machine", "3s")
    host = lab.submit().host
    lab.cluster.network.cut(host)
    lab.outlast_loss()
    assert len(lab.runs()) == 1

    forced = f"`lote host remove --force {host.name}`"
    status = " ".join(lab.lote("status").split())
    assert forced in status and f"`lote host remove {host.name}`" not in status
    with pytest.raises(AssertionError, match=f"may still be writing .* {forced}"):
        lab.lote("host", "remove", host.name)
    with pytest.raises(AssertionError, match="still running .* `lote pool delete main --force`"):
        lab.lote("pool", "delete", "main")

    awaited = lab.silent_machine()["awaited"]
    assert "restarting 1 of its tasks" in lab.lote("retry", f"@{awaited['job']}", "--lost", host.name)
    wait_for("the second run", lambda: len(lab.runs()) == 2)
    lab.cluster.network.heal()
    wait_for("the end of the first run", lambda: lab.has_stopped(0), 60)
    assert lab.finish("worker cut off for long") == (2, RESTARTED)
    assert [(lab.folder / name).read_text() for name in ("out.run1", "out")] == ["run \n", "run 1\n"]


def test_a_job_that_is_cancelled_on_a_lost_worker_is_retried_only_on_the_owners_word(lab):
    lab = lab()
    lab.lote("pool", "set", "main", "--wait-for-machine", "3s")
    host = lab.submit().host
    lab.cluster.network.cut(host)
    lab.outlast_loss()
    lab.lote("cancel", f"@{lab.job}")
    wait_for("the cancellation", lambda: lab.sacct("State").startswith("CANCELLED"))

    with pytest.raises(AssertionError, match=f"may still be writing .* --lost {host.name}`"):
        lab.lote("retry", f"@{lab.job}")
    with pytest.raises(AssertionError, match=f"may still be writing .* --force {host.name}`"):
        lab.lote("host", "remove", host.name)
    assert len(lab.runs()) == 1

    lab.lote("retry", f"@{lab.job}", "--lost", host.name)
    wait_for("the second run", lambda: len(lab.runs()) == 2)


def test_a_removal_that_has_begun_waits_for_the_copy_of_a_cancelled_job(lab):
    lab = lab()
    lab.lote("pool", "set", "main", "--wait-for-machine", "3s")
    host = lab.submit(script=f"trap '' TERM; {COUNT}").host
    with ThreadPoolExecutor() as threads:
        removal = threads.submit(lab.lote, "host", "remove", host.name)
        wait_for("the start of the removal", lambda: "draining" in lab.lote("host", "list"))
        lab.cluster.network.cut(host)
        try:
            lab.outlast_loss()
            lab.lote("cancel", f"@{lab.job}")
            wait_for("the cancellation", lambda: lab.sacct("State").startswith("CANCELLED"))

            with pytest.raises(AssertionError, match=f"may still be writing .* --lost {host.name}`"):
                lab.lote("retry", f"@{lab.job}")
            assert not removal.done(), removal.exception()
        finally:
            lab.cluster.network.heal()
    removal.result()

    lab.lote("retry", f"@{lab.job}")
    wait_for("the second run", lambda: len(lab.runs()) == 2)
    first, second = lab.runs()
    assert first[-1] < second[0]


def test_a_job_that_is_cancelled_on_a_lost_worker_is_not_resumed(lote_cluster, folder):
    lab = Lab(lote_cluster(coordinators=1, workers=2, lease=LEASE), folder, size=("--machines",))
    lab.lote("pool", "set", "main", "--wait-for-machine", "3s")
    resume = ["submit", "--id", "count", "--resume", "--cwd", str(lab.folder), "--shell", COUNT, "--array"]
    lab.lote(*resume, "1")
    wait_for("the job", lambda: lab.runs() and "running" in lab.lote("job", "tasks", "count"))
    (machine,) = json.loads(lab.lote("show", "count", "--output", "json"))["overview"]["machines"]
    lab.cluster.network.cut(lab.cluster.workers[machine].host)
    lab.outlast_loss()
    lab.lote("cancel", "count")
    wait_for("the cancellation", lambda: "running" not in lab.lote("job", "tasks", "count"))

    with pytest.raises(AssertionError, match=f"may still be writing .* --lost {machine}`"):
        lab.lote(*resume, "1-2")
    lab.lote(*resume, "2")
    assert "waiting" in lab.lote("job", "tasks", "count"), "another task of the job is accepted"


def test_a_job_continues_when_its_lost_worker_returns(lab):
    lab = lab()
    lab.lote("pool", "set", "main", "--wait-for-machine", "3s")
    lab.cluster.network.cut(lab.submit().host)
    lab.outlast_loss()
    lab.cluster.network.heal()
    assert lab.finish("worker lost, and back") == (1, "COMPLETED|0|")


def test_the_time_limit_ends_the_wait_even_if_the_worker_hangs(lab):
    lab = lab()
    lab.lote("pool", "set", "main", "--wait-for-machine", "3s")
    worker = lab.submit("-t", "0:10")
    os.kill(worker.process.pid, signal.SIGSTOP)
    try:
        wait_for("the second run", lambda: len(lab.runs()) == 2, 90)
        assert lab.finish("worker hangs beyond the time limit") == (2, RESTARTED)
    finally:
        os.kill(worker.process.pid, signal.SIGCONT)
    first, second = lab.runs()
    assert first[-1] < second[0]


def test_a_pool_that_is_set_to_run_restarts_after_the_wait(lab):
    lab = lab()
    lab.lote("pool", "set", "main", "--if-cut-off", "run")
    lab.cluster.network.cut(lab.submit().host)
    cut = time.time()
    silent = wait_for("the silence", lab.silent_machine)
    assert silent["name"] in lab.cluster.workers and silent["restartsTasks"] and 0 < silent["lostInMs"] <= WAIT * 1000
    wait_for("the second run", lambda: len(lab.runs()) == 2, WAIT + 30)
    assert lab.runs()[1][0] - cut > WAIT - LEASE


def test_the_old_run_is_resumed_if_no_other_machine_took_the_job(lab):
    lab = lab()
    lab.lote("pool", "set", "main", "--if-cut-off", "run")
    lab.lote("host", "drain", "w2")
    lab.cluster.network.cut(lab.submit().host)
    wait_for("the job to be given up", lambda: lab.sacct("State") == "PENDING", WAIT + 30)
    lab.cluster.network.heal()
    wait_for("the job to be resumed", lambda: lab.sacct("State") == "RUNNING", 60)
    assert lab.finish("worker cut off for long, and no other") == (1, "COMPLETED|0|")


@pytest.mark.parametrize(
    ("option", "expected"),
    [("--requeue", (2, "COMPLETED|1|restarted because its machine restarted")), ("--no-requeue", (1, "NODE_FAIL|0|"))],
)
def test_the_worker_reboots(lab, option, expected):
    lab = lab()
    worker = lab.submit(option)
    worker.crash()
    worker.start()
    wait_for("the second run or the end", lambda: len(lab.runs()) == 2 or lab.sacct("State") == "NODE_FAIL", 60)
    assert lab.finish(f"worker rebooted, {option}") == expected


def test_a_time_limit_applies_without_coordinators(lab):
    lab = lab()
    lab.submit("-t", "0:08")
    lab.first.stop()
    wait_for("the time limit", lambda: lab.has_stopped(0), 90)
    lab.first.start()
    lab.first.wait_until_ready()
    assert lab.finish("time limit without a coordinator") == (1, "TIMEOUT|0|")


def test_a_worker_that_was_removed_meanwhile_ends_its_tasks(lab):
    lab = lab()
    worker = lab.submit()
    lab.cluster.network.cut(worker.host)
    lab.lote("host", "remove", "--force", worker.host.name)
    wait_for("the second run", lambda: len(lab.runs()) == 2)
    lab.cluster.network.heal()
    wait_for("the end of the first run", lambda: lab.has_stopped(0), 60)


def test_jobs_that_stop_follow_a_new_lease(lab):
    lab = lab()
    lab.lote("pool", "set", "main", "--if-cut-off", "stop")
    assert "the lease is 1 h" in lab.lote("host", "lease", "1h")
    worker = lab.submit()
    lab.cluster.network.cut(worker.host)
    cut = time.time()
    assert "may still hold an earlier lease of 1 h" in lab.lote("host", "lease", "2s")
    wait_for("three of the old leases", lambda: lab.runs()[0][-1] > cut + 3 * LEASE + 2)
    lab.cluster.network.heal()
    assert lab.finish("cut off while the lease was shortened") == (1, "COMPLETED|0|")
