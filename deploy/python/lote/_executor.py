"""`concurrent.futures` on a cluster."""

from __future__ import annotations

import concurrent.futures
import importlib.util
import inspect
import logging
import os
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future
from functools import cache, partial
from itertools import islice
from pickle import PicklingError
from types import TracebackType
from typing import Any, ParamSpec, TypeVar

from . import _differences
from ._command import Command, LoteError
from ._driver import Driver
from ._job import Call, Job
from ._options import JobOptions, Option
from ._pickles import Pickled, inputs_of, name_of, split

P = ParamSpec("P")
T = TypeVar("T")


class Executor(concurrent.futures.Executor):
    """Runs each call as a task, in the current folder and Python environment.

    The keywords are the options of `lote job submit`: `gpus=1`, `time_limit="2h"`, `preemptible=True`,
    `host=["n1", "n2"]`, `env={"SEED": 1}`, `with_="../data"`. Jobs have their function's name, unless `name` is given.
    """

    def __init__(
        self, *, name: str | None = None, data_dir: str | os.PathLike[str] | None = None, **options: Option
    ) -> None:
        if importlib.util.find_spec("cloudpickle") is None:
            raise LoteError("lote.Executor requires cloudpickle; run `pip install cloudpickle`")

        self._command = Command(data_dir)
        self._driver = Driver(partial(Job, self._command, JobOptions(self._command, options), name=name))
        #: The variables at the executor's creation, until its first call.
        self._variables: dict[str, str] | None = dict(os.environ)

    def submit(self, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Future[T]:
        """Pickles the call at once. The calls of 50 ms make one job."""
        self._check_surroundings()

        call = Call(name_of(fn))
        try:
            # One pickle keeps the objects that the function shares with its arguments identical.
            whole = split((fn, args, kwargs), call.name, inputs_of(fn, args, kwargs))
            call.carry(_split_function(call.name, _run_call, ()), whole)
            # Another callable object may hold a whole call with its arguments, as joblib's batches do.
            is_bound = isinstance(fn, partial) or inspect.isroutine(fn)
            self._warn(_differences.of_call(call.name, whole, fn if is_bound else None))
        except PicklingError as error:
            call.fail(error)

        self._driver.add([call], gathers=True)
        return call.future

    def map(
        self,
        fn: Callable[..., T],
        *iterables: Iterable[Any],
        timeout: float | None = None,
        chunksize: int = 1,
        buffersize: int | None = None,
    ) -> Iterator[T]:
        """Makes one job, with a task for every `chunksize` calls. `buffersize` limits the tasks submitted ahead."""
        if chunksize < 1 or (buffersize is not None and buffersize < 1):
            raise ValueError("chunksize and buffersize must be at least 1")
        deadline = None if timeout is None else time.monotonic() + timeout

        self._check_surroundings()

        calls = self._chunks(fn, zip(*iterables, strict=False), chunksize)
        first = list(islice(calls, buffersize))
        self._driver.add(first, gathers=False)
        return self._results(deque(call.future for call in first), calls, deadline)

    def _results(self, futures: deque[Future[list[T]]], later: Iterator[Call], deadline: float | None) -> Iterator[T]:
        try:
            while futures:
                results = futures[0].result(None if deadline is None else deadline - time.monotonic())
                futures.popleft()
                if call := next(later, None):
                    self._driver.add([call], gathers=True)
                    futures.append(call.future)
                yield from results
        except KeyboardInterrupt:
            self._driver.abort(futures)
            raise
        finally:
            for future in futures:
                future.cancel()

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        futures = self._driver.close()
        if cancel_futures:
            for future in futures:
                future.cancel()
        if wait:
            self._driver.wait()

    def terminate(self) -> None:
        """Shuts down and ends all tasks, even those that run. Their futures raise `CancelledError`."""
        self._driver.abort(self._driver.close())
        self._driver.wait()

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if error is None or isinstance(error, (Exception, SystemExit, GeneratorExit)):
            self.shutdown()
        else:
            # Ctrl-C, which asyncio turns into its `CancelledError`.
            self.terminate()

    def _chunks(self, function: Callable[..., object], rows: Iterator[tuple[Any, ...]], size: int) -> Iterator[Call]:
        name = name_of(function)

        # A closure can hold a whole data set, so it is pickled once.
        @cache
        def shared() -> Pickled:
            pickled = _split_function(name, partial(_run_chunk, function), inputs_of(function, (), {}))
            self._warn(_differences.of_call(name, pickled, function))
            return pickled

        while chunk := list(islice(rows, size)):
            call = Call(name)
            try:
                suspects = (suspect for row in chunk for suspect in inputs_of(None, row, {}))
                arguments = split(chunk, name, suspects, known=shared().definitions)
                call.carry(shared(), arguments)
                self._warn(_differences.of_call(name, arguments, None))
            except PicklingError as error:
                call.fail(error)
                # The map's iterator ends at this error, so later results would never be read.
                rows = iter(())
            yield call

    def _check_surroundings(self) -> None:
        """A process pool starts its processes at its first call, so it sees the changes until then."""
        variables = self._variables
        self._variables = None
        if variables is not None:
            self._warn(_differences.of_surroundings(self._command.folder, variables))

    def _warn(self, warnings: Iterable[str]) -> None:
        for warning in warnings:
            self._command.warn(warning)


def _split_function(name: str, function: Callable[[Any], object], suspects: Iterable[tuple[str, object]]) -> Pickled:
    """Pickles the function that a task applies to its other pickle, and the settings for it."""
    return split((name, logging.getLogger().level, function), name, suspects)


def _run_call(call: tuple[Callable[..., T], tuple[Any, ...], dict[str, Any]]) -> T:
    function, args, kwargs = call
    return function(*args, **kwargs)


def _run_chunk(function: Callable[..., T], chunk: list[tuple[Any, ...]]) -> list[T]:
    return [function(*row) for row in chunk]
