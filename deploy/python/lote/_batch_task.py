"""What a task does with several of joblib's calls."""

from __future__ import annotations

import resource
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import joblib

#: A function, its arguments and its keywords, as `joblib.delayed` returns them.
Delayed = tuple[Callable[..., Any], tuple[Any, ...], dict[str, Any]]

# Users choose `time_limit` and `memory` for one call. So a task starts no further call after this time, or when its
# memory has grown by this much since its first call.
_TIME_MAX_S = 3
_GROWTH_MAX_KIB = 16 * 1024


@dataclass
class Outcome:
    #: The results of the first calls. The other calls have not been started.
    results: list[Any]
    seconds: float


@dataclass
class Batch:
    calls: list[Delayed]
    #: The backend and `n_jobs` for calls that use joblib themselves.
    nested_backend: tuple[Any, int | None]
    #: The executor names jobs and errors after this.
    __name__: str

    def __call__(self) -> Outcome:
        backend, n_jobs = self.nested_backend
        began = time.monotonic()
        results = []
        first_peak_kib = None

        with joblib.parallel_config(backend, n_jobs=n_jobs):
            for function, args, kwargs in self.calls:
                results.append(function(*args, **kwargs))

                peak_kib = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
                first_peak_kib = first_peak_kib or peak_kib
                if time.monotonic() - began > _TIME_MAX_S or peak_kib - first_peak_kib > _GROWTH_MAX_KIB:
                    break

        seconds = time.monotonic() - began
        is_cut_short = len(results) < len(self.calls)
        # A task that ran out of room counts as a slow one, so that later tasks get fewer calls.
        return Outcome(results, max(seconds, _TIME_MAX_S) if is_cut_short else seconds)
