"""Stored jobs on a pool whose start task installs its application."""

from __future__ import annotations

import re

import pytest
import stored_job_user

pytestmark = pytest.mark.once

lab = stored_job_user.lab
user = stored_job_user.user


def test_results_of_an_old_installation_are_made_again_after_the_reboot(lab, user, tmp_path):
    tool = tmp_path / "tool"
    tool.mkdir()

    def publish(version: str) -> None:
        (tool / "version").write_text(version)
        lab.lote("app", "package", "add", "tool", version, str(tool), "--default")

    def resume() -> str:
        return user(
            "submit --pool installing --id work@@ --resume --wait --input lote:texts@@/a "
            "--store out --store-in lote:work@@ --shell 'cat $AZ_BATCH_NODE_SHARED_DIR/version > out'"
        )

    publish("1")
    install = "cat $AZ_BATCH_APP_PACKAGE_tool/version > $AZ_BATCH_NODE_SHARED_DIR/version"
    lab.lote("pool", "delete", "p")
    lab.lote("pool", "create", "installing", "--nodes", "1", "--app", "tool", "--start", install, "--wait")
    user.upload("texts@@", {"a": "a"})
    assert "reboot" not in resume()

    publish("2")
    assert "may have used an old version" in resume()
    said = resume()
    assert "0 to run" in said and "may have used an old version" in said
    assert user.files("work@@") == {"out": "1"}
    assert user.show("lote:work@@/out")["state"] == "outdated"

    reboot = re.search("`lote (node reboot .*?)`", said)[1]
    lab.lote(*reboot.split())
    said = resume()
    assert "application changed: 1" in said and "reboot" not in said
    assert user.files("work@@") == {"out": "2"}
    assert "0 to run" in resume()

    # The node still has the files of the deleted version, and what its start task made of them.
    lab.lote("app", "package", "add", "tool", "other", str(tool), "--default")
    lab.lote("app", "package", "delete", "tool", "2")
    (tool / "version").write_text("corrected")
    lab.lote("app", "package", "add", "tool", "2", str(tool), "--default")
    user("storage rm lote:work@@/out")
    assert "need `lote node reimage`" in resume()
    assert user.show("lote:work@@/out")["state"] == "outdated"
    assert user.files("work@@") == {"out": "2"}

    lab.lote(*reboot.replace("reboot", "reimage").split())
    assert "warning" not in resume()
    assert user.files("work@@") == {"out": "corrected"}
