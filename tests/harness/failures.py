"""Tells xtask which tests failed or were skipped, and which may get a second try (`xtask/src/pytest.rs`)."""

from __future__ import annotations

import json
from collections import Counter
from pathlib import Path

import pytest

from harness.promises import BrokenPromise

_ends_its_module = pytest.StashKey[bool]()


def pytest_addoption(parser):
    parser.addoption("--failures", type=Path, help="write the failed tests to this file, as JSON")


def pytest_configure(config):
    # Under xdist the controlling process gets the reports of all others.
    if config.option.failures and not hasattr(config, "workerinput"):
        config.pluginmanager.register(Recorder(config.option.failures))


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_teardown(item, nextitem):
    item.stash[_ends_its_module] = nextitem is None or nextitem.path != item.path


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item, call):
    report = yield
    if call.excinfo and _breaks_a_promise(call.excinfo.value):
        report.final = "it broke a promise"
    elif call.when == "teardown" and item.stash.get(_ends_its_module, False):
        # Running this test alone would not repeat what the others did to the fixtures that they share.
        report.final = "it failed while shared fixtures ended"
    return report


def _breaks_a_promise(error: BaseException | None) -> bool:
    """Also looks behind an error that a `finally` or another fixture raised afterwards."""
    if error is None:
        return False
    behind = [error.__context__, *getattr(error, "exceptions", [])]
    return isinstance(error, BrokenPromise) or any(map(_breaks_a_promise, behind))


class Recorder:
    def __init__(self, path: Path):
        self.path = path
        #: For each failed test, why it gets no second try; None if it gets one.
        self.failed: dict[str, str | None] = {}
        #: How many tests were skipped, by reason.
        self.skipped: Counter[str] = Counter()
        self.passed = 0
        self.finished = 0

    def pytest_runtest_logreport(self, report):
        if report.failed:
            test = _without_group(report.nodeid)
            self.failed[test] = self.failed.get(test) or getattr(report, "final", None)
        elif report.skipped and not hasattr(report, "wasxfail"):
            self.skipped[report.longrepr[2].removeprefix("Skipped: ")] += 1
        self.passed += report.passed and report.when == "call"
        # xdist makes up the phase of a test whose process crashed.
        self.finished += report.when not in ("setup", "call")

    def pytest_collectreport(self, report):
        if report.failed:
            self.failed[report.nodeid] = "pytest could not collect it"

    def pytest_sessionfinish(self, session):
        is_complete = self.finished >= session.testscollected
        report = {"is_complete": is_complete, "passed": self.passed, "failed": self.failed, "skipped": self.skipped}
        self.path.write_text(json.dumps(report))


def _without_group(test: str) -> str:
    """xdist appends `@GROUP` to the name of a test, and pytest cannot find the test by that name."""
    name, at, group = test.rpartition("@")
    return name if at and "]" not in group else test
