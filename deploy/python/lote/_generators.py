"""Generators of random numbers. A pickle copies a generator's state, so all calls would draw the same numbers."""

from __future__ import annotations

import importlib
import random
import sys
from typing import Any

#: The modules whose functions, such as `seed`, are methods of one global generator.
_GLOBAL_MODULES = ("random", "numpy.random")
_TYPE_NAMES = {"numpy.random": ("Generator", "RandomState", "BitGenerator"), "torch": ("Generator",)}


def types() -> tuple[type, ...]:
    """Returns the types of generators in the libraries that have been imported."""
    found = [getattr(sys.modules.get(module), name, None) for module, names in _TYPE_NAMES.items() for name in names]
    return random.Random, *(kind for kind in found if isinstance(kind, type))


def global_one(module: str) -> Any:
    # NumPy's `seed` is a plain function, but `random` is a method in both modules.
    return importlib.import_module(module).random.__self__


def global_ones() -> dict[int, str]:
    """Maps the id of each global generator to its module."""
    return {id(global_one(module)): module for module in _GLOBAL_MODULES if module in sys.modules}


def has_own_state(value: object) -> bool:
    """Whether this is a generator that would repeat its numbers in each call."""
    kind = type(value)
    return issubclass(kind, types()) and kind is not random.SystemRandom and id(value) not in global_ones()


def reseed_global_ones() -> None:
    """Undoes the seeds that modules set when they are imported, which would be the same for each call."""
    for module in global_ones().values():
        global_one(module).seed()
