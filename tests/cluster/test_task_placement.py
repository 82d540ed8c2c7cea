"""A stored job's tasks go to their files, and machines fetch the next inputs while their cores are busy."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
from harness.gates import Gate
from harness.promises import RIGHTS_ARE_KEPT, promise
from lote_cluster import binary, wait_for
from multi_user_lab import Lab
from rig.disk import Disk
from stored_job_lab import StoredJobLab

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(400)]

MIB = 1 << 20
PATIENCE = 120
MACHINES = ("w0", "w1")
TASKS_PER_MACHINE = 4
LOG = "info,lote_worker::transfer::hint_fetcher=debug"
POOLS = {"machines": "--machines", "slots": f"--nodes {len(MACHINES)} --slots 1"}


class PlacementLab(StoredJobLab):
    """Two machines, each of which runs one task at a time."""

    def add_coordinators(self, count: int) -> None:
        for number in range(count):
            host = self.network.add(f"c{number}")
            token = self.shell("lote token create --role coordinator").split()[0]
            options = f"--name {host.name} --data-dir {self.folder / host.name} --advertise {host.address}"
            binds = "--batch-bind 0.0.0.0:11000 --blob-bind 0.0.0.0:11001"
            self.start(host, host.name, f"exec lote coordinator {options} {binds} --join {token}")

    def add_machines(self, pool: str, cores: int = 1) -> None:
        for name in MACHINES:
            options = f"--data-dir {self.folder / name} --cores {cores} --task-users worker --join {self.token}"
            self.start(self.network.add(name), name, f"hostname {name}; exec lote --log {LOG} worker {options}")

        wait_for("the workers", lambda: self.shell("lote status --output json").count('"joined"') == len(MACHINES))
        self.shell(f"lote pool create main {POOLS[pool]} --wait")

    def record_start(self, value: str = "{}") -> str:
        """Shell with which a task notes its value under its machine's name."""
        return f"log={self.folder}/started-$(hostname); echo {value} >>$log"

    def started_on(self, machine: str) -> list[str]:
        log = self.folder / f"started-{machine}"
        return log.read_text().split() if log.exists() else []

    def wait_for_starts(self, count: int) -> None:
        def have_started() -> bool:
            return all(len(self.started_on(machine)) >= count for machine in MACHINES)

        wait_for(f"{count} tasks on each machine", have_started, PATIENCE)


@pytest.fixture
def lab(network, folder) -> PlacementLab:
    return PlacementLab(network, folder, binary())


@pytest.fixture
def gates() -> Iterator[list[Gate]]:
    with ExitStack() as stack:
        yield [stack.enter_context(Gate()) for _ in range(TASKS_PER_MACHINE)]


def cached(data_dir: Path, originals: Path) -> set[str]:
    """The names of the originals whose first chunk is in a worker's cache."""
    starts = set()
    for chunk in data_dir.glob("chunks/chunks/*/*"):
        with chunk.open("rb") as file:
            starts.add(file.read(64))
    return {original.name for original in originals.iterdir() if original.read_bytes()[:64] in starts}


def make_files_on_each_machine(lab: PlacementLab) -> dict[str, list[str]]:
    """Runs a first stage, and returns the names of each machine's results. Those of `w0` are listed first."""
    lab.store("seeds", {str(number): 1 for number in range(TASKS_PER_MACHINE)})
    for name in MACHINES:
        files = f"--each lote:seeds/ --store '{{}}.big' --store-in lote:middle/{name}"
        lab.shell(f"lote submit --wait --host {name} {files} --shell 'head -c 1M /dev/urandom >{{}}.big'")
    return {name: [f"{name}/{number}.big" for number in range(TASKS_PER_MACHINE)] for name in MACHINES}


def run_in_rounds(lab: PlacementLab, gates: list[Gate], options: str, value: str = "{}") -> None:
    """Runs a job so that both machines are always busy, and each runs as many tasks as the other."""
    paths = " ".join(str(gate.path) for gate in gates)
    wait = f"set -- none {paths}; shift $(wc -l <$log); flock -s $1 true"
    lab.shell(f"lote submit --id second {options} --shell '{lab.record_start(value)}; {wait}'")

    for count, gate in enumerate(gates, start=1):
        lab.wait_for_starts(count)
        gate.open()
    lab.shell("lote wait second")


@pytest.mark.parametrize(("pool", "coordinators"), [("machines", 1), ("slots", 3)])
def test_a_second_stage_runs_where_its_inputs_were_made(lab, gates, pool, coordinators):
    lab.add_coordinators(coordinators - 1)
    lab.add_machines(pool)
    made = make_files_on_each_machine(lab)

    run_in_rounds(lab, gates, "--each lote:middle/")
    assert {name: sorted(lab.started_on(name)) for name in MACHINES} == made


def test_a_table_starts_in_its_order_wherever_its_inputs_are(lab, gates):
    lab.add_machines("machines")
    made = make_files_on_each_machine(lab)
    rows = made["w0"] + made["w1"]
    (lab.project / "rows.csv").write_text("\n".join(["name,file", *(f"r{n},{row}" for n, row in enumerate(rows))]))

    run_in_rounds(lab, gates, "--table rows.csv --input 'lote:middle/{file}'", "{file}")
    rounds = zip(lab.started_on("w0"), lab.started_on("w1"), strict=True)
    assert [row for started in rounds for row in sorted(started)] == rows


@pytest.mark.parametrize(("pool", "coordinators"), [("machines", 3), ("slots", 1)])
def test_a_busy_machine_fetches_the_input_of_the_task_that_it_runs_next(lab, gate, pool, coordinators):
    lab.add_coordinators(coordinators - 1)
    lab.add_machines(pool)
    # The names `1` and `10` show that an input is one file, and not all files that begin with its name.
    lab.store("inputs", {name: MIB // 2 for name in ["0", "00", "1", "10", "2", "20"]})
    lab.shell(f"lote submit --id job --each lote:inputs/ --shell '{lab.record_start()}; {gate.wait}'")
    lab.wait_for_starts(1)

    def fetched_early(machine: str) -> set[str]:
        return cached(lab.folder / machine, lab.project / "inputs") - set(lab.started_on(machine))

    wait_for("both hints", lambda: all(fetched_early(machine) for machine in MACHINES), PATIENCE)
    hinted = {machine: fetched_early(machine) for machine in MACHINES}
    assert sorted(name for names in hinted.values() for name in names) == ["1", "10"]

    # Each machine's next task is held at the same gate.
    lab.shell("lote cancel job 1 2")
    lab.wait_for_starts(2)
    assert {machine: {lab.started_on(machine)[1]} for machine in MACHINES} == hinted


def test_a_hint_leaves_a_running_task_its_files_and_its_room(lab, gate):
    """The disk would hold the next input, but then not what the running task is about to write."""
    for name in MACHINES:
        Disk(lab.folder / name, 100)
    lab.add_machines("machines")
    lab.store("inputs", {str(number): 20 * MIB for number in range(4)})
    work = "head -c 40M /dev/zero >scratch && md5sum {} >{}.md5 && rm scratch"
    command = f"{lab.record_start()}; {gate.wait}; {work}"
    lab.shell(f"lote submit --id job --each lote:inputs/ --store '{{}}.md5' --store-in lote:sums --shell '{command}'")

    def has_declined(machine: str) -> bool:
        return "the disk has too little free space" in (lab.folder / f"{machine}.log").read_text()

    wait_for("both hints", lambda: all(has_declined(machine) for machine in MACHINES), PATIENCE)
    lab.wait_for_starts(1)
    for machine in MACHINES:
        assert cached(lab.folder / machine, lab.project / "inputs") <= set(lab.started_on(machine))

    gate.open()
    lab.shell("lote wait job; lote storage cp lote:sums ./sums")
    assert lab.shell("cd inputs; md5sum --check ../sums/*.md5").count("OK") == 4


def test_tasks_that_must_download_get_a_machine_each(lab, gate):
    lab.add_machines("machines", cores=2)
    lab.store("inputs", {"a": 5 * MIB, "b": 5 * MIB})
    lab.shell(f"lote submit --each lote:inputs/ --shell '{lab.record_start()}; {gate.wait}'")

    wait_for("both tasks", lambda: len(gate.waiting()) == 2, PATIENCE)
    assert [len(lab.started_on(machine)) for machine in MACHINES] == [1, 1]


@pytest.mark.parametrize("input_percent", [2, 20])
def test_tasks_that_each_fill_most_of_the_disk_succeed(lab, input_percent):
    disk_mib = 100
    for name in MACHINES:
        Disk(lab.folder / name, disk_mib)
    lab.add_machines("machines")
    lab.store("inputs", {str(number): input_percent * MIB for number in range(6)})

    command = f"head -c {60 - input_percent}M /dev/zero >scratch && md5sum {{}} >{{}}.md5 && rm scratch"
    lab.shell(f"lote submit --wait --each lote:inputs/ --store '{{}}.md5' --store-in lote:sums --shell '{command}'")
    lab.shell("lote storage cp lote:sums ./sums; cd inputs; test $(md5sum --check ../sums/*.md5 | wc -l) = 6")


@pytest.fixture
def shared_lab(network, folder) -> Iterator[Lab]:
    lab = Lab(network, folder, LOTE_CORES="1", LOTE_LOG="warn,lote_coordinator::actors::input_locator=debug")
    try:
        yield lab
    finally:
        lab.close()


def test_a_hint_gives_a_machine_only_what_the_user_may_read(shared_lab, folder, gate):
    def run(user: str, line: str) -> None:
        code, printed, errors = shared_lab.person(user, line)
        assert code == 0, printed + errors

    def share(value: str) -> None:
        url = "$AZURE_STORAGE_BLOB_ENDPOINT/scans?restype=container&comp=metadata"
        request = f'curl -fsS -X PUT -H @- -H "x-ms-meta-lote_share: {value}" "{url}"'
        run("ben", f"""lote azure -- sh -c 'echo "Authorization: Bearer $IDENTITY_HEADER" | {request}'""")

    def on_machines() -> set[str]:
        return {name for host in Lab.HOSTS for name in cached(folder / f"w-{host}", scans)}

    scans = folder / "home/scans"
    scans.mkdir()
    for number in range(1, 9):
        (scans / str(number)).write_bytes(os.urandom(MIB // 2))
    run("ben", "lote storage cp ./scans lote:scans")
    share("true")

    run("anna", f"lote submit --id job --each lote:scans/ --shell 'test -s {{}} && {gate.wait}'")
    wait_for("two running tasks", lambda: len(gate.waiting()) == 2, PATIENCE)
    wait_for("the hints for tasks 3 and 4", lambda: on_machines() >= {"3", "4"}, PATIENCE)

    share("false")
    run("anna", "lote cancel job 3 4")
    log = folder / f"{Lab.HOSTS[0]}-coordinator.log"

    def are_both_refused() -> bool:
        return all(f"`lote:scans/{number}` does not exist" in log.read_text() for number in (5, 6))

    wait_for("the refusal of the hints for tasks 5 and 6", are_both_refused, PATIENCE)

    # Later hints arrive again, so the machines have had time for the refused ones.
    share("true")
    run("anna", "lote cancel job 5 6")
    wait_for("the hints for tasks 7 and 8", lambda: on_machines() >= {"7", "8"}, PATIENCE)
    with promise(RIGHTS_ARE_KEPT):
        assert on_machines().isdisjoint({"5", "6"})
