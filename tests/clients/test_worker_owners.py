"""A worker that cannot separate Unix users serves one owner."""

from __future__ import annotations

import json

import pytest
from harness.owned_cluster import owned_cluster
from harness.promises import RIGHTS_ARE_KEPT, promise
from harness.signed_in import Person
from harness.unix_users import new_user_id
from lote_cluster import wait_for
from typed import typed

pytestmark = pytest.mark.once


def waits_because(lote, job: str, reason: str) -> None:
    assert lote("submit", "--id", job, "--", "true")[0] == 0
    with promise(RIGHTS_ARE_KEPT):
        wait_for(f"the reason of {job}", lambda: reason in lote("show", job)[1])


def test_a_users_job_waits_for_a_worker_whose_token_names_the_user(tmp_path):
    with owned_cluster(None, "main") as cluster:
        members, operator = cluster.members, typed(cluster.data_dir, tmp_path)
        ann, bob = (Person(cluster, tmp_path, name, new_user_id()) for name in ("ann", "bob"))
        assert operator("run", "--", "true")[0] == 0
        waits_because(ann, "anns", "lote token create --owner ann")

        # A machine has one node of a pool, so the operator's worker makes way.
        members.operate("host", "remove", "w1")
        members.worker("pod", "--join", members.token("--owner", "ann"))
        assert ann("wait", "anns")[0] == 0
        assert members.members()["pod"]["owner"] == {"user": "ann"}

        waits_because(bob, "bobs", "lote token create --owner bob")
        waits_because(operator, "operators", "a token that names no owner")


def test_an_account_shares_the_operators_worker_only_while_it_is_declared_own(own_cluster, tmp_path):
    cluster = own_cluster("own", workers=1, variables={"LOTE_TASK_USERS": "worker"})
    cluster.start()
    operator, team = typed(cluster.data_dir, tmp_path), typed(tmp_path / "vfx", tmp_path)

    code, _, complaint = operator("account", "add", "vfx")
    assert code == 1 and "`lote account add vfx --own`" in complaint, complaint
    assert not (tmp_path / "vfx").exists()

    assert operator("account", "add", "vfx", "--own")[0] == 0
    assert json.loads(operator("account", "list", "--output", "json")[1])["accounts"][1]["isOwn"]
    starts = tmp_path / "starts"
    assert team("pool", "create", "p", "--nodes", "1", "--start", f"echo started >>{starts}", "--wait")[0] == 0
    assert team("run", "--", "true")[0] == 0

    assert operator("account", "set", "vfx", "--own", "false")[0] == 0
    waits_because(team, "kept-out", "lote account set vfx --own true")
    assert team("account", "set", "vfx", "--own", "true")[0] == 1

    def node() -> dict:
        (only,) = json.loads(team("inspect", "pool", "p", "--output", "json")[1])["nodes"]
        return only

    assert team("node", "reboot", "p", node()["node"])[0] == 0
    wait_for("the refusal of the start task", lambda: node()["state"] == "starttaskfailed")
    with promise(RIGHTS_ARE_KEPT):
        assert starts.read_text() == "started\n"

    assert operator("account", "set", "vfx", "--own", "true")[0] == 0
    assert team("node", "reboot", "p", node()["node"])[0] == 0
    assert team("wait", "kept-out")[0] == 0
