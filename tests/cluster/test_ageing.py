"""A lab passes years without a restart by hand."""

from __future__ import annotations

import json

import pytest
from harness.moved_clock import DAY, MovedClock
from harness.promises import NOTHING_IS_LOST, promise
from lote_cluster import wait_for
from multi_user_lab import Lab

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(900)]


class AgeingLab(Lab):
    def __init__(self, network, folder):
        self.clock = MovedClock(folder)
        super().__init__(network, folder, **self.clock.variables)
        self.backups = folder / "backups"
        self.nightly = f"lote backup --keep 2 --every 1d {self.backups}"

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
        self.operate(f"lote account key remove {old} --yes")

    def work(self, job: str, text: str) -> None:
        """Sends the text through `--file`, `--store` and a snapshot."""
        self.anna(f"grep -qsx '{text}' input || echo {text} >input")
        self.anna(f"lote submit --id {job} --wait --begin 1s --file input --store out -- cp input out")
        self.anna(f"lote storage cp lote:lote-results-$(id -u)/{job}/1/out ../{job}")
        self.anna("lote run --here --bring always --shell 'tr a-z A-Z <input >copy'")
        with promise(NOTHING_IS_LOST):
            assert self.anna(f"cat ../{job} copy; rm copy") == f"{text}\n{text.upper()}\n"

    def damage(self, text: str) -> None:
        """Damages the chunks that contain the text, and lets the cluster read them."""
        chunks = self.folder.glob("coordinator/coordinator/chunks/chunks/*/*")
        damaged = [chunk for chunk in chunks if text.encode() in chunk.read_bytes()]
        assert damaged
        for chunk in damaged:
            chunk.write_bytes(b"rot!")
        self.operate("! lote storage verify")

    def restore(self, name: str, options: str = "") -> set[str]:
        """Restores the newest backup, and returns the names of the files that it lacks."""
        newest = max(self.backups.glob("lote-*"))
        report = self.operate(f"lote restore {newest} {options} --data-dir {self.folder / name} --output json")
        return {file["name"] for file in json.loads(report).get("lostFiles", [])}


def test_a_lab_passes_900_days(network, folder):
    lab = AgeingLab(network, folder)
    lab.work("first", "the first input")
    lab.operate(lab.nightly)

    for day in (30, 400, 900):
        lab.clock.suspend(day * DAY - lab.clock.slept)
        assert "backup" in lab.problems(), "no backup ran during the suspend"

        lab.anna(f"lote submit --id held{day} --hold --store out -- touch out")
        lab.replace_key()
        lab.anna(f"lote job release held{day}; lote job wait held{day}")
        text = f"the input of day {day}"
        lab.work(f"day{day}", text)

        # The status warns before the backup fails, and the backup still restores all other files.
        lab.damage(text)
        assert "lost_files" in lab.problems()
        lab.operate(f"! {lab.nightly}")
        lost = lab.restore(f"incomplete{day}", "--allow-lost-files")
        assert {name for name in lost if name.endswith("/out")} == {f"day{day}/1/out"}

        # The same jobs upload the lost content again.
        lab.work(f"again{day}", text)
        wait_for("the repair", lambda: "lost_files" not in lab.problems(), 90, 0.5)
        lab.operate(lab.nightly)
        with promise(NOTHING_IS_LOST):
            assert lab.restore(f"complete{day}") == set()
        wait_for("a healthy status", lambda: not lab.problems(), 90, 0.5)

    lab.close()
