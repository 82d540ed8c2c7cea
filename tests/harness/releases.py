"""The binaries of earlier releases."""

from __future__ import annotations

import lzma
import os
import shutil
from pathlib import Path

import pytest

#: A folder for each release, with its binary and the larger data folders that it wrote.
RELEASES = Path(__file__).resolve().parents[2] / os.environ.get("LOTE_COMPAT", "target/compat")

#: The only release whose members and commands work together with this build's.
LAST_RELEASE = "6313fcf9"


@pytest.fixture
def released(folder, request) -> Path:
    """The program of the last release, or of the one that the test's parameter names."""
    return unpack_release(getattr(request, "param", LAST_RELEASE), folder)


def unpack_release(name: str, folder: Path) -> Path:
    """The program of a release."""
    return _unpack(name, folder / "released-lote")


def release(name: str, folder: Path) -> str:
    """The program of a release, in a folder that other releases may share."""
    return str(_unpack(name, folder / f"lote-{name}"))


def _unpack(name: str, program: Path) -> Path:
    packed = RELEASES / name / "lote.xz"
    if not packed.exists():
        pytest.skip(f"{packed} is not there")

    with lzma.open(packed) as source, program.open("wb") as target:
        shutil.copyfileobj(source, target)
    program.chmod(0o755)
    return program
