"""Fair share: a new user gets the next free GPU ahead of others' jobs, also after a restart or a change of leader."""

from __future__ import annotations

import os

import pytest
from harness.submissions import SUBMISSIONS, request, submission
from harness.unix_users import new_user_id
from lote_cluster import wait_for
from member_processes import voters
from raw import RawBatch

pytestmark = pytest.mark.once

# Each of their tasks needs a core, too.
GPUS = 2
#: `LOTE_SLOW=1`: what one person may have waiting in a busy lab.
JOBS = 10_000 if os.environ.get("LOTE_SLOW") == "1" else 100


class Person:
    def __init__(self, members, name: str, command: str):
        self.members, self.name, self.command = members, name, command
        asked = {"person": name, "user": new_user_id(), "seconds": 3600}
        self.token = (
            RawBatch(members.endpoints("c1")).send("POST", "/lote/logins", body=asked).expect(200).json()["token"]
        )

    def send(self, method: str, path: str, body=None, at: str = "c1"):
        batch = RawBatch(self.members.endpoints(at))
        return batch.send(method, path, body=body, headers={"Authorization": f"Bearer {self.token}"}, sign=False)

    def submit(self, names: list[str], at: str = "c1") -> None:
        for name in names:
            self.send("POST", SUBMISSIONS, submission(name, "gpus", self.command, request=request(gpus=1)), at).expect(
                200
            )

    def task(self, job: str, at: str) -> dict:
        return self.send("GET", f"/jobs/{job}/tasks/1", at=at).expect(200).json()

    def runs(self, job: str, at: str) -> bool:
        return self.task(job, at)["state"] == "running"

    def end(self, job: str, at: str) -> None:
        self.send("POST", f"/jobs/{job}/tasks/1/terminate", at=at).expect(204)


def test_a_newcomer_gets_the_next_gpu(gate, members, monkeypatch):
    monkeypatch.setenv("LOTE_GPUS", str(GPUS))
    members.found()
    token = members.token("--role", "coordinator", "--uses", "2")
    for name in ("c2", "c3"):
        members.coordinator(name, "--join", token)
    wait_for("three voters", lambda: voters(members, "c3") == {"c1", "c2", "c3"}, 60)
    members.home.chmod(0o755)
    members.worker("w1", "--task-users=own", "--join", members.token())
    members.ok("pool", "create", "gpus", "--machines", "--wait", "--data-dir", str(members.data("c1")))
    # A task runs until the test ends it, so that no GPU becomes free while the newcomer submits.
    anna, ben = Person(members, "anna", gate.wait), Person(members, "ben", gate.wait)
    for first in range(0, JOBS, 10):
        ben.submit([f"queued-{number}" for number in range(first, first + 10)])

    def his_on_all_gpus(at: str) -> list[str]:
        # The oldest start first, but not in strict order if the worker has lost its lease in between.
        running = [name for number in range(20) if ben.runs(name := f"queued-{number}", at)]
        return running if len(running) == GPUS else []

    def has_the_next_turn(job: str, at: str) -> None:
        first, *_ = wait_for("full GPUs", lambda: his_on_all_gpus(at), 60)
        anna.submit([job], at)
        ben.end(first, at)
        # If one of his got this GPU, no other would become free for her.
        wait_for("her turn", lambda: anna.runs(job, at), 60)
        anna.end(job, at)

    has_the_next_turn("new", "c1")
    members.kill("c1")
    has_the_next_turn("after-another-leader", "c2")
    members.coordinator("c1")
    members.kill("c2", "c3")
    for name in ("c2", "c3"):
        members.coordinator(name)
    has_the_next_turn("after-a-restart", "c3")
