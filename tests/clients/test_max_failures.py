"""`--max-failures` cancels the rest of a sweep without the submitter's help, and a retry runs that rest."""

from __future__ import annotations

import json

import pytest
from lote_cluster import Cluster, wait_for
from typed import typed

pytestmark = pytest.mark.once


@pytest.fixture(scope="module")
def own():
    cluster = Cluster("max-failures", workers=1)
    try:
        cluster.start()
        cluster.lote("pool", "create", "two", "--nodes", "1", "--slots", "2", "--wait")
        yield cluster
    finally:
        cluster.remove()


@pytest.fixture
def lote(own, tmp_path):
    return typed(own.data_dir, tmp_path)


def submit(lote, job: str, *options: str) -> None:
    code, _, complaint = lote("job", "submit", "--id", job, "--here", *options)
    assert code == 0, complaint


def test_a_sweep_stops_and_a_retry_runs_the_rest_with_its_followers(lote, tmp_path):
    line = "echo {} >> ran; test {} = 2 -o -e fixed"
    sweep = ["--array=1-6", "--max-parallel=1", "--retries=1", "--max-failures=2", "--shell", line]
    submit(lote, "fit", "--hold", *sweep)
    submit(lote, "plot", "--after=fit:each", "--array=1-6", "--max-failures=1", "--shell", "touch plot-{}")
    submit(lote, "report", "--after=fit", "--shell", 'echo "$LOTE_AFTER" > report')
    submit(lote, "alarm", "--after=fit:failed", "--shell", 'echo "$LOTE_AFTER" > alarm')
    assert lote("job", "release", "fit")[0] == 0

    # No command follows the sweep itself until it has stopped.
    assert lote("job", "wait", "alarm")[0] == 0
    assert (tmp_path / "alarm").read_text() == "fit: 1 succeeded, 2 failed, 3 never run\n"
    assert (tmp_path / "ran").read_text().split() == ["1", "1", "2", "3", "3"]

    code, said, complaint = lote("job", "wait", "fit")
    assert code == 1 and "job fit: 1 succeeded, 2 failed, 3 not run" in said
    assert "reached its --max-failures" in complaint and "`lote job retry fit`" in complaint
    assert "reached its --max-failures" in lote("job", "show", "fit")[1]
    assert "was skipped" in lote("job", "wait", "report")[2]
    assert "1 succeeded, 5 failed" in lote("job", "wait", "plot")[1]

    # Tasks 1 and 3 fail again without counting, so this retry gets as far as task 5.
    code, said, complaint = lote("job", "retry", "fit", "--wait", "--output=json")
    assert code == 1 and json.loads(said)["taskCounts"]["active"] == 1
    assert json.loads(complaint.splitlines()[-1])["error"]["code"] == "MaxFailuresReached"
    assert lote("job", "wait", "plot", "report")[0] == 1

    (tmp_path / "fixed").touch()
    assert lote("job", "retry", "fit")[0] == 0
    assert lote("job", "wait", "fit", "plot", "report")[0] == 0
    assert len(list(tmp_path.glob("plot-*"))) == 6
    assert (tmp_path / "report").read_text() == "fit: 6 succeeded, 0 failed\n"
    overview = json.loads(lote("job", "show", "fit", "--output=json")[1])["overview"]
    assert overview["maxFailures"] == 2 and "hasReachedMaxFailures" not in overview


def test_the_waiting_command_says_why_a_running_task_was_cancelled(lote, gate, second_gate):
    line = f"if [ {{}} = 1 ]; then {gate.wait}; exit 1; else {second_gate.wait}; fi"
    submit(lote, "pair", "--array=1-2", "--max-failures=1", "--shell", line)
    wait_for("the second task", second_gate.waiting)
    gate.open()

    code, _, complaint = lote("job", "wait", "pair")
    assert code == 1 and "its running tasks were cancelled" in complaint
    wait_for("the end of the second task", lambda: not second_gate.waiting())


def test_no_limit_of_zero_and_none_for_a_schedule(lote):
    code, _, complaint = lote("job", "submit", "--max-failures=0", "true")
    assert code == 2 and "--max-failures" in complaint

    code, _, complaint = lote("schedule", "create", "nightly", "--max-failures=1", "--", "true")
    assert code == 1 and "--max-failures cannot be used with a schedule" in complaint
