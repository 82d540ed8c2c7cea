"""Warns where a call would silently get another result than in a process pool."""

from __future__ import annotations

import dis
import functools
from collections.abc import Iterator
from types import CodeType

from . import _generators
from ._pickles import Pickled

_FINDS_GLOBALS_BY_NAME = frozenset({"globals", "eval", "exec"})


def of_call(name: str, pickled: Pickled) -> Iterator[str]:
    """Yields the warnings for one pickle of a call."""
    for imported in pickled.imported_functions:
        for variable in global_names(imported.__code__):
            if _generators.has_own_state(imported.__globals__.get(variable)):
                yield (
                    f"`{name}` uses the random generator `{imported.__module__}.{variable}`. Each task imports that "
                    f"module again, so with a fixed seed all tasks draw the same numbers. {_generators.SEED_REMEDY}"
                )

    for copied in pickled.copied_functions:
        for builtin in global_names(copied.__code__) & _FINDS_GLOBALS_BY_NAME:
            yield (
                f"`{copied.__name__}` uses `{builtin}()`, but a call receives only the global variables that its code "
                "refers to by name. Pass any other variables as arguments"
            )


@functools.lru_cache(maxsize=1024)
def global_names(code: CodeType) -> frozenset[str]:
    """The global variables and built-in functions that code reads. `co_names` also has attributes, as `model.eval`."""
    names = {step.argval for step in dis.get_instructions(code) if step.opname == "LOAD_GLOBAL"}
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            names |= global_names(constant)
    return frozenset(names)
