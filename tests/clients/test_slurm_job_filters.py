"""The coordinator filters, pages and cancels the jobs of Slurm's commands."""

from __future__ import annotations

import json
from concurrent.futures import ThreadPoolExecutor

import pytest
from harness.promises import RIGHTS_ARE_KEPT, promise
from harness.signed_in import Person
from harness.submissions import SUBMISSIONS, numbers, submission
from harness.unix_users import new_user_id
from lote_cluster import Cluster, wait_for

pytestmark = pytest.mark.once


@pytest.fixture(scope="module")
def people(tmp_path_factory):
    """Three people of a cluster without pools, so that every job waits."""
    cluster, folder = Cluster("queue", workers=1, is_shared=True), tmp_path_factory.mktemp("queue")
    try:
        cluster.start()
        yield [Person(cluster, folder, name, new_user_id()) for name in ("anna", "ben", "cleo")]
    finally:
        cluster.remove()


def add(person, name: str, pool: str = "p", **members) -> None:
    person.send("POST", "/jobs", {"id": name, "poolInfo": {"poolId": pool}, **members}).expect(201)


def slurm(person, *words: str) -> list[str]:
    code, said, complaint = person("slurm", *words)
    assert (code, complaint) == (0, "")
    return said.splitlines()


def ask(person, query: dict):
    headers = {"Authorization": f"Bearer {person.token}"}
    return person.raw.send("GET", "/lote/queue/jobs", {"query": json.dumps(query)}, headers=headers, sign=False)


def test_a_job_is_listed_and_cancelled_behind_more_than_a_page_of_others(people):
    anna, ben, _ = people
    add(ben, "mine")

    with ThreadPoolExecutor(8) as threads:
        list(threads.map(lambda number: add(anna, f"loop-{number}"), range(1_100)))
    first = ask(ben, {"filter": {"open": True}}).expect(200).json()
    assert len(first["jobs"]) == 1_000 and first["next"]
    assert slurm(ben, "squeue", "-h", "-p", "p", "-o", "%u") == ["ben"] + ["anna"] * 1_100

    assert slurm(ben, "squeue", "-h", "--me", "-o", "%u") == ["ben"]
    assert slurm(ben, "scancel", "--me") == []
    wait_for("the end of ben's job", lambda: not slurm(ben, "squeue", "-h", "-u", "ben"))
    code, _, complaint = ben("slurm", "scancel", "-u", "anna")
    with promise(RIGHTS_ARE_KEPT):
        assert code == 1 and "1080 more jobs were not cancelled" in complaint, complaint
        assert len(slurm(ben, "squeue", "-h", "-t", "PD", "-u", "anna")) == 1_100
    assert slurm(anna, "scancel", "-u", "anna", "-p", "p") == []
    assert slurm(anna, "squeue", "-h", "-t", "PD", "-u", "anna") == []


def test_the_tasks_of_a_job_continue_on_the_next_page(people):
    cleo = people[2]
    for name, step in (("dense", 1), ("sparse", 2)):
        cleo.send("POST", SUBMISSIONS, submission(name, "arrays", tasks=numbers(10_500 * step, step))).expect(200)
        wait_for("the tasks", lambda: not cleo.send("GET", f"/lote/jobs/{name}/array").json()["tasksToCome"])  # noqa: B023
    assert ask(cleo, {"filter": {"ids": ["sparse"]}}).json()["next"]["task"]
    dense, sparse = slurm(cleo, "squeue", "-h", "-p", "arrays", "-o", "%K")
    assert dense == "1-10500"
    assert sparse == ",".join(map(str, range(1, 21_000, 2)))


def test_a_filter_does_not_reveal_the_name_of_another_persons_job(people):
    _, ben, cleo = people
    add(cleo, "named", "names", displayName="50%26 & more")
    assert slurm(cleo, "squeue", "-h", "-n", "50%26 & more,other", "-o", "%j") == ["50%26 & more"]
    with promise(RIGHTS_ARE_KEPT):
        assert ask(ben, {"filter": {"names": ["50%26 & more"]}}).json()["jobs"] == []
        assert slurm(ben, "squeue", "-h", "-p", "names", "-o", "%j") == ["named"]


def test_a_missing_or_unknown_condition_cancels_nothing(people):
    cleo = people[2]
    add(cleo, "kept", "spared")
    code, _, complaint = cleo("slurm", "scancel", "--name", "")
    assert code == 1 and "No job identification provided" in complaint
    for condition in ({}, {"users": ["cleo"], "colour": "red"}):
        cleo.send("POST", "/lote/queue/cancel", {"filter": condition}).expect(400)
    assert slurm(cleo, "squeue", "-h", "-p", "spared", "-o", "%t") == ["PD"]
