"""When the submitter's folder is copied as a snapshot, and the warnings about what a snapshot lacks."""

from __future__ import annotations

import os
import re
import signal

import pytest
from harness.separate_workers import Project
from lote_cluster import wait_for

pytestmark = [pytest.mark.once, pytest.mark.skipif(os.geteuid() != 0, reason="hides a folder by a mount")]

HIDE_THE_FOLDER = "mount -t tmpfs none $PWD"


@pytest.fixture
def project(members):
    """A project that the only worker, `far`, lacks."""
    project = Project(members)
    project.worker("far", HIDE_THE_FOLDER + '; set -- "$@" --memory 2000')
    project("lote pool create main --machines --here --wait")
    return project


def test_a_job_gets_a_snapshot_if_the_sharing_machine_is_too_small(project):
    project.worker("near", 'set -- "$@" --memory 500')
    wait_for("the node", lambda: project("lote node list main").count("idle") == 2)

    assert "runs only on near" in project("lote run --memory 100M -- true")
    assert "brought back copy" in project("lote run --memory 1G -- cp version copy")


def test_a_silent_machine_is_named_and_gets_the_folder(project):
    worker = project.members.running["far"]
    worker.send_signal(signal.SIGSTOP)
    try:
        said = project("lote job submit --id job -- cp version copy")
    finally:
        worker.send_signal(signal.SIGCONT)

    assert "no answer came from far" in said, said
    assert "brought back copy" in project("lote job wait job")


def test_a_resume_names_only_the_files_that_it_brings_back(project):
    sweep = "lote submit -n --id sweep --resume --wait -- touch {}.out :::"
    assert "brought back 2 files" in project(f"{sweep} a b")

    said = project(f"rm a.out b.out; {sweep} a b")
    assert "brought back" not in said, said
    said = project(f"{sweep} a b c")
    assert "brought back c.out\n" in said, said


def test_a_resume_warns_if_it_keeps_tasks_that_may_be_stale(project):
    def submit(job: str, words: str, before: str = "true") -> list[str]:
        said = project(f"{before}; lote submit -n --id {job} --resume --wait {words}")
        return re.findall(
            r"warning: --resume keeps tasks (.*); to run all tasks again, choose another --id. `lote make`", said
        )

    project("echo 'cp version $1' >fit.sh")
    fit = "sh fit.sh {}.out ::: a"
    merge = "--after fit --shell 'cat *.out >all'"
    assert submit("fit", fit) + submit("merge", merge) == []
    assert submit("fit", fit, "touch a.out") + submit("merge", merge) == []

    assert submit("fit", f"{fit} b") == []
    assert submit("merge", merge) == ["that ran before the latest tasks of job `fit`"]
    said = project(f"cp -r . ../copy; cd ../copy; lote submit -n --id fit --resume {fit}", 1)
    assert f"that ran in another folder, `{project.path}`; add `--as-is fit`" in said, said
    assert "before `fit.sh` was changed" in project(f"echo : >>fit.sh; lote submit -n --id fit --resume {fit}", 1)
    assert submit("fit", f"--as-is fit {fit}") == []

    script = "echo 'echo %s' | lote submit --id piped --resume --wait"
    project(f"{script % 1} && {script % 1}")
    assert "another script" in project(script % 2, 1)

    assert submit("fit2", fit, "echo newer >version") + submit("fit2", fit) == []
    assert project("cat a.out") == "newer\n"


def test_a_resume_accepts_a_program_that_its_tasks_have_built(project):
    resume = "lote submit -n --id built --resume --wait --shell 'cp /bin/true m{} && ./m{}' ::: 1"
    project(f"{resume} && {resume} 2")
    assert "`./m1` was changed" in project(f"echo edited >m1; {resume} 2 3", 1)


def test_a_retry_warns_if_it_mixes_two_versions_of_a_script(project):
    project("echo 'test $1 = a' >fit.sh; lote submit -n --id mixed --wait sh fit.sh {} ::: a b || true")
    assert "warning" not in project("lote retry mixed --wait || true")
    assert "submitted before `fit.sh` was changed" in project("echo true >fit.sh; lote retry mixed --wait")


@pytest.mark.parametrize("again", ["retry check", "submit -n --id check --resume grep good {} ::: a b"])
def test_a_skipped_job_gets_the_repaired_files_and_the_ignored_results(project, again):
    project("echo good >a; echo bad >b; echo '*.pt' >.loteignore")
    project("lote submit -n --id fit --hold -- cp a a.pt")
    project("lote submit -n --id check --after fit grep good {} ::: a b")
    project("lote submit -n --id total --after check --shell 'cat a.pt b >all'")
    project("lote job release fit; lote wait fit; ! lote wait total")

    project(f"echo good b >b; lote {again}; lote wait total")
    assert project("cat all") == "good\ngood b\n"


def test_a_job_that_names_ignored_files_is_refused(project):
    project("mkdir data; touch data/a data/b data/c; echo '/data/*' >.loteignore")
    for place in ("", "--folder ."):
        said = project(f"! lote submit -n --hold {place} --shell 'cat data/c {{}} >data/b' ::: version data/a")
        assert "names data/a, data/c, which .loteignore leaves out" in said, said

    said = project("lote submit -n --hold sort version --output data/b")
    assert "warning: the tasks cannot read data/b" in said, said


def test_keys_and_ignored_files_stay_behind_unless_they_are_named(project):
    project("mkdir -p data/.ssh data/__pycache__; touch data/.ssh/id data/__pycache__/a data/a .env .netrc")
    project("printf '.env\\n/data\\n' >.loteignore")

    def sent(options: str) -> set[str]:
        return set(project(f"lote run -n {options} -- find . -type f").split())

    assert sent("--folder .") & {"./.loteignore", "./.env", "./.netrc", "./data/a"} == {"./.loteignore"}
    assert sent("--file data .env") == {"./.env", "./data/a"}


def test_submitting_warns_of_what_a_snapshot_lacks(project):
    sbatch = "lote slurm sbatch --hold"
    project("mkdir ../data; echo 7 >../data/n; echo \"open('../data/n')\" >fit.py")
    assert "warning" not in project(f"{sbatch} --array 1-3%2 --wrap 'cat ../proj/version'")
    assert "--dependency=singleton" in project(f"{sbatch} --array 1-3%1 --wrap true")

    said = project(f"{sbatch} --wrap 'cat ~/notes'")
    assert "refers to ~/notes outside" in said and "--with" not in said, said

    (advice,) = re.findall("`(--with .*?)`", project("lote job submit --hold -- python3 fit.py"))
    said = project(f"lote run {advice} -- cat ../data/n")
    assert said.endswith("7\n") and "warning" not in said, said

    project("mkdir .venv .git; touch .venv/pyvenv.cfg .git/big; ln -s .git/big annexed; echo .venv >.loteignore")
    said = project(f"export VIRTUAL_ENV=$PWD/.venv; {sbatch} --wrap true")
    assert "/.venv, so tasks cannot use it" in said and "left out: annexed" in said, said


def test_a_home_folder_gets_no_advice_that_would_be_refused(project):
    said = project("cd ..; export HOME=$PWD; lote run -- true")
    assert "is another folder on far" in said and "change to a project's folder" in said, said
    assert "--bring" not in said


def test_a_retry_collects_its_files(project):
    command = "sh -ec 'grep fixed version; cp version a.out'"
    project(f"lote job submit --id job --file version --collect '*.out' --wait -- {command}", 1)

    project("echo fixed >version; cd ..; lote job retry job")
    assert (project.path / "a.out").read_text() == "fixed\n"


def test_the_packages_of_a_base_python_travel_only_if_the_job_can_reach_them(project):
    base = project.path.parent / "python"
    packages, own = base / "lib/python3.11/site-packages", ".venv/lib/python3.11/site-packages"
    project(f"""mkdir -p {packages} {base}/bin {own} .venv/bin; touch {packages}/heavy.py {packages}/../os.py
        cp /bin/sh {base}/bin/python3; ln -s {base}/bin/python3 .venv/bin/python
        printf 'home = {base}/bin\\ninclude-system-site-packages = false\\n' >.venv/pyvenv.cfg""")
    at_home = f"export HOME={base.parent}"
    look = """.venv/bin/python -c 'cd ..; test -e python/lib/*/site-packages/heavy.py'"""

    assert "without its own packages" in project(f"{at_home}; lote job submit --id lean --wait -- {look}", 1)
    assert "without its own packages" in project(f"{at_home}; lote job retry lean")

    run = f"lote run --export-all -- {look}"
    for way, undo in [
        (f"export PATH=$PATH:{base}/bin", "true"),
        (f"export PYTHONPATH={packages}", "true"),
        (f"export LOTE_WITH={base}", "true"),
        (f"echo {packages} >{own}/base.pth", f"rm {own}/base.pth"),
        (f"ln -s {packages}/heavy.py {own}", f"rm {own}/heavy.py"),
        ("sed -i s/false/true/ .venv/pyvenv.cfg", "true"),
    ]:
        assert "without its own packages" not in project(f"{at_home}; {way}; {run}; {undo}"), way
