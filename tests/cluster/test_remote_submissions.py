"""Every way of submitting a job to a remote. The tests share one personal queue, whose remote is the ssh host `gpu1`."""

from __future__ import annotations

import os
import random
from dataclasses import dataclass
from pathlib import Path

import pytest
import remote_calls
from lote_cluster import wait_for
from rig import names
from rig.network import Network
from rig.remote_site import RemoteSite, Workstation
from transcript import follow

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(300)]

#: The host names of the two sides.
LOCAL = "workstation"
REMOTE = "login"
SEEDS = range(20 if os.environ.get("LOTE_SLOW") == "1" else 1)


@dataclass(frozen=True)
class Project:
    """A folder on the workstation, which the remote lacks."""

    workstation: Workstation
    path: Path

    def run(self, lines: str) -> str:
        return self.workstation.run(f"cd {self.path.name}\n{lines}").stdout

    def failure(self, line: str) -> str:
        done = self.workstation.run(f"cd {self.path.name}\n{line}", check=False)
        assert done.returncode != 0, f"`{line}` succeeded: {done.stdout}{done.stderr}"
        return done.stdout + done.stderr

    def write(self, name: str, text: str) -> None:
        self.workstation.user.write(f"{self.path.name}/{name}", text)

    def read(self, name: str) -> str:
        return (self.path / name).read_text().strip()


@pytest.fixture(scope="module")
def workstation():
    folder = names.temporary_folder() / names.new_prefix()
    folder.mkdir()
    try:
        with Network() as network:
            workstation = RemoteSite(network, folder).add_workstation(LOCAL)
            workstation.run("lote up --detach; lote remote add gpu1")
            yield workstation
    finally:
        names.remove_folder(folder)


@pytest.fixture
def project(workstation: Workstation, request) -> Project:
    return Project(workstation, workstation.user.write(f"{request.node.name}/input", "data\n").parent)


def test_the_page_on_remotes(project):
    follow("docs/guides/remotes.md", project.run)


def test_a_stage_in_your_folder_runs_on_a_remote_and_stays_current(project):
    script = """
        lote make loud --remote gpu1 'tr a-z A-Z <{} >{}.out; hostname >{}.host' ::: input other 2>&1
        lote make book 'cat *.out >book' 2>&1
    """
    project.write("other", "more\n")
    project.run(script)
    assert (project.read("book"), project.read("input.host")) == ("DATA\nMORE", REMOTE)
    assert project.run(script).count(", 0 to run") == 2

    project.write("other", "new\n")
    assert "loud: 1 done, 1 to run (`other` has changed)" in project.run(script)
    assert project.read("book") == "DATA\nNEW"


def test_a_job_runs_on_a_remote_only_if_it_names_it(project):
    assert "is copied (" not in project.run("lote run true 2>&1")
    assert project.run("lote run hostname").strip() == LOCAL

    project.run("LOTE_BRING=never lote submit --remote gpu1 --id first --sync '*.log' --shell 'hostname >first.log'")
    project.run("lote submit --remote gpu1,local --after first --stdout second.log --wait cat first.log input")
    assert project.read("second.log").split() == [REMOTE, "data"]
    assert ["remote", "gpu1"] in [line.split() for line in project.run("lote show first").splitlines()]

    shell = project.workstation.type(f"cd {project.path.name}; lote shell --remote gpu1 sh -c 'tty; hostname >shell'")
    assert "/dev/pts/" in shell.output
    assert project.read("shell") == REMOTE


def test_a_job_without_a_snapshot_keeps_its_results_in_storage(project):
    submit = "lote submit --remote gpu1 --file input --wait"
    assert "use --store to keep them" in project.run(f"{submit} -- true 2>&1")

    project.run(f"{submit} --id stored --store out --shell 'cat input >out; hostname >>out'")
    project.run("lote storage cp results/stored/1/out ./fetched")
    assert project.read("fetched").split() == ["data", REMOTE]
    assert project.run("lote run --remote gpu1 --input results/stored cat stored/1/out").split() == ["data", REMOTE]


def test_a_retry_and_a_resumed_job_keep_their_remote(project):
    sweep = "--id sweep --wait --shell 'test -e ready && hostname >{}.host' :::"
    project.failure(f"lote submit --remote gpu1 {sweep} a")

    project.write("ready", "")
    project.run("lote retry sweep; lote wait sweep")
    project.run(f"lote submit --resume {sweep} a b")
    project.run(f"lote submit --resume --remote local {sweep} a b c")
    assert [project.read(f"{task}.host") for task in "abc"] == [REMOTE, REMOTE, LOCAL]


def test_run_says_why_it_waits_for_a_remote(project, gate):
    project.run(f"lote submit --remote gpu1 --exclusive -- {gate.wait}")
    wait_for("the task that fills the remote", gate.waiting, 60)

    project.run("touch waited; (lote run --remote gpu1 hostname >waited 2>&1 &)")
    wait_for("the reason", lambda: "remote gpu1" in project.read("waited").partition("the job is waiting: ")[2], 60)
    gate.open()
    wait_for("the task's output", lambda: REMOTE in project.read("waited").splitlines(), 60)


def test_slurms_commands_name_a_remote_as_a_cluster(project):
    project.write("job.sh", "#!/bin/sh\n#SBATCH --clusters=gpu1 --output=remote.out\nhostname\n")
    project.run("lote slurm sbatch --wait job.sh")
    assert project.read("remote.out") == REMOTE
    assert project.run("lote slurm salloc -Q -M gpu1 hostname").strip() == REMOTE

    warning = project.run("lote slurm sbatch --wait -M elsewhere --output=local.out job.sh 2>&1")
    assert "`elsewhere` is not a remote" in warning
    assert project.read("local.out") == LOCAL


def test_python_calls_run_on_a_remote(project):
    assert remote_calls.run(project.path, "gpu1", project.run) == {REMOTE}


@pytest.mark.parametrize("seed", SEEDS)
def test_a_stage_on_a_remote_equals_a_fresh_local_run_after_any_edits(project, seed):
    chance = random.Random(seed)
    project.write("fit.py", "import os, model; print(model.K, os.getenv('STEPS'), *open('settings'))")
    project.run("echo K = 0 | tee model.py >settings")
    line = "python3 -B fit.py"
    stage = f"lote make fit-{seed} --remote gpu1 --with . --store r --store-in ./out '{line} >r' 2>&1"

    for _ in range(4):
        # Few values, so that some edits undo earlier ones.
        value = chance.randrange(3)
        edits = [f"echo K = {value} >{path}" for path in ("model.py", "settings", "unrelated")]
        chosen = "; ".join(chance.sample([*edits, f"export STEPS={value}"], 2))
        said = project.run(f"{chosen}; {stage}; {line} | cmp - out/r; echo new >>notes; {stage}")
        assert "could not observe" not in said and ", 0 to run" in said, said


def test_a_schedule_reaches_a_remote_through_lote_run(project):
    create = "lote schedule create nightly --every 1d"
    assert "lote run --remote" in project.failure(f"{create} --remote gpu1 true")

    project.run(f"{create} lote run --remote gpu1 sh -c 'hostname >scheduled'")
    wait_for("the schedule's result", (project.path / "scheduled").exists, 60)
    assert project.read("scheduled") == REMOTE
    project.run("lote schedule delete nightly")


def test_a_notification_stays_here_and_sees_the_results(project):
    notify = "--notify '(cat result; hostname) >notified'"
    project.run(f"lote submit --remote gpu1 {notify} --shell 'hostname >result'")
    wait_for("the notification", (project.path / "notified").exists, 60)
    assert project.read("notified").split() == [REMOTE, LOCAL]


def test_a_job_that_cannot_run_on_a_remote_is_refused_before_its_snapshot(project):
    jobs = project.run("lote job list --output json")

    for line, reason in [
        ("lote submit --remote gpu2 true", "there is no remote `gpu2` (remotes of this queue: gpu1)"),
        ("lote submit --remote gpu1 --pool other true", "add `--pool machine`"),
        ("lote submit --remote gpu1 --host login true", "--host"),
        ("lote run --remote gpu1 --cwd / true", "--cwd"),
        ("lote run --remote gpu1 --bring never true", "--bring never"),
        ("lote run --remote gpu1 --collect out true", "--collect"),
        ("lote slurm sbatch -M gpu1 -N 2 --wrap true", "one machine"),
        ("lote slurm srun -M gpu1 true", "lote run --remote gpu1"),
    ]:
        refusal = project.failure(line)
        assert reason in refusal and "is copied (" not in refusal, line
    assert project.run("lote job list --output json").count('"id"') == jobs.count('"id"')


def test_a_remote_gets_only_the_secrets_that_are_named(project):
    variables = "export HF_TOKEN=kept DB_PASSWORD=named PLAIN=sent"
    show = "sh -c 'echo ${HF_TOKEN-none} $DB_PASSWORD $PLAIN'"
    assert project.run(f"{variables}; lote run --remote gpu1 --env DB_PASSWORD -- {show} 2>said") == "none named sent\n"
    assert "secrets: HF_TOKEN. " in project.read("said")
    assert project.run(f"{variables}; lote run -- {show}") == "kept named sent\n"
