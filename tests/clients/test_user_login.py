"""Users log in under their own names: through a machine that an operator trusts, or with `lote login`."""

from __future__ import annotations

import json
import os
import subprocess

import pytest
from harness.promises import RIGHTS_ARE_KEPT, promise
from lote_cluster import wait_for
from machine import machine
from typed import typed

__all__ = ["machine"]
pytestmark = [pytest.mark.once, pytest.mark.skipif(os.getuid() != 0, reason="other users are root's to become")]


def whoami(ran: subprocess.CompletedProcess) -> tuple[str, str]:
    assert ran.returncode == 0, ran.stderr
    told = json.loads(ran.stdout)
    return told["person"], told["by"]


def test_an_operator_lets_the_users_of_a_machine_in(machine, members):
    members.found("--advertise=localhost", batch="0.0.0.0:0", blob="0.0.0.0:0")
    members.worker("w1", "--join", members.token())
    asks = ["whoami", "--output", "json"]
    refused = machine.run("ann", *asks)
    with promise(RIGHTS_ARE_KEPT):
        assert refused.returncode == 1 and "`lote host trust w1`" in refused.stderr, refused.stderr
    assert members.members()["w1"]["isTrusted"] is False

    members.ok("host", "trust", "w1", "--data-dir", str(members.data("c1")))
    assert whoami(machine.run("ann", *asks)) == ("ann", "machine")
    (kept,) = (machine.folder / "ann/.config/lote").iterdir()
    assert kept.stat().st_mode & 0o777 == 0o600
    assert machine.run("ann", "job", "list").returncode == 0
    # A key is for operators, and so is what they do.
    refused = machine.run("ann", "host", "distrust", "w1")
    with promise(RIGHTS_ARE_KEPT):
        assert refused.returncode == 1 and "InsufficientAccountPermissions" in refused.stderr

    # To another machine, where Bob's folder is hers: one line is enough.
    printed = machine.run("ann", "login", "--token", "--expires", "2h")
    taken = machine.run("bob", "login", input=printed.stdout)
    assert taken.returncode == 0 and "you are signed in as ann" in taken.stdout, taken.stderr
    login = machine.folder / "bob/.config/lote/login.json"
    assert login.stat().st_mode & 0o777 == 0o600
    assert whoami(machine.run("bob", *asks)) == ("ann", "login"), "a login comes before the machine"
    assert "is incomplete" in machine.run("bob", "login", input=printed.stdout[:-9]).stderr
    assert whoami(machine.run("bob", *asks)) == ("ann", "login")

    members.ok("host", "distrust", "w1", "--data-dir", str(members.data("c1")))
    refused = machine.run("ann", *asks)
    with promise(RIGHTS_ARE_KEPT):
        assert refused.returncode == 1 and "`lote host trust w1`" in refused.stderr, refused.stderr
    refused = machine.run("bob", *asks)
    with promise(RIGHTS_ARE_KEPT):
        assert refused.returncode == 1 and "does not accept the login of ann" in refused.stderr, refused.stderr
    assert machine.run("bob", "logout").returncode == 0 and not login.exists()


def test_the_users_of_its_machine_use_a_lote_up(machine, own_cluster, monkeypatch):
    monkeypatch.setenv("LOTE_TASK_USERS", "own")
    cluster = own_cluster("users", workers=1)
    cluster.home.chmod(0o755)
    cluster.start()
    asks = ["whoami", "--output", "json"]
    assert whoami(machine.run("ann", *asks)) == ("ann", "machine")
    # Another's folder may name another cluster; root's that is closed is for those who run it.
    (machine.folder / ".lote").mkdir()
    (machine.folder / ".lote/lote.env").write_text("")
    (machine.folder / ".lote/lote.env").chmod(0o600)
    assert whoami(machine.run("ann", *asks)) == ("ann", "machine")

    # What she takes elsewhere ends when she says so, or an operator.
    token = lambda: json.loads(cluster.lote("account", "token", "list", "--output", "json"))["tokens"][0]
    for end in (
        lambda: machine.run("ann", "logout", "--everywhere"),
        lambda: cluster.lote("account", "token", "revoke", token()["name"]),
    ):
        printed = machine.run("ann", "login", "--token").stdout
        assert (token()["rights"], token()["person"]) == ("person", "ann")
        taken = machine.run("bob", "login", input=printed)
        assert taken.returncode == 0, taken.stderr
        end()
        with promise(RIGHTS_ARE_KEPT):
            assert "has ended" in machine.run("bob", *asks).stderr
        machine.run("bob", "logout")
    # Her token is renewed by itself when its key is gone, and so is one that is about to end.
    (kept,) = (machine.folder / "ann/.config/lote").iterdir()
    (old,) = json.loads(cluster.lote("account", "key", "list", "--output", "json"))["keys"]
    made = json.loads(cluster.lote("account", "key", "add", "--output", "json"))
    wait_for("the new key", lambda: made["key"] in (cluster.data_dir / "lote.env").read_text())
    cluster.lote("account", "key", "remove", old["id"])
    before = json.loads(kept.read_text())
    assert whoami(machine.run("ann", *asks)) == ("ann", "machine")
    renewed = json.loads(kept.read_text())
    assert renewed["token"] != before["token"]
    kept.write_text(json.dumps({**renewed, "token": "lote3.ended", "expires": renewed["expires"] - 8 * 3_600_000}))
    assert whoami(machine.run("ann", *asks)) == ("ann", "machine")
    assert json.loads(kept.read_text())["token"].count(".") == 6

    # Another account lists its users.
    team = str(machine.folder / "team")
    cluster.lote("account", "add", "team", "--to", team)
    inside = {"env": {"LOTE_ACCOUNT": "team"}}
    refused = machine.run("ann", *asks, **inside)
    with promise(RIGHTS_ARE_KEPT):
        assert refused.returncode == 1 and "`lote account allow team ann`" in refused.stderr, refused.stderr
    cluster.lote("account", "allow", "team", "ann")
    assert json.loads(machine.run("ann", *asks, **inside).stdout)["account"] == "team"
    assert json.loads(machine.run("ann", *asks).stdout)["account"] == "lote"
    cluster.lote("account", "disallow", "team", "ann")
    with promise(RIGHTS_ARE_KEPT):
        assert "`lote account allow team ann`" in machine.run("ann", *asks, **inside).stderr

    # An operator makes one for somebody without such a machine.
    operator = [str(machine.lote), "login", "--token", "--person", "bob", "--data-dir", str(cluster.data_dir)]
    printed = subprocess.run(operator, capture_output=True, text=True, check=True).stdout
    assert machine.run("ann", "login", input=printed).returncode == 0
    assert whoami(machine.run("ann", *asks)) == ("bob", "login")


def test_the_key_of_an_added_account_gets_no_token_for_the_job_of_a_person(machine, own_cluster, monkeypatch):
    monkeypatch.setenv("LOTE_TASK_USERS", "own")
    cluster = own_cluster("job-token", workers=1)
    cluster.home.chmod(0o755)
    cluster.start()
    cluster.lote("account", "add", "team", "--to", str(cluster.home / "team"))
    cluster.lote("account", "allow", "team", "ann")
    team = typed(cluster.home / "team", cluster.home)
    assert team("pool", "create", "p", "--nodes", "1")[0] == 0
    assert team("job", "submit", "--id", "own", "--", "true")[0] == 0
    submitted = machine.run("ann", "job", "submit", "--id", "anns", "--", "true", env={"LOTE_ACCOUNT": "team"})
    assert submitted.returncode == 0, submitted.stderr
    assert team("account", "token", "issue", "one", "--job", "own")[0] == 0
    code, _, complaint = team("account", "token", "issue", "two", "--job", "anns")
    with promise(RIGHTS_ARE_KEPT):
        assert code == 1 and "belongs to `ann`" in complaint, complaint
