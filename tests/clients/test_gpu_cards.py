"""A task gets only cards that it can use: of its type, not taken outside Lote, and without a defect."""

from __future__ import annotations

import json
import os
import subprocess
from pathlib import Path

import pytest
from lote_cluster import Cluster, binary, wait_for

pytestmark = pytest.mark.once

PROHIBITED = 2


class Workstation(Cluster):
    """Card 0 is a T400, and card 1 an A100."""

    def command(self) -> list[str]:
        return [*super().command(), "--gpus", "2"]

    def set_cards(self, **files: int) -> None:
        for name, number in files.items():
            (self.home / name.replace("_", "-")).write_text(str(number))

    def submit(self, job: str, gpus: str, line: str = "echo $LOTE_GPUS") -> None:
        self.lote("submit", "--pool", "cards", "--id", job, "--gpus", gpus, "--shell", line)

    def output(self, job: str) -> str:
        self.lote("job", "wait", job)
        return self.lote("job", "cat", job, "1").strip()

    def reason(self, job: str) -> str:
        waiting = json.loads(self.lote("job", "show", job, "--output", "json"))["waiting"]
        return waiting[0]["because"] if waiting else ""

    def await_note(self, words: str) -> None:
        wait_for(words, lambda: words in self.lote("status"))


@pytest.fixture(scope="module")
def workstation():
    cluster = Workstation("cards", workers=1, cores=4)
    try:
        source = Path(__file__).parents[1] / "cluster/nvml.c"
        subprocess.run(["cc", "-shared", "-fPIC", "-o", cluster.home / "libnvidia-ml.so.1", source], check=True)
        cluster.variables |= {"LD_LIBRARY_PATH": str(cluster.home), "STAND_IN": str(cluster.home)}
        cluster.set_cards(named=1)
        cluster.start()
        cluster.lote("pool", "create", "cards", "--machines", "--wait")
        yield cluster
    finally:
        cluster.remove()


def test_ranks_get_their_own_cards_whatever_the_submitter_had(workstation, tmp_path):
    strays = {"ROCR_VISIBLE_DEVICES": "0", "HIP_VISIBLE_DEVICES": "0", "LOTE_GPU_UUIDS": "GPU-stray"}
    variables = os.environ | strays | {"LOTE_DATA_DIR": str(workstation.data_dir)}
    line = "echo $SLURM_PROCID $CUDA_VISIBLE_DEVICES $LOTE_GPU_UUIDS $ROCR_VISIBLE_DEVICES $HIP_VISIBLE_DEVICES"
    srun = [binary(), "slurm", "srun", "-p", "cards", "-n2", "--gpus-per-task=1", "sh", "-c", line]

    said = subprocess.check_output(srun, env=variables, cwd=tmp_path, stdin=subprocess.DEVNULL, text=True, timeout=60)
    assert sorted(said.splitlines()) == ["0 0 GPU-0abc", "1 1 GPU-1abc"]


def test_tasks_get_the_cards_that_suit_them_and_learn_why_they_wait(workstation, gate):
    workstation.submit("typed", "a100:1")
    assert workstation.output("typed") == "1"

    workstation.set_cards(process_0=os.getpid(), held_0=40)
    workstation.await_note("is skipped if the machine has enough other GPUs")
    workstation.submit("both", "2")
    assert workstation.output("both") == "0,1"
    workstation.submit("first", "1", f"echo $LOTE_GPUS; {gate.wait}")
    workstation.submit("second", "1")
    wait_for("the reason", lambda: "holds half of its memory" in workstation.reason("second"))
    gate.open()
    assert [workstation.output(job) for job in ("first", "second")] == ["1", "1"]

    workstation.set_cards(held_0=72, mode_1=PROHIBITED)
    for note in ("nine tenths", "compute mode"):
        workstation.await_note(note)
    workstation.submit("none", "1")
    assert all(words in workstation.reason("none") for words in ("GPU 0", "nine tenths", "GPU 1", "compute mode"))

    workstation.set_cards(errors_1=1, mode_1=0, process_0=0)
    assert workstation.output("none") == "0"
    wait_for("the defect", lambda: "uncorrectable memory errors" in workstation.lote("status"))


def test_a_failed_list_of_processes_frees_no_card_and_withholds_none(workstation):
    workstation.set_cards(process_0=os.getpid(), held_0=72, mode_1=PROHIBITED, errors_1=0)
    for note in ("nine tenths", "compute mode"):
        workstation.await_note(note)

    # The report about card 1 shows that the worker has read the cards again.
    workstation.set_cards(unlisted_0=1, unlisted_1=1, mode_1=0)
    wait_for("the next reading", lambda: "compute mode" not in workstation.lote("status"))
    assert "nine tenths" in workstation.lote("status")
    workstation.submit("unlisted", "1")
    assert workstation.output("unlisted") == "1"

    workstation.set_cards(held_0=0)
    workstation.submit("freed", "2")
    assert workstation.output("freed") == "0,1"
