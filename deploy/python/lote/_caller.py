"""Runs calls in a task. Only modules and the script's global variables pass from one call to the next.

What a call changes in its process is never undone, because a cache may remember that the change was made. Instead, a
call that leaves another folder, environment or command line behind is the task's last.
"""

from __future__ import annotations

import logging
import os
import pickle
import sys
import traceback
from collections.abc import Callable
from typing import Any

from . import _generators, _inner_pools, _script, _shared_memory
from ._files import CallFiles, StoredCall
from ._pickles import dump_exception, dumps


class Caller:
    def __init__(self, files: CallFiles, spares: bytes | str) -> None:
        self._files = files
        #: Returns the pickle of the spares that belong to the current call.
        self.fetch_spares: Callable[[], bytes | memoryview] = lambda: files.read_part(spares)
        #: Whether a call has changed the process, so that no other may run in it.
        self.is_spent = False
        #: The settings and the lasting pickle that are loaded.
        self._loaded: StoredCall | None = None
        #: The caller's log level and `sys.path`, as the last call has brought them.
        self._sent_level: int | None = None
        self._sent_path = list(sys.path)
        #: The level to set once the call is loaded.
        self._due_level: int | None = None
        #: The original value of each environment variable that the current call has changed and not restored.
        self._changed_variables: dict[bytes, bytes | None] = {}

        _script.replace_main(lambda: pickle.loads(self.fetch_spares()))
        _inner_pools.prepare()
        vars(os).update(putenv=self._watched(os.putenv), unsetenv=self._watched(os.unsetenv))

    def run(self, call: StoredCall) -> tuple[bool, bytes]:
        """Returns whether the call has raised, and the pickle of its exception or result."""
        try:
            return False, self._run(call)
        except BaseException as error:  # noqa: BLE001, as the caller gets it
            traceback.print_exc()
            return True, dump_exception(error)
        finally:
            self.is_spent |= bool(self._changed_variables)
            _script.forget_spares()
            # A copy is watched only by the call that has loaded it.
            if _shared_memory.forget_copies():
                self._loaded = None

    def _run(self, call: StoredCall) -> bytes:
        if call[:2] != self._loaded:
            self._load_lasting(call)

        # Each pickle brings global variables, and the call's first copy of each stays.
        function = self._function
        kept = self._lasting_variables
        for parts in call[2:]:
            (own_function, arguments), brought = self._load(parts, kept)
            function = function if own_function is None else own_function
            kept = kept | brought

        # Loading has imported the user's modules, which may have set seeds and levels.
        _generators.reseed_global_ones()
        if self._due_level is not None:
            _set_log_level(self._due_level)
            self._due_level = None

        surroundings = _surroundings()
        try:
            result = self._runner(function, arguments)
        finally:
            self.is_spent |= _surroundings() != surroundings

        _shared_memory.refuse_writes(self._name)
        try:
            return dumps(result)
        except Exception as error:
            raise pickle.PicklingError(f"the result of `{self._name}` cannot be sent: {error}") from error

    def _load_lasting(self, call: StoredCall) -> None:
        """Keeps the log level that calls have set and the paths that they have added, as their modules stay too."""
        self._loaded = None
        (self._name, level, sys.argv, path), _ = self._load(call[0], set())

        if level != self._sent_level:
            self._sent_level = self._due_level = level
        elif self._due_level is None:
            self._due_level = logging.getLogger().level

        if path != self._sent_path:
            added = [entry for entry in sys.path if entry not in self._sent_path]
            sys.path[:] = path + added
            self._sent_path = path

        (self._runner, self._function, _), self._lasting_variables = self._load(call[1], set())
        self._loaded = call[:2]

    def _load(self, parts: tuple[bytes | str, ...], kept: set[str]) -> tuple[Any, set[str]]:
        content, *arrays = map(self._files.read_part, parts)
        return _script.load(content, arrays, kept)

    def _watched(self, change: Callable[..., None]) -> Callable[..., None]:
        """Wraps a function through which `os.environ` changes. What an import sets belongs to its module, and stays."""

        def change_variable(name: str | bytes, *value: str | bytes) -> None:
            change(name, *value)
            if any(frame.f_code.co_name == "_find_and_load" for frame, _ in traceback.walk_stack(sys._getframe())):
                return

            # `os.environ` notes the new value only after this function returns.
            key = os.fsencode(name)
            original = self._changed_variables.setdefault(key, os.environb.get(key))
            if original == (os.fsencode(value[0]) if value else None):
                self._changed_variables.pop(key, None)

        return change_variable


def _surroundings() -> tuple[str | None, list[str]]:
    """Returns the current folder, unless it was deleted, and the command line."""
    try:
        return os.getcwd(), list(sys.argv)
    except OSError:
        return None, list(sys.argv)


def _set_log_level(level: int) -> None:
    """Adds no handler, because the function's own `logging.basicConfig` would then do nothing."""
    logging.getLogger().setLevel(level)
    if logging.lastResort is not None:
        logging.lastResort.setLevel(min(level, logging.WARNING))
