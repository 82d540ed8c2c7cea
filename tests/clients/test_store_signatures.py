"""`--store` is signed at each launch."""

from __future__ import annotations

import json

import pytest
from harness.commands import run
from harness.promises import RIGHTS_ARE_KEPT, promise
from harness.signed_in import Person
from harness.unix_users import new_user_id
from lote_cluster import wait_for

pytestmark = pytest.mark.once


@pytest.fixture
def own(own_cluster):
    cluster = own_cluster("store", workers=1, is_shared=True)
    cluster.start()
    cluster.lote("pool", "create", "p", "--nodes", "1", "--wait")
    return cluster


def test_a_new_key_costs_only_the_running_tasks_and_they_are_named(own, gate):
    own.lote("submit", "--id", "waiting", "--hold", "--store", "out", "--shell", "touch out")
    # The restart changes the ports, so the waiting job's URL also names a former endpoint.
    own.stop()
    own.start()

    own.lote("submit", "--id", "begun", "--store", "out", "--shell", f"touch out; {gate.wait}")
    wait_for("the task", lambda: gate.waiting() and "begun" in own.lote("queue", "--state", "running"))

    (old,) = json.loads(own.lote("account", "key", "list", "--output", "json"))["keys"]
    new = own.lote("account", "key", "add").strip()
    wait_for("the new key", lambda: new in (own.data_dir / "lote.env").read_text())
    remove = ["account", "key", "remove", old["id"], "--data-dir", str(own.data_dir)]
    code, said = run(*remove)
    assert code == 1
    assert "begun" in said
    assert "waiting" not in said
    assert run(*remove, "--yes")[0] == 0

    gate.open()
    with promise(RIGHTS_ARE_KEPT):
        assert run("job", "wait", "begun", "--data-dir", str(own.data_dir))[0] == 1
    own.lote("retry", "begun")
    own.lote("job", "release", "waiting")
    for job in ("begun", "waiting"):
        own.lote("job", "wait", job)
        assert "out" in own.lote("storage", "ls", f"results/{job}/1/")


def test_a_task_that_started_with_the_new_key_does_not_need_the_old_one(own, gate):
    (old,) = json.loads(own.lote("account", "key", "list", "--output", "json"))["keys"]
    new = own.lote("account", "key", "add").strip()
    wait_for("the new key", lambda: new in (own.data_dir / "lote.env").read_text())
    own.lote("submit", "--id", "later", "--store", "out", "--shell", f"touch out; {gate.wait}")
    wait_for("the task", gate.waiting)

    own.lote("account", "key", "remove", old["id"])
    gate.open()
    own.lote("job", "wait", "later")


def test_a_task_whose_container_has_a_new_owner_does_not_run(own, tmp_path):
    anna, ben = (Person(own, tmp_path, name, new_user_id()) for name in ("anna", "ben"))
    assert anna("submit", "--id", "hers", "--hold", "--store", "out", "--store-in", "box", "--", "touch", "out")[0] == 0
    assert anna.store("DELETE", "/box?restype=container").status == 202
    assert ben.store("PUT", "/box?restype=container").status == 201

    anna("job", "release", "hers")
    assert anna("job", "wait", "hers")[0] == 1
    execution = anna.send("GET", "/jobs/hers/tasks/1").json()["executionInfo"]
    assert "exitCode" not in execution
    assert "belongs to another user" in execution["failureInfo"]["message"]
