"""A call on its way from `submit` or `map` to its future."""

from __future__ import annotations

import threading
import time
from concurrent.futures import CancelledError, Future, InvalidStateError
from contextlib import suppress
from typing import Any

from ._command import LoteError
from ._pickles import Pickles

_starting = threading.Lock()


class TaskError(LoteError):
    """A task ended without a result or an exception: it exceeded a limit, crashed, or was cancelled by a command."""


class Call:
    """The work of one task, or of a warm task's turn. Its first outcome counts."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.future: Future[Any] = Future()
        self.made_at = time.monotonic()
        #: Empty once the call is in the files of its job.
        self.pickles: Pickles = ()
        #: Keeps alive the classes and functions to which the outcome may refer.
        self.definitions: list[object] = []
        #: Whether the call has to end even if it runs. A future that runs cannot be cancelled.
        self.is_aborted = False
        #: Whether the call needs a process of its own, because it has failed in a warm task.
        self.runs_alone = False
        self._has_started = False

    def is_wanted(self) -> bool:
        return not (self.is_aborted or self.future.done())

    def start(self) -> bool:
        """Returns whether the future still takes an outcome."""
        with _starting:
            if not self._has_started:
                self._has_started = True
                self.future.set_running_or_notify_cancel()
        return not self.future.done()

    def claim(self) -> bool:
        """Like `start`, but ends an aborted call."""
        if self.is_aborted:
            self.fail(CancelledError())
        return self.start()

    def succeed(self, result: object) -> None:
        with suppress(InvalidStateError):
            self.future.set_result(result)

    def fail(self, error: BaseException) -> None:
        if self.start():
            with suppress(InvalidStateError):
                self.future.set_exception(CancelledError() if self.is_aborted else error)
