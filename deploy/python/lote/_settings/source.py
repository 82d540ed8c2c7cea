"""Finds out from the script's source which modules it imports, and which of their attributes it assigns.

A task does not run the script, because its top level may delete files. It repeats only these two effects, in the
script's order, since one module may read another's attribute when it is imported. The source tells only *where* to
look: the values are those that the program has when it makes a call.

A helper of the program's own modules counts as the script's code if the top level calls it as a statement, as in
`config.set_rate(3)`, or uses it as a decorator.
"""

from __future__ import annotations

import ast
import functools
import importlib.util
import inspect
import os
import sys
import textwrap
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from types import FunctionType, ModuleType
from typing import Any, NamedTuple

from .. import _script

#: Ends the path of a `setattr` whose name is computed.
ANY_ATTRIBUTE = "*"
_CHANGING_METHODS = frozenset(
    {
        "add",
        "append",
        "clear",
        "discard",
        "extend",
        "insert",
        "pop",
        "remove",
        "reverse",
        "setdefault",
        "sort",
        "update",
    }
)
_LIBRARY_FOLDERS = (os.path.dirname(os.__file__) + os.sep, str(Path(__file__).parents[1]) + os.sep)

#: The names in an expression such as `config.model.rate`.
Names = tuple[str, ...]


class Place(NamedTuple):
    """A module, or the way from it to a value."""

    module: str
    path: Names = ()

    def __str__(self) -> str:
        return ".".join((self.module, *self.path))

    def read(self) -> Any:
        return functools.reduce(getattr, self.path, sys.modules[self.module])


class Effect(NamedTuple):
    """An import if the place is a module, and otherwise an assignment."""

    place: Place
    #: Whether the script changes the items of the value, instead of replacing it.
    changes_items: bool = False
    #: Whether the task's own value is no substitute for one that cannot be sent.
    is_required: bool = True


def attributes_of(module: object) -> dict[str, Any]:
    """`vars` would load a lazy module, and `sys.modules` may hold other objects too."""
    return object.__getattribute__(module, "__dict__") if issubclass(type(module), ModuleType) else {}


def is_own(module: str) -> bool:
    """Whether a module belongs to the program, and not to Python or an installed package."""
    file = attributes_of(sys.modules.get(module)).get("__file__")
    return isinstance(file, str) and not (file.startswith(_LIBRARY_FOLDERS) or "-packages" + os.sep in file)


def own_modules() -> list[str]:
    script = sys.modules["__main__"]
    return [name for name, module in list(sys.modules.items()) if module is not script and is_own(name)]


def cells() -> list[str]:
    """Returns what IPython has run so far."""
    history = _script.variables().get("_ih")
    return history if isinstance(history, list) else []


def texts() -> list[str]:
    if cells():
        return list(cells())
    if file := _script.variables().get("__file__"):
        # A tool such as `python -m pytest` is not the user's script.
        is_tool = Path(file).name == "__main__.py" and not is_own("__main__")
        return [] if is_tool else [_read(file)]
    if sys.argv[:1] == ["-c"] and len(sys.orig_argv) > len(sys.argv):
        return [sys.orig_argv[-len(sys.argv)]]
    return []


@functools.cache
def _read(file: str) -> str:
    """Reads the script only once, because the user may edit it while it runs."""
    try:
        return importlib.util.decode_source(Path(file).read_bytes())
    except (OSError, SyntaxError, ValueError):
        return ""


def effects() -> list[Effect]:
    """Returns one effect for each place. Those of functions and of the main guard come last."""
    statements = [statement for text in texts() for statement in _statements(text)]
    scope = _Scope("__main__", statements)

    found: dict[Place, Effect] = {}
    for statement in sorted(statements, key=lambda statement: not statement.is_top_level):
        for effect in scope.effects_of(statement):
            found.setdefault(effect.place, effect)
    return list(found.values())


class _Statement(NamedTuple):
    """A node of the syntax tree that may have an effect."""

    node: ast.AST
    #: Whether `spawn` would run it: it is neither in a function nor under the main guard.
    is_top_level: bool


@functools.cache
def _statements(text: str) -> list[_Statement]:
    def walk(node: ast.AST, is_top_level: bool) -> Iterator[_Statement]:
        is_target = isinstance(getattr(node, "ctx", None), ast.Store)
        if is_target or isinstance(node, (ast.Import, ast.ImportFrom, ast.Expr, ast.Global)):
            yield _Statement(node, is_top_level)
        for decorator in getattr(node, "decorator_list", ()):
            call = decorator if isinstance(decorator, ast.Call) else ast.Call(decorator, [], [])
            yield _Statement(ast.Expr(call), is_top_level)

        is_function = isinstance(node, (ast.FunctionDef, ast.AsyncFunctionDef))
        for child in ast.iter_child_nodes(node):
            yield from walk(child, is_top_level and not is_function and not _is_guarded(child, node))

    # A notebook's history also has the cells that could not run.
    try:
        return list(walk(ast.parse(text), True))
    except (SyntaxError, ValueError, RecursionError):
        return []


def _is_guarded(child: ast.AST, parent: ast.AST) -> bool:
    if not isinstance(parent, ast.If) or child in parent.orelse:
        return False
    return ast.unparse(parent.test) in ("__name__ == '__main__'", "'__main__' == __name__")


class _Scope:
    """Resolves the names of the script, or those of a helper in another module."""

    def __init__(self, module: str, statements: list[_Statement], local_names: Names = ()) -> None:
        self._module = module
        self._is_script = module == "__main__"
        self._variables = attributes_of(sys.modules.get(module))
        self._local_names = local_names
        self._global_names: set[str] = set()
        #: The names that imports bind, and the `self` of a method.
        self.places: dict[str, Place] = {}

        for node, _ in statements:
            if isinstance(node, ast.Global):
                self._global_names.update(node.names)
            elif isinstance(node, (ast.Import, ast.ImportFrom)):
                self.places.update((name, place) for name, place, _ in self._bindings(node))

    def effects_of(self, statement: _Statement) -> Iterator[Effect]:
        node, is_top_level = statement
        if isinstance(node, (ast.Import, ast.ImportFrom)):
            modules = [module for _, _, module in self._bindings(node) if is_top_level and module in sys.modules]
            yield from (Effect(Place(module)) for module in modules)
        elif isinstance(node, ast.Name):
            if node.id in self._global_names and not self._is_script:
                yield Effect(Place(self._module, (node.id,)))
        elif isinstance(node, (ast.Attribute, ast.Subscript)):
            yield from self._change(*_names_in(node), is_top_level)
        elif isinstance(node, ast.Expr) and isinstance(node.value, ast.Call):
            yield from self._call(node.value, is_top_level)

    def _bindings(self, node: ast.Import | ast.ImportFrom) -> Iterator[tuple[str, Place, str]]:
        """Yields each name that an import binds, its place, and the module that is loaded for it."""
        for alias in node.names:
            if isinstance(node, ast.Import):
                package = alias.name.partition(".")[0]
                yield alias.asname or package, Place(alias.name if alias.asname else package), alias.name
                continue

            with suppress(ImportError):
                name = "." * node.level + (node.module or "")
                module = importlib.util.resolve_name(name, self._variables.get("__package__"))
                inner = f"{module}.{alias.name}"
                yield (
                    alias.asname or alias.name,
                    Place(module, (alias.name,)),
                    inner if inner in sys.modules else module,
                )

    def _call(self, call: ast.Call, is_top_level: bool) -> Iterator[Effect]:
        names, is_item = _names_in(call.func)
        match names, call.args:
            case ("setattr",), [owner, name, _]:
                attribute = str(name.value) if isinstance(name, ast.Constant) else ANY_ATTRIBUTE
                owner_names, is_item = _names_in(owner)
                yield from self._change(owner_names if is_item else (*owner_names, attribute), is_item, is_top_level)
                return

        if isinstance(call.func, ast.Attribute) and call.func.attr in _CHANGING_METHODS:
            yield from self._change(_names_in(call.func.value)[0], True, is_top_level)
        if is_top_level and self._is_script and not is_item and (place := self._resolve(names)):
            yield from _effects_of_helper(place)

    def _change(self, names: Names, changes_items: bool, is_top_level: bool) -> Iterator[Effect]:
        if names[-1:] == ("__dict__",):
            names = (*names[:-1], ANY_ATTRIBUTE)
            changes_items = False

        place = self._resolve(names)
        if place is None or not place.path or place.module == "__main__":
            return
        # A library's containers and unnamed attributes hold its inner state, such as `os.environ` and `sys.modules`.
        if is_own(place.module) or not (changes_items or place.path[-1] == ANY_ATTRIBUTE):
            # A function that fills a container, such as a cache, is usually meant to run in the tasks.
            yield Effect(place, changes_items, is_required=is_top_level or not changes_items)

    def _resolve(self, names: Names) -> Place | None:
        """Returns the place of an expression, from the last module on its way."""
        start = self._place_of(names[0]) if names else None
        if start is None or start.module not in sys.modules:
            return None

        path = (*start.path, *names[1:])
        place = Place(start.module, path)
        owner: object = sys.modules[start.module]
        for length, name in enumerate(path[:-1], 1):
            owner = attributes_of(owner).get(name)
            if module := _name_of_module(owner):
                place = Place(module, path[length:])
        return place

    def _place_of(self, name: str) -> Place | None:
        value = None if name in self._local_names else self._variables.get(name)
        if module := _name_of_module(value):
            return Place(module)
        if name in self.places:
            return self.places[name]
        if value is None or isinstance(value, (int, float, str, tuple)):
            return None
        if not self._is_script:
            return Place(self._module, (name,))
        return self._places_by_id.get(id(value))

    @functools.cached_property
    def _places_by_id(self) -> dict[int, Place]:
        """The script may know a module's value through `import *`, or under another name."""
        modules = {module: attributes_of(sys.modules.get(module)).copy() for module in own_modules()}
        return {id(value): Place(module, (name,)) for module, found in modules.items() for name, value in found.items()}


def _effects_of_helper(place: Place) -> Iterator[Effect]:
    if not is_own(place.module):
        return
    try:
        helper = place.read()
        function = inspect.unwrap(getattr(helper, "__func__", helper))
        if not isinstance(function, FunctionType) or function.__module__ == "__main__":
            return
        statements = _statements(textwrap.dedent(inspect.getsource(function))) if is_own(function.__module__) else []
    except (AttributeError, OSError):
        return

    code = function.__code__
    scope = _Scope(function.__module__, statements, code.co_varnames + code.co_cellvars)
    if inspect.ismethod(helper) and code.co_argcount:
        scope.places[code.co_varnames[0]] = Place(place.module, place.path[:-1])
    for statement in statements:
        yield from (effect._replace(is_required=True) for effect in scope.effects_of(statement))


def _names_in(node: ast.expr) -> tuple[Names, bool]:
    """Returns the names with which an expression begins, and whether an index follows them."""
    match node:
        case ast.Name(name):
            return (name,), False
        case ast.Subscript(container):
            return _names_in(container)[0], True
        case ast.Call(ast.Name("vars"), [owner]):
            return _names_in(ast.Attribute(owner, "__dict__"))
        case ast.Attribute(owner, name):
            names, is_item = _names_in(owner)
            return names if is_item else (*names, name), is_item
    return (), True


def _name_of_module(value: object) -> str | None:
    name = attributes_of(value).get("__name__")
    return name if isinstance(name, str) and sys.modules.get(name) is value else None
