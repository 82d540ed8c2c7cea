"""Runs calls in a task. Only modules and the script's global variables pass from one call to the next."""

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
        #: The settings and the lasting pickle that are loaded.
        self._loaded: StoredCall | None = None
        self._previous_variables: dict[bytes, bytes | None] = {}

        _script.replace_main(lambda: pickle.loads(self.fetch_spares()))
        _inner_pools.prepare()
        vars(os).update(putenv=self._undoable(os.putenv), unsetenv=self._undoable(os.unsetenv))

    def run(self, call: StoredCall) -> tuple[bool, bytes]:
        """Returns whether the call has raised, and the pickle of its exception or result."""
        try:
            return False, self._run(call)
        except BaseException as error:  # noqa: BLE001, as the caller gets it
            traceback.print_exc()
            return True, dump_exception(error)
        finally:
            self._undo_changes()

    def _run(self, call: StoredCall) -> bytes:
        is_new = call[:2] != self._loaded
        if is_new:
            self._loaded = None
            (self._name, self._log_level, self._argv, sys.path[:]), _ = self._load(call[0], set())
        sys.argv = list(self._argv)
        if is_new:
            (self._runner, self._function, _), self._lasting_variables = self._load(call[1], set())
            self._loaded = call[:2]

        # Each pickle brings global variables, and the call's first copy of each stays.
        function = self._function
        kept = self._lasting_variables
        for parts in call[2:]:
            (own_function, arguments), brought = self._load(parts, kept)
            function = function if own_function is None else own_function
            kept = kept | brought

        # Loading has imported the user's modules, which may have set seeds and levels.
        _generators.reseed_global_ones()
        if is_new:
            _set_log_level(self._log_level)

        folder = os.getcwd()
        try:
            result = self._runner(function, arguments)
        finally:
            os.chdir(folder)

        _shared_memory.refuse_writes(self._name)
        try:
            return dumps(result)
        except Exception as error:
            raise pickle.PicklingError(f"the result of `{self._name}` cannot be sent: {error}") from error

    def _load(self, parts: tuple[bytes | str, ...], kept: set[str]) -> tuple[Any, set[str]]:
        content, *arrays = map(self._files.read_part, parts)
        return _script.load(content, arrays, kept)

    def _undoable(self, change: Callable[..., None]) -> Callable[..., None]:
        """Wraps a function through which `os.environ` changes. What an import sets stays, as the module does."""

        def change_variable(name: str | bytes, *value: str | bytes) -> None:
            if not any(frame.f_code.co_name == "_find_and_load" for frame, _ in traceback.walk_stack(sys._getframe())):
                self._previous_variables.setdefault(os.fsencode(name), os.environb.get(os.fsencode(name)))
            change(name, *value)

        return change_variable

    def _undo_changes(self) -> None:
        for name, value in list(self._previous_variables.items()):
            os.environb[name] = value or b""
            if value is None:
                del os.environb[name]
        self._previous_variables.clear()

        _script.forget_spares()
        # A copy is watched only by the call that has loaded it.
        if _shared_memory.forget_copies():
            self._loaded = None


def _set_log_level(level: int) -> None:
    """Adds no handler, because the function's own `logging.basicConfig` would then do nothing."""
    logging.getLogger().setLevel(level)
    if logging.lastResort is not None:
        logging.lastResort.setLevel(min(level, logging.WARNING))
