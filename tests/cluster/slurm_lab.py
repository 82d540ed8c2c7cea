"""The cluster of `docs/guides/lab.md` with Slurm's commands, on machines of 8 cores, 16 GiB and 2 GPUs."""

from __future__ import annotations

import subprocess
from pathlib import Path

from lote_cluster import wait_for
from multi_user_lab import Lab

FILES = Path(__file__).with_name("slurm")
LABELS = {"n1": "--label fast --label gpu=a100", "n2": "--label gpu=a100", "n3": "--label gpu=t4"}
#: Keeps each mail in a file, behind its sender and its arguments.
SENDMAIL = '#!/bin/sh\nmail=$(mktemp -p {home}); {{ id -un; echo "$@"; cat; }} >$mail; mv $mail $mail.mail\n'


class SlurmLab(Lab):
    HOSTS = ("n1", "n2")

    def __init__(self, network, folder: Path):
        self.home = folder / "home"
        subprocess.run(["cc", "-shared", "-fPIC", "-o", folder / "eight.so", FILES / "eight.c"], check=True)
        super().__init__(network, folder)
        self.operate(f"lote slurm install {folder}/bin")

    def keep(self, machine, line: str) -> None:
        if line.startswith("lote worker"):
            sendmail = self.folder / "bin/sendmail"
            sendmail.write_text(SENDMAIL.format(home=self.home))
            sendmail.chmod(0o755)
            line += f" --cores 8 --memory 16384 {LABELS[machine.host.name]}"
            self.operator["LD_PRELOAD"] = str(self.folder / "eight.so")
        super().keep(machine, line)
        self.operator.pop("LD_PRELOAD", None)

    def anna(self, lines: str) -> str:
        code, said, complaint = self.person("anna", lines, min(1, len(self.machines) - 1))
        assert code == 0, f"{lines}: {said}{complaint}"
        return said

    def submit(self, options: str, script: str) -> str:
        (self.home / "job.sh").write_text(f"#!/bin/bash\n{script}\n")
        return self.anna(f"sbatch --parsable -o %A.out -e %A.err {options} job.sh").strip()

    def read(self, name: str) -> str:
        path = self.home / name
        return path.read_text() if path.exists() else ""

    def sees(self, job: str, text: str, times: int = 1) -> None:
        wait_for(f"`{text}` from job {job}", lambda: self.read(f"{job}.out").count(text) == times)

    def ended(self, job: str, columns: str = "state,exitcode") -> list[str]:
        wait_for(f"the end of job {job}", lambda: not self.anna(f"squeue -h -j {job}"), 150)
        return self.anna(f"sacct -nP -j {job} -o {columns}").splitlines()
