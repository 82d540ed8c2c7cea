"""A lab in which one machine lacks the home folders."""

from __future__ import annotations

import os
import shlex
from pathlib import Path

from multi_user_lab import Machine
from slurm_lab import SlurmLab


def own_home(machine: Machine, owner: int = 0) -> Path:
    """Gives the processes that a machine starts an empty folder in place of the shared home, and returns that folder."""
    empty, start = machine.etc / "home", machine.start
    if not empty.exists():
        empty.mkdir()
        os.chown(empty, owner, owner)
        mount = f"mount --bind {empty} {machine.home}"
        machine.start = lambda line, *rest: start(f"sh -ec {shlex.quote(f'{mount}; exec {line}')}", *rest)
    return empty


class ApartLab(SlurmLab):
    """People submit on n2. The machine n1, with the label `fast`, has no home folders."""

    def keep(self, machine, line: str) -> None:
        self.far_home = own_home(self.machines[0])
        super().keep(machine, line)
