"""A user's project folder on a workstation, in which `lote make` runs stages."""

from __future__ import annotations

import json
import os
import shlex
import uuid
from pathlib import Path

import pytest

from harness.workstation import Desk, new_desk


class Project:
    def __init__(self, desk: Desk, name: str | None = None):
        self.desk = desk
        self.path = desk.home / (name or f"p{uuid.uuid4().hex[:8]}")
        desk(f"mkdir -p {self.path}")

    def __call__(self, line: str, code: int = 0) -> str:
        """Runs a line of shell in the folder, and returns all that it has printed."""
        return self.desk(f"cd {self.path}; {line}", code)

    def make(self, arguments: str, code: int = 0) -> dict:
        """Runs a stage, and returns its report, which has to agree with its exit code."""
        notes = self.desk.home / "notes"
        printed = self(f"lote make --output json {arguments} 2>{notes} || {{ s=$?; cat {notes} >&2; exit $s; }}", code)
        report, _ = json.JSONDecoder().raw_decode(printed)
        assert report["current"] == (code == 0), printed
        return report

    def ran(self, arguments: str) -> int:
        """Runs a stage that succeeds, and returns how many tasks it has run."""
        return self.make(arguments)["submitted"]

    def stops(self, arguments: str, kind: str) -> str:
        """Runs a stage that has to stop for this kind of reason, and returns its message."""
        [problem] = self.make(arguments, 1)["problems"]
        assert problem["kind"] == kind, problem
        return problem["message"]

    def write(self, name: str, text: str) -> None:
        path = self.path / name
        missing = [folder for folder in path.parents if not folder.exists()]
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
        for made in [path, *missing]:
            os.chown(made, self.desk.user, self.desk.user)

    def words(self, name: str) -> str:
        return " ".join((self.path / name).read_text().split())

    def set_aside(self, name: str) -> list[str]:
        """The versions of a file that Lote has set aside."""
        copies = sorted(self.path.glob(f".lote-make/old/*/{name}"))
        return [" ".join(copy.read_text().split()) for copy in copies]


def files_in(folder: Path) -> dict[str, bytes]:
    """The content of each file, apart from the record of `lote make`."""
    files = {str(path.relative_to(folder)): path for path in folder.rglob("*") if path.is_file()}
    return {name: path.read_bytes() for name, path in files.items() if not name.startswith(".lote-make/")}


def stage(name: str, line: str, options: str = "") -> str:
    return f"{name} {options} {shlex.quote(line)}"


@pytest.fixture(scope="module")
def desk():
    with new_desk() as desk:
        desk("lote up --detach")
        yield desk


@pytest.fixture
def project(desk):
    return Project(desk)
