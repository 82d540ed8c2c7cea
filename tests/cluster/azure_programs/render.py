"""A team's program, which asks for more nodes than it may have. It relies on the SDK's own retries.

    render.py submit JOB fixed|formula|auto COMMAND [STORAGE_URL_FOR_TASKS]
    render.py wait JOB
    render.py quota

Each task runs the command, and then stores its input in capitals. `wait` prints the time of each poll.
"""

import os
import shlex
import sys
import time
from datetime import datetime, timedelta, timezone

import requests
from azure.batch import BatchServiceClient, models
from azure.batch.batch_auth import SharedKeyCredentials
from azure.storage.blob import ContainerClient, generate_container_sas

ACCOUNT = os.environ["AZURE_BATCH_ACCOUNT"]
KEY = os.environ["AZURE_BATCH_ACCESS_KEY"]
STORAGE = f"https://{ACCOUNT}.blob.core.windows.net"
NODES = 12
FRAMES = [f"frame-{number}" for number in range(6)]

batch = BatchServiceClient(SharedKeyCredentials(ACCOUNT, KEY), f"https://{ACCOUNT}.westeurope.batch.azure.com")
batch.config.keep_alive = True


def request_pool(name: str, kind: str) -> models.PoolInformation:
    image = models.ImageReference(publisher="canonical", offer="0001-com-ubuntu-server-jammy", sku="22_04-lts")
    machine = models.VirtualMachineConfiguration(image_reference=image, node_agent_sku_id="batch.node.ubuntu 22.04")
    settings = {"vm_size": "Standard_A1_v2", "virtual_machine_configuration": machine}
    if kind == "formula":
        settings |= {"enable_auto_scale": True, "auto_scale_formula": f"$TargetDedicatedNodes = {NODES}"}
    else:
        settings |= {"target_dedicated_nodes": NODES}

    if kind == "auto":
        pool = models.AutoPoolSpecification(pool_lifetime_option="job", pool=models.PoolSpecification(**settings))
        return models.PoolInformation(auto_pool_specification=pool)
    batch.pool.add(models.PoolAddParameter(id=name, **settings))
    return models.PoolInformation(pool_id=name)


def submit(job: str, kind: str, command: str, task_storage: str = STORAGE) -> None:
    files = ContainerClient(STORAGE, job, KEY)
    files.create_container()
    files.upload_blob("scene", ACCOUNT)
    expiry = datetime.now(timezone.utc) + timedelta(hours=1)
    sas = generate_container_sas(ACCOUNT, job, KEY, permission="rw", expiry=expiry)

    batch.job.add(models.JobAddParameter(id=job, pool_info=request_pool(job, kind)))
    for frame in FRAMES:
        container = models.OutputFileBlobContainerDestination(container_url=f"{task_storage}/{job}?{sas}", path=frame)
        result = models.OutputFile(
            file_pattern="result",
            destination=models.OutputFileDestination(container=container),
            upload_options=models.OutputFileUploadOptions(upload_condition="taskSuccess"),
        )
        task = models.TaskAddParameter(
            id=frame,
            command_line=shlex.join(["/bin/sh", "-c", f"{command} && tr a-z A-Z <scene >result"]),
            resource_files=[models.ResourceFile(http_url=f"{task_storage}/{job}/scene?{sas}", file_path="scene")],
            output_files=[result],
        )
        batch.task.add(job, task)
    batch.job.patch(job, models.JobPatchParameter(on_all_tasks_complete="terminatejob"))


def wait(job: str) -> None:
    while batch.job.get(job).state != "completed":
        print(time.monotonic(), flush=True)
        time.sleep(0.5)

    failures = [task.execution_info.failure_info for task in batch.task.list(job)]
    if any(failures):
        sys.exit("\n".join(str(failure.as_dict()) for failure in failures if failure))

    files = ContainerClient(STORAGE, job, KEY)
    assert all(files.download_blob(frame).readall().decode() == ACCOUNT.upper() for frame in FRAMES)


def quota() -> None:
    provider = "https://management.azure.com/subscriptions/any/resourceGroups/any/providers/Microsoft.Batch"
    headers = {"Authorization": f"Bearer {os.environ['IDENTITY_HEADER']}"}
    account = requests.get(f"{provider}/batchAccounts/{ACCOUNT}?api-version=2024-07-01", headers=headers, timeout=60)
    print(account.json()["properties"]["dedicatedCoreQuota"])


{"submit": submit, "wait": wait, "quota": quota}[sys.argv[1]](*sys.argv[2:])
