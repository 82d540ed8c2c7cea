"""A retry in a new job asks for all that the first job asked for."""

from __future__ import annotations

import json
import re
import shutil

import pytest
from browsing import link, settled
from harness.unix_users import new_user_id
from lote_cluster import Cluster, wait_for
from raw import RawBatch
from slurm_front import Slurm
from test_rights import Person
from typed import typed

pytestmark = pytest.mark.once

ASKS = ["--cores", "1", "--memory", "100M", "--gpus", "1", "--retry-memory", "x2", "--needs", "licence"]
ASKED = {"cores": 1, "memoryMiB": 100, "gpus": 1, "memoryGrowth": 2, "limits": ["licence"]}
SHOWS_AND_FAILS = ["sh", "-c", "echo $(nproc) core, GPU $CUDA_VISIBLE_DEVICES; exit 1"]


@pytest.fixture(scope="module")
def own():
    cluster = Cluster("retry", workers=1, variables={"LOTE_GPUS": "1"})
    try:
        cluster.start()
        cluster.lote("pool", "create", "all", "--machines", "--wait")
        cluster.lote("limit", "set", "licence", "1")
        yield cluster
    finally:
        cluster.remove()


@pytest.fixture
def lote(own, tmp_path):
    return typed(own.data_dir, tmp_path)


def read(own, path: str):
    return RawBatch(own.endpoints).send("GET", path).expect(200).json()


def fail(lote, job: str) -> None:
    """Runs a job that asks for one of everything, and fails."""
    code, _, complaint = lote(
        "job", "submit", "--pool", "all", "--id", job, *ASKS, "--share", "--keep", "--wait", "--", *SHOWS_AND_FAILS
    )
    assert code == 1, complaint
    assert lote("job", "cat", job)[1] == "1 core, GPU 0\n"


def check_retry(own, lote, job: str) -> None:
    assert lote("job", "wait", job)[0] == 1
    assert lote("job", "cat", job)[1] == "1 core, GPU 0\n"
    assert read(own, f"/lote/jobs/{job}/resources") == ASKED
    made = read(own, f"/jobs/{job}")
    assert (made["share"], made["keep"]) == (True, True)


@pytest.mark.parametrize("who", ["key", "person"])
def test_by_the_command(own, lote, tmp_path, who):
    if who == "person":
        lote = Person(own, tmp_path, "anna", new_user_id())
    fail(lote, who)
    assert lote("job", "retry", who, "--id", f"{who}-again")[0] == 0
    check_retry(own, lote, f"{who}-again")


@pytest.mark.skipif(not shutil.which("chromium"), reason="there is no Chromium")
def test_in_the_console(own, lote, visit):
    fail(lote, "clicked")
    wait_for("the end of the job", lambda: read(own, "/jobs/clicked")["state"] == "completed")
    page = settled(visit(link(own)), "/jobs/clicked")
    page.locator("#failures").get_by_role("button", name="Retry").click()
    page.wait_for_url(re.compile("/jobs/clicked-retry-1"))
    check_retry(own, lote, "clicked-retry-1")


def test_a_job_of_sbatch_stays_on_its_hosts(own, lote, tmp_path):
    slurm = Slurm(own, tmp_path, "all")
    number = slurm.submit("--nodelist=worker-0", "--gpus=1", "--mem=100M", "-o", "/dev/null", "--wrap", "exit 1")
    slurm.ended(number)
    first = lote("job", "last")[1].strip()
    code, said, complaint = lote("job", "retry", first, "--id", "placed", "--output", "json")
    assert code == 0, complaint
    again = json.loads(said)["job"]
    assert read(own, f"/jobs/{again}")["hosts"]["names"] == ["worker-0"]
    asked = read(own, f"/lote/jobs/{again}/resources")
    assert asked == read(own, f"/lote/jobs/{first}/resources")
    assert (asked["gpus"], asked["memoryMiB"]) == (1, 100)
    assert lote("job", "wait", again)[0] == 1


def test_a_limit_that_is_gone_is_named_and_no_job_is_left(own, lote):
    own.lote("limit", "set", "expired", "1")
    assert lote("job", "submit", "--pool", "all", "--id", "late", "--needs", "expired", "--wait", "--", "false")[0] == 1
    own.lote("limit", "remove", "expired")
    code, _, complaint = lote("job", "retry", "late", "--id", "late-again")
    assert code != 0 and "lote limit set expired N" in complaint, complaint
    wait_for("its deletion", lambda: RawBatch(own.endpoints).send("GET", "/jobs/late-again").status == 404)
