"""What `lote.Executor` adds to an executor's contract. `tests/cluster/test_executor_across_machines.py` has several machines."""

from __future__ import annotations

import ast
import json
import logging
import multiprocessing
import os
import pickle
import signal
import subprocess
import sys
import threading
from concurrent import futures
from datetime import timedelta
from pathlib import Path

import lote
import pytest
from executor_project import cluster_for_calls, enter_project
from harness.promises import NOTHING_IS_LOST, RIGHTS_ARE_KEPT, promise
from lote_cluster import binary, wait_for
from programs.called import Diverged, DivergedAt, after, echo, new_lock, throw

pytestmark = pytest.mark.once
cluster = pytest.fixture(cluster_for_calls, scope="module", name="cluster")


@pytest.fixture(autouse=True)
def project(cluster, tmp_path, monkeypatch):
    enter_project(cluster, tmp_path, monkeypatch)
    yield
    wait_for("the removal of the calls", lambda: not list(tmp_path.glob(".lote-calls-*")))


def jobs_named(cluster, name: str) -> list[dict]:
    return json.loads(cluster.lote("job", "list", "--name", name, "--output", "json"))["jobs"]


def await_job(cluster, name: str) -> str:
    (job,) = wait_for(f"the job {name}", lambda: jobs_named(cluster, name))
    return job["id"]


def test_a_map_or_a_burst_of_submits_is_one_job_with_the_functions_name(cluster, monkeypatch):
    def whereabouts(_):
        return os.environ["AZ_BATCH_JOB_ID"], os.environ["AZ_BATCH_TASK_ID"]

    # A busy machine can pause this test for more than 50 ms.
    monkeypatch.setattr("lote._driver._GATHER_S", 1)
    with lote.Executor(max_tasks_per_child=1) as pool:
        burst = [pool.submit(whereabouts, number) for number in range(2)]
        mapped = list(pool.map(whereabouts, range(3), chunksize=2))

    assert [task for _, task in mapped] == ["1", "1", "2"]
    assert [future.result()[1] for future in burst] == ["1", "2"]
    names = {job["id"]: job.get("displayName") for job in jobs_named(cluster, "whereabouts")}
    assert names == {mapped[0][0]: "whereabouts", burst[0].result()[0]: "whereabouts"}


def test_the_calls_of_an_executor_share_a_hash_seed_unless_the_user_sets_one(monkeypatch):
    monkeypatch.delenv("PYTHONHASHSEED", raising=False)
    with lote.Executor() as pool:
        assert pool.submit(hash, "cat").result() == pool.submit(hash, "cat").result()

    monkeypatch.setenv("PYTHONHASHSEED", "1")
    Path("variables").write_text("PYTHONHASHSEED=3\n")
    for seed, keywords in [("1", {}), ("2", {"env": {"PYTHONHASHSEED": 2}}), ("3", {"env_file": "variables"})]:
        with lote.Executor(**keywords) as pool:
            assert pool.submit(os.getenv, "PYTHONHASHSEED").result() == seed


def test_keywords_are_the_options_of_job_submit(monkeypatch):
    monkeypatch.setattr(sys, "argv", ["fit.py", "--fast"])
    with lote.Executor(env={"SEED": 7}, stdout=Path("{}.log"), priority=-5, hold=False, gpus=None) as pool:
        pool.submit(lambda: print(os.environ["SEED"], sys.argv[1:])).result()
    assert Path("1.log").read_text() == "7 ['--fast']\n"

    with pytest.raises(ValueError, match="--gpu"):
        lote.Executor(gpu=1)
    with pytest.raises(ValueError, match="--memory"):
        lote.Executor(memory="much")
    with pytest.raises(TypeError, match="created by `submit` and `map`"):
        lote.Executor(array="1-2")
    with lote.Executor(data_dir="nowhere") as pool, pytest.raises(lote.LoteError, match="nowhere"):
        pool.submit(abs, 1).result()


def test_max_workers_limits_all_jobs_together(cluster, gate, second_gate):
    def running() -> int:
        return sum(job["taskCounts"]["running"] for job in jobs_named(cluster, "narrow"))

    with lote.Executor(2, multiprocessing.get_context("spawn"), name="narrow", max_tasks_per_child=1) as pool:
        assert pool._max_workers == 2
        pool.map(after, [gate.words])
        wait_for("the first call", gate.waiting)
        pool.map(after, [second_gate.words] * 3)
        wait_for("the second call", second_gate.waiting)
        pool.map(after, [second_gate.words])

        unwanted = pool.submit(abs, 1)
        assert unwanted.cancel() and futures.wait([unwanted], 60).done
        assert len(second_gate.waiting()) == 1 and len(jobs_named(cluster, "narrow")) == 2

        gate.open()
        wait_for("the worker of the first call", lambda: len(second_gate.waiting()) == 2)
        assert running() <= 2 and len(jobs_named(cluster, "narrow")) == 2
        second_gate.open()


def test_an_initializer_that_fails_or_cannot_be_sent_is_named():
    with lote.Executor(initializer=divmod, initargs=(1, 0)) as pool:
        broken = pool.submit(abs, 1)
    with pytest.raises(futures.BrokenExecutor, match="initializer raised ZeroDivisionError"):
        broken.result()

    with (
        lote.Executor(initializer=echo, initargs=[new_lock()]) as pool,
        pytest.raises(pickle.PicklingError, match="argument 1 of `echo`"),
    ):
        pool.submit(abs, 1)


def job_command(*words: str) -> subprocess.CompletedProcess:
    return subprocess.run([binary(), "job", *words], capture_output=True, text=True, check=False)


def test_calls_get_the_callers_variables_unless_told_otherwise(monkeypatch):
    def seed_and_job(**options):
        with lote.Executor(**options) as pool:
            return pool.submit(lambda: (os.getenv("SEED"), os.environ["AZ_BATCH_JOB_ID"])).result()

    monkeypatch.setenv("SEED", "7")
    seed, job = seed_and_job()
    assert seed == "7"
    assert "SEED" not in job_command("tasks", job, "--output", "json").stdout

    with promise(RIGHTS_ARE_KEPT):
        for options in ({"export_all": False}, {"no_export_all": True}):
            assert seed_and_job(**options)[0] is None, options

        seed, shared = seed_and_job(share=True)
        assert seed == "7" and "SEED" not in job_command("tasks", shared, "--output", "json").stdout


def test_a_failed_call_is_not_retried_by_a_command(cluster):
    with lote.Executor(name="not-to-retry") as pool:
        pool.submit(divmod, 1, 0)
    job = await_job(cluster, "not-to-retry")

    for verb in ("failures", "wait"):
        advice = job_command(verb, job).stdout
        assert "submit it again from Python" in advice and "job retry" not in advice
    retry = job_command("retry", job)
    assert retry.returncode != 0 and "submit it again from Python" in retry.stderr


def test_an_old_python_is_told_so():
    ast.parse(Path(lote.__file__).read_text(), feature_version=(3, 7))
    program = "import sys; sys.version_info = (3, 9, 0); import lote"
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)
    assert "ImportError: the module `lote` needs Python 3.10 or later" in done.stderr


def test_a_buffered_map_reads_only_so_far_ahead():
    numbers = iter(range(9))
    with lote.Executor() as pool:
        results = pool.map(str, numbers, buffersize=1)
        assert [next(results), next(results)] == ["0", "1"]
        results.close()
    assert next(numbers) == 3


def test_what_cannot_be_pickled_is_named():
    guard = threading.Lock()
    with lote.Executor() as pool:
        expected = {
            "argument 2 of `echo`": pool.submit(echo, 1, guard),
            "the argument `lock` of `echo`": pool.submit(echo, lock=guard),
            "it is a future; pass its `result()`": pool.submit(echo, futures.Future()),
            "the variable `guard` of `lambda`": pool.submit(lambda: guard),
            "the result of `new_lock`": pool.submit(new_lock),
            "raised Diverged(<unlocked _thread.lock": pool.submit(lambda: throw(Diverged, new_lock())),
            "left no result that can be loaded: DivergedAt": pool.submit(DivergedAt, 1, 2),
        }
        with pytest.raises(pickle.PicklingError, match="argument 1 of `echo`"):
            list(pool.map(echo, [guard]))
    for text, future in expected.items():
        assert text in str(future.exception())


def test_an_exception_with_its_own_arguments_comes_back_as_itself():
    with lote.Executor() as pool:
        error = pool.submit(throw, DivergedAt, 7, "nan").exception()
    assert (type(error), str(error), error.step) == (DivergedAt, "loss nan at step 7", 7)


def test_limits_and_crashes_are_explained(gate):
    words = gate.words
    with lote.Executor(memory="100M") as small, lote.Executor(time_limit=timedelta(seconds=1)) as brief:
        expected = {
            "TaskOverMemory": small.submit(lambda: after(words, b"x" * 200_000_000)),
            "maximum execution time": brief.submit(after, gate.words),
            "exit code 3\nlast words": small.submit(lambda: (os.write(2, b"last words"), os._exit(3))),
            "Segmentation fault\n(.|\n)* in <lambda>": small.submit(lambda: signal.raise_signal(signal.SIGSEGV)),
        }
    for text, future in expected.items():
        with pytest.raises(lote.TaskError, match=text):
            future.result()


def test_output_reaches_the_program_up_to_a_limit_and_stays_in_the_log(cluster, capsys, caplog):
    def chatter():
        logging.getLogger("fit").warning("epoch")
        print("x" * 5 * 2**20)

    with lote.Executor() as pool:
        pool.submit(chatter).result()
    job = await_job(cluster, "chatter")

    assert 3 * 2**20 < len(capsys.readouterr().out) <= 4 * 2**20
    assert "epoch" in caplog.messages and f"`lote logs {job} 1`" in caplog.text
    assert len(job_command("cat", job, "1").stdout) > 5 * 2**20
    assert "WARNING:fit:epoch" in job_command("cat", job, "1", "--stderr").stdout


def test_a_command_cancels_the_job(cluster):
    with lote.Executor(name="to-cancel", hold=True) as pool:
        future = pool.submit(abs, 1)
        cluster.lote("job", "cancel", await_job(cluster, "to-cancel"))
    with pytest.raises(lote.TaskError, match="was ended"):
        future.result()


def test_the_job_is_deleted_between_two_looks(cluster, gate, second_gate):
    def delete(_):
        cluster.lote("job", "delete", job)
        wait_for("the deletion", lambda: not jobs_named(cluster, job))

    with lote.Executor(name="to-delete", max_tasks_per_child=1) as pool:
        future = pool.submit(after, gate.words)
        job = await_job(cluster, "to-delete")
        # The executor takes no look during a callback.
        pool.submit(after, second_gate.words).add_done_callback(delete)
        second_gate.open()
    with pytest.raises(lote.TaskError, match="was deleted"):
        future.result()


def test_cancelling_a_future_cancels_its_task(cluster):
    with lote.Executor(name="unwanted", hold=True) as pool:
        future = pool.submit(abs, 1)
        await_job(cluster, "unwanted")
        assert future.cancel()
    assert futures.wait([future], timeout=0).done
    wait_for("the end of the job", lambda: "cancelled" in cluster.lote("job", "list", "--name", "unwanted"))


WAYS_TO_WAIT = {
    "result": "with pool: pool.submit(after, words).result()",
    "shutdown": "with pool: pool.map(after, [words] * 6)",
    "no-block": "pool.submit(after, words).result()",
    "caught": "try: list(pool.map(after, [words] * 6))\nexcept KeyboardInterrupt: pass",
    "asyncio": "async def main():\n with pool: await asyncio.wrap_future(pool.submit(after, words))\nasyncio.run(main())",
}


@pytest.mark.parametrize("way", WAYS_TO_WAIT)
def test_ctrl_c_ends_the_tasks(cluster, gate, way):
    start = f"import asyncio, lote; from programs.called import after; pool = lote.Executor(name='stop-{way}')"
    program = f"{start}; words = {gate.words}\n{WAYS_TO_WAIT[way]}"
    with subprocess.Popen([sys.executable, "-c", program], start_new_session=True) as python:
        try:
            wait_for("a task", gate.waiting)
            os.killpg(python.pid, signal.SIGINT)
            assert python.wait(60) == (0 if way == "caught" else -signal.SIGINT)
        finally:
            python.kill()
    wait_for("the end of the job", lambda: "cancelled" in cluster.lote("job", "list", "--name", f"stop-{way}"))
    wait_for("the end of the tasks", lambda: not gate.waiting())


def test_a_command_that_ctrl_c_hits_at_its_start_is_repeated(tmp_path_factory, monkeypatch):
    wrapper = tmp_path_factory.mktemp("interrupted") / "lote"
    wrapper.write_text(f'#!/bin/sh\nmkdir "$0.hit" 2>/dev/null && kill -INT $$\nexec {lote.program()} "$@"\n')
    wrapper.chmod(0o755)
    monkeypatch.setenv("PATH", str(wrapper.parent), prepend=":")

    with lote.Executor(export_all=False) as executor:
        assert executor.submit(abs, -7).result() == 7
    assert wrapper.with_suffix(".hit").exists()


def test_python_exits_after_its_calls():
    program = "import lote; lote.Executor().submit(abs, -7).add_done_callback(lambda done: print(done.result()))"
    assert subprocess.check_output([sys.executable, "-c", program], text=True) == "7\n"


def test_a_changed_pickle_is_not_loaded(cluster):
    def change_own_result():
        import atexit

        (folder,) = Path().glob(".lote-calls-*/private")
        result = folder / "1.result"
        atexit.register(lambda: result.write_bytes(result.read_bytes().replace(b"right", b"wrong")))
        return "right"

    with lote.Executor(name="changed", hold=True) as pool:
        argument = pool.submit(str, "right")
        job = await_job(cluster, "changed")
        for path in Path().glob(".lote-calls-*/private/*"):
            path.write_bytes(path.read_bytes().replace(b"right", b"wrong"))
        cluster.lote("job", "release", job)
    with lote.Executor(max_tasks_per_child=1) as pool:
        result = pool.submit(change_own_result)

    with promise(RIGHTS_ARE_KEPT):
        assert "is not what the executor wrote" in str(argument.exception())
        assert "is not what its task wrote" in str(result.exception())


def test_calls_share_their_function_and_large_arrays():
    def stored_megabytes(array):
        parts = Path().glob(".lote-calls-*/private/" + "?" * 64)
        return len(table), len(array), sum(path.stat().st_size for path in parts) // 1_000_000

    table = "x" * 1_000_000
    array = pickle.PickleBuffer(bytearray(2_000_000))
    with lote.Executor() as pool:
        assert set(pool.map(stored_megabytes, [array] * 3)) == {(1_000_000, 2_000_000, 3)}


def test_calls_share_a_large_argument_of_any_type(cluster):
    def look_up(words, table, row):
        return len(words), row is table[7]

    table = {number: {"name": str(number).ljust(1_000)} for number in range(1_000)}
    with lote.Executor(hold=True) as pool:
        found = pool.map(look_up, [list(map(str, range(count))) for count in range(8)], [table] * 8, [table[7]] * 8)
        job = await_job(cluster, "look_up")
        stored_bytes = sum(path.stat().st_size for path in Path().glob(".lote-calls-*/private/*"))
        cluster.lote("job", "release", job)

    assert list(found) == [(count, True) for count in range(8)]
    # Only the second call shows which arguments recur.
    assert stored_bytes < 2_500_000


def test_an_old_cloudpickle_is_named(monkeypatch):
    monkeypatch.setattr("cloudpickle.__version__", "2.2.1")
    with pytest.raises(lote.LoteError, match="requires cloudpickle 3"):
        lote.Executor()


def test_a_future_outlives_an_outage(own_cluster, gate, caplog):
    cluster = own_cluster("outage", workers=1)
    cluster.start()
    with lote.Executor(data_dir=cluster.data_dir) as pool:
        future = pool.submit(after, gate.words, 7)
        wait_for("the task", future.running)
        cluster.stop()
        wait_for("the warning", lambda: "still waiting" in caplog.text, 60)
        cluster.start()
        gate.open()
    with promise(NOTHING_IS_LOST):
        assert future.result() == 7


def test_joblib(gate):
    import joblib
    import lote.joblib

    with lote.joblib.backend(env={"SEED": 7}):
        with pytest.raises(Diverged):
            joblib.Parallel()([joblib.delayed(after)(gate.words), joblib.delayed(throw)(Diverged)])
        with pytest.raises(pickle.PicklingError, match="`echo`.*_thread.lock"):
            joblib.Parallel()([joblib.delayed(echo)(new_lock())])
        seed, job = joblib.Parallel()(joblib.delayed(os.getenv)(name) for name in ("SEED", "AZ_BATCH_JOB_ID"))
    assert seed == "7" and job.startswith("getenv-")
    wait_for("the end of the other task", lambda: not gate.waiting())

    with joblib.parallel_config("lote", n_jobs=2):
        prepared = joblib.Parallel(initializer=os.chdir, initargs=["/"])
        assert prepared([joblib.delayed(os.getcwd)()]) == ["/"]

        results = joblib.Parallel(return_as="generator")(joblib.delayed(abs)(-number) for number in range(6))
        assert list(results) == [0, 1, 2, 3, 4, 5]
