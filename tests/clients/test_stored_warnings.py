"""A stored job says when its inputs are copied too often."""

from __future__ import annotations

import pytest
import stored_job_user
from harness.signed_in import visit

pytestmark = pytest.mark.once

lab = stored_job_user.lab
user = stored_job_user.user


def test_the_check_of_earlier_stages_ends_at_a_plain_job(user):
    user("submit --id plain@@ --wait true")
    stored = "submit --resume --wait --store out --store-in lote:out@@/%s --id %s@@ --after %s@@ touch out"
    assert "job `plain@@` has no `lote:` paths" in user(stored % ("first", "first", "plain"))
    assert "has no `lote:` paths" not in user(stored % ("second", "second", "first"))


def test_many_copies_of_a_common_input_get_a_note(user):
    user.upload("in@@", {str(number): "x" for number in range(100)})
    job = "submit --dry-run --input lote:in@@/ --array"
    assert "its own copy" not in user(f"{job} 1-1000 true")
    assert "each of the 1001 tasks gets its own copy" in user(f"{job} 1-1001 true")


def test_a_sweep_that_is_too_large_is_refused_with_its_size(user):
    user.upload("in@@", {str(number): "x" for number in range(10)})
    (user.folder / "values").write_text("".join(f"{number}\n" for number in range(25_001)))
    (user.folder / "fewer").write_text("".join(f"{number}\n" for number in range(20_000)))
    job = "submit --each lote:in@@/ --store {1}-{2} cp {1} {1}-{2}"

    said = user(f"{job} :::: values", 1)
    assert "has 250010 tasks" in said and "at most 250000" in said and "version" not in said, said
    said = user(f"{job} {'x' * 30_000} :::: fewer", 1)
    assert "at least 5723 MiB" in said and "at most 128 MiB" in said, said

    for number in range(65):
        (user.folder / f"part{number}").mkdir()
    folders = " ".join(f"--with part{number}" for number in range(65))
    assert "needs 65 folders" in user(f"submit --dry-run --input lote:in@@/ {folders} true", 1)


def test_the_console_does_not_copy_a_job_without_its_project(user):
    (user.folder / "model").mkdir()
    user("submit --id model@@ --hold --with model --store out --store-in lote:out@@ touch out")
    assert "folders from your machine (--with)" in visit(user.person)(f"/new/job?like=model{user.id}")


def test_a_resume_notices_another_project_with_the_same_id(user):
    user.upload("in@@", {"a": "text"})
    job = "submit --id index@@ --resume --wait --each lote:in@@/ --store out --store-in lote:{}@@ touch out"
    assert "another --id" not in user(job.format("first")) + user(job.format("first"))
    assert "last stored its results in lote:first@@/, not in lote:second@@/" in user(job.format("second"))
