"""Logs survive programs that do not wait for a pipe, and tasks do not survive their keeper."""

from __future__ import annotations

import shlex

import pytest
from harness import workstation
from harness.promises import NOTHING_IS_LOST, promise
from lote_cluster import wait_for

pytestmark = pytest.mark.once

ann = workstation.ann

#: Writes as Node.js does before `process.exit`: once, and without waiting.
HASTY = "import os; os.set_blocking({stream}, False); os.write({stream}, bytes({size}))"
NEIGHBOUR = """
import os
os.set_blocking(1, False)
os.write(1, b"x")
while not os.get_blocking(1):
    os.sched_yield()
os.write(1, bytes(5_000_000))
"""


def run_python(code: str) -> str:
    return f"lote run -n -- python3 -c {shlex.quote(code)}"


def test_a_log_is_whole_or_its_task_fails(ann):
    ann("lote up --detach")

    with promise(NOTHING_IS_LOST):
        assert ann(f"{run_python(HASTY.format(stream=1, size=1_000_000))} 2>&- | wc -c") == "1000000\n"
        assert ann(f"{run_python(NEIGHBOUR)} 2>&- | wc -c") == "5000001\n"
        for stream in (1, 2):
            ann(f"{run_python(HASTY.format(stream=stream, size=5_000_000))} >said 2>&1", 1)
            ann("grep -aq 'probably missing.*--stdout' said")


def test_tasks_die_when_everything_named_lote_is_killed(ann, gate):
    # The desk has its own process ids, so these commands see only this test's processes.
    def count_waiting() -> int:
        return len(gate.waiting())

    line = f"(setsid {gate.wait} &); env -i /usr/bin/{gate.wait} & {gate.wait}"
    ann(f"lote up --detach; lote submit -n --shell '{line}'")
    wait_for("the task's processes", lambda: count_waiting() == 3)

    watchdog = ann("pgrep -f '[w]atchdog /proc'")
    ann(f"kill -KILL {watchdog}")
    wait_for("the next watchdog", lambda: ann("pgrep -f '[w]atchdog /proc' || true") not in ("", watchdog))

    ann.as_root("kill -KILL $(pgrep 'l[o]te'; pgrep -f 'l[o]te '; pidof l''ote)")
    wait_for("the end of the task's processes", lambda: count_waiting() == 0)
