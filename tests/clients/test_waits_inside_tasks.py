"""A task that waits for jobs which need its own room gives up, instead of waiting for ever."""

from __future__ import annotations

import json
import shlex
from concurrent import futures

import lote
import pytest
from executor_project import cluster_for_calls, enter_project

pytestmark = pytest.mark.once
cluster = pytest.fixture(cluster_for_calls, scope="module", name="cluster")


def test_a_command_and_an_executor_give_up_and_cancel_their_jobs(cluster, tmp_path, monkeypatch):
    enter_project(cluster, tmp_path, monkeypatch)
    data_dir = str(cluster.data_dir)

    def needs_all_slots():
        with lote.Executor(name="of-call", data_dir=data_dir, slots=4) as inner:
            return inner.submit(abs, -1).exception().code

    # Both wait at the same time, because a verdict takes a quarter of a minute.
    inner = shlex.join([lote.program(), "submit", "--data-dir", data_dir, "--name", "of-script", "--slots", "4"])
    cluster.lote("submit", "--id", "script", "--shell", f"{inner} --wait --output json true 2>&1; echo exit $?")
    with lote.Executor() as outer:
        call = outer.submit(needs_all_slots)
        if futures.wait([call], 90).not_done:
            outer.terminate()
    assert call.result() == "JobBlockedByWaiter"

    cluster.lote("job", "wait", "script")
    said = cluster.lote("job", "cat", "script", "1")
    assert '"JobBlockedByWaiter"' in said and said.endswith("exit 1\n"), said

    for name in ("of-call", "of-script"):
        (job,) = json.loads(cluster.lote("job", "list", "--name", name, "--output", "json"))["jobs"]
        assert job["state"] != "active" and job["taskCounts"]["succeeded"] == 0, job
