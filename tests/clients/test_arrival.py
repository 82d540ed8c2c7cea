"""Exit code 0 means that all results have arrived, and that none rests on a failed stage."""

from __future__ import annotations

import pytest
import stored_job_user
from lote_cluster import binary, wait_for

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


def test_a_task_whose_input_was_skipped_is_skipped_too(user):
    user.write({"in/a.txt": "a\n", "in/b.txt": "bad\n"})
    check = CHECK.format(options="--skip-failed")
    count = "make count@@ {} --input lote:check@@/{{}} --store {{}}.n 'wc -l <{{}} >{{}}.n' ::: a.txt b.txt"
    user(check)
    user(count.format(""), 1)
    assert "job `count@@` has skipped 1 failed input: `b.txt`" in user(count.format("--skip-failed"))
    assert set(user.files("count@@")) == {"a.txt.n"}

    user.write({"in/b.txt": "b\n"})
    user(check)
    assert "skipped" not in user(count.format("--skip-failed"))
    assert set(user.files("count@@")) == {"a.txt.n", "b.txt.n"}
    assert "skips nothing" in user(count.format("--skip-failed") + " misspelt.txt", 1)


def test_a_job_that_has_waited_reads_a_stage_that_skips_failed_samples(user):
    user.write({"in/a.txt": "a\n", "in/b.txt": "bad\n"})
    user(CHECK.format(options="--skip-failed"))
    user("submit --id other@@ --hold true")
    user("submit --id later@@ --after other@@ --input lote:check@@/ cat a.txt")
    user("job release other@@")
    user("wait later@@")


def test_results_that_are_outdated_when_a_job_would_start_are_refused(user):
    user.upload("in@@", {"1": "one", "2": "two"})
    user(
        "submit --id first@@ --hold --array 1-2 --input lote:in@@/{} --store {}.out --store-in lote:mid@@ cp {} {}.out"
    )
    later = "submit --id {}@@ --hold --after first@@{} --array 1-2 --input lote:mid@@/{{}}.out cat {{}}.out"
    jobs = {"whole": "", "paired": ":each", "lax": ":each --as-is first@@"}
    for job, condition in jobs.items():
        user(later.format(job, condition))
    user("job release first@@")
    user("wait first@@")

    user.upload("in@@", {"2": "changed"})
    for job in jobs:
        user(f"job release {job}@@")
    assert "0 succeeded, 2 failed" in user("wait whole@@", 1)
    said = user("wait paired@@", 1)
    assert "1 succeeded, 1 failed" in said and "lote:mid@@/2.out" in said
    user("wait lax@@")

    user("retry first@@ --tasks 2 --wait")
    for job in ["whole", "paired"]:
        user(f"retry {job}@@ --wait")
        assert user(f"logs {job}@@ 2").startswith("changed")


def test_collected_files_keep_their_modes(user):
    user.write({"data": "old", "key": "old"})
    (user.folder / "data").chmod(0o644)
    line = "touch run key; chmod 4755 run; chmod 600 key; echo new >data"
    user(f"run --file data --collect * --shell '{line}'")
    modes = [(user.folder / name).stat().st_mode & 0o7777 for name in ["run", "key", "data"]]
    assert (modes[0] & 0o7700, modes[1:]) == (0o700, [0o600, 0o644])


def test_a_retry_collects_only_for_the_job_that_asked(user):
    job = "submit --id again@@ --wait --file state {} --shell 'cp state out; grep good state'"
    user.write({"state": "bad"})
    user(job.format("--collect out"), 1)
    user("retry again@@", 1)
    user.write({"state": "good"})
    user("retry again@@-retry-1")
    assert (user.folder / "out").read_text() == "good"

    user("job delete again@@")
    wait_for("its deletion", lambda: user.person.send("GET", f"/jobs/again{user.id}").status == 404)
    user.write({"state": "bad"})
    user(job.format(""), 1)
    assert "downloaded" not in user("retry again@@")


def test_a_resume_compares_the_content_of_a_script(user):
    resume = "submit --id fit@@ --resume --wait --file fit.sh -- sh fit.sh ::: a "
    user.write({"fit.sh": "true", "older.sh": ": older"})
    user(resume)
    user.write({"fit.sh": "true"})
    user(resume + "b")

    (user.folder / "older.sh").rename(user.folder / "fit.sh")
    assert "`fit.sh` was changed" in user(resume + "b c", 1)


def test_a_resume_accepts_a_renewed_token(user):
    resume = "submit --id token@@ --resume --wait --env MY_TOKEN={} --shell 'echo $MY_TOKEN' ::: a"
    user(resume.format("old"))
    user(resume.format("new") + " b")


@pytest.mark.parametrize(
    ("directive", "variable"),
    [
        ("#PBS -J 1-2", "PBS_ARRAY_INDEX"),
        ("#PBS -t 1-2%1", "PBS_ARRAYID"),
        ("#$ -t 1-2", "SGE_TASK_ID"),
        ("#BSUB -J fit[1-2]", "LSB_JOBINDEX"),
    ],
)
def test_an_array_of_another_scheduler_is_refused_unless_the_job_is_one(user, directive, variable):
    user.write({"fit.sh": f"#!/bin/sh\n{directive}\necho part ${variable}\n"})
    (user.folder / "fit.sh").chmod(0o755)
    for command in ["submit ./fit.sh", "run sh fit.sh", "make fit@@ --store out './fit.sh >out'"]:
        said = user(command, 1)
        assert f"`{directive}` on line 2" in said

    remedy = said.split("add `")[1].split("`")[0]
    user(f"submit --id fit@@ --wait {remedy} --file fit.sh -- ./fit.sh")
    assert user("logs fit@@") == "part 1\npart 2\n"


def test_sbatch_refuses_an_array_of_pbs(user):
    user.write({"fit.sh": "#!/bin/sh\n#PBS -J 1-2\ntrue\n"})
    (user.folder / "sbatch").symlink_to(binary())
    assert user.start_shell("./sbatch fit.sh 2>said").wait(60) == 1
    assert "--ignore-pbs" in (user.folder / "said").read_text()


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
    assert "set +o pipefail;" in user(f"{job} 'yes | tee log | head -1 >o'", 1)
    user(f"{job} 'yes | head -1 >o'")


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
