"""A lab on one machine, with two GPUs and the users anna and ben."""

from __future__ import annotations

import json
import re

import pytest
from lote_cluster import Cluster, binary, wait_for

from harness.signed_in import Person
from harness.terminals import in_terminal
from harness.unix_users import new_user_id

AZURE = re.compile("tvm-|standard_|TaskEnded")


class User(Person):
    def ok(self, line: str, *more: str) -> str:
        code, printed, complaint = self(*line.split(), *more)
        assert code == 0, (printed, complaint)
        return printed

    def refused(self, line: str) -> str:
        code, printed, complaint = self(*line.split())
        assert code == 1, (printed, complaint)
        return complaint

    def sees(self, line: str) -> str:
        """What the command prints in a terminal."""
        home = [f"HOME={self.folder}", f"XDG_CONFIG_HOME={self.folder}/config"]
        return "\n".join(in_terminal(["env", *home, str(binary()), *line.split()], 60, 200))

    def show(self, job: str) -> dict:
        return json.loads(self.ok(f"job show {job} --output json"))

    def submit(self, options: str, script: str = "true") -> str:
        """Returns the job as `@17`."""
        job = json.loads(self.ok(f"job submit --output json {options} -- sh -c", script))["job"]
        return f"@{self.show(job)['number']}"

    def waits_until(self, job: str, state: str) -> None:
        wait_for(f"{job} to be {state}", lambda: self.show(job)["withRetries"]["standing"] == state)


@pytest.fixture(scope="module")
def lab():
    cluster = Cluster("morning", workers=1, cores=8, variables={"LOTE_GPUS": "2"})
    cluster.home.chmod(0o755)
    try:
        cluster.start()
        cluster.lote("pool", "create", "main", "--machines", "--wait")
        cluster.lote("pool", "create", "slots", "--nodes", "1", "--slots", "1", "--wait")
        cluster.lote("pool", "set", "main", "--max-time", "5h", "--default")
        yield cluster
    finally:
        cluster.remove()


@pytest.fixture(scope="module")
def people(lab, tmp_path_factory):
    return [User(lab, tmp_path_factory.mktemp("home"), name, new_user_id()) for name in ("anna", "ben")]
