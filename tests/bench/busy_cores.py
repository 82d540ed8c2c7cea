"""How busy a stored job keeps its cores while its files travel.

Each task downloads a file, sleeps in place of a computation, and uploads a result. A limited link needs half as long
for the files of all cores, in each direction, as a task computes. Each row gives medians, optionally beside another
build and TaskVine. Every run has a new cluster, and the systems alternate.
"""

from __future__ import annotations

import argparse
import fcntl
import functools
import os
import random
import statistics
import sys
import time
from collections.abc import Callable
from concurrent.futures import Future, ProcessPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from delayed_link import delayed
from lote_cluster import binary
from pipeline_lab import taskvine
from pipeline_lab.site import Computation, Site, limit_link, new_site
from pipeline_lab.workloads import Stage, Task, Workload
from rig import network
from rig.network import Host
from stored_job_lab import StoredJobLab

FILE_BYTES = 1 << 20


@dataclass(frozen=True)
class Row:
    title: str
    #: With 0, the only worker is on the coordinator's machine.
    workers: int = 1
    #: The tasks that compute at once, on all workers together.
    cores: int = 8
    is_limited: bool = True
    round_trip_ms: int = 0
    has_equal_tasks: bool = True
    has_lock: bool = False


ROWS = {
    "eight": Row("eight slots"),
    "loopback": Row("eight slots, loopback", workers=0, is_limited=False),
    "distant": Row("eight slots, round trip of 50 ms", round_trip_ms=50),
    "distant-fast": Row(
        "eight slots, round trip of 50 ms, no limit, unequal tasks",
        round_trip_ms=50,
        is_limited=False,
        has_equal_tasks=False,
    ),
    "four": Row("four workers with two slots each", workers=4),
    "one": Row("one slot", cores=1),
    "flock": Row("three slots and flock", cores=1, has_lock=True),
}


@dataclass(frozen=True)
class Figures:
    busy_share: float
    job_seconds: float
    load: float


def busy_share(computations: list[Computation], cores: int) -> float:
    """The first and the last round are left out."""
    since = computations[cores].start
    until = computations[-cores].start
    computed = sum(max(0, min(span.end, until) - max(span.start, since)) for span in computations)
    return computed / cores / (until - since)


def make_workload(row: Row, rounds: int, seconds: float) -> Workload:
    dice = random.Random(1)
    tasks = []
    for number in range(row.cores * rounds):
        name = f"{number:04}"
        task_seconds = round(seconds * (1 if row.has_equal_tasks else dice.uniform(0.5, 1.5)), 2)
        tasks.append(Task(name, task_seconds, [f"inputs/{name}"], [f"results/{name}.out"]))

    stage = Stage("job", "--each lote:inputs/ --store '{}.out' --store-in lote:results", tasks)
    return Workload([stage], {name: FILE_BYTES for task in tasks for name in task.inputs + task.outputs})


def add_workers(site: Site, row: Row, own: Host, stack: ExitStack) -> list[Host]:
    hosts = [site.network.add(f"w{number}") for number in range(row.workers)] or [own]
    if row.round_trip_ms:
        stack.enter_context(delayed(own, row.round_trip_ms))
    return hosts


def start_lote(site: Site, row: Row, stack: ExitStack, program: Path) -> Callable[[], object]:
    """Returns the function that runs the job."""
    lab = StoredJobLab(site.network, site.folder, program)
    hosts = add_workers(site, row, lab.own, stack)

    # A worker that seems to be on the coordinator's machine would fetch no inputs in advance.
    setups = {host.name: site.machine_setup(host) for host in hosts if host is not lab.own}
    lab.create_pool(hosts, slots=3 if row.has_lock else row.cores // len(hosts), setups=setups)

    # The uploads of runs that start together would overload the machine.
    with open(__file__) as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        lab.shell(site.upload_command())

    (stage,) = site.workload.stages
    lock = "flock $AZ_BATCH_NODE_SHARED_DIR" if row.has_lock else ""
    return lambda: lab.shell(f"lote submit -n --wait {stage.options} --shell '{lock} {site.command(stage, '{}')}'")


def start_taskvine(site: Site, row: Row, stack: ExitStack, prefix: Path) -> Callable[[], object]:
    """It has no lock, so it computes in as many slots as there are cores."""
    own = site.network.add("own")
    hosts = add_workers(site, row, own, stack)
    baseline = taskvine.TaskVine(site, prefix, own, keeps_results=True)
    baseline.prepare(hosts, row.cores // len(hosts))
    return baseline.run


def measure(row: Row, start: Callable, rounds: int, seconds: float) -> Figures:
    with new_site(make_workload(row, rounds, seconds)) as site, ExitStack() as stack:
        run_job = start(site, row, stack)
        if row.is_limited:
            limit_link(site.network.hosts["own"], row.cores * FILE_BYTES / (seconds / 2))

        started = time.monotonic()
        run_job()
        job_seconds = time.monotonic() - started
        return Figures(busy_share(site.computations(), row.cores), job_seconds, os.getloadavg()[0])


def describe(outcomes: list[Future[Figures]]) -> str:
    """Waits for the runs. One that fails does not cost the figures of the others."""
    runs = [outcome.result() for outcome in outcomes if not outcome.exception()]
    failures = "".join(f"\n    a run failed: {error}" for outcome in outcomes if (error := outcome.exception()))
    if not runs:
        return failures

    def summary(values: list[float], digits: int) -> str:
        return f"{statistics.median(values):.{digits}f} ({min(values):.{digits}f} to {max(values):.{digits}f})"

    busy = summary([run.busy_share for run in runs], 3)
    seconds = summary([run.job_seconds for run in runs], 1)
    load = summary([run.load for run in runs], 1)
    return f"cores busy {busy}, seconds {seconds}, load {load}{failures}"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rows", nargs="+", choices=ROWS, default=list(ROWS))
    parser.add_argument("--turns", type=int, default=5)
    parser.add_argument("--against", type=Path, metavar="LOTE", help="another build to measure")
    parser.add_argument("--rounds", type=int, default=12, help="tasks for each core")
    parser.add_argument("--seconds", type=float, default=4, help="of a computation; more make the link slower")
    parser.add_argument("--at-once", type=int, default=1, metavar="RUNS", help="saves time, since runs mostly sleep")
    taskvine.add_option(parser)
    arguments = parser.parse_args()
    if arguments.rounds < 3:
        parser.error("--rounds must be at least 3, because the first and the last are left out")
    if lacking := network.lacking():
        sys.exit(lacking)

    systems = {"this build": functools.partial(start_lote, program=binary())}
    if arguments.against:
        systems["the other"] = functools.partial(start_lote, program=arguments.against.resolve())
    if arguments.taskvine:
        systems["TaskVine"] = functools.partial(start_taskvine, prefix=arguments.taskvine)

    with ProcessPoolExecutor(arguments.at_once) as pool:
        runs = {
            (row, system, turn): pool.submit(measure, ROWS[row], start, arguments.rounds, arguments.seconds)
            for row in arguments.rows
            for turn in range(arguments.turns)
            for system, start in systems.items()
        }
        try:
            for row in arguments.rows:
                print(ROWS[row].title)
                for system in systems:
                    outcomes = [runs[row, system, turn] for turn in range(arguments.turns)]
                    print(f"  {system:12}{describe(outcomes)}", flush=True)
        finally:
            pool.shutdown(cancel_futures=True)

    if any(outcome.exception() for outcome in runs.values()):
        sys.exit("some runs have failed")


if __name__ == "__main__":
    main()
