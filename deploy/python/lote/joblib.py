"""Runs the calls of joblib, and so the searches of scikit-learn, on a cluster.

import lote.joblib

with lote.joblib.backend(cores=2, local_threads=True):
    search.fit(X, y)

The import also registers the name, for `joblib.parallel_config("lote", cores=2)`.
"""

from __future__ import annotations

import itertools
import logging
import os
import threading
import time
from collections.abc import Callable, Mapping
from concurrent.futures import CancelledError, Future, InvalidStateError, wait
from contextlib import AbstractContextManager, suppress
from functools import partial
from queue import SimpleQueue
from typing import Any, NoReturn

import joblib
from joblib.parallel import FallbackToBackend, ParallelBackendBase, ThreadingBackend, get_active_backend

from ._call import Call
from ._command import LoteError
from ._executor import DEFAULT_WIDTH, Executor
from ._pickles import LargePart, name_of

__all__ = ["backend"]

#: joblib keeps `2 * n_jobs` batches open. Together they should hold this much work, and fit in memory.
_READ_AHEAD_S = 2
_BATCH_CALLS_MAX = 1_000
_BATCH_BYTES_MAX = 4 * 1024 * 1024
#: OpenBLAS, MKL, BLIS and NumExpr also follow the first of these.
_THREAD_VARIABLES = ("OMP_NUM_THREADS", "NUMBA_NUM_THREADS")
#: What `Parallel` passes to every backend. The user's own keywords for a backend come with them.
_STANDARD_KEYWORDS = frozenset({"context", "max_nbytes", "mmap_mode", "require", "temp_folder", "verbose"})
_POOL_KEYWORDS = frozenset({"initializer", "initargs", "max_workers", "mp_context"})

_Callback = Callable[[Future[Any]], object]


def backend(n_jobs: int = -1, *, local_threads: bool = False, **options: Any) -> AbstractContextManager[object]:
    """Sends joblib's calls to the cluster during a `with` block. The options are those of `lote.Executor`.

    With `local_threads`, calls that prefer threads stay on this machine, such as the trees of a random forest.
    """
    _check_joblib_version()
    config: AbstractContextManager[object] = joblib.parallel_config(
        "lote", n_jobs=n_jobs, local_threads=local_threads, **options
    )
    return config


def _check_joblib_version() -> None:
    if not hasattr(joblib, "parallel_config"):
        raise LoteError(
            f"lote.joblib needs joblib 1.3 or later, but this is joblib {joblib.__version__}: "
            "run `pip install --upgrade joblib`"
        )


def _thread_limits(options: Mapping[str, Any]) -> dict[str, Any]:
    """Gives a call one thread for each core that it counts as. As in joblib, the program's own variables come first."""
    if options.get("exclusive"):
        return {}

    cores = options.get("cores") or options.get("slots") or 1
    return {name: os.environ.get(name) or cores for name in _THREAD_VARIABLES}


class _ClusterBackend(ParallelBackendBase):  # type: ignore[misc]  # joblib has no types.
    default_n_jobs = -1
    supports_retrieve_callback = True

    def effective_n_jobs(self, n_jobs: int | None) -> int:
        if n_jobs == 0:
            raise ValueError("n_jobs must not be 0")
        # Some estimators cut their work into this many calls, so it cannot be unlimited.
        return DEFAULT_WIDTH if n_jobs is None or n_jobs < 0 else n_jobs


class _BlockBackend(_ClusterBackend):
    """All `Parallel` objects of a block share this backend, and may be open at the same time. So each gets its own."""

    def __init__(self, nesting_level: int | None = None, local_threads: bool = False, **options: Any) -> None:
        _check_joblib_version()
        super().__init__(nesting_level=nesting_level)
        self._local_threads = local_threads

        # The later value of a variable counts.
        options["env"] = [_thread_limits(options), options.get("env")]
        self._options = options
        self._executor = Executor(**options)

    def configure(self, n_jobs: int, parallel: Any, prefer: str | None = None, **keywords: Any) -> int:
        active_backend, block_n_jobs = get_active_backend()
        if self._local_threads and prefer == "threads":
            # The block's number is meant for the cluster.
            if n_jobs == block_n_jobs:
                parallel.n_jobs = min(n_jobs, joblib.cpu_count())
            raise FallbackToBackend(ThreadingBackend(nesting_level=self.nesting_level))

        # A single `Parallel` in a block may ask for one job in order to stay here.
        if n_jobs == 1 and (block_n_jobs == 1 or active_backend is not self):
            self._warn(
                "with n_jobs=1, joblib runs the calls in this program and not on the cluster. "
                "Leave n_jobs out, or pass n_jobs=2 or more"
            )
        for keyword in sorted(keywords.keys() - _STANDARD_KEYWORDS - _POOL_KEYWORDS):
            self._warn(
                f"the keyword `{keyword}` of joblib.Parallel is ignored. Pass options for tasks to lote.joblib.backend"
            )

        # The block's warm tasks have not run this initializer, and its other calls must not see the effects.
        own_options = {keyword: keywords[keyword] for keyword in keywords.keys() & _POOL_KEYWORDS}
        executor = Executor(**self._options | own_options) if own_options else self._executor
        raise FallbackToBackend(LoteBackend(executor, self.nesting_level))

    def apply_async(self, func: Any, callback: _Callback) -> NoReturn:
        """Before joblib 1.5, every backend has to define this method."""
        raise AssertionError("internal error: `configure` should have switched `Parallel` to another backend")

    def _warn(self, text: str) -> None:
        self._executor._command.warn(text)


class LoteBackend(_ClusterBackend):
    """The backend of one `Parallel`. joblib prints the name of this class.

    Each of joblib's calls is a call of the executor. An automatic batch only tells joblib how far to read ahead.
    """

    def __init__(self, executor: Executor, nesting_level: int | None) -> None:
        super().__init__(nesting_level=nesting_level)
        self._executor = executor
        self._open: set[Future[Any]] = set()
        self._began = 0.0
        self._ended_count = 0
        #: The large parts of the last batch, and how much each call added to those of the batch before.
        self._last_parts: set[LargePart] = set()
        self._call_bytes = 1

    def configure(self, n_jobs: int, parallel: Any, **_keywords: object) -> int:
        self._parallel = parallel
        self._n_jobs = self.effective_n_jobs(n_jobs)
        return self._n_jobs

    def start_call(self) -> None:
        self._began = time.monotonic()
        self._ended_count = 0
        self._is_aborted = False

        # joblib reads the user's input in its callbacks, which may block. So they must not run in the executor.
        self._callbacks: SimpleQueue[Callable[[], object] | None] = SimpleQueue()
        threading.Thread(target=_run_callbacks, args=[self._callbacks], name="lote.joblib", daemon=True).start()

    def stop_call(self) -> None:
        self._callbacks.put(None)

    def compute_batch_size(self) -> int:
        # A timeout is meant for one call.
        if self._parallel.timeout is not None:
            return 1

        calls_ahead = _READ_AHEAD_S * self._ended_count / (time.monotonic() - self._began)
        return max(
            1, min(int(calls_ahead / (2 * self._n_jobs)), _BATCH_CALLS_MAX, _BATCH_BYTES_MAX // self._call_bytes)
        )

    def submit(self, func: Any, callback: _Callback) -> Future[Any]:
        is_automatic = self._parallel.batch_size == "auto"
        calls = self._pack_each(func.items) if is_automatic else [self._pack_together(func)]
        futures = [call.future for call in calls]

        batch: Future[Any] = Future()
        callbacks = self._callbacks
        batch.add_done_callback(lambda _: callbacks.put(partial(callback, batch)))
        ended_counts = itertools.count(1)

        def note_end(future: Future[Any]) -> None:
            self._open.discard(future)
            self._ended_count += 1
            error = CancelledError() if future.cancelled() else future.exception()
            with suppress(InvalidStateError):
                if error is not None:
                    batch.set_exception(error)
                elif next(ended_counts) == len(futures):
                    batch.set_result([each.result() for each in futures] if is_automatic else future.result())

        self._open.update(futures)
        for future in futures:
            future.add_done_callback(note_end)
        self._executor._driver.add(calls, gathers=True)
        if self._is_aborted:
            self._executor._driver.abort(futures)
        return batch

    #: The method's name before joblib 1.5.
    apply_async = submit

    def retrieve_result_callback(self, out: Future[Any]) -> Any:
        return out.result()

    def abort_everything(self, ensure_ready: bool = True) -> None:
        """Ends the calls of this `Parallel`, and leaves the others of the block alone."""
        self._is_aborted = True
        futures = list(self._open)
        self._executor._driver.abort(futures)
        wait(futures)

    def _pack_each(self, items: list[tuple[Any, tuple[Any, ...], dict[str, Any]]]) -> list[Call]:
        runner = partial(_run_nested, self.get_nested_backend())
        settings = self._executor._current_settings()
        calls = []
        for _, group in itertools.groupby(items, key=lambda item: id(item[0])):
            rows = list(group)
            packer = self._executor._packer(runner, rows[0][0])
            # Libraries pass the methods of estimators, whose generators are meant to be copied.
            packer.checks_object = False
            calls += [packer.pack(settings, (args, kwargs), [(args, kwargs)]) for _, args, kwargs in rows]

        parts = {part for call in calls for pickled in call.pickles for part in pickled if isinstance(part, LargePart)}
        self._call_bytes = 1 + sum(len(part.content) for part in parts - self._last_parts) // len(calls)
        self._last_parts = parts
        return calls

    def _pack_together(self, batch: Any) -> Call:
        packer = self._executor._packer(_run_batch, batch)
        packer.name = name_of(batch.items[0][0])
        packer.checks_object = False
        rows = [(args, kwargs) for _, args, kwargs in batch.items]
        return packer.pack(self._executor._current_settings(), None, rows)


def _run_callbacks(callbacks: SimpleQueue[Callable[[], object] | None]) -> None:
    for callback in iter(callbacks.get, None):
        try:
            callback()
        except Exception:
            logging.getLogger("lote").exception("lote: a callback of joblib has failed")


def _run_nested(backend: tuple[Any, int | None], function: Any, arguments: tuple[Any, Any]) -> object:
    """Runs a call with the backend and `n_jobs` for calls that use joblib themselves."""
    args, kwargs = arguments
    with joblib.parallel_config(backend[0], n_jobs=backend[1]):
        return function(*args, **kwargs)


def _run_batch(batch: Callable[[], object], _arguments: None) -> object:
    return batch()


joblib.register_parallel_backend("lote", _BlockBackend)
