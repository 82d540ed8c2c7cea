"""Pool settings and operations that only mean something in a cloud: they are read back, and report their outcome."""

from __future__ import annotations

import pytest
from jobs import Job, ready_nodes
from raw import RawBatch
from sdk import load as load_sdk

pytestmark = pytest.mark.once


def test_extensions_say_that_they_did_not_run(raw, sdk, unique):
    id = unique("extended")
    extension = {"name": "gpu", "publisher": "Microsoft.HpcCompute", "type": "NvidiaGpuDriverLinux"}
    body = {
        "id": id,
        "vmSize": "standard_a1_v2",
        "targetDedicatedNodes": 1,
        "networkConfiguration": {"subnetId": "/subscriptions/s/virtualNetworks/v/subnets/farm"},
        "virtualMachineConfiguration": {
            "imageReference": {"publisher": "canonical", "offer": "ubuntuserver", "sku": "18.04-lts"},
            "nodeAgentSKUId": "batch.node.ubuntu 18.04",
            "extensions": [{**extension, "protectedSettings": {"key": "hush"}}],
            "nodePlacementConfiguration": {"policy": "zonal"},
        },
    }
    raw.send("POST", "/pools", body=body).expect(201)
    (node,) = ready_nodes(sdk, id, 1)
    pool = raw.send("GET", f"/pools/{id}").json()
    assert pool["networkConfiguration"]["subnetId"].endswith("farm")
    assert pool["virtualMachineConfiguration"]["extensions"] == [extension]
    (listed,) = raw.send("GET", f"/pools/{id}/nodes/{node.id}/extensions").json()["value"]
    found = raw.send("GET", f"/pools/{id}/nodes/{node.id}/extensions/GPU").json()
    for shown in (listed, found):
        assert (shown["vmExtension"], shown["provisioningState"]) == (extension, "Failed")
        assert "do not run here" in shown["instanceView"]["statuses"][0]["message"]
    raw.send("GET", f"/pools/{id}/nodes/{node.id}/extensions/other").expect(404, "ResourceNotFound")
    sdk.delete_pool(id)


def test_an_auto_pool_that_asks_for_encryption_is_refused_by_name(raw, unique):
    machine = {
        "imageReference": {"publisher": "canonical", "offer": "ubuntuserver", "sku": "18.04-lts"},
        "nodeAgentSKUId": "batch.node.ubuntu 18.04",
        "diskEncryptionConfiguration": {"targets": ["temporarydisk"]},
    }
    auto = {"poolLifetimeOption": "job", "pool": {"vmSize": "standard_a1_v2", "virtualMachineConfiguration": machine}}
    refused = raw.send("POST", "/jobs", body={"id": unique("secret"), "poolInfo": {"autoPoolSpecification": auto}})
    assert "diskEncryptionConfiguration.targets" in refused.expect(400, "InvalidPropertyValue").body.decode()


def test_ports_are_reached_at_the_machine(raw, sdk, unique):
    """Programs look up there where a service on a node answers."""
    id = unique("open")
    port = {"name": "notebook", "protocol": "tcp", "backendPort": 8888}
    ports = {**port, "frontendPortRangeStart": 15000, "frontendPortRangeEnd": 15100}
    body = {
        "id": id,
        "vmSize": "standard_a1_v2",
        "targetDedicatedNodes": 1,
        "networkConfiguration": {"endpointConfiguration": {"inboundNATPools": [ports]}},
        "virtualMachineConfiguration": {
            "imageReference": {"publisher": "canonical", "offer": "ubuntuserver", "sku": "18.04-lts"},
            "nodeAgentSKUId": "batch.node.ubuntu 18.04",
        },
    }
    raw.send("POST", "/pools", body=body).expect(201)
    (node,) = ready_nodes(sdk, id, 1)
    shown = raw.send("GET", f"/pools/{id}/nodes/{node.id}").json()
    (endpoint,) = shown["endpointConfiguration"]["inboundEndpoints"]
    assert (endpoint["name"], endpoint["frontendPort"], endpoint["backendPort"]) == ("notebook.0", 8888, 8888)
    assert endpoint["publicIPAddress"] == shown["ipAddress"]
    sdk.delete_pool(id)


def test_statistics_of_all_jobs(own_cluster):
    # On a shared cluster the tasks of other tests would count as well.
    endpoints = own_cluster("statistics", workers=1).start()
    raw, sdk = RawBatch(endpoints), load_sdk(endpoints)

    def ends() -> tuple[int, int]:
        stats = raw.send("GET", "/lifetimejobstats").json()
        return int(stats["numSucceededTasks"]), int(stats["numFailedTasks"])

    succeeded, failed = ends()
    sdk.create_pool(sdk.pool("p", nodes=1))
    sdk.create_job(sdk.job("j", "p"))
    job = Job(sdk, "j")
    job.run("/bin/true")
    job.run("/bin/false")
    assert ends() == (succeeded + 1, failed + 1)
