"""Pickles the lazy annotations of Python 3.14 and the aliases of the `type` statement, which cloudpickle cannot.

An annotation that the program cannot evaluate, such as a name imported under `TYPE_CHECKING`, travels as its text.
"""

from __future__ import annotations

import importlib
import sys
import typing
from types import FunctionType
from typing import Any

ARE_LAZY = sys.version_info >= (3, 14)
#: None before Python 3.12.
TypeAliasType: Any = getattr(typing, "TypeAliasType", None)

_PARAMETER_PREFIXES = {"TypeVarTuple": "*", "ParamSpec": "**"}
#: The modules of parameters that the script has made, or that brackets have declared.
_NO_HOMES = ("__main__", "typing")


def evaluated(definition: object) -> dict[str, object]:
    annotationlib = importlib.import_module("annotationlib")
    try:
        return dict(annotationlib.get_annotations(definition, format=annotationlib.Format.FORWARDREF))
    except Exception:  # noqa: BLE001, as an annotation can be any expression
        return dict(annotationlib.get_annotations(definition, format=annotationlib.Format.STRING))


def with_evaluated_annotations(function: FunctionType) -> FunctionType:
    """Returns a copy, because cloudpickle reads `__annotations__`, and the program's function must not change."""
    copy = FunctionType(function.__code__, function.__globals__, function.__name__, None, function.__closure__)
    for name in ("__qualname__", "__module__", "__doc__", "__defaults__", "__kwdefaults__", "__dict__"):
        setattr(copy, name, getattr(function, name))
    copy.__annotations__ = evaluated(function)
    return copy


def replace_in_class_state(kind: type, attributes: dict[str, object]) -> None:
    """Puts a class's annotations among its pickled attributes, in place of the function that would compute them."""
    for name in ("__annotate__", "__annotate_func__", "__annotations_cache__"):
        attributes.pop(name, None)
    if annotations := evaluated(kind):
        attributes["__annotations__"] = annotations


def reduce_reference(reference: Any) -> tuple[Any, ...]:
    """Leaves out the variables of the module in which the reference was made."""
    return _new_reference, (reference.__forward_arg__, reference.__forward_module__, reference.__forward_is_class__)


def _new_reference(text: str, module: str | None, is_class: bool) -> object:
    return typing.ForwardRef(text, module=module, is_class=is_class)


def is_local_parameter(value: object) -> bool:
    """Whether this is a `*Ts` or `**P` that a task cannot import. cloudpickle handles only `TypeVar`."""
    kind = type(value)
    return kind.__name__ in _PARAMETER_PREFIXES and kind.__module__ == "typing" and value.__module__ in _NO_HOMES


def reduce_alias(alias: Any) -> Any:
    if alias.__module__ != "__main__":
        return NotImplemented

    try:
        value = alias.__value__
    except NameError:
        value = Any

    # The value comes last, because it may refer to the alias.
    parameters = [_PARAMETER_PREFIXES.get(type(each).__name__, "") + each.__name__ for each in alias.__type_params__]
    variables = {"__name__": "__main__"}
    return _new_alias, (alias.__name__, parameters, variables), (variables, value), None, None, _fill_alias


def _new_alias(name: str, parameters: list[str], variables: dict[str, Any]) -> object:
    """Only the statement makes an alias whose value is evaluated later."""
    heading = f"{name}[{', '.join(parameters)}]" if parameters else name
    exec(f"type {heading} = __value__", variables)  # noqa: S102
    return variables[name]


def _fill_alias(_alias: object, state: tuple[dict[str, Any], object]) -> None:
    variables, value = state
    variables["__value__"] = value
