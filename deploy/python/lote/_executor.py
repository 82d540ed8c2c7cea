"""`concurrent.futures` on a cluster."""

from __future__ import annotations

import concurrent.futures
import os
import threading
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future
from functools import partial
from itertools import islice
from types import TracebackType
from typing import Any, ParamSpec, TypeVar

from ._call import Call
from ._command import Command, LoteError
from ._driver import Driver
from ._job import Job
from ._options import JobOptions, Option
from ._packer import Packer, PackingHistory, Runner
from ._pickles import Pickled
from ._settings.gathering import Settings

P = ParamSpec("P")
T = TypeVar("T")

#: The number of workers that the executor reports to libraries if the user has set no limit.
DEFAULT_WIDTH = 64


class Executor(concurrent.futures.Executor):
    """Runs calls as tasks, in the current folder and Python environment. Short calls share a task's process.

    `max_workers` limits the tasks that run at once, and each task calls `initializer(*initargs)` before its first call.
    `mp_context` has no effect, because the cluster starts the processes.

    The other keywords are the options of `lote job submit`: `gpus=1`, `time_limit="2h"`, `preemptible=True`,
    `host=["n1", "n2"]`, `env={"SEED": 1}`, `with_="../data"`. Jobs have their function's name, unless `name` is given.
    """

    def __init__(
        self,
        max_workers: int | None = None,
        mp_context: object = None,
        initializer: Callable[..., object] | None = None,
        initargs: Iterable[object] = (),
        *,
        name: str | None = None,
        data_dir: str | os.PathLike[str] | None = None,
        **options: Option,
    ) -> None:
        if max_workers is not None and max_workers <= 0:
            raise ValueError("max_workers must be greater than 0")
        if initializer is not None and not callable(initializer):
            raise TypeError("initializer must be a callable")
        _check_cloudpickle()

        self._command = Command(data_dir)
        self._options = JobOptions(self._command, options)
        make_job = partial(Job, self._command, self._options, name)
        self._driver = Driver(make_job, max_workers)
        self._settings = Settings(initializer, tuple(initargs))
        #: Dask reads this to learn how many calls to keep open.
        self._max_workers = max_workers or DEFAULT_WIDTH
        self._history = PackingHistory(self._settings.initialized_definitions)
        self._last_packer: Packer | None = None
        self._has_begun = False
        self._beginning = threading.Lock()

    def submit(self, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Future[T]:
        """Pickles the call at once. The calls of 50 ms make one job, unless warm tasks take them."""
        settings = self._current_settings()

        packer = self._last_packer
        if packer is None or not packer.is_current_for(fn):
            packer = self._packer(_run_call, fn)
        call = packer.pack(settings, (args, kwargs), [(args, kwargs)])
        self._last_packer = packer if packer.is_reusable() else None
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

    def _packer(self, runner: Runner, function: object, *, is_shared: bool = False) -> Packer:
        return Packer(self._command, self._history, runner, function, is_shared=is_shared)

    def _chunks(self, function: Callable[..., object], rows: Iterator[tuple[Any, ...]], size: int) -> Iterator[Call]:
        settings = self._current_settings()
        packer = self._packer(_run_chunk, function, is_shared=True)
        while chunk := list(islice(rows, size)):
            call = packer.pack(settings, chunk, [(row, {}) for row in chunk])
            # The map's iterator ends at an error, so later results would never be read.
            if not call.pickles:
                rows = iter(())
            yield call

    def _current_settings(self) -> Pickled:
        if not self._has_begun:
            self._begin()

        settings = self._settings.current()
        self._driver.reload_count = self._settings.reload_count
        return settings

    def _begin(self) -> None:
        """A process pool starts its processes at its first call, so it sees the changes until then."""
        with self._beginning:
            if not self._has_begun:
                self._command.take_surroundings()
                self._options.take_variables()
                self._has_begun = True


def _check_cloudpickle() -> None:
    """Older versions silently drop the fields of dataclasses. Lote's full wheel declares no dependencies."""
    try:
        import cloudpickle
    except ImportError:
        raise LoteError("lote.Executor requires cloudpickle; run `pip install cloudpickle`") from None

    if int(cloudpickle.__version__.partition(".")[0]) < 3:
        raise LoteError(
            f"lote.Executor requires cloudpickle 3 or later, but this is cloudpickle {cloudpickle.__version__}; "
            "run `pip install --upgrade cloudpickle`"
        )


def _run_call(function: Callable[..., T], arguments: tuple[tuple[Any, ...], dict[str, Any]]) -> T:
    args, kwargs = arguments
    return function(*args, **kwargs)


def _run_chunk(function: Callable[..., T], chunk: list[tuple[Any, ...]]) -> list[T]:
    return [function(*row) for row in chunk]
