"""Commands outlive the coordinator that they talk to."""

from __future__ import annotations

import contextlib
import shutil
import signal
import subprocess
import time
from pathlib import Path
from types import SimpleNamespace

import pytest
from harness.promises import NOTHING_IS_LOST, promise
from harness.signed_in import Person
from harness.terminals import Terminal
from harness.unix_users import new_user_id
from lote_cluster import binary, free_ports, wait_for
from member_processes import Members, voters

pytestmark = pytest.mark.once
NAMES = ("c1", "c2", "c3")


@pytest.fixture
def members():
    """The lease is long, so that no task is lost with a coordinator."""
    made = Members()
    try:
        yield made
    finally:
        for name in made.running:
            print(f"--- {name}\n{made.log(name)[-3000:]}")
        made.end()


def with_a_pool(members: Members) -> None:
    members.worker("w1", "--join", members.token())
    members.operate("pool", "create", "p", "--nodes", "1", "--slots", "4", "--wait")


def three(members: Members) -> Path:
    """Starts three coordinators and a worker; returns a client's folder with a copy of the first one's `lote.env`."""
    members.found(**{name: f"127.0.0.1:{port}" for name, port in free_ports().items()})
    token = members.token("--role", "coordinator", "--uses", "2")
    for name in NAMES[1:]:
        members.coordinator(name, "--join", token)
    wait_for("three voters", lambda: voters(members, "c1") == set(NAMES), 60)
    with_a_pool(members)
    client = members.home / "client"
    client.mkdir()
    shutil.copy(members.data("c1") / "lote.env", client)
    return client


class Follower:
    """A command that follows a task, which prints the lines that the test appends to a file."""

    def __init__(self, members: Members, client: Path, name: str, *words: str):
        self.out, self.complaints = members.home / f"{name}.out", members.home / f"{name}.err"
        environment = members.environment() | {"LOTE_DATA_DIR": str(client)}
        with self.out.open("w") as out, self.complaints.open("w") as complaints:
            self.process = members.running[name] = subprocess.Popen(
                [binary(), *words], stdin=subprocess.DEVNULL, stdout=out, stderr=complaints, cwd=client, env=environment
            )

    def shows(self, text: str) -> None:
        def look():
            assert self.process.poll() is None, self.complaints.read_text()
            return self.out.read_text() == text

        wait_for(f"{text!r} in {self.out.name}", look, 60)


def echo(members: Members) -> tuple[Path, list[str]]:
    """A file, and a command that prints what is appended to the file until a line says `end`."""
    lines = members.home / "lines"
    lines.touch()
    return lines, ["bash", "-c", f"sed -u /^end/q < <(tail -n +1 --pid=$$ -s 0.1 -f {lines}); exit 3"]


def append(lines: Path, line: str) -> None:
    with lines.open("a") as file:
        file.write(f"{line}\n")


def lists_the_job(run, *words: str) -> None:
    began = time.monotonic()
    assert "followed" in run(*words)
    took = time.monotonic() - began
    print(f"{words} took {took:.1f} s")
    assert took < 10


@contextlib.contextmanager
def lost(members: Members, name: str, how: signal.Signals):
    members.running[name].send_signal(how)
    if how != signal.SIGSTOP:
        members.running[name].wait()
    yield
    if how == signal.SIGSTOP:
        members.running[name].send_signal(signal.SIGCONT)
    else:
        members.coordinator(name)
    members.ok("status", "--wait", "--time-limit", "50s", "--data-dir", str(members.data(name)))


@pytest.mark.parametrize("how", [signal.SIGKILL, signal.SIGSTOP, signal.SIGTERM], ids=["killed", "frozen", "stopped"])
def test_commands_continue_while_each_coordinator_in_turn_is_lost(members, how, monkeypatch):
    client = three(members)
    anna = Person(SimpleNamespace(endpoints=members.endpoints("c1")), members.home, "anna", new_user_id())
    lines, command = echo(members)
    followers = [
        Follower(members, client, "run", "run", "--pool", "p", "--id", "followed", "--", *command),
        Follower(members, client, "srun", "slurm", "srun", "-p", "p", *command),
    ]
    shell = Terminal(None, "shell", "--pool", "p", "--", *command, folder=client, data_dir=client)
    members.running["shell"] = shell.process

    def everybody_shows(line: str):
        append(lines, line)
        for follower in followers:
            follower.shows(lines.read_text())
        assert "line-" not in shell.sees(f"(?s)(.*?){line}").group(1), "the shell repeats a line"

    everybody_shows("line-first")
    waits = Follower(members, client, "wait", "job", "wait", "followed")
    for name in NAMES:
        with lost(members, name, how):
            with monkeypatch.context() as patch:
                patch.setenv("LOTE_DATA_DIR", str(client))
                lists_the_job(members.ok, "slurm", "squeue", "-o", "%j")
                lists_the_job(members.ok, "job", "list")
            lists_the_job(lambda *words: anna(*words)[1], "job", "list")
            # The folder of the lost coordinator leads to the others too, and a write gets through once.
            members.ok("limit", "set", f"without-{name}", "1", "--data-dir", str(members.data(name)))
            everybody_shows(f"line-{name}")
    append(lines, "end")
    assert [follower.process.wait(60) for follower in followers] == [3, 3]
    with promise(NOTHING_IS_LOST):
        assert [follower.out.read_text() for follower in followers] == [lines.read_text()] * 2
    assert shell.ends() == 3
    assert waits.process.wait(60) == 1 and "0 succeeded, 1 failed" in waits.out.read_text()


def test_run_waits_for_the_only_coordinator_and_finds_its_new_port(members):
    members.found(p2p=f"127.0.0.1:{free_ports()['p2p']}")
    with_a_pool(members)
    lines, command = echo(members)
    run = Follower(members, members.data("c1"), "run", "run", "--pool", "p", "--", *command)
    append(lines, "before")
    run.shows("before\n")
    members.kill("c1")
    append(lines, "end")
    wait_for("the notice", lambda: "trying again for 10 minutes" in run.complaints.read_text())
    members.coordinator("c1")
    assert run.process.wait(60) == 3, run.complaints.read_text()
    with promise(NOTHING_IS_LOST):
        assert run.out.read_text() == "before\nend\n"
