"""`lote up --allow-join` prints a line that makes a second machine a worker. The machines share the home folder."""

from __future__ import annotations

from datetime import datetime

import pytest
from harness.promises import RIGHTS_ARE_KEPT, promise
from lote_cluster import wait_for
from machine_pair import Pair, line_of

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(240)]

ASKS_BATCH = "import os, urllib.request as r; print(r.urlopen(os.environ['AZ_BATCH_ACCOUNT_URL'] + '/healthz').url)"


@pytest.mark.parametrize("user", ["anna", None], ids=["user", "root"])
def test_a_second_machine_in_two_commands(network, folder, user):
    pair = Pair(network, folder, user)
    up = pair.up()
    assert "lote is up. Run a command with:  lote run -- hostname\n" in up.log.read_text()
    pair.type("lote job submit --id old --wait -- id -u")
    pair.type("lote job submit --id waits --hold -- id -u")
    settings = pair.type("cat .lote/lote.env")
    assert pair.listening() == {"127.0.0.1"}
    up.stop()

    up = pair.up("--allow-join")
    assert pair.type("cat .lote/lote.env") == settings
    pair.type("lote job release waits; lote job wait waits")
    assert pair.type("lote job cat waits") == str(pair.id)
    ids = {pair.type("lote run --here -- id -u")}
    line = line_of(up)
    worker = pair.join(line)
    assert pair.on_second("hostname") == "second"
    assert [(pool["id"], pool["currentDedicatedNodes"]) for pool in pair.listed("pool")] == [("machine", 2)]
    assert pair.on_second(f'python3 -c "{ASKS_BATCH}"') == f"https://{pair.first.host.address}:11012/healthz"
    ids.add(pair.on_second("id -u"))
    assert ("new tasks do not run as root" in up.log.read_text()) == (user is None)
    with promise(RIGHTS_ARE_KEPT):
        assert ids == {str(pair.id)} if user else "0" not in ids
        trusted = {host["name"] for host in pair.listed("host") if host["isTrusted"]}
        assert trusted == {"worker-0", "worker-1"}
        pair.start(pair.second, f"{line} --data-dir another", "TokenUsedUp")
        (token,) = pair.listed("token")
        lifetime = datetime.fromisoformat(token["expires"]) - datetime.fromisoformat(token["made"])
        assert round(lifetime.total_seconds() / 60) == 60

    for again in (line, "lote worker"):
        worker.stop()
        worker = pair.join(again)
        assert pair.on_second("hostname") == "second"

    up.stop()
    up = pair.up()
    with promise(RIGHTS_ARE_KEPT):
        assert pair.listening() == {"127.0.0.1"}
    assert "second cannot connect without --allow-join" in up.log.read_text()
    assert pair.type("lote run -- hostname") == "first"
    up.kill()
    pair.up("--allow-join")
    assert pair.on_second("hostname") == "second"
    assert pair.type("lote job cat old") == str(pair.id)


def test_a_new_cluster_takes_a_machine_and_keeps_it_after_init(network, folder):
    pair = Pair(network, folder, "anna")
    up = pair.up("--allow-join --tls")
    pair.type("lote job submit --id near --wait -- hostname")
    pair.join(line_of(up))
    assert pair.on_second("pwd") == str(pair.home)
    pair.type("lote job submit --id far --label far --wait -- hostname")
    up.stop()
    pair.type("lote init")
    pair.start(pair.first, "lote coordinator", "worker worker-1")
    assert pair.on_second("hostname") == "second"
    assert pair.type("lote job cat near; lote job cat far").split() == ["first", "second"]


def test_a_running_task_and_a_free_port_survive_restarts(network, folder, gate):
    pair = Pair(network, folder, "anna")
    up = pair.up()
    pair.type(f"lote job submit --id runs -- sh -c 'echo once >>starts; {gate.wait}'")
    wait_for("the task", (pair.home / "starts").exists, 60)
    up.kill()
    options = "--allow-join --p2p-port 0 --join-port 0 --advertise first"
    up = pair.up(options)
    pair.join(line_of(up))
    gate.open()
    pair.type("lote job wait runs")
    assert pair.type("cat starts") == "once"
    assert pair.on_second("hostname") == "second"
    up.stop()
    pair.up(options)
    assert pair.on_second(f'python3 -c "{ASKS_BATCH}"').startswith("https://first:")


def test_a_machine_joins_a_restored_cluster_with_the_new_line(network, folder):
    pair = Pair(network, folder, "anna")
    up = pair.up("--allow-join")
    worker = pair.join(line_of(up))
    assert pair.on_second("hostname") == "second"
    assert "only workers can join" in pair.type("! lote token create --role coordinator 2>&1")
    assert "--lease-seconds" in pair.type("! lote host lease 9s 2>&1")
    pair.type("lote backup saved")
    worker.stop()
    up.stop()
    pair.type("mv .lote lost; lote restore saved --data-dir .lote")
    pair.join(line_of(pair.up("--allow-join")))
    assert pair.on_second("hostname") == "second"


def test_waiting_tasks_of_root_stay_on_the_first_machine(network, folder):
    pair = Pair(network, folder, None)
    up = pair.up()
    pair.type("lote job submit --id old --hold -- sh -c 'hostname >>ran' ::: $(seq $((4 * $(nproc))))")
    up.stop()
    pair.join(line_of(pair.up("--allow-join")))
    assert pair.on_second("hostname") == "second"
    pair.type("lote job release old; lote job wait old")
    assert pair.type("sort -u ran") == "first"


def test_tasks_run_as_root_only_on_request(network, folder):
    pair = Pair(network, folder, None)
    pair.home.chmod(0o700)
    with promise(RIGHTS_ARE_KEPT):
        refused = pair.start(pair.first, "lote up --allow-join", "add --task-users worker")
        assert wait_for("its end", refused.exit_code) != 0
    up = pair.up("--allow-join --task-users worker")
    assert "tasks on this machine run as root" in up.log.read_text()
    assert pair.type("lote run -- id -u") == "0"
    with promise(RIGHTS_ARE_KEPT):
        assert pair.first.shell("cd /; lote run -- id -u", "anna", {"PATH": pair.path}).returncode != 0
