"""Guards the rate of small tasks, by what one task costs. A commit may raise a value here, and gives the reason."""

from __future__ import annotations

import shutil

import pytest
from harness import task_costs
from harness.task_costs import FILES_MADE, KINDS, MESSAGES, PATH_CALLS, SYNCS, THREAD_KINDS, WAKE_UPS

pytestmark = [
    pytest.mark.once,
    pytest.mark.timeout(300),
    pytest.mark.skipif(not shutil.which("strace"), reason="no strace"),
]

COSTS = {
    "plain": {FILES_MADE: 4, PATH_CALLS: 11, SYNCS: 2, MESSAGES: 4, THREAD_KINDS: 13, WAKE_UPS: 57},
    "files": {FILES_MADE: 8, PATH_CALLS: 24, SYNCS: 5, MESSAGES: 8, THREAD_KINDS: 13, WAKE_UPS: 92},
    "observed": {FILES_MADE: 9, PATH_CALLS: 29, SYNCS: 5, MESSAGES: 9, THREAD_KINDS: 14, WAKE_UPS: 112},
}
#: Debian 12 needs 236. Most of them follow the task's search for its libraries and its locale.
OBSERVER_CALLS_MAX = 250
TRIES = 3


@pytest.fixture
def queue():
    with task_costs.counted_queue() as queue:
        yield queue


@pytest.mark.parametrize("kind", KINDS)
def test_a_task_touches_no_more_files(queue, kind):
    counts = queue.count_calls(kind)
    assert 0 < counts[FILES_MADE] <= COSTS[kind][FILES_MADE], counts
    assert 0 < counts[PATH_CALLS] <= COSTS[kind][PATH_CALLS], counts


def test_an_observer_makes_no_more_calls(queue):
    assert 0 < queue.count_observer_calls() <= OBSERVER_CALLS_MAX


@pytest.mark.parametrize("kind", KINDS)
def test_a_task_needs_no_more_hand_offs(queue, kind):
    """A busy machine raises these counts, so the best try counts."""
    tries = [queue.count_calls(kind) | queue.count_wake_ups(kind) for _ in range(TRIES)]
    best = {name: min(counts[name] for counts in tries) for name in COSTS[kind]}

    expected = COSTS[kind]
    assert 0 < best[SYNCS] <= expected[SYNCS], best
    assert 0 < best[MESSAGES] <= expected[MESSAGES], best
    assert 0 < best[THREAD_KINDS] <= expected[THREAD_KINDS] + 1, best
    assert 0 < best[WAKE_UPS] <= expected[WAKE_UPS] * 1.15, best
