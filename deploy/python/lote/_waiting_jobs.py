"""Tells warm tasks whether another job waits for room, so that they do not delay it."""

from __future__ import annotations

import math
import threading
import time
from contextlib import suppress
from typing import Any

from ._command import Command, LoteError

_FRESH_S = 2
#: The answer takes longer the more jobs a cluster has. Asking may take this share of the time at most.
_ASKING_SHARE_MAX = 0.05


class WaitingJobs:
    """All links of an executor share one answer. Without a fresh one, they assume that a job waits."""

    def __init__(self, command: Command) -> None:
        self._command = command
        self._lock = threading.Lock()
        self._ids: set[str] | None = None
        self._answered_at = self._may_ask_at = -math.inf

    def has_other_than(self, job: str) -> bool:
        with self._lock:
            now = time.monotonic()
            if now - self._answered_at > _FRESH_S:
                self._ids = None
                if now >= self._may_ask_at:
                    self._ask()
            return self._ids is None or not self._ids <= {job}

    def _ask(self) -> None:
        began = time.monotonic()
        with suppress(LoteError):
            jobs = self._command.job("list", "--state=waiting,running")["jobs"]
            self._ids = {job["id"] for job in jobs if _waits_for_room(job)}

        self._answered_at = time.monotonic()
        self._may_ask_at = began + (self._answered_at - began) / _ASKING_SHARE_MAX


def _waits_for_room(job: dict[str, Any]) -> bool:
    """It may be room of another kind, or on other machines."""
    counts = job.get("taskCounts", {})
    is_at_its_limit = 0 < job.get("maxParallelTasks", -1) <= counts.get("running", 0)
    return job["state"] == "active" and bool(counts.get("active")) and not is_at_its_limit
