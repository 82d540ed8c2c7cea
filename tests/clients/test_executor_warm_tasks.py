"""Short calls of `lote.Executor` share the processes of warm tasks, and each still has its own outcome."""

from __future__ import annotations

import gc
import json
import math
import os
import signal
import socket
import subprocess
import sys
import threading
from collections import Counter
from concurrent import futures
from functools import partial
from pathlib import Path
from textwrap import dedent

import lote
import pytest
from executor_annotation_programs import ANNOTATION_PROGRAMS
from executor_project import cluster_for_calls, enter_project
from harness.promises import NOTHING_IS_LOST, RIGHTS_ARE_KEPT, promise
from lote._caller import Caller
from lote._channel import Channel
from lote._demand import Demand
from lote._link import Link
from lote._ranges import format_ranges, parse_ranges
from lote_cluster import wait_for
from programs.called import Tally, after, change_and_restore, counted, surroundings
from warm_task_programs import CALLS_OF_ONE_TASK, ONE_TASK

pytestmark = pytest.mark.once
cluster = pytest.fixture(cluster_for_calls, scope="module", name="cluster")

CALLS = 300
#: Far enough into a job that a warm task gets this call.
MIDDLE = 200


@pytest.fixture(autouse=True)
def project(cluster, tmp_path, monkeypatch):
    enter_project(cluster, tmp_path, monkeypatch)
    # A busy machine must not split a burst, or end an idle task.
    monkeypatch.setattr("lote._driver._GATHER_S", 0.5)
    monkeypatch.setattr("lote._link._IDLE_S", 4)


def runs() -> Counter[int]:
    return Counter(int(path.stem) for path in Path().glob("*.*-run"))


def repeated() -> set[int]:
    return {number for number, count in runs().items() if count > 1}


def job_named(cluster, name: str) -> dict:
    def find():
        return json.loads(cluster.lote("job", "list", "--name", name, "--output", "json"))["jobs"]

    return json.loads(cluster.lote("job", "show", wait_for(f"the job {name}", find)[-1]["id"], "--output", "json"))


def warm_up(pool) -> int:
    """Returns the process of a task that waits for further calls."""
    return wait_for(
        "a warm task", lambda: (found := pool.submit(os.getpid).result()) == pool.submit(os.getpid).result() and found
    )


def submit_all(pool, special: dict) -> list[futures.Future]:
    return [pool.submit(counted, number, special.get(number)) for number in range(CALLS)]


def test_ranges_are_read_as_they_are_written():
    for numbers, text in [(set(), ""), ({7}, "7"), ({1, 2, 3, 9, 11, 12}, "1-3,9,11-12")]:
        assert (format_ranges(numbers), parse_ranges(text)) == (text, numbers)


def test_a_map_of_short_calls_takes_few_processes_and_ends_as_a_successful_job(cluster):
    with lote.Executor(name="short") as pool:
        processes = []
        for number, process in enumerate(pool.map(counted, range(CALLS))):
            assert list(Path().glob(f"{number}.*-run"))
            processes.append(process)

    assert runs() == Counter(range(CALLS))
    assert len(set(processes)) < CALLS / 4
    assert not list(Path().glob(".lote-calls-*"))

    job = job_named(cluster, "short")
    assert (job["succeeded"], job["failed"], job["active"]) == (CALLS, 0, 0)
    assert f"call {MIDDLE}\n" in cluster.lote("logs", job["job"], str(MIDDLE + 1))
    assert sorted(cluster.lote("logs", job["job"], "--all").splitlines()) == sorted(f"call {n}" for n in range(CALLS))


def test_an_exception_a_crash_and_a_long_call_affect_only_their_own_futures(gate):
    special = {
        MIDDLE: partial(divmod, 1, 0),
        MIDDLE + 20: partial(os._exit, 9),
        MIDDLE + 40: partial(after, gate.words),
    }
    with lote.Executor() as pool:
        calls = submit_all(pool, special)
        assert not futures.wait(calls[: MIDDLE + 40] + calls[MIDDLE + 41 :], 60).not_done
        gate.open()

    errors = {number: type(call.exception()) for number, call in enumerate(calls) if call.exception()}
    assert errors == {MIDDLE: ZeroDivisionError, MIDDLE + 20: lote.TaskError}
    assert len(runs()) == CALLS and repeated() <= {MIDDLE + 20}


def test_an_exceeded_limit_affects_only_its_own_future():
    with lote.Executor(memory="100M") as pool:
        calls = submit_all(pool, {MIDDLE: lambda: (b"x" * 2**28, signal.pause())})
    assert [number for number, call in enumerate(calls) if call.exception()] == [MIDDLE]
    assert "memory" in str(calls[MIDDLE].exception()) and repeated() <= {MIDDLE}


def test_an_idle_executor_frees_its_slots(cluster):
    with lote.Executor(name="idle") as pool:
        warm_up(pool)
        wait_for("the end of its task", lambda: job_named(cluster, "idle")["running"] == 0)
        assert pool.submit(abs, -1).result() == 1


@pytest.fixture
def slow_set_up(monkeypatch):
    """Every set-up counts as a minute, and every turn is over at once."""
    plan_turn = Link._plan_turn

    def plan_short_turn(link, _start_s):
        plan_turn(link, 60)
        link._yields_at = 0

    monkeypatch.setattr(Link, "_plan_turn", plan_short_turn)
    monkeypatch.setattr("lote._link._IDLE_S", 0.1)
    monkeypatch.setattr("lote._demand._FRESH_S", math.inf)


def test_a_task_with_a_slow_set_up_stays_until_another_job_waits(cluster, slow_set_up):
    with lote.Executor(1, slots=4) as pool:
        process = warm_up(pool)
        assert set(pool.map(lambda _: os.getpid(), range(20))) == {process}

        cluster.lote("submit", "--id", "other", "true")
        wait_for("the end of its turn", lambda: pool.submit(os.getpid).result() != process)
        wait_for("the other job", lambda: job_named(cluster, "other")["succeeded"])


@pytest.mark.parametrize(
    ("gaps_ms", "fits"),
    [([None], True), ([3_600_000], True), ([30_000], False), ([0], True), ([3_600_000, 0], False), ([1, None], True)],
)
def test_a_call_of_a_minute_is_taken_unless_it_could_outlast_a_gap(gaps_ms, fits):
    demand = Demand()
    for gap_ms in gaps_ms:
        demand.update({"isAwaited": True, "gapMs": gap_ms})
    assert demand.fits_into_gap(60) == fits


def test_a_backfilled_task_ends_with_its_gap_although_its_turn_goes_on(cluster, gate, monkeypatch):
    monkeypatch.setattr("lote._link._TURN_MIN_S", 3_600)
    monkeypatch.setattr("lote._link._IDLE_S", 3_600)
    cluster.lote("submit", "--id", "in-the-way", "--cores", "1", "--time-limit", "5h", "--shell", gate.wait)
    wait_for("its start", lambda: job_named(cluster, "in-the-way")["running"])
    cluster.lote("submit", "--id", "wide", "--slots", "4", "--cores", "1", "true")

    with lote.Executor(1) as pool:
        process = warm_up(pool)
        assert job_named(cluster, "wide")["active"] == 1
        gate.open()
        wait_for("the end of the gap", lambda: pool.submit(os.getpid).result() != process)
    wait_for("the wide job", lambda: job_named(cluster, "wide")["succeeded"])


def test_a_task_with_a_gpu_ends_after_an_exception():
    def fail():
        raise RuntimeError(os.getpid())

    def pretend_to_have_a_gpu():
        (caller,) = (found for found in gc.get_objects() if type(found) is Caller)
        caller._has_gpu = True

    with lote.Executor(1, initializer=pretend_to_have_a_gpu) as pool:
        warm_up(pool)
        (process,) = pool.submit(fail).exception().args
        assert pool.submit(os.getpid).result() != process


def test_only_the_call_that_raises_is_retried():
    with lote.Executor(retries=1) as pool:
        calls = submit_all(pool, {MIDDLE: partial(divmod, 1, 0)})
    assert [number for number, call in enumerate(calls) if call.exception()] == [MIDDLE]
    assert repeated() == {MIDDLE}


def test_a_later_call_sees_the_variables_of_earlier_calls_but_not_their_objects():
    with lote.Executor() as pool:
        process = warm_up(pool)
        pool.submit(change_and_restore).result()
        seen = pool.submit(lambda: (os.getpid(), os.getcwd(), os.getenv("TRACE")))
        assert seen.result() == (process, os.getcwd(), "left")
        assert set(pool.map(Tally().add, [1] * 50)) == {1}


def test_a_set_up_that_runs_once_holds_for_the_calls_that_ask_for_it_and_for_no_others():
    """Issue 173: the folder and the variable were restored, but the cache stayed."""
    Path("work").mkdir()
    needs = [True, True, False, False, True, True, False]
    with lote.Executor(max_parallel=1) as pool:
        seen = list(pool.map(surroundings, needs))
    assert seen == [(f"{Path.cwd()}/work", "exact") if need else (os.getcwd(), None) for need in needs]


@pytest.mark.parametrize("name", CALLS_OF_ONE_TASK)
def test_what_passes_from_one_call_to_the_next(name):
    """Issue 173: a cache and what it depends on stay together, or go together."""
    program, expected = CALLS_OF_ONE_TASK[name]
    Path("script.py").write_text(ONE_TASK + dedent(program))
    assert subprocess.check_output([sys.executable, "script.py"], text=True).strip() == expected


@pytest.mark.parametrize("name", ANNOTATION_PROGRAMS)
def test_annotations_are_sent(name):
    version, program, expected = ANNOTATION_PROGRAMS[name]
    if sys.version_info < version:
        pytest.skip("needs a newer Python")
    Path("script.py").write_text(ONE_TASK + dedent(program))
    assert subprocess.check_output([sys.executable, "script.py"], text=True).strip() == expected


SCRIPT_THAT_CHANGES = """
import functools, lote, pickle
RATE = MODEL = None
def model():
    global MODEL
    MODEL = MODEL or print("loaded", file=open("loads", "a")) or 1
    return MODEL
@functools.cache
def table(): return RATE
def rate(): return table()
def scaled(factor): return lambda: factor * RATE

with lote.Executor() as pool:
    for RATE in (1, 2, 3):
        print(pool.submit(rate).result(), pool.submit(scaled(10)).result())
    class Late: pass
    print(pool.submit(lambda saved: type(pickle.loads(saved)).__name__, pickle.dumps(Late())).result())
    print(sum(pool.submit(model).result() for _ in range(40)), len(open("loads").readlines()) < 20)
"""


def test_a_warm_task_keeps_a_model_but_follows_changes_of_the_script():
    Path("script.py").write_text(SCRIPT_THAT_CHANGES)
    printed = subprocess.check_output([sys.executable, "script.py"], text=True)
    assert printed == "1 10\n2 20\n3 30\nLate\n40 True\n"


SCRIPT_WITH_A_SAVED_MODEL = """
import functools, lote, pickle
class Model:
    def rate(self): return RATE
SAVED = pickle.dumps(Model())
@functools.cache
def model(): return pickle.loads(SAVED)
def rate(_): return model().rate()
with lote.Executor() as pool:
    for RATE in (1, 2):
        print(*set(pool.map(rate, range(20))))
"""


def test_a_cached_object_keeps_the_variables_of_its_class():
    assert subprocess.check_output([sys.executable, "-c", SCRIPT_WITH_A_SAVED_MODEL], text=True) == "1\n2\n"


SCRIPT_THAT_RELOADS = """
import importlib, pathlib, lote
def write(version): pathlib.Path("model.py").write_text(f"def score(_): return {version}")
write(0); importlib.invalidate_caches(); import model
with lote.Executor() as pool:
    for version in (1, 20, 300):
        write(version); importlib.reload(model)
        print(*set(pool.map(model.score, range(8))))
"""


def test_a_reloaded_module_retires_the_warm_tasks():
    assert subprocess.check_output([sys.executable, "-B", "-c", SCRIPT_THAT_RELOADS], text=True) == "1\n20\n300\n"


def test_a_notebooks_cells_count_as_the_script():
    program = """
import lote
_ih = ["import string", "not Python", "string.digits = '7'"]
exec(_ih[0]); exec(_ih[2])
with lote.Executor() as pool: print(pool.submit(lambda: string.digits).result())
"""
    assert subprocess.check_output([sys.executable], input=program, text=True) == "7\n"


def test_no_cancelled_call_runs(gate):
    with lote.Executor(max_parallel=1) as pool:
        calls = submit_all(pool, {5: partial(after, gate.words)})
        wait_for("the long call", gate.waiting)
        cancelled = {number for number, call in enumerate(calls) if number % 2 and call.cancel()}
        assert not futures.wait([calls[number] for number in cancelled], 60).not_done
        gate.open()
    assert cancelled and runs() == Counter(set(range(CALLS)) - cancelled)


def test_a_later_call_ends_with_its_warm_tasks_job_or_with_the_executor(cluster, gate):
    with lote.Executor(name="cancelled-while-warm") as pool:
        warm_up(pool)
        job = pool.submit(os.getenv, "AZ_BATCH_JOB_ID").result()
        call = pool.submit(after, gate.words)
        wait_for("the call", gate.waiting)
        cluster.lote("cancel", job)
        assert isinstance(call.exception(), lote.TaskError)
        wait_for("its end", lambda: not gate.waiting())

        warm_up(pool)
        call = pool.submit(after, gate.words)
        wait_for("the second call", gate.waiting)
        pool.terminate()
    assert isinstance(call.exception(), futures.CancelledError)
    wait_for("its end", lambda: not gate.waiting())


def test_a_restarted_cluster_loses_no_result_and_repeats_no_finished_call(own_cluster, gate):
    cluster = own_cluster("warm-outage", workers=1)
    cluster.start()
    with lote.Executor(data_dir=cluster.data_dir, max_parallel=1) as pool:
        calls = submit_all(pool, {MIDDLE: partial(after, gate.words)})
        wait_for("the long call", gate.waiting)
        cluster.stop()
        gate.open()
        cluster.start()

    with promise(NOTHING_IS_LOST):
        assert all(call.result() for call in calls)
    assert len(runs()) == CALLS and repeated() <= {MIDDLE}


def test_a_broken_connection_loses_no_result_and_repeats_no_call(gate):
    with lote.Executor(max_parallel=1) as pool:
        calls = submit_all(pool, {MIDDLE: partial(after, gate.words)})
        wait_for("the long call", gate.waiting)
        for link in [link for job in list(pool._driver._due) for link in job.links.values()]:
            link.close()
        gate.open()

    with promise(NOTHING_IS_LOST):
        assert all(call.result() for call in calls)
    assert runs() == Counter(range(CALLS))


def test_borrowed_tasks_run_after_their_program_has_died(cluster, gate):
    program = f"""
import lote
from programs.called import after, counted
from functools import partial
with lote.Executor(name="orphaned", max_parallel=1) as pool:
    pool.map(counted, range(12), [None] * 8 + [partial(after, {gate.words})] + [None] * 3)
"""
    with subprocess.Popen([sys.executable, "-c", program]) as python:
        wait_for("the long call", gate.waiting)
        python.send_signal(signal.SIGKILL)
    gate.open()

    wait_for("the end of the job", lambda: job_named(cluster, "orphaned")["succeeded"] == 12, 60)
    assert runs() == Counter(range(12))


def test_a_connection_without_the_jobs_key_gets_nothing():
    def authenticate_task():
        with pytest.raises(ConnectionError):
            Channel(task_end).authenticate("the job's key", 7, is_task=True)
        refusals.append("task")

    refusals = []
    task_end, other_end = socket.socketpair()
    with task_end, other_end, promise(RIGHTS_ARE_KEPT):
        task = threading.Thread(target=authenticate_task)
        task.start()
        with pytest.raises(ConnectionError):
            Channel(other_end).authenticate("another key", 7, is_task=False)
        task.join()
        assert refusals == ["task"]


def test_ranges_of_tasks_are_cancelled_with_one_command(cluster):
    cluster.lote("submit", "--id", "ranges", "--hold", "--array", "0001-3000", "true")
    assert "cancelling 2490 of the tasks" in cluster.lote("cancel", "ranges", "11-2500")
    assert "cancelling 12 of the tasks" in cluster.lote("cancel", "ranges", "1-20,2999-4000")

    job = json.loads(cluster.lote("job", "show", "ranges", "--output", "json"))
    assert (job["active"], job["failed"]) == (498, 2502)
