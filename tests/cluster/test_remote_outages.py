"""Allocations of a real Slurm that end while their queue cannot be reached."""

# ruff: noqa: F811

from __future__ import annotations

import os
import random
import signal
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from harness.moved_clock import MovedClock
from harness.promises import NOTHING_IS_LOST, NOTHING_RUNS_TWICE, promise
from lote_cluster import wait_for
from rig import figures, names
from slurm_site import PATIENCE, Queue, queue, site  # noqa: F401

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(900)]

IDLE_SECONDS = 10
OPTIONS = f"--idle-seconds {IDLE_SECONDS}"


def parcels(queue: Queue) -> list[Path]:
    return list((queue.remote_folder() / "outbox").iterdir())


@contextmanager
def cut_link(queue: Queue) -> Iterator[None]:
    queue.site.ssh.network.unplug(queue.workstation.host)
    try:
        yield
    finally:
        queue.site.ssh.network.plug(queue.workstation.host)


@contextmanager
def suspend(queue: Queue, clock: MovedClock) -> Iterator[None]:
    """The workstation sleeps for two days, which is longer than a running queue would wait for a worker."""
    processes = queue.workstation.processes()
    for pid in processes:
        names.send_signal(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        clock.suspend(2 * 24 * 60 * 60)
        for pid in processes:
            names.send_signal(pid, signal.SIGCONT)


@pytest.fixture(params=["cut", "suspend"])
def outage(request, queue):
    """Also writes the `program` for the remote, whose new workers must agree with the queue about the time."""
    clock = MovedClock(queue.workstation.program.parent)
    preload = f"[ $1 = worker ] && export LD_PRELOAD={clock.variables['LD_PRELOAD']}"
    queue.workstation.user.write("program", f'#!/bin/sh\n{preload}\nexec {queue.workstation.program} "$@"\n')
    if request.param == "cut":
        return cut_link(queue)

    queue.run("lote down")
    queue.workstation.variables |= clock.variables
    queue.workstation.run("lote up --detach")
    return suspend(queue, clock)


def start_sweep(queue: Queue, gate, tasks: int, result_bytes: int = 0) -> None:
    lines = [gate.wait, f"head -c {result_bytes} /dev/urandom >$1.data", "cksum <$1.data | tee -a $1.sum"]
    queue.write("task.sh", "\n".join(lines))
    queue.submit("sweep", f"--array 1-{tasks} ./record {{}} sh task.sh {{}}")


def check_sweep(queue: Queue, tasks: int) -> None:
    queue.wait_for_job("sweep")
    numbers = [str(number) for number in range(1, tasks + 1)]

    with promise(NOTHING_RUNS_TWICE):
        assert sorted(run.task for run in queue.runs() if run.task in numbers) == numbers
    with promise(NOTHING_IS_LOST):
        sums = queue.run("for file in *.data; do cksum <$file; done")
        assert len(sums.splitlines()) == tasks
        assert queue.run("cat *.sum") == queue.run("lote logs sweep --all") == sums

    wait_for("an empty outbox", lambda: not parcels(queue), PATIENCE)
    assert not (queue.remote_folder() / "rescued").exists()


def test_allocations_are_given_back_and_no_work_is_repeated(queue, outage, gate, second_gate):
    queue.add_remote(f"{OPTIONS} --program program --max-workers 3 -- -c 1 -t 2")
    steps = ["echo start >>checkpoint", gate.wait, "echo step >>checkpoint", second_gate.wait]
    queue.write("train.sh", "\n".join(steps))
    queue.submit("training", "--sync checkpoint ./record training sh train.sh")
    queue.wait_for_starts(1)
    start_sweep(queue, gate, tasks=3)
    queue.wait_for_starts(3)

    # Two tasks finish, and the training runs into the time limit of its allocation.
    with outage:
        gate.open()
        queue.wait_for_no_allocation()

    ends = {job.id: job.ended for job in queue.allocations()}
    held = [ends[run.allocation] - run.ended for run in queue.runs() if run.ended]
    figures.tell(f"allocations were held for {max(held):.0f} s after their tasks, with {OPTIONS}")
    assert len(held) == 2 and max(held) <= IDLE_SECONDS + 30

    second_gate.open()
    queue.wait_for_summary("to sign in again")
    queue.reconnect()
    check_sweep(queue, tasks=3)
    queue.wait_for_job("training")
    with promise(NOTHING_IS_LOST):
        assert queue.run("cat checkpoint").split() == ["start", "step", "start", "step"]
    assert queue.status()["report"]["failures"] == []


def test_a_delivery_is_killed_at_random_moments(queue, gate):
    seed = int(os.environ.get("LOTE_SEED", os.getpid()))
    print(f"LOTE_SEED={seed}")
    chance = random.Random(seed)

    queue.add_remote(f"{OPTIONS} -- -c 2 -t 1:00:00")
    start_sweep(queue, gate, tasks=8, result_bytes=1_000_000)
    queue.wait_for_starts(8)
    queue.disconnect()
    gate.open()
    queue.wait_for_no_allocation()

    # Each result takes a second.
    queue.site.ssh.network.slow(queue.workstation.host, mbit=8)
    waiting = []
    for _ in range(20):
        queue.reconnect()
        time.sleep(chance.uniform(1, 2.6))
        for pid in queue.site.ssh.login.processes(queue.remote_folder().name):
            names.send_signal(pid, signal.SIGKILL)
        waiting.append(len(parcels(queue)))

    figures.tell(f"parcels that waited at each kill: {waiting}")
    assert waiting[0] > 0
    queue.reconnect()
    check_sweep(queue, tasks=8)


def test_each_outcome_is_delivered_and_refused_files_stay_readable(queue, gate):
    queue.add_remote(f"{OPTIONS} -- -c 2 -t 1:00:00")
    queue.write("task.sh", f"./record $1 {gate.wait}; echo $1 >$1.result; echo 'Error: no data' >&2; exit $2\n")
    for job, exit_code in {"failed": 3, "cancelled": 0, "deleted": 0, "damaged": 0}.items():
        queue.submit(job, f"sh task.sh {job} {exit_code}")
    queue.wait_for_starts(4)
    queue.disconnect()
    gate.open()
    queue.wait_for_no_allocation()

    folder = queue.remote_folder()
    (damaged,) = folder.glob("outbox/**/damaged.result")
    damaged.write_text("changed\n")
    queue.run("lote cancel cancelled; lote job delete deleted")
    queue.reconnect()
    wait_for("an empty outbox", lambda: not parcels(queue), PATIENCE)

    queue.run("lote wait --all", check=False)
    assert "Error: no data" in queue.run("lote job failures failed", check=False)
    assert "they remain on the remote" in queue.run("lote job failures damaged --output json", check=False)
    with promise(NOTHING_IS_LOST):
        for job in ["failed", "cancelled"]:
            wait_for(f"the file of the {job} job", (queue.project / f"{job}.result").exists, PATIENCE)
        assert {file.name for file in folder.glob("rescued/*/*")} == {"damaged.result", "deleted.result"}
    wait_for("the list", lambda: len(queue.status()["report"]["rescuedResults"]) == 2, PATIENCE)


@pytest.mark.parametrize("is_forced", [False, True])
def test_a_removed_remote_keeps_undelivered_files_and_no_key(queue, gate, is_forced):
    queue.add_remote(f"{OPTIONS} -- -t 1:00:00")
    start_sweep(queue, gate, tasks=1)
    queue.wait_for_starts(1)
    queue.disconnect()
    gate.open()
    queue.wait_for_no_allocation()

    if is_forced:
        queue.run(f"lote cancel sweep; lote remote remove --force {queue.name}")
        queue.add_remote("-- -t 10")
        wait_for("an empty outbox", lambda: not parcels(queue), PATIENCE)

    assert "/rescued on uni" in queue.workstation.type(f"lote remote remove {queue.name}").output
    with promise(NOTHING_IS_LOST):
        assert {path.name for path in queue.remote_folder().rglob("*") if path.is_file()} == {"1.data", "1.sum"}


def test_a_worker_that_cannot_pack_stays(queue, gate):
    queue.add_remote(f"{OPTIONS} -- -t 1:00:00")
    start_sweep(queue, gate, tasks=1)
    (run,) = queue.wait_for_starts(1)
    (queue.remote_folder() / "outbox").chmod(0o500)
    queue.disconnect()
    gate.open()

    log = queue.remote_folder() / f"logs/{run.allocation}.log"
    wait_for("the warning", lambda: "so this worker stays" in log.read_text(), PATIENCE)
    queue.reconnect()
    check_sweep(queue, tasks=1)
