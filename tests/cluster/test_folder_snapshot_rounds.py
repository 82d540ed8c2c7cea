"""A round of `--sync` is a state that the task's folder had, so a task resumes from it when its machine never returns."""

from __future__ import annotations

import sqlite3
from contextlib import closing
from pathlib import Path

import pytest
from harness.promises import NOTHING_IS_LOST, promise
from harness.releases import released  # noqa: F401
from lote_cluster import wait_for
from results_lab import PATIENCE, ResultsLab
from rig.process import crash_host

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(500)]

#: Adds three rows to an open file and to an open database, and notes its position after each. Its first run then waits.
ROWS = """
import os, sqlite3, sys
from pathlib import Path

start = int(Path("position").read_text()) if os.path.exists("position") else 0
rows = open("rows", "a", buffering=1)
study = sqlite3.connect("study.db", isolation_level=None)
study.execute("pragma journal_mode = wal")
study.execute("create table if not exists trials (number)")

for number in range(start + 1, start + 4):
    print(number, file=rows)
    study.execute("insert into trials values (?)", [number])
    Path("position").write_text(str(number))
if not start:
    os.system(sys.argv[1])
"""


def lose_n2_for_good(lab: ResultsLab) -> None:
    crash_host(lab.network.hosts["n2"])
    lab.operate("lote host resume n3")


def start_lab(network, folder: Path, program: Path | None = None) -> ResultsLab:
    lab = ResultsLab(network, folder, program=program)
    lab.operate("lote pool set main --wait-for-machine 10s; lote host drain n3")
    return lab


def test_a_task_resumes_with_the_rows_and_commits_of_its_open_files(network, folder, gate):
    lab = start_lab(network, folder)
    (lab.project / "rows.py").write_text(ROWS)
    submit = f"""sbatch --parsable -x n1 -o /dev/null --wrap 'python3 rows.py "{gate.wait}"'"""
    job = lab.anna(f"LOTE_SYNC=rows:position:study.db {submit}").split()[-1]

    wait_for("a round with three rows", lambda: lab.read("position") == "3", PATIENCE)
    assert "--sync last saved the changed files" in lab.anna(f"lote job show @{job}")
    lose_n2_for_good(lab)
    assert lab.anna(f"await ended {job}; sacct -nXP -j {job} -o state") == "COMPLETED\n"
    assert "any other files that it had written are missing" in lab.anna(f"lote job show @{job}")

    assert [path.name for path in lab.project.glob("study.db*")] == ["study.db"]
    with closing(sqlite3.connect(f"file:{lab.project}/study.db?immutable=1", uri=True)) as study:
        trials = [number for (number,) in study.execute("select number from trials")]
    with promise(NOTHING_IS_LOST):
        assert lab.read("rows").split() == list("123456") and trials == [1, 2, 3, 4, 5, 6]


def test_a_round_of_the_release_arrives_and_is_resumed_from(network, folder, released, gate):  # noqa: F811
    lab = start_lab(network, folder, program=released)
    first_run = f"echo saved >model; exec 3>events; echo 1 >&3; {gate.wait}"
    script = f"if [ -e model ]; then ls model events >found; else {first_run}; fi"
    job = lab.anna(f"LOTE_SYNC=model:events sbatch --parsable -x n1 -o /dev/null --wrap '{script}'").split()[-1]
    wait_for("the round", lambda: lab.read("events") == "1\n", PATIENCE)

    crash_host(lab.network.hosts["n2"])
    del lab.members["n2"]
    lab.upgrade()
    lab.operate("lote host resume n3")
    lab.anna(f"await ended {job}")

    with promise(NOTHING_IS_LOST):
        assert [lab.read(name) for name in ("model", "events", "found")] == ["saved\n", "1\n", "events\nmodel\n"]


def test_the_upload_of_a_sparse_result_ends_with_its_job(network, folder):
    lab = start_lab(network, folder)
    lab.anna("submit sparse -- truncate -s 1T data")

    counters = Path(f"/proc/{lab.members['n2'].pid}/io")
    wait_for("the upload", lambda: int(counters.read_text().split()[1]) > 200e6, PATIENCE)
    lab.anna("lote job delete sparse")
    wait_for("the end of the upload", lambda: list(folder.glob("w-n2/folders/unsent/*/upper0/data")), PATIENCE)
