"""A job runs exactly as it was submitted, and is created completely and once, or not at all."""

from __future__ import annotations

import contextlib
import json
import re
import stat
import threading
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler
from pathlib import Path

import pytest
from harness.promises import NOTHING_RUNS_TWICE, RIGHTS_ARE_KEPT, promise
from harness.relays import trusted_server
from harness.signed_in import Person
from harness.submissions import queue_entry
from harness.unix_users import new_user_id
from lote_cluster import Cluster, wait_for
from raw import RawBatch
from slurm_commands import Slurm
from typed import typed

pytestmark = pytest.mark.once

PATH = "/lote/submissions"


@pytest.fixture(scope="module")
def own():
    cluster = Cluster("submission", workers=1, variables={"LOTE_TASK_USERS": "worker"})
    try:
        cluster.start()
        cluster.lote("pool", "create", "mine", "--nodes", "1", "--slots", "4", "--wait")
        yield cluster
    finally:
        cluster.remove()


@pytest.fixture
def lote(own, tmp_path):
    return typed(own.data_dir, tmp_path)


@pytest.fixture
def slurm(own, tmp_path):
    return Slurm(own, tmp_path, "mine")


def mode(path: Path) -> int:
    return stat.S_IMODE(path.stat().st_mode)


def test_the_command_line_is_what_was_typed_and_results_are_stored_from_its_folder(own, lote):
    command = ["sh", "-c", "echo 7 > day.out"]
    code, _, complaint = lote("job", "submit", "--here", "--id", "typed", "--wait", "--store", "*.out", "--", *command)
    assert code == 0, complaint
    task = RawBatch(own.endpoints).send("GET", "/jobs/typed/tasks/1").expect(200).json()
    assert task["commandLine"] == "sh -c 'echo 7 > day.out'"
    assert "day.out" in lote("storage", "ls", "results/typed/1")[1]


def test_a_failure_to_start_names_the_machine_the_user_and_the_path(lote, tmp_path):
    code, said, _ = lote("job", "submit", "--wait", "--cwd", "none", "--stdout", "log", "--", "true")
    assert code == 1 and re.search(r"runs as \S+ on \S+, who cannot enter \S*none: No such file", said), said
    assert not (tmp_path / "none").exists()


def check_script(slurm: Slurm) -> None:
    """A script has the umask and the limits of its submitter, and its output gets a folder that is named after the job."""
    script = "ulimit -s; ulimit -n; touch made; echo $SLURM_ARRAY_JOB_ID"
    line = (
        f"umask 027; ulimit -S -s 4096; ulimit -S -n 999; sbatch --parsable -W -a 3 -o 'logs/%A/%2a' --wrap '{script}'"
    )
    job = slurm.run("bash", "-c", line).strip()
    assert slurm.read(f"logs/{job}/03") == f"4096\n999\n{job}\n"
    assert [mode(slurm.home / name) for name in ("made", "logs", f"logs/{job}/03")] == [0o640, 0o750, 0o640]


def test_a_script_has_its_umask_its_limits_and_the_folder_of_its_output(slurm):
    check_script(slurm)
    slurm.run("bash", "-c", "ulimit -S -n 999; sbatch -W -o own --propagate=NONE --wrap 'ulimit -n'")
    assert slurm.read("own") != "999\n"


def test_an_array_of_several_ranges_gets_its_number_in_each_task(own, slurm):
    job = slurm.submit("--hold", "-J", "ranges", "-a", "1,5-300,400-1700:2", "-o", "%A_%a", "--wrap", "true")
    batch = RawBatch(own.endpoints)
    found = queue_entry(batch, numbers=[job])
    assert found["active"] == 1 + 296 + 651
    for task in (1, 300, 1700):
        written = batch.send("GET", f"/jobs/{found['id']}/tasks/{task}").expect(200).json()
        assert written["outputTo"]["stdout"] == f"{slurm.home}/{job}_{task}"
    slurm.run("scancel", str(job))


def test_a_list_that_takes_several_requests_ends_with_its_last_task(own, lote):
    lines = "".join(f"{number} {'x' * 2000}\n" for number in range(1, 121))
    code, said, complaint = lote("job", "submit", "--id", "long", "--each", "-", "--wait", "--", "true", input=lines)
    assert code == 0 and "120 succeeded" in said, said + complaint
    last = RawBatch(own.endpoints).send("GET", "/jobs/long/tasks/120").expect(200).json()
    assert last["displayName"].startswith("120 x")


def test_no_task_starts_until_the_last_request_of_its_job(own, lote):
    batch = RawBatch(own.endpoints)

    def send(number, **flags):
        tasks = {"list": {"first": number, "entries": [{"command": ["true"], "name": "x"}]}}
        job = {"key": f"part{number}", "id": "parts", "pool": "mine", "tasks": tasks}
        batch.send("POST", PATH, body=job | flags).expect(200)

    send(1, hasMore=True)
    assert lote("run", "--pool", "mine", "--", "true")[0] == 0
    assert "still being submitted" in lote("inspect", "task", "parts", "1")[1]
    send(2, continues=True)
    assert "2 succeeded" in lote("job", "wait", "parts")[1]


def test_a_task_of_an_array_is_known_by_a_number_of_31_bits(slurm):
    job = slurm.submit("--hold", "-a", "4,6", "-o", "%j", "--wrap", "echo $SLURM_JOB_ID; test ! -e broken")
    first, second = map(int, slurm.run("squeue", "-h", "-r", "-j", str(job), "-o", "%A").split())
    assert 2**30 <= first < second < 2**31
    follower = slurm.submit("-d", f"afterany:{second}", "--wrap", "true")
    assert slurm.run("squeue", "-h", "-j", str(follower), "-o", "%E") == f"afterany:{job}_6(unfulfilled)\n"
    for number in (second, job * 10**10 + 6):
        assert slurm.run("squeue", "-h", "-r", "-j", str(number), "-o", "%i") == f"{job}_6\n"
    slurm.run("scontrol", "update", f"JobId={job}", "Comment=two words")
    assert slurm.run("squeue", "-h", "-j", str(job), "-o", "%k") == "two words\n"
    slurm.run("scancel", str(first))
    (slurm.home / "broken").touch()
    slurm.run("scontrol", "release", str(job))

    def state():
        return slurm.run("sacct", "-X", "-n", "-P", "-j", str(second), "-o", "JobID,State")

    wait_for("the failure", lambda: state() == f"{job}_6|FAILED\n")
    for name in ("broken", str(second)):
        (slurm.home / name).unlink()
    slurm.run("scontrol", "requeue", str(second))
    wait_for("the retry", lambda: state() == f"{job}_6|COMPLETED\n")
    assert slurm.read(str(second)) == f"{second}\n" and not (slurm.home / str(first)).exists()


def test_a_test_is_refused_like_the_job_and_leaves_nothing(slurm):
    for wrong in (["-p", "nosuch"], ["--mem=99T"], ["-L", "nolicence"], ["-d", "afterok:999999"]):
        real, test = (
            slurm.call("sbatch", *flag, "-J", "tried", *wrong, "--wrap", "true") for flag in ([], ["--test-only"])
        )
        assert (test.returncode, test.stderr) == (1, real.stderr), wrong
    assert "would be accepted" in slurm.call("sbatch", "--test-only", "-J", "tried", "--wrap", "true").stderr
    assert "tried" not in slurm.run("sacct", "-X", "-o", "JobName")


class Relay(BaseHTTPRequestHandler):
    """Stands before a coordinator, notes the requests, and loses the first writing request or its answer."""

    protocol_version = "HTTP/1.1"

    def answer(self) -> None:
        body = self.rfile.read(int(self.headers["content-length"] or 0))
        # Asking the hosts about the folder changes nothing.
        kind = "GET" if self.path.startswith("/lote/folders/look") else self.command
        loses = self.server.loses.pop() if kind != "GET" and self.server.loses else None
        self.server.seen.append(kind)
        if loses != "request":
            connection = HTTPConnection(self.server.target)
            connection.request(self.command, self.path, body, dict(self.headers))
            response = connection.getresponse()
            said = response.read()
        if loses:
            self.close_connection = True
            return
        self.send_response(response.status)
        self.send_header("content-length", str(len(said)))
        self.end_headers()
        self.wfile.write(said)

    do_GET = do_POST = do_PATCH = do_DELETE = answer

    def log_message(self, *_):
        pass


@contextlib.contextmanager
def relayed(own, folder: Path, loses: list[str]):
    settings = (own.data_dir / "lote.env").read_text()
    target = re.search(r"(?<=AZURE_BATCH_ENDPOINT='http://)[^']+", settings)[0]
    with trusted_server(Relay, own.data_dir) as server:
        server.target, server.loses, server.seen = target, loses, []
        threading.Thread(target=server.serve_forever, daemon=True).start()
        folder.mkdir()
        (folder / "lote.env").write_text(settings.replace(target, f"127.0.0.1:{server.server_port}"))
        yield server.seen
        server.shutdown()


@pytest.mark.parametrize("loses", [[], ["request"], ["answer"]], ids=str)
def test_sbatch_makes_one_job_in_one_request_whatever_is_lost(own, slurm, tmp_path, unique, loses):
    name = unique("once")
    with relayed(own, tmp_path / "relay", list(loses)) as seen:
        words = ["sbatch", "--parsable", "-J", name, "--wrap", "echo ran >> log"]
        job = slurm.run(*words, LOTE_DATA_DIR=str(tmp_path / "relay")).strip()
    assert seen.count("POST") == 1 + len(loses) and seen.count("GET") <= 3 and set(seen) == {"GET", "POST"}, seen
    assert slurm.ended(job) == {job: "COMPLETED"}
    with promise(NOTHING_RUNS_TWICE):
        assert slurm.run("sacct", "-X", "-n", "-P", "-o", "JobName").split().count(name) == 1
        assert slurm.read("log") == "ran\n"


def test_a_key_counts_for_its_caller_and_a_request_is_checked(own, tmp_path):
    batch, ann = RawBatch(own.endpoints), Person(own, tmp_path, "ann", new_user_id())
    job = {"key": "k", "id": "keyed", "pool": "absent", "command": ["true"]}
    first, again = (batch.send("POST", PATH, body=job).expect(200).json() for _ in range(2))
    assert first == again
    assert ann.send("POST", PATH, job).json()["code"] == "JobExists"
    hers = ann.send("POST", PATH, job | {"key": "l", "id": "hers"}).expect(200).json()
    assert hers["number"] > first["number"]
    more = {
        "key": "m",
        "continues": True,
        "tasks": {"numbers": {"ranges": [{"first": 2, "last": 2, "step": 1}], "width": 0}},
    }
    with promise(RIGHTS_ARE_KEPT):
        assert batch.send("GET", "/jobs/hers").json()["owner"] == "ann"
        ann.send("POST", PATH, job | more).expect(403)
        ann.send("POST", PATH, job | {"key": "n", "id": "first", "priority": 1}).expect(403)
    for wrong in (
        {"key": ""},
        {"owner": "ann"},
        {"command": []},
        {"process": {"folder": "relative"}},
        {"environment": [{"name": "A=B", "value": ""}]},
        {"tasks": {"numbers": {"ranges": [{"first": 2, "last": 1, "step": 0}], "width": 0}}},
        {"tasks": {"numbers": {"ranges": [{"first": 1, "last": 9999, "step": 1}], "width": 4}}},
    ):
        batch.send("POST", PATH, body=job | {"key": json.dumps(wrong)[:99], "id": "wrong"} | wrong).expect(400)
    batch.send("GET", "/jobs/wrong").expect(404)
