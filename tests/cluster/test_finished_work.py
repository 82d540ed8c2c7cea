"""Once a command has succeeded, its result is stored whole, whatever happens to Lote, and the command runs only once."""

from __future__ import annotations

import hashlib
import os
import re
import signal
import time
from pathlib import Path

import pytest
from harness.promises import NOTHING_IS_LOST, NOTHING_RUNS_TWICE, promise
from lote_cluster import wait_for
from one_slot_rig import LEASE, MIB, PATIENCE, OneSlot, one_slot
from rig import names
from transfer_lab import sent

__all__ = ["one_slot"]
pytestmark = [pytest.mark.cluster, pytest.mark.timeout(600)]

SMALL = 1_000
LARGE = 200_000_000 if os.environ.get("LOTE_SLOW") else 24 * MIB
SIZES = pytest.mark.parametrize("size", [SMALL, LARGE], ids=["small", "large"])
#: Over this link, a large result needs a minute.
LINK_MBIT = LARGE * 8 // 60_000_000
UNSENT_RESULTS = 5


class FinishingTask:
    """A task that has written its result, and waits at the gate."""

    def __init__(self, rig: OneSlot, size: int):
        self.rig = rig
        self.size = size
        self.hashes = rig.folder / "hashes"

        script = f"head -c {size} /dev/urandom >out; sha256sum out >>{self.hashes}; {rig.gate.wait}"
        rig.lote(f"submit -n --id j --no-requeue --store out --store-in lote:done --shell '{script}'")
        wait_for("the command", rig.gate.waiting, PATIENCE)
        rig.cluster.network.slow(rig.worker.host, LINK_MBIT)

    def begin_upload(self) -> None:
        """A small result would be stored at once, so its command ends only with the fault."""
        if self.size == LARGE:
            self.rig.gate.open()
            self.wait_for_bytes()

    def wait_for_bytes(self) -> None:
        before = sent(self.rig.worker.host)
        wait_for("the upload", lambda: sent(self.rig.worker.host) > before + MIB // 2, PATIENCE)

    def hold_back_storage(self) -> None:
        """Lets the command end while no result can be stored."""
        self.begin_upload()
        for coordinator in self.rig.cluster.running()[:2]:
            coordinator.kill()
        self.rig.gate.open()
        wait_for("the end of the command", lambda: not self.rig.gate.waiting(), PATIENCE)

    def release_storage(self) -> None:
        stopped = [it for it in self.rig.cluster.coordinators.values() if not it.process.is_running()]
        for coordinator in stopped:
            coordinator.start()
        for coordinator in stopped:
            coordinator.wait_until_ready()

    def check_file(self, path: Path) -> None:
        with promise(NOTHING_RUNS_TWICE):
            [expected] = self.hashes.read_text().splitlines()
        with promise(NOTHING_IS_LOST):
            assert hashlib.sha256(path.read_bytes()).hexdigest() == expected.split()[0]

    def check(self) -> None:
        self.rig.gate.open()
        self.rig.let_upload_finish()
        self.rig.lote("wait j")
        self.rig.lote("storage cp lote:done/out ./out")
        self.check_file(self.rig.folder / "out")


@SIZES
def test_ten_restarts_of_the_coordinator(one_slot, size):
    task = FinishingTask(one_slot(), size)
    for _ in range(10):
        task.hold_back_storage()
        task.release_storage()
    task.check()


@SIZES
def test_a_minute_without_a_quorum(one_slot, size):
    task = FinishingTask(one_slot(coordinators=3), size)
    task.hold_back_storage()
    began = time.monotonic()
    wait_for("a minute to pass", lambda: time.monotonic() > began + LEASE, PATIENCE)
    task.release_storage()
    task.check()


@SIZES
def test_something_else_fills_the_disk(one_slot, size):
    rig = one_slot(disk_mib=4 * LARGE // MIB)
    task = FinishingTask(rig, size)
    task.begin_upload()
    rig.disk.fill()
    task.check()


@SIZES
def test_a_drain(one_slot, size):
    task = FinishingTask(one_slot(), size)
    task.begin_upload()
    task.rig.lote("host drain w1")
    task.check()


def test_a_result_of_most_of_the_disk(one_slot):
    rig = one_slot(disk_mib=100)
    FinishingTask(rig, 60 * MIB).check()


def test_a_task_that_fills_the_disk_beside_a_storing_one_runs_again(one_slot):
    rig = one_slot(disk_mib=100)
    scratch = "for step in $(seq 17); do head -c 5000000 /dev/zero >>scratch; sleep 0.3; done; rm scratch"
    rig.cluster.network.slow(rig.worker.host, 1)
    rig.submit("j", f"case {{}} in 1) head -c 18000000 /dev/urandom;; 2) {scratch};; esac >{{}}.out")
    wait_for("the first task to store", lambda: rig.state("j", 1) == "storing", PATIENCE)

    def has_lost_an_attempt() -> bool:
        details = rig.lote("inspect task j 2")
        assert rig.state("j", 2) != "completed", details
        return "still storing its results" in details

    wait_for("the lost attempt", has_lost_an_attempt, PATIENCE)
    rig.let_upload_finish()
    rig.check_results(sizes=(18_000_000, 0, 0))


@pytest.fixture
def temporary(lote_cluster, gate) -> OneSlot:
    rig = OneSlot(lote_cluster(coordinators=1, workers=0, lease=LEASE), gate, options=["--temporary"])
    rig.lote("pool create main --machines --wait")
    return rig


def terminate(rig: OneSlot) -> None:
    names.send_signal(rig.worker.process.pid, signal.SIGTERM)
    wait_for("the stop", lambda: "stopping tasks" in rig.worker.log.read_text(), PATIENCE)


def wait_for_exit(rig: OneSlot) -> int:
    wait_for("the worker's exit", lambda: not rig.worker.process.is_running(), PATIENCE)
    return rig.worker.process.exit_code()


def test_a_temporary_worker_finishes_its_upload(temporary: OneSlot):
    task = FinishingTask(temporary, LARGE)
    task.begin_upload()
    terminate(temporary)

    task.check()
    assert wait_for_exit(temporary) == 0 and not list(temporary.worker.data_dir.glob("lote-worker-*"))


def test_a_temporary_worker_keeps_the_result_that_it_cannot_store(temporary: OneSlot):
    task = FinishingTask(temporary, SMALL)
    task.hold_back_storage()
    [trace] = temporary.worker.data_dir.rglob(".lote-reads")
    wait_for("the end of the task", lambda: trace.stat().st_size, PATIENCE)
    terminate(temporary)

    assert wait_for_exit(temporary) == UNSENT_RESULTS
    kept = re.search(r"the files remain on \S+ in (\S+)", temporary.worker.log.read_text())
    assert kept
    task.check_file(Path(kept[1]) / "out")
