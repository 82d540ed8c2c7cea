"""An account's keys: who can read them, and how they are replaced without downtime."""

from __future__ import annotations

import dataclasses
import json
import os
import stat
import subprocess

import pytest
from harness.promises import RIGHTS_ARE_KEPT, promise
from lote_cluster import Endpoints, binary, wait_for
from sdk import load as load_sdk

pytestmark = pytest.mark.once


def test_keys_change_with_no_pause(members):
    """Both keys are good while programs go over, on every coordinator; then only the new one is."""
    members.found()
    members.coordinator("c2", "--join", members.token("--role", "coordinator"))
    old = members.endpoints("c1")
    before = load_sdk(old)
    made = members.operate("account", "key", "add")
    new = dataclasses.replace(old, batch_key=made["key"], storage_key=made["key"])
    for endpoints in (old, new):
        load_sdk(endpoints).list_pools()
    told = [members.data(name) / "lote.env" for name in ("c1", "c2")]
    wait_for("the settings of both", lambda: all(Endpoints.read(path).batch_key == made["key"] for path in told))
    newest, oldest = members.operate("account", "key", "list")["keys"]
    assert newest["id"] == made["id"]
    members.operate("account", "key", "remove", oldest["id"])
    load_sdk(new).list_pools()
    with promise(RIGHTS_ARE_KEPT), before.refused(403, "AuthenticationFailed"):
        before.list_pools()
    # Whoever starts again has it, too.
    members.kill("c2")
    members.coordinator("c2")
    wait_for("the second coordinator", lambda: told[1].exists())
    load_sdk(Endpoints.read(told[1])).list_pools()


def test_copies_of_the_key_are_for_their_owner(own_cluster, tmp_path):
    """Whatever the umask is."""
    cluster = own_cluster("copies", workers=1)
    cluster.start()
    destination, restored = tmp_path / "backup", tmp_path / "restored"
    for arguments in (
        ["backup", destination, "--data-dir", cluster.data_dir],
        ["restore", destination, "--data-dir", restored],
    ):
        subprocess.run([binary(), *arguments], check=True, umask=0, timeout=60, stdout=subprocess.DEVNULL)
    with promise(RIGHTS_ARE_KEPT):
        for folder in (destination, restored, restored / "coordinator"):
            assert stat.S_IMODE(folder.stat().st_mode) == 0o700, folder
        assert stat.S_IMODE((destination / "state.snapshot").stat().st_mode) == 0o600


def test_git_takes_no_notice_of_a_data_folder(own_cluster):
    cluster = own_cluster("git", workers=1)
    cluster.start()
    git = ["git", "-C", str(cluster.home)]
    subprocess.run([*git, "init", "-q"], check=True)
    seen = subprocess.run([*git, "add", "--all", "--dry-run", "."], check=True, capture_output=True, text=True).stdout
    assert "lote.log" in seen and "data" not in seen, seen
    assert json.dumps(os.listdir(cluster.data_dir)).count("lote.env") == 1
