"""The executor's end of a warm task: a thread that sends it calls, and takes their outcomes.

It first sends the calls of its job's waiting tasks, which it *borrows* from the cluster so that they start nowhere else.
Then it sends later calls, which have no task yet. A call that was sent belongs to the link until it is answered, or
until the attempt has left its node, because it may be running even if the connection has broken.
"""

from __future__ import annotations

import itertools
import json
import math
import socket
import threading
import time
from collections import deque
from contextlib import suppress
from typing import TYPE_CHECKING

from ._call import Call
from ._channel import SET_UP_MAX_S, SPARES_WANTED, Channel
from ._command import LoteError
from ._demand import Demand
from ._files import RAISED_EXIT_CODE, Outcome
from ._ranges import format_ranges, parse_ranges

if TYPE_CHECKING:
    from ._job import Job

THREAD_NAME = "lote.Executor"
#: A task may take calls for this long, or for this multiple of its set-up, even if other jobs wait.
_TURN_MIN_S = 9
_TURN_SET_UPS = 10
#: A link waits no longer for the task's own call, because it holds one of the user's connections.
_OWN_CALL_MAX_S = _TURN_SET_UPS * SET_UP_MAX_S
#: A call of this length gains little from a warm task, and deserves its own log, limits and place in the queue.
_LONG_CALL_S = 60
#: An idle task waits for this long even if other jobs do.
_IDLE_S = 1
_SEND_TIMEOUT_S = 10
#: Other machines may have become free, so later calls wait no longer for a warm task.
_PATIENCE_MAX_S = 100
#: How long to wait for a node to return the tasks that it has fetched ahead.
_RECALL_S = 0.05
#: The work in one loan. The lower bound keeps the end of a job from taking many requests.
_LOAN_MIN_S, _LOAN_MAX_S = 0.05, 1
_CHUNK_S = 0.02
_CHUNK_CALLS_MAX = 1_000
#: A chunk that is this late has met a long call.
_LATE_S = 0.1
_STALLED_S = 1.0

_later_numbers = itertools.count(-1, -1)


class Link:
    def __init__(self, job: Job, task: int, attempt: int) -> None:
        self.task = task
        self.name = f"{task}-{attempt}"
        #: The calls that the task has been sent and has not answered, in their order.
        self.unanswered: dict[int, Call] = {}
        #: The borrowed tasks whose calls it has finished.
        self.finished: set[int] = set()
        self.is_in_snapshot = False
        self.is_connected = False
        self.has_run_later_calls = False
        #: How long later calls should wait for this task, instead of becoming a job.
        self.patience_s = 0.0
        self.demand = Demand()

        self._job = job
        self._attempt = attempt
        self._borrowed: deque[int] = deque()
        #: The ends of loans that the cluster does not know yet.
        self._unreported: dict[str, list[int]] = {"succeeded": [], "failed": [], "givenBack": []}
        #: Whether the cluster knows that the task's own call has succeeded.
        self._is_declared = False
        self._started_at = self._set_up_s = self._call_s = 0.0
        #: The longest time that the task has needed for one chunk of further calls.
        self._longest_chunk_s = 0.0
        #: When the task stops taking calls if another job waits, and when it does so in any case.
        self._yields_at = self._retires_at = 0.0
        self._chunk_size = 1

        stream, self._command_stream = socket.socketpair()
        self._channel = Channel(stream)
        self._thread = threading.Thread(target=self._run, name=THREAD_NAME, daemon=True)
        self.is_open = True
        self._thread.start()

    def close(self) -> None:
        self.is_open = False
        with suppress(OSError):
            self._channel.stream.shutdown(socket.SHUT_RDWR)
        self._job.driver.wake()
        self._thread.join()

    def runs_only_unwanted_calls(self) -> bool:
        calls = list(self.unanswered.values())
        return bool(calls) and not any(call.is_wanted() for call in calls)

    def finish(self, has_journal: bool) -> None:
        """Settles all calls, once the attempt has left its node. A repetition only repeats the report."""
        self.close()
        for outcome in self._job.files.read_journal(self.name) if has_journal else ():
            if outcome[0] in self.unanswered:
                self._take_outcome(outcome)
            if self.is_in_snapshot and (call := self._job.open.get(outcome[0])):
                self._job.settle(call, self.task, outcome)

        # The first call may have killed the task, but earlier calls may have used up its time or memory.
        for call in itertools.islice(self.unanswered.values(), 1):
            call.runs_alone = True
        self._release(list(self.unanswered))
        self._report()
        self._job.reserved -= self.finished

    def _run(self) -> None:
        job = self._job
        try:
            with suppress(OSError, LoteError), self._channel.stream:
                with self._command_stream as stream:
                    command = job.command.connect(job.id, self.task, self._attempt, stream)
                try:
                    self._greet()
                    self._serve()
                finally:
                    with suppress(LoteError):
                        self._give_back_loans()
                    command.kill()
                    command.wait()
        finally:
            self.is_open = self.is_connected = False
            job.driver.hasten(job)
            self.patience_s = 0
            job.driver.wake()

    def _greet(self) -> None:
        port = int(self._channel.read(len("65535\n")))
        self.is_connected = True
        self._channel.stream.settimeout(_OWN_CALL_MAX_S)
        self._channel.authenticate(self._job.files.key, port, is_task=False)

        self.is_in_snapshot, self._call_s, start_s = self._channel.receive()
        self._channel.stream.settimeout(_SEND_TIMEOUT_S)
        self._plan_turn(start_s)
        self._offer()

        if not self.is_in_snapshot and (call := self._job.open.get(self.task)):
            self._job.settle(call, self.task, (self.task, False, None))

    def _plan_turn(self, start_s: float) -> None:
        now = time.monotonic()
        self._started_at = now - start_s
        self._set_up_s = min(start_s, SET_UP_MAX_S)
        self._yields_at = now + max(_TURN_MIN_S, _TURN_SET_UPS * self._set_up_s)

        if self._call_s >= _LONG_CALL_S and self._job.has_long_calls:
            self._retires_at = 0
        elif self.is_in_snapshot:
            # A snapshot's results arrive only when its task ends.
            self._retires_at = self._yields_at
        else:
            self._retires_at = math.inf

    def _takes_later_calls(self) -> bool:
        return self._job.options.shares_warm_tasks and not self.is_in_snapshot and not self._job.is_outdated()

    def _offer(self) -> None:
        """A new job costs a task's start. It gains nothing if the last one has found too little room."""
        if self._takes_later_calls():
            patience_s = max(1, _TURN_SET_UPS * self._set_up_s) if self._job.has_lent else min(1, self._set_up_s)
            self.patience_s = min(patience_s, _PATIENCE_MAX_S)

    def _may_continue(self) -> bool:
        now = time.monotonic()
        if not self.is_open or self._job.is_cancelling or now >= self._retires_at:
            return False
        if not self.demand.fits_into_gap(self._longest_chunk_s or self._call_s):
            return False
        return now + self._call_s < self._yields_at or not self._delays_others()

    def _delays_others(self) -> bool:
        return self.demand.is_awaited() or self._job.needs_new_task()

    def _serve(self) -> None:
        job = self._job
        idle_since = time.monotonic()
        while self._may_continue():
            has_later_calls = self._takes_later_calls() and job.driver.has_calls()
            needs_request = job.waiting or any(self._unreported.values()) or (has_later_calls and not self._is_declared)
            if needs_request and not self._borrowed:
                self._borrow()
                if not self._may_continue():
                    return

            if calls := self._next_calls(has_later_calls):
                self._run_chunk(calls)
                idle_since = time.monotonic()
            elif not self._borrowed and not self._await_work(time.monotonic() - idle_since):
                return

    def _await_work(self, idle_s: float) -> bool:
        """Returns whether the task should stay."""
        job = self._job
        if idle_s >= _IDLE_S and (idle_s >= self._set_up_s or job.waiting or self._delays_others()):
            return False
        if not job.waiting:
            return self._takes_later_calls() and job.driver.await_calls(job, self, _IDLE_S)

        # A call that has to run alone needs this task's room.
        if not job.refused.isdisjoint(list(job.open)):
            return False
        time.sleep(_RECALL_S)
        return True

    def _next_calls(self, has_later_calls: bool) -> dict[int, Call]:
        """The task of a cancelled call stays borrowed, so that it cannot start before it is cancelled too."""
        if self._borrowed:
            numbers = [self._borrowed.popleft() for _ in range(min(self._chunk_size, len(self._borrowed)))]
            found = ((number, self._job.open.get(number)) for number in numbers)
            return {number: call for number, call in found if call and not call.is_aborted and call.start()}

        if has_later_calls and not self._job.waiting:
            taken = self._job.driver.take(self._job, self._chunk_size)
            return {next(_later_numbers): call for call in taken if call.claim()}
        return {}

    def _run_chunk(self, calls: dict[int, Call]) -> None:
        self.unanswered.update(calls)
        # The job may have found no wanted call a moment ago.
        if self._job.is_cancelling:
            self._release(list(calls))
            return

        if next(iter(calls)) > 0:
            self._job.sent.update(calls)
            self._job.reserved.update(calls)
            self._channel.send([(number, None) for number in calls])
        else:
            self.has_run_later_calls = True
            stored = self._job.files.store_calls([call.pickles for call in calls.values()])
            self._channel.send(list(zip(calls, stored, strict=True)))

        self._channel.stream.settimeout(_LATE_S + 3 * self._call_s * len(calls))
        answered = 0
        busy_s = 0.0
        while self.unanswered:
            outcomes, given_back, seconds, is_spent = self._receive_report()
            self._release(given_back)
            for outcome in outcomes:
                self._take_outcome(outcome)
            if given_back and self.unanswered:
                self._make_way()

            answered += len(outcomes)
            busy_s += seconds
            if is_spent:
                self._retires_at = 0

        self._channel.stream.settimeout(_SEND_TIMEOUT_S)
        self._longest_chunk_s = max(self._longest_chunk_s, busy_s)
        if answered:
            self._call_s = busy_s / answered
        if answered and self._call_s >= _LONG_CALL_S:
            self._job.has_long_calls = True
            self._retires_at = 0
        self._chunk_size = max(1, min(4 * len(calls), _CHUNK_CALLS_MAX, int(_CHUNK_S / self._call_s)))
        self._offer()

    def _receive_report(self) -> tuple[list[Outcome], list[int], float, bool]:
        while True:
            try:
                report = self._channel.receive()
            except TimeoutError:
                self._make_way()
                continue

            if report != SPARES_WANTED:
                return report  # type: ignore[no-any-return]
            self._channel.send(self._job.pickle_spares())

    def _make_way(self) -> None:
        """Keeps other calls from waiting for a long one."""
        # Without room for a new job, later calls lose nothing by waiting a little longer.
        is_brief = self._job.has_lent and self._channel.stream.gettimeout() not in (None, _STALLED_S)
        self._channel.stream.settimeout(_STALLED_S if is_brief else None)
        if not is_brief:
            self.patience_s = 0

        self._give_back_loans()
        self._job.driver.hasten(self._job)

    def _take_outcome(self, outcome: Outcome) -> None:
        number, has_raised, _ = outcome
        call = self.unanswered[number]
        if has_raised and self._job.options.has_retries:
            call.runs_alone = True
            self._release([number])
            return

        if number > 0:
            self.finished.add(number)
            self._unreported["failed" if has_raised else "succeeded"].append(number)
        del self.unanswered[number]
        if not self.is_in_snapshot:
            self._job.settle(call, self.task, outcome)

    def _release(self, numbers: list[int]) -> None:
        """Lets other tasks run calls that were sent."""
        later_calls = []
        for number in numbers:
            call = self.unanswered.pop(number)
            if number < 0:
                later_calls.append(call)
                continue

            if not call.runs_alone:
                self._job.reserved.discard(number)
            if call.is_wanted():
                self._unreported["givenBack"].append(number)
        self._job.driver.put_back(later_calls)

    def _give_back_loans(self) -> None:
        calls = ((number, self._job.open.get(number)) for number in self._borrowed)
        self._unreported["givenBack"] += [number for number, call in calls if call and call.is_wanted()]
        self._borrowed.clear()
        self._report()

    def _report(self) -> None:
        if any(self._unreported.values()):
            self._request_loans(0)

    def _borrow(self) -> None:
        fair_share = math.ceil(self._job.waiting / max(1, self._job.attempt_count))
        wanted = min(max(fair_share, _LOAN_MIN_S / self._call_s), _LOAN_MAX_S / self._call_s, self._job.waiting)
        borrowed = self._request_loans(math.ceil(wanted))

        refused = borrowed & self._job.reserved
        self._job.refused |= refused
        self._unreported["givenBack"] += refused
        self._borrowed.extend(sorted(borrowed - refused))
        if self._borrowed:
            self._job.has_lent = True
        self._offer()

    def _request_loans(self, wanted: int) -> set[int]:
        request = {
            "attempt": self._attempt,
            "exitCode": RAISED_EXIT_CODE,
            "awaitsFiles": self.is_in_snapshot,
            "wanted": wanted,
            "except": format_ranges(self._job.refused & self._job.reserved),
            **{kind: format_ranges(numbers) for kind, numbers in self._unreported.items()},
        }
        loans = self._job.command.job("calls", self._job.id, "borrow", str(self.task), json.dumps(request))
        for numbers in self._unreported.values():
            numbers.clear()

        self._is_declared = True
        self._job.waiting = loans["waiting"]
        self.demand.update(loans.get("demand"))
        if loans["timeLimitMs"]:
            # A call that meets the task's limit has to run again, so the task leaves it most of the time.
            limit_s = loans["timeLimitMs"] / 1000
            usable_s = max(limit_s / 10, min(limit_s / 2, _TURN_SET_UPS * self._set_up_s))
            self._retires_at = min(self._retires_at, self._started_at + usable_s)
        if not loans["mayContinue"]:
            self._retires_at = 0
        return parse_ranges(loans["borrowed"])
