"""A worker and a keeper of different builds start new tasks together."""

from __future__ import annotations

import signal
from pathlib import Path

import pytest
from fault_lab import PATIENCE, FaultLab, send
from harness.releases import LAST_RELEASE, unpack_release
from lote_cluster import binary, wait_for


@pytest.fixture
def lab(gate, network, folder):
    return FaultLab(network, folder, gate, None, None)


def keeper_is(lab: FaultLab, program: Path) -> bool:
    try:
        return Path(f"/proc/{lab.keeper()}/exe").stat().st_size == program.stat().st_size
    except (ValueError, FileNotFoundError):
        # One keeper has exited, and the next has not started yet.
        return False


def check_new_tasks(lab: FaultLab) -> None:
    show = "'id -un; umask; ls $AZ_BATCH_TASK_WORKING_DIR; cat $AZ_BATCH_TASK_WORKING_DIR/sent'"
    said = lab.anna(f"echo mine > sent; umask 027; lote run --host n2 --here --file sent -- sh -c {show}")
    assert said.split() == ["anna", "0027", "sent", "mine"]

    said = lab.anna("sbatch -Q --wait -w n2 -n 2 -o ranks --wrap 'srun printenv SLURM_PROCID' > /dev/null; sort ranks")
    assert said.split() == ["0", "1"]


def test_the_keeper_of_the_last_release_serves_this_worker(lab, folder):
    release = unpack_release(LAST_RELEASE, folder)

    # The worker starts its next keepers from the installed program.
    lab.install(release)
    send([lab.keeper()], signal.SIGKILL)
    wait_for("the release's keeper", lambda: keeper_is(lab, release), PATIENCE)
    wait_for("its report", lambda: "keeper on n2 is older" in lab.operate(f"{binary()} status || true"), PATIENCE)
    lab.install(binary())

    check_new_tasks(lab)
    assert keeper_is(lab, release)


def test_this_keeper_serves_a_downgraded_worker(lab, folder):
    job = lab.anna("sbatch --parsable -w n2 --wrap '$WORK kept'").strip()
    wait_for("the job", lambda: lab.marks_of("kept"), PATIENCE)

    lab.install(unpack_release(LAST_RELEASE, folder))
    lab.worker.stop()
    lab.start_again()

    check_new_tasks(lab)
    assert keeper_is(lab, binary())

    lab.gate.open()
    wait_for("its end", lambda: "COMPLETED" in lab.anna(f"sacct -XP -o State -j {job}"), PATIENCE)
    assert lab.marks_of("kept") == ["start", "finish"]
