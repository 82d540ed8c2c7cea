"""A user with two machines that share no files: signed in to a lab, or with the key of a personal queue."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest
from apart_lab import ApartLab, own_home
from lote_cluster import wait_for
from machine_pair import Pair, line_of
from multi_user_lab import Machine


class Desk:
    """Anna's shell in her project."""

    def __init__(self, machine: Machine, home: Path, path: str, far_home: Path):
        self.machine, self.project, self.far_home = machine, home / "work/proj", far_home
        self.variables = {"PATH": path, "HOME": str(home), "SBATCH_CONSTRAINT": "fast"}
        machine.shell(f"mkdir -p {self.project}; chmod 700 {home}", "anna").check_returncode()

    def __call__(self, lines: str, code: int = 0) -> str:
        far = 'run() { lote run --here --label fast "$@"; }; submit() { lote job submit --here --label fast "$@"; }'
        done = self.machine.shell(f"exec 2>&1; cd {self.project}; {far}\n{lines}", "anna", self.variables)
        assert done.returncode == code, f"{lines}\n{done.stdout}"
        return done.stdout

    def read(self, name: str) -> str:
        path = self.project / name
        return path.read_text() if path.exists() else ""

    def ended(self, job: str) -> None:
        wait_for(f"the end of job {job}", lambda: job not in self("squeue -h -o %A").split(), 120)


@pytest.fixture
def lab(network, folder):
    lab = ApartLab(network, folder)
    yield lab
    lab.close()


@pytest.fixture
def person(lab):
    return Desk(lab.machines[1], lab.home / "anna", lab.operator["PATH"], lab.far_home)


@pytest.fixture
def key(network, folder):
    pair = Pair(network, folder, "anna")
    far_home = own_home(pair.second, pair.id)
    pair.join(line_of(pair.up("--allow-join")) + " --label fast")
    subprocess.run([folder / "bin/lote", "slurm", "install", folder / "bin"], check=True, capture_output=True)
    desk = Desk(pair.first, pair.home, pair.path, far_home)
    wait_for("the second machine", lambda: "fast" in desk("lote host list"), 60)
    desk("run -- true")
    return desk


@pytest.fixture(params=["person", "key"])
def anna(request):
    return request.getfixturevalue(request.param)
