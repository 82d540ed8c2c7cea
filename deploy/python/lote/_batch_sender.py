"""Turns the calls of one run of a `joblib.Parallel` into tasks.

joblib hands over *orders*: a few calls each, with one future. The sender regroups their calls into batches, one for
each task, and completes an order when all its calls have results. joblib answers that with its next order.

One thread owns the state, and others reach it through a queue. joblib reads the user's input in a future's callback,
which may block, so it must not run in the executor's thread.
"""

from __future__ import annotations

import io
import queue
import sys
import threading
import time
from collections import deque
from collections.abc import Callable, Iterable
from concurrent.futures import CancelledError, Future
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import islice
from typing import Any

from ._batch_sizes import Timing, are_long, calls_per_task, sample_positions
from ._batch_task import Batch, Delayed, Outcome
from ._executor import Executor
from ._pickles import name_of

#: A pause of this length ends a burst of orders.
_BURST_PAUSE_S = 0.02
#: How often the sender looks at a sample that holds other calls back.
_LOOK_EVERY_S = 0.25
#: Only recent tasks count, because the calls of a long run may change.
_TIMINGS_MAX = 64
#: How much the arguments of further calls may add to those of a task's first call.
_EXTRA_BYTES_MAX = 4 * 1024 * 1024


@dataclass
class _Order:
    future: Future[list[Any]]
    size: int
    results: dict[int, Any] = field(default_factory=dict)


@dataclass
class _Call:
    delayed: Delayed
    order: _Order
    position: int

    @property
    def name(self) -> str:
        return name_of(self.delayed[0])


@dataclass
class _Task:
    calls: list[_Call]
    is_sample: bool
    running_since: float | None = None


class BatchSender:
    """A task that runs for `patience_s` counts as long. `long_functions` is shared with later runs, and updated."""

    def __init__(
        self, executor: Executor, nested_backend: tuple[Any, int | None], patience_s: float, long_functions: set[str]
    ) -> None:
        self._executor = executor
        self._nested_backend = nested_backend
        self._patience_s = patience_s
        self._long_functions = long_functions

        self._waiting: deque[_Call] = deque()
        self._tasks: dict[Future[Outcome], _Task] = {}
        self._timings: deque[Timing] = deque(maxlen=_TIMINGS_MAX)
        self._first_name: str | None = None
        self._largest_batch = 1
        #: How many calls joblib should put into an order, so that it reads far enough ahead to keep all tasks busy.
        self.order_size = 1

        self._events: queue.SimpleQueue[Callable[[], object]] = queue.SimpleQueue()
        self._is_stopped = False
        self._has_failed = False
        self._thread = threading.Thread(target=self._run, name="lote.joblib", daemon=True)
        self._thread.start()

    def submit(self, calls: list[Delayed], callback: Callable[[Future[list[Any]]], object]) -> Future[list[Any]]:
        order = _Order(Future(), len(calls))
        # The callback has to be in place before the sender's thread can complete the future.
        order.future.add_done_callback(callback)

        ordered = [_Call(delayed, order, position) for position, delayed in enumerate(calls)]
        self._events.put(lambda: self._waiting.extend(ordered))
        return order.future

    def stop(self) -> list[Future[Outcome]]:
        """Sends no more calls, and returns the futures of the open tasks."""
        self._is_stopped = True
        self._events.put(lambda: None)

        # A generator may be collected when Python has already frozen its other threads.
        if not sys.is_finalizing():
            self._thread.join()
        return list(self._tasks)

    def _run(self) -> None:
        while not self._is_stopped:
            try:
                self._handle_burst()
                self._send_waiting()
            except BaseException as error:  # noqa: BLE001, as joblib must not be left waiting
                self._fail([*self._waiting, *(call for task in self._tasks.values() for call in task.calls)], error)

    def _handle_burst(self) -> None:
        timeout = _LOOK_EVERY_S if self._waiting else None
        while not self._is_stopped:
            try:
                event = self._events.get(timeout=timeout)
            except queue.Empty:
                return
            event()
            timeout = _BURST_PAUSE_S

    def _can_send(self) -> bool:
        return bool(self._waiting) and not self._is_stopped and not self._has_failed

    def _send_waiting(self) -> None:
        if not self._can_send():
            return

        if self._first_name is None:
            self._first_name = self._waiting[0].name
            if self._first_name not in self._long_functions:
                self._send_sample()

        # The shortest calls end first, so a part of the sample cannot show that all calls are short.
        timings = [*self._timings, *self._overdue_timings()]
        if any(task.is_sample for task in self._tasks.values()) and not are_long(timings):
            return

        size = calls_per_task(timings)
        while self._can_send():
            count = _count_fitting(call.delayed for call in islice(self._waiting, size)) if size > 1 else 1
            self._send([self._waiting[position] for position in range(count)], is_sample=False)
            for _ in range(count):
                self._waiting.popleft()
            self._largest_batch = max(self._largest_batch, count)
        self.order_size = min(size, self._largest_batch)

    def _send_sample(self) -> None:
        positions = sample_positions(len(self._waiting))
        for position in positions:
            self._send([self._waiting[position]], is_sample=True)
        for position in reversed(positions):
            del self._waiting[position]

    def _overdue_timings(self) -> list[Timing]:
        """Notes which tasks have started, and returns the time so far of those that count as long."""
        now = time.monotonic()
        timings = []
        for future, task in self._tasks.items():
            if task.running_since is None and future.running():
                task.running_since = now
            if task.running_since is not None and now - task.running_since > self._patience_s:
                timings.append(Timing(1, now - task.running_since))
        return timings

    def _send(self, calls: list[_Call], *, is_sample: bool) -> None:
        future = self._executor.submit(Batch([call.delayed for call in calls], self._nested_backend, calls[0].name))
        self._tasks[future] = _Task(calls, is_sample)
        future.add_done_callback(lambda _: self._events.put(partial(self._receive, future)))

    def _receive(self, future: Future[Outcome]) -> None:
        calls = self._tasks.pop(future).calls
        error = CancelledError() if future.cancelled() else future.exception()
        if error is not None:
            self._fail(calls, error)
            return

        outcome = future.result()
        self._note_timing(Timing(len(outcome.results), outcome.seconds))
        self._waiting.extendleft(reversed(calls[len(outcome.results) :]))

        for call, result in zip(calls, outcome.results, strict=False):
            order = call.order
            order.results[call.position] = result
            if len(order.results) == order.size and not order.future.done():
                order.future.set_result([order.results[position] for position in range(order.size)])

    def _note_timing(self, timing: Timing) -> None:
        self._timings.append(timing)

        assert self._first_name is not None
        if are_long(self._timings):
            self._long_functions.add(self._first_name)
        else:
            self._long_functions.discard(self._first_name)

    def _fail(self, calls: Iterable[_Call], error: BaseException) -> None:
        """joblib ends the whole run at its first error."""
        self._has_failed = True
        for call in calls:
            if not call.order.future.done():
                call.order.future.set_exception(error)


class _ByteCounter(io.BytesIO):
    """A file that keeps only its length."""

    length = 0

    def write(self, content: Any, /) -> int:
        size = memoryview(content).nbytes
        self.length += size
        return size


def _count_fitting(calls: Iterable[Delayed]) -> int:
    """Returns how many of the calls are small enough for one task. What they share counts once."""
    # The executor explains a missing cloudpickle, so importing this module must not need it.
    from ._pickler import CallPickler

    counter = _ByteCounter()
    pickler = CallPickler(counter)
    first_length = None
    count = 0

    # A call that cannot be pickled ends the batch. It then travels alone, and the executor reports the reason.
    with suppress(Exception):
        for call in calls:
            pickler.dump(call)
            first_length = first_length or counter.length
            if counter.length - first_length > _EXTRA_BYTES_MAX:
                break
            count += 1
    return max(1, count)
