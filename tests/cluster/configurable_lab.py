"""The cluster of `docs/guides/lab.md`, with a script that configures each machine. Only their namespaces are changed."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from multi_user_lab import Machine
from rig.network import Network
from rig.process import Process
from slurm_lab import SlurmLab


class ConfigurableLab(SlurmLab):
    """`set_up` is a script that runs in the lab's folder on each machine, and then becomes the worker `"$@"`."""

    def __init__(self, network: Network, folder: Path, set_up: str, machines: int = 2) -> None:
        self.HOSTS = SlurmLab.HOSTS[:machines]
        self.workers: dict[str, tuple[Machine, str, Process]] = {}
        (folder / "set-up.sh").write_text(f'cd {folder}\nunset LOTE_GPUS\n{set_up}\nexec "$@"\n')
        super().__init__(network, folder)

    def keep(self, machine: Machine, line: str) -> None:
        is_worker = line.startswith("lote worker")
        machine.wrapper = f"bash -e {self.folder}/set-up.sh" if is_worker else ""
        super().keep(machine, line)
        if is_worker:
            self.workers[machine.host.name] = (machine, line, self.processes[-1])

    def restart_worker(self, name: str) -> None:
        machine, line, process = self.workers[name]
        process.stop()
        (self.folder / f"{name}-worker.log").unlink()
        self.keep(machine, line)

    def status(self) -> str:
        return self.operate("lote status || true")

    def is_healthy(self) -> bool:
        return self.machines[0].shell("lote status --check", environment=self.operator).returncode == 0

    def run(self, options: str, script: str) -> tuple[str, str, str]:
        """Runs a job of anna, and returns its state, output and errors."""
        job = self.submit(options, script)
        state = self.ended(job, "state")[0]
        return state, self.read(f"{job}.out"), self.read(f"{job}.err")


StartLab = Callable[..., ConfigurableLab]
