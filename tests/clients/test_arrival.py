"""Exit code 0 means that all results have arrived, and that none rests on a failed stage."""

from __future__ import annotations

import pytest
import stored_job_user

pytestmark = pytest.mark.once

lab = stored_job_user.lab
user = stored_job_user.user

CHECK = "make check@@ {options} --each in/ --store {{/}} --store-in ./mid 'grep -v bad {{}} >{{/}}'"
MERGE = "make merge@@ {options} --input {input} --store all 'cat $(find . -name \"*.txt\" | sort) >all'"


def test_a_pipeline_goes_on_without_failed_samples_only_if_asked(user):
    strict, skipping = CHECK.format(options=""), CHECK.format(options="--skip-failed")
    merge = MERGE.format(options="", input="./mid/")
    user.write({"in/a.txt": "a\n", "in/b.txt": "b\n", "mid/.gitkeep": ""})
    user(strict)
    assert len(user(strict).splitlines()) == 1

    user.write({"in/a.txt": "new a\n", "in/b.txt": "bad\n"})
    user(strict, 1)
    assert (user.read("mid")["a.txt"], user.read("mid")["b.txt"]) == ("new a\n", "b\n")
    assert "--as-is check@@" in user(merge, 1)
    assert "--as-is check@@" in user("submit --input lote:check@@/ true", 1)
    user(MERGE.format(options="--as-is check@@", input="./mid/"))
    assert user.files("merge@@") == {"all": "new a\nb\n"}

    user(skipping)
    assert set(user.read("mid")) == {".gitkeep", ".lote-stage", "a.txt"}
    assert "skipped 1 failed input: `in/b.txt`" in user(merge)
    assert user.files("merge@@") == {"all": "new a\n"}

    user.write({"in/b.txt": "new b\n"})
    assert "skipped" not in user(skipping) + user(merge)
    assert user.files("merge@@") == {"all": "new a\nnew b\n"}

    user.write({"in/a.txt": "bad\n", "in/b.txt": "bad\n"})
    assert "skips nothing" in user(skipping, 1)


def test_a_job_that_has_waited_checks_its_earlier_stage_at_its_start(user):
    user("submit --id first@@ --hold --store {} --store-in lote:first@@ --shell 'test {} = a && touch {}' ::: a b")
    user("submit --id strict@@ --after first@@:any --input lote:first@@/ true")
    user("submit --id lax@@ --after first@@:any --as-is first@@ --input lote:first@@/ true")
    user("job release first@@")
    assert "job `first@@`" in user("wait strict@@", 1)
    user("wait lax@@")


def test_results_keep_their_modes_and_get_one_time(user):
    line = "mkdir p; touch p/run p/key; chmod 4755 p/run; chmod 600 p/key"
    user(f"make pack@@ --store p/ --store-in ./out '{line}'")
    user("storage cp lote:pack@@ ./copy")
    for folder in ["out", "copy"]:
        run, key = ((user.folder / folder / "p" / name).stat() for name in ["run", "key"])
        assert (run.st_mode & 0o7700, key.st_mode & 0o7777) == (0o700, 0o600)
        assert folder == "copy" or run.st_mtime_ns == key.st_mtime_ns

    assert "link" in user(f"make pack@@ --store p/ '{line}; ln -s . p/self'", 1)


def test_a_stored_jobs_line_has_pipefail(user):
    job = "submit --wait --store o --store-in lote:piped@@ --shell"
    assert "set +o pipefail;" in user(f"{job} 'yes | head -1 >o'", 1)
    user(f"{job} 'set +o pipefail; yes | head -1 >o'")


@pytest.mark.parametrize("option", ["--store", "--collect"])
def test_a_name_must_match_in_each_task_and_a_wildcard_in_some(user, option):
    def submit(pattern: str, code: int) -> str:
        return user(f"submit --wait {option} {pattern} touch ::: a.out b.log", code)

    submit("*.out", 0)
    assert "`*.png`" in submit("*.png", 1)
    assert "a.out" in submit("a.out", 1)


def test_a_resume_refuses_to_mix_values_of_a_variable(user):
    resume = "submit --id crf@@ --resume --wait --env CRF={} {} --shell 'echo $CRF {{}}' ::: {}"
    user(resume.format(20, "", "a"))
    user(resume.format(20, "", "a b"))
    assert "$CRF" in user(resume.format(40, "", "a b c"), 1)
    user(resume.format(40, "--as-is crf@@", "a b c"))
    assert user("logs crf@@") == "20 a\n20 b\n40 c\n"
