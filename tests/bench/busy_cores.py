"""How busy a stored job keeps its cores while its files travel.

Each task downloads a file, sleeps in place of a computation, and uploads a result. A limited link needs half as long
for the files of all cores, in each direction, as a task computes. Each row gives medians, beside another build if
`--against` names one. Every run has a new cluster, and the builds alternate.
"""

from __future__ import annotations

import argparse
import fcntl
import os
import random
import statistics
import sys
import time
from concurrent.futures import Future, ProcessPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from delayed_link import delayed
from lote_cluster import binary
from rig import names, network
from rig.network import Host, Network
from stored_job_lab import StoredJobLab

FILE_BYTES = 1 << 20
#: An Ethernet frame of 1514 bytes carries 1448 bytes of a TCP stream.
FRAME_OVERHEAD = 1514 / 1448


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


def busy_share(marks: str, cores: int) -> float:
    """`marks` has the start and the end of a computation on each line. The first and the last round are left out."""
    spans = sorted(tuple(map(float, line.split())) for line in marks.splitlines())
    since = spans[cores][0]
    until = spans[-cores][0]
    computed = sum(max(0, min(end, until) - max(start, since)) for start, end in spans)
    return computed / cores / (until - since)


def limit_link(host: Host, bytes_per_second: float) -> None:
    """Unlike `Network.slow`, this allows hardly any burst, which would favour a transfer that finds the link idle."""
    bits_per_second = int(bytes_per_second * FRAME_OVERHEAD * 8)
    burst_bytes = int(bytes_per_second / 100) + 8192
    bucket = f"tbf rate {bits_per_second}bit burst {burst_bytes} latency 20ms".split()
    for namespace, device in [(host.namespace, "eth0"), (host.network.bridge, host.port)]:
        network.run("tc", "-n", namespace, "qdisc", "replace", "dev", device, "root", *bucket)


def prepare_job(lab: StoredJobLab, row: Row, rounds: int, seconds: float) -> str:
    """Stores the inputs, whose names end in their tasks' seconds, and returns the command that runs the job."""
    dice = random.Random(1)
    times = [seconds * (1 if row.has_equal_tasks else dice.uniform(0.5, 1.5)) for _ in range(row.cores * rounds)]
    lab.store("inputs", {f"{number:04}-{took:.2f}": FILE_BYTES for number, took in enumerate(times)})

    script = lab.folder / "task.sh"
    script.write_text(
        "start=$EPOCHREALTIME\n"
        f"head -c {FILE_BYTES} /dev/urandom >$1.out & sleep ${{1#*-}}; wait\n"
        f"echo $start $EPOCHREALTIME >>{lab.folder}/marks\n"
    )
    lock = "flock $AZ_BATCH_NODE_SHARED_DIR" if row.has_lock else ""
    return f"lote submit -n --wait --each lote:inputs/ --store '{{}}.out' --shell '{lock} bash {script} {{}}'"


def measure(row: Row, program: Path, rounds: int, seconds: float) -> Figures:
    with ExitStack() as stack:
        folder = names.temporary_folder() / names.new_prefix()
        folder.mkdir()
        stack.callback(names.remove_folder, folder)
        # The disk is not the subject.
        network.run("mount", "-t", "tmpfs", "-o", "mode=755", "none", str(folder))

        lab = StoredJobLab(stack.enter_context(Network()), folder, program)
        hosts = [lab.network.add(f"w{number}") for number in range(row.workers)] or [lab.own]
        if row.round_trip_ms:
            stack.enter_context(delayed(lab.own, row.round_trip_ms))
        lab.create_pool(hosts, slots=3 if row.has_lock else row.cores // len(hosts))

        # The uploads of runs that start together would overload the machine.
        with open(__file__) as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            command = prepare_job(lab, row, rounds, seconds)

        if row.is_limited:
            limit_link(lab.own, row.cores * FILE_BYTES / (seconds / 2))

        started = time.monotonic()
        lab.shell(command)
        job_seconds = time.monotonic() - started
        return Figures(busy_share((folder / "marks").read_text(), row.cores), job_seconds, os.getloadavg()[0])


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
    arguments = parser.parse_args()
    if arguments.rounds < 3:
        parser.error("--rounds must be at least 3, because the first and the last are left out")
    if lacking := network.lacking():
        sys.exit(lacking)

    programs = {"this build": binary()}
    if arguments.against:
        programs["the other"] = arguments.against.resolve()

    with ProcessPoolExecutor(arguments.at_once) as pool:
        runs = {
            (row, build, turn): pool.submit(measure, ROWS[row], program, arguments.rounds, arguments.seconds)
            for row in arguments.rows
            for turn in range(arguments.turns)
            for build, program in programs.items()
        }
        try:
            for row in arguments.rows:
                print(ROWS[row].title)
                for build in programs:
                    outcomes = [runs[row, build, turn] for turn in range(arguments.turns)]
                    print(f"  {build:12}{describe(outcomes)}", flush=True)
        finally:
            pool.shutdown(cancel_futures=True)

    if any(outcome.exception() for outcome in runs.values()):
        sys.exit("some runs have failed")


if __name__ == "__main__":
    main()
