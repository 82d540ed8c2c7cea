"""Calls of Python functions through `lote.Executor`, beside submitit on the same cluster and `ProcessPoolExecutor`.

The folder is shared. The contenders run in turns, and each time includes making the executor and shutting it down.
"""

import argparse
import logging.handlers
import os
import statistics
import subprocess
import sys
import time
from collections import defaultdict
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack
from functools import partial
from queue import SimpleQueue

import lote
import submitit
from lote_cluster import Cluster, binary

CALLS = 100_000
CHUNKS = 20
#: The most seconds that one call may add to a start of Python, and many calls to the process pool.
ONE_GOAL_S = 0.3
MANY_GOAL_S = 3


def one_call(executor):
    with executor() as pool:
        assert pool.submit(abs, -1).result() == 1


def many_calls(executor):
    with executor() as pool:
        assert sum(pool.map(abs, range(CALLS), chunksize=CALLS // CHUNKS)) == sum(range(CALLS))


def one_by_submitit():
    assert submitit.SlurmExecutor(folder="../logs").submit(abs, -1).result() == 1


def many_by_submitit():
    chunks = [list(range(first, CALLS, CHUNKS)) for first in range(CHUNKS)]
    jobs = submitit.SlurmExecutor(folder="../logs").map_array(lambda chunk: list(map(abs, chunk)), chunks)
    assert sum(sum(job.result()) for job in jobs) == sum(range(CALLS))


CONTENDERS = {
    "starting Python": partial(subprocess.run, [sys.executable, "-c", ""], check=True),
    "one call, process pool": partial(one_call, ProcessPoolExecutor),
    "one call, Lote": partial(one_call, lote.Executor),
    "one call, submitit": one_by_submitit,
    "many calls, process pool": partial(many_calls, ProcessPoolExecutor),
    "many calls, Lote": partial(many_calls, lote.Executor),
    "many calls, submitit": many_by_submitit,
}


def compare(rounds: int) -> None:
    took = defaultdict(list)
    for _ in range(rounds):
        for name, contender in CONTENDERS.items():
            begun = time.perf_counter()
            contender()
            took[name].append(time.perf_counter() - begun)

    medians = {name: statistics.median(times) for name, times in took.items()}
    goals = {
        "one call, Lote": medians["starting Python"] + ONE_GOAL_S,
        "many calls, Lote": medians["many calls, process pool"] + MANY_GOAL_S,
    }
    print(f"{CALLS} calls in {CHUNKS} chunks, {rounds} rounds, {os.cpu_count()} cores, load {os.getloadavg()[0]:.1f}")
    print(f"{'seconds':26}{'median':>8}{'least':>8}{'most':>8}{'goal':>8}")
    for name, median in medians.items():
        goal = f"{goals[name]:8.3f}{'' if median <= goals[name] else ', missed'}" if name in goals else ""
        print(f"{name:26}{median:8.3f}{min(took[name]):8.3f}{max(took[name]):8.3f}{goal}")


def show_bytes_sent() -> None:
    """Prints what `lote` reports of each snapshot. The jobs are held, so the files of earlier calls are still there."""
    notes = logging.handlers.QueueHandler(SimpleQueue())
    logging.getLogger("lote").addHandler(notes)
    with ExitStack() as stack:
        for name, size in [("a first call", 1), ("a call with 50 MB", 50_000_000), ("the next small call", 1)]:
            pool = lote.Executor(bring="always", hold=True)
            stack.callback(pool.terminate)
            pool.submit(len, os.urandom(size))
            while "is copied" not in (note := notes.queue.get(timeout=120).getMessage()):
                pass
            print(f"the snapshot of {name}:{note.partition('is copied')[2]}")


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=7)
    rounds = parser.parse_args().rounds

    cluster = Cluster("functions", workers=1)
    try:
        cluster.start()
        cluster.lote("pool", "create", "bench", "--machines", "--wait")
        subprocess.run([binary(), "slurm", "install", cluster.home / "bin"], check=True, capture_output=True)
        os.environ["PATH"] = f"{cluster.home}/bin:{binary().parent}:{os.environ['PATH']}"
        os.environ["LOTE_DATA_DIR"] = str(cluster.data_dir)
        (cluster.home / "project").mkdir()
        os.chdir(cluster.home / "project")

        compare(rounds)
        show_bytes_sent()
    finally:
        cluster.remove()


if __name__ == "__main__":
    main()
