"""Two teams share a cluster through their accounts, with the real SDK under `lote azure` on another machine."""

from __future__ import annotations

import json
import re
import select
import socket
import time
from collections import Counter

import pytest
from harness.promises import RIGHTS_ARE_KEPT, promise
from lote_cluster import wait_for
from rig import cli, figures
from rig.network import Host
from rig.process import Process
from teams_lab import QUOTAS, TeamsLab, poll_times
from transcript import follow, with_terminal

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(400)]


@pytest.fixture
def empty_lab(network, folder):
    lab = TeamsLab(network, folder)
    lab.start()
    return lab


@pytest.fixture
def lab(empty_lab):
    follow("docs/guides/lab.md", empty_lab.operate, since="## Teams", until="### Try it as a team")
    return empty_lab


def stand_in(host: Host, port: int) -> socket.socket:
    """A server that never accepts, so that each connection stays in its backlog."""
    with host.entered():
        return socket.create_server((host.address, port))


def was_contacted(*servers: socket.socket) -> bool:
    return bool(select.select(servers, [], [], 0)[0])


def expect_success(program: Process) -> None:
    wait_for("the end of the program", lambda: not program.is_running(), 120)
    assert program.exit_code() == 0, program.log_tail()


def have_their_quotas(lab: TeamsLab) -> bool:
    reserved = Counter()
    for host in lab.ask("status")["hosts"]:
        reserved.update({room["account"]: room["cores"] for room in host.get("accounts", [])})
    with promise(RIGHTS_ARE_KEPT):
        assert reserved <= Counter(QUOTAS)

    pools = [pool for team in QUOTAS for pool in lab.ask(f"pool list --account {team}")["pools"]]
    errors = [error["code"] for pool in pools for error in pool.get("resizeErrors", [])]
    return reserved == QUOTAS and errors == ["AccountCoreQuotaReached"] * 2


def test_the_guide(empty_lab):
    follow("docs/guides/lab.md", empty_lab.operate, in_terminal=True, since="## Teams")
    assert (empty_lab.folder / "nas/vfx/frame").stat().st_gid == empty_lab.ids["vfx"]

    # An operator sees the team, and stops it.
    assert re.search(r"(?m)^vfx +1 .* 4 +4 +4 +0 ", empty_lab.operate("lote account list"))
    assert re.search(r"(?m)^vfx +2 +1 ", empty_lab.operate("lote usage --by account"))
    for line in ("limit set cores 0", "cancel --all", "pool delete shots"):
        empty_lab.operate(f"lote {line} --account vfx")
    assert "the operator, in account vfx: delete pool shots" in empty_lab.operate("lote events --audit")


@pytest.mark.parametrize("kind", ["fixed", "formula", "auto"])
def test_each_team_gets_its_quota_through_the_loss_of_the_leader_and_a_worker(lab, gate, kind):
    for team, quota in QUOTAS.items():
        assert int(lab.render(team, "quota").stdout) == quota
        lab.render(team, "submit", "night", kind, f"{gate.wait} && touch /srv/{team}/$AZ_BATCH_TASK_ID")
    programs = [lab.start_waiting(team, "night") for team in QUOTAS]

    def wait_for_full_quotas():
        wait_for("both quotas", lambda: have_their_quotas(lab), 90, interval=0.5)
        wait_for("a task on each node", lambda: len(gate.waiting()) == sum(QUOTAS.values()), 90)

    wait_for_full_quotas()
    lab.leader().crash()
    lab.leader()
    wait_for_full_quotas()

    lab.workers["w2"].crash()
    lab.operate("lote host remove w2")
    wait_for_full_quotas()

    gate.open()
    for program in programs:
        expect_success(program)


def test_only_the_operator_reaches_into_another_account(lab):
    lab.operate("echo genome >/srv/bio/secret; lote host trust w1; lote account allow bio anna")
    for account in ("lote", *QUOTAS):
        lab.operate(f"lote pool create main --nodes 1 --wait --account {account}")
    read_share = "lote run --pool main -- cat /srv/bio/secret"
    assert lab.as_team("bio", read_share).stdout == "genome\n"

    outsiders = [
        lambda line: lab.as_team("vfx", line),
        lab.as_anna,
        lambda line: lab.as_anna(f"LOTE_ACCOUNT=bio {line}"),
    ]
    with promise(RIGHTS_ARE_KEPT):
        for run in outsiders:
            assert "/srv/bio/secret: Permission denied" in run(read_share).stderr
            for line in ("pool delete main --account bio", "limit set cores 12 --account vfx"):
                assert "Only an operator can select an account" in run(f"lote {line}").stderr
            assert not any("accounts" in host for host in json.loads(run("lote status --output json").stdout)["hosts"])

    status = lab.operate(with_terminal("lote status"))
    assert "RESERVED CORES" in status and "bio 1" in status


def test_a_program_continues_when_its_coordinator_loses_power(lab, gate):
    lab.render("vfx", "submit", "night", "fixed", gate.wait)
    program = lab.start_waiting("vfx", "night")
    wait_for("running tasks", lambda: len(gate.waiting()) == QUOTAS["vfx"], 60)

    # The cable goes first, so that the kernel cannot close the connections.
    first = lab.coordinators["c1"]
    lab.network.unplug(first.host)
    cut_at = time.monotonic()
    first.crash()

    later_polls = wait_for("further polls", lambda: [at for at in poll_times(program) if at > cut_at][1:], 90)
    figures.tell(f"a program continued {later_polls[0] - cut_at:.0f} s after its coordinator lost power")
    gate.open()
    expect_success(program)


def test_urls_of_a_removed_key_stay_in_the_cluster(lab, gate):
    with stand_in(lab.client, 443) as azure:
        lab.render("vfx", "submit", "night", "auto", gate.wait)
        wait_for("running and waiting tasks", lambda: len(gate.waiting()) == QUOTAS["vfx"], 60)

        (old,) = lab.ask("account key list --data-dir vfx")["keys"]
        new = lab.ask("account key add --data-dir vfx")
        lab.edit_settings("vfx", cli.endpoints(lab.home / "vfx").batch_key, new["key"])
        assert lab.ask("account key list --data-dir vfx")["keys"][1]["neededBy"] == ["night"]
        removed = lab.as_team("vfx", f"lote account key remove {old['id']} --yes")
        assert "these jobs are unfinished: night;" in removed.stderr

        gate.open()
        failures = lab.render("vfx", "wait", "night", code=1).stderr
        with promise(RIGHTS_ARE_KEPT):
            assert not was_contacted(azure)
            assert failures.count("'FileUploadAccessDenied'") == 4, failures
            assert failures.count("'BlobAccessDenied'") == 2, failures

        # A URL that no key of its account has signed belongs to a real storage account.
        lab.render("bio", "submit", "foreign", "auto", "true", "https://vfx.blob.core.windows.net")
        wait_for("a connection to the stand-in", lambda: was_contacted(azure), 60)


def test_urls_stay_in_the_cluster_after_a_restore_on_another_machine(lab, gate):
    lost = lab.coordinators["c1"].host
    lab.render("vfx", "submit", "night", "auto", gate.wait)
    lab.render("bio", "submit", "night", "auto", gate.wait, f"https://{lost.address}:{cli.BLOB}/bio")
    lab.operate("lote backup monday")
    lab.restore_elsewhere(lab.home / "monday")

    with stand_in(lab.client, 443) as azure, stand_in(lost, cli.BLOB) as new_owner_of_the_address:
        gate.open()
        lab.operate("lote job release --restored")
        for team in QUOTAS:
            lab.render(team, "wait", "night")
        with promise(RIGHTS_ARE_KEPT):
            assert not was_contacted(azure, new_owner_of_the_address)

    quotas = {name: held["coreQuota"] for name, held in lab.ask("account list")["resources"].items()}
    assert quotas == {"lote": None, **QUOTAS}


def test_a_users_program_starts_with_a_new_sign_in(lab):
    lab.operate("lote host trust w1")
    assert lab.as_anna("lote whoami").returncode == 0

    # Other commands keep a pass that has an hour left.
    (saved,) = (lab.home / ".config/lote").iterdir()
    ageing = json.loads(saved.read_text()) | {"expires": int(time.time() + 3600) * 1000}
    saved.write_text(json.dumps(ageing))

    shown = lab.as_anna(with_terminal("lote azure printenv IDENTITY_HEADER")).stdout
    renewed = json.loads(saved.read_text())
    assert renewed["token"] in shown
    assert renewed["expires"] / 1000 - time.time() > 7.9 * 3600
    assert "the program's sign-in expires in 7 h 59 min" in shown

    saved.write_text(json.dumps(ageing))
    lab.workers["w1"].stop()
    assert "could not renew your sign-in" in lab.as_anna("lote azure true").stderr
