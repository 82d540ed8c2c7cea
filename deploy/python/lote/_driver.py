"""The thread of an executor: gathers calls into jobs, and advances each job when it is due."""

from __future__ import annotations

import atexit
import math
import os
import sys
import threading
import time
import weakref
from collections.abc import Callable, Iterable
from concurrent.futures import CancelledError, Future
from dataclasses import dataclass, field
from typing import Any

from ._job import TASKS_MAX, Call, Job

_GATHER_S = 0.05
_PAUSE_MIN_S = 0.01
_PAUSE_MAX_S = 1.0
#: Each look starts a process, so many quiet jobs share this rate.
_LOOKS_PER_S = 10


@dataclass(eq=False)
class _Batch:
    """Calls that become one job at their first turn."""

    due: float
    calls: list[Call] = field(default_factory=list)
    job: Job | None = None


class Driver:
    """Its thread runs only while there are open calls. No future is completed under its lock."""

    def __init__(self, make_job: Callable[[list[Call]], Job]) -> None:
        self._make_job = make_job
        self._changed = threading.Condition()
        self._batches: list[_Batch] = []
        self._gathering: _Batch | None = None
        self._open: dict[Future[Any], tuple[Call, _Batch]] = {}
        self._thread: threading.Thread | None = None
        self._is_closed = False
        _drivers.add(self)

    def add(self, calls: list[Call], *, gathers: bool) -> None:
        """With `gathers`, the calls share their job with others that come soon."""
        with self._changed:
            if self._is_closed:
                raise RuntimeError("cannot schedule new futures after shutdown")
            if self._thread is None:
                thread = threading.Thread(target=self._run, name="lote.Executor", daemon=True)
                thread.start()
                self._thread = thread
            self._changed.notify_all()

            batch = self._gathering if gathers else None
            for call in calls:
                if call.future.done():
                    continue
                if batch is None or len(batch.calls) == TASKS_MAX:
                    batch = _Batch(time.monotonic() + (_GATHER_S if gathers else 0))
                    self._batches.append(batch)
                batch.calls.append(call)
                self._open[call.future] = (call, batch)
                call.future.add_done_callback(self._forget)
            if gathers:
                self._gathering = batch

    def close(self) -> list[Future[Any]]:
        """Refuses further calls, and returns the open ones."""
        with self._changed:
            self._is_closed = True
            return list(self._open)

    def abort(self, futures: Iterable[Future[Any]]) -> None:
        """Cancels calls, even those that run."""
        for future in futures:
            future.cancel()
            with self._changed:
                if future in self._open:
                    call, batch = self._open[future]
                    call.is_aborted = True
                    self._hasten(batch)

    def wait(self) -> None:
        """Returns when all tasks have ended and their files are removed. Ctrl-C ends the tasks."""
        try:
            self._join()
        except KeyboardInterrupt:
            self.abort(self.close())
            self._join()
            raise

    def _join(self) -> None:
        # A callback runs in the thread itself.
        if self._thread is not threading.current_thread():
            # Before Python 3.13, an interrupted `Thread.join` marks the thread as ended.
            with self._changed:
                self._changed.wait_for(lambda: self._thread is None)

    def _forget(self, future: Future[Any]) -> None:
        with self._changed:
            _, batch = self._open.pop(future)
            if future.cancelled():
                self._hasten(batch)

    def _hasten(self, batch: _Batch) -> None:
        batch.due = min(batch.due, time.monotonic() + _PAUSE_MIN_S)
        self._changed.notify_all()

    def _run(self) -> None:
        while batch := self._next_due():
            began = time.monotonic()
            job = batch.job = batch.job or self._job_of(batch)
            goes_on = job.advance()

            with self._changed:
                if goes_on:
                    batch.due = min(batch.due, self._next_look(job, began))
                else:
                    self._batches.remove(batch)

    def _job_of(self, batch: _Batch) -> Job:
        wanted = []
        for call in batch.calls:
            if call.is_wanted():
                wanted.append(call)
            else:
                call.fail(CancelledError())
        batch.calls.clear()
        return self._make_job(wanted)

    def _next_look(self, job: Job, began: float) -> float:
        """A job gets fewer looks the longer it is quiet, and the longer a look takes."""
        now = time.monotonic()
        pause = max(_PAUSE_MIN_S, now - began, (now - job.changed_at) / 5)
        return now + min(pause, max(_PAUSE_MAX_S, len(self._batches) / _LOOKS_PER_S))

    def _next_due(self) -> _Batch | None:
        with self._changed:
            while self._batches:
                batch = min(self._batches, key=lambda batch: batch.due)
                if batch.due <= time.monotonic():
                    batch.due = math.inf
                    if batch is self._gathering:
                        self._gathering = None
                    return batch
                self._changed.wait(batch.due - time.monotonic())

            self._thread = None
            self._changed.notify_all()
            return None


_drivers: weakref.WeakSet[Driver] = weakref.WeakSet()
# A forked process lacks the threads, and the calls are not its own.
os.register_at_fork(after_in_child=_drivers.clear)


@atexit.register
def _finish() -> None:
    """Like a process pool, an executor finishes its calls before Python exits, unless Ctrl-C ends the program."""
    drivers = list(_drivers)
    try:
        if not isinstance(getattr(sys, "last_value", None), KeyboardInterrupt):
            for driver in drivers:
                driver.wait()
    finally:
        for driver in drivers:
            driver.abort(driver.close())
        for driver in drivers:
            driver.wait()
