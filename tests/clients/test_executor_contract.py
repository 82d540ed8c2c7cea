"""What programs expect of a `concurrent.futures.Executor`. Each test runs on the process pool and on Lote."""

from __future__ import annotations

import asyncio
import multiprocessing
import os
import pickle
import queue
import sys
import threading
from concurrent import futures

import lote
import pytest
from executor_project import cluster_for_calls, enter_project
from lote_cluster import wait_for
from programs.called import Diverged, after, echo, new_lock, throw

pytestmark = pytest.mark.once
cluster = pytest.fixture(cluster_for_calls, scope="module", name="cluster")

#: More calls than either executor starts at a time.
MANY = 12


@pytest.fixture(params=["processes", "lote"])
def executor(request, cluster, tmp_path, monkeypatch, gate):
    enter_project(cluster, tmp_path, monkeypatch)
    if request.param == "lote":
        made = lote.Executor()
    else:
        made = futures.ProcessPoolExecutor(2, multiprocessing.get_context("spawn"))
    with made:
        yield made
        gate.open()
    assert not list(tmp_path.iterdir())


def test_submit(executor):
    future = executor.submit(echo, 1, fn=2, self=3)
    assert type(future) is futures.Future
    assert future.result() == ((1,), {"fn": 2, "self": 3})
    assert future.done() and future.exception() is None and not future.cancel()


def test_map(executor):
    assert list(executor.map(pow, range(7), iter([2] * 9), chunksize=3)) == [0, 1, 4, 9, 16, 25, 36]
    assert list(executor.map(abs, [])) == []
    with pytest.raises(ValueError):
        executor.map(abs, [1], chunksize=0)

    results = executor.map(divmod, [7, 7], [2, 0])
    assert next(results) == (3, 1)
    with pytest.raises(ZeroDivisionError):
        next(results)


def test_a_map_starts_before_it_is_read_and_times_out(executor, gate):
    results = executor.map(after, [gate.words], timeout=0.01)
    wait_for("the call", gate.waiting)
    with pytest.raises(futures.TimeoutError):
        next(results)


def test_exceptions(executor):
    raised = executor.submit(throw, Diverged, "nan", 7)
    exited = executor.submit(sys.exit, 5)

    error = raised.exception()
    assert type(error) is Diverged and error.args == ("nan", 7)
    assert "raise kind(*args)" in str(error.__cause__)
    assert exited.exception().code == 5


def test_what_cannot_be_pickled_fails_only_its_own_call(executor):
    *wrong, right = executor.submit(echo, threading.Lock()), executor.submit(new_lock), executor.submit(abs, -1)
    for future in wrong:
        with pytest.raises((TypeError, pickle.PicklingError), match="_thread.lock"):
            future.result()
    assert right.result() == 1


def test_a_process_that_dies_fails_its_call(executor):
    with pytest.raises(RuntimeError):
        executor.submit(os._exit, 0).result()


def test_results_arrive_as_they_end(executor, gate):
    slow = executor.submit(after, gate.words, "slow")
    quick = executor.submit(str, "quick")
    assert futures.wait([slow, quick], return_when=futures.FIRST_COMPLETED) == ({quick}, {slow})

    completed = futures.as_completed([slow, quick])
    assert next(completed).result() == "quick"
    gate.open()
    assert next(completed).result() == "slow"


def test_asyncio(executor):
    async def both():
        loop = asyncio.get_running_loop()
        return await asyncio.gather(*(loop.run_in_executor(executor, abs, number) for number in (-1, -2)))

    assert asyncio.run(both()) == [1, 2]


def test_callbacks_and_threads_submit(executor):
    followers = queue.Queue()

    def chain(number):
        first = executor.submit(abs, number)
        first.add_done_callback(lambda done: followers.put(executor.submit(pow, done.result(), 2)))

    with futures.ThreadPoolExecutor() as threads:
        list(threads.map(chain, [-2, -3]))
    assert {followers.get().result(), followers.get().result()} == {4, 9}


def test_only_a_call_that_waits_can_be_cancelled(executor, gate, tmp_path):
    first, *_ = [executor.submit(after, gate.words, 1) for _ in range(MANY // 2)]
    last = executor.submit(after, ["sh", "-c", f"{gate.wait}; mkdir ran"])
    wait_for("the first call", first.running)
    assert not first.cancel() and last.cancel()

    # A cluster learns of it a moment later. The process pool wakes waiters only when the call's turn comes.
    if isinstance(executor, lote.Executor):
        futures.wait([last])
    gate.open()
    assert not futures.wait([first, last]).not_done
    executor.shutdown()
    assert first.result() == 1 and last.cancelled() and not (tmp_path / "ran").exists()


def test_shutdown_waits_and_refuses_more(executor):
    future = executor.submit(abs, -1)
    executor.shutdown()
    assert future.result(timeout=0) == 1
    with pytest.raises(RuntimeError, match="after shutdown"):
        executor.submit(abs, -1)
    with pytest.raises(RuntimeError, match="after shutdown"):
        executor.map(abs, [-1])


def test_shutdown_cancels_the_calls_that_wait(executor, gate):
    calls = [executor.submit(after, gate.words, 1) for _ in range(MANY)]
    first, *_, last = calls
    wait_for("the first call", first.running)
    executor.shutdown(wait=False, cancel_futures=True)
    wait_for("the cancellation", last.cancelled)
    gate.open()
    assert first.result() == 1

    # After this shutdown, a process pool no longer waits for the calls that still use the gate.
    wait_for("the end of all calls", lambda: all(call.done() for call in calls))
