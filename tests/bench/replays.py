"""Replays a job log without its time limits, several times, and prints the mean and the range of each figure.

One wrong guess of a run time can change the queue for weeks, so a single replay says little. Each replay therefore
changes every run time by up to 1 %. The seeds are fixed, so every run prints the same table.
"""

from __future__ import annotations

import argparse
import json
import random
import subprocess
import tempfile
from pathlib import Path
from statistics import mean

from gpu_lab import mean_wait_hours
from lote_cluster import binary

CHANGE_MAX = 0.01
#: The position of the run time in a line of the Standard Workload Format.
RUN_TIME_FIELD = 3


def perturbed(log: str, seed: int) -> str:
    draw = random.Random(seed)
    lines = []
    for line in log.splitlines():
        fields = line.split()
        if fields and not fields[0].startswith(";"):
            factor = 1 + draw.uniform(-CHANGE_MAX, CHANGE_MAX)
            fields[RUN_TIME_FIELD] = str(round(float(fields[RUN_TIME_FIELD]) * factor))
        lines.append(" ".join(fields))
    return "\n".join(lines)


def replay(program: Path, log: str, machines: str) -> dict:
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder, "log.swf")
        path.write_text(log)
        command = [program, "sim", "replay", path, "--machines", machines, "--no-time-limits", "--output", "json"]
        return json.loads(subprocess.run(command, stdout=subprocess.PIPE, check=True).stdout)


def large_jobs(report: dict) -> list[dict]:
    """The report's groups, such as `33 to 64 cores`, in which every job needs at least a quarter of the cores."""
    return [size for size in report["bySize"] if 4 * int(size["name"].split()[0]) >= report["cores"]]


def mean_and_range(values: list[float]) -> str:
    return f"{mean(values):.1f} ({min(values):.1f} to {max(values):.1f})" if values else "none"


def print_row(name: str, reports: list[dict]) -> None:
    columns = [
        [report["all"]["meanBoundedSlowdown"] for report in reports],
        [report["all"]["meanWaitMs"] / 60_000 for report in reports],
        [report["all"]["longestWaitMs"] / 3_600_000 for report in reports],
        [mean_wait_hours(groups) for groups in map(large_jobs, reports) if groups],
    ]
    print(f"| {name} | {' | '.join(map(mean_and_range, columns))} |", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("log", type=Path, help="in the Standard Workload Format")
    parser.add_argument("--machines", required=True, help="as for `lote sim replay`")
    parser.add_argument("--repeat", type=int, default=10)
    parser.add_argument("--before", metavar="PROGRAM", type=Path, help="an earlier `lote`, to compare with")
    arguments = parser.parse_args()

    log = arguments.log.read_text(errors="replace")
    logs = [perturbed(log, seed) for seed in range(arguments.repeat)]
    programs = {"Lote": binary()} | ({"before": arguments.before} if arguments.before else {})

    print("| | mean bounded slowdown | mean wait, min | longest wait, h | mean wait of large jobs, h |")
    for name, program in programs.items():
        print_row(name, [replay(program, log, arguments.machines) for log in logs])


if __name__ == "__main__":
    main()
