"""A machine with users and sockets of its own, inside this one. It takes root."""

from __future__ import annotations

import os
import shutil
import subprocess
import tempfile
from pathlib import Path

import pytest
from harness.unix_users import new_user_id
from lote_cluster import binary, wait_for


class Machine:
    """No other cluster of the real machine is asked or found here. `users` has their names and ids."""

    def __init__(self, folder: Path, users: dict[str, int]):
        self.folder = folder
        self.users = users
        folder.chmod(0o755)
        # The program has to be where users may go.
        program = folder / "program"
        shutil.copy(binary(), program)
        lines = "".join(f"{name}:x:{id}:{id}::{folder / name}:/bin/sh\n" for name, id in users.items())
        (folder / "passwd").write_text(Path("/etc/passwd").read_text() + lines)
        (folder / "run").mkdir()
        Path("/run/lote").mkdir(exist_ok=True)
        for name, id in users.items():
            (folder / name).mkdir(mode=0o700)
            os.chown(folder / name, id, id)
        own = f"mount --bind {folder}/run /run/lote && mount --bind {folder}/passwd /etc/passwd"
        ready = folder / "ready"
        # The mounts last as long as this process, which ends with its input even if the test is killed.
        script = f"{own} && touch {ready} && exec cat"
        self.holder = subprocess.Popen(["unshare", "--mount", "sh", "-c", script], stdin=subprocess.PIPE)
        wait_for("the machine", lambda: ready.exists() or self.holder.poll() is not None)
        assert self.holder.poll() is None, "no mounts of its own"
        self.enter = ["nsenter", f"--mount=/proc/{self.holder.pid}/ns/mnt"]
        # Members are started by this name; they keep their folder.
        self.lote = folder / "lote"
        self.lote.write_text(
            f'#!/bin/sh\nexec {" ".join(self.enter)} sh -c \'cd "$0" && exec "$@"\' "$PWD" {program} "$@"\n'
        )
        self.lote.chmod(0o755)
        self.program = program

    def run(self, name: str, *arguments: str, home: str | None = None, **options) -> subprocess.CompletedProcess:
        """Runs `lote` as a user, who knows of no cluster."""
        id = self.users[name]
        home = self.folder / (home or name)
        become = ["setpriv", f"--reuid={id}", f"--regid={id}", "--clear-groups"]
        command = [*self.enter, *become, "sh", "-c", 'cd "$0" && exec "$@"', str(home), str(self.program), *arguments]
        environment = {"PATH": os.environ["PATH"], "HOME": str(home), **options.pop("env", {})}
        options = {"input": ""} | options
        return subprocess.run(
            command, env=environment, capture_output=True, text=True, timeout=60, check=False, **options
        )

    def end(self) -> None:
        self.holder.kill()
        self.holder.communicate()
        shutil.rmtree(self.folder)


@pytest.fixture
def machine(monkeypatch):
    users = {name: new_user_id() for name in ("ann", "bob")}
    # pytest's own folders are closed to others.
    machine = Machine(Path(tempfile.mkdtemp(prefix="lote-machine-")), users)
    monkeypatch.setenv("LOTE_BIN", str(machine.lote))
    yield machine
    machine.end()
