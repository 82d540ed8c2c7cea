"""A program that makes its pools by the management interface, with `azure-mgmt-batch` and nothing but endpoints."""

from __future__ import annotations

import io
import json
import os
import time
import urllib.parse
import urllib.request
import zipfile
from typing import Any

from azure.core.exceptions import HttpResponseError, ResourceNotFoundError
from azure.identity import DefaultAzureCredential
from azure.mgmt.batch import BatchManagementClient, models

client = BatchManagementClient(DefaultAzureCredential(), "my-subscription", base_url=os.environ["AZURE_BATCH_ENDPOINT"])
PLACE = ("my-group", os.environ["AZURE_BATCH_ACCOUNT"])


def account() -> None:
    (found,) = client.batch_account.list()
    assert found.name == PLACE[1] and found.properties
    assert f"https://{found.properties.account_endpoint}" == os.environ["AZURE_BATCH_ENDPOINT"]
    assert client.batch_account.get(*PLACE).name == PLACE[1]
    assert client.batch_account.get_keys(*PLACE).primary == os.environ["AZURE_BATCH_ACCESS_KEY"]
    sizes = {size.name for size in client.location.list_supported_virtual_machine_skus("anywhere")}
    assert "Standard_D2s_v3" in sizes
    family = client.location.list_supported_virtual_machine_skus("anywhere", filter="familyName eq 'standardBSFamily'")
    assert [size.name for size in family] == ["Standard_B1s", "Standard_B2s"]
    try:
        client.batch_account.get("my-group", "another")
    except ResourceNotFoundError:
        pass
    else:
        raise AssertionError("there is one account")


def creation() -> None:
    """A request to create the account that exists changes nothing."""

    def create(name: str, **properties: Any) -> models.BatchAccount:
        body = {"location": "westeurope", "tags": {"team": "lab"}, "properties": properties}
        return client.batch_account.begin_create(PLACE[0], name, body).result(60)

    before = client.batch_account.get(*PLACE)
    assert create(PLACE[1]) == before == client.batch_account.get(*PLACE)

    for request, expected in [
        (lambda: create("another"), f"Use the name `{PLACE[1]}`"),
        (lambda: create(PLACE[1], publicNetworkAccess="Disabled"), "`publicNetworkAccess`"),
        (lambda: client.batch_account.begin_delete(*PLACE), "not implemented"),
    ]:
        try:
            request()
        except HttpResponseError as error:
            assert expected in str(error), error
        else:
            raise AssertionError(f"no refusal with {expected}")


def surroundings() -> None:
    """What Terraform and `az` look at first."""
    endpoint = os.environ["AZURE_BATCH_ENDPOINT"]

    def ask(path: str) -> Any:
        token = DefaultAzureCredential().get_token("https://management.azure.com/.default").token
        request = urllib.request.Request(endpoint + path, headers={"Authorization": f"Bearer {token}"})
        with urllib.request.urlopen(request) as answer:
            return json.load(answer)

    port = urllib.parse.urlsplit(os.environ["AZURE_STORAGE_BLOB_ENDPOINT"]).port
    suffixes = ask("/metadata/endpoints?api-version=2022-09-01")["suffixes"]
    assert suffixes["storage"] == f"localhost:{port}", suffixes
    provider = ask("/subscriptions/my-subscription/providers?api-version=2022-09-01")["value"][0]
    assert (provider["namespace"], provider["registrationState"]) == ("Microsoft.Batch", "Registered")


def package() -> None:
    try:
        client.application.create(*PLACE, "tool", models.Application(properties={"defaultVersion": "1.0"}))
    except HttpResponseError as error:
        assert "defaultVersion" in str(error), error
    else:
        raise AssertionError("there is no such package")
    assert not list(client.application.list(*PLACE)), "an application is made whole or not at all"
    # Terraform sends the empty version.
    empty = {"displayName": "Tool", "defaultVersion": ""}
    client.application.create(*PLACE, "tool", models.Application(properties=empty))
    made = client.application_package.create(*PLACE, "tool", "1.0")
    assert made.properties and made.properties.state == "Pending" and made.properties.storage_url
    content = io.BytesIO()
    with zipfile.ZipFile(content, "w") as zipped:
        zipped.writestr("tool.txt", "made of a package")
    upload = urllib.request.Request(made.properties.storage_url, content.getvalue(), method="PUT")
    upload.add_header("x-ms-blob-type", "BlockBlob")
    urllib.request.urlopen(upload).close()
    active = client.application_package.activate(
        *PLACE, "tool", "1.0", models.ActivateApplicationPackageParameters(format="zip")
    )
    assert active.properties and active.properties.state == "Active"
    looked_at = client.application_package.get(*PLACE, "tool", "1.0").properties
    assert looked_at and "sp=r&" in str(looked_at.storage_url), "looking gives no right to write"
    changed = models.Application(properties={"defaultVersion": "1.0"})
    client.application.update(*PLACE, "tool", changed)
    (tool,) = client.application.list(*PLACE)
    assert tool.properties and tool.properties.default_version == "1.0" and tool.properties.display_name == "Tool"


def steady(name: str) -> models.PoolProperties:
    end = time.monotonic() + 60
    while True:
        found = client.pool.get(*PLACE, name).properties
        assert found and time.monotonic() < end, found
        if found.allocation_state == models.AllocationState.STEADY:
            return found
        time.sleep(0.1)


def names() -> None:
    """What the Batch interface spells in another way is read as it was written, without passwords, and is no change later."""
    account = {"name": "kim", "elevationLevel": "NonAdmin"}
    mount = {"userName": "kim", "source": "//files/lab", "relativeMountPath": "lab"}
    ssh = {
        "name": "ssh",
        "protocol": "TCP",
        "backendPort": 22,
        "frontendPortRangeStart": 15000,
        "frontendPortRangeEnd": 15100,
    }
    registry = {"username": "kim", "registryServer": "registry.example"}
    image = {"publisher": "canonical", "offer": "ubuntu-24_04-lts", "sku": "server", "version": "latest"}

    def body(**secret: str) -> dict[str, Any]:
        containers = {"type": "DockerCompatible", "containerRegistries": [{**registry, **secret}]}
        machine = {
            "imageReference": image,
            "nodeAgentSkuId": "batch.node.ubuntu 24.04",
            "containerConfiguration": containers,
        }
        return {
            "vmSize": "STANDARD_D2S_V3",
            "deploymentConfiguration": {"virtualMachineConfiguration": machine},
            "userAccounts": [{**account, **secret}],
            "mountConfiguration": [{"cifsMountConfiguration": {**mount, **secret}}],
            "startTask": {"commandLine": "/bin/true", "userIdentity": {"userName": "kim"}},
            "networkConfiguration": {
                "subnetId": "/subnets/lab",
                "dynamicVnetAssignmentScope": "none",
                "endpointConfiguration": {"inboundNatPools": [ssh]},
            },
        }

    mine = "/subscriptions/my-subscription/me"
    top = {"identity": {"type": "UserAssigned", "userAssignedIdentities": {mine: {}}}, "tags": {"team": "Lab"}}
    sent = {**top, "properties": body(password="Geheim-1")}
    made = client.pool.create(*PLACE, "named", sent)
    found = client.pool.get(*PLACE, "named").as_dict()
    assert {name: found[name] for name in top} == top, found
    wanted = body()
    read = {name: found["properties"][name] for name in wanted}
    read["startTask"] = {name: read["startTask"][name] for name in wanted["startTask"]}
    read["deploymentConfiguration"]["virtualMachineConfiguration"].pop("nodePlacementConfiguration", None)
    assert read == wanted, read
    assert client.pool.create(*PLACE, "named", sent).etag == made.etag, "nothing has changed"
    sent["properties"]["startTask"]["commandLine"] = "/bin/TRUE"
    assert client.pool.create(*PLACE, "named", sent).properties.start_task.command_line == "/bin/TRUE"
    client.pool.begin_delete(*PLACE, "named").result(60)


def pool() -> None:
    machine = models.VirtualMachineConfiguration(
        image_reference=models.ImageReference(publisher="canonical", offer="ubuntu-24_04-lts", sku="server"),
        node_agent_sku_id="batch.node.ubuntu 24.04",
    )
    fixed = models.FixedScaleSettings(target_dedicated_nodes=1)
    wanted = models.PoolProperties(
        vm_size="STANDARD_D2S_V3",
        deployment_configuration=models.DeploymentConfiguration(virtual_machine_configuration=machine),
        scale_settings=models.ScaleSettings(fixed_scale=fixed),
        task_slots_per_node=2,
        inter_node_communication="Enabled",
        start_task=models.StartTask(command_line="true", wait_for_success=True),
        application_packages=[models.ApplicationPackageReference(id="tool")],
        metadata=[models.MetadataItem(name="from", value="management")],
    )
    made = client.pool.create(*PLACE, "p", models.Pool(properties=wanted)).properties
    assert made and made.provisioning_state == "Succeeded"
    there = steady("p")
    assert (there.current_dedicated_nodes, there.task_slots_per_node) == (1, 2)
    assert there.inter_node_communication == "Enabled"
    assert there.task_scheduling_policy and there.task_scheduling_policy.node_fill_type == "Spread"
    # As Terraform does: all of it again, with one thing changed.
    fixed.target_dedicated_nodes = 2
    client.pool.create(*PLACE, "p", models.Pool(properties=wanted))
    assert steady("p").current_dedicated_nodes == 2
    formula = models.AutoScaleSettings(formula="$TargetDedicatedNodes = 0")
    by_formula = models.PoolProperties(scale_settings=models.ScaleSettings(auto_scale=formula))
    client.pool.update(*PLACE, "p", models.Pool(properties=by_formula))
    scale = client.pool.get(*PLACE, "p").properties.scale_settings
    assert scale and scale.auto_scale and scale.auto_scale.formula == formula.formula
    client.pool.disable_auto_scale(*PLACE, "p")
    assert [found.name for found in client.pool.list_by_batch_account(*PLACE)] == ["p"]
    client.pool.begin_delete(*PLACE, "p").result(60)
    assert not list(client.pool.list_by_batch_account(*PLACE))
    try:
        wanted.vm_size = None
        client.pool.create(*PLACE, "q", models.Pool(properties=wanted))
    except HttpResponseError as error:
        assert error.status_code == 400 and "vmSize" in str(error), error
    else:
        raise AssertionError("a pool needs a size")


account()
creation()
surroundings()
package()
names()
pool()
print("all of it")
