"""Which of joblib's calls share a task, and which stay on the caller's machine."""

from __future__ import annotations

import os
from collections import Counter

import joblib
import lote.joblib
import pytest
from executor_project import cluster_for_calls, enter_project
from joblib import Parallel, delayed
from lote._batch_sizes import Timing, are_long, calls_per_task, sample_positions
from lote_cluster import wait_for
from programs.called import after

pytestmark = pytest.mark.once
cluster = pytest.fixture(cluster_for_calls, scope="module", name="cluster")

MIB = 1024 * 1024


@pytest.fixture
def project(cluster, tmp_path, monkeypatch):
    enter_project(cluster, tmp_path, monkeypatch)
    yield
    wait_for("the removal of the calls", lambda: not list(tmp_path.glob(".lote-calls-*")))


@pytest.fixture
def sample_of_one(monkeypatch):
    monkeypatch.setattr("lote._batch_sender.sample_positions", lambda _: [0])


@pytest.mark.parametrize(
    ("timings", "size", "long"),
    [
        ([], 1, False),
        ([Timing(1, 0)], 1000, False),
        ([Timing(1, 0.125)], 16, False),
        ([Timing(1, 1.5)], 1, True),
        ([Timing(1, 0.001)] * 7 + [Timing(1, 10)], 1, True),
        ([Timing(999, 0), Timing(1, 10)], 200, False),
    ],
)
def test_a_task_gets_two_seconds_of_work(timings, size, long):
    assert (calls_per_task(timings), are_long(timings)) == (size, long)


def test_the_sample_spans_the_waiting_calls():
    assert sample_positions(3) == [0, 1, 2]
    assert sample_positions(9) == [0, 1, 2, 3, 4, 5, 6, 8]
    assert sample_positions(100) == [0, 14, 28, 42, 56, 70, 84, 99]


def test_short_calls_share_tasks_even_with_a_large_common_argument(project):
    common = bytes(5 * MIB)
    with lote.joblib.backend():
        tasks = Parallel(prefer="threads")(delayed(lambda _: os.environ["LOTE_ATTEMPT"])(common) for _ in range(100))
    assert len(set(tasks)) <= 20


def test_large_arguments_and_results_limit_a_batch(project, sample_of_one):
    def work(_argument, result_size):
        return os.environ["LOTE_ATTEMPT"], b"x" * result_size

    with lote.joblib.backend():
        with_arguments = Parallel()(delayed(work)(bytes(3 * MIB), 0) for _ in range(4))
        with_results = Parallel()(delayed(work)(None, 20 * MIB) for _ in range(5))

    assert len(with_results) == 5
    assert max(Counter(task for task, _ in with_arguments).values()) <= 2
    assert max(Counter(task for task, _ in with_results).values()) <= 3


def test_a_long_call_of_the_sample_does_not_hold_the_others_back(project, sample_of_one, gate, monkeypatch):
    def work(command):
        return after(command, os.environ["LOTE_ATTEMPT"])

    monkeypatch.setattr("lote.joblib._PATIENCE_S", 1)
    with lote.joblib.backend():
        tasks = Parallel(return_as="generator")(delayed(work)(gate.words) for _ in range(3))
        wait_for("all calls", lambda: len(gate.waiting()) == 3)
        gate.open()
        assert len(set(tasks)) == 3


def test_a_failure_leaves_another_parallel_of_the_block_alone(project, gate):
    with lote.joblib.backend():
        results = Parallel(return_as="generator")([delayed(after)(gate.words, 7)])
        with pytest.raises(ZeroDivisionError):
            Parallel()([delayed(divmod)(1, 0)])
        gate.open()
        assert list(results) == [7]


def test_local_threads_keeps_only_calls_that_prefer_threads(project):
    with lote.joblib.backend(n_jobs=500, local_threads=True):
        threads = Parallel(prefer="threads")
        assert threads([delayed(os.getpid)()]) == [os.getpid()]
        assert threads.n_jobs == joblib.cpu_count()
        assert Parallel()([delayed(os.getpid)()]) != [os.getpid()]


@pytest.mark.parametrize(("options", "threads"), [({"slots": 2}, "2"), ({"env": {"OMP_NUM_THREADS": 5}}, "5")])
def test_options_raise_the_limit_of_threads(project, monkeypatch, options, threads):
    monkeypatch.delenv("OMP_NUM_THREADS", raising=False)
    with lote.joblib.backend(**options):
        assert Parallel()([delayed(os.getenv)("OMP_NUM_THREADS")]) == [threads]


def test_an_old_joblib_is_named(monkeypatch):
    monkeypatch.delattr(joblib, "parallel_config")
    with pytest.raises(lote.LoteError, match="needs joblib 1.3"):
        lote.joblib.backend()
