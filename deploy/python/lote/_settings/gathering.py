"""Gathers the program's imports, the attributes that it assigns, and the settings of its libraries.

They travel as a list of *steps*, each with a pickle of its own, so that `set_up.py` can repeat only those that have
changed. The first part of a call's settings lists the steps, and the parts of their values follow.
"""

from __future__ import annotations

import inspect
import itertools
import operator
import pickle
import sys
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from functools import cached_property
from typing import Any

from .._pickles import Pickled, inputs_of, name_of, part_of, size_of, split
from . import libraries, source
from .set_up import Step, StepKind
from .source import ANY_ATTRIBUTE, Effect, Place
from .unsent import UnsentRecipe

#: A larger value is pickled again only when it is replaced, because a change within it costs too much to find.
_WATCHED_BYTES_MAX = 64 * 1024
_IMMUTABLE_TYPES = (bool, int, float, str, bytes, type(None))
#: A task has its own streams, and gets the other two apart.
_NOT_ASSIGNED = {Place("sys", (name,)) for name in ("stdin", "stdout", "stderr", "argv", "path")}
_UNKNOWN = object()


class Settings:
    """The settings of one executor. Any thread may ask for them."""

    def __init__(self, initializer: Callable[..., object] | None = None, initargs: tuple[object, ...] = ()) -> None:
        #: The classes and functions that each task gets with the initializer. Sending them again would reset them.
        self.initialized_definitions: list[object] = []
        #: How often the program has been found to have reloaded a module.
        self.reload_count = 0

        self._initializer = initializer
        self._initargs = initargs
        self._lock = threading.RLock()
        self._pickled: Pickled | None = None
        self._effects: list[Effect] = []
        self._assigning_effects: list[Effect] = []
        self._assignments: dict[Place, _Assignment] = {}
        #: The numbers of modules and of a notebook's cells for which the effects were found.
        self._extent = (0, 0)
        self._versions = _ModuleVersions([])

        # The program's helper threads and callbacks never see what it has set for its own thread.
        self._thread = threading.get_ident()
        self._states: dict[str, object] = {}
        self._states = self._read_states()
        source.texts()

    def current(self) -> Pickled:
        """Returns the same object as long as nothing has changed."""
        with self._lock:
            has_changed = self._follow_modules() | self._follow_assignments() | self._follow_states()
            if has_changed or self._pickled is None:
                self._pickled = _join(list(self._steps()))
            return self._pickled

    def _follow_modules(self) -> bool:
        is_reloaded = not self._versions.are_current()
        self.reload_count += is_reloaded

        extent = len(sys.modules), len(source.cells())
        if extent == self._extent and not is_reloaded:
            return False

        self._extent = extent
        self._effects = [effect for effect in source.effects() if effect.place not in _NOT_ASSIGNED]
        self._versions = _ModuleVersions({*source.own_modules(), *(effect.place.module for effect in self._effects)})
        self._assigning_effects = [effect for effect in self._effects if effect.place.path]
        return True

    def _follow_assignments(self) -> bool:
        if not self._assigning_effects:
            return False

        has_changed = False
        for effect in _each_place(self._assigning_effects):
            if effect.place not in self._assignments:
                self._assignments[effect.place] = _Assignment(effect)
            has_changed |= self._assignments[effect.place].follow()
        return has_changed

    def _follow_states(self) -> bool:
        earlier = self._states
        self._states = self._read_states()
        try:
            return self._states != earlier
        except ValueError:
            # An array among `rcParams` has been replaced.
            return True

    def _read_states(self) -> dict[str, object]:
        is_own_thread = threading.get_ident() == self._thread
        states: dict[str, object] = {"command line and path": (sys.argv[:], sys.path[:])}
        for name, (module, read, _, _, is_per_thread) in libraries.SETTINGS.items():
            if is_per_thread and not is_own_thread and name in self._states:
                states[name] = self._states[name]
            elif module in sys.modules:
                # Another thread may be importing the library, or a module of the program may have its name.
                try:
                    states[name] = read(sys.modules[module])
                except (AttributeError, TypeError):
                    continue
        return states

    def _steps(self) -> Iterator[tuple[Step, Pickled | None]]:
        yield Step(StepKind.COMMAND_LINE), _pickle(sys.argv)
        yield Step(StepKind.PATH), _pickle(list(map(str, sys.path)))

        for effect in _each_place(self._effects):
            module, path = effect.place
            if not path:
                yield Step(StepKind.IMPORT, module), None
            elif (assignment := self._assignments.get(effect.place)) and assignment.pickled:
                kind = StepKind.ITEMS if effect.changes_items else StepKind.ATTRIBUTE
                yield Step(kind, module, path), assignment.pickled

        for name, setting in libraries.SETTINGS.items():
            if name in self._states:
                with suppress(pickle.PicklingError):
                    value = setting.describe(sys.modules.get(setting.module), self._states[name])
                    yield Step(StepKind.LIBRARY, name), _pickle(value)

        if self._initializer is not None:
            yield Step(StepKind.INITIALIZER), self._pickled_initializer

    @cached_property
    def _pickled_initializer(self) -> Pickled:
        suspects = inputs_of(self._initializer, self._initargs, {})
        pickled = split((self._initializer, self._initargs), name_of(self._initializer), suspects, (), ())
        self.initialized_definitions += pickled.definitions
        return pickled


class _ModuleVersions:
    """Notices when one of these modules is replaced, or is reloaded, which gives it a new spec."""

    def __init__(self, names: Iterable[str]) -> None:
        self._names = list(names)
        self._modules = list(map(sys.modules.get, self._names))
        self._attributes = list(map(source.attributes_of, self._modules))
        self._specs = [attributes.get("__spec__") for attributes in self._attributes]

    def are_current(self) -> bool:
        specs = map(dict.get, self._attributes, itertools.repeat("__spec__"))
        return all(map(operator.is_, specs, self._specs)) and list(map(sys.modules.get, self._names)) == self._modules


class _Assignment:
    """A value of a module that the script assigns."""

    def __init__(self, effect: Effect) -> None:
        #: None if the task keeps its own value.
        self.pickled: Pickled | None = None
        self._effect = effect
        self._value: object = _UNKNOWN
        self._may_change = False

    def follow(self) -> bool:
        """Returns whether the pickle has changed."""
        try:
            value = self._effect.place.read()
        except Exception:  # noqa: BLE001, as a property can raise anything
            value = _UNKNOWN
        if value is self._value and not self._may_change:
            return False

        earlier = self.pickled
        self._value = value
        self._may_change = False
        self.pickled = None if value is _UNKNOWN else self._pickle(value)
        return (earlier and earlier.parts) != (self.pickled and self.pickled.parts)

    def _pickle(self, value: object) -> Pickled | None:
        place, changes_items, is_required = self._effect
        is_container = isinstance(value, (dict, list, set))
        # The items of other objects, such as a database's, are not in the program's memory.
        if changes_items and not is_container and not hasattr(type(value), "__array__"):
            return None

        try:
            pickled = _pickle(value)
        except pickle.PicklingError as error:
            if not is_required or not source.is_own(place.module):
                return None
            return _pickle(UnsentRecipe(str(place), f"it cannot be pickled ({error.__cause__})"))

        self._may_change = type(value) not in _IMMUTABLE_TYPES and size_of(pickled.parts) <= _WATCHED_BYTES_MAX
        return pickled


def _each_place(effects: list[Effect]) -> Iterator[Effect]:
    """Replaces an assignment to any attribute with one for each attribute that holds data."""
    for effect in effects:
        module, path = effect.place
        if path[-1:] != (ANY_ATTRIBUTE,):
            yield effect
            continue

        attributes: dict[str, Any] = {}
        with suppress(Exception):
            attributes = dict(vars(Place(module, path[:-1]).read()))
        for name, value in attributes.items():
            if not name.startswith("__") and not (callable(value) or inspect.ismodule(value)):
                yield Effect(Place(module, (*path[:-1], name)), is_required=False)


def _pickle(value: object) -> Pickled:
    return split(value, "the program's settings", (), (), ())


def _join(steps: list[tuple[Step, Pickled | None]]) -> Pickled:
    index = [(*step, len(pickled.parts) if pickled else 0) for step, pickled in steps]
    values = [pickled for _, pickled in steps if pickled]
    parts = (part_of(pickle.dumps(index)), *(part for pickled in values for part in pickled.parts))
    return Pickled(parts, [definition for pickled in values for definition in pickled.definitions], [], [], [])
