"""Is all well? What operators read, who may join, and how a cluster of one machine grows."""

from __future__ import annotations

import socket
import urllib.error
import urllib.request

import pytest
from harness.promises import NOTHING_IS_LOST, promise
from lote_cluster import free_ports, wait_for
from member_processes import Members, voters

pytestmark = pytest.mark.once


def check(members: Members, at: str) -> tuple[int, str]:
    return members.run("status", "--check", "--data-dir", str(members.data(at)))


def gauge(members: Members, at: str, line: str) -> float:
    """One figure of `/metrics`."""
    batch = members.endpoints(at).batch_url
    with urllib.request.urlopen(f"{batch}/metrics", timeout=20) as answer:
        text = answer.read().decode()
    found = [row.rsplit(" ", 1)[1] for row in text.splitlines() if row.startswith(f"{line} ")]
    assert len(found) == 1, f"{line} is not in:\n{text}"
    return float(found[0])


def readiness(batch: str) -> tuple[int, str]:
    try:
        with urllib.request.urlopen(f"{batch}/readyz", timeout=20) as answer:
            return answer.status, answer.read().decode()
    except urllib.error.HTTPError as error:
        return error.code, error.read().decode()
    except OSError:
        return 0, "it is not there yet"


def test_a_lost_coordinator_is_named_and_only_such_a_one_is_replaced(members: Members, monkeypatch):
    ports = free_ports()
    members.found(**{name: f"127.0.0.1:{port}" for name, port in ports.items()})
    token = members.token("--role", "coordinator", "--uses", "3")
    members.coordinator("c2", "--join", token)
    alone = "DEGRADED: only 1 of 2 coordinators can vote, and one more loss stops the cluster; "
    wait_for("the second to change nothing yet", lambda: check(members, "c2")[1].startswith(alone), 60)
    members.coordinator("c3", "--join", token)
    wait_for("three voters", lambda: voters(members, "c3") == {"c1", "c2", "c3"}, 60)
    # Each coordinator polls the new one on its own schedule, so c1 may report OK later than c3.
    for name in ("c3", "c1"):
        members.ok("status", "--wait", "--time-limit", "60s", "--data-dir", str(members.data(name)))
    assert check(members, "c1") == (0, "OK\n")
    assert gauge(members, "c1", 'lote_coordinators{answers="true"}') == 3
    assert gauge(members, "c1", "lote_problems") == 0
    assert gauge(members, "c1", "lote_disk_free_bytes") > 0

    # Who could not serve does not become a member first, and who lives is not replaced.
    joins = ["coordinator", "--data-dir", str(members.data("c4")), "--name", "c4", "--join", token]
    free = [f"--{name}-bind=127.0.0.1:{port}" for name, port in free_ports().items()] + ["--join-bind=127.0.0.1:0"]
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        taken.listen()
        address = f"127.0.0.1:{taken.getsockname()[1]}"
        code, said = members.run(*joins, *[bind for bind in free if "batch" not in bind], f"--batch-bind={address}")
    assert code != 0 and address in said and "--batch-bind" in said
    code, said = members.run(*joins, *free, "--replace", "c3")
    assert code != 0 and "`c3` runs and answers" in said
    assert voters(members, "c1") == {"c1", "c2", "c3"}

    members.kill("c3")
    lost = "DEGRADED: coordinator c3 does not answer, and one more loss stops the cluster\n"
    for at in ("c1", "c2"):
        wait_for("the loss to be seen", lambda at=at: check(members, at) == (1, lost), 60)
    shown = members.ok("status", "--data-dir", str(members.data("c1")))
    assert shown.startswith("DEGRADED: coordinator c3 ") and "voter, not responding" in shown
    assert gauge(members, "c1", 'lote_coordinators{answers="false"}') == 1
    assert gauge(members, "c1", 'lote_problems_by_kind{kind="silent_coordinator"}') == 1
    assert readiness(members.endpoints("c1").batch_url)[0] == 200, "others have to serve on"
    members.coordinator("c4", "--join", token, "--replace", "c3")
    wait_for("all to be well again", lambda: check(members, "c1") == (0, "OK\n"), 60)

    # Whose clock refuses clients gets none from a load balancer, and the others know it.
    # It tells no clients where it is while it is unready.
    batch = members.endpoints("c4").batch_url
    members.kill("c4")
    monkeypatch.setenv("LOTE_TEST_WALL_CLOCK_OFFSET_MS", str(20 * 60 * 1000))
    members.start("c4", "coordinator", "--data-dir", str(members.data("c4")), *members.binds["c4"])
    monkeypatch.delenv("LOTE_TEST_WALL_CLOCK_OFFSET_MS")
    wait_for("c1 to see it", lambda: "clock of coordinator c4" in check(members, "c1")[1], 60)
    wait_for("c4 to be unready", lambda: "its clock is wrong" in readiness(batch)[1], 60)
    assert readiness(members.endpoints("c1").batch_url)[0] == 200
    members.kill("c1", "c2", "c4")
    code, said = check(members, "c1")
    assert code == 2 and said.startswith("DOWN: ")


def test_the_cluster_of_one_machine_takes_others_with_all_it_has(members: Members):
    home = str(members.data("c1"))
    process = members.start("c1", "up", "--data-dir", home, "--batch-port=0", "--blob-port=0")
    wait_for("the cluster", lambda: "is up" in members.log("c1") or process.poll() is not None, 60)
    members.ok("pool", "create", "p", "--nodes", "1", "--wait", "--data-dir", home)
    members.ok("job", "submit", "--wait", "--id", "early", "--data-dir", home, "--", "echo", "kept")
    process.terminate()
    process.wait(60)

    code, said = members.run("coordinator", "--data-dir", home)
    assert code != 0 and "lote init" in said
    members.found()
    members.worker("w1", "--join", members.token())
    wait_for("only the new worker", lambda: set(members.members()) >= {"w1"}, 60)
    with promise(NOTHING_IS_LOST):
        assert " done " in members.ok("job", "tasks", "early", "--data-dir", home)
    assert members.ok("run", "--data-dir", home, "--", "echo", "grown") == "grown\n"
    assert members.ok("job", "cat", "early", "--data-dir", home) == "kept\n"


def test_a_drained_worker_ends_what_it_runs_and_goes_on_afterwards(members: Members, gate):
    home = str(members.data("c1"))
    members.found()
    token = members.token("--uses", "2")
    members.worker("w1", "--join", token)
    members.ok("pool", "create", "p", "--nodes", "1", "--wait", "--data-dir", home)
    waits = f"{gate.wait}; echo in peace"
    members.ok("job", "submit", "--id", "long", "--data-dir", home, "--", "sh", "-c", waits)
    wait_for("the process of the task", gate.waiting)
    wait_for("the task to run", lambda: "running" in members.ok("job", "tasks", "long", "--data-dir", home))
    assert "still running on 1 of its nodes" in members.ok("host", "drain", "w1", "--data-dir", home)
    assert members.members()["w1"]["state"] == "draining"
    members.ok("job", "submit", "--id", "more", "--data-dir", home, "--", "echo", "more")
    gate.open()
    members.ok("host", "drain", "w1", "--wait", "--data-dir", home)
    assert members.members()["w1"]["state"] == "drained"
    assert members.ok("job", "cat", "long", "--data-dir", home) == "in peace\n"
    members.worker("w2", "--join", token)
    members.ok("pool", "create", "q", "--nodes", "2", "--wait", "--data-dir", home)
    assert members.members()["w1"]["nodes"] == 1, "it gets no nodes"
    assert " waiting " in members.ok("job", "tasks", "more", "--data-dir", home)
    members.ok("host", "resume", "w1", "--data-dir", home)
    members.ok("job", "wait", "more", "--data-dir", home)
    assert members.members()["w1"]["state"] == "joined"
