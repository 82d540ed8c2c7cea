"""`lote job submit` and `lote job wait`, as somebody types them."""

import json
import re
import subprocess

import pytest

from harness.commands import run
from harness.gates import Gate
from harness.one_job import POOL
from harness.promises import NOTHING_IS_LOST, promise
from harness.submissions import SUBMISSIONS, numbers, submission
from harness.terminals import in_terminal
from lote_cluster import Cluster, binary, wait_for
from raw import RawBatch

pytestmark = pytest.mark.once


@pytest.fixture(scope="module")
def own():
    cluster = Cluster("job", workers=1)
    try:
        cluster.start()
        RawBatch(cluster.endpoints).send("POST", "/pools", body={**POOL, "taskSlotsPerNode": 8}).expect(201)
        yield cluster
    finally:
        cluster.remove()


def lote(own, *arguments):
    """`--` and what follows must come last."""
    at = arguments.index("--") if "--" in arguments else len(arguments)
    folder = ["--data-dir", str(own.data_dir)]
    return run("job", *arguments[:at], *folder, *arguments[at:], timeout=120)


def test_a_range_of_numbers(own):
    code, said = lote(
        own, "submit", "--pool", "p", "--id", "fails", "--array", "1-12", "--max-parallel", "4", "--wait",
        "--", "/bin/sh", "-c", "test $1 -ne 7 || exit 3", "-", "{}",
    )  # fmt: skip
    assert code != 0 and "11 succeeded, 1 failed" in said, said
    assert "FailureExitCode" in said and "lote logs fails --failed" in said, said
    code, said = lote(
        own, "submit", "--pool", "p", "--id", "numbers", "--array", "0-398:2,401-701:3", "--wait", "--output", "json",
        "--", "/bin/sh", "-c", 'test "$1" = "it\'s $LOTE_ARRAY_INDEX" && echo $LOTE_ARRAY_INDEX', "-", "it's {}",
    )  # fmt: skip
    assert code == 0, said
    # If the tasks stand still for two seconds, stderr says why.
    told = json.loads(re.sub(r"(?m)^lote: no task is running: .*\n", "", said))
    assert (told["job"], told["taskCounts"]["succeeded"], told["failed"]) == ("numbers", 301, [])
    batch = RawBatch(own.endpoints)
    task = batch.send("GET", "/jobs/numbers/tasks/42").json()
    assert task["environmentSettings"] == [{"name": "LOTE_ARRAY_INDEX", "value": "42"}]
    assert batch.send("GET", "/jobs/numbers/tasks/43").status == 404
    ended = lambda: batch.send("GET", "/jobs/numbers").json()["state"] == "completed"
    wait_for("the job to end with its tasks", ended, 30)


def test_what_is_refused_is_named(own):
    code, said = lote(own, "submit", "--pool", "p", "--id", "a b", "--", "/bin/true")
    assert code != 0 and "InvalidPropertyValue" in said and "`a b` contains" in said, said
    code, said = lote(own, "submit", "--pool", "p", "--slots", "0", "--", "/bin/true")
    assert code != 0 and "0 is not in 1.." in said, said


def test_a_job_that_cannot_run_says_why(own):
    batch = RawBatch(own.endpoints)
    code, said = lote(own, "submit", "--pool", "later", "--id", "waits", "--", "/bin/true")
    assert code == 0, said
    folder = ["--data-dir", str(own.data_dir)]
    waiting = subprocess.Popen([str(binary()), "job", "wait", "waits", *folder], stderr=subprocess.PIPE, text=True)
    assert waiting.stderr.readline() == "lote: no task is running: there is no pool `later`\n"
    batch.send("POST", "/jobs/waits/terminate").expect(202)
    assert waiting.wait(30) != 0


def test_tasks_of_an_array_are_ordinary_tasks(own):
    batch = RawBatch(own.endpoints)
    array = submission("array", "p", "test {} -gt 3 || exit 4", tasks=numbers(1_200), start={"hold": {"all": True}})
    assert batch.send("POST", SUBMISSIONS, body=array).expect(200).json()["tasksToCome"] <= 200
    progress = lambda: batch.send("GET", "/lote/jobs/array/array").json()
    wait_for("all tasks of the array", lambda: progress()["tasksToCome"] == 0, 30)
    counts = lambda: batch.send("GET", "/jobs/array/taskcounts").json()["taskCounts"]
    assert counts()["active"] == 1_200

    one = batch.send("GET", "/jobs/array/tasks/17").json()
    assert one["commandLine"] == "/bin/sh -c 'test 17 -gt 3 || exit 4'"
    assert {"name": "LOTE_ARRAY_INDEX", "value": "17"} in one["environmentSettings"]
    listed = batch.send("GET", "/jobs/array/tasks", query={"$filter": "startswith(id,'114')", "$select": "id"}).json()
    assert [task["id"] for task in listed["value"]] == ["114", *(f"114{n}" for n in range(10))]
    batch.send("PUT", "/jobs/array/tasks/1", body={"constraints": {"maxTaskRetryCount": 1}}).expect(200)
    for n in range(1_191, 1_201):
        batch.send("DELETE", f"/jobs/array/tasks/{n}").expect(200)
    batch.send("POST", "/jobs/array/tasks/2/terminate").expect(204)

    # What there is of it outlives the process.
    own.stop()
    own.start()
    batch = RawBatch(own.endpoints)
    with promise(NOTHING_IS_LOST):
        assert (counts()["active"], counts()["failed"]) == (1_189, 1)
    batch.send("POST", "/jobs/array/enable").expect(202)
    code, said = lote(own, "wait", "array")
    assert code != 0 and "1187 succeeded, 3 failed" in said, said
    failed = batch.send("GET", "/jobs/array/tasks/1").json()["executionInfo"]
    assert (failed["exitCode"], failed["retryCount"]) == (4, 1)
    batch.send("DELETE", "/jobs/array").expect(202)
    wait_for("the job to go", lambda: batch.send("GET", "/jobs/array").status == 404, 30)


def test_one_command_is_followed_later(own):
    code, said = lote(own, "submit", "--pool", "p", "--id", "one", "--", "/bin/echo", "a b", "{}")
    assert code == 0 and "`lote job wait one` waits for it" in said, said
    code, said = lote(own, "wait", "one")
    assert code == 0 and "1 succeeded, 0 failed" in said, said
    batch = RawBatch(own.endpoints)
    assert batch.send("GET", "/jobs/one/tasks/1").json()["commandLine"] == "/bin/echo 'a b' {}"
    code, said = lote(own, "submit", "--pool", "p", "--id", "one", "--", "/bin/true")
    assert code != 0 and "JobExists" in said, said
    code, said = lote(own, "wait", "none")
    assert code != 0 and "JobNotFound" in said, said
    code, said = lote(own, "submit", "--pool", "p", "--array", "9-1", "--", "/bin/true")
    assert code != 0 and "9 comes after 1" in said, said


def test_all_of_it_by_the_command(own, gate, second_gate):
    """A pool, a job, what it wrote and wrote meanwhile, and their ends, without any other client."""
    folder = ["--data-dir", str(own.data_dir)]
    said = lambda *arguments: run(*arguments, *folder, timeout=120)
    command = f'test -e $AZ_BATCH_NODE_SHARED_DIR/ready && echo one && ({gate.wait}) && echo two && echo three >&2'
    start = "/bin/touch $AZ_BATCH_NODE_SHARED_DIR/ready"
    code, text = said("pool", "create", "own", "--nodes", "1", "--slots", "2", "--start", f"/bin/sh -c '{start}'", "--wait")
    assert (code, text) == (0, "pool own is ready (nodes: 1)\n")
    code, text = said("pool", "list")
    assert re.search(r"^own +active +1 of 1 +0 of 0 +standard_a1_v2 +2$", text, re.M), text
    code, text = lote(own, "submit", "--pool", "own", "--id", "says", "--", "/bin/sh", "-c", command)
    assert code == 0 and "`lote job cat says`" in text, text
    following = subprocess.Popen(
        [str(binary()), "job", "cat", "says", "--follow", *folder], stdout=subprocess.PIPE, text=True
    )
    assert following.stdout.readline() == "one\n"
    counts = RawBatch(own.endpoints).send("GET", "/jobs/says/taskcounts").json()["taskCounts"]
    assert counts["running"] == 1, "it is shown while the task runs"
    gate.open()
    assert following.stdout.read() == "two\n" and following.wait(30) == 0
    assert said("job", "cat", "says", "1", "--stderr") == (0, "three\n")
    odd = 'echo odd > "a b?x"; n=$(cat $AZ_BATCH_NODE_SHARED_DIR/runs 2>/dev/null || echo 0); echo $((n + 1)) > $AZ_BATCH_NODE_SHARED_DIR/runs; echo run $n; ' + second_gate.wait + '; echo end $n; test $n = 1'
    code, text = lote(own, "submit", "--pool", "own", "--id", "again", "--retries", "1", "--", "/bin/sh", "-c", odd)
    assert code == 0, text
    following = subprocess.Popen(
        [str(binary()), "job", "cat", "again", "--follow", *folder], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
    )
    assert "run 0\n" in iter(following.stdout.readline, "")
    second_gate.open()
    assert following.stdout.read().endswith("run 1\nend 1\n"), "each attempt is shown from its beginning"
    following.wait(30)
    assert said("job", "cat", "again", "--file", "wd/a b?x") == (0, "odd\n")
    code, text = said("job", "cat", "says", "2")
    assert code != 0 and "TaskNotFound" in text, text

    with Gate() as endless:
        code, text = lote(own, "submit", "--pool", "own", "--id", "endless", "--", *endless.words)
        assert code == 0, text
        assert said("job", "cancel", "endless") == (0, "job endless is being cancelled\n")
        ended = lambda: re.search(r"^endless +cancelled +own ", said("job", "list")[1], re.M)
        wait_for("the job to end", ended, 30)
    assert said("job", "list")[1].splitlines()[1].startswith("endless "), "the newest is the first"
    assert said("job", "delete", "endless") == (0, "job endless is being removed\n")
    wait_for("the job to go", lambda: "endless" not in said("job", "list")[1], 30)
    assert said("pool", "resize", "own", "--low-priority", "1", "--wait") == (0, "pool own is ready (nodes: 2)\n")
    assert said("pool", "resize", "own", "--nodes", "0", "--wait") == (0, "pool own is ready (nodes: 1)\n")
    assert said("pool", "delete", "own") == (0, "pool own is being deleted\n")
    wait_for("the pool to go", lambda: not re.search("^own ", said("pool", "list")[1], re.M), 30)
    large = ["pool", "create", "large", "--nodes", "900", "--size", "standard_d32s_v3", "--wait"]
    waiting = subprocess.Popen([str(binary()), *large, *folder], stderr=subprocess.PIPE, text=True)
    assert "of 900 nodes; no worker has room for another one yet" in waiting.stderr.readline()
    said("pool", "delete", "large")
    assert "PoolNotFound" in waiting.stderr.read() and waiting.wait(30) != 0


def test_several_jobs_at_a_time(own, gate):
    """Each has an answer of its own, and lists show those that are asked for."""
    said = lambda *arguments: run("job", *arguments, "--data-dir", str(own.data_dir), timeout=120)
    for job, after in [("align", []), ("sort", ["--after", "align"]), ("plot", ["--after", "align"])]:
        code, text = lote(own, "submit", "--pool", "p", "--id", job, *after, "--", *gate.words)
        assert code == 0, text
    wait_for("its process", gate.waiting, 30)
    wait_for("the first job", lambda: "align" in said("list", "--state", "running")[1], 30)
    code, text = said("list", "--state", "waiting")
    assert re.findall(r"^(\w+) +waiting for align +p +1 ", text, re.M) == ["plot", "sort"], text
    code, text = said("list", "--limit", "1")
    assert re.findall(r"^(align|sort|plot) ", text, re.M) == ["plot"] and "older ones are not shown" in text, text
    jobs = {job["id"]: job for job in json.loads(said("list", "--state", "waiting", "--output", "json")[1])["jobs"]}
    assert jobs["sort"]["taskCounts"]["active"] == 1 and "align" not in jobs
    shown = in_terminal([str(binary()), "job", "list", "--data-dir", str(own.data_dir)], lines=14, columns=80)
    assert len(shown) <= 12 and max(map(len, shown)) <= 80 and re.match(r"@\d+ +plot ", shown[1]), shown
    assert said("hold", "sort")[0] == 0
    assert "has been released, but is still waiting for the job align" in said("release", "sort")[1]
    assert said("hold", "align") == (0, "job align is on hold and will not start any more tasks until you run `lote job release`\n")
    assert '"align"' in said("list", "--state", "disabled", "--output", "json")[1]
    assert said("release", "align") == (0, "job align continues\n")
    code, text = said("cancel", "sort", "plot", "nobody")
    assert code != 0 and "job sort is being cancelled\njob plot is being cancelled\n" in text and "there is no job nobody" in text, text
    code, text = said("cancel", "align", "nobody")
    assert code != 0 and "`nobody` is neither a task of the job `align` nor a job" in text, text
    lote(own, "submit", "--pool", "p", "--id", "early", "--after", "align", "--", *gate.words)
    assert said("release", "early")[1] == "job early starts without waiting for the job align\n"
    code, text = said("cancel", "--all")
    assert code == 0 and "job align is being cancelled" in text and "job early is being cancelled" in text, text
    assert said("cancel", "--all") == (0, "there are no jobs to cancel\n")
    code, text = said("wait", "align", "sort")
    assert code != 0 and "job align: 0 succeeded, 1 failed" in text, text
    assert "lote: job sort: the job `sort` was cancelled, with 0 of its 1 tasks completed" in text, text
    assert said("delete", "align", "sort")[1] == "job align is being removed\njob sort is being removed\n"


def test_what_failed_runs_again(own, gate):
    """In a job of its own once the first is over, and in place while it is not."""
    said = lambda *arguments: run("job", *arguments, "--data-dir", str(own.data_dir), timeout=120)
    fails_once = 'mkdir "$AZ_BATCH_NODE_SHARED_DIR/again-$1" 2>/dev/null && exit 3 || true'
    command = ["--", "/bin/sh", "-c", f'test "$1" -lt 5 || {{ {fails_once}; }}', "-", "{}"]
    code, text = lote(own, "submit", "--pool", "p", "--id", "odd", "--array", "1,3-4,6-10:2", "--wait", *command)
    assert code != 0 and "3 succeeded, 3 failed" in text and "`lote retry odd`" in text, text
    batch = RawBatch(own.endpoints)
    wait_for("the end of the job", lambda: batch.send("GET", "/jobs/odd").json()["state"] == "completed", 30)
    code, text = said("retry", "odd", "--wait")
    assert (code, "job odd-retry-1: 3 succeeded, 0 failed" in text) == (0, True), text
    assert [task["id"] for task in batch.send("GET", "/jobs/odd-retry-1/tasks").json()["value"]] == ["10", "6", "8"]
    hint = "lote: to run successful tasks again, name them with --tasks\n"
    assert said("retry", "odd-retry-1") == (0, "no task of odd-retry-1 failed\n" + hint)
    assert said("retry", "odd") == (0, "no task of odd failed\n" + hint)
    code, text = said("retry", "odd", "--tasks", "1,3-4", "--wait")
    assert (code, "job odd-retry-2: 3 succeeded, 0 failed" in text) == (0, True), text
    assert "job odd-retry-3: 1 succeeded, 0 failed" in said("retry", "odd", "--tasks", "3,3", "--wait")[1]
    code, text = said("retry", "odd", "--tasks", "2")
    assert code != 0 and "the job odd has no task `2`" in text, text

    # Of one that was ended also what it never began.
    lote(own, "submit", "--pool", "p", "--id", "cut", "--array", "1-8", "--", "/bin/sh", "-c", gate.wait)
    said("cancel", "cut")
    wait_for("the end of the job", lambda: batch.send("GET", "/jobs/cut").json()["state"] == "completed", 30)
    gate.open()
    code, text = said("retry", "cut", "--wait")
    assert (code, "job cut-retry-1: 8 succeeded, 0 failed" in text) == (0, True), text

    batch.send("POST", "/jobs", body={"id": "open", "poolInfo": {"poolId": "p"}}).expect(201)
    line = f"/bin/sh -c '{fails_once}' - open"
    batch.send("POST", "/jobs/open/tasks", body={"id": "t", "commandLine": line}).expect(201)
    assert said("wait", "open")[0] != 0
    code, text = said("retry", "open", "--wait")
    assert (code, "job open: 1 succeeded, 0 failed" in text) == (0, True), text


def test_what_goes_wrong_names_the_next_step(own):
    folder = ["--data-dir", str(own.data_dir)]
    said = lambda *arguments: run(*arguments, *folder, timeout=120)
    code, text = said("pool", "create", "odd", "--nodes", "1", "--start", "/bin/sh -c 'echo no such disk >&2; exit 7'", "--wait")
    assert code != 0 and "its start task failed" in text and "exit code 7" in text, text
    (node,) = re.findall(r"^(tvm-\S+) +starttaskfailed .* dedicated$", said("node", "list", "odd")[1], re.M)
    assert said("node", "cat", "odd", node) == (0, "no such disk\n")
    lote(own, "submit", "--pool", "odd", "--id", "stuck", "--", "/bin/true")
    for page in (["node", "list", "odd"], ["inspect", "pool", "odd"], ["inspect", "node", "odd", node], ["inspect", "task", "stuck", "1"]):
        assert f"its start task failed: exit code 7; `lote node cat odd {node}`" in said(*page)[1], page
    batch = RawBatch(own.endpoints)
    preparation = {"commandLine": "/bin/sh -c 'echo no such data >&2; exit 4'"}
    batch.send("POST", "/jobs", body={"id": "unprepared", "poolInfo": {"poolId": "p"}, "jobPreparationTask": preparation}).expect(201)
    batch.send("POST", "/jobs/unprepared/tasks", body={"id": "t", "commandLine": "/bin/true"}).expect(201)
    shows = lambda: re.search(r"exit code 4; `lote (node cat .*?)`", said("inspect", "task", "unprepared", "t")[1])
    assert said(*wait_for("the reason", shows, 30)[1].split()) == (0, "no such data\n")
    code, text = said("job", "failures", "missing")
    assert code != 0 and "there is no job `missing`" in text.lower(), text
    code, text = said("pool", "create", "odd", "--nodes", "1", "--slots", "5")
    assert code != 0 and "at most 4 slots" in text, text
    # Sizes of a cloud come up wherever they are asked for; who counts cores is told how many there are.
    code, text = said("pool", "create", "odd", "--nodes", "9999", "--cores", "1")
    found = re.search(r"need 9999 cores, and this machine has (\d+): try --nodes (\d+)", text)
    assert code != 0 and found and found[1] == found[2], text
    shown = json.loads(said("host", "list", "--output", "json")[1])["members"]
    assert [host["cores"] for host in shown if host["role"] == "worker"] == [int(found[1])]

    # A resize takes the place of one that cannot end.
    assert said("pool", "resize", "odd", "--nodes", "5000")[0] == 0
    assert said("pool", "resize", "odd", "--nodes", "0", "--wait") == (0, "pool odd is ready, and has no nodes at present\n")

    code, text = lote(own, "submit", "--pool", "odd", "--id", "tries", "--array", "1-3", "--", "/bin/sh", "-c", "exit {}")
    assert code == 0, text
    code, text = said("job", "cat", "tries", "2")
    assert code != 0 and "has not started yet" in text, text
    assert said("pool", "delete", "odd")[0] == 0
    wait_for("the pool to go", lambda: "odd" not in said("pool", "list")[1], 30)
    assert said("pool", "create", "odd", "--nodes", "1", "--wait")[0] == 0
    assert said("job", "wait", "tries")[0] != 0
    tasks = said("job", "tasks", "tries", "--state", "failed")[1]
    assert re.findall(r"^(\d) +failed +(\d) +worker-\d .* ago ", tasks, re.M) == [("1", "1"), ("2", "2"), ("3", "3")]
    counted = lambda: re.search(r"^tries +failed +odd +0 +0 +0 +3 ", said("job", "list")[1], re.M)
    wait_for("the job to end", counted, 30)
    assert said("job", "cancel", "tries") == (0, "job tries had already ended\n")
    assert lote(own, "submit", "--pool", "nowhere", "--id", "never", "--", "/bin/true")[0] == 0
    assert said("job", "cancel", "never") == (0, "job never is being cancelled\n")
    code, text = said("job", "cat", "never", "--follow")
    assert code != 0 and "never ran, and its job is over" in text, text
    for arguments, advice in [
        (["job", "wait", "nobody"], "`lote job list` shows the jobs"),
        (["pool", "delete", "nobody"], "`lote pool list` shows the pools"),
        (["node", "reboot", "odd", "nobody"], "`lote node list odd` shows its nodes"),
        (["job", "cat", "tries", "1", "--file", "x"], "is in wd/"),
    ]:
        code, text = said(*arguments)
        assert code != 0 and advice in text, text
    assert said("pool", "delete", "odd")[0] == 0
