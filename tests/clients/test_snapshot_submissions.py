"""What a submission says about the jobs and machines around a snapshot, and what its task finds there."""

from __future__ import annotations

import os

import pytest
from harness.separate_workers import Project
from lote_cluster import binary, wait_for

pytestmark = [pytest.mark.once, pytest.mark.skipif(os.geteuid() != 0, reason="hides a folder by a mount")]

HIDE_THE_FOLDER = "mount -t tmpfs none $PWD"
SITE_PACKAGES = ".venv/lib/python3.11/site-packages"


@pytest.fixture
def project(members):
    """A project that the worker `near` has."""
    project = Project(members)
    project.worker("near")
    project("lote pool create main --machines --here --wait")
    return project


def test_a_submission_names_the_results_that_its_snapshot_lacks(project):
    held = "lote job submit --hold --bring always"
    project("mkdir sub ../other")
    assert "without the results" not in project(f"cd ../other; {held} --id elsewhere -- true")
    assert "without the results" not in project(f"{held} --id first -- true")
    assert "without the results" not in project(f"{held} --id second --after first -- true")
    assert "without the results" not in project(f"{held} --id third --after second -- true")

    said = project(f"cd sub; {held} --id below -- true")
    assert "without the results of @4 third, @3 second, @2 first (" in said and "warning" not in said, said

    project("lote job submit --hold --bring never --id in-place -- true")
    said = project("LOTE_BRING=always lote slurm sbatch --dependency afterok:4:5:6 --wrap true")
    assert "will not see the results of @6 in-place, @5 below, because" in said, said

    project("lote job cancel --all; mkdir .git")
    said = project("lote run --bring always -- sh -c 'git rev-parse HEAD; true'")
    assert "a line `!.git`" in said and "without the results" not in said, said


def test_a_job_runs_on_a_machine_that_joins_later_and_lacks_its_folder(project):
    said = project("lote job submit --id early --label far -- cp version copy")
    assert "no machine can run the job yet" in said, said

    project.worker("far", HIDE_THE_FOLDER)
    assert "brought back copy" in project("lote job wait early")
    wait_for("both nodes", lambda: project("lote node list main").count("idle") == 2)

    stages = project.members.data("far") / "folders"
    assert list(stages.iterdir())
    assert project(f"lote run --label far -- find {stages} 2>/dev/null") == f"{stages}\n"

    uv_may_sync = "lote run --label far -- sh -c 'echo ${UV_NO_SYNC:-may sync}' 2>/dev/null"
    project(f"mkdir -p {SITE_PACKAGES}/demo-1.dist-info .venv/bin; touch .venv/pyvenv.cfg")
    for locked, expected in [(1, "1\n"), (2, "may sync\n")]:
        (project.path / "uv.lock").write_text(f'[[package]]\nname = "demo"\nversion = "{locked}"\n')
        assert project(uv_may_sync) == expected

    # Only the submitting command sees the system Python of this virtualenv.
    own_python = "mount -t tmpfs none /usr/src; touch /usr/src/python3; ln -s /usr/src/python3 .venv/bin/python"
    run = f"unshare --mount sh -ec '{own_python}; {binary()} run --label far -- true'"
    assert "far lacks /usr/src/python3" in project(run, 127)
