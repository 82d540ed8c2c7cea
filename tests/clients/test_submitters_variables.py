"""In a lab, a task in its submitter's folder gets that user's variables, and other users never see them."""

from __future__ import annotations

import os
import shlex

import pytest
from harness.promises import RIGHTS_ARE_KEPT, promise
from harness.signed_in import Person, visit
from lote_cluster import wait_for
from machine import Machine, machine

__all__ = ["machine"]
pytestmark = [pytest.mark.once, pytest.mark.skipif(os.getuid() != 0, reason="other users are root's to become")]

SEED = "seed-of-ann"
SHELL = {"SEED": SEED, "HF_TOKEN": "hush"}


@pytest.fixture
def cluster(machine, own_cluster, monkeypatch):
    monkeypatch.setenv("LOTE_TASK_USERS", "people")
    cluster = own_cluster("variables", workers=1)
    cluster.home.chmod(0o755)
    cluster.start()
    cluster.lote("pool", "create", "p", "--nodes", "1", "--slots", "4", "--wait")
    return cluster


def run(machine: Machine, user: str, line: str, variables: dict[str, str] | None = None) -> str:
    """Returns all that a successful `lote LINE` prints."""
    done = machine.run(user, *shlex.split(line), env=variables or {})
    assert done.returncode == 0, (line, done.stdout, done.stderr)
    return done.stdout + done.stderr


def test_a_task_in_her_folder_gets_her_variables_but_no_secrets(machine, cluster):
    def ann(options: str) -> str:
        return run(machine, "ann", f"run {options} --shell 'echo \"<$SEED|$HF_TOKEN>\"'", SHELL)

    said = ann("--here")
    assert f"<{SEED}|>" in said and "`--env HF_TOKEN`" in said, said
    assert f"<{SEED}|hush>" in ann("--here --env HF_TOKEN")
    assert f"<{SEED}|hush>" in ann("--here --export-all")
    assert "<typed|>" in ann("--here --env SEED=typed")
    assert "<|>" in ann("--here --no-export-all")
    assert "<|>" in ann("")

    resume = "submit --here --wait --id fit --resume --shell 'echo $SEED' :::"
    run(machine, "ann", f"{resume} a", SHELL)
    assert "1 done" in run(machine, "ann", f"{resume} a b", SHELL)
    assert "another value of $SEED" in machine.run("ann", *shlex.split(f"{resume} a"), env={"SEED": "2"}).stderr


def test_a_stage_in_her_folder_runs_again_if_a_variable_that_it_names_changes(machine, cluster):
    stage = "make fit 'echo $SEED $(id -un) >fit.txt'"
    assert "1 to run" in run(machine, "ann", stage, SHELL)
    assert "0 to run" in run(machine, "ann", stage, SHELL)
    assert "SEED has changed" in run(machine, "ann", stage, {"SEED": "2"})
    assert (machine.folder / "ann" / "fit.txt").read_text() == "2 ann\n"


def test_sharing_shows_no_variable_that_a_job_has_by_default(machine, cluster, tmp_path):
    folder = machine.folder / "ann"
    folder.chmod(0o777)
    note = "--here --env TYPED=visible --shell 'echo \"[$SEED]\" >>seen-$(id -un)'"
    run(machine, "ann", f"submit --id early --share --wait {note}", SHELL)
    run(machine, "ann", f"submit --id late --array 1-2 --wait {note}", SHELL)
    assert "stores 1 of" in run(machine, "ann", "job set late --share true")
    run(machine, "ann", "retry late --tasks 1 --wait")
    run(machine, "ann", f"schedule create daily --every 1d --share {note}", SHELL)
    wait_for("the schedule's job", lambda: (folder / "seen-ann").read_text() == f"[{SEED}]\n" * 5)

    run(machine, "bob", "retry early --tasks 1 --id copy --as-me --wait")
    with promise(RIGHTS_ARE_KEPT):
        assert (folder / "seen-bob").read_text() == "[]\n"

    bob = Person(cluster, tmp_path, "bob", machine.users["bob"])
    page = visit(bob)
    views = [bob.send("GET", path).expect(200).body.decode() for path in ("/jobs", "/jobschedules")]
    for job in ("early", "late", "late-retry-1", "daily:job-1"):
        views.append(bob.send("GET", f"/jobs/{job}/tasks").expect(200).body.decode())
        views += [page(f"/jobs/{job}?view=settings"), page(f"/jobs/{job}/1"), page(f"/new/job?like={job}")]
        views += [run(machine, "bob", f"{command} {job} --output json") for command in ("show", "job tasks")]
    views.append(run(machine, "bob", "slurm scontrol show job"))

    assert any("visible" in view for view in views)
    with promise(RIGHTS_ARE_KEPT):
        assert [view for view in views if SEED in view] == []
