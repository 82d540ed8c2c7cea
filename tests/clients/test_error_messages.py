"""A refused or failed task gets an error message that names the cause."""

from __future__ import annotations

import datetime

import pytest
from azure.storage.blob import BlobSasPermissions, generate_blob_sas

pytestmark = pytest.mark.once


@pytest.mark.parametrize(
    ("odd", "named"),
    [
        ({"id": "frame 7"}, "id"),
        ({"resourceFiles": [{"httpUrl": "http://127.0.0.1:1/a", "filePath": "/data/a"}]}, "filePath"),
        ({"constraints": {"maxTaskRetryCount": "many"}}, "maxTaskRetryCount"),
        ({"environmentSettings": [{"value": "1"}]}, "name"),
    ],
)
def test_a_refused_task_says_which_property_and_why(raw, job, odd, named):
    """Clients print code and message of each task of a collection, not its values."""
    tasks = {"value": [{"id": "t", "commandLine": "/bin/true"} | odd]}
    answer = raw.send("POST", f"/jobs/{job.id}/addtaskcollection", body=tasks)
    body = answer.json()
    said = (body["value"][0]["error"] if "value" in body else body)["message"]["value"]
    assert named in said.split("RequestId")[0], said


def test_a_task_tells_that_a_signature_has_expired(job, container):
    container.put("a", b"a")
    endpoints, ago = container.blobs.endpoints, datetime.timedelta(hours=1)
    expired = generate_blob_sas(
        endpoints.storage_account,
        container.name,
        "a",
        account_key=endpoints.storage_key,
        permission=BlobSasPermissions(read=True),
        expiry=datetime.datetime.now(datetime.timezone.utc) - ago,
    )
    url = f"{container.client.get_blob_client('a').url}?{expired}"
    task = job.run("/bin/true", resource_files=[job.sdk.models.ResourceFile(http_url=url, file_path="a")])
    info = task.execution_info.failure_info
    assert "expired" in " ".join([info.message, *(detail.value for detail in info.details)])
