"""Warns where a call would silently get another result than in a process pool."""

from __future__ import annotations

import dis
import functools
import os
import sys
from collections.abc import Iterator, Mapping
from pathlib import Path
from types import CodeType

from . import _generators, _script
from ._pickles import Pickled, generators_in

_READS_COMMAND_LINE = frozenset({"argv", "parse_args", "parse_known_args"})
_FINDS_GLOBALS_BY_NAME = frozenset({"globals", "eval", "exec"})
_SEED_REMEDY = "Pass a different seed to each call, and create the generator inside the function"


def of_call(name: str, pickled: Pickled, function: object) -> Iterator[str]:
    """Yields the warnings for one pickle of a call. `function` is an object whose content counts as captured."""
    # A generator that is only an argument is copied by a process pool too, and usually differs for each call.
    if pickled.copied_generators:
        for generator in generators_in([function, pickled.definitions, pickled.copied_functions]):
            yield (
                f"`{name}` captures the random generator {_label(generator)}. Each call gets a copy of its state, "
                f"so all calls draw the same numbers. {_SEED_REMEDY}"
            )

    for imported in pickled.imported_functions:
        for variable in _global_names(imported.__code__):
            if _generators.has_own_state(imported.__globals__.get(variable)):
                yield (
                    f"`{name}` uses the random generator `{imported.__module__}.{variable}`. Each call imports that "
                    f"module again, so with a fixed seed all calls draw the same numbers. {_SEED_REMEDY}"
                )

    for copied in pickled.copied_functions:
        for builtin in _global_names(copied.__code__) & _FINDS_GLOBALS_BY_NAME:
            yield (
                f"`{copied.__name__}` uses `{builtin}()`, but a call receives only the global variables that its code "
                "refers to by name. Pass any other variables as arguments"
            )

    for used in (*pickled.copied_functions, *pickled.imported_functions):
        if sys.argv[1:] and _READS_COMMAND_LINE.intersection(used.__code__.co_names):
            yield (
                f"`{used.__name__}` seems to read the command line, but a call's `sys.argv` has no arguments. "
                "Parse the command line in the calling program, and pass the values to the function"
            )


def of_surroundings(folder: Path, variables: Mapping[str, str]) -> Iterator[str]:
    """Yields the warnings for what has changed since an executor took this folder and these variables."""
    changed = sorted({name for name, _ in variables.items() ^ dict(os.environ).items()})
    if changed:
        yield (
            f"calls do not see changes to {', '.join(changed)}, because an executor copies the environment when it "
            "is created. Set environment variables before you create the executor"
        )

    if Path.cwd() != folder:
        yield (
            f"calls run in {folder}, which was the working directory when the executor was created. "
            "To use another directory, change to it before you create the executor"
        )


def _label(generator: object) -> str:
    for name, value in list(_script.variables().items()):
        if value is generator:
            return f"`{name}`"
    return f"of type `{type(generator).__name__}`"


@functools.lru_cache(maxsize=1024)
def _global_names(code: CodeType) -> frozenset[str]:
    """The global variables and built-in functions that code reads. `co_names` also has attributes, as `model.eval`."""
    names = {step.argval for step in dis.get_instructions(code) if step.opname == "LOAD_GLOBAL"}
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            names |= _global_names(constant)
    return frozenset(names)
