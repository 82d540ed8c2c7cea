"""Does `lote sim replay` predict what twice the machines would do?

Each workload runs on a real lab of two machines. Its history is replayed for four machines, and then the workload
really runs on four. The machines are network namespaces, and the tasks sleep, so that they do not slow each other down.
"""

from __future__ import annotations

import csv
import json
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path
from statistics import mean

from lote_cluster import binary, wait_for
from multi_user_lab import Lab, Machine
from rig import names, network
from slurm_lab import FILES

MACHINES = 2
CORES = 8
TOTAL_TOLERANCE = 0.1
WAIT_TOLERANCE = 0.2
WAIT_TOLERANCE_SECONDS = 2

#: For each workload, its users and the options of their submissions, in order.
WORKLOADS = {
    "an array": [("anna", "--cores 1 --array 1-96 sleep 15")],
    "mixed sizes": [
        ("anna", "--cores 1 --time-limit 1m --array 1-20 sleep 25"),
        ("anna", "--cores 8 --time-limit 1m --array 1-4 sleep 15"),
        ("anna", "--cores 5 --time-limit 1m --array 1-4 sleep 20"),
        ("anna", "--cores 2 --time-limit 1m --array 1-16 sleep 12"),
    ],
    "two users": [
        ("anna", "--cores 2 --array 1-40 sleep 18"),
        ("ben", "--cores 1 --array 1-40 sleep 11"),
    ],
}


@dataclass
class Figures:
    """Seconds from the first submission to the last end, and from a task's submission to its start."""

    total: float
    mean_wait: float

    def predicts(self, real: Figures) -> bool:
        wait_tolerance = max(WAIT_TOLERANCE * real.mean_wait, WAIT_TOLERANCE_SECONDS)
        is_total_close = abs(self.total - real.total) <= TOTAL_TOLERANCE * real.total
        return is_total_close and abs(self.mean_wait - real.mean_wait) <= wait_tolerance

    def __str__(self) -> str:
        return f"{self.total:.0f} s, {self.mean_wait:.1f} s"


class SizedLab(Lab):
    def __init__(self, hosts: network.Network, folder: Path, machines: int) -> None:
        self.HOSTS = tuple(f"node{number}" for number in range(1, machines + 1))

        # A worker offers no more cores than it sees, so this library shows it eight.
        library = folder / "eight.so"
        subprocess.run(["cc", "-shared", "-fPIC", "-o", library, FILES / "eight.c"], check=True)
        super().__init__(hosts, folder, LOTE_GPUS="0", LD_PRELOAD=str(library))

    def keep(self, machine: Machine, line: str) -> None:
        size = f" --cores {CORES} --memory 16384" if line.startswith("lote worker") else ""
        super().keep(machine, line + size)

    def history(self, columns: str) -> str:
        return self.operate(f"lote slurm sacct -aXP -S now-1days -o {columns}")


@contextmanager
def lab_that_ran(submissions: list[tuple[str, str]], machines: int) -> Iterator[SizedLab]:
    """Each run gets a new lab, because earlier usage would change the users' order."""
    folder = names.temporary_folder() / names.new_prefix()
    folder.mkdir()
    try:
        with network.Network() as hosts:
            lab = SizedLab(hosts, folder, machines)
            try:
                run(lab, submissions)
                yield lab
            finally:
                lab.close()
    finally:
        names.remove_folder(folder)


def run(lab: Lab, submissions: list[tuple[str, str]]) -> None:
    for user, options in submissions:
        code, _, complaint = lab.person(user, f"lote submit {options}")
        assert code == 0, complaint
    wait_for("the end of all jobs", lambda: not lab.operate("lote slurm squeue -h"), 600, interval=5)


def measure(lab: SizedLab) -> Figures:
    tasks = list(csv.DictReader(lab.history("State,Submit,Start,End").splitlines(), delimiter="|"))
    assert {task["State"] for task in tasks} == {"COMPLETED"}, tasks

    def times(column: str) -> list[float]:
        return [datetime.fromisoformat(task[column]).timestamp() for task in tasks]

    return Figures(max(times("End")) - min(times("Submit")), mean(times("Start")) - mean(times("Submit")))


def predict(lab: SizedLab, machines: int) -> Figures:
    log = lab.folder / "jobs.txt"
    log.write_text(lab.history("JobID,User,Submit,Eligible,Elapsed,Timelimit,AllocTRES"))

    command = [binary(), "sim", "replay", log, "--machines", f"{machines}x{CORES}:16G", "--output", "json"]
    replay = json.loads(subprocess.run(command, stdout=subprocess.PIPE, check=True).stdout)
    return Figures(replay["spanMs"] / 1000, replay["all"]["meanWaitMs"] / 1000)


def main() -> None:
    if lacking := network.lacking():
        sys.exit(f"the bench was NOT RUN: {lacking}")
    names.sweep()

    more = 2 * MACHINES
    print(f"| total time, mean wait | on {MACHINES} machines | predicted for {more} | on {more} machines |")
    missed = []
    for name, submissions in WORKLOADS.items():
        with lab_that_ran(submissions, MACHINES) as lab:
            before = measure(lab)
            predicted = predict(lab, more)
        with lab_that_ran(submissions, more) as lab:
            real = measure(lab)

        print(f"| {name} | {before} | {predicted} | {real} |", flush=True)
        if not predicted.predicts(real):
            missed.append(name)

    if missed:
        sys.exit(f"these predictions are outside the tolerance: {', '.join(missed)}")


if __name__ == "__main__":
    main()
