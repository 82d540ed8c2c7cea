"""The wall clock jumps ahead under a running cluster."""

from __future__ import annotations

import json

import pytest
from harness.moved_clock import DAY, HOUR, MovedClock
from harness.promises import NOTHING_IS_LOST, promise
from harness.separate_workers import pool_on, problems
from lote_cluster import free_ports, wait_for

pytestmark = [pytest.mark.once, pytest.mark.timeout(400)]

YEAR = 365 * DAY


@pytest.fixture
def clock(members, tmp_path, monkeypatch) -> MovedClock:
    """The clock of a new cluster, and of all commands."""
    clock = MovedClock(tmp_path)
    monkeypatch.setenv("LD_PRELOAD", clock.variables["LD_PRELOAD"])
    monkeypatch.setenv("LOTE_DATA_DIR", str(members.data("c1")))
    # A token names the join port, so that port has to outlast a restart too.
    ports = free_ports() | {"join": free_ports()["p2p"]}
    members.found(**{name: f"127.0.0.1:{port}" for name, port in ports.items()})
    return clock


def add_worker(members) -> None:
    members.worker("w", "--join", members.token())
    pool_on(members, "w")


def run_job(members, job: str, *options: str) -> None:
    members.ok("submit", "--id", job, "--wait", *options, "--", "touch", f"{job}.result")


def jobs(members) -> set[str]:
    return {job["id"] for job in members.operate("job", "list")["jobs"]}


def results(members) -> set[str]:
    return {file.stem for file in members.data("w").rglob("*.result")}


@pytest.mark.parametrize("when", ["running", "at_boot"])
def test_a_clock_that_is_wrong_by_a_year_for_an_hour_deletes_nothing(members, clock, when):
    add_worker(members)
    # This job and the output of the next one are due within the hour, which shows that the clean-ups have run.
    run_job(members, "due")
    clock.suspend(10 * HOUR)
    run_job(members, "brief", "--keep-output", "30m")
    # The delay lets the leader acknowledge the end of `brief`. Otherwise a restarted worker would report that end
    # again, and keep the output from then on.
    run_job(members, "kept", "--begin", "2s", "--keep-output", "7d")
    members.ok("submit", "--id", "held", "--hold", "--", "true")
    members.ok("account", "token", "issue", "monthly", "--expires", "30d")
    join_token = members.token("--expires", "1d")
    members.ok("job", "retention", "30d")

    if when == "running":
        clock.step(YEAR)
        assert "has jumped 36" in problems(members)
        wait_for("the cluster's time", lambda: "has followed" in problems(members), 90, 1)
    else:
        members.kill("c1", "w")
        clock.step(YEAR)
        members.coordinator("c1")
        members.worker("w")
    run_job(members, "during")

    clock.suspend(HOUR)
    members.ok("job", "retention", "11h", "--yes")
    wait_for("the clean-ups", lambda: "due" not in jobs(members) and "brief" not in results(members), 60, 0.5)
    # A new token clears the expired ones away.
    members.ok("account", "token", "issue", "other")
    members.token()
    members.ok("job", "release", "held")
    members.ok("job", "wait", "held")

    clock.step(-YEAR)
    assert "ahead of the clock" in problems(members)
    members.ok("host", "clock", "--set")
    run_job(members, "after", "--begin", "1s", "--keep-output", "1s")
    assert problems(members) == "OK\n"

    with promise(NOTHING_IS_LOST):
        assert jobs(members) == {"brief", "kept", "held", "during", "after"}
        assert results(members) >= {"kept", "during"}
        assert "monthly" in members.ok("account", "token", "list")
        assert "kept" in members.ok("events", "--audit")
        assert members.worker("late", "--join", join_token).poll() is None


def test_a_step_is_followed_after_a_minute_and_ages_once_it_is_confirmed(members, clock):
    def entries() -> int:
        return members.operate("status")["replica"]["appliedIndex"]

    add_worker(members)
    run_job(members, "old", "--keep-output", "1h")
    before = entries()

    clock.step(8 * HOUR + 60)
    assert "has jumped 8 h ahead" in problems(members)
    assert "8 h behind" in members.ok("host", "clock")
    members.ok("submit", "--id", "soon", "--begin", "2s", "--", "true")
    assert members.run("job", "wait", "soon", timeout=120)[0] == 0
    assert entries() - before < 100, "no command is proposed again and again"

    members.kill("c1")
    members.coordinator("c1")
    run_job(members, "new")
    code, report = members.run("doctor", "--output", "json", timeout=120)
    (finding,) = [check for check in json.loads(report)["checks"] if check["check"] == "status"]
    assert (code, finding["result"]) == (1, "failed")
    assert "lote host clock --set" in finding["detail"]
    assert results(members) == {"old", "new"}

    members.ok("host", "clock", "--set")
    assert problems(members) == "OK\n"
    wait_for("the old output to expire", lambda: results(members) == {"new"}, 60, 0.5)


def test_a_step_is_followed_only_when_the_other_coordinator_agrees(members, clock, tmp_path_factory, monkeypatch):
    other_clock = MovedClock(tmp_path_factory.mktemp("other"))
    token = members.token("--role", "coordinator", "--uses", "2")
    members.coordinator("c2", "--join", token)
    with monkeypatch.context() as other:
        other.setenv("LD_PRELOAD", other_clock.variables["LD_PRELOAD"])
        members.coordinator("c3", "--join", token)
    members.ok("status", "--wait")

    clock.step(DAY)
    wait_for("the dispute", lambda: "only when the clocks of all coordinators agree" in problems(members))
    for each in (clock, other_clock):
        each.suspend(HOUR)
    code, said = members.run("host", "clock", "--set")
    assert (code, "clocks disagree" in said) == (1, True), said
    assert members.operate("host", "clock")["unconfirmedMs"] == 0

    other_clock.step(DAY)
    wait_for("the cluster's time", lambda: "has followed" in problems(members), 90, 0.5)
    members.kill("c1")
    members.token(at="c3")
    status = members.operate("host", "clock", at="c3")
    assert (status["behindMs"], round(status["unconfirmedMs"] / 1000 / HOUR)) == (0, 24)
