"""Runs the `lote` command, which is this package's only way to a cluster."""

from __future__ import annotations

import json
import logging
import os
import shutil
import signal
import socket
import subprocess
import sys
import sysconfig
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import IO, Any

from ._messages import RESULTS_NEED_PULL, Messages, read_messages

#: After a crash, Python lists all compiled modules below its traceback.
_TAIL_BYTES = 16_000
#: Only a slow command, such as a large upload, is worth interrupting.
_CHECK_EVERY_S = 3


class LoteError(RuntimeError):
    """What `lote` said when it did not do what it was asked for."""

    #: The error's stable code, such as `JobNotFound`; None if `lote` reported none.
    code: str | None = None


def program() -> str:
    """The path of the program `lote` that came with this package, or else of the one on PATH."""
    ours = os.path.join(sysconfig.get_path("scripts"), "lote")
    found = ours if os.access(ours, os.X_OK) else shutil.which("lote")
    if found is None:
        raise LoteError(f"the `lote` program was not found at {ours} or on PATH")
    return found


class Command:
    """Keeps a folder and variables, so that all its runs find the same cluster."""

    def __init__(self, data_dir: str | os.PathLike[str] | None) -> None:
        self._program = os.path.abspath(program())
        self._data_dir = data_dir and os.path.abspath(data_dir)
        self._warned: set[str] = set()
        self.take_surroundings()

    def take_surroundings(self) -> None:
        """Adopts the program's current folder and variables."""
        self.folder = Path.cwd()
        self._variables = dict(os.environ)
        if self._data_dir:
            self._variables["LOTE_DATA_DIR"] = os.fspath(self._data_dir)

        # A snapshot takes the activated environment along. A notebook's kernel often runs in another one.
        if sys.prefix != sys.base_prefix:
            self._variables["VIRTUAL_ENV"] = sys.prefix
        elif Path(sys.prefix, "conda-meta").is_dir():
            self._variables.pop("VIRTUAL_ENV", None)
            self._variables["CONDA_PREFIX"] = sys.prefix

    def job(self, verb: str, *words: str) -> Any:
        """Returns the JSON answer of `lote job VERB`."""
        with tempfile.TemporaryFile() as output:
            self._run([verb, "--output=json", *words], output)
            output.seek(0)
            return json.load(output)

    def report_wait(self, jobs: list[str]) -> None:
        """Tells the cluster that the task in which this program runs waits for these jobs."""
        with tempfile.TemporaryFile() as output:
            self._run(["calls", "--output=json", jobs[0], "await", *jobs[1:]], output)

    def connect(self, job: str, task: int, attempt: int, stream: socket.socket) -> subprocess.Popen[bytes]:
        """Starts a command that writes the port of a task to `stream`, and then connects the two."""
        return self._start(["calls", job, "connect", str(task), str(attempt)], stream, stream, subprocess.DEVNULL)

    def submit(self, words: list[str], is_wanted: Callable[[], bool] = lambda: True) -> str:
        """Returns the output of `lote job submit`, and passes its notes on to the user."""
        with tempfile.TemporaryFile() as output:
            for note in self._run(["submit", "--output=json", *words], output, is_wanted).notes:
                # The executor follows the advice to fetch results itself.
                if note.code != RESULTS_NEED_PULL:
                    self.warn(note.text)
            output.seek(0)
            return output.read().decode(errors="replace")

    def last_errors(self, job: str, task: str) -> str:
        """Returns the end of a task's standard error."""
        with tempfile.TemporaryFile() as output:
            try:
                notes = self._run(["cat", job, task, "--stderr"], output).text
            except LoteError as error:
                return f"the task's output could not be read: {error}"
            output.seek(max(0, output.seek(0, os.SEEK_END) - _TAIL_BYTES))
            return output.read().decode(errors="replace").strip() or notes

    def warn(self, text: str) -> None:
        """Logs a text once. Details in brackets, such as sizes, do not make it a new text."""
        subject = text.partition(" (")[0]
        if subject not in self._warned:
            self._warned.add(subject)
            logging.getLogger("lote").warning("lote: %s", text)

    def _run(self, words: list[str], output: IO[bytes], is_wanted: Callable[[], bool] = lambda: True) -> Messages:
        """Returns the command's standard error, or raises it as an error."""
        exit_code, stderr = self._run_process(words, output, is_wanted)
        # Ctrl-C still reaches a new process until it has its own session. The command has not begun by then.
        if exit_code == -signal.SIGINT:
            exit_code, stderr = self._run_process(words, output, is_wanted)

        messages = read_messages(stderr)
        if exit_code:
            reason = messages.text.removeprefix("lote: ")
            error = LoteError(reason or f"`lote job {words[0]}` exited with code {exit_code}")
            error.code = messages.error_code
            raise error
        return messages

    def _run_process(self, words: list[str], output: IO[bytes], is_wanted: Callable[[], bool]) -> tuple[int, str]:
        """Returns the exit code and standard error. Interrupts the command when it is no longer wanted."""
        with self._start(words, subprocess.DEVNULL, output, subprocess.PIPE) as process:
            while True:
                try:
                    stderr = process.communicate(timeout=_CHECK_EVERY_S)[1].decode(errors="replace")
                    return process.returncode, stderr
                except subprocess.TimeoutExpired:
                    if not is_wanted():
                        process.terminate()

    def _start(self, words: list[str], stdin: Any, stdout: Any, stderr: int) -> subprocess.Popen[bytes]:
        return subprocess.Popen(
            [self._program, "job", *words],
            cwd=self.folder,
            env=self._variables,
            stdin=stdin,
            stdout=stdout,
            stderr=stderr,
            # Ctrl-C must not end the command that cancels the tasks.
            start_new_session=True,
        )
