"""Runs many short calls of `lote.Executor` on a remote, of which one raises an exception and one crashes."""

from __future__ import annotations

import shutil
from collections.abc import Callable
from pathlib import Path

import cloudpickle
from manual import PROJECT

PROGRAM = """
import os, socket, sys, lote
from pathlib import Path

def mark(number):
    Path(f"{number}.{os.urandom(4).hex()}-run").touch()
    if number == 200:
        raise KeyError(number)
    if number == 220:
        os._exit(9)
    return socket.gethostname(), os.environ["LOTE_ATTEMPT"]

with lote.Executor(remote=[sys.argv[1]]) as pool:
    calls = [pool.submit(mark, number) for number in range(300)]

errors = {number: type(call.exception()) for number, call in enumerate(calls) if call.exception()}
assert errors == {200: KeyError, 220: lote.TaskError}, errors
assert all(len(list(Path().glob(f"{number}.*-run"))) == 1 for number in range(300) if number != 220)

tasks = {call.result() for call in calls if not call.exception()}
assert len(tasks) < 100, len(tasks)
print(*(host for host, _ in tasks))
"""


def run(project: Path, remote: str, run_in_project: Callable[[str], str]) -> set[str]:
    """Returns the names of the machines on which the calls ran."""
    for package in (PROJECT / "deploy/python/lote", Path(cloudpickle.__file__).parent):
        shutil.copytree(package, project / "packages" / package.name)
    (project / "calls.py").write_text(PROGRAM)
    return set(run_in_project(f"PYTHONPATH=$PWD/packages python3 calls.py {remote}").split())
