"""Runs commands in a pseudo-terminal."""

from __future__ import annotations

import contextlib
import fcntl
import os
import pty
import re
import select
import struct
import subprocess
import termios
import time

from lote_cluster import binary

PATIENCE_S = 60


def in_terminal(command: list[str], lines: int, columns: int) -> list[str]:
    """What a command prints to a terminal of that size."""
    ours, theirs = pty.openpty()
    fcntl.ioctl(theirs, termios.TIOCSWINSZ, struct.pack("HHHH", lines, columns, 0, 0))
    with open(ours, "rb", buffering=0) as printed:
        process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=theirs, stderr=subprocess.DEVNULL)
        os.close(theirs)
        text = b""
        # A terminal without programs is an error and not an end.
        with contextlib.suppress(OSError):
            while piece := printed.read(4096):
                text += piece
    assert process.wait(30) == 0, text
    return text.decode().splitlines()


class Terminal:
    """A terminal of this size with a command of `lote` in it."""

    def __init__(self, cluster, *words: str, folder=None, data_dir=None, size=(24, 80), program=None):
        self.ours, theirs = os.openpty()
        self.resize(*size)
        environment = {**os.environ, "TERM": "xterm"}
        if program is None:
            environment["LOTE_DATA_DIR"] = str(data_dir or cluster.data_dir)
        self.process = subprocess.Popen(
            [*(program or [binary()]), *words],
            stdin=theirs,
            stdout=theirs,
            stderr=theirs,
            env=environment,
            cwd=folder,
            start_new_session=True,
            preexec_fn=lambda: fcntl.ioctl(0, termios.TIOCSCTTY, 0),  # noqa: PLW1509
        )
        os.close(theirs)
        self.shown = ""

    def resize(self, rows: int, columns: int):
        fcntl.ioctl(self.ours, termios.TIOCSWINSZ, struct.pack("HHHH", rows, columns, 0, 0))

    def type(self, text: str):
        os.write(self.ours, text.encode())

    def is_ready(self):
        """Waits for the prompt; what is typed is shown, too, and is no prompt."""
        self.type("PS1='rea''dy: '\r")
        self.sees("ready: ")

    def sees(self, pattern: str) -> re.Match:
        """Waits until this is shown, and forgets what came before."""
        end = time.monotonic() + PATIENCE_S
        while not (found := re.search(pattern, self.shown)):
            assert time.monotonic() < end, f"{pattern!r} is not in {self.shown!r}"
            if select.select([self.ours], [], [], 0.2)[0]:
                try:
                    self.shown += os.read(self.ours, 65_536).decode(errors="replace")
                except OSError:
                    raise AssertionError(f"{pattern!r} is not in {self.shown!r}, which is all") from None
        self.shown = self.shown[found.end() :]
        return found

    def ends(self) -> int:
        """The exit code, with what is shown until then."""
        while self.process.poll() is None:
            if select.select([self.ours], [], [], 0.2)[0]:
                self.read()
        while self.read():
            pass
        return self.process.returncode

    def read(self) -> bytes:
        try:
            piece = os.read(self.ours, 65_536)
        except OSError:
            return b""
        self.shown += piece.decode(errors="replace")
        return piece

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.process.kill()
        self.process.wait()
        os.close(self.ours)
