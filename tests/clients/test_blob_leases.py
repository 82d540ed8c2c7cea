"""Leases of blobs and containers, which Terraform and others lock their state with."""

from __future__ import annotations

import pytest
from azure.core.exceptions import HttpResponseError
from azure.storage.blob import BlobLeaseClient
from conftest import new_id


def refused(code: str, call, *arguments, **options):
    with pytest.raises(HttpResponseError) as found:
        call(*arguments, **options)
    assert found.value.error_code == code, found.value


def test_a_leased_blob_is_written_by_its_holder_alone(blobs):
    with blobs.new_container(new_id("lease")) as container:
        blob = container.client.get_blob_client("terraform.tfstate")
        blob.upload_blob(b"1")
        lease = blob.acquire_lease()
        found = blob.get_blob_properties()
        assert (found.lease.status, found.lease.state, found.lease.duration) == ("locked", "leased", "infinite")
        (listed,) = container.client.list_blobs()
        assert listed.lease.state == "leased"
        # A second one waits for the lock.
        refused("LeaseAlreadyPresent", blob.acquire_lease)
        refused("LeaseIdMissing", blob.upload_blob, b"2", overwrite=True)
        refused("LeaseIdMissing", blob.set_blob_metadata, {"a": "b"})
        refused("LeaseIdMissing", blob.delete_blob)
        refused("LeaseIdMismatchWithBlobOperation", blob.upload_blob, b"2", overwrite=True, lease=new_id_of(lease))
        assert blob.download_blob().readall() == b"1"
        # Its holder may replace it without a word.
        blob.upload_blob(b"2", lease=lease)
        blob.set_blob_metadata({"a": "b"}, lease=lease)
        assert blob.get_blob_properties(lease=lease).lease.state == "leased"
        held = lease.id
        lease.release()
        blob.upload_blob(b"3", overwrite=True)
        refused("LeaseNotPresentWithBlobOperation", blob.upload_blob, b"4", overwrite=True, lease=held)
        # `terraform force-unlock`
        blob.acquire_lease(lease_duration=15)
        assert BlobLeaseClient(blob).break_lease(lease_break_period=0) == 0
        assert blob.get_blob_properties().lease.state == "broken"
        blob.delete_blob()


def new_id_of(lease: BlobLeaseClient) -> str:
    return lease.id[:-1] + ("0" if lease.id[-1] != "0" else "1")


def test_a_leased_container_stays(blobs):
    with blobs.new_container(new_id("lease")) as container:
        client = container.client
        lease = client.acquire_lease(lease_duration=60)
        assert client.get_container_properties().lease.duration == "fixed"
        refused("LeaseIdMissing", client.delete_container)
        client.upload_blob("free", b"1")
        lease.renew()
        lease.change("11111111-2222-3333-4444-555555555555")
        lease.release()
        assert client.get_container_properties().lease.state == "available"
