"""A user's workstation, on which no queue runs yet. It needs root."""

from __future__ import annotations

import os
import shlex
import subprocess
import tempfile
from contextlib import contextmanager
from pathlib import Path

import pytest
from lote_cluster import binary

from harness.unix_users import new_user_id

QUEUE = ".local/state/lote/queue-desk"


class Desk:
    """A machine that sees no process, port or socket of other tests. All its processes end with it."""

    def __init__(self, home: Path, user: int | None = None):
        self.home = home
        self.user = user or new_user_id()
        #: The words with which root runs a program as Ann.
        self.become = f"setpriv --reuid {self.user} --regid {self.user} --clear-groups"
        os.chown(home, self.user, self.user)
        boot = f"""
            hostname desk; ip link set lo up
            mount -t tmpfs -o mode=755 none /run; mkdir -m 755 /run/bin
            touch /run/bin/lote; mount --bind {binary()} /run/bin/lote
            echo ann:x:{self.user}:{self.user}::{home}:/bin/sh | cat /etc/passwd - >/run/passwd
            chmod 644 /run/passwd; mount --bind /run/passwd /etc/passwd
            echo booted; cat; exit
        """
        apart = ["unshare", "--kill-child", "--pid", "--mount-proc", "--net", "--uts"]
        self.init = subprocess.Popen([*apart, "sh", "-ec", boot], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        assert self.init.stdout.readline() == b"booted\n"

    def as_root(self, line: str, code: int = 0) -> str:
        enter = ["nsenter", f"-t{self.init.pid}", "-m", "-n", "-u", f"--pid=/proc/{self.init.pid}/ns/pid_for_children"]
        command = [*enter, "sh", "-ec", f"exec 2>&1; {line}"]
        done = subprocess.run(command, input="", capture_output=True, text=True, timeout=100, check=False)
        assert done.returncode == code, f"{line}: {done.stdout}{done.stderr}"
        return done.stdout

    def as_ann(self, line: str) -> str:
        """The command with which root runs `line` as Ann, in her project."""
        script = shlex.quote(f"mkdir -p ~/project; cd ~/project; {line}")
        return f"{self.become} env -i HOME={self.home} PATH=/run/bin:/usr/bin:/bin bash -ec {script}"

    def __call__(self, line: str, code: int = 0) -> str:
        return self.as_root(self.as_ann(line), code)

    def add_machine(self, set_up: str = ":") -> None:
        """Lets the machine `spare` join, on which Ann's home is empty until root has run `set_up`."""
        worker = self.as_ann(f"cd; rmdir project; exec lote worker --join {self('lote token create 2>&-').strip()}")
        boot = f"hostname spare; mount -t tmpfs -o uid={self.user} none {self.home}; {set_up}; {worker}"
        self.as_root(f"unshare --mount --uts sh -ec {shlex.quote(boot)} >/run/spare.log 2>&1 &")
        self("lote run --cwd / --host spare true")


@pytest.fixture
def ann():
    with new_desk() as desk:
        yield desk


@contextmanager
def new_desk():
    if os.geteuid() != 0:
        pytest.skip("makes a machine out of namespaces")
    with tempfile.TemporaryDirectory(prefix="lote-desk-") as home:
        desk = Desk(Path(home))
        with desk.init:
            yield desk
