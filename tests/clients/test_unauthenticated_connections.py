"""Connections without a key are refused early, and neither slow nor numerous ones hold up other clients."""

from __future__ import annotations

import resource
import socket
import time
import urllib.request
from contextlib import ExitStack
from urllib.parse import urlsplit

import pytest
from harness.promises import RIGHTS_ARE_KEPT, promise

pytestmark = pytest.mark.once
# Programs are often started with this, and may have more.
OPEN_FILES = 1024


def test_who_has_no_key_is_refused_before_anything_is_read(cluster):
    address = urlsplit(cluster.endpoints.batch_url)
    for path in ("/lote/tokens", "/lote/submissions", "/jobs"):
        begun = time.monotonic()
        with socket.create_connection((address.hostname, address.port), timeout=10) as stranger:
            head = f"POST {path}?api-version=2024-07-01.20.0 HTTP/1.1\r\nhost: {address.netloc}\r\n"
            stranger.sendall(f"{head}content-type: application/json\r\ncontent-length: 2000000\r\n\r\n{{".encode())
            answer = stranger.recv(4096).decode()
            with promise(RIGHTS_ARE_KEPT):
                assert answer.split()[1] in ("401", "403"), f"{path}: {answer}"
            while stranger.recv(65536):
                pass  # and that ends the connection
        assert time.monotonic() - begun < 8, path


def test_a_thousand_idle_connections_stop_nobody(own_cluster):
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if hard < 4 * OPEN_FILES:
        pytest.skip(f"this machine gives a process {hard} files at most")
    cluster = own_cluster("idle", workers=1)
    # What it is started with it inherits from here.
    resource.setrlimit(resource.RLIMIT_NOFILE, (OPEN_FILES, hard))
    try:
        cluster.start()
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, 4 * OPEN_FILES), hard))
    address = urlsplit(cluster.endpoints.batch_url)
    try:
        with ExitStack() as open_connections:
            for _ in range(OPEN_FILES + 200):
                idle = socket.create_connection((address.hostname, address.port), timeout=10)
                open_connections.enter_context(idle).sendall(b"GET /pools HTTP/1.1\r\n")
            with urllib.request.urlopen(f"{cluster.endpoints.batch_url}/healthz", timeout=10) as answer:
                assert answer.status == 200
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
