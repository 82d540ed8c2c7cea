"""A lab's worst day, on machines with a real systemd. The commands are those of the manual."""

from __future__ import annotations

import fcntl
import json
import re

import pytest
from harness.installation import join_line
from harness.promises import NOTHING_RUNS_TWICE, promise
from lote_cluster import wait_for
from manual import lines_of
from systemd_lab import Machine, systemd_lab  # noqa: F401

pytestmark = [pytest.mark.once, pytest.mark.timeout(1500)]

INSTALL = "lote service install"
UNINSTALL = "lote service uninstall"
BACKUP = "systemctl start lote-backup.service"
RESTORE, _, REMOVE_NODE1, RELEASE = lines_of("docs/guides/cluster.md", "lote service restore")
#: The status needs up to a minute to notice an old coordinator or a lost worker.
NOTICE_TIMEOUT_S = 180


def problems(machine: Machine) -> list[str]:
    return json.loads(machine.root("lote status --output json"))["health"]["problems"]


def wait_until_healthy(machine: Machine) -> None:
    wait_for("a healthy cluster", lambda: "DEGRADED" not in machine.root("lote status"), NOTICE_TIMEOUT_S, 1)


def members(machine: Machine) -> list[str]:
    listed = json.loads(machine.root("lote host list --output json"))["members"]
    return sorted(f"{member['role']}/{member['name']}" for member in listed)


@pytest.fixture
def home_gate(systemd_lab):  # noqa: F811
    """A lock in the shared home folder. The jobs of `submit` run while the test holds it."""
    with (systemd_lab.homes / "anna/gate").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield lock


def submit(machine: Machine, job: str, options: str = "") -> None:
    """Submits a job that notes the process of each of its runs, and waits for `home_gate`."""
    script = f"echo $(hostname) $$ >>{job}.runs; flock -s gate true"
    machine.anna(f"touch {job}.runs; lote submit --id {job} --here {options} --shell '{script}'")


def runs(machine: Machine, job: str) -> list[list[str]]:
    return [line.split() for line in (machine.lab.homes / f"anna/{job}.runs").read_text().splitlines()]


def copy_backups(source: Machine, destination: Machine) -> None:
    source.root("cp -a /var/backups/lote /home/backups")
    destination.root("mv /home/backups /var/backups/lote")


def test_the_first_machine_is_lost_restored_on_a_worker_and_repaired(systemd_lab, home_gate):  # noqa: F811
    node1, node2, node3 = (systemd_lab.add_machine(f"node{number}", number) for number in (1, 2, 3))
    node2.root(join_line(node1.root(INSTALL)))
    node3.root(join_line(node1.root("lote service invite --trust")))

    submit(node1, "running", "--host node3")
    submit(node1, "once", "--host node2 --no-requeue")
    submit(node1, "waiting", "--after running")
    wait_for("both starts", lambda: runs(node1, "running") and runs(node1, "once"), 60)
    node1.root(f"echo kept >data; lote storage cp data lote:files/data; {BACKUP}")
    copy_backups(node1, node2)

    assert f"running coordinator: node1 at {node1.address}" in node2.root(RESTORE, 1)
    assert node2.root("ls /var/lib/lote") == "worker"

    node1.cut_power()
    restored = node2.root(RESTORE)
    print(restored)
    assert "lote-000002-" in restored and "(waiting) of anna" in restored
    node3.root(join_line(restored))
    assert "only ordinary users" in node3.root("sbatch --wrap true", 1)
    for machine, job in ((node3, "running"), (node2, "once")):
        ((_, process),) = runs(machine, job)
        machine.root(f"test ! -e /proc/{process}")
    node2.root(REMOVE_NODE1)
    assert [len(runs(node2, job)) for job in ("running", "once", "waiting")] == [1, 1, 0]
    node2.root(RELEASE)

    wait_until_healthy(node2)
    assert members(node2) == ["coordinator/node2", "worker/node2", "worker/node3"]
    assert node2.root("lote storage cp lote:files/data ./data; cat data").endswith("kept")
    assert len(node2.root("ls /var/backups/lote").split()) == 2, "the restore makes no backup"
    wait_for("the job's second start", lambda: len(runs(node3, "running")) == 2, 60)

    node1.boot()
    (problem,) = wait_for("the report", lambda: problems(node2), NOTICE_TIMEOUT_S, 1)
    assert f"replaced coordinator node1 at {node1.address}" in problem and UNINSTALL in problem

    # The workers restart within reach of both coordinators.
    for machine in (node2, node3):
        machine.root("systemctl restart lote-worker")
    fcntl.flock(home_gate, fcntl.LOCK_UN)
    node3.anna("lote job wait waiting")
    node2.anna("lote job wait once", 1)
    with promise(NOTHING_RUNS_TWICE):
        assert [len(runs(node2, job)) for job in ("running", "once", "waiting")] == [2, 1, 1]

    line = join_line(node2.root("lote service invite"))
    assert "running on this machine is no longer a member" in node1.root(line, 1)
    node1.root(UNINSTALL)
    wait_for("the end of the report", lambda: problem not in problems(node2), NOTICE_TIMEOUT_S, 1)

    node1.root(f"echo {line.split()[-1]} | sudo /opt/download/{INSTALL} --join -")
    assert "lote1." not in node1.root("journalctl")
    node1.root(INSTALL)
    node1.power_off()
    node1.boot()
    node1.root("systemctl is-active lote-coordinator.service lote-backup.timer", 3)
    assert "has been replaced or removed from" in node1.root("lote status", 1)
    assert node2.anna("lote run --host node1 hostname").endswith("node1")
    wait_until_healthy(node2)


def test_a_lab_of_three_coordinators_is_restored_on_a_new_first_machine(systemd_lab):  # noqa: F811
    machines = [systemd_lab.add_machine(f"node{number}", number) for number in (1, 2, 3)]
    node1, node2, node3 = machines
    line = join_line(node1.root(INSTALL))
    for machine in (node2, node3):
        machine.root(line)
        machine.root(f"{INSTALL} --join {node1.root('lote token create --role coordinator')}")
    node1.root("lote status --wait")
    node2.root(BACKUP)

    # The new machine has the name and the address of the lost one.
    node1.discard()
    new = systemd_lab.add_machine("node1", 1)
    copy_backups(node2, new)
    assert len(re.findall(r"node[23] at ", new.root(RESTORE, 1))) == 2
    for machine in (node2, node3):
        machine.root(UNINSTALL)

    # A wrong setting of the worker interrupts the restore after the backup is copied.
    assert "--label" in new.root(f"echo 'LOTE_LABEL=\"a b\"' >/etc/default/lote-worker; {RESTORE}", 1)
    assert "was interrupted" in new.root(INSTALL, 1)
    line = join_line(new.root(f"sed -i /LABEL/d /etc/default/lote-worker; {RESTORE}"))
    assert new.anna("lote run --host node1 id -un").endswith("anna")

    for machine in (node2, node3):
        machine.root(line)
        machine.root("systemctl is-active lote-coordinator", 3)
    wait_until_healthy(new)
    assert members(new) == ["coordinator/node1", "worker/node1", "worker/node2", "worker/node3"]

    token = new.root("lote token create --role coordinator --uses 2")
    for machine in (node2, node3):
        assert "move /var/lib/lote/coordinator elsewhere" in machine.root(f"{INSTALL} --join {token}", 1)
        machine.root(f"mv /var/lib/lote/coordinator /var/lib/old-coordinator; {INSTALL} --join {token}")
    new.root("lote status --wait")

    node3.cut_power()
    node4 = systemd_lab.add_machine("node4", 4)
    node4.root(f"{INSTALL} --join {new.root('lote token create --role coordinator')}")
    new.root("lote host remove coordinator/node3; lote host remove --force worker/node3; lote status --wait")
    assert not [member for member in members(new) if member.endswith("node3")]
    assert "signing in also requires a worker" in node4.anna("sbatch --wrap true", 1)


def test_the_last_of_three_coordinators_carries_on(systemd_lab, home_gate):  # noqa: F811
    node1, node2, node3 = (systemd_lab.add_machine(f"node{number}", number) for number in (1, 2, 3))
    node1.root(INSTALL)
    for machine in (node2, node3):
        machine.root(join_line(node1.root("lote service invite --trust")))
        machine.root(f"{INSTALL} --join {node1.root('lote token create --role coordinator')}")
    node1.root("lote status --wait")

    files = [f"file{number:02}" for number in range(12)]
    node1.root(f"mkdir /home/files; for name in {' '.join(files)}; do echo $name >/home/files/$name; done")
    node1.root("lote storage cp /home/files lote:box")
    submit(node3, "long", "--host node3")
    wait_for("the job's start", lambda: runs(node3, "long"), 60)

    node1.cut_power()
    node2.cut_power()
    stop, recover, start, await_start, verify = lines_of("docs/guides/cluster.md", "lote recover")
    recovered = node3.root(f"{stop}; {recover}")
    verified = node3.root(f"{start}; {await_start}; {verify}", code=None)
    print(recovered, verified, sep="\n")

    # Which files had both of their copies on the lost machines is chance.
    for name in files:
        assert (f"box/{name}" in recovered) == (f"box/{name}" in verified)
        if f"box/{name}" not in recovered:
            assert node3.root(f"lote storage cp lote:box/{name} ./copy; cat copy").endswith(name)

    fcntl.flock(home_gate, fcntl.LOCK_UN)
    node3.anna("lote job wait long")
    with promise(NOTHING_RUNS_TWICE):
        assert len(runs(node3, "long")) == 1

    node3.root("lote host remove --force node1; lote host remove --force node2; lote storage cp /home/files lote:box")
    wait_until_healthy(node3)
    node3.root(BACKUP)
    assert members(node3) == ["coordinator/node3", "worker/node3"]


def test_a_personal_queue_returns_after_a_crash_and_not_after_lote_down(systemd_lab, home_gate):  # noqa: F811
    desk = systemd_lab.add_machine("desk", 1)
    systemctl = "XDG_RUNTIME_DIR=/run/user/$(id -u) systemctl --user"

    def unit(name: str) -> str:
        return desk.anna(f"{systemctl} show --value --property={name} lote-queue-desk.service")

    desk.root("loginctl enable-linger anna")
    desk.anna(INSTALL)
    submit(desk, "long")
    wait_for("the job's start", lambda: runs(desk, "long"), 60)

    crashed = unit("MainPID")
    desk.root(f"kill -KILL {crashed}")
    wait_for("the restart", lambda: unit("MainPID") not in ("0", crashed), 60)
    fcntl.flock(home_gate, fcntl.LOCK_UN)
    desk.anna("lote job wait long")
    fcntl.flock(home_gate, fcntl.LOCK_EX)
    with promise(NOTHING_RUNS_TWICE):
        assert len(runs(desk, "long")) == 1

    desk.anna("lote down")
    wait_for("the unit's end", lambda: unit("SubState") == "dead", 60)
    assert (unit("Result"), unit("MainPID")) == ("success", "0")

    desk.anna(INSTALL)
    submit(desk, "stopped")
    wait_for("the job's start", lambda: runs(desk, "stopped"), 60)
    desk.anna(f"{systemctl} stop lote-queue-desk.service")
    desk.root(f"test ! -e /proc/{runs(desk, 'stopped')[0][1]}")

    desk.power_off()
    desk.boot()
    wait_for("the job's second start", lambda: len(runs(desk, "stopped")) == 2, 120)
