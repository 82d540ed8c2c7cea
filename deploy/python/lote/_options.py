"""Turns keywords into options of `lote job submit`. The command itself checks them, so no list is kept here."""

from __future__ import annotations

import math
import os
from collections.abc import Mapping, Sequence
from datetime import timedelta

from ._command import Command, LoteError

Value = str | int | os.PathLike[str] | timedelta
Option = Value | Sequence[Value] | Mapping[str, Value] | None

_REFUSED = {
    "`submit` and `map` make the tasks": "array each colsep header table null shell stdin",
    "an executor makes many jobs; `name` names them": "id resume",
    "calls run in your folder; `with_` takes other folders along": "here cwd image file folder input",
    "futures deliver the results": "wait collect output dry_run help",
    "the cluster decides how many calls run; `max_parallel` limits each job": "max_workers",
}


class JobOptions:
    """The options that all jobs of an executor share."""

    def __init__(self, command: Command, keywords: Mapping[str, Option]) -> None:
        self._words = ["--here", "--env=PYTHONPATH"] if "PYTHONPATH" in os.environ else ["--here"]
        for keyword, value in keywords.items():
            for reason, refused in _REFUSED.items():
                if keyword in refused.split():
                    raise TypeError(f"lote.Executor takes no `{keyword}`: {reason}")
            self._words += _words("--" + keyword.rstrip("_").replace("_", "-"), value)

        try:
            usage = command.submit([*self._words, "--help"])
        except LoteError as error:
            complaint = str(error).removeprefix("error: ").splitlines()[0]
            raise ValueError(f"lote.Executor takes the options of `lote job submit`: {complaint}") from None
        # Release 7732dae lacks the option, and shows the name only as a part of the job's id.
        self._takes_name = "--name " in usage

    def words(self, job: str, name: str) -> list[str]:
        naming = [f"--name={name}"] if self._takes_name else []
        return [f"--id={job}", *naming, *self._words]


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
