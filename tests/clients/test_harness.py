"""The harness does what the other tests count on. Most tests here run a small pytest of their own."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest
from harness.unix_users import new_user_id
from lote_cluster import wait_for

pytestmark = pytest.mark.once

FAILURES = """
import pytest
from harness.promises import NOTHING_IS_LOST, promise

@pytest.fixture(scope="module")
def shared():
    yield
    assert False

@pytest.mark.xdist_group("group")
@pytest.mark.parametrize("address", ["a@b"])
def test_race(address):
    assert False

def test_loss():
    with promise(NOTHING_IS_LOST):
        {}["acknowledged"]

def test_loss_behind_another_error():
    try:
        test_loss()
    finally:
        raise OSError

def test_skipped():
    pytest.skip("it needs root")

def test_last(shared):
    pass
"""

VARIABLES = """
import os, pytest

homes = {"/the/callers/home"}

@pytest.mark.parametrize("again", range(2))
def test_variables(again):
    assert not {"LOTE_DATA_DIR", "AZURE_BATCH_ENDPOINT", "LEFT"} & set(os.environ)
    assert os.environ["LOTE_SEED"] == "7"
    assert os.environ["LOTE_DISCOVER"] == "false"
    assert os.environ["HOME"] not in homes and os.listdir(os.environ["HOME"]) == []
    homes.add(os.environ["HOME"])
    os.environ |= {"LEFT": "behind"}
"""


def report_of(folder: Path, tests: str, *arguments: str, **variables: str) -> dict:
    (folder / "test_it.py").write_text(tests)
    plugins = ["-p", "harness.isolation", "-p", "harness.failures", "-p", "no:cacheprovider"]
    command = [sys.executable, "-m", "pytest", *plugins, "--failures=report.json", f"--basetemp={folder}/t", *arguments]
    environment = {**os.environ, "PYTHONPATH": str(Path(__file__).parents[1]), **variables}
    subprocess.run(command, cwd=folder, env=environment, timeout=100, check=False)
    return json.loads((folder / "report.json").read_text())


@pytest.mark.parametrize("arguments", [[], ["--numprocesses=1", "--dist=loadgroup"]], ids=["alone", "xdist"])
def test_only_a_race_gets_a_second_try(tmp_path, arguments):
    assert report_of(tmp_path, FAILURES, *arguments) == {
        "is_complete": True,
        "passed": 1,
        "failed": {
            "test_it.py::test_race[a@b]": None,
            "test_it.py::test_loss": "it broke a promise",
            "test_it.py::test_loss_behind_another_error": "it broke a promise",
            "test_it.py::test_last": "it failed while shared fixtures ended",
        },
        "skipped": {"it needs root": 1},
    }


def test_tests_that_never_ran_are_not_forgotten(tmp_path):
    assert not report_of(tmp_path, FAILURES, "--maxfail=1")["is_complete"]
    assert report_of(tmp_path, "import nothing", "-n1")["failed"] == {"test_it.py": "pytest could not collect it"}


def test_no_variable_and_no_home_is_inherited(tmp_path):
    callers = {"LOTE_DATA_DIR": "/x", "AZURE_BATCH_ENDPOINT": "x", "LOTE_SEED": "7", "HOME": "/the/callers/home"}
    report = report_of(tmp_path, VARIABLES, **callers)
    assert report == {"is_complete": True, "passed": 2, "failed": {}, "skipped": {}}


def test_a_gate_holds_until_it_opens(gate, second_gate):
    held = [subprocess.Popen(gate.words), subprocess.Popen(["sh", "-c", gate.poll])]
    wait_for("the process at the gate", lambda: gate.waiting() == [held[0].pid])
    second_gate.open()
    subprocess.run(second_gate.words, timeout=30, check=True)
    assert [process.poll() for process in held] == [None, None]
    gate.open()
    assert [process.wait(30) for process in held] == [0, 0]


def test_another_process_gets_another_user():
    own = [new_user_id(), new_user_id()]
    program = "from harness.unix_users import new_user_id; print(new_user_id())"
    other = subprocess.check_output([sys.executable, "-c", program], cwd=Path(__file__).parents[1], timeout=60)
    assert len({*own, int(other)}) == 3
