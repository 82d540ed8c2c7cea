"""The settings of Python and of well-known libraries that a call gets from its program.

Every `submit` reads them all, so `read` has to be cheap. A task applies a setting only when it has changed, and thus
keeps what its initializer and its calls have set.
"""

from __future__ import annotations

import importlib
import logging
import operator
import sys
import warnings
from collections.abc import Callable
from typing import Any, NamedTuple

from .. import _output

_NUMPY_DEFAULTS = {"divide": "warn", "over": "warn", "under": "ignore", "invalid": "warn"}
_DECIMAL_FIELDS = ("prec", "rounding", "Emin", "Emax", "capitals", "clamp")
_DECIMAL_DEFAULTS = (28, "ROUND_HALF_EVEN", -999_999, 999_999, 1, 0), ["DivisionByZero", "InvalidOperation", "Overflow"]
#: The other backends need the program's screen or notebook.
_FILE_BACKENDS = ("agg", "cairo", "pdf", "pgf", "ps", "svg")

#: The level of a new logger, whether it propagates, and whether it is disabled.
_LOGGER_DEFAULTS = (logging.NOTSET, True, False)

_decimal_fields = operator.attrgetter(*_DECIMAL_FIELDS)
_logger_fields = operator.attrgetter("level", "propagate", "disabled")

#: The filters and the loggers' fields that this task has last got from its program.
_applied_filters: list[object] = []
_applied_levels: dict[str, object] = {}


class Setting(NamedTuple):
    module: str
    #: Returns the program's state, in a form that can be compared with a later one.
    read: Callable[[Any], Any]
    #: Turns that state into the value to send. None stands for the default, for which no task imports the module.
    describe: Callable[[Any, Any], object]
    apply: Callable[[Any, Any], object]
    #: Whether each thread has its own.
    is_per_thread: bool = False


def apply(name: str, value: object) -> None:
    setting = SETTINGS[name]
    if value is not None or setting.module in sys.modules:
        try:
            module = importlib.import_module(setting.module)
        except ImportError:
            # Then no call can use the library on this machine.
            return
        setting.apply(module, value)


def _as_read(_module: object, state: object) -> object:
    return state


def _read_decimal(decimal: Any) -> object:
    context = decimal.getcontext()
    return _decimal_fields(context), context.traps.copy()


def _describe_decimal(_decimal: object, state: Any) -> object:
    fields, traps = state
    described = fields, sorted(signal.__name__ for signal, is_set in traps.items() if is_set)
    return None if described == _DECIMAL_DEFAULTS else described


def _apply_decimal(decimal: Any, value: Any) -> None:
    fields, traps = value or _DECIMAL_DEFAULTS
    decimal.setcontext(decimal.Context(*fields, traps=[getattr(decimal, signal) for signal in traps]))


def _describe_numpy(_numpy: object, state: dict[str, str]) -> object:
    # The function for these two modes stays in the program.
    modes = {kind: "warn" if mode in ("call", "log") else mode for kind, mode in state.items()}
    return None if modes == _NUMPY_DEFAULTS else modes


def _describe_rc_params(matplotlib: Any, _state: object) -> object:
    # Reading the backend in the usual way would choose one.
    defaults = dict(dict.items(matplotlib.rcParamsDefault))
    changed = {key: value for key, value in dict.items(matplotlib.rcParams) if repr(value) != repr(defaults.get(key))}
    changed.pop("interactive", None)
    if str(changed.get("backend")).lower() not in _FILE_BACKENDS:
        changed.pop("backend", None)
    return changed or None


def _apply_rc_params(matplotlib: Any, changed: dict[str, object] | None) -> None:
    defaults = {key: value for key, value in dict.items(matplotlib.rcParamsDefault) if key != "backend"}
    dict.update(matplotlib.rcParams, defaults | (changed or {}))


def _describe_filters(_warnings: object, filters: list[Any]) -> object:
    """Names the categories, because loading them would import the libraries that have them."""
    return [(action, text, (kind.__module__, kind.__qualname__), *rest) for action, text, kind, *rest in filters]


class _NamedCategory(type):
    """Stands in a filter for the category of the same name, which this task has not loaded yet."""

    def __subclasscheck__(cls, other: type) -> bool:
        return any((base.__module__, base.__qualname__) == (cls.__module__, cls.__qualname__) for base in other.__mro__)


def _apply_filters(_warnings: object, described: list[Any]) -> None:
    filters: Any = warnings.filters
    own_filters = [own for own in filters if own not in _applied_filters] if _applied_filters else []

    _applied_filters.clear()
    for action, text, (module, name), *rest in described:
        category = getattr(sys.modules.get(module), "__dict__", {}).get(name) if module != "__main__" else None
        category = category or _NamedCategory(name, (Warning,), {"__module__": module})
        _applied_filters.append((action, text, category, *rest))

    warnings.resetwarnings()
    filters += own_filters + _applied_filters


def _read_loggers(_logging: object) -> object:
    named: list[Any] = list(logging.root.manager.loggerDict.values())
    loggers = [logging.root, *[logger for logger in named if type(logger) is not logging.PlaceHolder]]
    handlers = [(logger, handler, handler.level) for logger in loggers for handler in logger.handlers]
    return logging.root.manager.disable, loggers, list(map(_logger_fields, loggers)), handlers


def _describe_loggers(_logging: object, state: Any) -> object:
    disabled_level, loggers, fields, handlers = state
    own_fields = {logger.name: own for logger, own in zip(loggers, fields, strict=True) if own != _LOGGER_DEFAULTS}

    handler_levels: dict[str, dict[str, int]] = {}
    for logger, handler, level in handlers:
        if not isinstance(handler, logging.NullHandler):
            handler_levels.setdefault(logger.name, {})[_output.describe(handler)] = level
    return disabled_level, own_fields, handler_levels


def _apply_loggers(_logging: object, value: Any) -> None:
    disabled_level, fields, handler_levels = value
    for name in fields.keys() | _applied_levels.keys():
        if fields.get(name) != _applied_levels.get(name):
            logger = logging.getLogger(name)
            level, logger.propagate, logger.disabled = fields.get(name, _LOGGER_DEFAULTS)
            logger.setLevel(level)
    _applied_levels.clear()
    _applied_levels.update(fields)

    logging.disable(disabled_level)
    _output.forward_records(handler_levels)


SETTINGS = {
    "recursion limit": Setting(
        "sys", lambda sys: sys.getrecursionlimit(), _as_read, lambda sys, limit: sys.setrecursionlimit(limit)
    ),
    "decimal": Setting("decimal", _read_decimal, _describe_decimal, _apply_decimal, is_per_thread=True),
    "NumPy's errors": Setting(
        "numpy",
        lambda numpy: numpy.geterr(),
        _describe_numpy,
        lambda numpy, modes: numpy.seterr(**(modes or _NUMPY_DEFAULTS)),
        is_per_thread=True,
    ),
    "rcParams": Setting(
        "matplotlib", lambda matplotlib: list(dict.values(matplotlib.rcParams)), _describe_rc_params, _apply_rc_params
    ),
    "PyTorch's type": Setting(
        "torch",
        lambda torch: torch.get_default_dtype(),
        lambda torch, kind: None if kind is torch.float32 else str(kind).removeprefix("torch."),
        lambda torch, kind: torch.set_default_dtype(getattr(torch, kind or "float32")),
    ),
    # These come last, because the imports for the others add filters and loggers.
    "loggers": Setting("logging", _read_loggers, _describe_loggers, _apply_loggers),
    "warning filters": Setting("warnings", lambda warnings: warnings.filters[:], _describe_filters, _apply_filters),
}
