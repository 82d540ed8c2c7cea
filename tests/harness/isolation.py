"""Keeps the caller's variables and home folder from the tests, and each test's from the next."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

# A submission in a lab names the caller's variables with these endings on standard error.
SECRET_SUFFIXES = ("TOKEN", "SECRET", "PASSWORD", "API_KEY", "ACCESS_KEY")


def _listed(verb: str) -> tuple[str, ...]:
    lines = Path(__file__).with_name("variables.txt").read_text().splitlines()
    return tuple(line.split()[1] for line in lines if line.startswith(f"{verb} "))


def pytest_configure():
    dropped = _listed("drop")
    for name in os.environ.keys() - _listed("keep"):
        if name.startswith(dropped) or name.upper().endswith(SECRET_SUFFIXES):
            del os.environ[name]
    os.environ.update(setting.split("=") for setting in _listed("set"))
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
