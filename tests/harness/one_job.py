"""The pool `p` and the job `j`, for tests that have a cluster of their own."""

from __future__ import annotations

import pytest
from jobs import Job, ready_nodes
from lote_cluster import Cluster
from sdk import load as load_sdk

POOL = {
    "id": "p",
    "vmSize": "standard_d2s_v3",
    "targetDedicatedNodes": 1,
    "taskSlotsPerNode": 2,
    "virtualMachineConfiguration": {
        "imageReference": {"publisher": "canonical", "offer": "0001-com-ubuntu-server-jammy", "sku": "22_04-lts"},
        "nodeAgentSKUId": "batch.node.ubuntu 22.04",
    },
}


def task(batch, name, command, **more):
    batch.send("POST", "/jobs/j/tasks", body={"id": name, "commandLine": command, **more}).expect(201)


def with_a_job(cluster) -> Job:
    sdk = load_sdk(cluster.endpoints)
    sdk.create_pool(sdk.pool("p", nodes=1, slots=2))
    ready_nodes(sdk, "p", 1)
    sdk.create_job(sdk.job("j", "p"))
    return Job(sdk, "j")


@pytest.fixture(scope="module")
def job():
    """On a cluster in a folder that was made for its owner alone, as `lote restore` and some umasks do."""
    cluster = Cluster("shared", workers=1)
    cluster.home.chmod(0o711)
    cluster.data_dir.mkdir(mode=0o700)
    try:
        cluster.start()
        sdk = load_sdk(cluster.endpoints)
        sdk.create_pool(sdk.pool("p", nodes=1, slots=2))
        ready_nodes(sdk, "p", 1)
        sdk.create_job(sdk.job("j", "p"))
        job = Job(sdk, "j")
        job.cluster = cluster
        yield job
        cluster.stop()
    finally:
        cluster.remove()
