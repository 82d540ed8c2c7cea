"""Small programs that run with joblib's own backend and with Lote's.

Each prints the same with both, or Lote refuses it or warns, and names a remedy that works.
"""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path
from textwrap import dedent

import pytest
from executor_project import cluster_for_calls, enter_project
from joblib_programs import DIFFERENT, SAME

pytestmark = pytest.mark.once
cluster = pytest.fixture(cluster_for_calls, scope="module", name="cluster")

IMPORTS = "import os, joblib\nfrom joblib import Parallel, delayed\n"
#: With a process for each core, joblib gives each of them one thread.
OWN_BACKEND = """
def backend(n_jobs=max(2, joblib.cpu_count()), **options):
    return joblib.parallel_config("loky", n_jobs=n_jobs)
"""
LOTE_BACKEND = "from lote.joblib import backend\n"


def run(program: str, backend: str, folder: Path) -> subprocess.CompletedProcess[str]:
    folder.mkdir()
    (folder / "program.py").write_text(IMPORTS + backend + dedent(program))
    return subprocess.run([sys.executable, "program.py"], cwd=folder, capture_output=True, text=True, check=False)


def output_of(program: str, backend: str, folder: Path) -> str:
    done = run(program, backend, folder)
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.fixture(autouse=True)
def project(cluster, tmp_path, monkeypatch):
    enter_project(cluster, tmp_path, monkeypatch)
    for variable in ("OMP_NUM_THREADS", "OPENBLAS_NUM_THREADS"):
        monkeypatch.delenv(variable, raising=False)


@pytest.mark.parametrize("name", SAME)
def test_the_result_is_the_same(name, tmp_path):
    expected = output_of(SAME[name], OWN_BACKEND, tmp_path / "own")
    assert expected
    assert output_of(SAME[name], LOTE_BACKEND, tmp_path / "lote") == expected


@pytest.mark.parametrize("name", DIFFERENT)
def test_a_difference_is_named_and_its_remedy_works(name, tmp_path):
    difference = DIFFERENT[name]
    expected = output_of(difference.program, OWN_BACKEND, tmp_path / "own")
    assert difference.message in run(difference.program, LOTE_BACKEND, tmp_path / "lote").stderr

    program = difference.program
    for old, new in difference.remedy.items():
        program = program.replace(old, new)
    remedied = run(program, LOTE_BACKEND, tmp_path / "remedied")
    assert (remedied.returncode, remedied.stdout) == (0, expected), remedied.stderr
    assert difference.message not in remedied.stderr
