"""`lote.Executor` runs functions on another machine: for a person and with a key, in a shared folder and a snapshot."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from dataclasses import dataclass
from pathlib import Path

import cloudpickle
import pytest
from apart_lab import ApartLab, own_home
from harness.promises import NOTHING_IS_LOST, RIGHTS_ARE_KEPT, promise
from lote_cluster import wait_for
from machine_pair import Pair, line_of
from manual import PROJECT
from multi_user_lab import Machine
from rig import cli
from rig.process import Process
from transcript import follow

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(600)]

PLACES = ("shared", "apart")


@dataclass
class Site:
    """Anna's machine, and the worker of the other one, which has the label `fast` and lacks her home."""

    machine: Machine
    folder: Path
    far_worker: Process

    def project(self, place: str, environment: Path) -> Project:
        top = self.folder / ("shared" if place == "shared" else "home/work")
        project = Project(self, top / "project")
        project.path.mkdir(parents=True)
        shutil.copy(Path(__file__).with_name("function_calls.py"), project.path)
        (project.path / "model.py").write_text("SCALE = 7\n")
        self.machine.shell(f"cp -al {environment} {top}/env; chown -R anna: {top}").check_returncode()
        return project

    def shell(self, line: str, user: str = "anna"):
        variables = {"PATH": f"{self.folder}/bin:/usr/bin:/bin"}
        if (self.folder / "home/.lote").exists():
            variables["LOTE_DATA_DIR"] = str(self.folder / "home/.lote")
        return self.machine.shell(line, user, variables)


@dataclass
class Project:
    site: Site
    path: Path

    def run(self, *words: str) -> str:
        """The environment is outside the project and not activated, as for a notebook's kernel."""
        done = self.site.shell(f"cd {self.path}; {self.path.parent}/env/bin/python function_calls.py {' '.join(words)}")
        assert done.returncode == 0, done.stdout + done.stderr
        assert not list(self.path.glob(".lote-*"))
        return done.stderr


@pytest.fixture
def person(network, folder):
    with closing(ApartLab(network, folder)) as lab:
        yield Site(lab.machines[1], folder, lab.processes[1])


@pytest.fixture
def key(network, folder):
    pair = Pair(network, folder, "anna")
    own_home(pair.second, pair.id)
    worker = pair.join(line_of(pair.up("--allow-join")) + " --label fast")
    wait_for("the second machine", lambda: "fast" in pair.type("lote host list"), 60)
    return Site(pair.first, folder, worker)


@pytest.fixture(params=["person", "key"])
def site(request):
    return request.getfixturevalue(request.param)


def new_environment(tmp_path_factory) -> Path:
    """Uses the system's Python, which every user can run."""
    environment = tmp_path_factory.mktemp("python") / "env"
    subprocess.run(["/usr/bin/python3", "-m", "venv", "--without-pip", environment], check=True)
    return environment


@pytest.fixture(scope="module")
def small_environment(tmp_path_factory):
    environment = new_environment(tmp_path_factory)
    (packages,) = environment.glob("lib/*/site-packages")
    for package in (PROJECT / "deploy/python/lote", Path(cloudpickle.__file__).parent):
        shutil.copytree(package, packages / package.name)
    return environment


@pytest.fixture(scope="module")
def full_environment(tmp_path_factory):
    """Has scikit-learn and Jupyter's kernel, and the module as pip installs it from a clone."""
    environment = new_environment(tmp_path_factory)
    install = [sys.executable, "-m", "pip", "--python", environment / "bin/python", "install", "--quiet"]
    subprocess.run([*install, PROJECT / "deploy/python"], check=True)
    subprocess.run([environment / "bin/python", "-c", "import cloudpickle, lote"], check=True)
    subprocess.run([*install, "--no-deps", "-r", PROJECT / "tests/clients/requirements/functions.txt"], check=True)
    return environment


def test_everyday_calls(site, small_environment, gate):
    site.project("shared", small_environment).run("everyday", "shared")

    apart = site.project("apart", small_environment)
    apart.run("everyday", "apart")
    apart.run("short_calls")
    apart.run("earlier_arguments", *gate.words)
    assert not (apart.path / "lote-conflicts").exists()
    assert "would have produced in a shared folder" in apart.run("conflict")


@pytest.mark.parametrize("place", PLACES)
def test_a_worker_is_killed_with_its_tasks(site, small_environment, gate, place):
    project = site.project(place, small_environment)
    worker = site.far_worker
    with ThreadPoolExecutor() as background:
        program = background.submit(project.run, "many_at_a_gate", *gate.words)
        try:
            wait_for("the middle of the map", lambda: len(gate.waiting()) == 2, 60)
            tasks = [os.getpgid(process) for process in gate.waiting()]
            for process in [worker.pid, *cli.keepers(worker.host), *tasks, *gate.waiting()]:
                with suppress(ProcessLookupError):
                    os.kill(process, signal.SIGKILL)
            wait_for("the end of the tasks", lambda: not gate.waiting() and not worker.is_running())

            Process(worker.host, worker.command, worker.log, {"PATH": f"{site.folder}/bin:{os.environ['PATH']}"})
            wait_for("their second start", gate.waiting, 120)
        finally:
            gate.open()
    with promise(NOTHING_IS_LOST):
        program.result()


def test_calls_that_wait_for_a_silent_machine_name_the_remedy(person, small_environment, gate):
    project = person.project("shared", small_environment)
    with ThreadPoolExecutor() as background:
        program = background.submit(project.run, "logged_at_a_gate", *gate.words)
        try:
            wait_for("the middle of the map", lambda: len(gate.waiting()) == 2, 60)
            os.kill(person.far_worker.pid, signal.SIGSTOP)
            wait_for("the note", lambda: " --lost " in (project.path / "notes").read_text(), 120)
        finally:
            os.kill(person.far_worker.pid, signal.SIGCONT)
            gate.open()
    with promise(NOTHING_IS_LOST):
        program.result()


def test_a_colleague_reads_no_calls_and_can_submit_from_the_folder(person, small_environment, gate):
    project = person.project("shared", small_environment)
    project.path.chmod(0o777)
    with ThreadPoolExecutor() as background:
        program = background.submit(project.run, "at_a_gate", *gate.words)
        try:
            wait_for("the middle of the map", lambda: len(gate.waiting()) == 2, 60)
            readable = person.shell(f"find {project.path}/.lote-calls-* -type f -readable -printf '%f '", "ben")
            submitted = person.shell(f"cd {project.path}; lote run --here --bring always -- true", "ben")
        finally:
            gate.open()
    program.result()

    with promise(RIGHTS_ARE_KEPT):
        assert sorted(readable.stdout.split()) == [".gitignore", ".loteignore"]
    assert submitted.returncode == 0, submitted.stderr


@pytest.mark.parametrize("place", PLACES)
def test_scikit_learn_a_notebook_and_200_mb(site, full_environment, place):
    project = site.project(place, full_environment)
    for program in ("search", "notebook", "large"):
        project.run(program)


def test_the_final_fit_of_a_forest_makes_few_tasks(person, full_environment):
    person.project("apart", full_environment).run("forest")


def test_the_worked_page(person, full_environment):
    project = person.project("apart", full_environment)
    enter = f"cd {project.path}; PATH={project.path.parent}/env/bin:$PATH"
    follow("docs/guides/functions.md", lambda line: person.shell(f"{enter}; {line}").stdout)
