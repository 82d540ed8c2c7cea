"""What is known in one place is told where somebody asks, and what people save and name is understood."""

from __future__ import annotations

import datetime
import re
import subprocess
from urllib.parse import urlsplit

import pytest
from azure.storage.blob import BlobSasPermissions, generate_blob_sas
from lote_cluster import binary, wait_for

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


def test_text_as_notepad_saves_it(raw, job):
    marked = b'\xef\xbb\xbf{"id": "from-notepad", "commandLine": "/bin/true"}\r\n'
    raw.send("POST", f"/jobs/{job.id}/tasks", body=marked).expect(201)
    wide = '{"id": "wide", "commandLine": "/bin/true"}'.encode("utf-16")
    refused = raw.send("POST", f"/jobs/{job.id}/tasks", body=wide)
    assert refused.status == 400 and "UTF-8" in refused.body.decode()


@pytest.mark.parametrize("name", ["a\\b.txt", "a b%20c.txt", "é?#&.txt", "+.txt"])
def test_a_file_that_is_listed_is_found_by_its_url(raw, job, name):
    task = job.run_shell(f'echo there > "{name}"')
    files = raw.send("GET", f"/jobs/{job.id}/tasks/{task.id}/files", {"recursive": "true"}).json()["value"]
    (file,) = [file for file in files if file["name"] == f"wd/{name}"]
    assert raw.send("GET", urlsplit(file["url"]).path).expect(200).body == b"there\n"


def test_the_line_to_paste_works_whatever_the_folder_is_called(own_cluster, tmp_path):
    cluster = own_cluster("paste", workers=1)
    cluster.data_dir = cluster.home / "Our 'own' $FARM"
    cluster.start()
    # Its settings are there a moment before it says so.
    said = re.compile(r"^Point a client at it with:(.*)$", re.MULTILINE)
    (line,) = wait_for("the line to paste", lambda: said.findall(cluster.log.read_text()))
    # From any other folder, `lote` finds the cluster as other clients do.
    script = f"{line}; {binary()} job list"
    done = subprocess.run(["bash", "-c", script], capture_output=True, text=True, cwd=tmp_path, check=False)
    assert done.returncode == 0 and done.stdout == "no jobs\n", done.stderr
