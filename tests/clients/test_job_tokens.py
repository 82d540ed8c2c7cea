"""A task gets no more rights than the token that adds it."""

from __future__ import annotations

import pytest
from harness.one_job import POOL
from harness.promises import RIGHTS_ARE_KEPT, promise
from harness.signed_in import Person
from harness.unix_users import new_user_id
from lote_cluster import Cluster
from raw import RawBatch

pytestmark = pytest.mark.once


@pytest.fixture(scope="module")
def own():
    """The pools have no nodes, because the tasks need not run."""
    cluster = Cluster("job-tokens", workers=1)
    try:
        raw = RawBatch(cluster.start())
        cluster.lote("pool", "create", "listing", "--nodes", "0", "--containers", "input:read")
        identity = {"type": "UserAssigned", "userAssignedIdentities": [{"resourceId": "/identities/all"}]}
        raw.send("POST", "/pools", body={**POOL, "id": "open", "targetDedicatedNodes": 0, "identity": identity}).expect(
            201
        )
        yield cluster
    finally:
        cluster.remove()


def guest_of(cluster: Cluster, job: str):
    token = cluster.lote("account", "token", "issue", job, "--job", job).strip()
    raw, headers = RawBatch(cluster.endpoints), {"Authorization": f"Bearer {token}"}
    return lambda method, path, body: raw.send(method, f"/jobs/{job}{path}", body=body, headers=headers, sign=False)


def reader(id: str, container: str, prefix: str = "") -> dict:
    files = [{"autoStorageContainerName": container, "blobPrefix": prefix}]
    return {"id": id, "commandLine": "true", "resourceFiles": files}


def test_an_added_task_reads_only_what_its_job_uses(own):
    job = {"id": "j", "poolInfo": {"poolId": "listing"}, "jobManagerTask": reader("manager", "code", "bin/")}
    RawBatch(own.endpoints).send("POST", "/jobs", body=job).expect(201)
    guest = guest_of(own, "j")

    guest("POST", "/tasks", reader("listed", "input")).expect(201)
    guest("POST", "/tasks", reader("same", "code", "bin/tool")).expect(201)
    with promise(RIGHTS_ARE_KEPT):
        assert "`private`" in guest("POST", "/tasks", reader("other", "private")).expect(403).message
        (wider,) = guest("POST", "/addtaskcollection", {"value": [reader("wider", "code")]}).json()["value"]
        assert wider["error"]["code"] == "InsufficientAccountPermissions"

        common = {"coordinationCommandLine": "true", "commonResourceFiles": [{"autoStorageContainerName": "private"}]}
        guest("POST", "/tasks", {"id": "mpi", "commandLine": "true", "multiInstanceSettings": common}).expect(403)
        guest("PATCH", "", {"poolInfo": {"poolId": "open"}}).expect(403)


def test_an_issued_token_does_not_gain_the_identity_of_a_pool(own):
    RawBatch(own.endpoints).send("POST", "/jobs", body={"id": "k", "poolInfo": {"poolId": "open"}}).expect(201)
    with promise(RIGHTS_ARE_KEPT):
        guest_of(own, "k")("POST", "/tasks", {"id": "t", "commandLine": "true"}).expect(403)


def test_a_token_for_a_users_job_does_not_gain_the_users_containers(own, tmp_path):
    anna = Person(own, tmp_path, "anna", new_user_id())
    anna.store("PUT", "/thesis?restype=container").expect(201)
    anna.send("POST", "/jobs", {"id": "hers", "poolInfo": {"poolId": "listing"}}).expect(201)
    guest = guest_of(own, "hers")

    def by_identity(container: str) -> dict:
        file = {
            "storageContainerUrl": f"{own.endpoints.blob_url}/{container}",
            "identityReference": {"resourceId": "i"},
        }
        return {"id": container, "commandLine": "true", "resourceFiles": [file]}

    guest("POST", "/tasks", by_identity("input")).expect(201)
    with promise(RIGHTS_ARE_KEPT):
        guest("POST", "/tasks", by_identity("thesis")).expect(403)
        guest("POST", "/tasks", reader("t", "thesis")).expect(403)
