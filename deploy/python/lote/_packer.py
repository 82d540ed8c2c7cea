"""Turns calls into the pickles that `_caller.py` loads.

A call has the program's settings, a *lasting* pickle, and one or two that are loaded for each call. The lasting one has
the script's functions and classes with their global variables, which a warm task keeps as a process pool would.
"""

from __future__ import annotations

import inspect
import operator
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property, partial
from pickle import PicklingError
from types import BuiltinFunctionType, CodeType, FunctionType, ModuleType
from typing import Any

from . import _differences, _generators, _script
from ._call import Call
from ._command import Command
from ._pickles import (
    SHARED_BYTES_MIN,
    Pickled,
    Pickles,
    arguments_of,
    dumps_plain,
    generators_in,
    inputs_of,
    name_of,
    part_of,
    size_of,
    split,
    survey,
)

#: Applies a function to the arguments of a call, in the task.
Runner = Callable[[Any, Any], object]

#: An object of one of these types always has the same pickle, unless it is a function that travels by value.
_CONSTANT_TYPES = {bool, int, float, str, bytes, type(None), object, type, CodeType, ModuleType}
_CONSTANT_TYPES |= {FunctionType, BuiltinFunctionType}
_UNDEFINED = object()


#: The positional and keyword arguments of each use of the function within one call.
Rows = Sequence[tuple[Iterable[object], Mapping[str, object]]]


@dataclass
class PackingHistory:
    """What the packers of an executor know of its earlier calls."""

    #: The definitions that each task already has.
    known: list[object]
    #: The states of the random generators that calls have captured.
    generator_states: set[bytes] = field(default_factory=set)
    #: For each function whose calls have been large, the ids of its last call's arguments.
    large_arguments: dict[str, set[int]] = field(default_factory=dict)


class Packer:
    """Pickles calls of one function."""

    def __init__(
        self, command: Command, history: PackingHistory, runner: Runner, function: Any, *, is_shared: bool
    ) -> None:
        self.name = name_of(function)
        #: Whether a generator in the function's own object, such as that of a bound method, counts as captured.
        self.checks_object = True
        self._command = command
        self._history = history
        self._runner = runner
        self._function = function

        #: All that the shared pickles depend on; None if that could change unnoticed.
        self._constants: list[object] | None = None
        self._module_count = 0

        self._is_lasting = _has_no_state(function)
        # A closure can hold a whole data set, so a map pickles it once. For other calls, one pickle keeps the objects
        # that the function shares with its arguments identical.
        self._is_with_arguments = not self._is_lasting and not is_shared

    def is_reusable(self) -> bool:
        return self._constants is not None

    def is_current_for(self, function: object) -> bool:
        """Whether a new packer would make the same pickles. Making them takes most of the time of a `submit`."""
        if self._constants is None or function is not self._function or len(sys.modules) != self._module_count:
            return False
        inputs = self._inputs(self._shared_pickles[0])
        return len(inputs) == len(self._constants) and all(map(operator.is_, inputs, self._constants))

    def pack(self, settings: Pickled, arguments: object, rows: Rows) -> Call:
        """The call has already failed if it cannot be pickled. `rows` lists what is in `arguments`."""
        call = Call(self.name)
        try:
            if plain := self._plain_arguments(arguments):
                call.pickles = (settings.parts, *self._shared_parts, (part_of(plain),))
                call.definitions = settings.definitions + self._shared_definitions
            else:
                pickles = [settings, *self._split_call(arguments, rows)]
                call.pickles = tuple(pickled.parts for pickled in pickles)
                call.definitions = _definitions_in(pickles)
        except PicklingError as error:
            call.fail(error)
        return call

    def _plain_arguments(self, arguments: object) -> bytes | None:
        """Returns the call's own pickle if it needs none of the checks, which take most of a short call's time."""
        if not self._may_be_plain or self.name in self._history.large_arguments:
            return None

        plain = dumps_plain((None, arguments))
        if plain is None or len(plain) >= SHARED_BYTES_MIN:
            # The function's next arguments are probably of the same kind.
            self._may_be_plain = False
            return None
        return plain

    @cached_property
    def _may_be_plain(self) -> bool:
        return not self._is_with_arguments and not any(pickled.copied_generators for pickled in self._shared_pickles)

    @cached_property
    def _shared_parts(self) -> Pickles:
        return tuple(pickled.parts for pickled in self._shared_pickles)

    @cached_property
    def _shared_definitions(self) -> list[object]:
        return _definitions_in(self._shared_pickles)

    def _split_call(self, arguments: object, rows: Rows) -> list[Pickled]:
        shared = self._shared_pickles
        own = self._split_arguments(arguments, rows, shared)

        if repeated := self._repeated_generators(shared, own):
            # The generators that are watched have to be the function's own, so all go into one pickle.
            watched = partial(_generators.refuse_draws, self.name, repeated, self._function)
            own = self._split((watched, arguments), watched_generators=[generator for _, generator in repeated])
            return [self._split((self.name, self._runner, None, [])), own]
        return [*shared, own]

    def _split_arguments(self, arguments: object, rows: Rows, shared: list[Pickled]) -> Pickled:
        """Gives a large argument a part of its own, so that the calls which have it hold and send only one copy."""
        own_function = self._function if self._is_with_arguments else None

        def suspects() -> Iterator[tuple[str, object]]:
            for args, kwargs in rows:
                yield from inputs_of(own_function, args, kwargs)

        # Small calls are quicker in one piece.
        if self.name not in self._history.large_arguments:
            whole = self._split((own_function, arguments), suspects(), shared)
            if size_of(whole.parts[:1]) < SHARED_BYTES_MIN:
                return whole
            del whole

        values = (value for args, kwargs in rows for value in arguments_of(own_function, args, kwargs))
        by_id = {id(value): value for value in values if not _is_small_scalar(value)}
        earlier = self._history.large_arguments.get(self.name, set())
        self._history.large_arguments[self.name] = set(by_id)

        # An object's pickle depends on what precedes it, so the arguments that recur come first.
        leading = sorted(by_id.values(), key=lambda value: id(value) not in earlier)
        return self._split((own_function, arguments), suspects(), shared, leading=leading)

    @cached_property
    def _shared_pickles(self) -> list[Pickled]:
        suspects = inputs_of(self._function, (), {})
        if self._is_lasting:
            lasting = self._split((self.name, self._runner, self._function, []), suspects)
            self._note_constants(lasting)
            return [lasting]

        definitions = list(filter(_script.top_level_name, survey(self._function).definitions))
        pickles = [self._split((self.name, self._runner, None, definitions), suspects)]
        if not self._is_with_arguments:
            pickles.append(self._split((self._function, None), suspects, pickles))
        return pickles

    def _inputs(self, lasting: Pickled) -> list[object]:
        inputs: list[object] = []
        for function in lasting.copied_functions:
            code = function.__code__
            inputs += [
                code,
                function.__closure__,
                function.__defaults__,
                function.__kwdefaults__,
                vars(function) or None,
            ]
            inputs += [function.__globals__.get(name, _UNDEFINED) for name in _differences.global_names(code)]
        return inputs

    def _note_constants(self, lasting: Pickled) -> None:
        from cloudpickle import list_registry_pickle_by_value

        inputs = self._inputs(lasting)
        copies_only_functions = (
            all(map(inspect.isfunction, lasting.definitions)) and not list_registry_pickle_by_value()
        )
        if copies_only_functions and _CONSTANT_TYPES.issuperset(map(type, inputs)):
            self._constants = inputs
            self._module_count = len(sys.modules)

    def _split(
        self,
        value: object,
        suspects: Iterable[tuple[str, object]] = (),
        earlier: Iterable[Pickled] = (),
        watched_generators: Iterable[object] = (),
        leading: Sequence[object] = (),
    ) -> Pickled:
        known = self._history.known + _definitions_in(earlier)
        pickled = split(value, self.name, suspects, known, watched_generators, leading)
        for warning in _differences.of_call(self.name, pickled):
            self._command.warn(warning)
        return pickled

    def _repeated_generators(self, shared: list[Pickled], own: Pickled) -> list[tuple[str, object]]:
        """Returns the captured generators that an earlier call has got in the same state, each with its label."""
        # A generator that is only an argument is copied by a process pool too, and usually differs for each call.
        holders = [pickled for pickled in (*shared, own) if pickled.copied_generators]
        if not holders:
            return []

        captured: list[object] = [(pickled.definitions, pickled.copied_functions) for pickled in holders]
        if self.checks_object and (self._is_with_arguments or holders[0] is not own):
            captured.append(self._function)

        states = [(_generators.state_of(generator), generator) for generator in generators_in(captured)]
        earlier = self._history.generator_states
        repeated = [(_label(generator), generator) for state, generator in states if state in earlier]
        earlier.update(state for state, _ in states)
        return repeated


def _has_no_state(function: object) -> bool:
    """Whether calls may share this object, because it could pass on nothing but the script's global variables."""
    if not inspect.isfunction(function):
        return False
    has_own_values = function.__closure__ or function.__defaults__ or function.__kwdefaults__
    return not has_own_values or _script.top_level_name(function) is not None


def _is_small_scalar(value: object) -> bool:
    if type(value) in (str, bytes):
        return sys.getsizeof(value) < SHARED_BYTES_MIN
    return type(value) in (bool, int, float, type(None))


def _definitions_in(pickles: Iterable[Pickled]) -> list[object]:
    return [definition for pickled in pickles for definition in pickled.definitions]


def _label(generator: object) -> str:
    for name, value in list(_script.variables().items()):
        if value is generator:
            return f"`{name}`"
    return f"of type `{type(generator).__name__}`"
