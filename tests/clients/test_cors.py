"""Cross-origin requests (CORS): a browser may use the interfaces only from the origins that the operator lists."""

from __future__ import annotations

import http.client
from urllib.parse import urlsplit

import pytest
from lote_cluster import binary
from typed import typed

pytestmark = pytest.mark.once

OURS = "https://dashboard.example"


def preflight(url: str, origin: str) -> http.client.HTTPResponse:
    """What a browser asks before a page's request with headers of its own."""
    place = urlsplit(url)
    connection = http.client.HTTPConnection(place.netloc, timeout=20)
    headers = {"Origin": origin, "Access-Control-Request-Method": "PUT"}
    connection.request("OPTIONS", f"{place.path}/x", headers={**headers, "Access-Control-Request-Headers": "x-ms-date"})
    return connection.getresponse()


def test_only_named_origins_may(own_cluster, monkeypatch):
    monkeypatch.setenv("LOTE_ALLOW_ORIGIN", OURS)
    cluster = own_cluster("origins", workers=1)
    endpoints = cluster.start()
    for url in (endpoints.batch_url, endpoints.blob_url):
        allowed = preflight(url, OURS)
        assert (allowed.status, allowed.headers["access-control-allow-origin"]) == (200, OURS)
        assert "x-ms-date" in allowed.headers["access-control-allow-headers"].lower()
        assert preflight(url, "https://other.example").headers["access-control-allow-origin"] is None


def test_what_is_no_origin_is_refused(tmp_path):
    assert binary()
    code, _, complaint = typed(tmp_path / "none", tmp_path)("up", "--allow-origin", "dashboard.example/page")
    assert code == 1 and "must be like https://dashboard.example" in complaint
