"""Random histories of a pipeline in the user's folder. Whenever it exits with 0, its results have to be those of a
plain run on a clean copy, and Lote must have lost nothing."""

from __future__ import annotations

import random
import re
import shlex
import shutil
import subprocess
from dataclasses import dataclass
from pathlib import Path

import pytest
from harness import folder_stages
from harness.folder_stages import Project, files_in
from harness.promises import NOTHING_IS_LOST, promise

pytestmark = [pytest.mark.once, pytest.mark.timeout(600)]

desk = folder_stages.desk

STEPS = 6
STOPS_MAX = 8
#: Tasks are not compared by a file in /run whose path they hide, so a fault can be planted there.
HOOK = "/r''un/hook"
BODY = f'{{ . {HOOK} {{}}; . ./f.sh; echo VERSION; sed "s/^/{{/}} $k /" {{}}; }}'
#: How the first stage's tasks write their results.
STYLES = [
    "BODY > OUT",
    "set -C; BODY > OUT",
    "[ -e OUT ] || BODY > OUT",
    "BODY > OUT.tmp; mv OUT.tmp OUT",
    "BODY >> OUT",
    "mkdir OUT.d; BODY > OUT.d/x; cp OUT.d/x OUT",
    "BODY > OUT.tmp; split -l2 --additional-suffix=.a OUT.tmp OUT-; rm OUT.tmp",
    "[ -e OUT.ckpt ] || cat f.sh {} > OUT.ckpt; BODY > OUT; cat OUT.ckpt >> OUT; rm OUT.ckpt",
]
FAULTS = {
    "fail": "exit 1",
    "kill the task": "kill -9 $$",
    "kill the client": "kill -9 $(cat ~/client)",
    "kill the queue": "kill -9 $(cat ~/client) $(cat ~/queue)",
}
CHANGES = ["edit", "add", "remove", "rename", "touch", "script", "line", "delete", "alter", "unrelated", *FAULTS]


@dataclass
class Stage:
    name: str
    line: str
    each: str | None = None

    def run_plainly(self, folder: Path) -> None:
        for path in sorted(folder.glob(self.each)) if self.each else [folder]:
            line = self.line.replace(f". {HOOK}", ":").replace("{}", str(path.relative_to(folder)))
            line = line.replace("{/.}", path.stem).replace("{/}", path.name)
            subprocess.run(["bash", "-ec", line], cwd=folder, check=True)


class History:
    def __init__(self, project: Project, seed: int, options: str, clean: Path):
        self.project = project
        self.random = random.Random(seed)
        self.options = options
        self.clean = clean
        self.style = STYLES[seed % len(STYLES)]
        self.folder = self.random.choice(["out", "out", ".", "in"])
        self.has_second_stage = self.random.random() < 0.4
        self.finds_files = self.random.random() < 0.3
        self.version = 1
        self.log: list[str] = []
        self.sources: dict[str, str] = {}
        self.edits: list[bytes] = []

        project(f"mkdir -p {self.folder} two")
        self.plant(":")
        self.put("f.sh", "k=0\n")
        for name in "abc":
            self.put(f"in/{name}.txt", self.text())

    def text(self) -> str:
        return "".join(f"w{self.random.randrange(999)}\n" for _ in range(self.random.randint(1, 4)))

    def put(self, path: str, text: str) -> None:
        self.sources[path] = text
        self.project.write(path, text)

    def remove(self, path: str) -> None:
        del self.sources[path]
        (self.project.path / path).unlink()

    def plant(self, line: str) -> None:
        self.project.desk.as_root(f"echo {shlex.quote(line)} >{HOOK}; chmod 644 {HOOK}")

    def stages(self) -> list[Stage]:
        line = self.style.replace("BODY", BODY).replace("OUT", self.folder + "/{/.}.a")
        stages = [Stage("one", line.replace("VERSION", f"v{self.version}"), "in/*.txt")]
        folder, pattern = self.folder, "*.a"
        if self.has_second_stage:
            stages.append(Stage("two", "sort -r {} > two/{/.}.b", f"{folder}/{pattern}"))
            folder, pattern = "two", "*.b"

        files = f"$(find {folder} -name '{pattern}')" if self.finds_files else f"{folder}/{pattern}"
        return [*stages, Stage("merge", f"cat {files} | sort > merged")]

    def command(self, stage: Stage, options: str = "") -> str:
        each = f"--each '{stage.each}'" if stage.each else ""
        return f"lote make {stage.name} {self.options} {options} {each} {shlex.quote(stage.line)}"

    def try_stage(self, stage: Stage, options: str = "") -> str | None:
        """Returns why the stage has stopped. Only `--fresh` may make a file disappear that no task removes."""
        before = files_in(self.project.path)
        printed = self.project(f"{self.command(stage, options)} || echo STOPPED")
        vanished = before.keys() - files_in(self.project.path).keys()
        with promise(NOTHING_IS_LOST):
            assert options or all(name.endswith((".tmp", ".ckpt")) for name in vanished), (self.log, vanished)
        return printed if printed.endswith("STOPPED\n") else None

    def run_script(self) -> None:
        """Runs all stages, and follows the remedy of each stop."""
        for stage in self.stages():
            options = ""
            for _ in range(STOPS_MAX):
                stop = self.try_stage(stage, options)
                if stop is None:
                    break
                remedy = stop.splitlines()[-2]
                self.log.append(remedy)
                if prune := re.search("`(lote make --prune .*?)`", remedy):
                    self.project(prune[1])
                else:
                    assert "--fresh" in remedy, (self.log, stop)
                    options = "--fresh"
            assert stop is None, self.log

    def check(self) -> None:
        shutil.rmtree(self.clean, ignore_errors=True)
        for folder in ["in", "two", self.folder]:
            (self.clean / folder).mkdir(parents=True, exist_ok=True)
        for path, text in self.sources.items():
            (self.clean / path).write_text(text)
        for stage in self.stages():
            stage.run_plainly(self.clean)

        files = files_in(self.project.path)
        expected = files_in(self.clean)
        assert {name: files.get(name) for name in expected} == expected, self.log

        kept = {path.read_bytes() for path in self.project.path.rglob("*") if path.is_file()}
        with promise(NOTHING_IS_LOST):
            assert kept.issuperset(self.edits), self.log

        again = self.project("; ".join(map(self.command, self.stages())))
        assert again.count(", 0 to run") == len(self.stages()), (self.log, again)

    def run_with_fault(self, fault: str, victim: str) -> None:
        self.plant(f'[ "$1" != {victim} ] || {{ {FAULTS[fault]} || :; }}')
        self.project(
            "pgrep -of 'lote up' >~/queue; "
            f"sh -c 'echo $$ >~/client; exec \"$@\"' - {self.command(self.stages()[0], '--fresh')} || :"
        )
        self.plant(":")
        if fault == "kill the queue":
            self.project("lote up --detach")

    def change(self) -> None:
        change = self.random.choice(CHANGES)
        self.log.append(change)
        inputs = sorted(path for path in self.sources if path.endswith(".txt"))
        results = sorted(files_in(self.project.path).keys() - self.sources.keys())
        one = self.random.choice(inputs)
        result = self.project.path / self.random.choice(results)
        new = f"in/n{len(self.log)}.txt"

        if change == "edit" or change in FAULTS:
            self.put(one, self.text())
        if change in FAULTS:
            self.run_with_fault(change, one)
        if change in ("add", "rename"):
            self.put(new, self.text() if change == "add" else self.sources[one])
        if change == "rename" or (change == "remove" and len(inputs) > 1):
            self.remove(one)
        if change == "touch":
            self.project("find . -name .lote-make -prune -o -type f -exec touch {} +")
        if change == "script":
            self.put("f.sh", f"k={self.random.randrange(99)}\n")
        if change == "line":
            self.version += 1
        if change == "unrelated":
            self.put(f"notes{len(self.log)}.md", "x")
        if change == "delete":
            result.unlink()
        if change == "alter":
            result.write_text(result.read_text() + f"mine {len(self.log)}\n")
            self.edits.append(result.read_bytes())


def follow_history(desk, seed: int, options: str, clean: Path) -> None:
    history = History(Project(desk), seed, options, clean)
    for step in range(STEPS + 1):
        if step > 0:
            history.change()
        history.run_script()
        history.check()


@pytest.mark.parametrize(("seed", "options"), [(2, ""), (7, ""), (12, "--bring always")])
def test_a_few_histories(desk, tmp_path, seed, options):
    follow_history(desk, seed, options, tmp_path)


@pytest.mark.parametrize("seed", range(100, 400))
def test_many_histories(desk, tmp_path, seed):
    follow_history(desk, seed, "--bring always" if seed % 3 == 0 else "", tmp_path)
