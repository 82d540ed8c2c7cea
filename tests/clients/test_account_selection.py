"""`--account` and its header: an operator acts in any account, and no one else does."""

from __future__ import annotations

import json
import os
import re
from email.utils import formatdate
from itertools import product
from types import SimpleNamespace

import pytest
from harness.promises import NOTHING_IS_LOST, RIGHTS_ARE_KEPT, promise
from harness.signed_in import Person, visit
from harness.unix_users import new_user_id
from lote_cluster import Cluster, Endpoints, wait_for
from manual import PROJECT
from raw import API_VERSION, RawBatch, authorization
from typed import typed

pytestmark = pytest.mark.once

HEADER = "ocp-lote-account"
#: These paths take other credentials than a key or a token, and never read the header.
OTHER_CREDENTIALS = ("/lote/ui", "/lote/identity")


@pytest.fixture
def cluster(own_cluster):
    """The accounts `lote` and `vfx` each have a pool `p`, and a job `same` that has printed the account's name."""
    cluster = own_cluster("selection", workers=1, is_shared=True)
    cluster.start()
    cluster.lote("account", "add", "vfx", "--to", str(cluster.home / "vfx"))

    for name, lote in commands_of(cluster).items():
        (cluster.home / "name").write_text(name)
        assert lote("pool", "create", "p", "--nodes", "1", "--wait")[0] == 0
        assert lote("submit", "--id", "same", "--file", "name", "--wait", "--", "cat", "name")[0] == 0
    return cluster


def commands_of(cluster: Cluster) -> dict:
    return {"lote": typed(cluster.data_dir, cluster.home), "vfx": typed(cluster.home / "vfx", cluster.home)}


def all_routes() -> list[tuple[str, str]]:
    """Azure's operations, and every method of each path of Lote's own that the source names."""
    operations = (PROJECT / "coordinator/src/api/batch/operations.txt").read_text()
    files = [file for folder in ("coordinator", "shared/api") for file in (PROJECT / folder).rglob("*.rs")]
    paths = {path for file in files for path in re.findall(r'"(/lote/[\w/{}-]+)', file.read_text())}
    account = "/subscriptions/any/resourceGroups/any/providers/Microsoft.Batch/batchAccounts/vfx"
    paths |= {account + rest for rest in ("", "/listKeys", "/pools/p", "/applications/a")}

    routes = [*re.findall(r"(?m)^([A-Z]+) (\S+)", operations), *product(["GET", "POST", "PUT", "DELETE"], paths)]
    return [(verb, re.sub(r"{\w*}", "same", path)) for verb, path in routes if not path.startswith(OTHER_CREDENTIALS)]


def test_no_route_lets_anyone_else_select_an_account(cluster, tmp_path):
    team = RawBatch(Endpoints.read(cluster.home / "vfx/lote.env"))
    tokens = [Person(cluster, tmp_path, "anna", new_user_id()).token]
    for lote in commands_of(cluster).values():
        for arguments in (["all"], ["read", "--read-only"], ["job", "--job", "same"]):
            tokens.append(lote("account", "token", "issue", *arguments)[1].strip())

    routes = all_routes()
    assert len(routes) > 400
    with promise(RIGHTS_ARE_KEPT):
        for verb, path in routes:
            answers = [team.send(verb, path, headers={HEADER: name}) for name in ("lote", "vfx")]
            for token in tokens:
                headers = {HEADER: "vfx", "Authorization": f"Bearer {token}"}
                answers.append(team.send(verb, path, headers=headers, sign=False))
            for answer in answers:
                assert answer.status == 403 and (verb == "HEAD" or b"Only an operator" in answer.body), (verb, path)

        team.send("POST", "/lote/limits/cores", body={"most": 99}).expect(403)
        team.send("DELETE", "/lote/limits/cores").expect(403)

        # The signature covers the header.
        operator = RawBatch(cluster.endpoints)
        target = f"/pools?api-version={API_VERSION}"
        signed = {"ocp-date": formatdate(usegmt=True)}
        signed["Authorization"] = authorization(operator.account, operator.key, "GET", target, signed)
        operator.send_bytes("GET", target, None, signed).expect(200)
        operator.send_bytes("GET", target, None, signed | {HEADER: "vfx"}).expect(403, "AuthenticationFailed")


def test_the_operator_sees_limits_and_stops_an_account(cluster):
    operator, team = commands_of(cluster).values()

    def in_vfx(line: str, code: int = 0) -> str:
        done = operator(*line.split(), "--account", "vfx")
        assert done[0] == code, done
        return done[1] + done[2]

    def accounts_in_usage(lote, *options: str) -> set[str]:
        report = json.loads(lote("usage", "--by", "account", "--output", "json", *options)[1])
        return {line["account"] for line in report["usage"]}

    assert in_vfx("logs same --tail 1") == "vfx"
    for line in ("queue", "show same", "usage --by job"):
        assert "same" in in_vfx(line)
    assert in_vfx("node list p").split()[:9] == team("node", "list", "p")[1].split()[:9]
    assert "There is no account `vxf`" in operator("queue", "--account", "vxf")[2]
    _, printed, warning = operator("logs", "same", env={"LOTE_ACCOUNT": "vfx"})
    assert printed == "lote" and "LOTE_ACCOUNT=vfx is ignored" in warning

    assert accounts_in_usage(operator) == {"lote", "vfx"}
    assert "lote 1, vfx 1" in visit_machines(cluster.endpoints)
    with promise(RIGHTS_ARE_KEPT):
        assert accounts_in_usage(team) == accounts_in_usage(operator, "--account", "vfx") == {"vfx"}
        assert "Reserved cores" not in visit_machines(Endpoints.read(cluster.home / "vfx/lote.env"))

    in_vfx("limit set cores 0")
    for line in ("limit set gpus 1", "limit set cores 1 --each 1", "limit remove matlab"):
        assert "without --account" in in_vfx(line, code=1)
    assert json.loads(in_vfx("limit list --output json"))["limits"] == [{"name": "cores", "most": 0, "inUse": 1}]
    assert operator("limit", "list")[1] == "no limits\n"

    in_vfx("job delete same")
    assert "lote-files-" not in team("storage", "ls")[1]
    in_vfx("pool delete p")
    wait_for("the end of the team's pool", lambda: in_vfx("pool list") == "no pools\n")
    with promise(NOTHING_IS_LOST):
        assert operator("logs", "same")[1] == "lote"
    assert "the operator, in account vfx: delete pool p" in team("events", "--audit")[1]

    assert "core quota is 0" in team("pool", "create", "again", "--nodes", "1", "--wait")[2]
    assert team("submit", "--pool", "again", "--id", "waits", "true")[0] == 0
    in_vfx("limit remove cores")
    shown = team("show", "waits")[1]
    assert "lote pool resize" in shown and "raise the quota" not in shown, shown
    assert team("pool", "resize", "again", "--nodes", "1", "--wait")[0] == 0


@pytest.mark.skipif(len(os.sched_getaffinity(0)) < 2, reason="needs two cores")
def test_a_team_may_reserve_more_than_its_quota_and_the_operator_sees_it(cluster, gate):
    operator, team = commands_of(cluster).values()

    def reserved_cores() -> dict[str, int]:
        resources = json.loads(operator("account", "list", "--output", "json")[1])["resources"]
        return {name: held["reservedCores"] for name, held in resources.items()}

    assert operator("limit", "set", "cores", "1", "--account", "vfx")[0] == 0
    assert team("submit", "--pool", "p", "--cores", "2", "--", *gate.words)[0] == 0
    wait_for("the team's reservation", lambda: reserved_cores() == {"lote": 0, "vfx": 2})

    gate.open()
    wait_for("the end of the reservation", lambda: reserved_cores() == {"lote": 0, "vfx": 0})


def visit_machines(endpoints: Endpoints) -> str:
    raw = RawBatch(endpoints)
    page = visit(SimpleNamespace(raw=raw, send=lambda verb, path, body: raw.send(verb, path, body=body)))("/cluster")
    assert "Workers" in page
    return page
