"""The cluster of `docs/guides/lab.md`: three coordinators with TLS, three root workers, and a laptop.

The hosts' network leads nowhere else. On the workers, Azure's storage names lead to the laptop.
"""

from __future__ import annotations

import json
import os
import re
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

from harness.unix_users import new_user_id
from lote_cluster import binary, wait_for
from manual import PROJECT
from multi_user_lab import Machine
from rig import cli
from rig.cluster import Coordinator, LoteCluster, Worker
from rig.network import Host
from rig.process import Process

QUOTAS = {"vfx": 4, "bio": 3}
RENDER = Path(__file__).with_name("azure_programs") / "render.py"


class MachineWithNas(Machine):
    """Has the folder that stands for the NAS at `/srv`."""

    def _here(self, *command: str) -> list[str]:
        mount = f'mount --bind {self.home.with_name("nas")} /srv; exec "$@"'
        return super()._here("sh", "-ec", mount, "sh", *command)


class SecureCoordinator(Coordinator):
    def command(self, token=None):
        return [word for word in super().command(token) if word != "--insecure-http"]


class RootWorker(Worker):
    machine: MachineWithNas

    def command(self, token=None):
        (groups,) = re.findall(r"`(--account-group .*?)`", (PROJECT / "docs/guides/lab.md").read_text())
        return self.machine._here(*super().command(token), "--memory=16384", "--task-users=people", *groups.split())


class TeamsLab(LoteCluster):
    coordinator_type = SecureCoordinator
    worker_type = RootWorker

    def __init__(self, network, folder: Path):
        super().__init__(network, folder, coordinators=3, workers=3, lease=15, cores=4)
        folder.chmod(0o755)
        for name in ("bin", "home", "nas"):
            (folder / name).mkdir()
        shutil.copy(binary(), folder / "bin/lote")

        self.ids = {name: new_user_id() for name in ("anna", *QUOTAS)}
        self.home = folder / "home"
        os.chown(self.home, self.ids["anna"], -1)
        self.path = {"PATH": f"{folder}/bin:{os.environ['PATH']}"}
        self.laptop = self._machine(self.client)

    def _machine(self, host: Host) -> MachineWithNas:
        return MachineWithNas(host, self.folder, self.home, self.ids)

    def new_worker(self) -> Worker:
        worker = super().new_worker()
        worker.machine = self._machine(worker.host)
        with (worker.machine.etc / "hosts").open("a") as hosts:
            hosts.writelines(f"{self.client.address} {team}.blob.core.windows.net\n" for team in QUOTAS)
        return worker

    def start(self) -> None:
        super().start()
        wait_for("the workers", lambda: len(self.ask("status")["hosts"]) == len(self.workers), 60)

    def restore_elsewhere(self, backup: Path) -> None:
        """Replaces every machine by one new coordinator and one new worker."""
        lost_address = self.coordinators["c1"].host.address
        for member in self.members.values():
            member.crash()

        fresh = self._new_coordinator()
        cli.restore(fresh.host, backup, fresh.data_dir)
        fresh.start()
        fresh.wait_until_ready()
        for name in self.workers:
            self.operate(f"lote host remove {name}")
        self.add_worker()

        for team in QUOTAS:
            self.edit_settings(team, lost_address, fresh.host.address)

    def edit_settings(self, team: str, old: str, new: str) -> None:
        settings = cli.env_file(self.home / team)
        settings.write_text(settings.read_text().replace(old, new))

    def operate(self, line: str) -> str:
        """Runs a line of shell with the operator's key."""
        done = self.laptop.shell(line, environment=self.path | {"LOTE_DATA_DIR": str(self.running()[0].data_dir)})
        assert done.returncode == 0, f"{line}: {done.stdout}{done.stderr}"
        return done.stdout

    def ask(self, command: str) -> dict:
        return json.loads(self.operate(f"lote {command} --output json"))

    def as_team(self, team: str, line: str) -> subprocess.CompletedProcess:
        return self.laptop.shell(line, environment=self._variables_of(team))

    def as_anna(self, line: str) -> subprocess.CompletedProcess:
        """Anna is a user of the first worker's machine, and belongs to no team."""
        return self.workers["w1"].machine.shell(line, "anna", self.path)

    def render(self, team: str, *arguments: str, code: int = 0) -> subprocess.CompletedProcess:
        done = self.as_team(team, render_line(*arguments))
        assert done.returncode == code, done.stderr
        return done

    def start_waiting(self, team: str, job: str) -> Process:
        """Starts the program that waits for a job and checks its results, and returns after its first poll."""
        program = self.laptop.start(render_line("wait", job), self.folder / f"{team}.log", self._variables_of(team))
        wait_for("the program's first poll", lambda: poll_times(program), 60)
        return program

    def _variables_of(self, team: str) -> dict[str, str]:
        return self.path | {"LOTE_DATA_DIR": str(self.home / team)}


def render_line(*arguments: str) -> str:
    return shlex.join(["lote", "azure", "--", sys.executable, str(RENDER), *arguments])


def poll_times(program: Process) -> list[float]:
    return [float(line) for line in re.findall(r"(?m)^\d+\.\d+$", program.log.read_text())]
