"""Calls of Python functions through `lote.Executor`, beside Dask, submitit on the same cluster and a process pool.

The folder is shared. The contenders run in turns, and each time includes making the executor and shutting it down.
Only Dask's cluster is started before its times are taken.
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
from functools import cache, partial
from queue import SimpleQueue

import joblib
import lote
import lote.joblib
import numpy
import submitit
from distributed import Client
from lote_cluster import Cluster, binary

CALLS = 100_000
CHUNKS = 20
#: The most seconds that one call may add to a start of Python, and many calls to the process pool.
ONE_GOAL_S = 0.3
MANY_GOAL_S = 3

SHORT_CALLS = 10_000
DELAY_CALLS = 100
WORKERS = 2
#: How many times as fast as Dask each way should be.
DASK_GOALS = {"map": 10, "submit": 7.5, "joblib": 7.5, "one more call": 10}

SET_UP_S = 12
MODEL_CALLS = 300
MODEL_CALL_S = 0.1
#: How many times as long as the process pool these calls may take.
SET_UP_GOAL = 1.15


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


def with_numpy(number):
    return float(numpy.arange(number % 100 + 1).sum())


def short_calls_by_map():
    with lote.Executor() as pool:
        return list(pool.map(with_numpy, range(SHORT_CALLS)))


def short_calls_by_submit():
    with lote.Executor() as pool:
        futures = [pool.submit(with_numpy, number) for number in range(SHORT_CALLS)]
        return [future.result() for future in futures]


def short_calls_by_joblib():
    with lote.joblib.backend():
        return joblib.Parallel()(joblib.delayed(with_numpy)(number) for number in range(SHORT_CALLS))


def time_short_calls(run) -> float:
    begun = time.perf_counter()
    results = run()
    took = time.perf_counter() - begun
    assert results == list(map(with_numpy, range(SHORT_CALLS)))
    return took


def time_one_more_call(submit) -> float:
    delays = []
    for number in range(DELAY_CALLS):
        begun = time.perf_counter()
        submit(with_numpy, number).result()
        delays.append(time.perf_counter() - begun)
    return statistics.median(delays)


def compare_with_dask(rounds: int) -> None:
    """Dask runs apart, because its idle processes would slow down the others."""
    with Client(n_workers=WORKERS, threads_per_worker=1, host="127.0.0.1", dashboard_address=None) as client:
        dask_delay = time_one_more_call(partial(client.submit, pure=False))
        dask_map = time_short_calls(lambda: client.gather(client.map(with_numpy, range(SHORT_CALLS), pure=False)))

    took = defaultdict(list)
    for _ in range(rounds):
        took["map"].append(time_short_calls(short_calls_by_map))
        took["submit"].append(time_short_calls(short_calls_by_submit))
        took["joblib"].append(time_short_calls(short_calls_by_joblib))
        with lote.Executor() as pool:
            took["one more call"].append(time_one_more_call(pool.submit))

    print(f"{SHORT_CALLS} calls with NumPy, {WORKERS} workers, {rounds} rounds, load {os.getloadavg()[0]:.1f}")
    print(f"{'seconds':26}{'Lote':>8}{'Dask':>8}{'ratio':>8}{'goal':>8}")
    for name, goal in DASK_GOALS.items():
        own = statistics.median(took[name])
        dask = dask_delay if name == "one more call" else dask_map
        print(f"{name:26}{own:8.4f}{dask:8.4f}{dask / own:8.1f}{goal:8.1f}{'' if dask / own >= goal else ', missed'}")


@cache
def load_model():
    time.sleep(SET_UP_S)


def with_model(_):
    load_model()
    time.sleep(MODEL_CALL_S)


def compare_slow_set_up() -> None:
    took = []
    for executor in (lote.Executor, ProcessPoolExecutor):
        begun = time.perf_counter()
        with executor(WORKERS) as pool:
            list(pool.map(with_model, range(MODEL_CALLS)))
        took.append(time.perf_counter() - begun)

    own, pools = took
    print(f"{MODEL_CALLS} calls of {MODEL_CALL_S} s after a set-up of {SET_UP_S} s, {WORKERS} workers")
    verdict = "" if own / pools <= SET_UP_GOAL else ", missed"
    print(f"Lote {own:.1f} s, process pool {pools:.1f} s, ratio {own / pools:.2f}, goal {SET_UP_GOAL}{verdict}")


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
        cluster.lote("pool", "create", "bench", "--nodes", "1", "--slots", str(WORKERS), "--wait")
        subprocess.run([binary(), "slurm", "install", cluster.home / "bin"], check=True, capture_output=True)
        os.environ["PATH"] = f"{cluster.home}/bin:{binary().parent}:{os.environ['PATH']}"
        os.environ["LOTE_DATA_DIR"] = str(cluster.data_dir)
        (cluster.home / "project").mkdir()
        os.chdir(cluster.home / "project")

        compare_with_dask(rounds)
        compare(rounds)
        compare_slow_set_up()
        show_bytes_sent()
    finally:
        cluster.remove()


if __name__ == "__main__":
    main()
