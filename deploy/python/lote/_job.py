"""One job of an executor: submits its calls as an array, follows the tasks, and completes their futures."""

from __future__ import annotations

import pickle
import re
import secrets
import sys
import time
from concurrent.futures import CancelledError, Future
from contextlib import suppress
from typing import Any

from ._command import Command, LoteError
from ._files import PREFIX, CallFiles
from ._messages import JOB_NOT_FOUND, NO_SNAPSHOT
from ._options import JobOptions
from ._pickles import Part, Pickled, load_exception, script_spares

#: `lote job tasks` lists no more.
TASKS_MAX = 10_000
#: A task exits with this code after it has written an exception. Python itself uses 1 and 2.
RAISED_EXIT_CODE = 3
#: Each cancelled task is a request, so one step takes only those that would start first.
_CANCELS_MAX = 200
_NAME_MAX = 40
_EXPLAIN_AFTER_S = 5
_ENDED_STATES = ("terminating", "completed", "deleting")


class TaskError(LoteError):
    """A task ended without a result or an exception: it exceeded a limit, crashed, or was cancelled by a command."""


class Call:
    """The work of one task. Only the executor's thread starts and completes it."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.future: Future[Any] = Future()
        #: The function and its arguments, until they are written.
        self.pickles: list[list[Part]] = []
        #: Keeps alive the classes and functions to which the outcome may refer.
        self._definitions: list[list[object]] = []
        #: Whether the task has to end even if it runs. A future that runs cannot be cancelled.
        self.is_aborted = False
        self._has_started = False

    def carry(self, function: Pickled, arguments: Pickled) -> None:
        self.pickles = [function.parts, arguments.parts]
        self._definitions = [function.definitions, arguments.definitions]

    def is_wanted(self) -> bool:
        return not (self.is_aborted or self.future.cancelled())

    def start(self) -> bool:
        """Returns whether the future still takes an outcome."""
        if not self._has_started:
            self._has_started = True
            self.future.set_running_or_notify_cancel()
        return not self.future.done()

    def fail(self, error: BaseException) -> None:
        if self.start():
            self.future.set_exception(CancelledError() if self.is_aborted else error)


class Job:
    def __init__(self, command: Command, options: JobOptions, calls: list[Call], name: str | None) -> None:
        self._command = command
        self._options = options
        self._name = name or "+".join(dict.fromkeys(call.name for call in calls))[:_NAME_MAX]
        stem = re.sub(r"[^\w-]", "-", self._name, flags=re.ASCII).strip("-")[:_NAME_MAX]
        self._id = f"{stem or 'call'}-{secrets.token_hex(4)}"
        self._files = CallFiles(command.folder / f"{PREFIX}{self._id}")

        #: The calls whose tasks have not ended, by task id.
        self._open = {str(number): call for number, call in enumerate(calls, 1)}
        self._cancelled: set[str] = set()
        #: Keeps alive the script's spares, to which an outcome may refer.
        self._spare_definitions: list[object] = []
        self._is_submitted = False
        self._counts: list[int] = []
        self.changed_at = time.monotonic()

    def advance(self) -> bool:
        """Takes the next step, and returns whether another is needed."""
        try:
            if self._is_submitted:
                self._look_patiently()
            elif self._open:
                self._submit()
        except BaseException as error:  # noqa: BLE001, as no future may be left waiting
            self._fail_all(error)
            # Even a submission that failed may have made the job.
            with suppress(LoteError, OSError):
                self._command.job("cancel", self._id)

        if not self._open:
            self._files.remove()
        return bool(self._open)

    def _is_wanted(self) -> bool:
        return any(call.is_wanted() for call in self._open.values())

    def _fail_all(self, error: BaseException) -> None:
        for call in self._open.values():
            call.fail(error)
        self._open.clear()

    def _submit(self) -> None:
        spares, self._spare_definitions = script_spares()
        manifest = self._files.create([[[spares], *call.pickles] for call in self._open.values()])
        for call in self._open.values():
            call.pickles = []

        options = [*self._options.words(self._id, self._name), f"--array=1-{len(self._open)}"]
        task = [sys.executable, "-u", "-m", "lote._task", self._files.folder.name, manifest, "{}"]
        with self._files.exposed():
            self._command.submit([*options, "--", *task], self._is_wanted)
        self._is_submitted = True
        self.changed_at = time.monotonic()

    def _look_patiently(self) -> None:
        """Tasks outlive an outage of the cluster, so their futures do too."""
        try:
            self._look()
        except LoteError as error:
            if error.code == JOB_NOT_FOUND:
                self._fail_all(TaskError(f"job {self._id} was deleted"))
            elif self._is_wanted():
                self._command.warn(f"still waiting for job {self._id}: {error}")
            else:
                self._command.warn(
                    f"job {self._id} may still be running (run `lote cancel {self._id}` to stop it), "
                    f"but its state could not be checked: {error}"
                )
                self._fail_all(error)

    def _look(self) -> None:
        # The job is read before its tasks, because it may end with its last task at any moment.
        job = self._command.job("show", self._id)
        has_ended = job["state"] in _ENDED_STATES
        if not has_ended:
            self._cancel_unwanted()

        counts = [job[state] for state in ("active", "running", "succeeded", "failed")]
        if has_ended or counts != self._counts:
            self._read_tasks(has_ended)
            self._counts = counts
            self.changed_at = time.monotonic()
        elif job["waiting"] and not job["running"] and time.monotonic() - self.changed_at > _EXPLAIN_AFTER_S:
            waiting = job["waiting"][0]
            self._command.warn(f"`{self._name}` is waiting ({waiting['forEver'] or waiting['because']})")

        if has_ended:
            self._fail_all(
                TaskError(f"job {self._id} was ended before this call finished; run `lote show {self._id}` to see why")
            )

    def _cancel_unwanted(self) -> None:
        tasks = [task for task, call in self._open.items() if not call.is_wanted() and task not in self._cancelled]
        if not tasks:
            return

        if self._is_wanted():
            tasks = tasks[:_CANCELS_MAX]
            self._command.job("cancel", self._id, *tasks)
        else:
            self._command.job("cancel", self._id)
        self._cancelled.update(tasks)
        self.changed_at = time.monotonic()

    def _read_tasks(self, has_ended: bool) -> None:
        tasks = [task for task in self._command.job("tasks", self._id)["tasks"] if task["id"] in self._open]
        for task in tasks:
            if task["state"] == "running":
                self._open[task["id"]].start()

        completed = [task for task in tasks if task["state"] == "completed"]
        if completed or has_ended:
            self._await_files()
        for task in sorted(completed, key=lambda task: task["stateTransitionTime"]):
            self._complete(task["id"], task["executionInfo"])
            del self._open[task["id"]]

    def _await_files(self) -> None:
        """Returns when all files that ended tasks wrote in a snapshot are in the user's folder."""
        try:
            delivery = self._command.job("pull", self._id)
        except LoteError as error:
            if error.code == NO_SNAPSHOT:
                return
            raise

        tallies = [delivery[kind] for kind in ("conflicts", "from_home", "kept", "dropped")]
        # A notebook saves itself while its calls run, which is no news.
        remarks = set(delivery.get("remarks", ())) - {"changed_meanwhile"}
        if remarks or any(count for count, _ in tallies):
            self._command.warn(
                "the files in your folder may differ from what the calls would have produced in a shared folder; "
                f"run `lote show {self._id}` for details"
            )

    def _complete(self, task: str, execution: dict[str, Any]) -> None:
        call = self._open[task]
        place = f"`{call.name}` (task {task} of job {self._id})"
        if not call.is_wanted() or not call.start():
            call.fail(CancelledError())
            return

        try:
            if execution["result"] == "success":
                call.future.set_result(pickle.loads(self._files.take_outcome(f"{task}.result")))
            else:
                call.fail(self._failure(task, execution, place))
        except Exception as cause:  # noqa: BLE001, as loading a pickle can raise anything
            error = TaskError(f"{place} left no result that can be loaded: {cause}")
            error.__cause__ = cause
            call.fail(error)

    def _failure(self, task: str, execution: dict[str, Any], place: str) -> BaseException:
        failure = execution["failureInfo"]
        if failure["code"] != "FailureExitCode":
            return TaskError(f"{place} failed: {failure['message']} ({failure['code']})")

        if execution["exitCode"] == RAISED_EXIT_CODE:
            with suppress(FileNotFoundError):
                return load_exception(self._files.take_outcome(f"{task}.error"), place)
        last_errors = self._command.last_errors(self._id, task)
        return TaskError(f"{place} failed with exit code {execution['exitCode']}\n{last_errors}".strip())
