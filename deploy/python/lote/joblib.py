"""Runs the calls of joblib, and so the searches of scikit-learn, on a cluster.

import lote.joblib

with lote.joblib.backend(cores=2, local_threads=True):
    search.fit(X, y)

The import also registers the name, for `joblib.parallel_config("lote", cores=2)`.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from concurrent.futures import Future, wait
from contextlib import AbstractContextManager
from typing import Any, NoReturn

import joblib
from joblib.parallel import FallbackToBackend, ParallelBackendBase, ThreadingBackend, get_active_backend

from ._batch_sender import BatchSender
from ._command import LoteError
from ._executor import Executor
from ._options import Option
from ._pickles import name_of

__all__ = ["backend"]

#: The meaning of `n_jobs=-1`. Some estimators cut their work into this many calls, so it cannot be unlimited.
_ALL_JOBS = 64
#: A call whose task has run for this time is long, even if Python and its imports were slow to start.
_PATIENCE_S = 10
#: The same for calls that prefer threads, which are usually short.
_THREADS_PATIENCE_S = 30
#: OpenBLAS, MKL, BLIS and NumExpr also follow the first of these.
_THREAD_VARIABLES = ("OMP_NUM_THREADS", "NUMBA_NUM_THREADS")
#: What `Parallel` passes to every backend. The user's own keywords for a backend come with them.
_STANDARD_KEYWORDS = frozenset({"context", "max_nbytes", "mmap_mode", "require", "temp_folder", "verbose"})

_Callback = Callable[[Future[Any]], object]


def backend(n_jobs: int = -1, *, local_threads: bool = False, **options: Option) -> AbstractContextManager[object]:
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
        return _ALL_JOBS if n_jobs is None or n_jobs < 0 else n_jobs


class _BlockBackend(_ClusterBackend):
    """All `Parallel` objects of a block share this backend, and may be open at the same time. So each gets its own."""

    def __init__(self, nesting_level: int | None = None, local_threads: bool = False, **options: Any) -> None:
        _check_joblib_version()
        super().__init__(nesting_level=nesting_level)
        self._local_threads = local_threads

        # The later value of a variable counts.
        options["env"] = [_thread_limits(options), options.get("env")]
        self.executor = Executor(**options)
        #: The functions whose calls have turned out to be long, so that their next run needs no sample.
        self.long_functions: set[str] = set()

    def configure(self, n_jobs: int, parallel: Any, prefer: str | None = None, **keywords: object) -> int:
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
        for keyword in sorted(keywords.keys() - _STANDARD_KEYWORDS):
            self._warn(
                f"the keyword `{keyword}` of joblib.Parallel is ignored. Pass options for tasks to "
                "lote.joblib.backend, and do any set-up in the called function"
            )

        raise FallbackToBackend(LoteBackend(self, _THREADS_PATIENCE_S if prefer == "threads" else _PATIENCE_S))

    def apply_async(self, func: Any, callback: _Callback) -> NoReturn:
        """Before joblib 1.5, every backend has to define this method."""
        raise AssertionError("internal error: `configure` should have switched `Parallel` to another backend")

    def _warn(self, text: str) -> None:
        self.executor._command.warn(text)


class LoteBackend(_ClusterBackend):
    """The backend of one `Parallel`. joblib prints the name of this class."""

    def __init__(self, block: _BlockBackend, patience_s: float) -> None:
        super().__init__(nesting_level=block.nesting_level)
        self._block = block
        self._patience_s = patience_s
        self._sender: BatchSender | None = None
        #: The open tasks that were submitted without the sender.
        self._direct_tasks: set[Future[Any]] = set()

    def configure(self, n_jobs: int, parallel: Any, **_keywords: object) -> int:
        self._parallel = parallel
        return self.effective_n_jobs(n_jobs)

    def start_call(self) -> None:
        # A timeout is meant for one call, which must not wait for a sample or for the rest of its batch.
        if self._parallel.batch_size == "auto" and self._parallel.timeout is None:
            self._sender = BatchSender(
                self._block.executor, self.get_nested_backend(), self._patience_s, self._block.long_functions
            )
        else:
            self._sender = None

    def stop_call(self) -> None:
        if self._sender is not None:
            self._sender.stop()

    def compute_batch_size(self) -> int:
        return 1 if self._sender is None else self._sender.order_size

    def submit(self, func: Any, callback: _Callback) -> Future[Any]:
        if self._sender is not None:
            return self._sender.submit(func.items, callback)

        # joblib wraps the user's calls in a batch, which has no name.
        func.__name__ = name_of(func.items[0][0])
        future = self._block.executor.submit(func)
        self._direct_tasks.add(future)
        future.add_done_callback(self._direct_tasks.discard)
        future.add_done_callback(callback)
        return future

    #: The method's name before joblib 1.5.
    apply_async = submit

    def retrieve_result_callback(self, out: Future[Any]) -> Any:
        return out.result()

    def abort_everything(self, ensure_ready: bool = True) -> None:
        """Ends the tasks of this `Parallel`, and leaves the others of the block alone."""
        tasks = list(self._direct_tasks) if self._sender is None else self._sender.stop()
        self._block.executor._driver.abort(tasks)
        wait(tasks)


joblib.register_parallel_backend("lote", _BlockBackend)
