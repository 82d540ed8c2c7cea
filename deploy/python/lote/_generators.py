"""Generators of random numbers. A pickle copies a generator's state, so all calls would draw the same numbers."""

from __future__ import annotations

import hashlib
import importlib
import os
import pickle
import random
import sys
from collections.abc import Callable
from typing import Any

from ._command import LoteError

SEED_REMEDY = "Pass a different seed to each call, and create the generator inside the function"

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
    """Undoes the seeds that modules and earlier calls have set. Seeding without an argument takes much longer."""
    random.seed(int.from_bytes(os.urandom(16), "big"))
    if "numpy.random" in sys.modules:
        sys.modules["numpy.random"].seed(sys.modules["numpy"].frombuffer(os.urandom(16), "u4"))


def state_of(generator: object) -> bytes:
    return hashlib.sha256(pickle.dumps(generator)).digest()


def refuse_draws(
    name: str, repeated: list[tuple[str, object]], function: Callable[..., Any], /, *args: Any, **kwargs: Any
) -> Any:
    """Calls a function that has captured generators in the same state as an earlier call. It must not use them."""
    states = [state_of(generator) for _, generator in repeated]
    result = function(*args, **kwargs)

    for (label, generator), state in zip(repeated, states, strict=True):
        if state_of(generator) != state:
            raise LoteError(
                f"`{name}` captures the random generator {label}. Each call gets a copy of its state, so this call "
                f"drew the same numbers as another. {SEED_REMEDY}"
            )
    return result
