"""Certificates as programs of before 2024 store and name them."""

from __future__ import annotations

import base64

import pytest
from raw import RawBatch

pytestmark = pytest.mark.once


def test_certificates_are_listed_and_stay_while_pools_name_them(own_cluster, unique):
    # The list of certificates is that of the whole account.
    raw = RawBatch(own_cluster("certificates", workers=1).start())
    thumbprint, data = "0C" * 20, base64.b64encode(b"public").decode()
    body = {"thumbprint": thumbprint, "thumbprintAlgorithm": "sha1", "data": data, "certificateFormat": "cer"}
    pool = {
        "id": unique("certified"),
        "vmSize": "standard_a1_v2",
        "certificateReferences": [{"thumbprint": thumbprint, "thumbprintAlgorithm": "sha1", "visibility": ["task"]}],
        "virtualMachineConfiguration": {
            "imageReference": {"publisher": "canonical", "offer": "ubuntuserver", "sku": "18.04-lts"},
            "nodeAgentSKUId": "batch.node.ubuntu 18.04",
        },
    }
    raw.send("POST", "/pools", body=pool).expect(409, "InvalidCertificateReferences")
    raw.send("POST", "/certificates", body=body).expect(201)
    raw.send("POST", "/certificates", body=body).expect(409, "CertificateExists")
    at = f"/certificates(thumbprintAlgorithm=sha1,thumbprint={thumbprint})"
    found = raw.send("GET", at).json()
    assert (found["state"], found["publicData"], found["thumbprint"]) == ("active", data, thumbprint.lower())
    assert [one["url"] for one in raw.send("GET", "/certificates").json()["value"]] == [found["url"]]
    raw.send("POST", "/pools", body=pool).expect(201)
    (named,) = raw.send("GET", f"/pools/{pool['id']}").json()["certificateReferences"]
    assert (named["thumbprint"], named["visibility"]) == (thumbprint.lower(), ["task"])

    raw.send("DELETE", at).expect(202)
    failed = raw.send("GET", at).json()
    assert (failed["state"], failed["deleteCertificateError"]["code"]) == (
        "deletefailed",
        "PoolsReferencingCertificate",
    )
    raw.send("POST", f"{at}/canceldelete").expect(204)
    raw.send("POST", f"{at}/canceldelete").expect(409, "CertificateStateActive")
    raw.send("PATCH", f"/pools/{pool['id']}", body={"certificateReferences": []}).expect(200)
    raw.send("DELETE", at).expect(202)
    raw.send("GET", at).expect(404, "CertificateNotFound")
    raw.send("DELETE", f"/pools/{pool['id']}").expect(202)
