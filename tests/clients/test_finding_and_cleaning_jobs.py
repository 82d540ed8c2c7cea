"""Jobs are selected by name, found by their command, watched, awaited together and cleaned up."""

from __future__ import annotations

import fcntl
import itertools
import json
import os
import pty
import re
import select
import shutil
import signal
import struct
import subprocess
import termios

import pytest
from browsing import expect, settled
from harness.promises import NOTHING_IS_LOST, RIGHTS_ARE_KEPT, promise
from harness.signed_in import link
from harness.small_lab import User, lab
from harness.unix_users import new_user_id
from lote_cluster import binary, wait_for

__all__ = ["lab"]
pytestmark = pytest.mark.once

RANDOM_DIGITS = re.compile(r"-[0-9a-f]{8}\b")
USER_NUMBERS = itertools.count(1)
CURSOR_HOME = "\x1b[H"
END_OF_FRAME = "\x1b[J"


class Terminal:
    """A command whose input, output and errors are a terminal."""

    def __init__(self, command: list[str], variables: dict[str, str]):
        self.ours, theirs = pty.openpty()
        self.set_size(30, 160)
        streams = {"stdin": theirs, "stdout": theirs, "stderr": theirs}
        self.process = subprocess.Popen(command, env=os.environ | {"TERM": "xterm"} | variables, **streams)
        os.close(theirs)
        self.received = b""

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.process.kill()
        self.process.wait()
        os.close(self.ours)

    def set_size(self, lines: int, columns: int) -> None:
        fcntl.ioctl(self.ours, termios.TIOCSWINSZ, struct.pack("HHHH", lines, columns, 0, 0))

    def text(self) -> str:
        """Everything that the command has printed so far."""
        try:
            while select.select([self.ours], [], [], 0)[0]:
                self.received += os.read(self.ours, 65536)
        except OSError:
            pass  # The command has ended, and its side of the terminal is closed.
        return self.received.decode(errors="replace").replace("\r", "")

    def frame(self) -> str:
        """The last complete frame of a live view."""
        complete, _, _ = self.text().rpartition(END_OF_FRAME)
        return complete.rpartition(CURSOR_HOME)[2].replace("\x1b[2K", "")

    def finish(self, code: int = 0) -> str:
        wait_for("the command's end", lambda: self.text() is not None and self.process.poll() is not None, 60)
        assert self.process.returncode == code, self.text()
        return self.text()


def start(user: User, line: str) -> Terminal:
    home = {"HOME": str(user.folder), "XDG_CONFIG_HOME": str(user.folder / "config")}
    return Terminal([str(binary()), *line.split()], home)


def typed(user: User, line: str, code: int = 0) -> str:
    with start(user, line) as terminal:
        return terminal.finish(code)


def listed(user: User, options: str = "--mine") -> set[str]:
    jobs = json.loads(user.ok(f"queue --output json {options}"))["jobs"]
    return {f"@{job['number']}" for job in jobs if job["state"] != "deleting"}


@pytest.fixture
def new_user(lab, tmp_path):
    return lambda: User(lab, tmp_path, f"user{next(USER_NUMBERS)}", new_user_id())


def test_a_job_has_one_name_in_a_terminal(new_user):
    anna, ben = new_user(), new_user()
    his = ben.submit("--name align --hold")
    submitted = typed(anna, "submit --name align --hold ls missing")
    job = re.search(r"job (@\d+) align: 1 task", submitted)[1]
    assert f"`lote wait {job}`" in submitted and f"`lote logs {job}`" in submitted

    messages = [submitted, typed(anna, "submit --name stats --after align true")]
    for line in ("queue", "status"):
        messages.append(typed(anna, line))
        assert f"waiting for {job} align" in messages[-1]
    assert re.search(rf"job +@\d+ stats\n.*job {job} align", typed(anna, "show"), re.DOTALL)

    messages += [typed(anna, f"job release {job}"), typed(anna, "wait align", 1), typed(anna, "wait stats", 1)]
    assert f"job {job} align: 0 succeeded, 1 failed" in messages[-2]
    assert f"skipped because job {job} align (failed)" in messages[-1]
    messages += [typed(anna, "job failures align"), typed(anna, "retry align"), typed(anna, "wait align", 1)]
    assert f"job {job} align (retry): retrying 1 of its tasks" in messages[-2]
    assert not RANDOM_DIGITS.search("".join(messages)), messages

    assert "missing" in anna.ok("logs align --stderr")
    assert f"write `{job}`" in anna.refused("show align")
    assert anna("logs")[0] == anna("show")[0] == 2
    for line in ("cancel align", "job delete align", "job signal align TERM", "job set align --priority -1"):
        assert f"write `{job}`" in typed(anna, line, 1)

    second = anna.submit("--name align --hold")
    assert f"{second} (held), {job} (failed)" in anna.refused("logs align")
    by_id = ben.submit("--id align --hold")
    assert re.search(rf"job +{by_id} align", typed(anna, "show align")), "an id comes before a name"
    assert "that later run stays" in anna("job", "delete", job)[2]
    ben.ok(f"job delete {his} {by_id}")


def test_a_search_finds_only_what_its_user_may_see(new_user):
    anna, ben = new_user(), new_user()
    private = anna.submit("--id sealed --name merger --hold", "python Train.py --key hunter2")
    shared = anna.submit("--share --hold", "python train.py --lr 0.1")
    anna.submit("--hold", "python plot.py")

    assert listed(anna, "--search train.PY") == {private, shared}
    assert listed(anna, "--search merger") == {private}
    with promise(RIGHTS_ARE_KEPT):
        assert listed(ben, "--search train.py") == {shared}
        for secret in ("hunter", "merger"):
            assert ben(*f"queue --search {secret} --limit 0".split()) == (0, "no jobs\n", "")
        assert ben.refused("logs merger") == ben.refused("logs merges").replace("merges", "merger")


@pytest.mark.skipif(not shutil.which("chromium"), reason="there is no Chromium")
def test_the_console_searches_commands_and_labels_jobs(new_user, gate, visit):
    anna, ben = new_user(), new_user()
    first = anna.submit("--name render --gpus 1", f"{gate.wait} # https://me:swordfish@example.org/scene7")
    second = anna.submit(f"--name encode --after {first}")
    anna.waits_until(first, "running")

    page = visit(link(anna))
    expect(settled(page, "/find?q=scene7").locator("#found li")).to_contain_text([f"{first} render"])
    expect(settled(page, "/timeline").locator("#lanes")).to_contain_text(f"{first} render")
    expect(page.locator("#waiting tr", has_text=f"{second} encode")).to_contain_text(f"{first} render")
    with promise(RIGHTS_ARE_KEPT):
        expect(settled(page, "/find?q=swordfish").locator("#found li")).to_have_count(0)
        expect(settled(visit(link(ben)), "/find?q=scene7").locator("#found li")).to_have_count(0)


def test_cleaning_deletes_only_what_is_confirmed_and_not_needed(new_user):
    anna, ben = new_user(), new_user()
    failed, done = anna.submit("", "exit 3"), anna.submit("--name plot")
    kept, awaited, his = anna.submit("--keep"), anna.submit("--share"), ben.submit("")
    held = anna.submit("--hold")
    follower = ben.submit(f"--after {awaited} --after {held}")
    assert anna("wait", failed, done, kept, awaited, his)[0] == anna("retry", failed, "--wait")[0] == 1
    before = listed(anna)

    with promise(NOTHING_IS_LOST):
        assert "no terminal" in anna.refused("job clean")
        for wrong in (["--yes"], ["--yes", "--name", ""], ["--yes", "--state", "running"]):
            assert anna("job", "clean", *wrong)[0] == 2
        assert anna.ok("job clean --older-than 1h --yes") == "there are no jobs to delete\n"
        with start(anna, "job clean") as terminal:
            os.write(terminal.ours, b"\n")
            assert "nothing was deleted" in terminal.finish(1)
        assert listed(anna) == before

    with start(anna, "job clean --state done") as terminal:
        wait_for("the question", lambda: "[y/N]" in terminal.text())
        assert re.findall(r"(?m)^@\d+", terminal.text()) == [done]
        anna.ok(f"job set {done} --keep true")
        os.write(terminal.ours, b"y\n")
        assert f"not deleting {done}: marked with --keep" in terminal.finish()

    outcome = json.loads(anna.ok("job clean --older-than 0s --yes --output json"))
    assert len(outcome["deleted"]) == 1
    assert sorted(job["reason"] for job in outcome["spared"]) == ["awaited", "kept", "kept"]
    with promise(NOTHING_IS_LOST):
        assert listed(anna) == {done, kept, awaited, held}
        assert listed(ben) == {his, follower}


def test_waiting_for_all_includes_later_jobs_and_shows_the_time_left(new_user, gate):
    anna, ben = new_user(), new_user()
    ben.submit("--hold")
    anna.waits_until(anna.submit("", "false"), "failed")
    assert anna("wait", "--all")[:2] == (0, "")

    first = anna.submit("--time-limit 1h", gate.wait)
    with start(anna, "wait --all") as terminal:
        wait_for("the time left", lambda: re.search(r"at most (59 min|1 h)", terminal.text()))
        later = anna.submit("", "false")
        anna.waits_until(later, "failed")
        gate.open()
        printed = terminal.finish(1)
    assert re.findall(r"job (@\d+): (\d) succeeded", printed) == [(first, "1"), (later, "0")]


def test_the_live_view_follows_jobs_the_window_and_a_restart(lab, new_user, gate, tmp_path):
    def wait_for_frame(pattern: str) -> None:
        wait_for(pattern, lambda: re.search(pattern, terminal.frame()), 60)

    watch = [str(binary()), "queue", "--watch", "--name", "watched"]
    # The cluster's stop takes a process that names its folder for a leftover.
    (tmp_path / "data").symlink_to(lab.data_dir)
    variables = {"LOTE_DATA_DIR": str(tmp_path / "data")}
    piped = subprocess.run(watch, env=os.environ | variables, capture_output=True, text=True, timeout=60, check=False)
    assert piped.returncode == 1 and "terminal" in piped.stderr

    with Terminal(watch, variables) as terminal:
        wait_for_frame("no jobs")
        new_user().submit("--name watched --cores 1 --gpus 2", gate.wait)
        wait_for_frame(r"(?s)1 of \d+ +2 of 2\n.*@\d+ +watched +user\d+ +running")

        terminal.set_size(4, 20)
        terminal.process.send_signal(signal.SIGWINCH)
        wait_for_frame(r"\A(.{0,20}\n){3}\Z")
        terminal.set_size(30, 160)
        gate.open()
        wait_for_frame("watched .* done")

        lab.stop()
        wait_for_frame(r"(?s)\AOut of date.*watched")
        lab.start()
        wait_for_frame(r"(?s)\AMACHINE.*watched")
