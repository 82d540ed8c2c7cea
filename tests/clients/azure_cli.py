"""Keeps `az` from contacting Microsoft."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from pathlib import Path

import pytest


@pytest.fixture
def az_variables(tmp_path: Path) -> Iterator[dict[str, str]]:
    """No setting turns off the check for updates, so it gets a proxy that refuses every connection."""
    with socket.socket() as proxy:
        proxy.bind(("127.0.0.1", 0))
        yield {
            "AZURE_CONFIG_DIR": str(tmp_path / "az"),
            "AZURE_CORE_COLLECT_TELEMETRY": "false",
            "https_proxy": f"http://127.0.0.1:{proxy.getsockname()[1]}",
            "no_proxy": "localhost,127.0.0.1",
        }
