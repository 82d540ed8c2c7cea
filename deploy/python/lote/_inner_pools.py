"""Process pools that a call starts. Only a forked process has the script's classes and functions."""

from __future__ import annotations

import multiprocessing
import pickle
from multiprocessing import context, process, reduction
from types import FunctionType
from typing import Any

_FRESH_START_METHODS = ("spawn", "forkserver")


def prepare() -> None:
    """Makes `fork` the default, and refuses to send the script's definitions to other kinds of processes."""
    # After `set_start_method`, the call could not choose a method itself.
    default: Any = context._default_context
    default._default_context = multiprocessing.get_context("fork")

    # A pool's process that cannot load its work dies, and the pool then waits for ever.
    pickler: Any = reduction.ForkingPickler
    pickler.reducer_override = _refuse_script_definition


def _refuse_script_definition(_pickler: object, value: object) -> Any:
    is_definition = isinstance(value, (type, FunctionType)) or hasattr(type(value), "cache_info")
    if is_definition and value.__module__ == "__main__" and _has_fresh_process():
        raise pickle.PicklingError(
            f"`{getattr(value, '__qualname__', value)}` is defined in your script, so it is not available in processes "
            'that a call starts with "spawn" or "forkserver". Use multiprocessing.get_context("fork"), or move the '
            "definition into a module"
        )
    return NotImplemented


def _has_fresh_process() -> bool:
    """Whether a child that is not forked is starting or running. A queue does not tell who will read it."""
    if getattr(context.get_spawning_popen(), "method", None) in _FRESH_START_METHODS:
        return True

    # `active_children` would reap processes for which another thread waits.
    children = list(vars(process)["_children"])
    return any(getattr(child._popen, "method", None) in _FRESH_START_METHODS for child in children)
