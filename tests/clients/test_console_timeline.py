"""The timeline in a browser: who runs where, which machine is reserved, and when a waiting job starts."""

from __future__ import annotations

import json
import re
import shutil
from datetime import datetime, timedelta

import pytest
from browsing import expect, faults, link, settled, sign_in
from harness.console_layout import FAINT
from harness.promises import RIGHTS_ARE_KEPT, promise
from harness.signed_in import Person
from harness.unix_users import new_user_id
from lote_cluster import wait_for
from typed import typed

pytest.importorskip("playwright.sync_api")
pytestmark = [pytest.mark.once, pytest.mark.skipif(not shutil.which("chromium"), reason="there is no Chromium")]


@pytest.fixture
def lab(own_cluster, tmp_path):
    """One machine with two GPUs and two workers, and two users."""
    cluster = own_cluster("timeline", variables={"LOTE_GPUS": "2"}, is_shared=True)
    cluster.start()
    cluster.lote("pool", "create", "p", "--machines", "--wait")
    return cluster, *(Person(cluster, tmp_path, name, new_user_id()) for name in ("anna", "ben"))


def submit(person: Person, job: str, options: str, *command: str) -> None:
    code, _, said = person("job", "submit", "--pool", "p", "--id", job, *options.split(), "--", *command)
    assert code == 0, said


def parse(text: str) -> datetime:
    return datetime.fromisoformat(text.replace("Z", "+00:00"))


def started(person: Person, job: str) -> datetime:
    info = lambda: person.send("GET", f"/jobs/{job}/tasks/1").json()["executionInfo"]
    return parse(wait_for("its start", lambda: info().get("startTime")))


def times(locator) -> list[datetime]:
    return [parse(text) for text in locator.locator("time").evaluate_all("(all) => all.map((one) => one.dateTime)")]


def test_a_waiting_job_starts_when_the_task_before_it_has_to_end(lab, gate, visit, browser):
    cluster, anna, ben = lab
    submit(anna, "hers", "--gpus 1 --time-limit 2h", *gate.words)
    free = started(anna, "hers") + timedelta(hours=2)
    # Planned times are rounded up to the minute.
    free += -timedelta(seconds=free.second, microseconds=free.microsecond) % timedelta(minutes=1)
    submit(ben, "his", "--gpus 2 --time-limit 1h", *gate.words)
    submit(ben, "huge", "--gpus 3", "true")

    page = settled(visit(json.loads(ben("console", "--print", "--output", "json")[1])["link"]), "/jobs/his")
    expect(page.locator("#progress")).to_contain_text(re.compile(r"when anna's job @\d+ hers has to end"))
    assert times(page.locator(".start")) == [free]
    page.get_by_role("link", name="Show the pool's timeline").click()
    machine = page.locator(".machine")
    expect(machine).to_have_count(1)
    expect(machine).to_contain_text("1 of 2 GPUs")
    expect(machine).to_contain_text(re.compile(r"Reserved for @\d+ his \(ben\)"))
    assert times(machine) == [free, free + timedelta(hours=1)]
    assert times(page.locator("#waiting")) == [free, free], "as the next start, and in the reason"
    expect(page.locator("#waiting tr", has_text="huge")).to_contain_text("blocked until you fix a problem")

    # The GPU band spans five hours, and the present is at a fifth of its width.
    assert page.locator(".ticks > *").all_inner_texts() == ["−1 h", "now", "+1 h", "+2 h", "+3 h"]
    hers, his = page.evaluate(
        """[...[...document.querySelectorAll('.band')].at(-1).querySelectorAll('path')]
            .map((path) => path.getBBox()).map(({ x, width, height }) => [x, x + width, height])"""
    )
    assert hers[:2] + his[:2] == pytest.approx([20, 60, 60, 80], abs=1)
    assert his[2] == 2 * hers[2]
    assert not faults(page)
    for scheme in ("dark", "light"):
        page.emulate_media(color_scheme=scheme)
        assert not page.evaluate(FAINT)

    plain = sign_in(browser.new_context(java_script_enabled=False).new_page(), link(cluster))
    plain.goto(page.base + "/timeline?after=99999&ahead=never")
    assert plain.locator(".band text").all_text_contents() == ["@1 hers (anna)", "@2 his (ben)"] * 2
    assert plain.goto(page.base + "/timeline?job=none").status == 404
    plain.context.close()

    cluster.lote("job", "cancel", "hers")
    expect(machine).to_contain_text("2 of 2 GPUs")
    expect(machine).not_to_contain_text("Reserved")


def test_a_retry_gets_no_start_time_behind_a_task_of_unknown_length(lab, gate, visit):
    cluster, anna, ben = lab
    submit(ben, "his", "--gpus 2", "false")
    wait_for("its end", lambda: ben.send("GET", "/jobs/his").json()["state"] == "completed")
    submit(anna, "hers", "--gpus 1", *gate.words)
    started(anna, "hers")
    assert ben("job", "retry", "his")[0] == 0
    page = settled(visit(link(cluster)), "/jobs/his")
    expect(page.locator(".start")).to_contain_text("Next start: not known yet")
    expect(page.locator("#progress")).to_contain_text("which has no time limit")
    settled(page, "/timeline")
    expect(page.locator(".machine p")).to_contain_text("behind a task without a time limit")
    assert page.locator(".band a:not(.estimate)").count() == 0


def test_another_account_sees_the_room_in_use_without_names(lab, gate, visit, tmp_path):
    cluster, anna, _ = lab
    submit(anna, "private-1", "--gpus 1", *gate.words)
    started(anna, "private-1")
    submit(anna, "private-2", "--gpus 2", "true")
    cluster.lote("account", "add", "team", "--to", str(tmp_path / "team"))
    said = typed(tmp_path / "team", tmp_path)("console", "--print", "--output", "json")[1]
    page = settled(visit(json.loads(said)["link"]), "/timeline")
    expect(page.locator(".machine")).to_contain_text("1 of 2 GPUs")
    expect(page.locator(".machine")).to_contain_text("Reserved for a job of another account")
    with promise(RIGHTS_ARE_KEPT):
        assert "private" not in page.content() and "anna" not in page.content()
