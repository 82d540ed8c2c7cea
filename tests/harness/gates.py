"""Holds tasks until the test lets them continue. A task that sleeps instead races with its test."""

from __future__ import annotations

import fcntl
import shutil
import tempfile
from pathlib import Path

import pytest


class Gate:
    """A file lock that the test holds and tasks wait for. It opens when the test calls `open`, ends, or dies.

    All nodes run on this machine, so tasks of any user can reach the file.
    """

    def __init__(self):
        self.folder = Path(tempfile.mkdtemp(prefix="lote-gate-"))
        self.folder.chmod(0o755)
        self.path = self.folder / "lock"
        self._lock = self.path.open("w")
        self.path.chmod(0o644)
        fcntl.flock(self._lock, fcntl.LOCK_EX)
        #: A command that ends with 0 when the gate opens.
        self.words = ["flock", "-s", str(self.path), "true"]
        #: The same as a task's command line, or as a part of a shell script. It contains no quotes.
        self.wait = " ".join(self.words)
        #: Exists while the gate is closed.
        self.closed = self.folder / "closed"
        self.closed.touch()
        #: Shell for a container, which has `folder` mounted and no `flock`. A shell also runs its traps during this wait.
        self.poll = f"while [ -e {self.closed} ]; do sleep 0.05; done"

    def waiting(self) -> list[int]:
        """The ids of the processes that wait at this gate by `words` or `wait`."""
        command = "".join(f"{word}\0" for word in self.words[1:]).encode()
        return [int(process.name) for process in Path("/proc").glob("[0-9]*") if _arguments(process) == command]

    def open(self) -> None:
        self.closed.unlink(missing_ok=True)
        fcntl.flock(self._lock, fcntl.LOCK_UN)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.open()
        self._lock.close()
        shutil.rmtree(self.folder)


def _arguments(process: Path) -> bytes:
    """A process's command line without its program; empty if the process has ended."""
    try:
        return (process / "cmdline").read_bytes().partition(b"\0")[2]
    except OSError:
        return b""


@pytest.fixture
def gate():
    with Gate() as gate:
        yield gate


@pytest.fixture
def second_gate():
    """For a test that holds tasks at two points."""
    with Gate() as gate:
        yield gate
