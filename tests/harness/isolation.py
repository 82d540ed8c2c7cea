"""Keeps the caller's variables and home folder from the tests, and each test's from the next."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

#: `lote`, Azure's clients and Slurm's commands read variables that begin with these. xtask removes the same.
PREFIXES = ("LOTE_", "AZURE_", "AZ_BATCH_", "SLURM", "SBATCH_", "SQUEUE_", "SACCT_", "SINFO_", "CUDA_", "XDG_")


def settings() -> set[str]:
    """The names of the variables that configure the tests themselves."""
    lines = Path(__file__).with_name("settings.txt").read_text().splitlines()
    return {line.split()[0] for line in lines if line.startswith("LOTE_")}


def pytest_configure():
    for name in os.environ.keys() - settings():
        if name.startswith(PREFIXES):
            del os.environ[name]
    # These tools keep themselves in the caller's home, which the tests do not get.
    for name, folder in {"CARGO_HOME": ".cargo", "RUSTUP_HOME": ".rustup"}.items():
        os.environ.setdefault(name, str(Path.home() / folder))


def _own_home(tmp_path_factory):
    """Sets `HOME` to a new folder, and afterwards restores all variables."""
    before = dict(os.environ)
    os.environ["HOME"] = str(tmp_path_factory.mktemp("home"))
    yield
    for name in os.environ.keys() - before.keys():
        del os.environ[name]
    os.environ.update(before)


# One for each scope, so that the fixtures of a session or module have a home of their own, too.
session_home = pytest.fixture(_own_home, scope="session", autouse=True, name="session_home")
module_home = pytest.fixture(_own_home, scope="module", autouse=True, name="module_home")
own_home = pytest.fixture(_own_home, autouse=True, name="own_home")
