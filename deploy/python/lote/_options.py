"""Turns keywords into options of `lote job submit`. The command itself checks them, so no list is kept here."""

from __future__ import annotations

import math
import os
import secrets
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from datetime import timedelta
from pathlib import Path

from ._command import Command, LoteError

Value = str | int | os.PathLike[str] | timedelta
Option = Value | Sequence[Value] | Mapping[str, Value] | None

_HASH_SEED = "PYTHONHASHSEED"
#: These options act on whole tasks, so with one of them each call needs its own.
_FOR_EACH_TASK = ("hold", "max_failures", "no_requeue", "notify", "signal", "stderr", "stdout", "store")

_REFUSED = {
    "tasks are created by `submit` and `map`": "array each colsep header table null shell stdin",
    "an executor creates many jobs; use `name` to name them": "id resume",
    "calls run in your folder; use `with_` to send other folders too": "here cwd image file folder input",
    "results are returned through futures": "wait collect output dry_run help",
}


class JobOptions:
    """The options that all jobs of an executor share."""

    def __init__(self, command: Command, keywords: Mapping[str, Option]) -> None:
        keywords = dict(keywords)
        calls_per_task = keywords.pop("max_tasks_per_child", None)
        if calls_per_task not in (None, 1):
            raise ValueError("max_tasks_per_child must be 1, which gives each call a process of its own, or None")

        self.keeps_tasks_warm = calls_per_task is None and not any(map(keywords.get, _FOR_EACH_TASK))
        #: Whether a warm task may run the calls of later bursts. They would escape the limit of their own job.
        self.shares_warm_tasks = self.keeps_tasks_warm and not keywords.get("max_parallel")
        self.has_retries = str(keywords.get("retries") or 0) != "0"
        self.limits_memory = bool(keywords.get("memory"))

        self._env_file = keywords.get("env_file")
        self._variable_words: list[str] = []
        self._words = ["--here"]
        for keyword, value in keywords.items():
            for reason, refused in _REFUSED.items():
                if keyword in refused.split():
                    raise TypeError(f"lote.Executor does not accept `{keyword}`: {reason}")
            self._words += _words("--" + keyword.rstrip("_").replace("_", "-"), value)

        if _prefers_export_all(keywords):
            self._words.append("--prefer-export-all")
        # A personal queue exports by default.
        if keywords.get("export_all") is False and not keywords.get("no_export_all"):
            self._words.append("--no-export-all")
        self._check(command)
        #: The most tasks that one job may run at once.
        self.parallel_max = int(str(keywords.get("max_parallel") or sys.maxsize))

    def take_variables(self) -> None:
        """Adopts the program's current settings of Python."""
        path_words = ["--env=PYTHONPATH"] if "PYTHONPATH" in os.environ else []
        self._variable_words = path_words + _hash_seed_words(self._env_file)

    def words(self, job: str, name: str, width: int | None) -> list[str]:
        """`width` replaces `max_parallel`."""
        words = [f"--id={job}", f"--name={name}", *self._variable_words, *self._words]
        if width is None:
            return words
        return [*(word for word in words if not word.startswith("--max-parallel=")), f"--max-parallel={width}"]

    def _check(self, command: Command) -> None:
        """Lets the command parse the options."""
        try:
            command.submit([*self._words, "--help"])
        except LoteError as error:
            complaint = str(error).removeprefix("error: ").splitlines()[0]
            raise ValueError(f"lote.Executor accepts only valid options of `lote submit`: {complaint}") from None


def _hash_seed_words(env_file: Option) -> list[str]:
    """Makes all calls agree on the order of a set, as forked processes do. A later `--env` overrides the seed."""
    # The command reports a file that cannot be read.
    with suppress(OSError):
        if isinstance(env_file, str | os.PathLike) and _HASH_SEED.encode() in Path(env_file).read_bytes():
            return []
    return [f"--env={_HASH_SEED}={os.environ.get(_HASH_SEED) or secrets.randbits(32)}"]


def _prefers_export_all(keywords: Mapping[str, Option]) -> bool:
    """Whether calls get even the secret variables by default. Other users can read the logs of a shared job."""
    return keywords.get("export_all") is None and not keywords.get("no_export_all") and not keywords.get("share")


def _words(option: str, value: Option) -> list[str]:
    if value is None or value is False:
        return []
    if value is True:
        return [option]
    if isinstance(value, timedelta):
        return [f"{option}={math.ceil(value.total_seconds())}s"]
    if isinstance(value, Mapping):
        return [f"{option}={name}={item}" for name, item in value.items()]
    if isinstance(value, Sequence) and not isinstance(value, str):
        return [word for item in value for word in _words(option, item)]
    return [f"{option}={value}"]
