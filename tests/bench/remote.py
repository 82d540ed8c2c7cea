"""A personal queue that grows onto a real Slurm, behind an sshd that asks for a second factor.

`latency` runs alone, and needs a quiet machine. The other parts mostly wait, so they run side by side, each with its
own workstation and queue. Together they take about a quarter of an hour.
"""

import argparse
import statistics
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import slurm_trials
from distribute import sent
from lote_cluster import wait_for
from rig import clock, network, slurm
from slurm_site import PATIENCE, Queue, SlurmSite, slurm_site

PARTS = ["latency", "bytes", "sweep", "trainings", "kills"]
SNAPSHOT_BYTES = 60_000_000


def row(title: str, command: str, figure: str, baseline: str) -> None:
    print(f"{title}\n  command:  {command}\n  figure:   {figure}\n  baseline: {baseline}", flush=True)


def spread(seconds: list[float]) -> str:
    return f"{statistics.median(seconds):.2f} s ({min(seconds):.2f} to {max(seconds):.2f})"


def make_environment(queue: Queue) -> float:
    """Gives the project a virtualenv with numpy, and returns the project's megabytes."""
    queue.run("/usr/bin/python3 -m venv --without-pip .venv")
    pip = [sys.executable, "-m", "pip", "--python", queue.project / ".venv/bin/python"]
    subprocess.run([*pip, "install", "-q", "--no-compile", "numpy"], check=True)

    user = queue.workstation.user.id
    subprocess.run(["chown", "-hR", f"{user}:{user}", queue.project], check=True)
    return int(queue.run("du -sb .").split()[0]) / 1e6


def time_first_task(queue: Queue, line: str, marker: Path) -> tuple[float, float]:
    """The seconds from the start of `line` until `sbatch` is called, and until the task writes the time to `marker`."""
    marker.touch()
    marker.chmod(0o666)
    subprocess.run(["sync"], check=True)

    began = clock.now()
    queue.run(line)
    started = float(wait_for("the task", marker.read_text, PATIENCE).split()[0])
    return queue.site.slurm.calls("sbatch", "")[-1] - began, started - began


def latency(site: SlurmSite, rounds: int) -> None:
    setups, with_lote, by_hand = [], [], []
    for number in range(rounds):
        # A new queue has stored nothing yet, and neither has its remote.
        queue = site.add_queue(f"latency{number}")
        megabytes = make_environment(queue)
        marker = site.folder / f"{queue.name}.started"
        queue.write("task.sh", f"#!/bin/sh\ncat /proc/uptime >{marker}\n.venv/bin/python -c 'import numpy'\n")

        began = clock.now()
        assert queue.add_remote("-- -c 1 -t 10").prompts == 1
        setups.append(clock.now() - began)

        line = f". .venv/bin/activate; lote submit --remote {queue.name} --id first sh task.sh"
        with_lote.append(time_first_task(queue, line, marker))
        queue.wait_for_job("first")
        queue.run("lote down")

        marker.unlink()
        copy = f"tar c . | ssh gpu1 'mkdir {queue.name}; cd {queue.name}; tar x; sbatch -c 1 -t 10 task.sh'"
        by_hand.append(time_first_task(queue, copy, marker))

    row("set-up", "lote remote add uni --slurm -- -c 1 -t 10", f"{spread(setups)}, one prompt", "none")
    for index, title in enumerate(["from submission to sbatch", "from submission to the first task"]):
        row(
            f"{title}, with {megabytes:.0f} MB of environment; median of {rounds}",
            "lote submit --remote uni sh task.sh",
            spread([times[index] for times in with_lote]),
            f"{spread([times[index] for times in by_hand])} for `tar c . | ssh uni 'tar x; sbatch task.sh'`",
        )


def bytes_over_ssh(queue: Queue) -> None:
    queue.add_remote("--idle-seconds 10 -- -c 1 -t 10")

    # With the size known, the four allocations start together, and none finds the snapshot on the remote.
    queue.submit("size", "true")
    queue.wait_for_job("size")
    queue.write_random("environment", SNAPSHOT_BYTES)

    def share_sent(job: str, tasks: int) -> float:
        queue.wait_for_no_allocation()
        before = sent(queue.workstation.host)
        queue.submit(job, f"--array 1-{tasks} ./record {job} sh -c 'cksum environment; sleep 45'")
        queue.wait_for_job(job, 3 * PATIENCE)

        assert len({run.allocation for run in queue.runs() if run.task == job}) == tasks
        return (sent(queue.workstation.host) - before) / SNAPSHOT_BYTES

    size = f"a snapshot of {SNAPSHOT_BYTES / 1e6:.0f} MB of random bytes"
    command = "lote submit --remote uni --array 1-{} …"
    row(
        f"bytes over ssh for four workers, {size}",
        command.format(4),
        f"{share_sent('four', 4):.3f} x",
        "1 x is the floor",
    )
    row("the same for a later allocation", command.format(1), f"{share_sent('later', 1):.2%}", "100% for another copy")


def sweep(queue: Queue) -> None:
    with ThreadPoolExecutor() as pool:
        baseline = pool.submit(slurm_array, queue.site)
        measured = slurm_trials.sweep(queue, tasks=200, task_seconds=10, minutes=4)

    row(
        "200 tasks of 10 s; at most 4 allocations of one core and 4 minutes",
        "lote submit --remote uni --array 1-200 sh task.sh {}",
        f"{measured.busy_share:.1%} of the allocated time is busy until the last start; {measured.seconds:.0f} s, "
        f"{measured.allocations} allocations, {measured.starts} starts, {measured.squeue_calls} calls of squeue; "
        "each result arrived once, and each log was read afterwards",
        f"{baseline.result():.0f} s for `sbatch --array 1-200%4`; the floor is 500 s",
    )


def slurm_array(site: SlurmSite) -> float:
    began = time.monotonic()
    site.ssh.login.run("sbatch --job-name array --output /dev/null --array 1-200%4 --wrap 'sleep 10'")
    wait_for("the array", lambda: not site.slurm.run("squeue", "--noheader", "--name", "array"), 3600, interval=2)
    return time.monotonic() - began


def trainings(queue: Queue) -> None:
    measured = slurm_trials.trainings(queue, count=10, seconds=180)
    row(
        "ten trainings of 180 s, in allocations of one minute",
        "lote submit --remote uni python3 train.py SEED 180 1",
        f"10 of 10 have the baseline's result, after {measured.seconds:.0f} s; allocations each: {measured.allocations}",
        "the same program, undisturbed",
    )


def kills(queue: Queue, idle_seconds: int, seed: int) -> None:
    measured = slurm_trials.kills(queue, 20, idle_seconds, seed)
    row(
        f"kill -9 at 20 random moments (seed {seed}): {dict(measured.victims)}; {measured.during_tasks} met a task",
        "lote remote add uni, or lote up --detach, up to 10 s after each",
        f"none of {measured.tasks} tasks restarted; the longest idle time of {measured.allocations} allocations was "
        f"{measured.longest_idle_seconds:.0f} s, or {measured.longest_seconds_without_task:.0f} s with the time in which "
        "a result waited for the connection",
        f"the idle time of {idle_seconds} s",
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", nargs="+", choices=PARTS, default=PARTS)
    parser.add_argument("--rounds", type=int, default=5, help="how often the latency is measured")
    parser.add_argument("--seed", type=int, default=1, help="decides the moments of the kills")
    arguments = parser.parse_args()
    if lacking := network.lacking() or slurm.lacking():
        sys.exit(lacking)

    side_by_side = [
        ("bytes", bytes_over_ssh),
        ("sweep", sweep),
        ("trainings", trainings),
        ("kills", lambda queue: kills(queue, 300, arguments.seed)),
        # With a short idle time, allocations also end and start between the kills.
        ("kills", lambda queue: kills(queue, 20, arguments.seed + 1)),
    ]
    with slurm_site() as site:
        if "latency" in arguments.only:
            latency(site, arguments.rounds)

        chosen = [(name, part) for name, part in side_by_side if name in arguments.only]
        queues = [site.add_queue(f"{name}{number}") for number, (name, _) in enumerate(chosen)]
        with ThreadPoolExecutor(len(side_by_side)) as pool:
            running = [pool.submit(part, queue) for (_, part), queue in zip(chosen, queues, strict=True)]
        for part in running:
            part.result()


if __name__ == "__main__":
    main()
