"""Turns calls into the pickles that `_caller.py` loads.

A call has the program's settings, a *lasting* pickle, and one or two that are loaded for each call. The lasting one has the
script's functions and classes with their global variables, which a warm task keeps as a process pool would.
"""

from __future__ import annotations

import inspect
import operator
import sys
from collections.abc import Callable, Iterable
from functools import cached_property, partial
from pickle import PicklingError
from types import BuiltinFunctionType, CodeType, FunctionType, ModuleType
from typing import Any

from . import _differences, _generators, _script
from ._call import Call
from ._command import Command
from ._pickles import Pickled, generators_in, inputs_of, name_of, split, survey

#: Applies a function to the arguments of a call, in the task.
Runner = Callable[[Any, Any], object]

#: An object of one of these types always has the same pickle, unless it is a function that travels by value.
_CONSTANT_TYPES = {bool, int, float, str, bytes, type(None), object, type, CodeType, ModuleType}
_CONSTANT_TYPES |= {FunctionType, BuiltinFunctionType}
_UNDEFINED = object()


class Packer:
    """Pickles calls of one function.

    `generator_states` has those that the executor's calls have captured so far, and `known` the definitions that each
    task already has.
    """

    def __init__(
        self,
        command: Command,
        generator_states: set[bytes],
        known: list[object],
        runner: Runner,
        function: Any,
        *,
        is_shared: bool,
    ) -> None:
        self.name = name_of(function)
        #: Whether a generator in the function's own object, such as that of a bound method, counts as captured.
        self.checks_object = True
        self._command = command
        self._generator_states = generator_states
        self._known = known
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

    def pack(self, settings: Pickled, arguments: object, suspects: Iterable[tuple[str, object]]) -> Call:
        """The call has already failed if it cannot be pickled."""
        call = Call(self.name)
        try:
            pickles = [settings, *self._split_call(arguments, suspects)]
        except PicklingError as error:
            call.fail(error)
        else:
            call.pickles = tuple(pickled.parts for pickled in pickles)
            call.definitions = _definitions_in(pickles)
        return call

    def _split_call(self, arguments: object, suspects: Iterable[tuple[str, object]]) -> list[Pickled]:
        shared = self._shared_pickles
        own_function = self._function if self._is_with_arguments else None
        own = self._split((own_function, arguments), suspects, shared)

        if repeated := self._repeated_generators(shared, own):
            # The generators that are watched have to be the function's own, so all go into one pickle.
            watched = partial(_generators.refuse_draws, self.name, repeated, self._function)
            own = self._split((watched, arguments), watched_generators=[generator for _, generator in repeated])
            return [self._split((self.name, self._runner, None, [])), own]
        return [*shared, own]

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
    ) -> Pickled:
        pickled = split(value, self.name, suspects, self._known + _definitions_in(earlier), watched_generators)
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
        repeated = [(_label(generator), generator) for state, generator in states if state in self._generator_states]
        self._generator_states.update(state for state, _ in states)
        return repeated


def _has_no_state(function: object) -> bool:
    """Whether calls may share this object, because it could pass on nothing but the script's global variables."""
    if not inspect.isfunction(function):
        return False
    has_own_values = function.__closure__ or function.__defaults__ or function.__kwdefaults__
    return not has_own_values or _script.top_level_name(function) is not None


def _definitions_in(pickles: Iterable[Pickled]) -> list[object]:
    return [definition for pickled in pickles for definition in pickled.definitions]


def _label(generator: object) -> str:
    for name, value in list(_script.variables().items()):
        if value is generator:
            return f"`{name}`"
    return f"of type `{type(generator).__name__}`"
