"""A button leaves the cluster in the same state as its command. Each test clicks on one twin, and types for the other."""

from __future__ import annotations

import json
import shutil

import pytest
from browsing import expect, link, press, settled
from harness.console_forms import farm
from lote_cluster import wait_for

__all__ = ["farm"]
pytest.importorskip("playwright.sync_api")
pytestmark = [pytest.mark.once, pytest.mark.skipif(not shutil.which("chromium"), reason="there is no Chromium")]


FACTS = ("state", "priority", "active", "running", "succeeded", "failed", "start")


@pytest.fixture
def page(farm, visit):
    """It agrees to every question, and keeps them in `page.questions`."""
    page = visit(link(farm))
    page.questions = []
    page.on("dialog", lambda dialog: (page.questions.append(dialog.message), dialog.accept()))
    return page


def twins(farm, name: str, *options: str, script: str = "true") -> tuple[str, str]:
    jobs = f"{name}-clicked", f"{name}-typed"
    for job in jobs:
        farm.lote("submit", "--pool", "farm", "--id", job, *options, "--shell", script)
    return jobs


def state(farm, job: str) -> dict:
    """What a user can learn about a job, without its name."""
    shown = json.loads(farm.lote("inspect", "job", job, "--output", "json").replace(job, "JOB"))
    return {key: shown[key] for key in FACTS}


def assert_same(farm, clicked: str, typed: str, expected_state: str) -> dict:
    for job in (clicked, typed):
        wait_for(f"{job} is {expected_state}", lambda job=job: state(farm, job)["state"] == expected_state)
    assert state(farm, clicked) == state(farm, typed)
    return state(farm, clicked)


@pytest.mark.parametrize("option", ["after", "begin"])
def test_a_hold_and_its_release_keep_the_other_conditions(farm, page, option):
    farm.lote("submit", "--pool", "farm", "--id", f"before-{option}", "--hold", "--shell", "true")
    value = {"after": "before-after", "begin": "2099-01-01T00:00Z"}[option]
    clicked, typed = twins(farm, option, f"--{option}", value)
    waiting = assert_same(farm, clicked, typed, "disabled")
    settled(page, f"/jobs/{clicked}")
    expect(page.get_by_role("button", name="Release")).to_have_count(0)

    press(page, "Hold")
    farm.lote("job", "hold", typed)
    assert assert_same(farm, clicked, typed, "disabled") != waiting

    assert "still waits" in press(page, "Release")
    farm.lote("job", "release", typed)
    assert assert_same(farm, clicked, typed, "disabled") == waiting
    assert page.questions == []

    press(page, "Start now …")
    farm.lote("job", "release", typed)
    assert_same(farm, clicked, typed, "completed")
    assert len(page.questions) == 1
