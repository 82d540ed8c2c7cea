"""Each program prints the same with a process pool and with Lote, or is refused or warned of with a remedy that works."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path
from textwrap import dedent, indent

import pytest
from executor_oracle_programs import ORACLE_PROGRAMS
from executor_programs import PROGRAMS, Program
from executor_project import cluster_for_calls, enter_project

pytestmark = pytest.mark.once
cluster = pytest.fixture(cluster_for_calls, scope="module", name="cluster")

#: One process, so that the pool's result does not depend on which process gets a call.
PROCESS_POOL = """
import concurrent.futures, functools, multiprocessing
multiprocessing.set_start_method("fork", force=True)
Executor = functools.partial(concurrent.futures.ProcessPoolExecutor, 1)
"""
SPAWNING_POOL = """
import concurrent.futures, functools, multiprocessing
Executor = functools.partial(concurrent.futures.ProcessPoolExecutor, 1, multiprocessing.get_context("spawn"))
"""
LOOP = """
import concurrent.futures
class Executor(concurrent.futures.Executor):
    def __init__(self, initializer=lambda: None, initargs=()):
        initializer(*initargs)
    def submit(self, function, /, *args, **kwargs):
        future = concurrent.futures.Future()
        try:
            future.set_result(function(*args, **kwargs))
        except Exception as error:
            future.set_exception(error)
        return future
"""
LOTE = "from lote import Executor"
#: A part of each kind of warning about a difference.
WARNINGS = ("random generator", "only the global variables")
#: Every change is tested with these, and the long run with all.
ONE_OF_EACH_KIND = (
    "random-imported-function",
    "numpy-global-generator",
    "load-an-object-of-a-class-that-the-call-does-not-name",
    "cached-functions",
    "result-leaves-its-class-alone",
    "inner-spawn",
    "memmap-that-is-written",
)
ORACLE_SAMPLE = (
    "attribute-that-a-later-import-reads",
    "items",
    "function-that-the-script-registers",
    "lock-that-the-call-uses",
    "decimal",
    "initializer",
    "prints-warnings-and-records",
    "log-file-of-the-script",
    "warning-filters",
    "variable-set-in-the-block",
)


def run(program: Program, executor: str, folder: Path, *, is_remedied: bool = False) -> subprocess.CompletedProcess:
    block = indent(dedent(program.main), " " * 8)
    main = f"if __name__ == '__main__':\n    with Executor({program.keywords}) as pool:\n{block}"
    files = {"script.py": f"{executor}\n{dedent(program.top)}\n{main}\n", "helper.py": dedent(program.helper)}

    folder.mkdir()
    for name, text in (files | program.files).items():
        if is_remedied:
            for old, new in program.remedy.items():
                text = text.replace(old, new)
        (folder / name).write_text(text)
    done = subprocess.run(
        [sys.executable, "script.py"], cwd=folder, capture_output=True, text=True, timeout=100, check=False
    )
    # Each executor's first lines have another length.
    done.stderr = re.sub(r"script\.py:\d+", "script.py", done.stderr.replace(str(folder), ""))
    return done


def check(program: Program, folder: Path) -> None:
    expected = run(program, PROCESS_POOL, folder / "pool")
    assert expected.returncode == 0 and expected.stdout, expected.stderr

    found = run(program, LOTE, folder / "lote")
    if program.refusal:
        assert found.returncode != 0 and program.refusal in found.stderr, found.stdout + found.stderr
    elif program.warning:
        assert found.returncode == 0 and program.warning in found.stderr, found.stdout + found.stderr

    if program.refusal or program.warning:
        expected = run(program, PROCESS_POOL, folder / "pool-remedied", is_remedied=True)
        found = run(program, LOTE, folder / "lote-remedied", is_remedied=True)
    assert (found.returncode, found.stdout) == (0, expected.stdout), found.stderr
    assert not [warning for warning in WARNINGS if warning in found.stderr]


def check_against_the_oracle(program: Program, folder: Path) -> None:
    expected = run(program, LOOP, folder / "loop")
    assert expected.returncode == 0 and expected.stdout, expected.stderr
    for name, pool in [("fork", PROCESS_POOL), ("spawn", SPAWNING_POOL)]:
        found = run(program, pool, folder / name)
        assert (found.returncode, found.stdout, found.stderr) == (0, expected.stdout, expected.stderr), name

    found = run(program, LOTE, folder / "lote")
    if program.refusal:
        assert found.returncode != 0 and program.refusal in found.stderr, found.stdout + found.stderr
    else:
        errors = "".join(line for line in found.stderr.splitlines(True) if not line.startswith("lote: "))
        assert (found.returncode, found.stdout, errors) == (0, expected.stdout, expected.stderr)


@pytest.fixture(autouse=True)
def project(cluster, tmp_path, monkeypatch):
    enter_project(cluster, tmp_path, monkeypatch)


@pytest.mark.parametrize("name", ONE_OF_EACH_KIND)
def test_one_program_of_each_kind(tmp_path, name):
    check(PROGRAMS[name], tmp_path)


@pytest.mark.parametrize("name", [name for name in PROGRAMS if name not in ONE_OF_EACH_KIND])
def test_the_other_programs(tmp_path, name):
    check(PROGRAMS[name], tmp_path)


@pytest.mark.parametrize("name", ORACLE_SAMPLE)
def test_lote_agrees_with_the_loop_fork_and_spawn(tmp_path, name):
    check_against_the_oracle(ORACLE_PROGRAMS[name], tmp_path)


@pytest.mark.parametrize("name", [name for name in ORACLE_PROGRAMS if name not in ORACLE_SAMPLE])
def test_the_other_programs_of_the_oracle(tmp_path, name):
    check_against_the_oracle(ORACLE_PROGRAMS[name], tmp_path)


def test_each_call_of_a_sweep_gets_its_own_values_in_a_large_module(tmp_path):
    helper = """
    import numpy
    globals().update({f"CONSTANT_{number}": [0] * 50 for number in range(1_000)})
    RATE, OPTIONS, WEIGHTS = 0, dict.fromkeys(range(1_000), 0), numpy.zeros(1, int)
    def work(): return RATE, OPTIONS[0], int(WEIGHTS[0])
    """
    main = """
    calls = []
    for value in range(6):
        helper.RATE = helper.OPTIONS[0] = helper.WEIGHTS[0] = value
        calls.append(pool.submit(helper.work))
    print([call.result() for call in calls])
    """
    found = run(Program("import helper", main, helper), LOTE, tmp_path / "lote")
    assert found.stdout == f"{[(value,) * 3 for value in range(6)]}\n", found.stderr


def test_a_task_repeats_a_set_up_on_demand_and_gets_a_large_item(tmp_path):
    helper = """
    import mimetypes, sqlite3
    DATA, _is_ready, _database = {}, False, None
    def set_up():
        global _is_ready
        if not _is_ready:
            mimetypes.add_type("image/shot", ".shot")
            _is_ready = True
    def _connect():
        global _database
        _database = sqlite3.connect(":memory:")
    def work():
        set_up()
        if _database is None: _connect()
        return mimetypes.guess_type("a.shot")[0], _database.total_changes, len(DATA["train"])
    """
    top = "import helper\nhelper.DATA['train'] = bytes(17_000_000)"
    main = "helper.work()\nprint(*pool.submit(helper.work).result())"

    found = run(Program(top, main, helper), LOTE, tmp_path / "lote")
    assert found.stdout == "image/shot 0 17000000\n", found.stderr


def test_an_import_works_with_another_hook_and_does_not_copy_a_large_array(tmp_path):
    # Pickling a `numpy.memmap` would read its whole file.
    helper = """
    import numpy
    class Mapped(numpy.ndarray):
        def __reduce_ex__(self, protocol): print("copied")
    DATA = numpy.zeros(20_000_000, "u1").view(Mapped)
    """
    top = """
    import sys
    class Hook:
        def find_spec(self, *args):
            return next(filter(None, (other.find_spec(*args) for other in sys.meta_path if other is not self)), None)
    sys.meta_path.append(Hook())
    try: import missing
    except ImportError: import helper
    """
    found = run(Program(top, "print('imported')", helper), LOTE, tmp_path / "lote")
    assert found.stdout == "imported\n", found.stderr
