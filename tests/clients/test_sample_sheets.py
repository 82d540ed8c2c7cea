"""Sample sheets: rows that are commented out, lists that are too long, and corrected rows in a pipeline."""

from __future__ import annotations

import csv
import io
import shlex
import subprocess

import pytest
from lote_cluster import Cluster, binary
from typed import typed

pytestmark = pytest.mark.once

ROWS_MAX = 10_000_000


@pytest.fixture(scope="module")
def own():
    cluster = Cluster("sheets", workers=1, variables={"LOTE_TASK_USERS": "worker"})
    try:
        cluster.start()
        yield cluster
    finally:
        cluster.remove()


@pytest.fixture
def lote(own, tmp_path):
    return typed(own.data_dir, tmp_path)


@pytest.fixture
def sheet(tmp_path):
    """A table whose second row names a file that does not exist."""
    (tmp_path / "a.fq").write_text("a\n")
    (tmp_path / "b.fq").write_text("b\n")
    path = tmp_path / "s.csv"
    path.write_text("sample,reads\nA,a.fq\nB,typo.fq\n")
    return path


def stage(lote, job: str, line: str, *options: str) -> str:
    """Submits or resumes a job over the table, and returns the messages."""
    code, _, said = lote("submit", "--id", job, "--resume", "--table", "s.csv", *options, "--shell", line)
    assert code == 0, said
    return said


def tasks(lote, job: str) -> list[tuple[str, str, str]]:
    rows = csv.DictReader(io.StringIO(lote("job", "tasks", job, "--csv")[1]))
    return [(row["task"], row["input"], row["result"]) for row in rows]


def test_a_row_that_is_commented_out_does_not_run(lote):
    table = "id,file\n#q2:types,text\n# a\n#controls\n#b,2\nc,3\n"
    code, commands, said = lote("submit", "--dry-run", "--table", "-", "x", "{file}", input=table)

    assert (code, commands) == (0, "x 2\nx 3\n")
    assert "skipped 3 rows that begin" in said and "1 row that begins with `#` will run" in said


@pytest.mark.parametrize(
    ("line", "reason"),
    [
        ("{lote} --table rows x", f"at most {ROWS_MAX}"),
        ("{lote} x :::: <(cat rows)", f"at most {ROWS_MAX}"),
        ("yes | {lote} --each - x", f"at most {ROWS_MAX}"),
        ("{lote} -0 --each /dev/zero x", "NUL bytes"),
    ],
)
def test_a_list_that_is_too_long_is_refused_in_little_memory(own, tmp_path, line, reason):
    (tmp_path / "rows").write_text("a\n" * (ROWS_MAX + 2))
    command = shlex.join([str(binary()), "submit", "--data-dir", str(own.data_dir), "--dry-run"])
    script = "ulimit -d 400000; " + line.format(lote=command)

    ended = subprocess.run(["bash", "-c", script], cwd=tmp_path, capture_output=True, text=True, check=False)
    assert ended.returncode == 1 and reason in ended.stderr, ended.stderr


def test_a_corrected_row_repairs_the_stages_that_follow(lote, sheet, tmp_path):
    align = ("align", "cp {reads} {sample}.bam")
    stats = ("stats", 'echo "$LOTE_ENTRY" > {sample}.stats', "--after", "align:each")
    label = ("label", "echo {reads} >> {sample}.label", "--after", "stats:each")
    stage(lote, *align, "--hold")
    stage(lote, *stats)
    stage(lote, *label)
    assert lote("submit", "--id", "report", "--after", "label", "cat", "A.label", "B.label")[0] == 0
    lote("job", "release", "align")
    assert lote("job", "wait", "report")[0] == 1
    assert "has changed" not in lote("job", "retry", "align", "--wait")[2]
    assert lote("job", "wait", "report")[0] == 1

    sheet.write_text(sheet.read_text().replace("typo", "b"))
    assert f"the table {sheet} has changed" in lote("job", "retry", "align", "--wait")[2]
    assert lote("job", "wait", "report")[0] == 1

    # `stats` follows by itself. The command of `label` has the old cell, so it must not run.
    said = stage(lote, *align)
    assert "task 2: the row `B b.fq` replaces `B typo.fq`" in said and "`--id label --resume`" in said, said
    assert lote("job", "wait", "align", "stats")[0] == 0
    assert (tmp_path / "B.stats").read_text() == "B b.fq\n"

    assert "2 done, 0 waiting or running, 0 to run" in stage(lote, *stats)
    assert "replaces `B typo.fq`" in stage(lote, *label)
    assert lote("job", "wait", "report")[0] == 0
    assert lote("job", "cat", "report")[1] == "a.fq\nb.fq\n"
    for job in ("align", "stats", "label"):
        assert tasks(lote, job) == [("1", "A a.fq", "done"), ("2", "B b.fq", "done")]


def test_a_replaced_row_waits_for_a_stage_that_runs_it_as_a_new_task(lote, sheet, tmp_path):
    (tmp_path / "typo.fq").write_text("")
    copy = ("copy", "cp {reads} {sample}.bam")
    check = ("check", "test -s {sample}.bam", "--after", "copy:each")
    stage(lote, *copy)
    stage(lote, *check)
    assert lote("job", "wait", "check")[0] == 1

    sheet.write_text(sheet.read_text().replace("typo", "b") + "C,a.fq\n")
    assert "1 changed row will run as a new task" in stage(lote, *copy, "--hold")
    stage(lote, *check)
    assert tasks(lote, "check")[1:] == [("2", "B b.fq", "waiting"), ("4", "C a.fq", "waiting")]

    lote("job", "release", "copy")
    assert lote("job", "wait", "check")[1] == "job check: 3 succeeded, 0 failed\n"
