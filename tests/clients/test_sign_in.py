"""Signing in as with Azure: `DefaultAzureCredential`, a client's secret, and tokens that are good for less."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from azure.batch import BatchClient
from azure.core.exceptions import ClientAuthenticationError, HttpResponseError
from azure.identity import ClientSecretCredential
from azure.storage.blob import BlobServiceClient
from azure_cli import az_variables
from harness.promises import RIGHTS_ARE_KEPT, promise
from lote_cluster import binary
from typed import typed

__all__ = ["az_variables"]

HERE = Path(__file__).parent
JS = os.environ.get("LOTE_JS")
AZ = os.environ.get("LOTE_AZ")

# Its cloud is known by addresses; tenants are told apart by the one that stands for a directory service of one's own.
AZ_LOGIN = """
set -e
url=$AZURE_BATCH_ENDPOINT
"$LOTE_AZ" cloud register -n lote --endpoint-resource-manager $url --endpoint-management $url --endpoint-gallery $url \
    --endpoint-active-directory $url/adfs --endpoint-active-directory-resource-id https://management.azure.com/ \
    --endpoint-active-directory-graph-resource-id $url
"$LOTE_AZ" cloud set -n lote
secret=$("$LOTE_BIN" account token issue az)
"$LOTE_AZ" login --service-principal -u any -p "$secret" --tenant 00000000-0000-0000-0000-000000000000 > /dev/null
"$LOTE_AZ" batch account list --query '[].name' -o tsv
"$LOTE_AZ" batch account login -g any -n lote
"$LOTE_AZ" batch account show -g any -n lote --query location -o tsv
"""


def with_a_cluster(*command: str) -> subprocess.CompletedProcess[str]:
    """All that the command knows is what `lote up --tls` tells it."""
    command = (str(binary()), "up", "--tls", "--certificate-name", "lb.example", "--", *command)
    return subprocess.run(command, capture_output=True, text=True, timeout=100, check=False)


def test_a_program_and_its_task_sign_in():
    done = with_a_cluster(sys.executable, str(HERE / "programs/signs_in.py"))
    assert (done.returncode, done.stdout) == (0, "FROM A TOKEN\n"), done.stderr


def test_the_management_interface():
    done = with_a_cluster(sys.executable, str(HERE / "programs/manages.py"))
    assert (done.returncode, done.stdout) == (0, "all of it\n"), done.stderr


@pytest.mark.skipif(JS is None, reason="there is no Node.js")
def test_a_program_in_javascript_signs_in():
    script = Path(str(JS)) / "identity.mjs"
    shutil.copy(HERE / "js/identity.mjs", script)
    done = with_a_cluster("node", str(script))
    assert (done.returncode, done.stdout) == (0, "hello 0\n"), done.stderr


@pytest.mark.skipif(AZ is None, reason="LOTE_AZ names no az (pip install azure-cli)")
def test_az_logs_in(az_variables):
    settings = [f"{name}={value}" for name, value in az_variables.items()]
    done = with_a_cluster("env", *settings, "sh", "-c", AZ_LOGIN)
    assert (done.returncode, done.stdout) == (0, "lote\nlote\n"), done.stderr


@pytest.fixture
def cluster(own_cluster, monkeypatch):
    monkeypatch.setenv("LOTE_TLS", "true")
    cluster = own_cluster("tls", workers=1)
    cluster.start()
    return cluster


def test_tokens_are_good_for_what_they_say(cluster, tmp_path):
    lote = typed(cluster.data_dir, tmp_path)
    trust = {"connection_verify": str(cluster.data_dir / "trust.pem")}
    url = cluster.endpoints.batch_url

    def sign_in(secret: str) -> tuple[BatchClient, BlobServiceClient]:
        credential = ClientSecretCredential("adfs", "anything", secret, authority=url, **trust)
        return (
            BatchClient(endpoint=url, credential=credential, **trust),
            BlobServiceClient(cluster.endpoints.blob_url, credential=credential, **trust),
        )

    def refused(call) -> int | None:
        with pytest.raises(HttpResponseError) as error:
            call()
        return error.value.status_code

    assert lote("pool", "create", "p", "--nodes", "1", "--wait")[0] == 0
    for job in ("one", "two"):
        assert lote("job", "submit", "--id", job, "--wait", "--", "echo", job)[0] == 0
    code, reader, _ = lote("account", "token", "issue", "dashboard", "--read-only", "--expires", "2d")
    assert code == 0
    batch, blobs = sign_in(reader.strip())
    assert {job.id for job in batch.list_jobs()} == {"one", "two"}
    assert list(blobs.list_containers()) is not None
    with promise(RIGHTS_ARE_KEPT):
        assert refused(lambda: batch.begin_delete_job("one")) == 403
        assert refused(lambda: blobs.create_container("new")) == 403

    of_job = lote("account", "token", "issue", "helper", "--job", "one")[1].strip()
    batch, _ = sign_in(of_job)
    assert [task.id for task in batch.list_tasks("one")]
    with promise(RIGHTS_ARE_KEPT):
        assert refused(lambda: list(batch.list_tasks("two"))) == 403

    everything = lote("account", "token", "issue", "program")[1].strip()
    batch, blobs = sign_in(everything)
    blobs.create_container("new")
    batch.begin_delete_job("two")
    # No token makes keys or other tokens, or has a machine join.
    for page in ("/lote/account/keys", "/lote/access", "/lote/tokens", "/lote/backup/snapshot"):
        ask = ["curl", "-sS", "--cacert", str(cluster.data_dir / "ca.pem"), "-o", "/dev/null", "-w", "%{http_code}"]
        ask += ["-H", f"Authorization: Bearer {everything}", f"{url}{page}"]
        status = subprocess.run(ask, capture_output=True, text=True, check=True).stdout
        with promise(RIGHTS_ARE_KEPT):
            assert status == "403", page

    known = json.loads(lote("account", "token", "list", "--output", "json")[1])["tokens"]
    assert {(token["name"], token["rights"]) for token in known} == {
        ("dashboard", "read"),
        ("helper", "job"),
        ("program", "all"),
    }
    assert lote("account", "token", "issue", "program")[0] == 1, "the name is taken"
    assert lote("account", "token", "revoke", "program")[0] == 0
    # What it was exchanged for ends as well.
    with promise(RIGHTS_ARE_KEPT):
        assert refused(lambda: list(batch.list_jobs())) == 403
        with pytest.raises(ClientAuthenticationError):
            list(sign_in(everything)[0].list_jobs())
