"""The packages that xtask has built, and the line that `lote service install` prints for other machines."""

from __future__ import annotations

import os
import re
from pathlib import Path

import pytest
from manual import lines_of


@pytest.fixture(scope="module")
def packages() -> Path:
    folder = os.environ.get("LOTE_PACKAGES")
    if not folder:
        pytest.skip("no packages were made for this selection of tests")
    return Path(folder)


def only(packages: Path, pattern: str) -> Path:
    (found,) = packages.glob(pattern)
    return found


def join_line(output: str) -> str:
    (shown,) = lines_of("docs/guides/lab.md", "install --join")
    (line,) = re.findall(shown.replace("…", r"\S+"), output)
    return line
