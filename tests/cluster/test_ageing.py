"""A lab passes years without a restart by hand."""

from __future__ import annotations

import json

import pytest
from harness.moved_clock import MovedClock
from harness.promises import NOTHING_IS_LOST, promise
from lote_cluster import wait_for
from test_multi_user_cluster import Lab

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(900)]

INPUT = "the input of every job"


class AgeingLab(Lab):
    def __init__(self, network, folder):
        self.clock = MovedClock(folder)
        super().__init__(network, folder, **self.clock.variables)
        self.anna(f"echo {INPUT} >input")

    def anna(self, lines: str) -> str:
        variables = {"PATH": self.operator["PATH"], **self.clock.variables}
        done = self.machines[1].shell(f"mkdir -p project; cd project; {lines}", "anna", variables)
        assert done.returncode == 0, f"{lines}: {done.stdout}{done.stderr}"
        return done.stdout

    def problems(self) -> list[str]:
        return json.loads(self.operate("lote status --output json || true"))["health"]["kinds"]

    def replace_key(self) -> None:
        old = json.loads(self.operate("lote account key list --output json"))["keys"][0]["id"]
        new = self.operate("lote account key add").strip()
        wait_for("the new key", lambda: new in self.operate("cat $LOTE_DATA_DIR/lote.env"))
        self.operate(f"lote account key remove {old}")

    def damage_input(self) -> None:
        for chunk in self.folder.glob("coordinator/coordinator/chunks/chunks/*/*"):
            if INPUT.encode() in chunk.read_bytes():
                chunk.write_bytes(b"rot!")
        self.operate("! lote storage verify")
        assert "lost_files" in self.problems()

    def work(self, day: int) -> None:
        self.anna(f"lote submit --id day{day} --wait --begin 1s --file input --store out -- cp input out")
        self.anna(f"lote storage cp lote:lote-results-$(id -u)/day{day}/1/out ../stored{day}")
        self.anna("lote run --here --bring always -- cp input copy")
        with promise(NOTHING_IS_LOST):
            assert self.anna(f"cat ../stored{day} copy; rm copy") == f"{INPUT}\n" * 2


def test_a_lab_passes_900_days(network, folder):
    lab = AgeingLab(network, folder)
    lab.work(0)

    for day in (30, 400, 900):
        lab.clock.suspend_until(day)
        lab.anna(f"lote submit --id held{day} --hold --store out -- touch out")
        lab.replace_key()
        lab.anna(f"lote job release held{day}; lote job wait held{day}")

        lab.work(day)
        lab.operate(f"lote backup {folder}/backup{day}; lote restore {folder}/backup{day} --data-dir {folder}/r{day}")
        wait_for("a healthy status", lambda: not lab.problems(), 90, 0.5)

    lab.damage_input()
    lab.work(901)
    lab.close()
