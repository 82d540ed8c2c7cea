"""Each kind of job meets each fault of its machine. All kinds run at once, so a fault costs one run.

In every cell the job succeeds only if its work finished, finished work does not run again, the reason for a restart is
true, and nothing is left behind. "What survives what" in `docs/guides/outages.md` is this table in words.
"""

from __future__ import annotations

import signal
import time
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

import pytest
import runtimes
from fault_lab import PATIENCE, FaultLab, send
from harness.promises import INVARIANTS_HOLD, promise
from harness.releases import LAST_RELEASE, unpack_release
from lote_cluster import binary, wait_for
from rig import cli, names
from rig.figures import tell
from rig.process import crash_host

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(600)]


@dataclass(frozen=True)
class Kind:
    #: Submits a job that runs `$WORK $NAME`.
    line: str
    #: How many copies of the work one run of the job has.
    copies: int = 1
    runs_once: bool = False


SBATCH = "sbatch -J $NAME -x n1"
LOTE = "--id $NAME --not-host n1"
#: These scripts end with 0 even if their step fails.
WIDE_KINDS = {
    "first-of-two": Kind("sbatch -J $NAME -N2 -w n2,n3 --wrap 'srun $WORK $NAME; true'", copies=2),
    "second-of-two": Kind("sbatch -J $NAME -N2 -w n1,n2 --wrap 'srun -K $WORK $NAME; true'", copies=2),
}
#: Every job also has a prolog and an epilog.
NARROW_KINDS = {
    "traps-term": Kind(f"""{SBATCH} --wrap 'trap "echo saved >> $MARKS/trap; exit 0" TERM; $WORK $NAME & wait $!'"""),
    "plain": Kind(f"lote job submit {LOTE} --here -- $WORK $NAME"),
    "array": Kind(f"{SBATCH} --array 1-2 --wrap '$WORK $NAME'", copies=2),
    "steps": Kind(f"{SBATCH} -n2 -N1 --wrap 'srun $WORK $NAME; true'", copies=2),
    "snapshot": Kind(f"cd project; LOTE_BRING=always {SBATCH} --wrap 'echo fitted > model; $WORK $NAME'"),
    "container": Kind(f"lote job submit {LOTE} --image $IMAGE -- $WORK $NAME"),
    "shell": Kind(f'script -qc "lote shell {LOTE} --here -- $WORK $NAME" /dev/null > shell.log 2>&1 &'),
    "no-requeue": Kind(f"{SBATCH} --no-requeue --wrap '$WORK $NAME'", runs_once=True),
}
#: The kinds that the last release lacks.
NEW_KINDS = {
    "borrowing": Kind(f"{SBATCH} --qos scavenger --mem 200M --wrap '$WORK $NAME'"),
    # Five ranks run on n1, and one on the last three cores of n2.
    "unequal-parts": Kind("sbatch -J $NAME -x n3 -n6 -c3 --wrap 'srun -K $WORK $NAME; true'", copies=6),
}


class Table:
    """Jobs of all kinds, which run on n2 and may start again on n3."""

    def __init__(self, lab: FaultLab, left_out: set[str]):
        self.lab = lab
        self.kinds: dict[str, Kind] = {}
        self.submit(WIDE_KINDS)
        lab.operate("lote host drain n3")
        self.submit({name: kind for name, kind in NARROW_KINDS.items() if name not in left_out})
        if not lab.first_program:
            lab.operate("lote pool set main --lend --preemptible-qos scavenger; lote limit set memory --each 100M")
            self.submit(NEW_KINDS)
        lab.operate("lote host resume n3")

    def submit(self, kinds: dict[str, Kind]) -> None:
        self.kinds |= kinds
        for name, kind in kinds.items():
            self.lab.anna(f"export NAME={name}; {kind.line}")
        self.wait_for_marks("start")
        self.wait_until_shown(lambda _: "RUNNING|0|")

    def wait_for_marks(self, mark: str, runs: int = 1) -> None:
        def lacking() -> list[str]:
            due = {name: kind.copies * (1 if kind.runs_once else runs) for name, kind in self.kinds.items()}
            return [name for name, count in due.items() if self.lab.marks_of(name).count(mark) < count]

        eventually(lacking, [])

    def shown(self) -> dict[str, set[str]]:
        rows: dict[str, set[str]] = {}
        for line in self.lab.anna("sacct -XnP -o JobName,State,Restarts,SystemComment").splitlines():
            name, row = line.split("|", 1)
            # The comment may go on to say where the files of a run are whose machine came back too late.
            rows.setdefault(name, set()).add(row.partition(". a task was restarted without")[0])
        return rows

    def wait_until_shown(self, row: Callable[[Kind], str]) -> None:
        eventually(self.shown, {name: {row(kind)} for name, kind in self.kinds.items()})

    def finish_work(self) -> None:
        self.lab.gate.open()
        self.wait_for_marks("finish")

    def finish_work_and_outlast_lease(self) -> None:
        log = self.lab.members["coordinator"].log
        expired = log.read_text().count("lease expired")
        self.finish_work()
        wait_for("the lease to expire", lambda: log.read_text().count("lease expired") > expired, PATIENCE)


Fault = Callable[[FaultLab, Table], None]


def eventually(look: Callable[[], object], expected: object) -> None:
    """Like `wait_for`, and a failure shows the difference."""
    try:
        wait_for("the expected value", lambda: look() == expected, PATIENCE, interval=0.5)
    except AssertionError:
        assert look() == expected


def wait_for_exit(pid: int) -> None:
    wait_for(f"the exit of process {pid}", lambda: names.started(pid) is None, PATIENCE)


def worker_restarted(lab: FaultLab, _: Table) -> None:
    lab.worker.stop()
    lab.start_again()


def worker_killed(lab: FaultLab, table: Table) -> None:
    lab.worker.kill()
    table.finish_work_and_outlast_lease()
    lab.start_again()


def worker_frozen(lab: FaultLab, table: Table) -> None:
    lab.worker.freeze()
    table.finish_work_and_outlast_lease()
    lab.worker.thaw()


def upgraded(lab: FaultLab, table: Table) -> None:
    old_keeper = lab.keeper()
    lab.install(binary())
    for name, member in list(lab.members.items()):
        member.stop()
        lab.start_again(name)
    eventually(lambda: "the keeper on n2 is older" in lab.operate("lote status || true"), True)

    table.finish_work()
    wait_for_exit(old_keeper)
    lab.anna("lote run --host n2 -- true")
    eventually(lambda: "keeper" in lab.operate("lote status || true"), False)


def keeper_killed(lab: FaultLab, _: Table) -> None:
    send([lab.keeper()], signal.SIGKILL)


def power_cut(lab: FaultLab, _: Table) -> None:
    # A machine's processes die together, so the two that could report the others' deaths go first.
    lab.worker.kill()
    send(cli.keepers(lab.victim), signal.SIGKILL)
    crash_host(lab.victim)
    lab.start_again()


def shutdown_by_systemd(lab: FaultLab, table: Table) -> None:
    """The signals that stop the tasks' scope, and then the worker's service."""
    keeper = lab.keeper()
    for number in (signal.SIGURG, signal.SIGCONT):
        send([*lab.task_processes(), keeper], number)
    complete_shutdown(lab, table, keeper)


def shutdown_worker_first(lab: FaultLab, table: Table) -> None:
    keeper = lab.keeper()
    lab.worker.stop()
    send([keeper, *lab.task_processes()], signal.SIGTERM)
    complete_shutdown(lab, table, keeper)


def shutdown_tasks_first(lab: FaultLab, table: Table) -> None:
    # The keeper doubts an exit for a tenth of the task's run time, and at most for half a second.
    began = time.monotonic()
    wait_for("five seconds of work", lambda: time.monotonic() > began + 5)

    keeper = lab.keeper()
    send(lab.task_processes(), signal.SIGTERM)
    wait_for("the trap", lambda: lab.marks_of("trap"), interval=0.01)
    send([keeper], signal.SIGTERM)
    complete_shutdown(lab, table, keeper)


def complete_shutdown(lab: FaultLab, table: Table, keeper: int) -> None:
    wait_for_exit(keeper)
    assert lab.worker.stop(PATIENCE) == 0
    assert lab.marks_of("trap"), "the script got no time to save its work"
    power_cut(lab, table)


def cut_off_briefly(lab: FaultLab, table: Table) -> None:
    lab.network.cut(lab.victim)
    table.finish_work_and_outlast_lease()
    lab.network.heal()


def cut_off_for_long(lab: FaultLab, _: Table) -> None:
    lab.operate("lote pool set main --wait-for-machine 15s")
    first_runs = lab.task_processes()
    lab.network.cut(lab.victim)
    eventually(lambda: "n2 is lost" in lab.anna("lote status"), True)
    lab.anna("for job in $(squeue -h -o %F | sort -u); do lote retry @$job --lost n2 || true; done")
    need_n2 = {*WIDE_KINDS, "unequal-parts"}
    eventually(lambda: lab.anna("squeue -h -w n2 -t R -o %j"), "")
    eventually(lambda: set(lab.anna("squeue -h -t PD -o %j").split()) - need_n2, set())
    lab.network.heal()
    for pid in first_runs:
        wait_for_exit(pid)


def disk_full(lab: FaultLab, table: Table) -> None:
    lab.disks["n2"].fill()
    table.finish_work()
    eventually(lambda: table.shown()["plain"], {"COMPLETED|0|"})
    lab.disks["n2"].free()


def without_coordinator(restart: Fault) -> Fault:
    """The machine restarts while the coordinator is down."""

    def fault(lab: FaultLab, table: Table) -> None:
        lab.members["coordinator"].stop()
        restart(lab, table)
        lab.start_again("coordinator")

    fault.__name__ = f"{restart.__name__}_without_coordinator"
    return fault


RESTARTS = (shutdown_by_systemd, shutdown_worker_first, shutdown_tasks_first, power_cut)
#: Each fault, and why its jobs start again; None if they do not.
FAULTS = {
    worker_restarted: None,
    worker_killed: None,
    worker_frozen: None,
    upgraded: None,
    cut_off_briefly: None,
    disk_full: None,
    keeper_killed: "one of its nodes failed",
    **dict.fromkeys(RESTARTS, "its machine restarted"),
    **dict.fromkeys(map(without_coordinator, RESTARTS), "its machine restarted"),
    cut_off_for_long: "its machine stopped answering",
}


def expected_cell(kind: Kind, reason: str | None) -> tuple[set[str], Counter]:
    """What `sacct` shows in the end, and what the work itself has noted."""
    if reason is None:
        return {"COMPLETED|0|"}, Counter(start=kind.copies, finish=kind.copies)
    if kind.runs_once:
        return {"NODE_FAIL|0|"}, Counter(start=kind.copies)
    return {f"COMPLETED|1|restarted because {reason}"}, Counter(start=2 * kind.copies, finish=kind.copies)


@pytest.fixture
def podman(tmp_path):
    try:
        yield from runtimes.podman(tmp_path)
    except runtimes.Unusable as reason:
        tell(f"the table of faults lacks containers: {reason}")
        yield None


@pytest.fixture
def lab(podman, gate, network, folder, fault):
    release = unpack_release(LAST_RELEASE, folder) if fault is upgraded else None
    lab = FaultLab(network, folder, gate, podman, release)
    yield lab
    print(lab.anna("squeue; sacct -XP -o JobName,State,NodeList,Restarts,SystemComment; tail *.out *.log || true"))


@pytest.mark.parametrize("fault", FAULTS, ids=lambda fault: fault.__name__)
def test_every_kind_of_job_ends_truthfully(lab, podman, fault):
    table = Table(lab, left_out=set() if podman else {"container"})
    reason = FAULTS[fault]

    fault(lab, table)
    if reason:
        table.wait_for_marks("start", runs=2)
    lab.gate.open()
    eventually(lambda: lab.anna("squeue -h"), "")

    shown = table.shown()
    cells = {name: (shown[name], Counter(lab.marks_of(name))) for name in table.kinds}
    with promise(INVARIANTS_HOLD):
        assert cells == {name: expected_cell(kind, reason) for name, kind in table.kinds.items()}
        assert (lab.project / "model").read_text() == "fitted\n"

    eventually(lambda: lab.task_processes("n2") + lab.task_processes("n3"), [])
    eventually(lambda: list(lab.folder.glob("w-*/folders/*/stages/*")), [])
    eventually(lambda: set(lab.anna("sinfo -h -N -o %C").split()), {"0/16/0/16"})
    if podman:
        eventually(lambda: podman.call("ps", "--all", "--quiet").stdout, "")
    eventually(lambda: Counter(lab.marks_of("epilog")), Counter(lab.marks_of("prolog")))


@pytest.mark.parametrize("fault", [shutdown_by_systemd, power_cut], ids=lambda fault: fault.__name__)
def test_work_that_ended_without_a_coordinator_outlives_a_restart(lab, podman, fault):
    table = Table(lab, left_out=set() if podman else {"container"})
    lab.members["coordinator"].stop()
    table.finish_work()
    wait_for_saved_ends(lab)

    # No script runs any more, so none has to save its work.
    (lab.marks / "trap").write_text("nothing to save\n")
    fault(lab, table)
    lab.start_again("coordinator")
    eventually(lambda: lab.anna("squeue -h"), "")

    # These need a coordinator to end: to store results, or to confirm the parts on other machines.
    run_again = {"snapshot", "unequal-parts", *WIDE_KINDS}
    shown = table.shown()
    with promise(INVARIANTS_HOLD):
        for name, kind in table.kinds.items():
            if name in run_again:
                assert [row.split("|")[0] for row in shown[name]] == ["COMPLETED"], name
            else:
                assert (shown[name], Counter(lab.marks_of(name))) == expected_cell(kind, None), name
        assert (lab.project / "model").read_text() == "fitted\n"


def uses_podman(pid: int) -> bool:
    try:
        return b"podman" in Path(f"/proc/{pid}/cmdline").read_bytes()
    except OSError:
        return False


def wait_for_saved_ends(lab: FaultLab) -> None:
    """Waits until the worker has had three seconds without a further end to save."""
    # On a busy machine, podman can outlast its task's script by more than that.
    wait_for("the container's removal", lambda: not any(map(uses_podman, lab.task_processes())), PATIENCE)
    removed = time.time()

    def is_settled() -> bool:
        times = [file.stat().st_mtime for file in lab.folder.glob("w-n2/ends/*[0-9]")]
        return bool(times) and time.time() > max(removed, *times) + 3

    wait_for("the ends to be saved", is_settled, PATIENCE)
