"""Short tasks are prepared while they wait, and their files travel in batches. No fault loses a result or shares a slot."""

from __future__ import annotations

import os
import shlex

import pytest
from blobs import Blobs, Container
from faulty_disk import Fault, faulty_disks
from harness.promises import INVARIANTS_HOLD, NOTHING_IS_LOST, NOTHING_RUNS_TWICE, promise
from harness.releases import LAST_RELEASE, unpack_release
from lote_cluster import wait_for
from one_slot_rig import PATIENCE, OneSlot, one_slot

__all__ = ["faulty_disks", "one_slot"]
pytestmark = [pytest.mark.cluster, pytest.mark.timeout(420)]

CORES = 2
NAMES = [f"{number:03}" for number in range(400)]
#: A fault comes once this many commands have started.
EARLY = 60
#: Empty files, and files that are too large for a batch, are among the small ones.
UNUSUAL_SIZES = {"070": 0, "071": 65_536, "072": 65_537, "073": 1_000_000}


class SmallTasks:
    """A stored job whose tasks copy their inputs, and log their names."""

    def __init__(self, rig: OneSlot, options: str = "", is_released_client: bool = False):
        self.rig = rig
        self.overlaps = rig.folder / "overlaps"
        self.inputs = {name: os.urandom(UNUSUAL_SIZES.get(name, 2_000)) for name in NAMES}

        (rig.folder / "small").mkdir()
        for name, content in self.inputs.items():
            (rig.folder / "small" / name).write_bytes(content)
        rig.lote("storage cp ./small lote:small")
        rig.log.touch()

        # The second word is the number of inputs on the node, which includes those of waiting tasks.
        lock = f"exec 9>>{rig.folder}/lock$LOTE_SLOT; flock -n 9 || echo {{}} >>{self.overlaps}"
        script = f"{lock}; set -- ../../*/wd/???; echo {{}} $# >>{rig.log}; exec cp {{}} {{}}.out"
        # Only short tasks are prepared, and an unoptimised tracer would make these too long.
        unobserved = "" if is_released_client else "--no-observe"
        files = "--each lote:small/ --store {}.out --store-in lote:copies"
        rig.lote(f"submit -n --id j {unobserved} {files} {options} --shell {shlex.quote(script)}")
        wait_for("the first tasks", lambda: len(self.started()) >= EARLY, PATIENCE, interval=0.01)

    def started(self) -> list[str]:
        return self.rig.log.read_text().split()[::2]

    def was_any_prepared(self) -> bool:
        """Otherwise a task sees only the inputs of the earlier ones, its own, and those of the other slots."""
        counts = self.rig.log.read_text().split()[1::2]
        return any(int(count) >= position + CORES for position, count in enumerate(counts, start=1))

    def check(self) -> None:
        self.rig.lote("wait j")
        self.rig.lote("storage cp lote:copies ./copies")

        with promise(NOTHING_IS_LOST):
            assert {path.stem: path.read_bytes() for path in (self.rig.folder / "copies").iterdir()} == self.inputs
        with promise(INVARIANTS_HOLD):
            assert not self.overlaps.exists()
            assert len(list(self.rig.folder.glob("lock*"))) == CORES

    def check_each_ran_once(self) -> None:
        self.check()
        with promise(NOTHING_RUNS_TWICE):
            assert sorted(self.started()) == NAMES


def test_prepared_tasks_run_once_and_store_their_results(one_slot):
    tasks = SmallTasks(one_slot(cores=CORES))
    tasks.check_each_ran_once()
    assert tasks.was_any_prepared()


def test_a_cancelled_job_leaves_no_directory_of_a_task_that_never_ran(one_slot):
    tasks = SmallTasks(one_slot(cores=CORES))
    tasks.rig.lote("cancel j")
    tasks.rig.lote("run -n --pool main true")

    def directory_count() -> int:
        return len(list(tasks.rig.worker.data_dir.glob("nodes/*/root/workitems/j/*/*")))

    # The cancellation may have killed commands before they wrote their lines.
    wait_for("the removal", lambda: directory_count() <= len(tasks.started()) + CORES, PATIENCE)
    assert len(tasks.started()) < len(NAMES)


def test_tasks_that_run_one_at_a_time_read_the_latest_input(one_slot):
    rig = one_slot()
    rig.lote("storage cp ./inputs/1 lote:state/best")
    [coordinator] = rig.cluster.running()
    blobs = Blobs(coordinator.endpoints())
    url = Container(blobs, blobs.service.get_container_client("state")).blob_url("best", "w")
    put = f"curl -sSf -X PUT -H x-ms-blob-type:BlockBlob -d 2 '{url}'"

    script = f"echo {{}} $(cat best) >>{rig.log}; [ {{}} != 100 ] || {put}; touch {{}}.out"
    rig.lote(f"submit -n --wait --array 1-300 --input lote:state/best --store {{}}.out --shell {shlex.quote(script)}")
    values = dict(line.split() for line in rig.log.read_text().splitlines())
    assert set(list(values.values())[list(values).index("100") + 1 :]) == {"2"}


@pytest.mark.parametrize("options", ["", "--no-requeue"])
def test_a_killed_worker(one_slot, options):
    tasks = SmallTasks(one_slot(cores=CORES), options)
    tasks.rig.worker.kill()
    tasks.rig.worker.start()
    tasks.check_each_ran_once()
    assert not (options and tasks.was_any_prepared())


def test_a_killed_keeper(one_slot):
    tasks = SmallTasks(one_slot(cores=CORES))
    tasks.rig.worker.kill_keeper()
    tasks.check()


def test_a_lost_leader(one_slot):
    tasks = SmallTasks(one_slot(coordinators=3, cores=CORES))
    tasks.rig.cluster.leader().kill()
    tasks.check_each_ran_once()


def test_a_hung_disk(one_slot, faulty_disks):
    rig = one_slot(cores=CORES)
    rig.worker.crash()
    disk = faulty_disks(rig.worker.data_dir)
    rig.worker.start()

    tasks = SmallTasks(rig)
    disk.inject(Fault.HUNG)
    wait_for("the verdict", lambda: "the disk does not respond" in rig.worker.log.read_text(), PATIENCE)
    disk.heal()
    tasks.check()


def test_a_power_cut_keeps_the_result_of_each_task_that_has_succeeded(one_slot, faulty_disks):
    rig = one_slot(cores=CORES)
    [coordinator] = rig.cluster.running()
    coordinator.stop()
    disk = faulty_disks(coordinator.data_dir)
    os.sync()
    coordinator.start()
    coordinator.wait_until_ready()

    tasks = SmallTasks(rig)
    for member in (coordinator, rig.worker):
        member.crash()
    disk.fail_with_unsynced_data()
    disk.heal()

    coordinator.start()
    coordinator.wait_until_ready()
    rig.worker.start()
    tasks.check()


def test_the_worker_and_the_keeper_of_the_last_release(one_slot, folder):
    rig = one_slot(cores=CORES)
    rig.worker.crash()
    rig.worker.program = unpack_release(LAST_RELEASE, folder)
    rig.worker.start()

    # A keeper that has tasks is not replaced.
    tasks = SmallTasks(rig)
    rig.worker.kill()
    rig.worker.program = None
    rig.worker.start()
    tasks.check_each_ran_once()


@pytest.mark.parametrize("upgraded", ["w1", "c1", "c2 w1"])
def test_results_are_stored_during_an_upgrade(one_slot, folder, monkeypatch, upgraded):
    """With two coordinators, every result is copied from one build to the other."""
    released = unpack_release(LAST_RELEASE, folder)
    with monkeypatch.context() as before:
        before.setenv("LOTE_BIN", str(released))
        rig = one_slot(coordinators=2, cores=CORES)

    for name in upgraded.split():
        rig.cluster.members[name].change_build(None)
    monkeypatch.setenv("LOTE_BIN", str(released))
    SmallTasks(rig, is_released_client=True).check_each_ran_once()
