"""One job of an executor: submits its calls as an array, follows the tasks, and completes their futures."""

from __future__ import annotations

import pickle
import re
import secrets
import sys
import time
from concurrent.futures import CancelledError
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from . import _output
from ._call import Call, TaskError
from ._command import Command, LoteError
from ._files import PREFIX, RAISED_EXIT_CODE, CallFiles, Manifest, Outcome, StoredCall
from ._link import Link
from ._messages import JOB_NOT_FOUND
from ._options import JobOptions
from ._pickles import load_exception, part_of, script_spares
from ._ranges import format_ranges, parse_ranges

if TYPE_CHECKING:
    from ._driver import Driver

#: `lote job tasks` lists no more.
TASKS_MAX = 10_000
#: Each link has a process and a connection of the user's quota.
_LINKS_MAX = 64
_NAME_MAX = 40
_EXPLAIN_AFTER_S = 5

#: A task's number, and the number of one of its attempts.
_Attempt = tuple[int, int]


class Job:
    """The executor's thread advances the job. The threads of its links settle calls too, and use the public members."""

    def __init__(self, command: Command, options: JobOptions, name: str | None, driver: Driver, calls: list[Call]):
        self.command = command
        self.options = options
        self.driver = driver
        self._name = name or "+".join(dict.fromkeys(call.name for call in calls))[:_NAME_MAX]
        stem = re.sub(r"[^\w-]", "-", self._name, flags=re.ASCII).strip("-")[:_NAME_MAX]
        self.id = f"{stem or 'call'}-{secrets.token_hex(4)}"
        self.files = CallFiles(command.folder / f"{PREFIX}{self.id}")

        #: The calls whose tasks have not ended.
        self.open = dict(enumerate(calls, 1))
        #: The tasks whose calls were ever sent to a warm task.
        self.sent: set[int] = set()
        #: The tasks that no warm task may run, because one has their call or it needs a process of its own.
        self.reserved = {number for number, call in self.open.items() if call.runs_alone}
        #: The reserved tasks that the cluster has offered.
        self.refused = set(self.reserved)
        self.links: dict[_Attempt, Link] = {}
        #: How many tasks wait for room, and how many are on nodes.
        self.waiting = len(calls)
        self.attempt_count = 0
        #: Whether a warm task has borrowed a task, which shows that there was too little room for all.
        self.has_lent = False
        #: The job's share of the executor's `max_workers`, if it has that limit.
        self.width = min(driver.free_workers(), self.wanted_width()) if driver.max_workers else None
        #: Whether a further call of a warm task was long, which shows that a long first call was no set-up.
        self.has_long_calls = False
        self.is_cancelling = False
        self.changed_at = time.monotonic()

        self._reload_count = driver.reload_count
        self._stored: list[StoredCall] = []
        #: Keeps alive the script's spares, to which an outcome may refer.
        self._spare_definitions: set[object] = set()
        self._attempts: dict[_Attempt, str] = {}
        #: The links whose attempts have left their nodes, and whether their calls are settled.
        self._ended_links: dict[Link, bool] = {}
        self._cancelled: set[int] = set()
        self._has_snapshot = self._has_silent_machine = False

    def advance(self) -> bool:
        """Takes the next step, and returns whether another is needed."""
        try:
            if self._stored and (self.open or self.links):
                self._look_patiently()
            elif self.open:
                self._submit()
        except BaseException as error:  # noqa: BLE001, as no future may be left waiting
            # Even a submission that failed may have made the job.
            self._fail_and_cancel(error)

        if not self.open and not self.links:
            self.files.remove()
        return bool(self.open or self.links)

    def give_up(self, error: LoteError) -> None:
        """Fails the job's calls, and those that have no job yet."""
        for call in self.driver.take(self, None):
            call.fail(error)
        self._fail_and_cancel(error)

    def is_followed_by_links(self) -> bool:
        """Whether the end of each task on a node would end a connection."""
        return 0 < self.attempt_count <= sum(link.is_connected for link in self.links.values())

    def wanted_width(self) -> int:
        return min(len(self.open), self.options.parallel_max)

    def needs_new_task(self) -> bool:
        """Whether a call of this executor that has to run alone may be waiting for the room of a warm task."""
        has_refused_tasks = not self.refused.isdisjoint(list(self.open))
        return self.driver.has_calls_to_run_alone() or (has_refused_tasks and self.waiting > 0)

    def is_outdated(self) -> bool:
        """Whether its tasks may have imported a module that the program has reloaded since."""
        return self._reload_count != self.driver.reload_count

    def pickle_spares(self) -> bytes:
        spares, definitions = script_spares()
        self._spare_definitions.update(definitions)
        return spares

    def settle(self, call: Call, task: int, outcome: Outcome) -> None:
        """Completes a future with the outcome of its call in this task."""
        if not call.claim():
            return

        number, has_raised, content = outcome
        try:
            if content is None:
                content = self.files.read_outcome(number, has_raised)
                # A warm task's own result stays until the task ends, to keep a later attempt from repeating the call.
                if number != task:
                    self.files.remove_outcome(number, has_raised)
            pickled = _output.replay(content, self.id, task)
            if has_raised:
                call.fail(load_exception(pickled, self._place(call, task)))
            else:
                call.succeed(pickle.loads(pickled))
        except Exception as cause:  # noqa: BLE001, as loading a pickle can raise anything
            error = TaskError(f"{self._place(call, task)} left no result that can be loaded: {cause}")
            error.__cause__ = cause
            call.fail(error)

    def _place(self, call: Call, task: int) -> str:
        return f"`{call.name}` (task {task} of job {self.id})"

    def _all_calls(self) -> list[Call]:
        sent = [call for link in self.links.values() for call in list(link.unanswered.values())]
        return [*self.open.values(), *sent]

    def _is_wanted(self) -> bool:
        return any(call.is_wanted() for call in self._all_calls())

    def _fail_all(self, error: BaseException) -> None:
        self.is_cancelling = True
        for link in self.links.values():
            link.close()

        for call in self._all_calls():
            call.fail(error)
        self.open.clear()
        self.links.clear()

    def _fail_and_cancel(self, error: BaseException) -> None:
        self._fail_all(error)
        with suppress(LoteError, OSError):
            self.command.job("cancel", self.id)

    def _submit(self) -> None:
        self.files.create()
        stored = self.files.store_calls([call.pickles for call in self.open.values()])
        for call in self.open.values():
            call.pickles = ()

        spares = self.files.store_part(part_of(self.pickle_spares()))
        rules = self.options.keeps_tasks_warm, self.options.has_retries, self.options.limits_memory
        manifest = self.files.write_manifest(Manifest(self.files.key, stored, spares, *rules))

        options = [*self.options.words(self.id, self._name, self.width), f"--array=1-{len(self.open)}"]
        task = [sys.executable, "-u", "-m", "lote._task", self.files.folder.name, manifest, "{}"]
        with self.files.exposed():
            self.command.submit([*options, "--", *task], self._is_wanted)
        self._stored = stored
        self.changed_at = time.monotonic()
        self.driver.hasten(self)

    def _look_patiently(self) -> None:
        """Tasks outlive an outage of the cluster, so their futures do too."""
        try:
            self._look()
        except LoteError as error:
            if error.code == JOB_NOT_FOUND:
                self._fail_with_later_calls(TaskError(f"job {self.id} was deleted"), list(self.links.values()))
            elif self._is_wanted():
                self.command.warn(f"still waiting for job {self.id}: {error}")
            else:
                self.command.warn(
                    f"job {self.id} may still be running (run `lote cancel {self.id}` to stop it), "
                    f"but its state could not be checked: {error}"
                )
                self._fail_all(error)

    def _look(self) -> None:
        states = self.command.job("calls", self.id, "states")
        succeeded = parse_ranges(states["succeeded"])
        failed = parse_ranges(states["failed"])
        self._has_snapshot = states["hasSnapshot"]
        self.waiting = states["waiting"]

        self._follow_attempts({(found["task"], found["attempt"]): found["phase"] for found in states["attempts"]})
        for found in states["attempts"]:
            if link := self.links.get((found["task"], found["attempt"])):
                link.demand.update(found.get("demand"))

        interrupted = [link for link in self.links.values() if link.task not in succeeded]
        for attempt, link in list(self.links.items()):
            if attempt not in self._attempts and (link.task in succeeded or not states["hasEnded"]):
                self._end_link(link, link.task in succeeded)
        self._complete_tasks(succeeded, failed)

        if states["hasEnded"]:
            reason = f"job {self.id} was ended before this call finished; run `lote show {self.id}` to see why"
            self._fail_with_later_calls(TaskError(reason), interrupted)
            return

        self._drop_links()
        self._cancel_unwanted()
        self._widen()
        self._explain_delays(states["silentMachine"])

    def _fail_with_later_calls(self, error: TaskError, interrupted: list[Link]) -> None:
        """The calls that wait for a job's warm tasks have no job of their own that the user could cancel."""
        if not self.is_cancelling and any(link.has_run_later_calls for link in interrupted):
            for call in self.driver.take(self, None):
                call.fail(error)
        self._fail_all(error)

    def _follow_attempts(self, attempts: dict[_Attempt, str]) -> None:
        if attempts != self._attempts:
            self.changed_at = time.monotonic()
        self._attempts = attempts
        self.attempt_count = sum(phase != "prefetched" for phase in attempts.values())

        for (task, number), phase in attempts.items():
            if phase == "running" and task in self.open:
                self.open[task].start()

            is_new = phase in ("starting", "running") and (task, number) not in self.links
            if is_new and self.options.keeps_tasks_warm and self.driver.link_count() < _LINKS_MAX:
                # Some versions of Python start no thread while they exit.
                with suppress(RuntimeError):
                    self.links[task, number] = Link(self, task, number)

    def _end_link(self, link: Link, has_succeeded: bool) -> None:
        if self._ended_links.get(link):
            return

        link.close()
        # The task may have succeeded between two parts of the cluster's answer.
        is_certain = has_succeeded or not link.is_in_snapshot or link in self._ended_links
        self._ended_links[link] = False
        if is_certain:
            if link.is_in_snapshot and has_succeeded and (link.finished or link.unanswered):
                self._await_files()
            link.finish(has_journal=has_succeeded or not link.is_in_snapshot)
            self._ended_links[link] = True

    def _drop_links(self) -> None:
        """A journal is needed until all the tasks in it have ended."""
        for attempt, link in list(self.links.items()):
            if self._ended_links.get(link) and link.finished.isdisjoint(self.open):
                self.files.remove_journal(link.name)
                del self.links[attempt], self._ended_links[link]

    def _complete_tasks(self, succeeded: set[int], failed: set[int]) -> None:
        # A journal that has not been read yet may have the outcome of an ended task.
        if not all(self._ended_links.values()):
            return

        ended = sorted((succeeded | failed) & self.open.keys())
        wanted = [number for number in ended if self.open[number].is_wanted()]
        if wanted:
            self.changed_at = time.monotonic()
            self._await_files()
        has_failures = not failed.isdisjoint(wanted)
        failures = self.command.job("tasks", self.id, "--state=failed")["tasks"] if has_failures else []
        executions = {int(task["id"]): task["executionInfo"] for task in failures}

        for number in ended:
            call = self.open[number]
            if not call.is_wanted():
                call.fail(CancelledError())
            elif number in succeeded:
                self._complete_success(number)
            elif number in executions:
                self._complete_failure(number, executions[number])
            else:
                # The task has been reactivated since.
                continue

            del self.open[number]
            if number not in self.sent or call.runs_alone:
                self.files.remove_outcome(number, False)

    def _complete_success(self, number: int) -> None:
        call = self.open[number]
        if number in self.sent and not self.files.has_outcome(number, False):
            # The outcome was lost with a warm task's machine.
            call.pickles = self.files.fetch_call(self._stored[number - 1])
            call.runs_alone = True
            self.driver.put_back([call])
        else:
            self.settle(call, number, (number, False, None))

    def _complete_failure(self, number: int, execution: dict[str, Any]) -> None:
        call = self.open[number]
        place = self._place(call, number)
        failure = execution["failureInfo"]
        if failure["code"] != "FailureExitCode":
            call.fail(TaskError(f"{place} failed: {failure['message']} ({failure['code']})"))
        elif execution["exitCode"] == RAISED_EXIT_CODE and self.files.has_outcome(number, True):
            self.settle(call, number, (number, True, None))
        else:
            last_errors = self.command.last_errors(self.id, str(number))
            call.fail(TaskError(f"{place} failed with exit code {execution['exitCode']}\n{last_errors}".strip()))

    def _cancel_unwanted(self) -> None:
        unwanted = {number for number, call in self.open.items() if call.is_aborted or call.future.cancelled()}
        if tasks := unwanted - self._cancelled:
            if not self._is_wanted():
                # A link may have taken a call just before this stops it.
                self.is_cancelling = True
                self.is_cancelling = not self._is_wanted()
            self.command.job("cancel", self.id, *([] if self.is_cancelling else [format_ranges(tasks)]))
            self._cancelled = unwanted
            self.changed_at = time.monotonic()

        for link in self.links.values():
            if not self.is_cancelling and link not in self._ended_links and link.runs_only_unwanted_calls():
                link.close()
                # The task may have ended by now, or its start may not be reported yet.
                with suppress(LoteError):
                    if link.runs_only_unwanted_calls():
                        self.command.job("signal", self.id, "KILL", f"--task={link.task}")

    def _widen(self) -> None:
        """Takes over the workers that the executor's other jobs no longer need."""
        if self.width is None or self.is_cancelling:
            return

        width = min(self.width + self.driver.free_workers(), self.wanted_width())
        if width > self.width:
            # The job may have ended by now. Even a request that seems to fail may have had its effect.
            self.width = width
            with suppress(LoteError):
                self.command.job("set", self.id, f"--max-parallel={width}")

    def _explain_delays(self, silent_machine: str | None) -> None:
        if silent_machine and not self._has_silent_machine:
            self.command.warn(f"`{self._name}` is delayed: {silent_machine}")
        self._has_silent_machine = silent_machine is not None

        if "running" not in self._attempts.values() and time.monotonic() - self.changed_at > _EXPLAIN_AFTER_S:
            for waiting in self.command.job("show", self.id)["waiting"][:1]:
                self.command.warn(f"`{self._name}` is waiting ({waiting['forEver'] or waiting['because']})")

    def _await_files(self) -> None:
        """Returns when all files that ended tasks wrote in a snapshot are in the user's folder."""
        if not self._has_snapshot:
            return

        delivery = self.command.job("pull", self.id)
        tallies = [delivery[kind] for kind in ("conflicts", "from_home", "kept", "dropped")]
        # A notebook saves itself while its calls run, which is no news.
        remarks = set(delivery.get("remarks", ())) - {"changed_meanwhile"}
        if remarks or any(count for count, _ in tallies):
            self.command.warn(
                "the files in your folder may differ from what the calls would have produced in a shared folder; "
                f"run `lote show {self.id}` for details"
            )
