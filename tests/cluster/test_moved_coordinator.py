"""The first machine gets another address, and its cluster carries on without a command.

Discovery is at its default here, which is on. Every member runs in a network namespace that leads nowhere else.
"""

from __future__ import annotations

import json
import re
import shlex
import socket
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest
from harness.promises import NOTHING_RUNS_TWICE, promise
from lote_cluster import binary, wait_for
from multi_user_lab import Lab, Machine
from rig import cli, figures
from rig.network import Host, Network
from rig.process import Process

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(300)]

MDNS_GROUP = "224.0.0.251"
MDNS_PORT = 5353


@pytest.fixture(autouse=True)
def default_discovery(monkeypatch):
    monkeypatch.delenv("LOTE_DISCOVER")


class DhcpLab(Lab):
    """Two machines without names, whose coordinator has no `--advertise`."""

    def __init__(self, network: Network, folder: Path, name: str = "node"):
        self.HOSTS = (f"{name}1", f"{name}2")
        self.network = network
        (folder / name).mkdir()
        folder.chmod(0o755)

        super().__init__(network, folder / name)
        self.head = self.machines[0]
        self.coordinator = self.processes[0]

    def keep(self, machine: Machine, line: str) -> None:
        (machine.etc / "hosts").write_text("127.0.0.1 localhost\n")
        if line.startswith("lote coordinator"):
            line = self.coordinator_line = re.sub(r" --advertise \S+", "", line)
            add_default_route(machine.host)
        super().keep(machine, line)

    def start_coordinator(self) -> None:
        self.coordinator = self.head.start(self.coordinator_line, self.coordinator.log, self.operator)

    def wait_for_workers(self) -> None:
        def are_connected() -> bool:
            done = self.head.shell("timeout 5 lote status --output json", environment=self.operator)
            is_moved = done.returncode == 0 and self.head.host.address in self.operate("cat $LOTE_DATA_DIR/lote.env")
            return is_moved and cli.sessions(json.loads(done.stdout)) == set(self.HOSTS)

        wait_for("both workers", are_connected, 120, 0.5)

    def submit(self, lines: str, machine: int = 1) -> str:
        code, said, complaint = self.person("anna", lines, machine)
        assert code == 0, said + complaint
        return said

    def post(self, path: str, body: dict) -> None:
        """Calls the Batch API as the operator."""
        token = self.operate(f"lote account token issue {path.replace('/', '-')}").strip()
        url = f"https://{self.head.host.address}:11000/{path}?api-version=2024-07-01.20.0"
        headers = f"-H 'Authorization: Bearer {token}' -H 'Content-Type: application/json; odata=minimalmetadata'"
        self.operate(f"curl -fsS --cacert $LOTE_DATA_DIR/ca.pem {headers} {url} -d {shlex.quote(json.dumps(body))}")

    def start_long_jobs(self, gate) -> None:
        for host in self.HOSTS:
            self.submit(f"lote submit --id {host} --host {host} --here --shell 'echo {host} >>runs; {gate.wait}'")
        wait_for("both tasks", lambda: len(gate.waiting()) == 2, 60)

    def finish_long_jobs(self, gate) -> None:
        gate.open()
        for host in self.HOSTS:
            self.submit(f"lote job wait {host}")
        with promise(NOTHING_RUNS_TWICE):
            assert sorted(self.submit("cat runs").split()) == list(self.HOSTS)

    def assert_works_at_its_address(self) -> None:
        """Users of both machines can submit, and new tasks get the present addresses."""
        for index, machine in enumerate(self.machines):
            said = self.submit(f"lote run --host {machine.host.name} printenv AZ_BATCH_ACCOUNT_URL", index)
            assert said == f"https://{self.head.host.address}:11000\n"

        checks = json.loads(self.submit("lote doctor --only network --output json"))["checks"]
        assert [one["result"] for one in checks if one["check"] == "network.connections"] == ["passed"] * 2


def add_default_route(host: Host) -> None:
    """Through a router that does not exist."""
    host.ip("route", "replace", "default", "via", f"10.77.{host.network.number}.254")


def move(host: Host, address: str | None = None) -> None:
    host.network.move(host, address)
    add_default_route(host)


@contextmanager
def multicast_listener(host: Host) -> Iterator[socket.socket]:
    with host.entered(), socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as listener:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4 << 20)
        listener.bind((MDNS_GROUP, MDNS_PORT))
        membership = socket.inet_aton(MDNS_GROUP) + socket.inet_aton(host.address)
        listener.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, membership)
        yield listener


def count_packets(listener: socket.socket, seconds: float) -> Counter[str]:
    """The packets that have arrived or arrive within this time, by the sender's address."""
    senders: Counter[str] = Counter()
    deadline = time.monotonic() + seconds
    with suppress(TimeoutError):
        while True:
            listener.settimeout(max(deadline - time.monotonic(), 0.001))
            senders[listener.recvfrom(9000)[1][0]] += 1
    return senders


def test_two_clusters_swap_the_addresses_of_their_first_machines(network, folder, gate):
    """Each worker now finds the other cluster's coordinator at the address that it knows."""
    with multicast_listener(network.add("listener")) as listener:
        labs = [DhcpLab(network, folder, name) for name in ("red", "blue")]
        red, blue = labs
        red.start_long_jobs(gate)
        assert set(count_packets(listener, 0)) == {lab.head.host.address for lab in labs}, "no worker sends"

    for lab in labs:
        lab.coordinator.stop()
    old_red = red.head.host.address
    old_blue = blue.head.host.address
    move(red.head.host)
    move(blue.head.host, old_red)
    move(red.head.host, old_blue)

    begun = time.monotonic()
    for lab in labs:
        lab.start_coordinator()
    for lab in labs:
        lab.wait_for_workers()
    figures.tell(f"workers found a restarted coordinator at a new address in {time.monotonic() - begun:.0f} s")

    red.finish_long_jobs(gate)
    red.assert_works_at_its_address()
    assert blue.submit("lote run --host blue2 hostname") == "blue2\n"


def test_the_address_changes_while_the_coordinator_runs(network, folder, gate):
    lab = DhcpLab(network, folder)
    lab.start_long_jobs(gate)
    link = lab.operate("echo stored >input; lote storage cp input box/ >&2; lote storage link box/input").strip()
    assert lab.head.host.address in link

    begun = time.monotonic()
    move(lab.head.host)
    lab.wait_for_workers()
    figures.tell(f"workers found a running coordinator at a new address in {time.monotonic() - begun:.0f} s")

    lab.finish_long_jobs(gate)
    lab.assert_works_at_its_address()

    # A task that names the storage by its old address still gets its file.
    task = {"id": "1", "commandLine": "/bin/cat input", "resourceFiles": [{"httpUrl": link, "filePath": "input"}]}
    lab.post("jobs", {"id": "old-link", "poolInfo": {"poolId": "main"}})
    lab.post("jobs/old-link/tasks", task)
    assert lab.operate("lote job wait old-link >&2; lote job cat old-link") == "stored\n"


def test_a_coordinator_that_was_started_with_a_token_restarts_itself(network, folder):
    lab = DhcpLab(network, folder)
    second = lab.machines[1]
    token = lab.operate("lote token create --role coordinator").split()[-1]
    lab.keep(second, f"lote coordinator --data-dir {lab.folder}/second --join {token}")

    move(second.host)
    wait_for("its new address", lambda: second.host.address in lab.operate("lote host list --output json"), 120, 0.5)
    assert lab.processes[-1].is_running()


def test_a_worker_finds_a_lote_up_that_has_moved(network, folder):
    folder.chmod(0o755)
    first, second = (Machine(network.add(name), folder, folder, {}) for name in ("first", "second"))
    variables = {**cli.ENVIRONMENT, "LOTE_DATA_DIR": f"{folder}/up"}

    up = first.start(f"{binary()} up --allow-join", folder / "up.log", variables)
    token = wait_for("the token", lambda: re.search(r"lote1\.\S+", up.log.read_text()), 60)[0]
    second.start(f"{binary()} worker --data-dir {folder}/worker --join {token}", folder / "worker.log", variables)

    def runs_on_the_second_machine() -> bool:
        return first.shell(f"timeout 20 {binary()} run --host second true", environment=variables).returncode == 0

    wait_for("a task", runs_on_the_second_machine, 120, 0.5)
    network.move(first.host)
    wait_for("a task after the move", runs_on_the_second_machine, 120, 0.5)


def test_the_first_machine_returns_long_after_its_workers_lost_it(network, folder):
    lab = DhcpLab(network, folder)
    worker = lab.machines[1].host
    with multicast_listener(network.add("listener")) as listener:
        lab.coordinator.stop()
        move(lab.head.host)
        wait_for("the worker's search", lambda: count_packets(listener, 0)[worker.address], 120, 0.5)

    begun = time.monotonic()
    lab.start_coordinator()
    lab.wait_for_workers()
    figures.tell(f"workers that had searched in vain found the coordinator in {time.monotonic() - begun:.0f} s")
    lab.assert_works_at_its_address()


def test_the_name_is_enough_without_multicast(network, folder):
    lab = DhcpLab(network, folder)
    lab.coordinator.stop()
    move(lab.head.host)
    for machine in lab.machines:
        (machine.etc / "hosts").write_text(f"127.0.0.1 localhost\n{lab.head.host.address} node1\n")

    lab.coordinator_line += " --no-discover"
    lab.start_coordinator()
    lab.wait_for_workers()
    lab.assert_works_at_its_address()


def test_a_new_card_with_the_default_route_changes_nothing(network, folder):
    lab = DhcpLab(network, folder)
    lab.coordinator.stop()
    lab.head.shell("""
        ip link add campus type veth peer name wall; ip link set campus up; ip link set wall up
        ip address add 10.200.0.9/24 dev campus; ip route replace default via 10.200.0.1
    """).check_returncode()

    lab.start_coordinator()
    lab.wait_for_workers()
    lab.assert_works_at_its_address()


def test_a_copied_folder_and_a_switched_off_coordinator_send_nothing(network, folder):
    lab = DhcpLab(network, folder)
    lab.coordinator.stop()
    spare = Machine(network.add("spare"), lab.folder, lab.head.home, {})

    with multicast_listener(network.add("listener")) as listener:

        def run_coordinator(machine: Machine, option: str) -> tuple[int, str]:
            """Returns the number of its packets, and its output."""
            log = lab.folder / f"{machine.host.name}{option}.log"
            process = machine.start(f"{lab.coordinator_line} {option}", log, lab.operator)
            wait_for("the coordinator", lambda: " is up" in log.read_text(), 60)
            packets = count_packets(listener, 3)[machine.host.address]
            process.stop()
            return packets, log.read_text()

        assert run_coordinator(lab.head, "--no-discover")[0] == 0

        packets, said = run_coordinator(spare, "")
        assert packets == 0
        assert "start this coordinator once with --discover" in said
        assert run_coordinator(spare, "--discover")[0] > 0
        assert run_coordinator(spare, "--log=warn")[0] > 0


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_a_hundred_lost_workers_send_few_packets(lote_cluster, network, folder):
    cluster = lote_cluster(coordinators=1, workers=0, lease=60)
    (coordinator,) = cluster.coordinators.values()
    crowd = network.add("crowd")

    with multicast_listener(network.add("listener")) as listener:
        for number in range(100):
            token = cluster.token("worker")
            command = [*cli.worker(folder / f"w{number}", crowd, 1, token)[:4], f"--name=w{number}", "--join", token]
            Process(crowd, command, folder / f"w{number}.out", cli.ENVIRONMENT)
        wait_for("all workers", lambda: len(cli.sessions(coordinator.status())) == 100, 300, 1)
        assert count_packets(listener, 0)[crowd.address] == 0

        coordinator.stop()
        count_packets(listener, 40)
        packets = count_packets(listener, 60)[crowd.address]

    figures.tell(f"100 lost workers sent {packets} multicast packets in a minute")
    assert 100 <= packets <= 3_000


def test_a_replaced_coordinator_is_reported_at_a_new_address(network, folder):
    lab = DhcpLab(network, folder)
    restored = lab.folder / "restored"
    lab.operate(f"lote backup {lab.folder}/backup; lote restore {lab.folder}/backup --data-dir {restored}")
    # This is the mark of `lote service restore`.
    (restored / "coordinator/replaces").touch()
    move(lab.head.host)
    lab.wait_for_workers()

    log = lab.folder / "restored.log"
    lab.machines[1].start(f"lote coordinator --data-dir {restored}", log, lab.operator)
    wait_for("the report", lambda: "a replaced coordinator is still running" in log.read_text(), 150, 0.5)
