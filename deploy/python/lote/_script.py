"""The caller's script, as a task sees it.

A task does not run the script, so the script's classes and functions travel by value. The task puts them into a
fresh module `__main__`, where `pickle` looks for them by name. Those that a call does not refer to are *spares*,
which are loaded only if something asks the module for them.

Each such definition has a token, by which a result refers to it. Loading a copy of a class would overwrite the
methods of the caller's own class.

A pickle that brings a definition again also resets the global variables that it uses. So the definition has to lose
what earlier calls have left in it, above all a cache.
"""

from __future__ import annotations

import functools
import pickle
import secrets
import sys
import threading
import weakref
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Any

from ._command import LoteError

#: The pickle of each class and function of the script, or the reason why it has none.
Spares = Mapping[str, bytes | str]
CachedFunction = type(functools.cache(abs))


@dataclass
class _Load:
    """What a pickle has brought so far."""

    variables: set[str] = field(default_factory=set)
    tokens: set[str] = field(default_factory=set)


_definitions: weakref.WeakValueDictionary[str, Any] = weakref.WeakValueDictionary()
_tokens: weakref.WeakKeyDictionary[Any, str] = weakref.WeakKeyDictionary()
_loading = threading.RLock()
#: The pickles that are being loaded. One may need a spare.
_loads: list[_Load] = []

#: The definitions that this task has got from its caller, by their tokens.
received: dict[str, object] = {}
#: The pickles of the spares that this task has loaded, by their names.
_loaded_spares: dict[str, bytes] = {}


def variables() -> dict[str, Any]:
    """Returns the global variables of the script."""
    return vars(sys.modules["__main__"])


def top_level_name(value: object) -> str | None:
    """Returns the name under which `pickle` finds a class or function of the script, if it has one."""
    name = getattr(value, "__qualname__", "")
    is_found = getattr(value, "__module__", None) == "__main__" and variables().get(name) is value
    return name if is_found else None


def token_of(definition: object) -> str:
    """The token is valid for as long as the definition exists."""
    token = _tokens.setdefault(definition, secrets.token_hex(8))
    _definitions[token] = definition
    return token


def replace_main(spares: Callable[[], Spares]) -> None:
    """Gives this task an empty `__main__`, which loads spares on demand."""

    def load_spare(name: str) -> object:
        spare = None if name.startswith("__") else spares().get(name)
        if spare is None:
            raise AttributeError(f"module '__main__' has no attribute {name!r}")
        if isinstance(spare, str):
            raise LoteError(
                f"`{name}` of your script was not sent with this call, because {spare}. "
                f"Refer to `{name}` directly in the called function, or move it into a module"
            )

        definition, _ = load(spare, (), list(variables()))
        _loaded_spares[name] = spare
        return definition

    main = ModuleType("__main__")
    vars(main).update(__getattr__=load_spare, __spec__=ModuleSpec("__main__", None))
    sys.modules["__main__"] = main


def update_spares(spares: Callable[[], Spares], kept: Collection[str]) -> None:
    """Loads those again that have changed. The others stay, because a cache may hold objects that need them."""
    current = spares() if _loaded_spares else {}
    for name, loaded in list(_loaded_spares.items()):
        spare = current.get(name)
        if isinstance(spare, bytes) and spare != loaded and name not in kept:
            load(spare, (), kept)
            _loaded_spares[name] = spare


def load(content: Any, buffers: Sequence[Any], kept: Collection[str]) -> tuple[Any, set[str]]:
    """Loads a pickle from the caller, and names the global variables that it has set. Those in `kept` stay."""
    with _loading:
        earlier = dict(variables())
        _loads.append(_Load())
        try:
            value = pickle.loads(content, buffers=buffers)
        finally:
            brought = _loads.pop().variables
            # Most pickles have only a call's arguments.
            if brought:
                variables().update({name: earlier[name] for name in kept if name in earlier and name[:2] != "__"})
        return value, {name for name in brought.difference(kept) if not name.startswith("__")}


# Pickles call the following functions when they are loaded.


def by_token(token: str) -> object:
    return _definitions[token]


def by_name(name: str) -> object:
    return getattr(sys.modules["__main__"], name)


def sentinel(name: str) -> object:
    """A global `object()` has only its identity, which all pickles of a call have to share."""
    return variables().setdefault(name, object())


def function_globals(module_attributes: Mapping[str, Any]) -> dict[str, Any]:
    """Returns the globals for the script's functions."""
    variables().update(module_attributes)

    # With a spec of this name, `multiprocessing` does not run the script in the processes that it spawns.
    package = module_attributes.get("__package__")
    variables()["__spec__"] = ModuleSpec(f"{package}.__main__" if package else "__main__", None)
    return variables()


def fill_function(function: object, content: tuple[Callable[[object, Any], None], Any]) -> None:
    """Lets cloudpickle fill a function of the script, which also sets the global variables that it uses."""
    set_state, state = content
    _attributes, slots = state
    _loads[-1].variables.update(slots["__globals__"])
    set_state(function, state)


def define(
    token: str,
    module: str,
    qualname: str,
    is_top_level: bool,
    attributes: Collection[str],
    create: Callable[..., Any],
    args: tuple[Any, ...],
) -> object:
    """Creates a class or function, still without its content, so that this content can refer to it."""
    definition = _definitions.get(token)
    # The pickle of a recursive cached function defines it twice.
    is_outdated = token not in _loads[-1].tokens
    _loads[-1].tokens.add(token)

    if definition is None or (is_outdated and type(definition) is CachedFunction):
        definition = create(*args)
        # cloudpickle drops the outer part of a nested class's name, and its old versions some classes' modules.
        definition.__module__ = module
        definition.__qualname__ = qualname
        _definitions[token] = received[token] = definition
        _tokens[definition] = token
    elif is_outdated:
        # A class keeps its identity, because modules and global variables may still hold its objects.
        for name in vars(definition).keys() - {*attributes, "__dict__", "__weakref__"}:
            delattr(definition, name)

    if is_top_level:
        variables()[qualname] = definition
        _loads[-1].variables.add(qualname)
    return definition
