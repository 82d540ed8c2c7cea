"""Placement follows data: a task goes where its large input lies, and waits nowhere for it."""

import os

import pytest

from blobs import Blobs
from harness.commands import said_as_json
from harness.one_job import POOL, task
from lote_cluster import Cluster, wait_for
from raw import RawBatch

pytestmark = pytest.mark.once

LENGTH = 3 * 1024 * 1024


@pytest.fixture
def own():
    """A cluster of the test's own, with three hosts, each just large enough for one node."""
    cluster = Cluster("locality", workers=3, cores=6)
    try:
        cluster.start()
        yield cluster
    finally:
        cluster.remove()


def test_tasks_go_where_their_input_lies(own, gate):
    batch = RawBatch(own.endpoints)
    batch.send("POST", "/pools", body={**POOL, "targetDedicatedNodes": 3, "taskSlotsPerNode": 1}).expect(201)
    batch.send("POST", "/jobs", body={"id": "j", "poolInfo": {"poolId": "p"}}).expect(201)
    container = Blobs(own.endpoints).service.create_container("data")
    container.upload_blob("set/large", os.urandom(LENGTH))
    container.upload_blob("set/small", b"small")

    def nodes():
        found = batch.send("GET", "/pools/p/nodes").json()["value"]
        return sorted(node["id"] for node in found if node["state"] == "idle")

    names = wait_for("three idle nodes", lambda: nodes() if len(nodes()) == 3 else None, timeout=60)
    folder = ["--data-dir", str(own.data_dir)]
    hosts = {node["node"]: node["host"] for node in said_as_json("inspect", "pool", "p", *folder)["nodes"]}
    assert len(set(hosts.values())) == 3

    def inspected(id):
        return said_as_json("inspect", "task", "j", id, *folder)

    def run(id, command="/bin/true", **more):
        task(batch, id, command, **more)
        state = lambda: batch.send("GET", f"/jobs/j/tasks/{id}").json()
        ended = wait_for(f"the end of {id}", lambda: state()["state"] == "completed" and state(), timeout=60)
        assert ended["executionInfo"]["result"] == "success", ended
        return ended["nodeInfo"]["nodeId"]

    def wait_for_holders(id, count):
        """A host reports its cached files separately from the end of a task, so they may arrive later."""
        whole = lambda: [held for held in inspected(id)["input"]["heldBy"] if held["bytes"] == LENGTH]
        wait_for(f"{count} hosts to hold the file", lambda: len(whole()) >= count)

    inputs = {"resourceFiles": [{"autoStorageContainerName": "data", "blobPrefix": "set/", "filePath": "in"}]}
    usual = run("usual")
    far = next(name for name in reversed(names) if name != usual)
    assert run("first", affinityInfo={"affinityId": f"TVM:{far}"}, **inputs) == far
    wait_for_holders("first", 1)
    seen = inspected("first")["input"]
    assert seen == {"files": 1, "bytes": LENGTH, "heldBy": [{"node": far, "bytes": LENGTH}]}
    # What takes nothing goes where it went before; what takes the file goes where that is.
    assert run("still-usual") == usual
    assert [run(f"near-{n}", **inputs) for n in range(3)] == [far] * 3
    # The node is busy: the task does not wait for it, and then two hold the file.
    task(batch, "busy", gate.wait, affinityInfo={"affinityId": f"TVM:{far}"})
    wait_for("it to run", lambda: batch.send("GET", "/jobs/j/tasks/busy").json()["state"] == "running", timeout=30)
    other = run("elsewhere", **inputs)
    assert other != far
    wait_for_holders("elsewhere", 2)
    assert {held["node"] for held in inspected("elsewhere")["input"]["heldBy"]} == {far, other}
    # The first worker got the file from the coordinator, and the second from the first.
    pulled = lambda id: inspected(id)["attempts"][-1].get("bytesFromWorkers")
    assert wait_for("the report of the download", lambda: pulled("elsewhere")) in range(LENGTH, LENGTH + 1024)
    assert pulled("first") is None
    assert inspected("usual")["input"] is None
