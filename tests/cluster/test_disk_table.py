"""What operators and users see while a disk is slow, broken or full, and that all is well once it has healed."""

from __future__ import annotations

import re
import time
from dataclasses import dataclass

import pytest
from azure.core.exceptions import HttpResponseError
from disk_lab import TIMEOUT_S, DiskLab
from faulty_disk import Fault, faulty_disks  # noqa: F401
from harness.promises import NOTHING_IS_LOST, NOTHING_RUNS_TWICE, promise
from lote_cluster import wait_for
from rig import cli
from rig.figures import tell

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(400)]

#: The value of `lote_disk_state` for each fault.
STATES = {
    Fault.IO_ERRORS: "failed",
    Fault.READ_ONLY: "read_only",
    Fault.VANISHED: "failed",
    Fault.HUNG: "stalled",
    Fault.FULL: "full",
    Fault.SLOW_SYNCS: "good",
}
ERRORS = [Fault.IO_ERRORS, Fault.READ_ONLY]
SILENT_FAULTS = [Fault.VANISHED, Fault.HUNG]
BAD = ERRORS + SILENT_FAULTS
#: Where each disk is mounted in a member's data folder. The log's disk holds the stored files too.
MOUNT_POINTS = {"log": ".", "storage": "coordinator/chunks"}


@dataclass(frozen=True)
class Row:
    #: `one` or `all` of three coordinators, or the `sole` one; `one` of two workers.
    scope: str
    disk: str
    faults: list[Fault]
    #: The kind of problem in `lote status`.
    problem: str | None
    #: Whether `lote status --wait` returns.
    is_safe: bool
    #: The status of the affected coordinator's `/readyz`; None if it exits.
    readiness: int | None

    @property
    def members(self) -> list[str]:
        if self.disk == "worker":
            return ["w1"]
        return ["c1", "c2", "c3"] if self.scope == "all" else ["c1"]

    @property
    def observer(self) -> str:
        return "c1" if self.scope == "sole" else "c2"

    @property
    def keeps_working(self) -> bool:
        return self.scope == "one" or self.problem is None


TABLE = [
    Row("all", "log", [Fault.SLOW_SYNCS], None, is_safe=True, readiness=200),
    Row("all", "storage", [Fault.SLOW_SYNCS], None, is_safe=True, readiness=200),
    Row("one", "storage", BAD, "disk_fault", is_safe=False, readiness=503),
    Row("one", "storage", [Fault.FULL], "refused_uploads", is_safe=True, readiness=503),
    Row("all", "storage", BAD, "disk_fault", is_safe=False, readiness=200),
    Row("all", "storage", [Fault.FULL], "refused_uploads", is_safe=False, readiness=200),
    Row("sole", "storage", BAD, "disk_fault", is_safe=False, readiness=200),
    Row("sole", "storage", [Fault.FULL], "refused_uploads", is_safe=False, readiness=200),
    Row("one", "log", ERRORS, "silent_coordinator", is_safe=False, readiness=None),
    Row("one", "log", SILENT_FAULTS, "disk_fault", is_safe=False, readiness=503),
    Row("one", "log", [Fault.FULL], "full_disk", is_safe=False, readiness=503),
    Row("sole", "log", ERRORS, "down", is_safe=False, readiness=None),
    Row("sole", "log", SILENT_FAULTS, "disk_fault", is_safe=False, readiness=503),
    Row("sole", "log", [Fault.FULL], "full_disk", is_safe=False, readiness=503),
]
WORKER_TABLE = [
    Row("one", "worker", [Fault.SLOW_SYNCS], None, is_safe=True, readiness=200),
    Row("one", "worker", BAD, "disk_fault", is_safe=True, readiness=200),
    Row("one", "worker", [Fault.FULL], "unusable_nodes", is_safe=True, readiness=200),
]


def cases(rows: list[Row]) -> list:
    return [
        pytest.param(row, fault, id=f"{row.scope}-{row.disk}-{fault.value}") for row in rows for fault in row.faults
    ]


def eventually(what: str, condition):
    return wait_for(what, condition, TIMEOUT_S, interval=0.5)


@pytest.mark.parametrize(("row", "fault"), cases(TABLE))
def test_a_disk_fails_and_heals(lote_cluster, faulty_disks, folder, gate, row, fault):  # noqa: F811
    disks = [faulty_disks(folder / name / MOUNT_POINTS[row.disk]) for name in row.members]
    lab = DiskLab(lote_cluster(coordinators=1 if row.scope == "sole" else 3, workers=2, lease=300))
    lab.lote("c1", "pool", "create", "farm", "--machines")
    lab.submit_copy("c1", "early", gate.wait)
    eventually("the first task to start", gate.waiting)

    for disk in disks:
        disk.inject(fault)
    # The task meets the fault before it has been reported.
    gate.open()
    jobs = ["early"]
    if row.disk == "storage":
        lab.submit_copy(row.observer, "unwarned")
        jobs.append("unwarned")

    if row.readiness is None:
        check_exit(lab)
    check_status(lab, row, fault)
    if row.readiness is not None:
        for name in row.members:
            check_coordinator(lab, name, row, fault)
    if row.disk == "storage":
        check_storage(lab, row, fault)

    if row.keeps_working:
        lab.store(row.observer, "during")
        lab.submit_copy(row.observer, "late")
        jobs.append("late")
        for job in jobs:
            lab.wait_for_copy(row.observer, job)

    for disk in disks:
        disk.heal()
    if row.readiness is None:
        lab.cluster.coordinators["c1"].start()
    check_recovery(lab, jobs)


@pytest.mark.parametrize(("row", "fault"), cases(WORKER_TABLE))
def test_a_workers_disk_fails_and_heals(lote_cluster, faulty_disks, folder, gate, row, fault):  # noqa: F811
    disk = faulty_disks(folder / "w1")
    lab = DiskLab(lote_cluster(coordinators=3, workers=1, lease=300))
    # Each worker has room for one such node.
    lab.lote("c1", "pool", "create", "farm", "--nodes=2", "--cores=2")
    lab.submit_copy("c1", "early", gate.wait)
    eventually("the first task to start on w1", gate.waiting)
    lab.cluster.add_worker()

    disk.inject(fault)
    gate.open()
    lab.submit_copy("c1", "unwarned")

    check_status(lab, row, fault)
    metric = re.compile(rf'lote_host_disk_state{{host="\d+",name="w1",state="{STATES[fault]}"}} 1')
    for name in lab.cluster.coordinators:
        eventually(f"the metric of {name}", lambda name=name: metric.search(lab.page(name, "/metrics").text))
        assert lab.page(name, "/readyz").status_code == row.readiness

    lab.store("c1", "during")
    lab.submit_copy("c1", "late")
    jobs = ["early", "unwarned", "late"]
    for job in ["late"] if fault is Fault.HUNG else jobs:
        lab.wait_for_copy("c1", job)

    disk.heal()
    lab.lote("c1", "submit", "--host=w1", "--wait", "--shell", "true")
    repeated = [] if fault in (Fault.SLOW_SYNCS, Fault.HUNG) else ["early"]
    check_recovery(lab, jobs + repeated)


def check_exit(lab: DiskLab) -> None:
    process = lab.cluster.coordinators["c1"].process
    lab.upload("c1", "needs-only-the-log", size=0)
    eventually("the coordinator to exit", lambda: not process.is_running())
    error = [line for line in process.log_tail().splitlines() if line.startswith("lote: ")][-1]
    assert "repair the disk" in error and "lote.env" not in error

    restart = lab.run("c1", "coordinator", f"--data-dir={lab.cluster.coordinators['c1'].data_dir}")
    assert "repair the disk" in restart.stderr and "--data-dir" not in restart.stderr


def check_status(lab: DiskLab, row: Row, fault: Fault) -> None:
    if row.problem is None:
        lab.wait_until_healthy()
    else:
        started = time.monotonic()
        text = eventually(row.problem, lambda: dict(reversed(lab.problems(row.observer))).get(row.problem))
        tell(f"{row.scope} {row.disk}, {fault.value}: after {time.monotonic() - started:.0f} s, {text}")
        assert row.scope != "one" or row.members[0] in text
        assert ("lote keeper" in text) == (row.disk == "worker" and STATES[fault] in ("failed", "read_only"))

    def is_safe() -> bool:
        return lab.run(row.observer, "status", "--wait", "--time-limit=2s").returncode == 0

    eventually(f"--wait to {'return' if row.is_safe else 'block'}", lambda: is_safe() == row.is_safe)


def check_coordinator(lab: DiskLab, name: str, row: Row, fault: Fault) -> None:
    eventually(f"the metric of {name}", lambda: lab.disk_state(name, row.disk) == STATES[fault])
    eventually(f"/readyz of {name}", lambda: lab.page(name, "/readyz").status_code == row.readiness)
    if row.problem is not None:
        assert lab.upload(name, "refused") == 503


def check_storage(lab: DiskLab, row: Row, fault: Fault) -> None:
    if STATES[fault] in ("failed", "stalled"):
        assert not lab.storage(row.observer)["areWhole"]
        # A pass that hangs on the disk must not make the next command wait.
        for operation in ("verify", "verify", "free", "free"):
            assert lab.run(row.observer, "storage", operation).returncode == 1, operation
    assert lab.storage(row.observer)["lost"] == 0

    if STATES[fault] == "failed" and not row.keeps_working:
        with pytest.raises(HttpResponseError) as refusal:
            lab.download("c1", "c1-large", retries=0)
        assert refusal.value.status_code == 503
    else:
        assert lab.differing_files("c1") == []


def check_recovery(lab: DiskLab, jobs: list[str]) -> None:
    lab.wait_until_healthy()
    lab.store("c1", "after")
    for job in jobs:
        lab.wait_for_copy("c1", job)

    with promise(NOTHING_RUNS_TWICE):
        assert sorted(lab.started_jobs()) == sorted(jobs)
    for name, coordinator in lab.cluster.coordinators.items():
        differing = lab.differing_files(name)
        with promise(NOTHING_IS_LOST):
            assert differing == []
            assert list((coordinator.data_dir / MOUNT_POINTS["storage"] / "damaged").iterdir()) == []
    assert lab.repaired_chunks("c1") == 0


def test_a_coordinator_with_full_storage_starts(lote_cluster, faulty_disks, folder):  # noqa: F811
    disk = faulty_disks(folder / "c1" / MOUNT_POINTS["storage"])
    lab = DiskLab(lote_cluster(coordinators=3, workers=0))
    disk.inject(Fault.FULL)

    lab.cluster.coordinators["c1"].change_build(None)

    eventually("c1 to divert uploads", lambda: lab.page("c1", "/readyz").status_code == 503)
    assert "warning: uploads to coordinator c1" in lab.run("c1", "status", "--wait").stderr


@pytest.mark.timeout(1000)
@pytest.mark.parametrize(
    ("lost", "wait_s"), [("disk", 30), pytest.param("machine", 600, marks=pytest.mark.slow)], ids=["disk", "machine"]
)
def test_silent_copies_stop_counting_and_are_replaced(lote_cluster, faulty_disks, folder, monkeypatch, lost, wait_s):  # noqa: F811
    if lost == "disk":
        monkeypatch.setitem(cli.ENVIRONMENT, "LOTE_STORAGE_GRACE_SECONDS", str(wait_s))
    disk = faulty_disks(folder / "c1" / MOUNT_POINTS["storage"])
    lab = DiskLab(lote_cluster(coordinators=3, workers=0))

    started = time.monotonic()
    if lost == "disk":
        disk.inject(Fault.IO_ERRORS)
    else:
        lab.cluster.coordinators["c1"].crash()
    eventually("the copies to stop counting", lambda: lab.storage("c2")["underReplicated"] > 0)

    wait_for("the repair", lambda: lab.repaired_chunks("c2") > 0, wait_s + TIMEOUT_S, interval=3)
    waited_s = time.monotonic() - started
    tell(f"the repair began {waited_s:.0f} s after the loss of a {lost}")
    assert waited_s >= wait_s

    eventually("all copies to exist", lambda: lab.storage("c2")["areWhole"])
    assert lab.differing_files("c2") == []
