"""Members that a restore, a recovery or a new data folder has replaced. `test_recovery_drill.py` has a whole lab."""

from __future__ import annotations

import re

import pytest
from lote_cluster import free_ports, wait_for

pytestmark = pytest.mark.once


def at(members, coordinator: str, command: str, *words: str) -> str:
    verbs = command.split()
    return members.ok(*verbs[:2], "--data-dir", str(members.data(coordinator)), *verbs[2:], *words)


def problems(members, coordinator: str) -> str:
    return "; ".join(members.operate("status", at=coordinator)["health"]["problems"])


def stop(members, name: str) -> None:
    members.running[name].terminate()
    assert members.running[name].wait(60) == 0


def test_a_worker_leaves_its_tasks_and_coordinators_for_a_restored_cluster(members, gate):
    members.found(p2p=f"127.0.0.1:{free_ports()['p2p']}")
    members.worker("w1", "--join", members.token())
    at(members, "c1", "pool create main --machines")
    at(members, "c1", "job submit --id long --", *gate.words)
    wait_for("the task", gate.waiting, 60)
    members.operate("backup", str(members.home / "backup"))

    stop(members, "w1")
    members.worker("w1", "--join", members.token())
    assert "stopping the running tasks" not in members.log("w1"), "a join of the same cluster keeps the tasks"

    members.operate("restore", str(members.home / "backup"), at="restored")
    members.binds["restored"] = [f"--{port}-bind=127.0.0.1:0" for port in ("batch", "blob", "p2p", "join")]
    members.coordinator("restored")
    stop(members, "w1")
    assert gate.waiting()
    members.worker("w1", "--join", members.token(at="restored"))
    assert "stopping the running tasks (1)" in members.log("w1") and not gate.waiting()

    def sessions(coordinator: str) -> list[int | None]:
        return [host["session"] for host in members.operate("status", at=coordinator)["hosts"]]

    wait_for("the session with the restored cluster", lambda: sessions("restored") != [None], 60)
    assert sessions("c1") == [None]
    assert "replaced" not in problems(members, "restored"), "a plain restore calls no old coordinator"


def test_a_recovered_coordinator_reports_one_that_it_has_dropped(members):
    members.found(p2p=f"127.0.0.1:{free_ports()['p2p']}")
    members.coordinator("c2", "--join", members.token("--role", "coordinator"))
    stop(members, "c2")

    assert "still running: c1" in members.operate("recover", "--force-single", at="c2")["warning"]
    members.coordinator("c2")
    wait_for("the report", lambda: "the replaced coordinator c1 at 127.0.0.1 is running" in problems(members, "c2"), 90)

    stop(members, "c1")
    wait_for("the end of the report", lambda: not problems(members, "c2"), 60)


def test_the_status_and_the_job_name_the_lost_worker_that_blocks_its_machine(members):
    members.lease = "2s"
    members.found()
    # The worker has the coordinator's name, as on the first machine of a lab.
    members.start("old", "worker", "--data-dir", str(members.data("old")), "--name=c1", "--join", members.token())
    at(members, "c1", "pool create main --machines --wait")
    at(members, "c1", "job submit --id first --wait -- true")
    assert "joined" in at(members, "c1", "host show worker/c1")
    members.kill("old")
    members.worker("new", "--join", members.token())

    advice = r"worker new will not be given tasks .*?\(`lote (host remove worker/c1)`\)"
    found = wait_for("the advice", lambda: re.search(advice, problems(members, "c1")), 60)
    at(members, "c1", "job submit --id second -- true")
    assert re.search(advice, " ".join(at(members, "c1", "show second").split()))

    at(members, "c1", found[1])
    at(members, "c1", "job wait second")
    assert sorted(members.members()) == ["c1", "new"]
