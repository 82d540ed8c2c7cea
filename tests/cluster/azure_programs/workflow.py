"""A program as people write them for Azure: the host names are built in, and only the account and its key are settings.

Its start task and its tasks call `shout.py` by name. That script uses the Blob SDK, with a SAS or with the pool's identity.
"""

import os
import sys
import time
from datetime import datetime, timedelta, timezone

import requests
from azure.batch import BatchServiceClient, models
from azure.batch.batch_auth import SharedKeyCredentials
from azure.identity import DefaultAzureCredential
from azure.storage.blob import BlobServiceClient, generate_container_sas

ACCOUNT = os.environ["AZURE_BATCH_ACCOUNT"]
KEY = os.environ["AZURE_BATCH_ACCESS_KEY"]
STORAGE = f"https://{ACCOUNT}.blob.core.windows.net"
GROUP = "/subscriptions/any/resourceGroups/any/providers"
IDENTITY = f"{GROUP}/Microsoft.ManagedIdentity/userAssignedIdentities/any"
SCRIPT = f"""#!{sys.executable}
import os, sys
from azure.identity import DefaultAzureCredential
from azure.storage.blob import ContainerClient
data = ContainerClient("{STORAGE}", "data", os.environ.get("SAS") or DefaultAzureCredential())
data.upload_blob(sys.argv[1], data.download_blob("in.txt").readall().upper())
"""

data = BlobServiceClient(STORAGE, KEY).create_container("data")
data.upload_blob("in.txt", b"hello")
data.upload_blob("shout.py", SCRIPT)
expiry = datetime.now(timezone.utc) + timedelta(hours=1)
sas = generate_container_sas(ACCOUNT, "data", KEY, permission="rwl", expiry=expiry, protocol="https")
script_url = f"{STORAGE}/data/shout.py?{sas}"

image = {"publisher": "canonical", "offer": "0001-com-ubuntu-server-jammy", "sku": "22_04-lts"}
pool = {
    "vmSize": "Standard_A1_v2",
    "deploymentConfiguration": {
        "virtualMachineConfiguration": {"imageReference": image, "nodeAgentSkuId": "batch.node.ubuntu 22.04"}
    },
    "scaleSettings": {"fixedScale": {"targetDedicatedNodes": 1}},
    "startTask": {
        "commandLine": "/bin/sh -c 'shout.py from-start-task'",
        "resourceFiles": [{"httpUrl": script_url, "filePath": "shout.py"}],
        "environmentSettings": [{"name": "SAS", "value": sas}],
    },
}
token = DefaultAzureCredential().get_token("https://management.azure.com/.default").token
requests.put(
    f"https://management.azure.com{GROUP}/Microsoft.Batch/batchAccounts/{ACCOUNT}/pools/farm?api-version=2024-07-01",
    json={"identity": {"type": "UserAssigned", "userAssignedIdentities": {IDENTITY: {}}}, "properties": pool},
    headers={"Authorization": f"Bearer {token}"},
    timeout=60,
).raise_for_status()


def output_file(path, **destination):
    container = models.OutputFileBlobContainerDestination(path=path, **destination)
    return models.OutputFile(
        file_pattern="out.txt",
        destination=models.OutputFileDestination(container=container),
        upload_options=models.OutputFileUploadOptions(upload_condition="taskSuccess"),
    )


identity = models.ComputeNodeIdentityReference(resource_id=IDENTITY)
task = models.TaskAddParameter(
    id="one",
    command_line="/bin/sh -c 'shout.py from-task && tr a-z A-Z <in.txt >out.txt'",
    resource_files=[
        models.ResourceFile(http_url=script_url, file_path="shout.py"),
        models.ResourceFile(http_url=f"{STORAGE}/data/in.txt", file_path="in.txt", identity_reference=identity),
    ],
    output_files=[
        output_file("from-signed-output", container_url=f"{STORAGE}/data?{sas}"),
        output_file("from-identity-output", container_url=f"{STORAGE}/data", identity_reference=identity),
    ],
)
batch = BatchServiceClient(SharedKeyCredentials(ACCOUNT, KEY), f"https://{ACCOUNT}.westeurope.batch.azure.com")
batch.job.add(models.JobAddParameter(id="night", pool_info=models.PoolInformation(pool_id="farm")))
batch.task.add("night", task)

while (ended := batch.task.get("night", "one")).state != "completed":
    assert all(node.state != "starttaskfailed" for node in batch.compute_node.list("farm"))
    time.sleep(0.2)
assert ended.execution_info.result == "success", ended.execution_info.as_dict()
for name in data.list_blob_names(name_starts_with="from-"):
    print(name, data.download_blob(name).readall().decode())
