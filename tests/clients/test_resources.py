"""What tasks ask for beyond slots: cores, memory and GPUs of the machine, and limits over all jobs."""

from __future__ import annotations

import json

import pytest
from lote_cluster import Cluster, wait_for
from typed import typed

pytestmark = pytest.mark.once

# Takes so many MiB, at some speed, and keeps them until the gate opens whose lock is named by GATE.
TAKE = """
import fcntl, os, sys, time
taken = []
for _ in range(int(sys.argv[1])):
    taken.append(b"1" * (1 << 20))
    time.sleep(0.001)
print("has", len(taken), flush=True)
if "GATE" in os.environ:
    fcntl.flock(open(os.environ["GATE"]), fcntl.LOCK_SH)
"""
# Four processes that use the same memory, as those of a pool of workers do. Each writes its line in one call, so that
# the lines cannot mix.
SHARE = """
import os, time
taken = b"1" * (60 << 20)
children = [pid for pid in (os.fork() for _ in range(3)) if pid]
time.sleep(1)
os.write(1, b"%d\\n" % (taken.count(b"1") >> 20))
"""


@pytest.fixture(scope="module")
def own():
    cluster = Cluster("resources", workers=2, variables={"LOTE_GPUS": "2"})
    try:
        cluster.start()
        cluster.lote("pool", "create", "mine", "--nodes", "2", "--slots", "4", "--wait")
        yield cluster
    finally:
        cluster.remove()


@pytest.fixture
def lote(own, tmp_path):
    (tmp_path / "take.py").write_text(TAKE)
    (tmp_path / "share.py").write_text(SHARE)
    return typed(own.data_dir, tmp_path)


def tasks_of(lote, job: str) -> dict[str, dict]:
    return {task["id"]: task for task in json.loads(lote("job", "tasks", job, "--output", "json")[1])["tasks"]}


def test_who_is_over_its_memory_ends_alone_and_says_so(lote, tmp_path, gate):
    (tmp_path / "sizes").write_text("20\n400\n")
    ask = ["--id", "eats", "--memory", "100M", "--file", "take.py", "--each", "sizes"]
    # Memory is measured now and then, so both stay until the large one is found.
    assert lote("job", "submit", *ask, "--env", f"GATE={gate.path}", "--", "python3", "take.py", "{}")[0] == 0
    wait_for("the end of the large one", lambda: tasks_of_state(lote, "eats", "completed"), 60)
    gate.open()
    code, said, _ = lote("job", "wait", "eats")
    assert code == 1 and "1 succeeded, 1 failed" in said
    assert "over its 100 MiB of memory: " in said and "TaskOverMemory" in said
    assert tasks_of(lote, "eats")["1"]["executionInfo"]["exitCode"] == 0


def test_run_names_the_limit_that_ended_its_command(lote, gate):
    ask = ["--memory", "100M", "--file", "take.py", "--env", f"GATE={gate.path}"]
    code, _, complained = lote("run", *ask, "--", "python3", "take.py", "400")
    assert code == 137 and "over its 100 MiB of memory" in complained
    code, _, complained = lote("run", "--time-limit", "1s", "--", *gate.words)
    assert code == 143 and "maximum execution time" in complained
    code, _, complained = lote("run", "--", "false")
    assert code == 1 and "exit code" not in complained


def test_it_begins_anew_with_more_if_that_is_wanted(lote, gate):
    ask = ["--id", "grows", "--memory", "100M", "--retry-memory", "x2", "--file", "take.py"]
    # Memory is measured now and then, so an attempt that ends at once may never be found over its limit.
    assert lote("job", "submit", *ask, "--env", f"GATE={gate.path}", "--", "python3", "take.py", "300")[0] == 0
    wait_for("the third attempt", lambda: "over its 200 MiB" in lote("inspect", "task", "grows", "1")[1], 60)
    gate.open()
    assert lote("job", "wait", "grows")[0] == 0
    told = lote("inspect", "task", "grows", "1")[1]
    assert "over its 100 MiB of memory: " in told and "over its 200 MiB of memory: " in told
    assert lote("job", "cat", "grows")[1] == "has 300\n"


def test_memory_that_processes_share_counts_once(lote):
    code, said, complained = lote("run", "--memory", "150M", "--file", "share.py", "--", "python3", "share.py")
    assert (code, set(said.split())) == (0, {"60"}), complained


def test_cores_gpus_and_numbers_are_nobody_elses(lote, gate):
    show = f'echo "$LOTE_SLOT $CUDA_VISIBLE_DEVICES $(nproc) $(date +%s%N)"; {gate.wait}; sleep 0.3; date +%s%N'
    ask = ["--id", "gpus", "--gpus", "1", "--cores", "1", "--array", "1-6"]
    assert lote("job", "submit", *ask, "--", "sh", "-c", show)[0] == 0
    # Tasks that happen to run one after the other could all get the same GPU.
    wait_for("two tasks at once", lambda: len(gate.waiting()) >= 2)
    gate.open()
    assert lote("job", "wait", "gpus")[0] == 0
    seen = []
    for task in "123456":
        first, last = lote("job", "cat", "gpus", task)[1].splitlines()
        slot, gpu, cores, begin = first.split()
        assert cores == "1"
        seen.append((int(begin), int(last), slot, gpu))
    for at, one in enumerate(seen):
        together = [other for other in seen[at + 1 :] if one[0] < other[1] and other[0] < one[1]]
        assert all(one[2] != other[2] and one[3] != other[3] for other in together), seen
    assert {gpu for *_, gpu in seen} == {"0", "1"}


def test_a_limit_holds_for_all_jobs(lote, tmp_path):
    assert "lote limit set arnold" in lote("job", "submit", "--needs", "arnold", "--", "true")[2]
    assert lote("limit", "set", "arnold", "2")[0] == 0
    # Whoever finds more than two others there says so.
    render = 'mkdir "$1/$$" && sleep 0.2; ls "$1" | wc -l; rmdir "$1/$$"'
    there = tmp_path / "there"
    there.mkdir()
    there.chmod(0o777)
    command = ["--needs", "arnold", "--array", "1-6", "--", "sh", "-c", render, "-", str(there)]
    for job in ("one", "two"):
        assert lote("job", "submit", "--id", job, *command)[0] == 0
    for job in ("one", "two"):
        assert lote("job", "wait", job)[0] == 0
        assert {lote("job", "cat", job, task)[1].strip() for task in "123456"} <= {"1", "2"}
    (limit,) = json.loads(lote("limit", "list", "--output", "json")[1])["limits"]
    assert limit == {"name": "arnold", "most": 2, "inUse": 0}
    assert lote("limit", "remove", "arnold")[0] == 0


def test_what_no_machine_has_is_said(lote):
    assert lote("job", "submit", "--id", "huge", "--memory", "900T", "--", "true")[0] == 0
    told = lote("show", "huge")[1]
    assert "needs 921600 GiB of memory; the largest machine of its pool has" in told
    assert lote("job", "delete", "huge")[0] == 0
    assert "write it like 4G" in lote("job", "submit", "--memory", "much", "--", "true")[2]


def test_failures_are_grouped_and_run_again_by_group(lote):
    render = 'test -e "$0" && exit 0; echo "frame $1: no brick" >&2; exit $(($1 % 3))'
    submit = ["--id", "frames", "--array", "1-30", "--wait", "--", "sh", "-c", render, "/no", "{}"]
    assert lote("job", "submit", *submit)[0] == 1
    groups = json.loads(lote("job", "failures", "frames", "--output", "json")[1])["groups"]
    assert sorted((group["exitCode"], group["count"]) for group in groups) == [(1, 10), (2, 10)]
    assert all("no brick" in group["said"] for group in groups)
    (second,) = [str(group["group"]) for group in groups if group["exitCode"] == 2]
    code, said, _ = lote("job", "retry", "frames", "--group", second, "--wait")
    assert code == 1 and "0 succeeded, 10 failed" in said


def test_pools_can_be_for_where_people_stand(own, tmp_path):
    """And hosts say what is left of their machines."""
    lote = typed(own.data_dir, tmp_path)
    assert lote("pool", "create", "stand", "--here", "--nodes", "1", "--wait")[0] == 0
    assert lote("run", "--pool", "stand", "--", "pwd")[1] == f"{tmp_path}\n"
    (tmp_path / "sent").touch()
    assert lote("run", "--pool", "stand", "--file", "sent", "--", "ls")[1] == "sent\n", "what is sent runs elsewhere"
    hosts = lambda: json.loads(lote("host", "list", "--output", "json")[1])["members"]
    wait_for("free GPUs", lambda: all("2 GPUs" in host["free"] for host in hosts() if host["role"] == "worker"))
    assert lote("pool", "delete", "stand")[0] == 0
    # The other tests name no pool, so theirs has to be the only one.
    wait_for("the end of the pool", lambda: "stand " not in own.lote("pool", "list"))


def test_two_thousand_frames(own, tmp_path, gate):
    """Some fail, one hangs, one is too large: found, explained and run again by a command each."""
    scene = tmp_path / "my scene"
    scene.mkdir()
    lote = typed(own.data_dir, scene)
    out = scene / "out put"
    out.mkdir()
    out.chmod(0o777)
    (scene / "take.py").write_text(TAKE)
    (scene / "render.sh").write_text(
        f"""#!/bin/sh
case $1 in
  *0250) test -e brick.png || {{ echo "frame $1: no brick.png" >&2; exit 1; }} ;;
  0500) test -e fast || {gate.wait} ;;
  # Memory is measured now and then, so the first attempt stays until it is found.
  1000) test -n "$LOTE_RESTARTS" || export GATE={gate.path}; python3 take.py 150 || exit 1 ;;
esac
echo "$1" > "out put/$1.exr"
"""
    )
    (scene / "render.sh").chmod(0o755)
    submit = ["job", "submit", "--here", "--id", "scene", "--array", "0001-2000", "--memory", "100M"]
    code, _, complaint = lote(*submit, "--retry-memory", "x2", "--", "./render.sh", "{}")
    assert code == 0, complaint

    def running() -> list[str]:
        tasks = json.loads(lote("job", "list", "--output", "json")[1])["jobs"]
        (counts,) = [job["taskCounts"] for job in tasks if job["id"] == "scene"]
        return counts["completed"] == 1999 and list(tasks_of_state(lote, "scene", "running"))

    assert wait_for("all but the one that hangs", running, 120) == ["0500"]
    (group,) = json.loads(lote("job", "failures", "scene", "--output", "json")[1])["groups"]
    assert (group["count"], group["tasks"]) == (1, ["0250"]) and "no brick.png" in group["said"]
    assert "over its 100 MiB of memory" in lote("inspect", "task", "scene", "1000")[1]
    (scene / "brick.png").touch()
    (scene / "fast").touch()
    assert lote("job", "retry", "scene", "--group", str(group["group"]))[0] == 0
    assert lote("job", "cancel", "scene", "0500")[0] == 0
    assert lote("job", "wait", "scene")[0] == 1
    assert lote("job", "retry", "scene", "--wait")[0] == 0
    assert len(list(out.iterdir())) == 2000


def tasks_of_state(lote, job: str, state: str) -> dict[str, dict]:
    found = lote("job", "tasks", job, "--state", state, "--output", "json")[1]
    return {task["id"]: task for task in json.loads(found)["tasks"]}
