"""How long small commands take with many jobs in the list, each beside a process that does the same without a cluster.

The commands run in turns, so that what else happens on the machine hits all of them. `lote run` is compared with the command that it
runs; the others with what starting a program costs. GNU parallel takes part where it is installed.
"""

import argparse
import os
import shutil
import statistics
import subprocess
import time
from collections import defaultdict
from contextlib import ExitStack, contextmanager
from functools import partial
from unittest.mock import patch

from lote_cluster import Cluster

#: What is measured: its words behind `lote`, the most that it may take in ms, and whether that is on top of the baseline.
COMMANDS = {
    "job list": (["job", "list"], 100, False),
    "job submit": (["job", "submit", "--", "true"], 50, False),
    "status": (["status"], 20, False),
    "run -- true": (["run", "--", "true"], 60, True),
    "queue": (["queue"], None, False),
    "show": (["show", "@1"], None, False),
    "logs --all": (["logs", "@1", "--all"], None, False),
}
#: Slurm's commands as workflow programs call them, about the job with the number 1.
SLURM = [
    ["sbatch", "--output=/dev/null", "--wrap=true"],
    ["squeue", "--states=all", "--jobs=1"],
    ["sacct", "--jobs=1"],
    ["scontrol", "show", "job", "1"],
    ["sinfo"],
]
SLURM_MS = 20
BASELINES = {"true": ["true"], "parallel": ["parallel", "--will-cite", "true", ":::", "1"]}


def took_ms(command: list[str], environment: dict) -> float:
    begun = time.perf_counter()
    subprocess.run(command, env=environment, stdout=subprocess.DEVNULL, stdin=subprocess.DEVNULL, check=True)
    return (time.perf_counter() - begun) * 1000


@contextmanager
def prepared(lote: str, jobs: int):
    """Runs a cluster of this program with so many jobs, and yields a timer for each command."""
    cluster = Cluster("commands", workers=1)
    # Tasks are users of their own, as where a service runs Lote.
    cluster.home.chmod(0o755)
    try:
        with patch.dict(os.environ, LOTE_BIN=lote):
            cluster.start()
        links, environment = cluster.home / "bin", {**os.environ, "LOTE_DATA_DIR": str(cluster.data_dir)}
        took_ms([lote, "pool", "create", "bench", "--nodes", "1", "--slots", "4", "--wait"], environment)
        for _ in range(jobs):
            took_ms([lote, *COMMANDS["job submit"][0]], environment)
        took_ms([lote, "slurm", "install", str(links)], environment)
        commands = {name: command for name, command in BASELINES.items() if shutil.which(command[0])}
        commands |= {f"lote {name}": [lote, *words] for name, (words, _, _) in COMMANDS.items()}
        commands |= {name: [str(links / name), *words] for name, *words in SLURM}
        yield {name: partial(took_ms, command, environment) for name, command in commands.items()}
    finally:
        cluster.stop()
        cluster.remove()


def measure(programs: list[str], jobs: int, rounds: int) -> list[dict[str, float]]:
    """The medians of each program, by the name of the command."""
    with ExitStack() as stack:
        sides = [(stack.enter_context(prepared(program, jobs)), defaultdict(list)) for program in programs]
        for _ in range(rounds):
            for timers, took in sides:
                for name, timer in timers.items():
                    took[name].append(timer())
    return [{name: statistics.median(times) for name, times in took.items()} for _, took in sides]


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--jobs", type=int, default=1000, help="how many there are before")
    parser.add_argument("--rounds", type=int, default=30)
    parser.add_argument("--before", metavar="PROGRAM", help="an earlier `lote`, to compare with")
    arguments = parser.parse_args()
    programs = [program for program in (os.environ["LOTE_BIN"], arguments.before) if program]
    medians, *earlier = measure(programs, arguments.jobs, arguments.rounds)
    print(f"{arguments.jobs} jobs in the list, medians of {arguments.rounds} rounds, {os.cpu_count()} cores")
    print(f"{'':24}{'ms':>8}{'goal':>20}", *(f"{'before':>8}" for _ in earlier))
    goals = {f"lote {name}": (most, is_added) for name, (_, most, is_added) in COMMANDS.items()}
    goals |= {name: (SLURM_MS, False) for name, *_ in SLURM}
    for name, median in medians.items():
        most, is_added = goals.get(name, (None, False))
        most = most and most + is_added * medians["true"]
        goal = "baseline" if name in BASELINES else ""
        if most:
            goal = f"{most:.0f}{'' if median <= most else ', missed'}"
        print(f"{name:24}{median:8.1f}{goal:>20}", *(f"{before[name]:8.1f}" for before in earlier))


if __name__ == "__main__":
    main()
