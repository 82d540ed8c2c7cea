"""Which of joblib's calls share a task, and which stay on the caller's machine."""

from __future__ import annotations

import os

import joblib
import lote.joblib
import pytest
from executor_project import cluster_for_calls, enter_project
from joblib import Parallel, delayed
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


def test_short_calls_share_tasks_even_with_a_large_common_argument(project):
    common = bytes(5 * MIB)
    with lote.joblib.backend():
        tasks = Parallel(prefer="threads")(delayed(lambda _: os.environ["LOTE_ATTEMPT"])(common) for _ in range(200))
    assert len(set(tasks)) <= 100


def test_a_long_call_does_not_hold_the_others_back(project, gate):
    def work(command):
        return after(command, os.environ["LOTE_ATTEMPT"])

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
