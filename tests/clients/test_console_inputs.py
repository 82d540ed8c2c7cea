"""The console names a task by its input for those who may read its job, and shows a sweep as a table that sorts."""

from __future__ import annotations

import shutil

import pytest
from browsing import expect, faults, settled
from harness.console_layout import CUT_OFF
from harness.promises import RIGHTS_ARE_KEPT, promise
from harness.signed_in import Person, link, submit
from harness.unix_users import new_user_id
from lote_cluster import Cluster, wait_for

pytest.importorskip("playwright.sync_api")
pytestmark = [pytest.mark.once, pytest.mark.skipif(not shutil.which("chromium"), reason="there is no Chromium")]


@pytest.fixture(scope="module")
def people(tmp_path_factory):
    cluster = Cluster("inputs", workers=1, is_shared=True)
    try:
        cluster.start()
        cluster.lote("pool", "create", "p", "--nodes", "1", "--slots", "4", "--wait")
        yield [Person(cluster, tmp_path_factory.mktemp("home"), name, new_user_id()) for name in ("anna", "ben")]
    finally:
        cluster.remove()


def test_only_readers_of_a_job_see_its_inputs(people, gate, visit):
    anna, ben = people
    script = f'case "$0" in *cat*) echo truncated >&2; exit 1;; esac; {gate.wait}'
    submit(anna, "photos", "--", "sh", "-c", script, ":::", "private <b>cat.jpg", "private dog.jpg")
    counts = lambda: anna.send("GET", "/jobs/photos/taskcounts").json()["taskCounts"]
    wait_for("both tasks", lambda: counts()["failed"] == counts()["running"] == 1)
    hers, his = settled(visit(link(anna)), "/jobs/photos"), visit(link(ben))
    expect(hers.locator("#failures h2")).to_have_text("Why 1 task failed")
    for part in ("#failures", "#tasks td.input", "#picked h2"):
        expect(hers.locator(part)).to_contain_text("private <b>cat.jpg")
    wait_for("the grid", lambda: hers.evaluate("Boolean(document.querySelector('canvas').find)"))
    hers.locator("canvas").hover(position={"x": 66, "y": 7})
    expect(hers.locator(".tip")).to_have_text("private dog.jpg (2): running")

    node = anna.send("GET", "/jobs/photos/tasks/2").json()["nodeInfo"]["nodeId"]
    of_job = [f"/jobs/photos{rest}" for rest in ("/2", "?view=times", "?view=events")]
    read = lambda page, path: page.request.get(page.base + path).text()
    for path in [*of_job, f"/nodes/p/{node}", "/stuck?for=0", "/find?q=photos/2", "/map/photos/name/2"]:
        assert "private dog.jpg (2)" in read(hers, path), path
        with promise(RIGHTS_ARE_KEPT):
            assert "dog.jpg" not in read(his, path), path
    assert "photos › 2" in read(his, f"/nodes/p/{node}")


def test_a_sweep_sorts_by_its_parameters_across_pages(people, visit):
    anna, _ = people
    lists = [":::", "0.1", "1e-4", "0.01", ":::", *map(str, range(1, 41))]
    submit(anna, "sweep", "--hold", "--", "true", "--lr", "{1}", "--seed={2}", *lists)
    page = settled(visit(link(anna)), "/jobs/sweep")
    rows = page.locator("#tasks tbody tr")
    for name, first in [("lr", ["1e-4", "1"]), ("seed", ["0.1", "1"]), ("seed", ["0.1", "40"])]:
        page.locator("#tasks thead a", has_text=name).click()
        expect(rows.first.locator(".input")).to_have_text(first)
    expect(page.locator("[aria-sort=descending]")).to_have_text("seed")
    page.get_by_role("link", name="Next page").click()
    expect(rows).to_have_count(20)
    expect(rows.last.locator(".input")).to_have_text(["0.01", "1"])
    assert not faults(page)
    page.set_viewport_size({"width": 390, "height": 844})
    assert not page.evaluate(CUT_OFF)
    expect(page.locator("#tasks thead a", has_text="lr")).to_be_visible()


def test_a_resumed_job_shows_the_latest_run_of_old_and_new_tasks(people, visit):
    anna, _ = people
    command = ["--wait", "--", "sh", "-c", 'case "$0 $AZ_BATCH_JOB_ID" in "b more") exit 1;; esac', ":::", "a", "b"]
    submit(anna, "more", *command, code=1)
    submit(anna, "more", "--resume", *command, "c")
    page = settled(visit(link(anna)), "/jobs/more")
    expect(page.locator("#tasks td.input")).to_have_text(["a", "b", "c"])
    expect(page.locator("#tasks .state")).to_have_text(["done"] * 3)
    assert page.request.get(page.base + "/map/more").text().split() == ["d3", "1*3"]
    settled(page, "/jobs/more?view=results")
    expect(page.locator("#results")).to_contain_text("left no files")


def test_copy_needs_no_https(people, visit):
    anna, _ = people
    submit(anna, "copied", "--hold", "--", "echo", "hello")
    page = settled(visit(link(anna)), "/jobs/copied?view=settings")
    # Browsers trust the loopback address. On any other, a page of plain HTTP has no clipboard object.
    page.evaluate("delete Navigator.prototype.clipboard")
    page.get_by_role("button", name="Copy").click()
    expect(page.locator("#said")).to_have_text("Copied.")
    page.locator("header input").press("Control+V")
    expect(page.locator("header input")).to_have_value(page.locator("#settings pre").first.inner_text())
