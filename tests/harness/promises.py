"""Marks the assertions that must hold in every run. A test that fails by one of them gets no second try."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

import pytest

NOTHING_IS_LOST = "nothing that was acknowledged is lost"
NOTHING_RUNS_TWICE = "no work runs twice"
RIGHTS_ARE_KEPT = "no caller gets more than its rights allow"
INVARIANTS_HOLD = "the invariants of the cluster hold"


class BrokenPromise(AssertionError):
    """The product did something that no timing excuses."""


@contextmanager
def promise(what: str) -> Iterator[None]:
    """`with promise(NOTHING_IS_LOST): assert …`. Wait for the cluster before the block, and only check inside it.

    Every failure counts, because lost data shows as a client's error as often as by an assertion.
    """
    try:
        yield
    except BrokenPromise:
        raise
    except (Exception, pytest.fail.Exception) as error:
        raise BrokenPromise(f"{what}: {error}") from error
