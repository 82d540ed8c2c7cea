"""Tests that share a cluster change none of its settings."""

from __future__ import annotations

import json


def settings_of(cluster) -> dict:
    """What an operator can set for the whole cluster, and what would therefore reach other tests."""

    def ask(*command: str):
        return json.loads(cluster.lote(*command, "--output", "json"))

    return {
        "limits": ask("limit", "list")["limits"],
        "accounts": [account["name"] for account in ask("account", "list")["accounts"]],
        "keys": ask("account", "key", "list")["keys"],
        "retention": ask("job", "retention"),
        "copies": ask("storage", "status")["copiesWanted"],
        "upgrades held": ask("upgrade", "status")["heldSince"],
        "hosts": {member["name"]: member["state"] for member in ask("host", "list")["members"]},
    }
