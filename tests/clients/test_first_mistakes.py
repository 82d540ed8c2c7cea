"""The messages that a new user meets, and the manual's recipes to which they point."""

from __future__ import annotations

import json

import pytest
from harness.personal_queue import ann, queue
from manual import lines_of

__all__ = ["ann", "queue"]
pytestmark = pytest.mark.once


def test_the_wrong_file_option_points_to_the_right_one(ann):
    ann("mkdir tables; touch data.csv tables/a")
    for options, code, advice in [
        ("--input data.csv", 0, "write `./data.csv`"),
        ("--here --each tables/ --store x", 1, "omit --input, --store"),
        ("--each tables/ --input ./data.csv", 1, "add --store"),
        ("--each tables/ --cwd tables", 1, "change to that folder"),
        ("--here --input tables", 0, "$AZ_BATCH_TASK_WORKING_DIR"),
        ("--file lote:tables/a", 1, "with --input"),
        ("--table lote:tables/a", 1, "lote storage cp"),
        ("--each 'photos/*.jpg'", 1, "write `lote:photos/*.jpg`"),
        ("--input lote:tables/ --with . --folder tables", 1, "write `--with .`"),
        ("--input http://localhost/a", 1, "lote docs stored-jobs"),
        ("--each s3://bucket/", 1, "lote docs stored-jobs"),
    ]:
        assert advice in ann(f"lote submit --dry-run {options} -- true", code), options
    assert ann("lote submit --dry-run --input tables true") == "true\n"
    assert "lote docs stored-jobs" in ann("lote storage cp s3://bucket/a lote:tables", 1)
    assert "rclone sync" in ann("lote docs stored-jobs")


def test_a_second_section_of_a_sample_sheet_is_noticed(ann):
    ann(r"printf 'sample,index\nA,1\n[Cloud_Data]\nA,x\n' >sheet.csv")
    assert "line 3 (`[Cloud_Data]`) looks like" in ann("lote submit --dry-run --table sheet.csv echo {sample}")


def test_a_wrong_pattern_is_one_failure_and_no_view_prints_escape_codes(ann):
    ann(r"mkdir odd; touch odd/a odd/$'b\e[31m\342\200\256'; lote storage cp odd lote:odd")
    job = r"--id odd --each lote:odd/ --store {}.log --store {}.typo --store-in lote:made/$'\e[31m'/"
    views = [
        f"submit {job} --wait touch {{}}.log",
        "show odd",
        "queue",
        "job tasks odd",
        "job failures odd",
        "job files odd 2",
        "logs odd --all",
        "inspect task odd 2",
        "storage ls odd",
        "storage cp --dry-run lote:odd back",
    ]
    shown = ann("".join(f"lote {view} || true; " for view in views))
    assert r"b\u{1b}[31m" in shown and "Usage:" not in shown, shown
    assert [line for line in shown.splitlines() if "\x1b" in line or "\u202e" in line] == []

    (group,) = json.loads(ann("lote job failures odd --output json"))["groups"]
    assert group["count"] == 2 and group["said"].endswith("--store `{}.typo`")


def test_a_nightly_script_resumes_a_stored_job(ann):
    assert "lote docs stored-jobs" in ann("lote schedule create nightly --every 1d --each lote:scans/ wc {}", 1)

    ann("mkdir scans; echo one two >scans/a.txt")
    assert "first job starts now" in ann("\n".join(lines_of("docs/guides/stored-jobs.md", "schedule create")))
    ann("lote wait nightly:job-1; lote wait count; lote storage cp lote:counts counts")
    assert ann("cat counts/a.count") == "2\n"
