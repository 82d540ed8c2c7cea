"""A button leaves the cluster in the same state as its command. Each test clicks on one twin, and types for the other."""

from __future__ import annotations

import json
import shutil

import pytest
from browsing import expect, link, press, settled
from harness.console_forms import farm
from jobs import ready_nodes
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
    shown = json.loads(farm.lote("show", job, "--output", "json").replace(job, "JOB"))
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

    assert "still waiting" in press(page, "Release")
    farm.lote("job", "release", typed)
    assert assert_same(farm, clicked, typed, "disabled") == waiting
    assert page.questions == []

    press(page, "Start now …")
    farm.lote("job", "release", typed)
    assert_same(farm, clicked, typed, "completed")
    assert len(page.questions) == 1


def test_a_waiting_job_is_changed_cancelled_and_deleted(farm, page):
    clicked, typed = twins(farm, "changed", "--hold", "--memory", "900M")
    settled(page, f"/jobs/{clicked}")

    page.get_by_text("Priority", exact=True).click()
    page.get_by_label("Priority, −1000 to 1000").fill("7")
    press(page, "Set")
    page.get_by_text("Time limit and resources").click()
    page.get_by_label("Memory").fill("100M")
    press(page, "Change")
    farm.lote("job", "set", typed, "--priority", "7", "--memory", "100M")
    assert assert_same(farm, clicked, typed, "disabled")["priority"] == 7
    assert "100 MiB" in page.inner_text("#progress"), "the page shows the result of its own action"

    assert "is being cancelled" in press(page, "Cancel …")
    farm.lote("cancel", typed)
    assert_same(farm, clicked, typed, "completed")

    press(page, "Delete …")
    farm.lote("job", "delete", typed)
    for job in (clicked, typed):
        wait_for(f"{job} is gone", lambda job=job: farm.sdk.is_gone(lambda: farm.sdk.get_job(job)))


def test_cancelled_tasks_are_retried_only_after_a_question(farm, page, gate):
    clicked, typed = twins(farm, "mixed", "--array", "1-2", script=f"test {{}} = 2 && {gate.wait}")
    wait_for("the second tasks", lambda: len(gate.waiting()) == 2)
    settled(page, f"/jobs/{clicked}?state=all")

    page.get_by_label("Choose 2").check()
    press(page, "Cancel chosen")
    farm.lote("cancel", typed, "2")
    assert_same(farm, clicked, typed, "completed")
    expect(page.locator("#progress .chips a")).to_have_text(["0 done", "1 failed", "1 cancelled", "all"])
    expect(page.locator("#failures h2")).to_have_text("Why 1 task failed")

    gate.open()
    press(page, "Retry 2 tasks …")
    farm.lote("retry", typed)
    assert page.questions[-1] == "Run 2 tasks again (1 failed, 1 cancelled)?"
    retries = f"{clicked}-retry-1", f"{typed}-retry-1"
    assert assert_same(farm, *retries, "completed")["succeeded"] == 1

    # The retry counts in the table, in the events, and on the page of the first run's task.
    expect(page.locator('#tasks td[data-label="Retries"]')).to_have_text(["1", "1"])
    expect(settled(page, f"/jobs/{clicked}?view=events").locator(f'a[href$="{retries[0]}/2"]').first).to_be_visible()
    expect(settled(page, f"/jobs/{clicked}/2").get_by_role("link", name="Show its latest run")).to_be_visible()
    expect(page.get_by_role("button", name="Retry")).to_have_count(0)

    settled(page, f"/jobs/{clicked}")
    assert "that later run stays" in press(page, "Delete …")
    farm.lote("job", "delete", typed)
    assert_same(farm, *retries, "completed")


def test_a_node_is_disabled_and_a_pool_is_resized_and_deleted(farm, page):
    sdk = farm.sdk
    pools = clicked, typed = "clicked", "typed"
    for pool in pools:
        farm.lote("pool", "create", pool, "--nodes", "1")
    nodes = {pool: ready_nodes(sdk, pool, 1)[0].id for pool in pools}

    settled(page, f"/nodes/{clicked}/{nodes[clicked]}")
    for button, command, expected in (("Disable", "disable", "disabled"), ("Enable", "enable", "enabled")):
        said = press(page, button)
        assert said.split(" ", 1)[1].rstrip(".") in farm.lote("node", command, typed, nodes[typed])
        assert [sdk.get_node(pool, nodes[pool]).scheduling_state for pool in pools] == [expected] * 2

    settled(page, f"/pools/{clicked}")
    page.get_by_role("spinbutton", name="Nodes").fill("0")
    press(page, "Resize")
    farm.lote("pool", "resize", typed, "--nodes", "0")
    assert [sdk.get_pool(pool).target_dedicated_nodes for pool in pools] == [0, 0]

    press(page, "Delete …")
    farm.lote("pool", "delete", typed)
    for pool in pools:
        wait_for(f"{pool} is gone", lambda pool=pool: sdk.is_gone(lambda: sdk.get_pool(pool)))


def test_a_drain_and_its_end(farm, page):
    def worker() -> dict:
        (host,) = json.loads(farm.lote("status", "--output", "json"))["hosts"]
        return {"name": host["name"], "state": host["state"], "reason": host.get("drain", {}).get("reason")}

    name = worker()["name"]
    by_command = []
    for command in ("drain", "resume"):
        farm.lote("host", command, name)
        by_command.append(worker())

    settled(page, "/cluster")
    for button, expected in zip(("Drain", "Resume"), by_command, strict=True):
        press(page, button)
        assert worker() == expected

    farm.lote("host", "drain", name, "--at", "8h", "--reason", "new disk")
    expect(settled(page, "/cluster").locator("#hosts")).to_contain_text("drain planned for")
    press(page, "Cancel the drain")
    assert worker() == by_command[-1]
