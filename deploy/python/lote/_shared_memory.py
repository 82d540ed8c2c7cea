"""Arrays that are backed by a file or by shared memory. A call gets a copy, so what it writes would be lost.

`numpy.memmap` is writable by default, also in programs that only read. So a call is refused only if it has written.
"""

from __future__ import annotations

import hashlib
import mmap
import sys
from dataclasses import dataclass
from typing import Any

from ._command import LoteError

#: This task's copies, each with its description and its digest on arrival.
_watched: list[tuple[Any, str, bytes]] = []


class PrivateMap(mmap.mmap):
    """A task's own view of an argument's file. Writing to it changes no file."""


def is_writable_array(value: Any) -> bool:
    """Whether writing to this value changes a file or shared memory."""
    array_type = getattr(sys.modules.get("numpy"), "ndarray", None)
    if array_type is None or not issubclass(type(value), array_type) or not value.flags.writeable:
        return False

    owner = _owning_array(value)
    memory = owner.base.obj if isinstance(owner.base, memoryview) else owner.base
    is_copy_on_write = getattr(owner, "mode", None) == "c" or isinstance(memory, PrivateMap)
    return isinstance(memory, mmap.mmap) and not is_copy_on_write


def reduce(array: Any) -> tuple[Any, ...]:
    file = getattr(_owning_array(array), "filename", None)
    description = f"the numpy.memmap of {file}" if file else "an array in shared memory"
    return _watch, (_Copy(array), description)


def refuse_writes(function_name: str) -> None:
    """Raises an error if this task has changed one of its copies."""
    for array, description, digest in _watched:
        if _digest(array) != digest:
            raise LoteError(
                f"`{function_name}` wrote to {description}, but a call has only a copy of it. "
                "Return the values, and store them in the calling program"
            )


def copy_count() -> int:
    return len(_watched)


def forget_copies() -> bool:
    """Returns whether the call had any."""
    had_copies = bool(_watched)
    _watched.clear()
    return had_copies


@dataclass
class _Copy:
    """Pickles an array in the ordinary way."""

    array: Any

    def __reduce__(self) -> Any:
        return self.array.__reduce_ex__(5)


def _watch(array: Any, description: str) -> Any:
    _watched.append((array, description, _digest(array)))
    return array


def _owning_array(array: Any) -> Any:
    """Follows a view to the array that holds the memory."""
    while hasattr(array.base, "base"):
        array = array.base
    return array


def _digest(array: Any) -> bytes:
    return hashlib.sha256(array.__array__().ravel("K").view("u1")).digest()
