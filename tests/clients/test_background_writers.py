"""Processes that outlive a successful command finish their output, and daemons do not hold up their task."""

from __future__ import annotations

import json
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
}
#: None of these ever ends. Each has started once `ready` exists.
DAEMONS = {
    "sleep": "(touch ready; exec sleep 999) &",
    "tail": "touch log; (touch ready; exec tail -f log) &",
    "appends": "(while :; do date >>log; touch ready; sleep 1; done) &",
    "other-file": "(touch ready; exec sleep 999) >log &",
    "spins": "(touch ready; exec yes) >/dev/null &",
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


def test_a_writer_may_sleep_if_its_pipe_cannot_be_examined(ann):
    line = "mkfifo f; (sleep 2; cat) <f >out & seq 3 >f; chmod 0 f"
    ann(f"lote up --detach; lote make stage --store out --store-in ./results '{line}'")

    with promise(NOTHING_IS_LOST):
        assert ann("cat results/out") == "1\n2\n3\n"


@pytest.mark.parametrize("daemon", DAEMONS)
def test_a_daemon_is_stopped_without_a_warning(user: User, daemon: str):
    said = make(user, f"{DAEMONS[daemon]} {AWAIT_READY}; echo done >out")

    assert "background process" not in said and user.files("stage@@") == {"out": "done\n"}
    usage = user.show("stage@@").get("usage") or {}
    assert usage.get("runMs", 0) < BOUND_MS


def test_a_watchdog_that_has_inherited_a_pipe_leaves_the_result_alone(user: User):
    watchdog = "(touch ready; sleep 4; echo timeout >out) &"
    make(user, f"echo done | while read word; do {watchdog} {AWAIT_READY}; echo $word >out; done")

    assert user.files("stage@@") == {"out": "done\n"}


def test_a_monitor_with_a_stored_log_gets_a_warning(user: User):
    said = make(user, f"(echo first; touch ready; exec sleep 999) >out & {AWAIT_READY}")

    assert "a background process had `out` open for writing" in said
    assert user.files("stage@@") == {"out": "first\n"}
    assert "had `out` open for writing" in user("show stage@@")


def test_a_result_that_is_still_written_at_the_time_limit_is_not_stored(user: User):
    said = make(user, "seq 9 > >(exec >out; cat; while :; do :; done)", 1, "--time-limit 3s")

    assert "FileUploadIncomplete" in said and "still writing `out`" in said
    assert "touch" not in said and "there is nothing" in user("storage ls lote:stage@@", 1)


def test_a_plain_job_waits_and_warns_only_those_who_may_read_it(user: User, lab, tmp_path):
    line = f"(touch ready; exec sleep 999) >secret & {AWAIT_READY}; seq 3 > >(sleep 1; cat)"
    said = user(f"submit -n --id plain@@ --pool p --wait --shell {shlex.quote(f'exec bash -c {shlex.quote(line)}')}")
    assert "had `secret` open for writing" in said
    assert user("logs plain@@") == "1\n2\n3\n"

    (tmp_path / "other").mkdir()
    other = User(lab, tmp_path / "other")
    for subject in (f"job plain{user.id}", f"task plain{user.id} 1"):
        assert "secret" not in json.dumps(json.loads(other(f"inspect {subject} --output json")))
