"""Runs Slurm's commands in a user's working folder."""

from __future__ import annotations

import os
import pwd
import re
import secrets
import subprocess
from pathlib import Path

from lote_cluster import binary, wait_for

ENDED = {"COMPLETED", "FAILED", "TIMEOUT", "OUT_OF_MEMORY", "NODE_FAIL"}


class Slurm:
    """A folder of links, and a folder where a user works."""

    def __init__(self, cluster, home: Path, pool: str):
        self.home, self.pool = home, pool
        links = home / "bin"
        subprocess.run([binary(), "slurm", "install", links], check=True, capture_output=True)
        self.variables = {
            "PATH": f"{links}:{os.environ['PATH']}",
            "LOTE_DATA_DIR": str(cluster.data_dir),
            "USER": pwd.getpwuid(os.getuid()).pw_name,
            "SBATCH_PARTITION": pool,
        }

    @property
    def environment(self) -> dict[str, str]:
        """Made for each use, because each test has a home folder of its own."""
        return {**os.environ, **self.variables}

    def call(self, *words, text=None, limit=100, **variables):
        return subprocess.run(
            words,
            check=False,
            cwd=self.home,
            env={**self.environment, **variables},
            input=text,
            capture_output=True,
            text=True,
            timeout=limit,
        )

    def run(self, *words, text=None, limit=100, **variables) -> str:
        done = self.call(*words, text=text, limit=limit, **variables)
        assert done.returncode == 0, (words, done.stdout, done.stderr)
        return done.stdout

    def script(self, name: str, *lines: str) -> str:
        (self.home / name).write_text("\n".join(["#!/bin/bash", *lines, ""]))
        return name

    def submit(self, *words, text=None) -> int:
        said = self.run("sbatch", *words, text=text)
        return int(re.fullmatch(r"Submitted batch job (\d+)\n", said).group(1))

    def states(self, job) -> dict[str, str]:
        lines = self.run("sacct", "-X", "-n", "-P", "-o", "JobID,State", "-j", str(job)).splitlines()
        return {one: state.split()[0] for one, state in (line.split("|") for line in lines)}

    def ended(self, job) -> dict[str, str]:
        def look():
            states = self.states(job)
            return states if states and all(state in {*ENDED, "CANCELLED"} for state in states.values()) else None

        return wait_for(f"the end of job {job}", look, timeout=90)

    def read(self, name) -> str:
        return (self.home / name).read_text()


def slurm_on(cluster, tmp_path_factory, kind: str):
    """A user of one partition, made for these tests."""
    pool = f"{kind}-{secrets.token_hex(3)}"
    cluster.lote("pool", "create", pool, "--nodes", "2", "--slots", "4", "--wait")
    home = tmp_path_factory.mktemp(pool)
    home.chmod(0o755)
    yield Slurm(cluster, home, pool)
    cluster.lote("pool", "delete", pool, "--force")
