"""Runs calls in a task. Modules, the environment and the script's global variables pass from one call to the next.

What a call changes in its process is never undone, because a cache may remember that the change was made. Instead, a
call that leaves another folder or command line behind is the task's last.
"""

from __future__ import annotations

import os
import pickle
import sys
import traceback
from collections.abc import Callable
from typing import Any

from . import _generators, _inner_pools, _output, _script, _shared_memory
from ._files import CallFiles, StoredCall
from ._pickles import dump_exception, dumps
from ._settings.set_up import Parts, SetUp


class Caller:
    def __init__(self, files: CallFiles, spares: bytes | str) -> None:
        self._files = files
        #: Returns the pickle of the spares that belong to the current call.
        self.fetch_spares: Callable[[], bytes | memoryview] = lambda: files.read_part(spares)
        #: Whether a call has changed the process, so that no other may run in it.
        self.is_spent = False
        #: The lasting pickle that is loaded.
        self._loaded: Parts | None = None
        self._set_up = SetUp(lambda parts: self._load(parts, self._initialized_variables)[0])
        self._is_initialized = False
        #: The script's variables and the global random generators that stay as the initializer has left them.
        self._initialized_variables: set[str] = set()
        self._initialized_generators: set[str] = set()
        self._has_gpu = bool(os.environ.get("LOTE_GPUS"))

        _script.replace_main(self._spares)
        _inner_pools.prepare()
        _output.replace_streams()

    def run(self, call: StoredCall) -> tuple[bool, bytes]:
        """Returns whether the call has raised, and its output with the pickle of its exception or result."""
        try:
            return False, _output.attach(self._run(call))
        except BaseException as error:  # noqa: BLE001, as the caller gets it
            traceback.print_exc()
            # After some errors of CUDA, all its later operations in the process fail too.
            self.is_spent |= self._has_gpu
            return True, _output.attach(dump_exception(error))
        finally:
            # A copy is watched only by the call that has loaded it.
            if _shared_memory.forget_copies():
                self._loaded = None

    def _run(self, call: StoredCall) -> bytes:
        settings, lasting, *others = call
        has_assigned = self._set_up.prepare_modules(settings)
        if self._set_up.initializer and not self._is_initialized:
            self._initialize()
        if has_assigned or lasting != self._loaded:
            self._load_lasting(lasting)

        # Each pickle brings global variables, and the call's first copy of each stays.
        function = self._function
        kept = self._lasting_variables
        for parts in others:
            (own_function, arguments), brought = self._load(parts, kept)
            function = function if own_function is None else own_function
            kept = kept | brought
        _script.update_spares(self._spares, kept)

        # Loading has imported the user's modules, which may have set seeds and levels.
        _generators.reseed_global_ones(self._initialized_generators)
        self._set_up.prepare_libraries()

        surroundings = _surroundings()
        try:
            with _output.Copying():
                result = self._runner(function, arguments)
        finally:
            self.is_spent |= _surroundings() != surroundings

        _shared_memory.refuse_writes(self._name)
        try:
            return dumps(result)
        except Exception as error:
            raise pickle.PicklingError(f"the result of `{self._name}` cannot be sent: {error}") from error

    def _initialize(self) -> None:
        (initializer, arguments), brought = self._load(self._set_up.initializer, set())
        self._set_up.prepare_libraries()
        _generators.reseed_global_ones()
        earlier_variables = dict(_script.variables())
        earlier_states = _generators.global_states()

        try:
            with _output.Copying():
                initializer(*arguments)
        except BaseException as error:
            from concurrent.futures.process import BrokenProcessPool

            raise BrokenProcessPool(f"the executor's initializer raised {error!r}") from error

        self._is_initialized = True
        states = _generators.global_states()
        self._initialized_generators = {module for module in states if states[module] != earlier_states.get(module)}
        for name, value in list(_script.variables().items()):
            is_assigned = name not in earlier_variables or value is not earlier_variables[name]
            # Later pickles refer to these definitions, unless a notebook has replaced them.
            if is_assigned or (name in brought and not _script.top_level_name(value)):
                self._initialized_variables.add(name)

    def _load_lasting(self, parts: Parts) -> None:
        self._loaded = None
        (self._name, self._runner, self._function, _), brought = self._load(parts, self._initialized_variables)
        self._lasting_variables = brought | self._initialized_variables
        self._loaded = parts

    def _spares(self) -> _script.Spares:
        spares: _script.Spares = pickle.loads(self.fetch_spares())
        return spares

    def _load(self, parts: Parts, kept: set[str]) -> tuple[Any, set[str]]:
        content, *arrays = map(self._files.read_part, parts)
        return _script.load(content, arrays, kept)


def _surroundings() -> tuple[str | None, list[str]]:
    """Returns the current folder, unless it was deleted, and the command line."""
    try:
        return os.getcwd(), list(sys.argv)
    except OSError:
        return None, list(sys.argv)
