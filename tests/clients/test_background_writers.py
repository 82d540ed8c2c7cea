"""Processes that outlive a successful command finish their output, and daemons do not hold up their task."""

from __future__ import annotations

import shlex

import pytest
import stored_job_user
from harness import workstation
from harness.promises import NOTHING_IS_LOST, promise
from stored_job_user import User

pytestmark = pytest.mark.once

lab = stored_job_user.lab
user = stored_job_user.user
ann = workstation.ann

LINES = 100_000
#: Each line ends before its file `out` has all its lines.
WRITERS = {
    "tee": f"seq {LINES} | tee >(gzip -9 | gunzip >out) >/dev/null",
    "sort": f"seq {LINES} | tee >(sort -r -o out) >/dev/null",
    "sleeps-first": f"seq 1000 > >(exec >out; sleep 2; cat; seq 1001 {LINES})",
    "opens-late": f"seq 1000 > >(cat >/dev/null; seq 50000000 | md5sum; seq {LINES} >out)",
    "fifo": f"mkfifo f; sort -r <f >out & seq {LINES} >f",
    "no-wait": f"seq {LINES} >in; sort -R in >out &",
    "no-wait-in-a-pipe": f"seq {LINES} | sort -R >out &",
    "appends": f"(seq 50000000 | md5sum >/dev/null; seq {LINES}) >>out &",
    "sleeps": f"(sleep 2; seq {LINES}) >out &",
}
#: None of these ever ends. Each has started once `ready` exists.
DAEMONS = {
    "sleep": "(touch ready; exec sleep 999) &",
    "tail": "touch log; (touch ready; exec tail -f log) &",
    "appends": "(while :; do date >>log; touch ready; sleep 1; done) &",
    "other-file": "(touch ready; exec sleep 999) >log &",
    "reads-a-pipe": "echo | (touch ready; exec sleep 999) &",
}
AWAIT_READY = "until [ -e ready ]; do sleep 0.05; done"
#: The keeper's bound. A task that reaches it has waited for a daemon that was idle.
BOUND_MS = 60_000


def make(user: User, line: str, code: int = 0, options: str = "") -> str:
    return user(f"make stage@@ --pool p --store out {options} {shlex.quote(line)}", code)


@pytest.mark.parametrize("writer", WRITERS)
def test_a_writer_finishes_its_result(user: User, writer: str):
    said = make(user, WRITERS[writer])

    assert "background process" not in said
    with promise(NOTHING_IS_LOST):
        assert len(user.files("stage@@")["out"].split()) == LINES


def test_a_file_to_collect_is_waited_for(ann):
    ann("lote up --detach; lote run -n --collect 'o*' -- sh -c '(sleep 2; seq 3) >out &'")

    with promise(NOTHING_IS_LOST):
        assert ann("cat out") == "1\n2\n3\n"


@pytest.mark.parametrize("daemon", DAEMONS)
def test_a_daemon_is_stopped_soon(user: User, daemon: str):
    said = make(user, f"{DAEMONS[daemon]} {AWAIT_READY}; echo done >out")

    assert "background process" not in said and user.files("stage@@") == {"out": "done\n"}
    usage = user.show("stage@@").get("usage") or {}
    assert usage.get("runMs", 0) < BOUND_MS


def test_a_watchdog_that_has_inherited_a_pipe_leaves_the_result_alone(user: User):
    watchdog = "(touch ready; sleep 4; echo timeout >out) &"
    make(user, f"echo done | while read word; do {watchdog} {AWAIT_READY}; echo $word >out; done")

    assert user.files("stage@@") == {"out": "done\n"}


def test_a_monitor_may_append_to_a_result(user: User):
    make(user, f"(echo first; touch ready; exec sleep 999) >>out & {AWAIT_READY}")

    assert user.files("stage@@") == {"out": "first\n"}


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("sleep 999 >out &", "`sleep` was still writing `out`"),
        ("ln -s real out; sleep 999 >real & sleep 0.5", "`sleep` was still writing `real`"),
        ("touch out; yes >/dev/null &", "`yes` was still working"),
    ],
    ids=["open", "link", "busy"],
)
def test_work_that_has_not_ended_in_time_fails_the_task(user: User, line: str, expected: str):
    # The time limit shortens the wait.
    said = make(user, line, 1, "--time-limit 3s")

    assert "FileUploadIncomplete" in said and expected in said and "`wait`" in said
    assert "there is nothing" in user("storage ls lote:stage@@", 1)
