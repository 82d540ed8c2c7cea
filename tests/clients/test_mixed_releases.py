"""While parts of a cluster are still those of the last release, a command either works or runs nothing."""

from __future__ import annotations

import json

import pytest
from harness.promises import NOTHING_RUNS_TWICE, promise
from harness.releases import LAST_RELEASE, release
from harness.workstation import Desk, ann
from lote_cluster import wait_for

__all__ = ["ann"]
pytestmark = pytest.mark.once


def start(ann: Desk, program: str, member: str, options: str = "") -> None:
    ann(f"{program} {member} --data-dir ~/{member} {options} >~/{member}.log 2>&1 </dev/null & echo $! >~/{member}.pid")
    wait_for(f"the {member}", lambda: "is up" in (ann.home / f"{member}.log").read_text())


def upgrade(ann: Desk, member: str) -> None:
    ann(f"pid=$(cat ~/{member}.pid); kill $pid; tail --pid $pid -s 0.1 -f /dev/null; : >~/{member}.log")
    start(ann, "lote", member)


def test_nothing_runs_that_an_old_coordinator_or_keeper_cannot_follow(ann, gate):
    old = release(LAST_RELEASE, ann.home)
    cluster = "export LOTE_DATA_DIR=~/coordinator"
    ann(f"{cluster}; {old} init")
    start(ann, old, "coordinator")
    start(ann, old, "worker", "--cores 2 --join " + ann(f"{cluster}; {old} token create 2>&-").strip())
    ann(f"{cluster}; {old} pool create main --machines --here --wait; {old} submit -n {gate.wait}")
    wait_for("the task that keeps the keeper busy", gate.waiting)

    assert "coordinator is older" in ann(f"{cluster}; lote run -n touch ran", 1)
    with promise(NOTHING_RUNS_TWICE):
        assert len(json.loads(ann(f"{cluster}; {old} job list --output json"))["jobs"]) == 1

    upgrade(ann, "coordinator")
    upgrade(ann, "worker")
    stage = f"{cluster}; lote make one 'echo 1 >out'"
    assert "lote host drain" in ann(stage, 1)
    assert ann("ls") == ""

    old_keeper = ann("pgrep -of '[l]ote.* keeper'").strip()
    gate.open()
    wait_for("the end of the old keeper", lambda: old_keeper not in ann("pgrep -f '[l]ote.* keeper' || true").split())
    assert "1 succeeded" in ann(stage)
