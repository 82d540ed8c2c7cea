"""Decides how many of joblib's calls share a task.

joblib's own batching does not suit a cluster: it sends the first `2 * n_jobs` calls one by one, and counts the time in
the queue as work. Here a sample of the calls runs first, and the tasks themselves measure how long their calls take.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass

#: So many calls get a task each before anything is known about their duration.
SAMPLE_SIZE = 8
#: The work that a task should get. It outweighs the start of Python, and is too short to leave machines idle.
_TASK_S = 2
#: joblib holds `2 * n_jobs` batches in memory.
_CALLS_MAX = 1_000


@dataclass(frozen=True)
class Timing:
    """How long some calls of one task took together."""

    calls: int
    seconds: float


def sample_positions(count: int) -> list[int]:
    """Spreads the sample over all waiting calls, because a search often begins with its cheapest candidates."""
    if count <= SAMPLE_SIZE:
        return list(range(count))
    return [step * (count - 1) // (SAMPLE_SIZE - 1) for step in range(SAMPLE_SIZE)]


def calls_per_task(timings: Collection[Timing]) -> int:
    calls = sum(timing.calls for timing in timings)
    seconds = sum(timing.seconds for timing in timings)
    if calls == 0:
        return 1
    if seconds * _CALLS_MAX <= _TASK_S * calls:
        return _CALLS_MAX
    return max(1, int(_TASK_S * calls / seconds))


def are_long(timings: Collection[Timing]) -> bool:
    """Returns whether the calls are known to need a task each."""
    return bool(timings) and calls_per_task(timings) == 1
