"""The cluster of `docs/guides/lab.md` for the table of faults. The coordinator and the users are on n1, and n2 fails."""

from __future__ import annotations

import shlex
import shutil
from pathlib import Path

import runtimes
from harness.gates import Gate
from lote_cluster import wait_for
from multi_user_lab import Lab
from rig import cli, names
from rig.disk import Disk
from rig.network import run
from rig.process import Process
from slurm_lab import FILES

PATIENCE = 150
#: `work NAME` notes its start, waits at the gate, and notes that it has finished. Containers have no `flock`.
WORK = """#!/bin/sh -e
echo start >> {marks}/$1
if command -v flock > /dev/null; then {gate.wait}; else {gate.poll}; fi
echo finish >> {marks}/$1
"""


class FaultLab(Lab):
    HOSTS = ("n1", "n2", "n3")

    def __init__(self, network, folder: Path, gate: Gate, podman: runtimes.Runtime | None, program: Path | None):
        """`program` is the build that all members start with, if not the one under test."""
        self.network = network
        self.gate = gate
        self.first_program = program
        self.members: dict[str, Process] = {}
        self.disks: dict[str, Disk] = {}

        self.marks = gate.folder / "marks"
        self.marks.mkdir()
        self.marks.chmod(0o777)
        self.work = gate.folder / "work"
        self.work.write_text(WORK.format(marks=self.marks, gate=gate))
        self.work.chmod(0o755)

        run("cc", "-shared", "-fPIC", "-DCORES=16", "-o", f"{folder}/cores.so", f"{FILES}/eight.c")
        variables = {"PATH": f"{folder}/bin:{runtimes.PATH}", "LOTE_LOG": "info", "LOTE_GPUS": "0"}
        variables["LD_PRELOAD"] = f"{folder}/cores.so"
        if podman:
            settings = Path(podman.environment["CONTAINERS_CONF"])
            volume = f'volumes = ["{gate.folder}:{gate.folder}"]\n'
            settings.write_text(settings.read_text().replace("[engine]", f"{volume}[engine]"))
            variables = podman.environment | variables
        super().__init__(network, folder, **variables)

        self.victim = network.hosts["n2"]
        self.project = folder / "home/project"
        self.operate(f"lote slurm install {folder}/bin")
        self.machines[0].shell(f"mkdir {self.project}", "anna").check_returncode()

    def operate(self, line: str) -> str:
        if line.startswith("lote init"):
            line += " --lease 10s"
            if self.first_program:
                self.install(self.first_program)
        if line.startswith("lote pool create"):
            line += " --allow-images"
        return super().operate(line)

    def keep(self, machine, line: str) -> None:
        name = "coordinator"
        if line.startswith("lote worker"):
            name = machine.host.name
            disk = self.disks[name] = Disk(self.folder / f"w-{name}", 64)
            run("mount", "-o", "remount,nosuid", str(disk.folder))
            line += " --cores 16"
            for hook in ("prolog", "epilog"):
                line += f" --{hook} 'echo $LOTE_JOB_NUMBER on {name} >> {self.marks}/{hook}'"
        super().keep(machine, line)
        self.members[name] = self.processes[-1]

    def install(self, program: Path) -> None:
        """Replaces the program as a package does: running processes keep the old file."""
        installed = self.folder / "bin/lote"
        installed.unlink()
        shutil.copy(program, installed)

    def start_again(self, name: str = "n2") -> None:
        before = self.members[name]
        starts = before.log.read_text().count(" is up")
        self.members[name] = Process(before.host, before.command, before.log, self.operator)
        wait_for(f"{name} to be up", lambda: before.log.read_text().count(" is up") > starts, PATIENCE)

    def anna(self, lines: str) -> str:
        variables = f"export WORK={self.work} MARKS={self.marks} IMAGE={shlex.quote(runtimes.IMAGE)}"
        code, said, complaint = self.person("anna", f"{variables}; {lines}", machine=0)
        assert code == 0, f"{lines}: {said}{complaint}"
        return said

    def marks_of(self, name: str) -> list[str]:
        path = self.marks / name
        return path.read_text().splitlines() if path.exists() else []

    @property
    def worker(self) -> Process:
        return self.members["n2"]

    def keeper(self) -> int:
        return min(cli.keepers(self.victim), key=_age_order)

    def task_processes(self, host: str = "n2") -> list[int]:
        """All processes of a machine but its keeper, its worker and their helpers; parents come first."""
        machine = self.network.hosts[host]
        worker = self.members[host].pid
        others = {pid for pid in machine.pids() if worker not in (pid, _parent(pid))} - set(cli.keepers(machine))
        return sorted((pid for pid in others if not _is_keepers_helper(pid)), key=_age_order)


def _is_keepers_helper(pid: int) -> bool:
    try:
        return b"LOTE_ATTEMPT=helper" in Path(f"/proc/{pid}/environ").read_bytes().split(b"\0")
    except (FileNotFoundError, ProcessLookupError):
        return False


def _parent(pid: int) -> int | None:
    try:
        return int(Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[1])
    except (FileNotFoundError, ProcessLookupError):
        return None


def _age_order(pid: int) -> tuple[int, int]:
    return names.started(pid) or 0, pid


def send(pids: list[int], number: int) -> None:
    for pid in pids:
        names.send_signal(pid, number)
