"""Generators of random numbers. A pickle copies a generator's state, so all calls would draw the same numbers."""

from __future__ import annotations

import functools
import hashlib
import importlib
import os
import pickle
import random
import sys
from collections.abc import Callable, Collection
from typing import Any

from ._command import LoteError

SEED_REMEDY = "Pass a different seed to each call, and create the generator inside the function"

#: The modules whose functions, such as `seed`, are methods of one global generator.
_GLOBAL_MODULES = ("random", "numpy.random")
_TYPE_NAMES = {"numpy.random": ("Generator", "RandomState", "BitGenerator"), "torch": ("Generator",)}
#: The methods that give a generator a state which does not depend on its earlier one.
_SEEDING_METHODS = ("seed", "manual_seed", "setstate", "set_state")

#: For each global generator, one in the same state, or None once a call has used it. While the two draw the same
#: numbers, the generator needs no new seed, which would take most of a short call's time.
_twins: dict[str, Any] = {}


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


def global_states() -> dict[str, bytes]:
    return {module: state_of(global_one(module)) for module in global_ones().values()}


def reseed_global_ones(kept: Collection[str] = ()) -> None:
    """Undoes the seeds that modules and earlier calls have set."""
    for module in _GLOBAL_MODULES:
        if module in kept or module not in sys.modules:
            continue

        generator = sys.modules[module]
        twin = _twins.get(module)
        if twin is not None and twin.random() == generator.random():
            continue

        # Seeding without an argument takes much longer.
        seed: Any = int.from_bytes(os.urandom(16), "big")
        if module == "numpy.random":
            seed = sys.modules["numpy"].frombuffer(os.urandom(16), "u4")
        generator.seed(seed)
        _twins[module] = None if module in _twins else type(global_one(module))(seed)


def state_of(generator: object) -> bytes:
    return hashlib.sha256(pickle.dumps(generator)).digest()


def reduce_watchable(generator: Any) -> Any:
    """Pickles a generator so that `_Watch` can replace the methods of its copy, which a type written in C forbids."""
    kind = type(generator)
    if hasattr(generator, "__dict__") or not any(hasattr(kind, method) for method in _SEEDING_METHODS):
        return NotImplemented

    _create, args, state = generator.__reduce__()
    if hasattr(generator, "_bit_generator"):
        args = (generator._bit_generator,)
    return _create_watchable, (kind, args), state


def _create_watchable(kind: type, args: tuple[object, ...]) -> object:
    return _subclass_of(kind)(*args)


@functools.cache
def _subclass_of(kind: type) -> type:
    return type(kind.__name__, (kind,), {})


def refuse_draws(
    name: str, repeated: list[tuple[str, object]], function: Callable[..., Any], /, *args: Any, **kwargs: Any
) -> Any:
    """Calls a function that has captured generators in the same state as an earlier call. It has to seed them first."""
    watches = [(label, _Watch(generator)) for label, generator in repeated]
    result = function(*args, **kwargs)

    for label, watch in watches:
        watch.end()
        if watch.has_drawn_from_captured_state():
            raise LoteError(
                f"`{name}` captures the random generator {label}. Each call gets a copy of its state, so this call "
                f"drew the same numbers as another. {SEED_REMEDY}"
            )
    return result


class _Watch:
    """Notes the state that a generator has when it is first seeded."""

    def __init__(self, generator: object) -> None:
        self._generator = generator
        self._captured_state = state_of(generator)
        self._state_before_seeding: bytes | None = None

        self._methods = [method for method in _SEEDING_METHODS if hasattr(generator, method)]
        for method in self._methods:
            setattr(generator, method, functools.partial(self._seed, getattr(generator, method)))

    def end(self) -> None:
        while self._methods:
            delattr(self._generator, self._methods.pop())

    def has_drawn_from_captured_state(self) -> bool:
        return self._captured_state not in (self._state_before_seeding, state_of(self._generator))

    def _seed(self, method: Callable[..., object], /, *args: object, **kwargs: object) -> object:
        self.end()
        self._state_before_seeding = self._state_before_seeding or state_of(self._generator)
        return method(*args, **kwargs)
