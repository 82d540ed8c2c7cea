"""An ordinary program for Azure Batch: it uploads texts, sorts each one in a task, and prints the results.

It needs azure-batch 14 and azure-storage-blob. `lote up -- python3 azure_workflow.py` runs it on a temporary cluster.
"""

import os
import sys
import time
from datetime import datetime, timedelta, timezone

from azure.batch import BatchServiceClient, models
from azure.batch.batch_auth import SharedKeyCredentials
from azure.storage.blob import BlobServiceClient, generate_container_sas

TEXTS = {"fruit": "pear\napple\n", "colours": "red\nblue\n"}

credentials = SharedKeyCredentials(os.environ["AZURE_BATCH_ACCOUNT"], os.environ["AZURE_BATCH_ACCESS_KEY"])
batch = BatchServiceClient(credentials, batch_url=os.environ["AZURE_BATCH_ENDPOINT"])
storage = BlobServiceClient.from_connection_string(os.environ["AZURE_STORAGE_CONNECTION_STRING"])

# Upload the data.
container = storage.create_container("texts")
for name, text in TEXTS.items():
    container.upload_blob(name, text)
signature = generate_container_sas(
    storage.account_name,
    container.container_name,
    account_key=storage.credential.account_key,
    permission="rcw",
    expiry=datetime.now(timezone.utc) + timedelta(hours=1),
)

# Create a pool and a job. Lote's nodes run the system of their machine, whichever Linux image a pool names.
image = models.ImageReference(publisher="canonical", offer="0001-com-ubuntu-server-jammy", sku="22_04-lts")
machine = models.VirtualMachineConfiguration(image_reference=image, node_agent_sku_id="batch.node.ubuntu 22.04")
batch.pool.add(
    models.PoolAddParameter(
        id="sorters", vm_size="standard_a1_v2", virtual_machine_configuration=machine, target_dedicated_nodes=2
    )
)
batch.job.add(models.JobAddParameter(id="sort", pool_info=models.PoolInformation(pool_id="sorters")))

# Add tasks that download a text, sort it, and upload the result.
for name in TEXTS:
    download = models.ResourceFile(http_url=f"{container.url}/{name}?{signature}", file_path="input")
    blob = models.OutputFileBlobContainerDestination(container_url=f"{container.url}?{signature}", path=f"{name}.out")
    upload = models.OutputFile(
        file_pattern="output",
        destination=models.OutputFileDestination(container=blob),
        upload_options=models.OutputFileUploadOptions(upload_condition="taskSuccess"),
    )
    task = models.TaskAddParameter(
        id=name, command_line="sort input -o output", resource_files=[download], output_files=[upload]
    )
    batch.task.add("sort", task)

# Monitor the job, and fetch the results.
while (counts := batch.job.get_task_counts("sort").task_counts).completed < len(TEXTS):
    time.sleep(0.1)
if counts.failed:
    sys.exit(f"{counts.failed} tasks failed")
for name in TEXTS:
    print(f"{name}:", *container.download_blob(f"{name}.out").readall().decode().split())
