"""A user's programs for `test_executor_across_machines.py`: `python function_calls.py NAME [WORD…]`. Each checks its own results."""

import json
import logging
import os
import socket
import subprocess
import sys
from functools import partial
from pathlib import Path

import lote

far_executor = partial(lote.Executor, label="fast")


def everyday(place):
    import model

    def train(rate):
        Path(f"{rate}.pt").write_text("weights")
        return model.SCALE * rate, socket.gethostname(), os.getuid(), "LOTE_SNAPSHOT" in os.environ

    def second_try():
        if not Path("tried").exists():
            Path("tried").touch()
            raise OSError("the first try")
        return "the second try"

    with far_executor(retries=1) as pool:
        for rate, (score, host, user, is_snapshot) in enumerate(pool.map(train, range(3))):
            assert (score, user, is_snapshot) == (7 * rate, os.getuid(), place == "apart")
            assert host != socket.gethostname() and Path(f"{rate}.pt").read_text() == "weights"

        retried = pool.submit(second_try)
        raised = pool.submit(lambda: {}[os.getpid()])
        assert "the argument `rate` of `train`" in str(pool.submit(train, rate=(n for n in ())).exception())
        assert retried.result() == "the second try"
        assert type(raised.exception()) is KeyError and "in <lambda>" in str(raised.exception().__cause__)


def short_calls():
    def mark(number):
        Path(f"{number}.{os.urandom(4).hex()}-run").touch()
        if number == 60:
            raise KeyError(number)
        if number == 80:
            os._exit(9)
        return os.environ["LOTE_ATTEMPT"]

    with far_executor() as pool:
        calls = [pool.submit(mark, number) for number in range(100)]

    errors = {number: type(call.exception()) for number, call in enumerate(calls) if call.exception()}
    assert errors == {60: KeyError, 80: lote.TaskError}, errors
    assert len({call.result() for call in calls if not call.exception()}) < 50
    assert all(len(list(Path().glob(f"{number}.*-run"))) == 1 for number in range(100) if number != 80)


def earlier_arguments(*gate):
    def carried_bytes(_):
        return sum(path.stat().st_size for path in Path().glob(".lote-calls-*/private/*"))

    with far_executor() as pool:
        pool.map(lambda _: subprocess.run(gate, check=True), [os.urandom(1_000_000)])
        (there,) = pool.map(carried_bytes, [0])
        pool.terminate()
    assert 0 < there < 100_000


def conflict():
    with far_executor() as pool:
        list(pool.map(Path("best.pt").write_text, ["one", "other"]))


def at_a_gate(*gate):
    def square(number):
        if number > 1:
            subprocess.run(gate, check=True)
        return number * number

    with far_executor() as pool:
        assert list(pool.map(square, range(4))) == [0, 1, 4, 9]


def many_at_a_gate(*gate):
    def square(number):
        if number in (100, 101):
            subprocess.run(gate, check=True)
        Path(f"{number}.done").touch()
        return number * number

    with far_executor() as pool:
        for number, result in enumerate(pool.map(square, range(200))):
            assert result == number * number and Path(f"{number}.done").exists()


def logged_at_a_gate(*gate):
    logging.basicConfig(filename="notes")
    many_at_a_gate(*gate)


def large():
    argument = os.urandom(200_000_000)
    with far_executor() as pool:
        result = pool.submit(lambda content: content[::-1], argument).result()
    assert result == argument[::-1]


def search():
    import lote.joblib
    from sklearn import datasets, model_selection, svm

    def scoring(estimator, *data):
        return {"score": estimator.score(*data), "is_far": socket.gethostname() != own_host}

    own_host = socket.gethostname()
    data = datasets.load_digits(return_X_y=True)
    grid = model_selection.GridSearchCV(svm.SVC(), {"C": [0.1, 10]}, cv=2, scoring=scoring, refit="score")
    near = grid.fit(*data).cv_results_
    with lote.joblib.backend(label="fast"):
        far = grid.fit(*data).cv_results_
    assert list(far["mean_test_score"]) == list(near["mean_test_score"])
    assert list(far["mean_test_is_far"]) == [1, 1]


def forest():
    import lote.joblib
    from sklearn import datasets, ensemble, model_selection

    def ask(*words):
        return json.loads(subprocess.check_output(["lote", "job", *words, "--output", "json"]))

    def count_tree_calls_and_processes(name):
        jobs = ask("list", "--name", name)["jobs"]
        tasks = [task for job in jobs for task in ask("tasks", job["id"])["tasks"]]
        return len(tasks) - fit_count, sum("nodeId" in task["nodeInfo"] for task in tasks)

    def scores():
        search.fit(*data)
        return list(search.cv_results_["mean_test_score"]), search.predict_proba(data[0]).round(9).tolist()

    data = datasets.load_digits(return_X_y=True)
    trees = ensemble.RandomForestClassifier(n_estimators=100, random_state=0)
    search = model_selection.GridSearchCV(trees, {"max_depth": [1, 8]}, cv=2)
    fit_count = 4
    local_scores = scores()

    with lote.joblib.backend(label="fast", name="on-the-cluster"):
        assert scores() == local_scores
    tree_calls, processes = count_tree_calls_and_processes("on-the-cluster")
    assert processes < tree_calls / 4, (processes, tree_calls)

    with lote.joblib.backend(label="fast", name="with-local-threads", local_threads=True):
        assert scores() == local_scores
    assert count_tree_calls_and_processes("with-local-threads")[0] == 0


def notebook():
    from jupyter_client.manager import run_kernel

    cells = [
        "import dataclasses, lote, model; pool = lote.Executor(label='fast')",
        "@dataclasses.dataclass\nclass Score: value: int",
        "def train(rate): return Score(model.SCALE * rate)",
        "assert list(pool.map(train, [1, 2])) == [Score(7), Score(14)]",
        "def train(rate): return -rate",
        "import asyncio; assert await asyncio.wrap_future(pool.submit(train, 1)) == -1; pool.shutdown()",
    ]
    with run_kernel() as kernel:
        for cell in cells:
            assert kernel.execute_interactive(cell, timeout=120)["content"]["status"] == "ok", cell


if __name__ == "__main__":
    globals()[sys.argv[1]](*sys.argv[2:])
