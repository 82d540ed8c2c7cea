"""Tasks of a job that agreed to it make room for those of higher priority, and low-priority nodes for dedicated ones."""

import time

import pytest

import sdk as sdk_module
from harness.one_job import POOL
from jobs import Job, ready_nodes, shell
from lote_cluster import Cluster, wait_for
from raw import RawBatch

pytestmark = pytest.mark.once

#: How long a task is left alone after its start (`jobs-and-tasks.md` §7.4).
LEFT_ALONE = 30.0


@pytest.fixture
def batch():
    """A cluster of the test's own, with one slot."""
    cluster = Cluster("preemption", workers=1)
    try:
        cluster.start()
        batch = RawBatch(cluster.endpoints)
        batch.send("POST", "/pools", body={**POOL, "taskSlotsPerNode": 1}).expect(201)
        yield batch
    finally:
        cluster.remove()


def test_spec_j_s2_a_willing_job_gives_way(batch, gate, second_gate):
    for job, more in {"low": {"allowTaskPreemption": True}, "high": {"priority": 100}}.items():
        batch.send("POST", "/jobs", body={"id": job, "poolInfo": {"poolId": "p"}, **more}).expect(201)

    def add(job, id, command):
        batch.send("POST", f"/jobs/{job}/tasks", body={"id": id, "commandLine": command}).expect(201)

    def task(job, id):
        return batch.send("GET", f"/jobs/{job}/tasks/{id}").json()

    def in_state(job, id, state, timeout):
        look = lambda: (seen := task(job, id))["state"] == state and seen
        return wait_for(f"{job}/{id} to be {state}", look, timeout, interval=0.05)

    # Taken first, as the task may start before the answer is here.
    begun = time.monotonic()
    # It ends by itself the second time.
    add("low", "long", f"/bin/sh -c 'test -e $AZ_BATCH_NODE_SHARED_DIR/second && exit 0; touch $AZ_BATCH_NODE_SHARED_DIR/second; {second_gate.wait}'")
    in_state("low", "long", "running", 60)
    started = time.monotonic()
    add("high", "urgent", shell(gate.wait))
    in_state("high", "urgent", "running", LEFT_ALONE + 20)
    assert time.monotonic() - begun >= LEFT_ALONE, "it was to be left alone for a while"
    assert time.monotonic() - started <= LEFT_ALONE + 15
    info = task("low", "long")
    assert info["state"] == "active", info
    assert (info["executionInfo"]["retryCount"], info["executionInfo"]["requeueCount"]) == (0, 1)
    gate.open()
    in_state("high", "urgent", "completed", 30)
    ended = in_state("low", "long", "completed", 30)["executionInfo"]
    assert (ended["result"], ended["retryCount"], ended["requeueCount"]) == ("success", 0, 1), ended


def test_spec_n10_a_low_priority_node_gives_way_and_comes_back(members, gate):
    sdk = sdk_module.load(members.found())
    members.worker("w1", "--join", members.token())
    sdk.create_pool(sdk.pool("spare", nodes=0, target_low_priority_nodes=4, slots=1))
    before = {node.id for node in ready_nodes(sdk, "spare", 4)}
    sdk.create_job(sdk.job("long", "spare"))
    job = Job(sdk, "long")
    tasks = [job.add_shell(f"test -e $AZ_BATCH_NODE_SHARED_DIR/mark || {gate.wait}") for _ in range(4)]
    wait_for("all of them to run", lambda: sdk.task_counts("long").task_counts.running == 4, 30)

    sdk.create_pool(sdk.pool("urgent", nodes=1, slots=1))
    ready_nodes(sdk, "urgent", 1)
    (gone,) = wait_for("a preempted node", lambda: [node for node in sdk.list_nodes("spare") if node.state == "preempted"])
    assert gone.id in before and gone.is_dedicated is False
    (waits,) = wait_for("its task to wait", lambda: [task for task in map(job.task, tasks) if task.state == "active"])
    assert not waits.execution_info or not waits.execution_info.requeue_count, "nobody asked for it"
    pool = sdk.get_pool("spare")
    current = pool.current_low_priority_nodes
    assert (current, pool.allocation_state) == (4, "steady")

    sdk.delete_pool("urgent")
    wait_for("the node to come back", lambda: sdk.get_node("spare", gone.id).state in ("idle", "running"), 60)
    assert job.in_state(waits.id, "running").node_info.node_id == gone.id
