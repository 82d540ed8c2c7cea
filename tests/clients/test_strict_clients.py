"""Responses are well formed for clients that parse them strictly."""

from __future__ import annotations

import ipaddress
import random
from email.utils import parsedate_to_datetime
from xml.etree import ElementTree

import pytest
import requests

pytestmark = pytest.mark.once

#: What names and values may have and readers stumble over.
ODD = [
    "a",
    "B",
    " ",
    "<",
    ">",
    "&",
    '"',
    "'",
    "]]>",
    "é",
    "\u0085",
    "\u200f",
    "\u2028",
    "\U0001f600",
    "\ufffd",
    "\uffff",
    "%",
]


def test_a_list_is_xml_whatever_blobs_are_called(container):
    """What a list could not hold is refused when it is written."""
    choose = random.Random(7)
    kept = {}
    for number in range(60):
        text = "".join(choose.choices(ODD, k=8))
        name, value = f"{number}{text}x", f"v{text}x"
        headers = {"x-ms-blob-type": "BlockBlob", "x-ms-meta-k": value.encode()}
        answer = requests.put(container.blob_url(name, "cw"), headers=headers, timeout=10)
        if answer.status_code == 201:
            kept[name] = value
        else:
            assert answer.headers["x-ms-error-code"] == "InvalidMetadata" and "\uffff" in text
    assert len(kept) > 20
    listed = requests.get(f"{container.url('l')}&restype=container&comp=list&include=metadata", timeout=10).content
    names = [name for name in ElementTree.fromstring(listed).iter("Name") if name.get("Encoded") is None]
    assert {name.text for name in names} <= kept.keys() and len(names) > 10


def test_addresses_of_nodes_are_addresses(raw, pool):
    for node in raw.send("GET", f"/pools/{pool}/nodes").json()["value"]:
        found = {name: value for name, value in node.items() if name.startswith("ip")}
        assert found and [ipaddress.ip_address(value) for value in found.values()]


def test_times_of_a_file_are_times(raw, job):
    """The client of .NET reads all of these without a look whether they are there."""
    task = job.run("/bin/true")
    headers = raw.send("HEAD", f"/jobs/{job.id}/tasks/{task.id}/files/stdout.txt").headers
    assert all(parsedate_to_datetime(headers[name]) for name in ("last-modified", "ocp-creation-time", "date"))


def test_packages_of_pools_go_by_their_full_names(raw, unique):
    """As the packages of Azure document them."""
    group = "/subscriptions/s/resourceGroups/g/providers/Microsoft.Batch/batchAccounts/a"
    machine = {
        "imageReference": {"publisher": "canonical", "offer": "0001-com-ubuntu-server-jammy", "sku": "22_04-lts"},
        "nodeAgentSKUId": "batch.node.ubuntu 22.04",
    }
    pool = {
        "id": unique("pool"),
        "vmSize": "standard_a1_v2",
        "virtualMachineConfiguration": machine,
        "applicationPackageReferences": [{"applicationId": f"{group}/applications/none", "version": "1"}],
    }
    raw.send("POST", "/pools", body=pool).expect(409, "InvalidApplicationPackageReferences")
