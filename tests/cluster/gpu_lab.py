"""A lab whose machines have made-up GPUs."""

from __future__ import annotations

import os
import shlex
import stat
import subprocess
from pathlib import Path

from lote_cluster import wait_for
from multi_user_lab import Lab

#: The ways to run a line of shell, and whether the line then runs as the person's Unix user.
WAYS = {
    "lote run --host node1 {options} -- sh -c {line}": True,
    "lote run --host node1 --here {options} -- sh -c {line}": True,
    "lote slurm srun -w node1 {options} sh -c {line}": True,
    "lote slurm srun -w node1 {options} lote slurm srun sh -c {line}": True,
    "XDG_CONFIG_HOME=$PWD/laptop-$(id -un) lote run --host node1 {options} -- sh -c {line}": False,
}


class GpuLab(Lab):
    """Each machine has two GPUs, of made-up device files and a stand-in for NVML."""

    def __init__(self, network, folder: Path):
        self.gpus = folder / "gpus"
        self.gpus.mkdir()
        library = self.gpus / "libnvidia-ml.so.1"
        subprocess.run(["cc", "-shared", "-fPIC", "-o", library, Path(__file__).with_name("nvml.c")], check=True)
        for number, minor in enumerate([201, 200]):
            os.mknod(self.gpus / f"card{number}", stat.S_IFCHR | 0o644, os.makedev(195, minor))
        # Opening fails either way: the filter says "not permitted", and the missing driver "no such device".
        self.reach = f"for n in 0 1; do cat {self.gpus}/card$n 2>&1 | grep -q 'not permitted' || echo card$n; done"
        where = str(self.gpus)
        super().__init__(network, folder, LD_LIBRARY_PATH=where, LD_PRELOAD=str(library), STAND_IN=where)
        for name in ("anna", "ben"):
            self.ok(name, f"mkdir laptop-{name}; lote login --token | XDG_CONFIG_HOME=$PWD/laptop-{name} lote login")

    def ok(self, name: str, lines: str) -> str:
        code, said, complaint = self.person(name, lines)
        assert code == 0, f"{lines}: {said}{complaint}"
        return said

    def run(self, name: str, line: str, options: str = "", way: str = next(iter(WAYS))) -> str:
        return self.ok(name, way.format(options=options, line=shlex.quote(line)))

    def start(self, name: str, job: str, line: str, options: str = "", before: str = "") -> str:
        """Returns the first output of a task that keeps running."""
        self.ok(name, f"{before} lote job submit --id {job} --host node1 {options} -- sh -c {shlex.quote(line)}")
        return wait_for(f"the output of {job}", lambda: self.person(name, f"lote job cat {job} 1")[1]).strip()
