"""The console tells jobs apart, opens a job of one task on that task, and offers only what will work."""

from __future__ import annotations

import os
import re
import shutil

import browsing
import pytest
from browsing import expect, faults, press, settled
from harness.console_layout import CUT_OFF
from harness.promises import RIGHTS_ARE_KEPT, promise
from harness.signed_in import link
from harness.small_lab import AZURE, lab, people
from harness.submitter import ann, cluster, folder, lote

__all__ = ["ann", "cluster", "folder", "lab", "people"]
pytestmark = [pytest.mark.once, pytest.mark.skipif(not shutil.which("chromium"), reason="there is no Chromium")]


def fact(page, name: str):
    return page.locator(f'[data-fact="{name}"] dd')


def test_a_training_is_found_watched_and_given_more_time(people, gate, visit):
    anna, ben = people
    job = anna.submit("--gpus 1 --time-limit 1h", f"echo epoch 17; {gate.wait}")
    anna.waits_until(job, "running")
    ben.submit("--id his --gpus 2", "echo private")

    page = visit(link(anna))
    expect(page.locator("#jobs tbody tr")).to_have_count(2)
    expect(page.locator("#jobs .wide time")).to_have_count(1)
    assert page.evaluate("document.documentElement.scrollWidth <= innerWidth")
    ben.ok("job hold his")
    with promise(RIGHTS_ARE_KEPT):
        for path in ("", "/jobs/his"):
            assert "private" not in page.request.get(page.base + path).text()
        for action in ("hold", "release", "start-now", "priority", "retry", "end", "delete"):
            form = {"what": action, "job": "his", "priority": "-1"}
            headers = {"Origin": page.base.removesuffix("/lote/ui")}
            assert page.request.post(f"{page.base}/do", form=form, headers=headers).status == 403, action
    page.get_by_role("link", name="mine").click()
    expect(page.locator("#jobs tbody tr")).to_have_count(1)
    expect(page.locator("#jobs tbody th")).to_contain_text(f"{job} · anna")
    expect(page.locator('td[data-label="GPUs"]')).to_have_text("1")
    for column in ("Machine", "Run time"):
        expect(page.locator(f'td[data-label="{column}"]')).not_to_be_empty()

    page.get_by_role("link", name="echo epoch 17").click()
    expect(fact(page, "command")).to_contain_text("echo epoch 17")
    expect(fact(page, "resources")).to_contain_text("1 GPU")
    expect(fact(page, "time left")).to_have_text(re.compile(r"5\d min"))
    expect(page.locator("#use")).to_contain_text("of memory")
    expect(page.locator(".log pre")).to_have_text("epoch 17\n")
    assert not page.locator("#chosen").count() and not faults(page)

    page.locator("summary", has_text="Time limit").click()
    for time, answer in (("6h", "Only an operator"), ("2h", "has been updated")):
        body = {"what": "needs", "job": anna.show(job)["job"], "time": time}
        origin = {"Origin": page.base.removesuffix("/lote/ui"), "Accept": "application/json"}
        assert answer in page.request.post(f"{page.base}/do", form=body, headers=origin).text()
    page.get_by_label("Time for each task").fill("3h")
    assert "has been updated" in press(page, "Change")
    expect(fact(page, "time limit")).to_have_text("3 h 0 min")
    page.set_viewport_size({"width": 390, "height": 844})
    assert not page.evaluate(CUT_OFF)

    expect(settled(page, "/cluster").locator("#hosts")).to_contain_text("1 of 2 in use")
    for wanted in ("anna", job):
        expect(settled(page, f"/find?q={wanted}").locator("#found li")).to_have_count(1)


def test_no_page_speaks_azure(people, gate, visit):
    anna, _ = people
    anna.waits_until(anna.submit("--id late --array 1-2 --time-limit 1s", gate.wait), "failed")
    page = visit(link(anna))
    for path in ("", "/jobs/late", "/jobs/late/1", "/jobs/late?view=events", "/pools", "/pools/slots", "/nodes"):
        assert not AZURE.search(settled(page, path).inner_text("main")), path
    expect(page.locator("header [aria-current]")).to_have_text("Machines")


@pytest.mark.skipif(os.getuid() != 0, reason="only root can become another user")
def test_a_retry_that_needs_a_terminal_is_shown_as_its_command(cluster, folder, ann, visit):
    submit = ("job", "submit", "--id", "hers", "--here", "--wait", "--array", "1-2")
    assert lote(cluster, folder, ann, *submit, "--", "cat", "mended").returncode == 1

    page = visit(browsing.link(cluster))
    for path in ("/jobs/hers/1", "/jobs/hers"):
        expect(settled(page, path).locator(".instead")).to_contain_text("lote retry @")
        expect(page.get_by_role("button", name="Retry")).to_have_count(0)

    (folder / "mended").touch()
    command = page.inner_text(".instead code").split()
    assert lote(cluster, folder, ann, *command[1:], "--wait").returncode == 0
    expect(page.locator(".instead")).to_have_count(0)


def test_an_open_page_follows_the_sharing_of_its_job(people, gate, visit):
    anna, ben = people
    ben.submit("--id opened --array 1-2", gate.wait)
    page = settled(visit(link(anna)), "/jobs/opened")
    expect(page.locator("#closed")).to_have_count(1)

    ben.ok("job set opened --share true")
    expect(page.locator("#tasks tbody tr")).not_to_have_count(0)
    ben.ok("job set opened --share false")
    with promise(RIGHTS_ARE_KEPT):
        expect(page.locator("#tasks")).to_have_count(0)
