"""Long trials of a Slurm remote. Each asserts what must always hold, and returns what it has measured.

The tests run them small, and `cargo xtask bench remote` runs them at full size.
"""

from __future__ import annotations

import random
import signal
import time
from collections import Counter
from dataclasses import dataclass, replace

from harness.promises import NOTHING_IS_LOST, NOTHING_RUNS_TWICE, promise
from lote_cluster import wait_for
from rig import names
from rig.slurm import Job
from slurm_site import PATIENCE, Queue, Run

#: Arguments: a seed, the number of steps, and the seconds of a step. Each step depends on all earlier ones.
TRAINING = """
import hashlib, json, os, sys, time

seed, steps, seconds = sys.argv[1], int(sys.argv[2]), float(sys.argv[3])
checkpoint = f"{seed}.checkpoint"
state = json.load(open(checkpoint)) if os.path.exists(checkpoint) else {"step": 0, "weights": seed}

while state["step"] < steps:
    time.sleep(seconds)
    state = {"step": state["step"] + 1, "weights": hashlib.sha256(state["weights"].encode()).hexdigest()}
    with open(f"{checkpoint}.new", "w") as file:
        json.dump(state, file)
    os.replace(f"{checkpoint}.new", checkpoint)

with open(f"{seed}.model", "w") as file:
    file.write(state["weights"])
"""


def most_at_once(allocations: list[Job]) -> int:
    """The largest number of these ended allocations that waited or ran at one time."""
    return max(sum(other.submitted <= job.submitted < other.ended for other in allocations) for job in allocations)


def busy_share(allocations: list[Job], runs: list[Run]) -> float:
    """The share of the allocated time, up to the start of the last task, in which a task ran that succeeded."""
    last_start = max(run.started for run in runs)

    def until_last_start(started: float, ended: float) -> float:
        return max(0, min(ended, last_start) - started)

    allocated = sum(until_last_start(job.started, job.ended) for job in allocations if job.started)
    return sum(until_last_start(run.started, run.ended) for run in runs if run.ended) / allocated


def longest_idle_time(allocation: Job, runs: list[Run]) -> float:
    """The longest time in which an ended allocation of one core ran no task."""
    own = [run for run in runs if run.allocation == allocation.id]
    free_from = [allocation.started, *(run.ended for run in own)]
    free_until = [*(run.started for run in own), allocation.ended]
    return max(until - since for since, until in zip(free_from, free_until, strict=True))


@dataclass(frozen=True)
class Sweep:
    seconds: float
    allocations: int
    busy_share: float
    starts: int
    squeue_calls: int


def sweep(queue: Queue, tasks: int, task_seconds: int, minutes: int) -> Sweep:
    """Short tasks in at most four allocations of one core."""
    queue.write("task.sh", f'sleep {task_seconds}; echo "result $1" >>"$1.result"; echo "log $1"\n')
    queue.add_remote(f"--max-workers 4 -- -c 1 -t {minutes}")

    began = time.monotonic()
    queue.submit("sweep", f"--array 1-{tasks} ./record {{}} sh task.sh {{}}")
    queue.wait_for_job("sweep", PATIENCE + tasks * task_seconds)
    seconds = time.monotonic() - began
    squeue_calls = len(queue.site.slurm.calls("squeue", f"lote-{queue.name}-"))

    queue.wait_for_no_allocation(PATIENCE + 60 * minutes)
    runs = queue.runs()
    numbers = range(1, tasks + 1)
    with promise(NOTHING_IS_LOST):
        results = [(queue.project / f"{number}.result").read_text() for number in numbers]
        assert results == [f"result {number}\n" for number in numbers]
        assert queue.run("lote logs sweep --all").splitlines() == [f"log {number}" for number in numbers]
    with promise(NOTHING_RUNS_TWICE):
        assert Counter(run.task for run in runs if run.ended) == {str(number): 1 for number in numbers}

    allocations = queue.allocations()
    assert most_at_once(allocations) <= 4, allocations
    return Sweep(seconds, len(allocations), busy_share(allocations, runs), len(runs), squeue_calls)


@dataclass(frozen=True)
class Trainings:
    seconds: float
    #: In how many allocations each training has run.
    allocations: list[int]


def trainings(queue: Queue, count: int, seconds: int) -> Trainings:
    """Trainings that each outlast their allocations of one minute. They must end as if nothing had disturbed them."""
    queue.write("train.py", TRAINING)
    queue.add_remote(f"--max-workers {count} --idle-seconds 20 -- -c 1 -t 1")
    seeds = [str(seed) for seed in range(1, count + 1)]

    began = time.monotonic()
    for seed in seeds:
        queue.submit(f"training-{seed}", f"./record {seed} python3 train.py {seed} {seconds} 1")
    for seed in seeds:
        queue.wait_for_job(f"training-{seed}", PATIENCE + 5 * seconds)
    elapsed = time.monotonic() - began

    queue.run(
        f"mkdir ../undisturbed; cd ../undisturbed; for seed in {' '.join(seeds)}; do "
        f"python3 ../project/train.py $seed {seconds} 0; done"
    )
    with promise(NOTHING_IS_LOST):
        for seed in seeds:
            assert queue.run(f"cat {seed}.model") == queue.run(f"cat ../undisturbed/{seed}.model")

    starts = Counter(run.task for run in queue.runs())
    return Trainings(elapsed, [starts[seed] for seed in seeds])


@dataclass(frozen=True)
class Kills:
    victims: Counter[str]
    #: How many of the kills met a running task.
    during_tasks: int
    tasks: int
    allocations: int
    #: The longest time in which an allocation had neither a task nor a result to deliver.
    longest_idle_seconds: float
    #: The longest time without a task, which includes the wait of a result for the connection.
    longest_seconds_without_task: float


def kills(queue: Queue, count: int, idle_seconds: int, seed: int) -> Kills:
    """`kill -9` at random moments, while bursts of tasks make allocations come and go."""
    chance = random.Random(seed)
    queue.write("task.sh", 'sleep "$2"; touch "$1.result"\n')
    queue.add_remote(f"--max-workers 3 --idle-seconds {idle_seconds} -- -c 1 -t 2:00:00")
    victims = (["connection", "gateway", "coordinator"] * count)[:count]
    chance.shuffle(victims)

    jobs = {}
    kill_times = []
    for number, victim in enumerate(victims):
        if number == 0 or chance.random() < 0.4:
            job = f"burst-{number}"
            jobs[job] = chance.randint(1, 4)
            task = f"{job}-{{}}"
            queue.submit(job, f"--array 1-{jobs[job]} ./record {task} sh task.sh {task} {chance.randint(5, 30)}")

        # Short waits reach the moments between a submission and the start of its worker.
        time.sleep(chance.uniform(0, chance.choice([3, 20])))
        kill_times.append(time.time())
        _kill(queue, victim)

        time.sleep(chance.uniform(0, 10))
        if victim == "coordinator":
            queue.workstation.run("lote up --detach")
        else:
            queue.reconnect()

    for job in jobs:
        queue.wait_for_job(job, 3 * PATIENCE)
    queue.wait_for_no_allocation(PATIENCE + idle_seconds)

    runs = queue.runs()
    tasks = [f"{job}-{number}" for job, size in jobs.items() for number in range(1, size + 1)]
    with promise(NOTHING_RUNS_TWICE):
        assert Counter(run.task for run in runs) == Counter(tasks)

    allocations = queue.allocations()
    assert most_at_once(allocations) <= 3, allocations

    until_delivery = [replace(run, ended=(queue.project / f"{run.task}.result").stat().st_ctime) for run in runs]
    idle = max(longest_idle_time(job, until_delivery) for job in allocations if job.started)
    without_task = max(longest_idle_time(job, runs) for job in allocations if job.started)
    during_tasks = sum(any(run.started < moment < run.ended for run in runs) for moment in kill_times)
    return Kills(Counter(victims), during_tasks, len(tasks), len(allocations), idle, without_task)


def _kill(queue: Queue, victim: str) -> None:
    machine, command = {
        "connection": (queue.workstation, "remote connection"),
        "gateway": (queue.site.ssh.login, queue.remote_folder().name),
        "coordinator": (queue.workstation, " up "),
    }[victim]

    killed = machine.processes(command)
    assert killed, f"no {victim} runs"
    for pid in killed:
        names.send_signal(pid, signal.SIGKILL)
    wait_for(f"the end of the {victim}", lambda: not set(killed) & set(machine.processes(command)))
