"""Replays generated logs of a GPU lab, with the default settings and with those that the manual recommends.

Each log has 90 days of ten users on 16 GPUs, without time limits. The seeds are fixed, so every run prints the same table.
"""

from __future__ import annotations

import json
import math
import random
import subprocess
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import datetime, timedelta
from pathlib import Path
from statistics import mean

from lote_cluster import binary

SEEDS = range(1, 6)
DAYS = 90
GPUS = 16
#: The part of all GPU time that the jobs ask for.
LOAD = 0.7
FORGOTTEN_SHELLS = 0.15
USERS = [f"u{number}" for number in range(10)]
SWEEP_USERS = USERS[:4]

LAB = "--machines 2x32::4,64::8 --interactive JobName=shell"
SETTINGS = {
    "the default settings": "",
    "the settings for a GPU lab": "--each gpus=8 --lend --reclaim-idle 2h --preemptible JobName=sweep",
}


@dataclass
class Job:
    user: str
    gpus: int
    busy_hours: float
    idle_hours: float = 0

    @property
    def hours(self) -> float:
        return self.busy_hours + self.idle_hours


def hours_around(draw: random.Random, median: float, spread: float = 0.7) -> float:
    return draw.lognormvariate(math.log(median), spread)


def sweep(draw: random.Random) -> list[Job]:
    user = draw.choice(SWEEP_USERS)
    median = hours_around(draw, 2)
    return [Job(user, 1, hours_around(draw, median, 0.3)) for _ in range(draw.randint(20, 100))]


def training(draw: random.Random) -> list[Job]:
    return [Job(draw.choice(USERS), draw.choice([1, 1, 2]), hours_around(draw, 8))]


def large(draw: random.Random) -> list[Job]:
    return [Job(draw.choice(USERS), draw.choice([4, 8]), hours_around(draw, 12))]


def shell(draw: random.Random) -> list[Job]:
    idle_hours = hours_around(draw, 24) if draw.random() < FORGOTTEN_SHELLS else 0
    return [Job(draw.choice(USERS), 1, hours_around(draw, 1), idle_hours)]


#: Each kind of submission, and its part of the load.
KINDS = {sweep: 0.5, training: 0.25, large: 0.15, shell: 0.1}


def submissions(seed: int) -> Iterator[tuple[datetime, str, list[Job]]]:
    """Submissions between 9 and 18 o'clock, until each kind has its part of the load."""
    draw = random.Random(seed)
    for kind, part in KINDS.items():
        gpu_hours = part * LOAD * GPUS * DAYS * 24
        while gpu_hours > 0:
            jobs = kind(draw)
            gpu_hours -= sum(job.gpus * job.hours for job in jobs)
            offset = timedelta(days=draw.randrange(DAYS), hours=draw.uniform(9, 18))
            yield datetime.fromisoformat("2026-01-01") + offset, kind.__name__, jobs


def duration(hours: float) -> str:
    minutes = max(1, round(hours * 60))
    return f"{minutes // 1440}-{minutes // 60 % 24:02}:{minutes % 60:02}:00"


def job_log(seed: int) -> str:
    """A log as `sacct -P` prints it. A sweep is an array."""
    lines = ["JobID|User|Submit|Elapsed|AllocTRES|JobName|GpuBusy"]
    for number, (time, name, jobs) in enumerate(submissions(seed), start=1):
        for index, job in enumerate(jobs):
            id = f"{number}_{index}" if len(jobs) > 1 else str(number)
            resources = f"cpu={job.gpus},gres/gpu={job.gpus},node=1"
            submitted = time.isoformat(timespec="seconds")
            lines.append(
                "|".join([id, job.user, submitted, duration(job.hours), resources, name, duration(job.busy_hours)])
            )
    return "\n".join(lines)


def replay(log: Path, options: str) -> dict:
    command = [binary(), "sim", "replay", log, *LAB.split(), *options.split(), "--output", "json"]
    return json.loads(subprocess.run(command, stdout=subprocess.PIPE, check=True).stdout)


def mean_wait_hours(groups: list[dict]) -> float:
    wait_ms = sum(group["meanWaitMs"] * group["jobs"] for group in groups) / sum(group["jobs"] for group in groups)
    return wait_ms / 3_600_000


def print_row(name: str, replays: list[dict]) -> None:
    prompt_shells = sum(one["shellsWithinMinute"] for one in replays) / sum(one["shells"] for one in replays)
    others = [user for one in replays for user in one["byUser"] if user["name"] not in SWEEP_USERS]
    large_jobs = [size for one in replays for size in one["bySize"] if size["name"] in ("3 to 4 GPUs", "5 to 8 GPUs")]
    lost_work = mean(one["lostWork"] for one in replays)

    waits = f"{mean_wait_hours(others):.1f} h | {mean_wait_hours(large_jobs):.0f} h"
    print(f"| {name} | {100 * prompt_shells:.0f} % | {waits} | {100 * lost_work:.0f} % |")


def main() -> None:
    print("| | shells within a minute | wait of users without sweeps | wait of jobs of 4 to 8 GPUs | work lost |")
    with tempfile.TemporaryDirectory() as folder:
        logs = [Path(folder, f"lab{seed}.txt") for seed in SEEDS]
        for seed, log in zip(SEEDS, logs, strict=True):
            log.write_text(job_log(seed))

        for name, options in SETTINGS.items():
            print_row(name, [replay(log, options) for log in logs])


if __name__ == "__main__":
    main()
