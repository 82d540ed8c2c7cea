"""Runs the calls of joblib, and so the searches of scikit-learn, on a cluster.

import lote.joblib

with lote.joblib.backend(cores=2):
    search.fit(X, y)

The import also registers the name, for `joblib.parallel_config("lote", cores=2)`.
"""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import Future
from contextlib import AbstractContextManager
from typing import Any

import joblib
from joblib.parallel import ParallelBackendBase

from ._executor import Executor
from ._options import Option
from ._pickles import name_of

__all__ = ["backend"]

#: The meaning of `n_jobs=-1`. Some estimators cut their work into this many calls, so it cannot be unlimited.
_ALL_JOBS = 64


def backend(n_jobs: int = -1, **options: Option) -> AbstractContextManager[object]:
    """Sends joblib's calls to the cluster during a `with` block. The options are those of `lote.Executor`."""
    config: AbstractContextManager[object] = joblib.parallel_config("lote", n_jobs=n_jobs, **options)
    return config


class _Backend(ParallelBackendBase):  # type: ignore[misc]  # joblib has no types.
    """All `Parallel` objects of a block share one backend, and may be open at the same time."""

    default_n_jobs = -1
    supports_retrieve_callback = True

    def __init__(self, nesting_level: int | None = None, **options: Any) -> None:
        super().__init__(nesting_level=nesting_level)
        self._options = options
        self._executor = Executor(**options)

    def effective_n_jobs(self, n_jobs: int | None) -> int:
        if n_jobs == 0:
            raise ValueError("n_jobs must not be 0")
        return _ALL_JOBS if n_jobs is None or n_jobs < 0 else n_jobs

    def submit(self, func: Any, callback: Callable[[Future[Any]], object] | None = None) -> Future[Any]:
        # joblib wraps the user's calls in a batch, which has no name.
        func.__name__ = name_of(func.items[0][0])
        future = self._executor.submit(func)
        if callback is not None:
            future.add_done_callback(callback)
        return future

    #: The method's name before joblib 1.5.
    apply_async = submit

    def retrieve_result_callback(self, out: Future[Any]) -> Any:
        return out.result()

    def abort_everything(self, ensure_ready: bool = True) -> None:
        self._executor.terminate()
        self._executor = Executor(**self._options)


joblib.register_parallel_backend("lote", _Backend)
