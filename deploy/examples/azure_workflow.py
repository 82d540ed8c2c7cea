"""An ordinary program for Azure Batch: it uploads texts, sorts each one in a task, and prints the results.

Run it with `lote azure -- python3 azure_workflow.py`. `lote docs azure` explains that command.
"""

import io
import os
import sys
import time
import uuid
import zipfile
from datetime import datetime, timedelta, timezone

from azure.batch import BatchClient, models
from azure.identity import DefaultAzureCredential
from azure.mgmt.batch import BatchManagementClient
from azure.storage.blob import BlobClient, BlobServiceClient, generate_container_sas

TEXTS = {"fruit": "pear\napple\n", "colours": "red\nblue\n"}
NAME = f"sort-{uuid.uuid4().hex[:8]}"

batch = BatchClient(os.environ["AZURE_BATCH_ENDPOINT"], DefaultAzureCredential())
management = BatchManagementClient(DefaultAzureCredential(), "any-subscription")
storage = BlobServiceClient.from_connection_string(os.environ["AZURE_STORAGE_CONNECTION_STRING"])

# Upload the data.
container = storage.create_container(NAME)
for name, text in TEXTS.items():
    container.upload_blob(name, text)
signature = generate_container_sas(
    storage.account_name,
    NAME,
    account_key=storage.credential.account_key,
    permission="rcw",
    expiry=datetime.now(timezone.utc) + timedelta(hours=1),
)

# Upload the application.
archive = io.BytesIO()
with zipfile.ZipFile(archive, "w") as files:
    files.writestr("sort.sh", "sort input -o output\n")
application = ("any-group", os.environ["AZURE_BATCH_ACCOUNT"], "sorter")
management.application.create(*application, {"properties": {}})
package = management.application_package.create(*application, "1.0")
BlobClient.from_blob_url(package.properties.storage_url).upload_blob(archive.getvalue(), overwrite=True)
management.application_package.activate(*application, "1.0", {"format": "zip"})

# Create a pool and a job.
image = models.BatchVmImageReference(publisher="canonical", offer="ubuntu-24_04-lts", sku="server")
machine = models.VirtualMachineConfiguration(image_reference=image, node_agent_sku_id="batch.node.ubuntu 24.04")
install = "sh -c 'cp $AZ_BATCH_APP_PACKAGE_sorter_1_0/sort.sh $AZ_BATCH_NODE_SHARED_DIR'"
pool = models.BatchPoolCreateOptions(
    id=NAME,
    vm_size="standard_a1_v2",
    virtual_machine_configuration=machine,
    target_dedicated_nodes=2,
    application_package_references=[models.BatchApplicationPackageReference(application_id="sorter", version="1.0")],
    start_task=models.BatchStartTask(command_line=install, wait_for_success=True),
)
batch.create_pool(pool)
batch.create_job(models.BatchJobCreateOptions(id=NAME, pool_info=models.BatchPoolInfo(pool_id=NAME)))

# Add the tasks.
command = "sh -c 'sh $AZ_BATCH_NODE_SHARED_DIR/sort.sh'"
for name in TEXTS:
    source = models.ResourceFile(http_url=f"{container.url}/{name}?{signature}", file_path="input")
    blob = models.OutputFileBlobContainerDestination(container_url=f"{container.url}?{signature}", path=f"{name}.out")
    result = models.OutputFile(
        file_pattern="output",
        destination=models.OutputFileDestination(container=blob),
        upload_options=models.OutputFileUploadConfiguration(upload_condition="tasksuccess"),
    )
    task = models.BatchTaskCreateOptions(id=name, command_line=command, resource_files=[source], output_files=[result])
    batch.create_task(NAME, task)

# Wait, and fetch the results.
while (counts := batch.get_job_task_counts(NAME).task_counts).completed < len(TEXTS):
    time.sleep(0.1)
if counts.failed:
    sys.exit(f"{counts.failed} tasks of the job {NAME} failed")
for name in TEXTS:
    print(f"{name}:", *container.download_blob(f"{name}.out").readall().decode().split())

# Clean up.
batch.begin_delete_job(NAME, polling_interval=1).wait()
batch.begin_delete_pool(NAME, polling_interval=1).wait()
container.delete_container()
