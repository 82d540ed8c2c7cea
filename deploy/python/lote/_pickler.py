"""Extends cloudpickle for calls, for the script's spares, and for outcomes. `_script.py` loads what they write.

Import this module only when it is needed, because `lote.up()` works without cloudpickle.
"""

from __future__ import annotations

import functools
import io
import pickle
import random
import sys
import typing
import weakref
from collections.abc import Callable, Iterable
from types import CodeType, FunctionType
from typing import Any

import cloudpickle

from . import _annotations, _generators, _script, _shared_memory

#: The limits for one spare and for all of a job, so that the data sets of unrelated functions are not sent.
_SPARE_BYTES_MAX = 128 * 1024
_ALL_SPARES_BYTES_MAX = 2 * 1024 * 1024
#: The length of cloudpickle's reduction of a class or function that travels by value.
_BY_VALUE_LENGTH = 6
#: Every pickle refers to functions of these, which are not the user's.
_OWN_MODULES = ("lote._", "cloudpickle.")
#: A cached function gets these attributes when it is created.
_NOT_OF_CACHES = ("cache_parameters", "__annotate__")

BufferCallback = Callable[[pickle.PickleBuffer], bool]

#: Spares that are not worth another try.
_too_large: weakref.WeakSet[Any] = weakref.WeakSet()


class Pickler(cloudpickle.CloudPickler):  # type: ignore[misc]  # cloudpickle has no types.
    """Refers by their tokens to the definitions in `known`, which the reader already has."""

    def __init__(
        self, file: io.BytesIO, known: Iterable[object] = (), keeps_inline: BufferCallback | None = None
    ) -> None:
        super().__init__(file, protocol=5, buffer_callback=keeps_inline)
        self._known = {id(definition) for definition in known}

    def reducer_override(self, value: Any) -> Any:
        if id(value) in self._known:
            return _script.by_token, (_script.token_of(value),)

        kind = type(value)
        if kind is _script.CachedFunction and not _is_importable(value):
            attributes = {name: item for name, item in vars(value).items() if name not in _NOT_OF_CACHES}
            return _cached_function, (value.__wrapped__, value.cache_parameters()), attributes
        if kind is functools.cached_property:
            # Before Python 3.12, it holds a lock.
            return functools.cached_property, (value.func,), {"attrname": value.attrname}
        if kind is weakref.WeakKeyDictionary:
            # `functools.singledispatch` has one as its cache.
            return weakref.WeakKeyDictionary, (), None, None, iter(list(value.items()))
        if kind is random.SystemRandom:
            return random.SystemRandom, ()
        if kind is CodeType:
            # cloudpickle may drop the file's name, without which tracebacks and warnings show no source.
            create, args = self.dispatch_table[CodeType](value)
            return _with_filename, (create, args, value.co_filename)
        if kind is _annotations.TypeAliasType:
            return _annotations.reduce_alias(value)
        if _annotations.is_local_parameter(value):
            return kind, (value.__name__,)
        if _annotations.ARE_LAZY:
            return self._reduce_with_lazy_annotations(value)
        return super().reducer_override(value)

    def _reduce_with_lazy_annotations(self, value: Any) -> Any:
        if type(value) is typing.ForwardRef:
            return _annotations.reduce_reference(value)

        try:
            reduction = super().reducer_override(value)
        except Exception:
            if type(value) is not FunctionType:
                raise
            return super().reducer_override(_annotations.with_evaluated_annotations(value))

        if issubclass(type(value), type) and _is_copied_definition(value, reduction):
            attributes, _slots = reduction[2]
            _annotations.replace_in_class_state(value, attributes)
        return reduction


class CallPickler(Pickler):
    """Pickles what travels from the caller to a task, and notes what it has met."""

    def __init__(
        self,
        file: io.BytesIO,
        known: Iterable[object] = (),
        keeps_inline: BufferCallback | None = None,
        watched_generators: Iterable[object] = (),
    ) -> None:
        super().__init__(file, known, keeps_inline)
        #: The classes and functions that have got a token.
        self.definitions: list[object] = []
        self.copied_functions: list[FunctionType] = []
        self.imported_functions: list[FunctionType] = []
        self.copied_generators: list[object] = []

        self._generator_types = _generators.types()
        self._global_generators = _generators.global_ones()
        self._watched_generators = {id(generator) for generator in watched_generators}
        # cloudpickle would give the functions of each pickle globals of their own.
        self.globals_ref[id(_script.variables())] = _ScriptGlobals()

    def reducer_override(self, value: Any) -> Any:
        kind = type(value)
        if issubclass(kind, self._generator_types):
            if id(value) in self._global_generators:
                return _generators.global_one, (self._global_generators[id(value)],)
            self.copied_generators.append(value)
            if id(value) in self._watched_generators:
                return _generators.reduce_watchable(value)
        elif kind is object:
            for name, variable in list(_script.variables().items()):
                if variable is value:
                    return _script.sentinel, (name,)
        elif _shared_memory.is_writable_array(value):
            return _shared_memory.reduce(value)

        reduction = super().reducer_override(value)
        if kind is FunctionType and reduction is NotImplemented and not str(value.__module__).startswith(_OWN_MODULES):
            self.imported_functions.append(value)
        if not _is_copied_definition(value, reduction):
            return reduction

        is_top_level = _script.top_level_name(value) is not None
        if kind is FunctionType:
            self.copied_functions.append(value)
            if value.__globals__ is _script.variables():
                create, args, state, *_, set_state = reduction
                reduction = create, args, (set_state, state), None, None, _script.fill_function
            # A call may change the variables of a closure, so a result gets a copy of it.
            if not is_top_level:
                return reduction

        self.definitions.append(value)
        create, args, *content = reduction
        _keep_slots(value, create, args)
        identity = _script.token_of(value), value.__module__, value.__qualname__, is_top_level
        return _script.define, (*identity, tuple(vars(value)), create, args), *content


class _SparePickler(CallPickler):
    """Refers to the script's other definitions by name, so that loading a spare does not reset them."""

    def __init__(self, file: io.BytesIO, spare: object) -> None:
        super().__init__(file)
        self._spare = spare

    def reducer_override(self, value: Any) -> Any:
        if value is not self._spare and _is_definition(value) and (name := _script.top_level_name(value)):
            return _script.by_name, (name,)
        return super().reducer_override(value)


def pickle_spares() -> tuple[_script.Spares, list[object]]:
    """Returns the pickles of all classes and functions of the script, and the definitions in them."""
    spares: dict[str, bytes | str] = {}
    definitions: list[object] = []
    room = _ALL_SPARES_BYTES_MAX

    for name, value in list(_script.variables().items()):
        if not _is_definition(value) or _script.top_level_name(value) != name:
            continue

        file = _BoundedFile(min(room, _SPARE_BYTES_MAX))
        pickler = _SparePickler(file, value)
        try:
            if value in _too_large:
                raise _NoRoom
            pickler.dump(value)
        except _NoRoom:
            _too_large.add(value)
            spares[name] = "the variables that it uses are too large"
        except Exception as error:  # noqa: BLE001, as pickling can raise anything, and few calls need a spare
            spares[name] = f"pickling it failed ({error})"
        else:
            spares[name] = file.getvalue()
            definitions += pickler.definitions
            room -= file.tell()
    return spares, definitions


class _NoRoom(Exception):
    pass


class _BoundedFile(io.BytesIO):
    def __init__(self, bytes_max: int) -> None:
        super().__init__()
        self._bytes_max = bytes_max

    def write(self, content: Any, /) -> int:
        if self.tell() + memoryview(content).nbytes > self._bytes_max:
            raise _NoRoom
        return super().write(content)


class _ScriptGlobals(dict[str, Any]):
    """Stands for the globals of the task's `__main__`. cloudpickle fills it with `__file__` and the like."""

    def __reduce__(self) -> tuple[Any, ...]:
        return _script.function_globals, (dict(self),)


def _is_definition(value: object) -> bool:
    return issubclass(type(value), (type, FunctionType, _script.CachedFunction))


def _is_copied_definition(value: object, reduction: Any) -> bool:
    if reduction is NotImplemented or not _is_definition(value):
        return False
    return len(reduction) == _BY_VALUE_LENGTH or reduction[0] is _cached_function


def _keep_slots(definition: Any, create: Callable[..., object], args: tuple[Any, ...]) -> None:
    """cloudpickle creates a class without its slots, and the original class cannot load the instances of that copy."""
    if create.__name__ != "_make_skeleton_class" or "__slots__" not in vars(definition):
        return

    # `typing.NamedTuple` sets its slots itself.
    if not issubclass(definition, tuple):
        _metaclass, _name, _bases, namespace, *_ = args
        namespace["__slots__"] = definition.__slots__


def _is_importable(function: Any) -> bool:
    if function.__module__ == "__main__":
        return False

    found: object = sys.modules.get(function.__module__)
    for name in getattr(function, "__qualname__", "").split("."):
        found = getattr(found, name, None)
    # A class method is found as a bound method.
    return getattr(found, "__func__", found) is function


def _with_filename(create: Callable[..., CodeType], args: tuple[Any, ...], filename: str) -> CodeType:
    return create(*args).replace(co_filename=filename)


def _cached_function(function: Callable[..., object], parameters: dict[str, Any]) -> object:
    return functools.lru_cache(**parameters)(function)
