"""Commands that remove nodes first store their output, and refuse to destroy it."""

from __future__ import annotations

import pytest
from harness.owned_cluster import owned_cluster
from harness.promises import NOTHING_IS_LOST, promise
from harness.signed_in import Person
from harness.unix_users import new_user_id
from lote_cluster import wait_for
from typed import typed

pytestmark = pytest.mark.once


def test_logs_and_wanted_files_outlive_their_worker(tmp_path):
    with owned_cluster(None, "main") as cluster:
        lote = typed(cluster.data_dir, tmp_path)
        script = 'mkdir sub; touch empty; echo "try ${LOTE_RESTARTS:-0}" | tee sub/result; test -n "$LOTE_RESTARTS"'
        for job, options in (("kept", ["--keep"]), ("collected", ["--collect", "sub"]), ("plain", [])):
            assert lote("submit", "--id", job, *options, "--retries", "1", "--wait", "--shell", script)[0] == 0
        assert lote("submit", "--id", "unread", "--wait", "--", "echo", "log")[0] == 0

        assert lote("host", "remove", "w1")[0] == 0

        with promise(NOTHING_IS_LOST):
            assert lote("logs", "plain")[1] == "try 1\n"
            assert lote("logs", "plain", "--attempt", "1")[1] == "try 0\n"
            for job, names in (("kept", ["sub", "empty"]), ("collected", ["sub"])):
                code, _, complaint = lote("job", "collect", job, *names, "--to", job)
                assert code == 0, complaint
                assert (tmp_path / job / "sub/result").read_text() == "try 1\n"
            assert (tmp_path / "kept/empty").read_text() == ""
        assert "lost" not in lote("show", "kept")[2]
        assert lote("job", "collect", "plain", "sub", "--to", "plain")[0] == 1

        for chunk in (cluster.data_dir / "coordinator").glob("**/chunks/??/*"):
            chunk.write_bytes(bytes(chunk.stat().st_size))
        assert lote("storage", "verify")[0] == 1
        assert "the stored logs of task 1 are lost" in lote("show", "plain")[2]
        code, _, complaint = lote("logs", "unread")
        assert code == 1 and "storage has lost" in complaint, complaint


def test_a_pool_is_deleted_only_by_force_if_work_would_be_lost(tmp_path, gate):
    with owned_cluster("anna", "main") as cluster:
        operator, anna = typed(cluster.data_dir, tmp_path), Person(cluster, tmp_path, "anna", new_user_id())
        cluster.lote("limit", "set", "storage", "--each", "1M")
        script = "head -c 2000000 /dev/urandom >big; seq 400000"
        assert anna("submit", "--id", "big", "--keep", "--wait", "--shell", script)[0] == 0
        assert anna("submit", "--id", "long", "--shell", gate.wait)[0] == 0
        wait_for("the long task", lambda: "running" in anna("job", "tasks", "long")[1])

        code, _, complaint = operator("pool", "delete", "main")
        assert code == 1 and "`lote cancel long`" in complaint, complaint

        assert anna("cancel", "long")[0] == 0
        for command in (["pool", "delete", "main"], ["host", "remove", "worker/w1"]):
            code, _, complaint = operator(*command)
            assert code == 1 and "the limit `storage`" in complaint, complaint
            assert f"`lote {' '.join(command)} --force`" in complaint

        assert operator("pool", "delete", "main", "--force")[0] == 0
        wait_for("the end of the pool", lambda: "main" not in operator("pool", "list")[1])
        assert "the files of task 1 are lost" in anna("show", "big")[2]
        with promise(NOTHING_IS_LOST):
            assert anna("logs", "big")[1].count("\n") == 400_000, "logs do not count towards the limit"
