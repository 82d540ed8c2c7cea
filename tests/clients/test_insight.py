"""What clients and operators are told of jobs and tasks beside their state: statistics, events, and who waits for ever."""

import json

from jobs import ready_nodes
from lote_cluster import wait_for


def test_stats(sdk, job):
    """Times of all attempts, ended ones included; only if they are asked for."""
    slow = job.run("/bin/sleep 1")
    failed = job.run_shell("sleep 0.5; exit 1", retries=1)
    of_slow, of_failed = sdk.task_stats(job.id, slow.id), sdk.task_stats(job.id, failed.id)
    assert 1 <= of_slow.wall_clock_time.total_seconds() < 10
    assert of_slow.wait_time.total_seconds() < 30
    assert 1 <= of_failed.wall_clock_time.total_seconds() < 10, "both attempts count"
    total = sdk.job_stats(job.id)
    assert sdk.ends(total) == (1, 1, 1)
    both = of_slow.wall_clock_time + of_failed.wall_clock_time
    assert abs((total.wall_clock_time - both).total_seconds()) < 0.01
    assert total.start_time <= total.last_update_time
    assert getattr(sdk.get_job(job.id), "stats" if sdk.name == "py14" else "job_statistics") is None


def test_what_waits_for_ever(sdk, cluster, make_pool, make_job):
    """The service takes it, as Azure does; whoever looks is told."""
    pool = make_pool(nodes=1, slots=2)
    ready_nodes(sdk, pool, 1)
    job = make_job(pool)
    large, fits = job.add("/bin/true", slots=3), job.run("/bin/true", slots=2)
    assert fits.execution_info.result == "success"
    inspect = lambda *what: json.loads(cluster.lote("inspect", *what, "--output", "json"))
    seen = inspect("task", job.id, large)
    assert "needs 3 slots, and nodes of pool" in seen["waitsForEver"]
    (waiting,) = json.loads(cluster.lote("show", job.id, "--output", "json"))["waiting"]
    assert (waiting["tasks"], waiting["example"], waiting["forEver"]) == (1, large, seen["waitsForEver"])
    assert f"{large} can never start: it needs 3 slots" in cluster.lote("show", job.id)


def test_events(sdk, cluster, job):
    """An event a line, each with a name to go on from."""
    job.run_shell("exit 3", id="fails", retries=1)
    job.run("/bin/true", id="works")

    def events(*more):
        lines = cluster.lote("events", "--job", job.id, "--output", "json", *more).splitlines()
        return [json.loads(line) for line in lines]

    seen = wait_for("all events", lambda: len(found := events()) >= 6 and found)
    told = [(event["properties"]["id"], event["operationName"]) for event in seen]
    start, complete, fail = "TaskStartEvent", "TaskCompleteEvent", "TaskFailEvent"
    assert told == [
        ("fails", start), ("fails", start), ("fails", complete), ("fails", fail), ("works", start), ("works", complete)
    ]
    end = seen[2]["properties"]
    assert end["executionInfo"]["exitCode"] == 3 and end["executionInfo"]["retryCount"] == 1
    assert end["nodeInfo"]["nodeId"].startswith("tvm-")
    assert events("--after", seen[3]["id"]) == seen[4:]
    assert events("--tail", "2") == seen[-2:]
    assert "TaskFail" in cluster.lote("events", "--job", job.id)


def test_stats_of_processors_and_disks(sdk, job):
    """Of what the main process waited for, too, and of all attempts."""
    work = "i=0; while [ $i -lt 200000 ]; do i=$((i+1)); done; (head -c 3000000 /dev/urandom > file); exit 1"
    task = job.run_shell(work, retries=1, timeout=60)

    name = "write_io_gi_b" if sdk.name == "py14" else "write_io_gib"
    written = lambda stats: getattr(stats, name) * 2**30
    look = lambda: (stats := sdk.task_stats(job.id, task.id)) and written(stats) >= 6_000_000 and stats
    stats = wait_for("what both attempts used", look, 20)
    assert stats.user_cpu_time.total_seconds() > 0.05 and stats.kernel_cpu_time.total_seconds() > 0
    total = sdk.job_stats(job.id)
    assert total.user_cpu_time >= stats.user_cpu_time and written(total) >= written(stats)
