"""A retry asks for all that the first job asked for, and belongs to that job."""

from __future__ import annotations

import json
import re
import shutil
import tempfile
from pathlib import Path

import pytest
from browsing import link, settled
from harness.signed_in import Person
from harness.submissions import resources_of
from harness.unix_users import new_user_id
from lote_cluster import Cluster, wait_for
from raw import RawBatch
from slurm_commands import Slurm
from typed import typed

pytestmark = pytest.mark.once

ASKS = ["--cores", "1", "--memory", "100M", "--gpus", "1", "--retry-memory", "x2", "--needs", "licence"]
ASKED = {"cores": 1, "memoryMiB": 100, "gpus": 1, "limits": ["licence"]}
SHOWS_AND_FAILS = ["sh", "-c", "echo $(nproc) core, GPU $CUDA_VISIBLE_DEVICES; exit 1"]


@pytest.fixture(scope="module")
def own():
    cluster = Cluster("retry", workers=1, variables={"LOTE_GPUS": "1"}, is_shared=True)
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
    assert resources_of(RawBatch(own.endpoints), job) == ASKED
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
    page.get_by_role("button", name="Retry").click()
    page.wait_for_url(re.compile(r"/jobs/clicked\?state=all"))
    check_retry(own, lote, "clicked-retry-1")
    page = settled(page, "/jobs/clicked")
    assert "/jobs/clicked-retry-1/1" in page.get_by_role("link", name="Attempts, files").get_attribute("href")
    page = settled(page, "/jobs/clicked?task=1")
    assert page.locator("#head").get_by_role("link", name="clicked-retry-1").count() == 1
    assert "Why 1 task failed" in page.inner_text("#failures")
    assert "/jobs/clicked-retry-1/1" in page.locator("a.open").get_attribute("href")


def test_a_job_of_sbatch_stays_on_its_hosts(own, lote, tmp_path):
    slurm = Slurm(own, tmp_path, "all")
    number = slurm.submit("--nodelist=worker-0", "--gpus=1", "--mem=100M", "-o", "/dev/null", "--wrap", "exit 1")
    slurm.ended(number)
    first = lote("job", "last")[1].strip()
    code, said, complaint = lote("job", "retry", first, "--id", "placed", "--output", "json")
    assert code == 0, complaint
    again = json.loads(said)["job"]
    assert read(own, f"/jobs/{again}")["hosts"]["names"] == ["worker-0"]
    asked = resources_of(RawBatch(own.endpoints), again)
    assert asked == resources_of(RawBatch(own.endpoints), first)
    assert (asked["gpus"], asked["memoryMiB"]) == (1, 100)
    assert lote("job", "wait", again)[0] == 1


def test_a_limit_that_is_gone_is_named_and_no_job_is_left(own, lote):
    own.lote("limit", "set", "expired", "1")
    assert lote("job", "submit", "--pool", "all", "--id", "late", "--needs", "expired", "--wait", "--", "false")[0] == 1
    own.lote("limit", "remove", "expired")
    code, _, complaint = lote("job", "retry", "late", "--id", "late-again")
    assert code != 0 and "lote limit set expired N" in complaint, complaint
    wait_for("its deletion", lambda: RawBatch(own.endpoints).send("GET", "/jobs/late-again").status == 404)


@pytest.fixture
def mended():
    """A file that any user can look for. Tasks fail until it exists."""
    with tempfile.TemporaryDirectory(prefix="lote-mended-") as folder:
        Path(folder).chmod(0o755)
        yield Path(folder) / "mended"


def submit(lote, job: str, *words: str) -> None:
    code, _, complaint = lote("job", "submit", "--pool", "all", "--id", job, *words)
    assert code == 0, complaint


def listed(lote) -> dict[str, str]:
    rows = [line.split() for line in lote("job", "list")[1].splitlines()]
    return {row[0]: row[rows[0].index("STATE")] for row in rows[1:]}


@pytest.mark.parametrize("who", ["key", "person"])
def test_a_repaired_job_is_done_and_its_dependents_run(own, lote, tmp_path, mended, who):
    folder = tmp_path
    if who == "person":
        lote = Person(own, tmp_path, "bea", new_user_id())
        folder = lote.folder
    job, then, last, each = (f"{who}-{name}" for name in ("fit", "then", "last", "each"))
    script = f"test {{}} != 2 || test -e {mended} || exit 1; echo result {{}} | tee out.txt"
    submit(lote, job, "--hold", "--array", "1-3", "--", "sh", "-c", script)
    submit(lote, then, "--after", job, "--", "sh", "-c", 'echo "$LOTE_AFTER"')
    submit(lote, last, "--after", then, "--", "true")
    submit(lote, each, "--after", f"{job}:each", "--array", "1-3", "--", "true")
    lote("job", "release", job)
    for name in (job, then, last, each):
        assert lote("job", "wait", name)[0] != 0
        wait_for("its end", lambda name=name: read(own, f"/jobs/{name}")["state"] == "completed")
    assert [listed(lote)[name] for name in (job, then, last, each)] == ["failed", "skipped", "skipped", "failed"]

    mended.touch()
    code, said, complaint = lote("job", "retry", job, "--output", "json")
    assert code == 0, complaint
    assert json.loads(said) == {"job": f"{job}-retry-1", "tasks": 1, "waitingAgain": [then, each, last]}
    for name in (job, then, last, each):
        assert lote("job", "wait", name)[0] == 0, name
    assert lote("job", "wait", job)[1] == f"job {job}: 3 succeeded, 0 failed\n"
    assert lote("job", "cat", job, "2")[1] == "result 2\n"
    assert lote("job", "cat", then)[1] == f"{job}: 3 succeeded, 0 failed\n"
    assert lote("job", "tasks", job, "--state", "failed")[1] == "no tasks\n"
    assert lote("job", "collect", job, "out.txt", "--to", "brought")[0] == 0
    assert [(folder / f"brought/{task}/out.txt").read_text() for task in "123"] == [
        f"result {task}\n" for task in "123"
    ]
    wait_for("the list", lambda: {listed(lote)[name] for name in (job, then, last, each)} == {"done"})
    assert f"{job}-retry-1" not in listed(lote)
    assert lote("job", "retry", job)[1] == f"no task of {job} failed\n"
    # In Azure's interface a completed job stays as it was.
    assert read(own, f"/jobs/{job}/taskcounts")["taskCounts"]["failed"] == 1
    # Its paths may begin with the account's name, which none of Lote's own routes must hide.
    for path in ("/jobs", f"/jobs/{job}", f"/jobs/{job}/tasks", f"/jobs/{job}/tasks/2"):
        assert "odata.metadata" in read(own, f"/lote{path}"), path
    assert read(own, f"/jobs/{job}-retry-1/tasks/2")["executionInfo"]["result"] == "success"

    # Lote's own routes join the runs, unless a request asks for one of them.
    view = read(own, f"/lote/views/jobs/{job}")
    assert (view["failed"], [run["counts"]["failed"] for run in view["runs"]]) == (0, [1, 0])
    assert [task["run"] for task in read(own, f"/lote/views/jobs/{job}/tasks")["tasks"]] == [job, f"{job}-retry-1", job]
    first = RawBatch(own.endpoints).send("GET", f"/lote/views/jobs/{job}/tasks/2", query={"onlyThisRun": "true"}).json()
    assert (first["status"], read(own, f"/lote/views/jobs/{job}/tasks/2")["status"]) == ("failed", "done")
    printed = json.loads(lote("job", "tasks", job, "--output", "json")[1])["tasks"]
    assert [task["id"] for task in printed] == ["1", "3", "2"]
    assert printed[2].items() <= read(own, f"/jobs/{job}-retry-1/tasks/2").items()


def test_a_large_retry_is_held_and_cancelled_by_the_name_of_its_job(own, lote, gate):
    submit(lote, "large", "--hold", "--array", "1-3000:2,7000", "--", *gate.words)
    lote("job", "cancel", "large")
    assert "job large-retry-1: retrying 1501 of its tasks" in lote("job", "retry", "large")[1]
    wait_for("its tasks", lambda: read(own, "/lote/views/jobs/large")["running"] > 0)
    assert read(own, "/jobs/large-retry-1/tasks/2999")["commandLine"] == gate.wait
    assert lote("job", "retry", "large")[1] == "no task of large failed\n"
    assert lote("job", "hold", "large")[0] == 0
    assert "running, rest held" in lote("job", "list")[1]
    assert lote("job", "cancel", "large")[1] == "job large is being cancelled\n"
    wait_for("its end", lambda: listed(lote)["large"] == "cancelled")


def test_scontrol_requeues_an_ended_job_under_its_number(own, tmp_path, gate):
    slurm = Slurm(own, tmp_path, "all")
    script = f"echo $SLURM_JOB_ID >>runs; test -e again && {gate.wait}"
    job = slurm.submit("-o", "/dev/null", "--wrap", script)
    assert slurm.ended(job) == {str(job): "FAILED"}
    (tmp_path / "again").touch()
    slurm.run("scontrol", "requeue", str(job))
    wait_for("the second run", lambda: slurm.run("squeue", "-h", "-o", "%i %t") == f"{job} R\n")
    gate.open()
    assert slurm.ended(job) == {str(job): "COMPLETED"}
    assert slurm.read("runs") == f"{job}\n{job}\n"


def test_a_person_mends_a_file_that_the_task_checks(own, lote, tmp_path):
    (tmp_path / "answer").write_text("1")
    check = 'exit $(cat "$AZ_BATCH_TASK_WORKING_DIR/answer")'
    options = ["--pool", "all", "--id", "checked", "--here", "--file", "answer", "--wait"]
    assert lote("job", "submit", *options, "--", "sh", "-c", check)[0] == 1
    (tmp_path / "answer").write_text("0")
    code, said, complaint = lote("job", "retry", "checked", "--wait")
    assert code == 0 and "sends again" in complaint and "lote-sums" not in complaint, said + complaint


def test_a_held_submission_names_the_command_that_releases_it(lote):
    code, said, notice = lote("job", "submit", "--pool", "all", "--id", "parked", "--hold", "--", "true")
    assert code == 0 and "held" not in said
    assert "the job is held; `lote job release parked` lets it start" in notice
    assert lote("job", "release", "parked")[0] == 0
    assert lote("job", "wait", "parked")[0] == 0
