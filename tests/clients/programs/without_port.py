"""Names its storage account without a port, as programs for Azure do, and prints its task's result."""

import os
import subprocess

from azure.batch import BatchServiceClient, models
from azure.batch.batch_auth import SharedKeyCredentials
from azure.storage.blob import ContainerClient

URL = "https://lote.blob.core.lote.example/data"


def lote(words: str) -> None:
    subprocess.run([os.environ["LOTE_BIN"], *words.split()], check=True, stdout=subprocess.DEVNULL)


data = ContainerClient.from_container_url(URL, credential=os.environ["AZURE_STORAGE_KEY"])
data.create_container()
data.upload_blob("word", b"hello")
lote("pool create p --nodes 1 --containers data")

identity = models.ComputeNodeIdentityReference(resource_id="nodes")
target = models.OutputFileBlobContainerDestination(container_url=URL, identity_reference=identity)
task = models.TaskAddParameter(
    id="t",
    command_line="sh -c 'echo $(cat word) $(cat again) > result'",
    resource_files=[
        models.ResourceFile(auto_storage_container_name="data"),
        models.ResourceFile(http_url=f"{URL}/word", file_path="again", identity_reference=identity),
    ],
    output_files=[
        models.OutputFile(
            file_pattern="result",
            destination=models.OutputFileDestination(container=target),
            upload_options=models.OutputFileUploadOptions(upload_condition="tasksuccess"),
        )
    ],
)

credentials = SharedKeyCredentials(os.environ["AZURE_BATCH_ACCOUNT"], os.environ["AZURE_BATCH_ACCESS_KEY"])
batch = BatchServiceClient(credentials, os.environ["AZURE_BATCH_ENDPOINT"])
batch.job.add(models.JobAddParameter(id="j", pool_info=models.PoolInformation(pool_id="p")))
batch.task.add("j", task)
lote("job wait j")
print(data.download_blob("result").readall().decode(), end="")
