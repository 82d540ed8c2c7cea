"""Several accounts on the same machines: nothing of one is to be seen by another."""

from __future__ import annotations

import json

import pytest
from azure.core.exceptions import HttpResponseError
from azure.storage.blob import BlobServiceClient
from harness.promises import RIGHTS_ARE_KEPT, promise
from lote_cluster import Endpoints
from raw import RawBatch
from typed import typed

pytestmark = pytest.mark.once


def test_accounts_know_nothing_of_each_other(own_cluster, tmp_path):
    cluster = own_cluster("accounts", workers=1, is_shared=True)
    cluster.start()
    operator = typed(cluster.data_dir, tmp_path)
    assert operator("account", "add", "Team")[0] == 1
    code, _, complaint = operator("account", "add", "team1")
    assert code == 0, complaint
    assert operator("account", "add", "team1", "--to", "again")[0] == 1, "the name is taken"
    team = typed(tmp_path / "team1", tmp_path)

    for lote, said in ((operator, "ours"), (team, "theirs")):
        assert lote("pool", "create", "mine", "--nodes", "1", "--wait")[0] == 0
        assert lote("job", "submit", "--id", "same", "--wait", "--", "echo", said)[0] == 0
        assert lote("job", "cat", "same")[1] == f"{said}\n"
        (job,) = json.loads(lote("job", "list", "--output", "json")[1])["jobs"]
        assert job["id"] == "same"

    assert operator("job", "cat", "same", "--account", "team1")[1] == "theirs\n"
    with promise(RIGHTS_ARE_KEPT):
        assert "Only an operator" in team("job", "cat", "same", "--account", "lote")[2]

    theirs = Endpoints.read(tmp_path / "team1" / "lote.env")
    ours = cluster.endpoints
    for endpoints, content in ((ours, b"ours"), (theirs, b"theirs")):
        blobs = BlobServiceClient.from_connection_string(endpoints.connection_string)
        blobs.create_container("data").upload_blob("file", content)
    for endpoints, content in ((ours, b"ours"), (theirs, b"theirs")):
        blobs = BlobServiceClient.from_connection_string(endpoints.connection_string)
        with promise(RIGHTS_ARE_KEPT):
            assert blobs.get_blob_client("data", "file").download_blob().readall() == content
    trespasser = BlobServiceClient(ours.blob_url, {"account_name": "team1", "account_key": theirs.batch_key})
    with promise(RIGHTS_ARE_KEPT):
        with pytest.raises(HttpResponseError) as refused:
            trespasser.get_blob_client("data", "file").download_blob()
        assert refused.value.status_code == 403

    # Whoever has another account runs nothing of the cluster.
    raw = RawBatch(theirs)
    with promise(RIGHTS_ARE_KEPT):
        for page in ("accounts", "members", "tokens", "backup/snapshot", "storage"):
            assert raw.send("GET", f"/lote/{page}").status == 403, page
    # However its path is written.
    allowance = {"isAllowed": False}
    for page in ("reimage", "%72eimage"):
        with promise(RIGHTS_ARE_KEPT):
            assert raw.send("POST", f"/lote/nodes/{page}", body=allowance).status == 403, page
        assert RawBatch(ours).send("POST", f"/lote/nodes/{page}", body=allowance).status == 200, page
    assert team("status")[0] == 0
    assert team("account", "key", "list")[0] == 0

    listed = json.loads(operator("account", "list", "--output", "json")[1])["accounts"]
    assert [(account["name"], account["pools"]) for account in listed] == [("lote", 1), ("team1", 1)]
    code, _, complaint = operator("account", "remove", "team1")
    assert code == 1 and "still has pools" in complaint
    assert team("job", "delete", "same")[0] == 0
    assert team("pool", "delete", "mine")[0] == 0
    BlobServiceClient.from_connection_string(theirs.connection_string).delete_container("data")
    assert operator("account", "remove", "lote")[0] == 1
