"""The program of a task, which runs one call: `python -m lote._task FOLDER MANIFEST TASK`."""

from __future__ import annotations

import logging
import pickle
import sys
import traceback
from pathlib import Path

from . import _generators, _inner_pools, _script, _shared_memory
from ._files import PREFIX, CallFiles
from ._job import RAISED_EXIT_CODE
from ._pickles import dump_exception, dumps


def main(folder: str, manifest: str, task: str) -> None:
    # The function may change the working directory.
    files = CallFiles(Path(folder).absolute())
    try:
        sys.path[:], pickles = files.read_call(manifest, task)
    except PermissionError:
        sys.exit(f"lote: the task does not run as the owner of {folder}; start the worker with `--task-users people`")
    except FileNotFoundError:
        sys.exit(
            f"lote: {files.folder} does not exist on this machine. "
            'If the machine has its own copy of your folder, pass bring="always". '
            f"If .loteignore excludes the executor's files, add the line `!{PREFIX}*` to it. "
            "If you retried a call that had already finished, submit it again from Python instead"
        )

    try:
        result = _call(pickles)
    except BaseException as error:  # noqa: BLE001, as the caller gets it
        traceback.print_exc()
        files.write_outcome(f"{task}.error", dump_exception(error))
        sys.exit(RAISED_EXIT_CODE)
    files.write_outcome(f"{task}.result", result)


def _call(pickles: list[list[bytearray]]) -> bytes:
    _script.replace_main(pickle.loads(pickles.pop(0)[0]))
    _inner_pools.prepare()
    (name, log_level, function), arguments = (_script.load(parts[0], parts[1:]) for parts in pickles)
    # The pickles count towards the task's memory.
    pickles.clear()

    # Loading has imported the user's modules, which may have set seeds and levels.
    _generators.reseed_global_ones()
    _set_log_level(log_level)

    result = function(arguments)
    _shared_memory.refuse_writes(name)
    try:
        return dumps(result)
    except Exception as error:
        raise pickle.PicklingError(f"the result of `{name}` cannot be sent: {error}") from error


def _set_log_level(level: int) -> None:
    """Adds no handler, because the function's own `logging.basicConfig` would then do nothing."""
    logging.getLogger().setLevel(level)
    if logging.lastResort is not None:
        logging.lastResort.setLevel(min(level, logging.WARNING))


if __name__ == "__main__":
    words = sys.argv[1:]
    # A function that parses the command line must not find ours.
    del sys.argv[1:]
    main(*words)
