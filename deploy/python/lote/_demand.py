"""What other jobs want of a warm task, as far as the cluster has told."""

from __future__ import annotations

import math
import time
from typing import Any

#: Without a newer answer, another job is assumed to wait.
_FRESH_S = 5


class Demand:
    def __init__(self) -> None:
        self._unawaited_until = -math.inf
        self._gap_ends_at = math.inf

    def update(self, answer: dict[str, Any] | None) -> None:
        """Takes a `DemandOnTask` of the cluster. A coordinator of version 19 sends none."""
        if answer is None:
            return

        now = time.monotonic()
        self._unawaited_until = -math.inf if answer["isAwaited"] else now + _FRESH_S

        # A task that never had a gap was not backfilled. It started in its turn, ahead of the other job.
        if answer["gapMs"] is None:
            self._gap_ends_at = math.inf
        elif answer["gapMs"] > 0 or self._gap_ends_at < math.inf:
            self._gap_ends_at = now + answer["gapMs"] / 1000

    def is_awaited(self) -> bool:
        return time.monotonic() >= self._unawaited_until

    def fits_into_gap(self, seconds: float) -> bool:
        """Whether work of this length would end before the job that the task has overtaken could start."""
        return time.monotonic() + seconds < self._gap_ends_at
