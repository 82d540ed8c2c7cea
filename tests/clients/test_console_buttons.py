"""A button leaves the cluster in the same state as its command. Each test clicks on one twin, and types for the other."""

from __future__ import annotations

import json
import re
import shutil
import subprocess

import pytest
from browsing import expect, link, press, settled, sign_in
from harness.console_forms import create, farm, job_of
from harness.signed_in import link as link_of
from harness.small_lab import lab, people
from harness.terminals import in_terminal
from jobs import ready_nodes
from lote_cluster import binary, wait_for

__all__ = ["farm", "lab", "people"]
pytest.importorskip("playwright.sync_api")
pytestmark = [pytest.mark.once, pytest.mark.skipif(not shutil.which("chromium"), reason="there is no Chromium")]


FACTS = ("state", "priority", "active", "running", "succeeded", "failed", "start")


@pytest.fixture
def visit(browser):
    """Like the common fixture, but a page may get refusals, which the browser reports in its log."""
    pages, errors = [], []

    def visit(address: str):
        pages.append(browser.new_context().new_page())
        pages[-1].on("pageerror", lambda error: errors.append(str(error)))
        return sign_in(pages[-1], address)

    yield visit
    for page in pages:
        page.context.close()
    assert errors == []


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

    assert "until you press “Release”" in press(page, "Hold")
    farm.lote("job", "hold", typed)
    assert assert_same(farm, clicked, typed, "disabled") != waiting

    assert "“Start now” ends that wait" in press(page, "Release")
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
    page.get_by_label("GPUs").fill("two")
    assert "is not a number of GPUs" in press(page, "Change")
    page.get_by_label("GPUs").fill("")
    page.get_by_label("Memory").fill("100M")
    press(page, "Change")
    farm.lote("job", "set", typed, "--priority", "7", "--memory", "100M")
    assert assert_same(farm, clicked, typed, "disabled")["priority"] == 7
    assert "100 MiB" in page.inner_text("#progress"), "the page shows the result of its own action"

    page.get_by_text("Time limit and resources").click()
    page.get_by_label("Memory").fill("4")
    assert "write 4G" in press(page, "Change")
    farm.lote("job", "set", typed, "--memory", "4")

    assert "is being cancelled" in press(page, "Cancel …")
    farm.lote("cancel", typed)
    assert_same(farm, clicked, typed, "completed")

    press(page, "Delete …")
    farm.lote("job", "delete", typed)
    for job in (clicked, typed):
        wait_for(f"{job} is gone", lambda job=job: farm.sdk.is_gone(lambda: farm.sdk.get_job(job)))


def test_a_deletion_asks_about_the_jobs_that_need_the_job(farm, page):
    farm.lote("submit", "--pool", "farm", "--id", "needed", "--hold", "--shell", "true")
    farm.lote("submit", "--pool", "farm", "--id", "needing", "--after", "needed", "--shell", "true")

    press(settled(page, "/jobs/needed"), "Delete …")
    assert re.search(r"the waiting tasks of job @\d+ needing will not run", page.questions[0]), page.questions


def test_ended_tasks_are_not_cancelled(farm, page):
    farm.lote("submit", "--pool", "farm", "--id", "half-ended", "--hold", "--array", "1-2", "--shell", "true")
    farm.lote("cancel", "half-ended", "1")
    settled(page, "/jobs/half-ended?state=all")

    page.get_by_label("Choose 1").check()
    assert "Nothing was cancelled" in press(page, "Cancel chosen")
    assert page.questions == ["Cancel 1 task? Tasks that have ended stay as they are."]


def test_a_reader_sees_the_size_of_a_pool(farm, visit):
    page = settled(visit(link(farm, "--read-only")), "/pools/farm")
    expect(page.locator("main")).to_contain_text("This pool has a fixed size of 1 node.")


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
    shown = in_terminal([str(binary()), "show", typed, "--data-dir", str(farm.data_dir)], 60, 200)
    assert "1 failed, 1 cancelled" in "\n".join(shown)
    assert "failed 1 cancelled 1" in " ".join(farm.lote("show", typed).split())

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


def test_a_released_job_runs_after_its_dependency_or_is_skipped(farm, page):
    for outcome, script in (("done", "true"), ("skipped", "false")):
        farm.lote("submit", "--pool", "farm", "--id", outcome, "--hold", "--shell", script)
        clicked, typed = twins(farm, outcome, "--hold", "--after", outcome)
        assert "still waiting" in press(settled(page, f"/jobs/{clicked}"), "Release")
        farm.lote("job", "release", typed)
        assert_same(farm, clicked, typed, "disabled")

        farm.lote("job", "release", outcome)
        assert assert_same(farm, clicked, typed, "completed")["succeeded"] == (outcome == "done")


def test_one_task_one_group_and_chosen_tasks_are_retried_and_cancelled(farm, page, gate):
    fixed = gate.folder / "fixed"
    script = f"test {{}} = 4 && {gate.wait}; test -e {fixed} || exit $(({{}} % 3 + 1))"
    clicked, typed = twins(farm, "single", "--array", "1-4", script=script)

    def assert_counts(**counts: int) -> None:
        for job in (clicked, typed):
            wait_for(f"{counts} in {job}", lambda job=job: counts.items() <= state(farm, job).items())
        assert_same(farm, clicked, typed, "active")

    assert_counts(failed=3, running=1)
    fixed.touch()
    press(settled(page, f"/jobs/{clicked}/1"), "Retry")
    farm.lote("retry", typed, "--tasks", "1")
    assert_counts(succeeded=1)

    settled(page, f"/jobs/{clicked}?state=failed").get_by_label("Choose 2").check()
    press(page, "Retry chosen")
    farm.lote("retry", typed, "--tasks", "2")
    assert_counts(succeeded=2)

    settled(page, f"/jobs/{clicked}").locator("#failures").get_by_role("button", name="Retry").click()
    (group,) = json.loads(farm.lote("job", "failures", typed, "--output", "json"))["groups"]
    farm.lote("retry", typed, "--group", str(group["group"]))
    assert_counts(succeeded=3)

    press(settled(page, f"/jobs/{clicked}/4"), "Cancel …")
    farm.lote("cancel", typed, "4")
    assert assert_same(farm, clicked, typed, "completed")["failed"] == 1


def test_a_pool_with_running_tasks_is_not_deleted(farm, page, gate):
    farm.lote("submit", "--pool", "farm", "--id", "busy", "--shell", gate.wait)
    wait_for("its task", gate.waiting)
    command = [binary(), "pool", "delete", "farm", "--data-dir", farm.data_dir]
    refused = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)

    said = press(settled(page, "/pools/farm"), "Delete …")
    assert refused.returncode == 1 and said[1:40] in refused.stderr
    assert farm.sdk.get_pool("farm").state == "active" and gate.waiting()


def test_two_users_change_only_their_own_jobs(people, visit):
    anna, ben = people
    anna.submit("--id hers --hold", "echo private")
    anna.submit("--id shared --hold --share", "echo public")
    hers, his = visit(link_of(anna)), visit(link_of(ben))

    assert "echo private" not in settled(his, "/jobs/hers").inner_text("main")
    expect(settled(his, "/jobs/shared").locator("main")).to_contain_text("echo public")
    expect(his.get_by_role("button", name="Release")).to_have_count(0)
    ben.refused("job release shared")

    press(settled(hers, "/jobs/shared"), "Release")
    expect(his.locator(".log pre")).to_have_text("public\n")

    expect(his.locator("[data-no-copy]")).to_contain_text("only its owner and operators")
    assert "echo public" not in settled(his, "/new/job?like=shared").content()

    settled(hers, "/jobs/shared").get_by_role("link", name="Run again with changes").click()
    hers.wait_for_url("**/new/job?*")
    create(hers)
    copy = job_of(hers)
    anna.waits_until(copy, "done")
    assert anna.ok(f"logs {copy}") == "public\n"

    his.locator("header summary").click()
    his.get_by_role("button", name="Sign out").click()
    expect(his.get_by_role("heading", name="Sign in")).to_be_visible()
    press(settled(hers, "/jobs/hers"), "Release")
    anna.waits_until("hers", "done")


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

    for button, command in (("Reboot when idle", "reboot"), ("Reboot now …", "reboot"), ("Reimage …", "reimage")):
        booted = {pool: sdk.get_node(pool, nodes[pool]).last_boot_time for pool in pools}
        said = press(page, button)
        assert said.split(" ", 1)[1].rstrip(".") in farm.lote("node", command, typed, nodes[typed])
        for pool, before in booted.items():
            wait_for("its restart", lambda pool=pool, old=before: ready_nodes(sdk, pool, 1)[0].last_boot_time != old)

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


def test_a_schedule_is_paused_resumed_ended_and_deleted(farm, page, tmp_path):
    schedules = clicked, typed = "clicked", "typed"
    for schedule in schedules:
        times = ["--every", "1d", "--start-after", "2099-01-01T00:00Z"]
        (tmp_path / schedule).write_text(schedule)
        task = ["--file", str(tmp_path / schedule), "--shell", "true"]
        farm.lote("schedule", "create", schedule, "--pool", "farm", *times, *task)
    assert farm.lote("storage", "ls").count("lote-files-") == 2

    def states() -> list[str]:
        listed = farm.lote("schedule", "list", "--output", "json")
        return [schedule["state"] for schedule in json.loads(listed)["schedules"]]

    steps = [("Pause", "disable", "disabled"), ("Resume", "enable", "active"), ("End …", "end", "completed")]
    for button, command, expected in steps:
        press(settled(page, f"/schedules/{clicked}"), button)
        farm.lote("schedule", command, typed)
        wait_for(f"both are {expected}", lambda expected=expected: states() == [expected] * 2)

    press(page, "Delete …")
    farm.lote("schedule", "delete", typed)
    wait_for("both are gone", lambda: not states())
    assert "lote-files-" not in farm.lote("storage", "ls")


def test_deleting_a_schedule_removes_only_the_uploads_of_its_owner(lab, people, visit):
    anna, ben = people
    anna.store("PUT", "/lote-files-hers?restype=container").expect(201)
    job = {"poolInfo": {"poolId": "slots"}, "metadata": [{"name": "lote-files", "value": "lote-files-hers"}]}
    plan = {"schedule": {"doNotRunUntil": "2099-01-01T00:00:00Z"}, "jobSpecification": job}
    page = visit(link(lab))
    page.on("dialog", lambda dialog: dialog.accept())

    for owner, remains in [(ben, True), (anna, False)]:
        owner.send("POST", "/jobschedules", {"id": owner.name, **plan}).expect(201)
        press(settled(page, f"/schedules/{owner.name}"), "Delete …")
        assert ("lote-files-hers" in lab.lote("storage", "ls")) == remains


def test_files_folders_and_containers_are_deleted(farm, page, tmp_path):
    (tmp_path / "old").mkdir()
    for name in ("a", "ab", "old/a", "older"):
        (tmp_path / name).write_text("text")
    containers = clicked, typed = "clicked", "typed"
    for container in containers:
        farm.lote("storage", "cp", str(tmp_path), f"lote:{container}")

    def files(container: str) -> list[str]:
        return [file["name"] for file in json.loads(farm.lote("storage", "ls", container, "--output", "json"))]

    for name, remaining in [("a", ["ab", "old/", "older"]), ("old/", ["ab", "older"])]:
        press(settled(page, f"/storage?container={clicked}&delete=yes&name={name}"), "Delete")
        farm.lote("storage", "rm", "--yes", f"lote:{typed}/{name}")
        assert files(clicked) == files(typed) == remaining

    press(settled(page, f"/storage?container={clicked}&delete=yes"), "Delete")
    farm.lote("storage", "rm", "--yes", f"lote:{typed}")
    assert not set(containers) & set(farm.lote("storage", "ls").split())


def test_tokens_the_versions_hold_and_the_number_of_copies(members, visit):
    members.found()
    members.lote = lambda *arguments: members.ok(*arguments, "--data-dir", str(members.data("c1")))
    page = visit(link(members))
    page.on("dialog", lambda dialog: dialog.accept())

    def tokens() -> list[dict]:
        return [token for token in members.operate("token", "list")["tokens"] if token["state"] == "valid"]

    def state() -> tuple:
        is_held = bool(members.operate("status")["version"]["heldSince"])
        terms = [(token["role"], token["usesLeft"]) for token in tokens()]
        return terms, is_held, members.operate("storage", "status")["copiesWanted"]

    commands = {
        "Create": lambda: members.lote("token", "create"),
        "Revoke": lambda: members.lote("token", "revoke", tokens()[0]["id"]),
        "Hold": lambda: members.lote("upgrade", "hold"),
        "Release …": lambda: members.lote("upgrade", "release"),
    }
    by_command = []
    for command in commands.values():
        command()
        by_command.append(state())

    for button, expected in zip(commands, by_command, strict=True):
        press(settled(page, "/cluster"), button)
        assert state() == expected, button

    settled(page, "/storage").get_by_label("Copies of each file").fill("3")
    press(page, "Set")
    clicked = state()
    members.lote("storage", "copies", "1")
    assert state() != clicked
    members.lote("storage", "copies", "3")
    assert state() == clicked


def test_the_search_finds_a_job_by_the_command_of_a_later_task(farm, page):
    submit = [binary(), "submit", "--data-dir", farm.data_dir, "--pool", "farm", "--id", "sweep", "--hold"]
    subprocess.run([*submit, "echo", "size", "{}", ":::", "4", "301"], stdin=subprocess.DEVNULL, check=True)
    for query, count in [("size 4", 1), ("size 301", 1), ("size {}", 1), ("size 5", 0)]:
        expect(settled(page, f"/find?q={query}").locator("main a[href$='/jobs/sweep']")).to_have_count(count)
