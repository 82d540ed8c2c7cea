"""Adds tasks that cannot start yet, and tasks with mistakes, and ends without waiting."""

import os

from azure.batch import BatchServiceClient, models
from azure.batch.batch_auth import SharedKeyCredentials
from azure.batch.custom.custom_errors import CreateTasksErrorException

credentials = SharedKeyCredentials(os.environ["AZURE_BATCH_ACCOUNT"], os.environ["AZURE_BATCH_ACCESS_KEY"])
batch = BatchServiceClient(credentials, "https://any.eastus.batch.azure.com")

image = models.ImageReference(publisher="canonical", offer="0001-com-ubuntu-server-jammy", sku="22_04-lts")
# Every machine has mounted something by the name `proc`.
shares = [
    models.NFSMountConfiguration(source="proc", relative_mount_path="present"),
    models.NFSMountConfiguration(source="nas:/absent", relative_mount_path="absent"),
]
for name in ("idle", "farm"):
    pool = models.PoolAddParameter(
        id=name,
        vm_size="Standard_A1_v2",
        virtual_machine_configuration=models.VirtualMachineConfiguration(
            image_reference=image, node_agent_sku_id="batch.node.ubuntu 22.04"
        ),
        enable_auto_scale=True,
        auto_scale_formula="$TargetDedicatedNodes = 0;",
        mount_configuration=[models.MountConfiguration(nfs_mount_configuration=share) for share in shares],
    )
    batch.pool.add(pool)
    batch.job.add(models.JobAddParameter(id=name, pool_info=models.PoolInformation(pool_id=name)))

absolute = [models.ResourceFile(http_url="https://lote.blob.core.windows.net/in/a", file_path="/data/a")]
tasks = [models.TaskAddParameter(id=f"bad{n}", command_line="true", resource_files=absolute) for n in range(150)]
tasks.append(models.TaskAddParameter(id="good", command_line="true"))
for job in ("farm", "missing"):
    try:
        batch.task.add_collection(job, tasks)
    except CreateTasksErrorException as error:
        print(job, len(error.failure_tasks))
