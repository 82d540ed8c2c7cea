"""The task's side of the program's settings: takes each new step that `gathering.py` has listed."""

from __future__ import annotations

import enum
import functools
import importlib
import pickle
import sys
from collections.abc import Callable
from typing import Any, NamedTuple

from .. import _shared_memory
from . import libraries
from .unsent import Unsent

#: The parts of a pickle, as a task gets them.
Parts = tuple[bytes | str, ...]


class StepKind(enum.Enum):
    COMMAND_LINE = enum.auto()
    PATH = enum.auto()
    IMPORT = enum.auto()
    ATTRIBUTE = enum.auto()
    ITEMS = enum.auto()
    LIBRARY = enum.auto()
    INITIALIZER = enum.auto()


class Step(NamedTuple):
    kind: StepKind
    #: The name of a module, or of a library's setting.
    name: str = ""
    path: tuple[str, ...] = ()


class SetUp:
    def __init__(self, load: Callable[[Parts], Any]) -> None:
        #: The executor's initializer and its arguments, once the settings have brought them.
        self.initializer: Parts = ()

        self._load = load
        self._settings: Parts = ()
        #: The value with which each step was last taken.
        self._taken: dict[Step, Parts] = {}
        self._due_libraries: list[tuple[Step, Parts]] = []
        self._sent_path = list(sys.path)

    def prepare_modules(self, settings: Parts) -> bool:
        """Returns whether it has assigned anything, which may also have reset variables of the script."""
        if settings == self._settings:
            return False

        self._settings = ()
        self._due_libraries = []
        has_assigned = False
        is_complete = True
        for step, parts in self._steps(settings):
            if self._taken.get(step) == parts:
                continue
            if step.kind is StepKind.INITIALIZER:
                self.initializer = parts
                continue
            if step.kind is StepKind.LIBRARY:
                self._due_libraries.append((step, parts))
                continue

            copy_count = _shared_memory.copy_count()
            self._take(step, parts)
            has_assigned |= bool(step.path)
            # A copy of shared memory is watched only by the call that has loaded it.
            if _shared_memory.copy_count() == copy_count:
                self._taken[step] = parts
            else:
                is_complete = False

        self._settings = settings if is_complete else ()
        return has_assigned

    def prepare_libraries(self) -> None:
        """Comes after the call is loaded, because the script overrides what its modules set when they are imported."""
        while self._due_libraries:
            step, parts = self._due_libraries[0]
            libraries.apply(step.name, self._load(parts))
            self._taken[step] = parts
            del self._due_libraries[0]

    def _steps(self, settings: Parts) -> list[tuple[Step, Parts]]:
        steps = []
        start = 1
        for kind, name, path, part_count in self._load(settings[:1]):
            steps.append((Step(kind, name, path), settings[start : start + part_count]))
            start += part_count
        return steps

    def _take(self, step: Step, parts: Parts) -> None:
        if step.kind is StepKind.COMMAND_LINE:
            sys.argv = self._load(parts)
        elif step.kind is StepKind.PATH:
            self._set_path(self._load(parts))
        elif (owner := _find(step.name, step.path[:-1])) is not None and step.path:
            self._assign(owner, step, parts)

    def _set_path(self, path: list[str]) -> None:
        """Keeps the folders that calls have added, as the modules from there stay too."""
        added = [entry for entry in sys.path if entry not in self._sent_path]
        sys.path[:] = path + added
        self._sent_path = path

    def _assign(self, owner: object, step: Step, parts: Parts) -> None:
        name = step.path[-1]
        try:
            value = self._load(parts)
        except (ImportError, AttributeError, RuntimeError, pickle.UnpicklingError) as error:
            value = Unsent(".".join((step.name, *step.path)), f"the task cannot load it ({error})")

        # Other modules may have imported the container itself.
        present: Any = getattr(owner, name, None) if step.kind is StepKind.ITEMS else None
        if type(present) is type(value) and isinstance(present, (dict, set)):
            present.clear()
            present.update(value)
        elif type(present) is type(value) and isinstance(present, list):
            present[:] = value
        else:
            try:
                setattr(owner, name, value)
            except AttributeError:
                # The attribute is read-only, so the script's statement was about another object of the same name.
                return


def _find(module: str, path: tuple[str, ...]) -> object:
    """Returns None if the import fails. A call that needs the module then fails with that error itself."""
    try:
        return functools.reduce(getattr, path, importlib.import_module(module))
    except (Exception, SystemExit):  # noqa: BLE001, as an import can raise anything
        return None
