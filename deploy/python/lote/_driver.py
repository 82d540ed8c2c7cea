"""The thread of an executor: turns bursts of calls into jobs unless warm tasks take them, and advances each job."""

from __future__ import annotations

import atexit
import math
import os
import sys
import threading
import time
import weakref
from collections import deque
from collections.abc import Callable, Iterable
from concurrent.futures import Future
from dataclasses import dataclass, field
from typing import Any

from ._call import Call
from ._command import LoteError
from ._job import TASKS_MAX, Job
from ._link import THREAD_NAME, Link
from ._messages import JOB_BLOCKED_BY_WAITER

_GATHER_S = 0.05
#: How long calls wait for the tasks of an earlier job that has not found room yet. They may soon be warm.
_BACKLOG_S = 10.0
_PAUSE_MIN_S = 0.01
_PAUSE_WITH_LINKS_S = 0.1
_PAUSE_MAX_S = 1.0
#: Each look starts a process, so many quiet jobs share this rate.
_LOOKS_PER_S = 10
#: A program inside a task reports this often which jobs it waits for, and names this many at most.
_WAIT_REPORT_S = 3
_REPORTED_JOBS_MAX = 1_000


@dataclass(eq=False)
class _Burst:
    """Calls without a task, which become one job. It is never empty."""

    gathered_at: float
    calls: deque[Call] = field(default_factory=deque)

    def due(self, patience_s: float) -> float:
        """When the calls become a job. That also ends those that were cancelled, so they do not wait."""
        first = self.calls[0]
        return max(self.gathered_at, first.made_at + patience_s if first.is_wanted() else 0)


class Driver:
    """Its thread runs only while there are open calls or warm tasks. No future is completed under its lock."""

    def __init__(self, make_job: Callable[[Driver, list[Call]], Job], max_workers: int | None) -> None:
        #: The most tasks that all jobs together may run at once.
        self.max_workers = max_workers
        #: How often the program has reloaded a module. The tasks of earlier jobs may have the old code.
        self.reload_count = 0

        self._make_job = make_job
        self._changed = threading.Condition()
        self._bursts: deque[_Burst] = deque()
        self._gathering: _Burst | None = None
        #: The calls without a task that need a process of their own.
        self._alone: list[Call] = []
        #: When each job needs its next step.
        self._due: dict[Job, float] = {}
        self._open: dict[Future[Any], Call] = {}
        self._has_cancellations = False
        self._thread: threading.Thread | None = None
        self._is_closed = False
        #: Whether the program waits for the end of all tasks, so that no warm task should wait for further calls.
        self._is_awaited = False
        _drivers.add(self)

    def add(self, calls: list[Call], *, gathers: bool) -> None:
        """With `gathers`, the calls share their job with others that come soon."""
        with self._changed:
            if self._is_closed:
                raise RuntimeError("cannot schedule new futures after shutdown")
            if self._thread is None:
                thread = threading.Thread(target=self._run, name=THREAD_NAME, daemon=True)
                thread.start()
                self._thread = thread

            burst = self._gathering if gathers else None
            for call in calls:
                if call.future.done():
                    continue
                if burst is None or len(burst.calls) in (0, TASKS_MAX):
                    burst = _Burst(time.monotonic() + (_GATHER_S if gathers else 0))
                    self._bursts.append(burst)
                    self._changed.notify_all()
                burst.calls.append(call)
                self._open[call.future] = call
                call.future.add_done_callback(self._forget)
            if gathers:
                self._gathering = burst

    def close(self) -> list[Future[Any]]:
        """Refuses further calls, and returns the open ones."""
        with self._changed:
            self._is_closed = True
            self._changed.notify_all()
            return list(self._open)

    def abort(self, futures: Iterable[Future[Any]]) -> None:
        """Cancels calls, even those that run."""
        for future in futures:
            future.cancel()
            with self._changed:
                if future in self._open:
                    self._open[future].is_aborted = True
                    self._note_cancellation()

    def wait(self) -> None:
        """Returns when all tasks have ended and their files are removed. Ctrl-C ends the tasks."""
        try:
            self._join()
        except KeyboardInterrupt:
            self.abort(self.close())
            self._join()
            raise

    def has_calls(self) -> bool:
        return bool(self._bursts)

    def has_calls_to_run_alone(self) -> bool:
        return bool(self._alone)

    def take(self, job: Job, count: int | None) -> list[Call]:
        """Returns up to `count` of the oldest calls without a task, and leaves other warm tasks their share."""
        with self._changed:
            taken: list[Call] = []
            while self._bursts and not job.is_outdated() and (count is None or not taken):
                calls = self._bursts[0].calls
                share = math.ceil(len(calls) / max(1, self.link_count()))
                taken += [calls.popleft() for _ in range(min(count, share) if count else len(calls))]
                if not calls:
                    self._bursts.popleft()
            return taken

    def put_back(self, calls: list[Call]) -> None:
        if not calls:
            return
        with self._changed:
            self._alone += [call for call in calls if call.runs_alone]
            if others := deque(call for call in calls if not call.runs_alone):
                self._bursts.appendleft(_Burst(time.monotonic(), others))
            self._changed.notify_all()

    def await_calls(self, job: Job, link: Link, timeout_s: float) -> bool:
        """Returns whether an idle warm task is still of use. It should rather make room for another job."""

        def has_work() -> bool:
            return bool(self._bursts or job.waiting)

        def should_end() -> bool:
            is_ending = self._is_closed or self._is_awaited or not link.is_open or job.is_outdated()
            return is_ending or self.has_calls_to_run_alone() or any(other.waiting for other in self._due)

        with self._changed:
            self._changed.wait_for(lambda: has_work() or should_end(), timeout_s)
            return has_work() or not should_end()

    def free_workers(self) -> int:
        """The part of `max_workers` that no job can use at present."""
        return (self.max_workers or 0) - sum(min(job.width or 0, len(job.open)) for job in self._due)

    def link_count(self) -> int:
        return sum(link.is_open for job in list(self._due) for link in list(job.links.values()))

    def wake(self) -> None:
        with self._changed:
            self._changed.notify_all()

    def hasten(self, job: Job) -> None:
        """The job's look precedes any new job. If it was cancelled, the calls that waited for its links fail too."""
        with self._changed:
            if job in self._due:
                self._due[job] = 0
                job.changed_at = time.monotonic()
            self._changed.notify_all()

    def _join(self) -> None:
        # A callback runs in one of the executor's own threads.
        if threading.current_thread().name != THREAD_NAME:
            # Before Python 3.13, an interrupted `Thread.join` marks the thread as ended.
            with self._changed:
                self._is_awaited = True
                self._changed.notify_all()
                self._changed.wait_for(lambda: self._thread is None)

    def _forget(self, future: Future[Any]) -> None:
        with self._changed:
            del self._open[future]
            if future.cancelled():
                self._note_cancellation()

    def _note_cancellation(self) -> None:
        if not self._has_cancellations:
            self._has_cancellations = True
            self._changed.notify_all()

    def _run(self) -> None:
        reports_wait_at = time.monotonic() + _WAIT_REPORT_S if "AZ_BATCH_TASK_ID" in os.environ else math.inf
        while (step := self._next_step()) is not None:
            job = (
                step if isinstance(step, Job) else self._make_job(self, [call for call in step if _is_still_due(call)])
            )
            with self._changed:
                self._due.setdefault(job, math.inf)

            began = time.monotonic()
            is_open = job.advance()

            with self._changed:
                if is_open:
                    self._due[job] = min(self._due[job], self._next_look(job, began))
                else:
                    del self._due[job]
                self._changed.notify_all()

            if time.monotonic() >= reports_wait_at:
                reports_wait_at = time.monotonic() + _WAIT_REPORT_S
                self._report_wait()

    def _report_wait(self) -> None:
        """Fails all calls if they need the resources that this program's task holds while it waits for them."""
        jobs = list(self._due)
        if not jobs:
            return

        try:
            jobs[0].command.report_wait([job.id for job in jobs[:_REPORTED_JOBS_MAX]])
        except (LoteError, OSError) as error:
            # The jobs' own looks report any other fault.
            if isinstance(error, LoteError) and error.code == JOB_BLOCKED_BY_WAITER:
                for job in jobs:
                    job.give_up(error)
                    self.hasten(job)

    def _next_look(self, job: Job, began: float) -> float:
        """A job gets fewer looks the longer it is quiet, and the longer a look takes."""
        now = time.monotonic()
        pause = _PAUSE_WITH_LINKS_S if job.is_followed_by_links() else _PAUSE_MIN_S
        pause = max(pause, now - began, (now - job.changed_at) / 5)
        return now + min(pause, max(_PAUSE_MAX_S, len(self._due) / _LOOKS_PER_S))

    def _patience_s(self) -> float:
        """A new job would gain nothing while warm tasks take the calls, or while earlier calls wait for room."""
        patience_s = [link.patience_s for job in self._due if not job.is_outdated() for link in job.links.values()]
        patience_s += [_BACKLOG_S for job in self._due if job.waiting and job.options.shares_warm_tasks]
        return max(patience_s, default=0)

    def _has_room(self) -> bool:
        """Whether `max_workers` allows another job, after the earlier ones have got all the workers that they want."""
        return self.max_workers is None or self.max_workers > sum(job.wanted_width() for job in self._due)

    def _take_unwanted(self) -> list[Call]:
        unwanted = []
        for calls in (self._alone, *(burst.calls for burst in self._bursts)):
            held = [(call, call.is_wanted()) for call in calls]
            calls.clear()
            calls.extend(call for call, is_wanted in held if is_wanted)
            unwanted += [call for call, is_wanted in held if not is_wanted]
        self._bursts = deque(burst for burst in self._bursts if burst.calls)
        return unwanted

    def _next_step(self) -> Job | list[Call] | None:
        """Waits until a job needs a step, or calls need a job."""
        with self._changed:
            while self._due or self._bursts or self._alone:
                now = time.monotonic()
                has_room = self._has_room()
                if self._has_cancellations:
                    self._has_cancellations = False
                    self._due = {job: min(due, now + _PAUSE_MIN_S) for job, due in self._due.items()}
                    if not has_room and (unwanted := self._take_unwanted()):
                        return unwanted
                if self._alone and has_room:
                    alone, self._alone = self._alone[:TASKS_MAX], self._alone[TASKS_MAX:]
                    return alone

                job = min(self._due, key=self._due.__getitem__, default=None)
                job_due = self._due[job] if job else math.inf
                patience_s = self._patience_s()
                dues = {burst: burst.due(patience_s) for burst in self._bursts if has_room}
                burst = min(dues, key=dues.__getitem__, default=None)
                burst_due = dues[burst] if burst else math.inf

                if burst and burst_due <= min(now, job_due):
                    self._bursts.remove(burst)
                    calls = list(burst.calls)
                    burst.calls.clear()
                    return calls
                if job and job_due <= now:
                    self._due[job] = math.inf
                    return job
                self._changed.wait(min(job_due, burst_due) - now)

            self._thread = None
            self._changed.notify_all()
            return None


def _is_still_due(call: Call) -> bool:
    """Ends a call that is no longer wanted."""
    if not call.is_wanted():
        call.claim()
    return call.is_wanted()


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
