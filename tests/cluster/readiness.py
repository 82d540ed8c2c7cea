"""The pages of a coordinator that need no key."""

from __future__ import annotations

import urllib.error
import urllib.request


def page(coordinator, path: str) -> tuple[int, str]:
    """Status and text of a page that needs no key, asked on the coordinator's host."""
    url = f"{coordinator.endpoints().batch_url}{path}"
    with coordinator.host.entered():
        try:
            with urllib.request.urlopen(url, timeout=15) as answer:
                return answer.status, answer.read().decode()
        except urllib.error.HTTPError as error:
            return error.code, error.read().decode()


def is_ready(coordinator) -> bool:
    return page(coordinator, "/readyz")[0] == 200
