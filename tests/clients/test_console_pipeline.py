"""The console shows a stored job's pipeline and its present tasks, in a real browser."""

from __future__ import annotations

import json
import re
import shutil

import pytest
from browsing import expect, faults, settled
from harness.console_layout import FAINT
from harness.promises import RIGHTS_ARE_KEPT, promise
from harness.small_lab import User, lab, people

__all__ = ["lab", "people"]
pytest.importorskip("playwright.sync_api")
pytestmark = [pytest.mark.once, pytest.mark.skipif(not shutil.which("chromium"), reason="there is no Chromium")]

STAGES = ["u1000-rna-trim", "u1000-rna-align", "u1000-rna-mark-duplicates", "u1000-rna-count", "u1000-rna-report"]
#: The texts that do not fit into their boxes.
OVERFLOWING = """[...document.querySelectorAll('.stage text')].filter((text) => {
    const [own, box] = [text, text.parentNode.querySelector('rect')].map((one) => one.getBoundingClientRect());
    return own.right > box.right || own.height < 14;
}).map((text) => text.textContent)"""


def upload(user: User, path: str, text: str) -> None:
    (user.folder / "upload").write_text(text)
    user.ok(f"storage cp upload lote:{path}")


def make(user: User, name: str, inputs: str, options: str = "") -> None:
    user.ok(f"make {name} {options} --each lote:{inputs}/ --store {{.}}.{name}", f"cat {{}} >{{.}}.{name}")


def graph_of(user: User, visit, job: str):
    return settled(visit(json.loads(user.ok("console --print --output json"))["link"]), f"/jobs/{job}?view=graph")


def test_five_stages_are_readable_and_the_stale_one_is_marked(people, visit, tmp_path):
    anna, _ = people
    trim, align, mark, count, report = STAGES
    for path in ("reads/a.fq", "reads/b.fq", "genome/ref"):
        upload(anna, path, "one")
    make(anna, trim, "reads")
    make(anna, align, trim)
    make(anna, mark, align, "--input lote:genome/")
    make(anna, count, mark)
    anna.ok(f"make {report} --input lote:{count}/ --input lote:{trim}/ --store all", "cat a.* b.* >all")

    page = graph_of(anna, visit, align)
    rows = page.locator("#graph tbody tr")
    expect(rows.locator("th")).to_have_text(STAGES)
    expect(rows.locator(".state")).to_have_text(["current"] * 5)

    upload(anna, "genome/ref", "two")
    after = "inputs are not current"
    expect(rows.locator(".state")).to_have_text(["current", "current", "not current", after, after], timeout=30_000)
    expect(page.locator(".stage[data-state=failed]")).to_contain_text("2 tasks, 2 to run")
    expect(page.locator("#graph .warning")).to_contain_text(mark)
    page.screenshot(path=tmp_path / "graph.png")

    assert page.viewport_size["width"] == 1280
    assert page.locator(".scrolled").first.evaluate("(part) => part.scrollWidth <= part.clientWidth")
    assert page.evaluate(OVERFLOWING) == []
    assert faults(page) == []
    for scheme in ("dark", "light"):
        page.emulate_media(color_scheme=scheme)
        assert page.evaluate(FAINT) == []
    page.set_viewport_size({"width": 390, "height": 844})
    assert page.evaluate("document.documentElement.scrollWidth <= innerWidth")
    page.set_viewport_size({"width": 1280, "height": 860})

    # A job of one task has the tab too, and a deleted job's stage stays.
    anna.ok(f"job delete {trim}")
    page.locator(".pipeline a", has_text=report).click()
    page.get_by_role("link", name="Graph", exact=True).click()
    expect(rows.locator("th")).to_have_text([f"{trim} (its job was deleted)", *STAGES[1:]], timeout=30_000)

    # The stages after a deleted one stay in the graph of an earlier one.
    anna.ok(f"job delete {mark}")
    settled(page, f"/jobs/{align}?view=graph")
    expect(rows.locator("th")).to_contain_text([trim, align, f"{mark} (its job was deleted)", count, report])


def test_a_stage_shows_only_its_present_tasks(people, visit):
    anna, _ = people
    for name in ("kept-1", "kept-2", "removed-done", "removed-failed"):
        upload(anna, f"samples/{name}", name)
    stage = ("make checked --each lote:samples/ --store {}.ok", "grep -v failed {} >{}.ok")
    assert anna(*stage[0].split(), stage[1])[0] == 1
    for name in ("removed-done", "removed-failed"):
        anna.ok(f"storage rm lote:samples/{name}")
    anna.ok(*stage)

    page = settled(visit(json.loads(anna.ok("console --print --output json"))["link"]), "/jobs/checked")
    expect(page.locator("#tasks td.input")).to_have_text([re.compile("kept-1"), re.compile("kept-2")])
    expect(page.locator("#progress .chips")).to_contain_text("0 failed")
    assert "removed" not in page.inner_text("main")
    assert re.search(r"(?m)^tasks +2 done$", anna.sees("show checked"))

    settled(page, "/")
    bar = page.locator("#jobs tbody tr", has_text="checked").locator("svg.strip")
    expect(bar.locator("path")).to_have_class(["done"])
    assert bar.evaluate("(bar) => bar.firstChild.getBBox().width >= bar.viewBox.baseVal.width")


def test_a_user_sees_only_the_stages_that_they_may_read(people, visit):
    anna, ben = people
    upload(anna, "sources/a.txt", "one")
    make(anna, "hidden-before", "sources")
    make(anna, "shown", "hidden-before", "--share")
    make(anna, "hidden-after", "shown")

    expect(graph_of(anna, visit, "shown").locator(".stage")).to_have_count(3)
    page = graph_of(ben, visit, "shown")
    expect(page.locator("#graph tbody th")).to_have_text(["shown"])
    expect(page.locator("#graph .state")).to_have_text(["cannot be checked"])
    with promise(RIGHTS_ARE_KEPT):
        assert "hidden-after" not in page.content()
        assert "hidden-before" not in page.inner_text("#graph table")


@pytest.mark.timeout(300)
def test_a_large_pipeline_is_cut_off(people, visit):
    _, ben = people
    upload(ben, "seed/a.txt", "one")
    make(ben, "hub", "seed")
    for number in range(30):
        ben.ok(f"submit --id spoke-{number} --input lote:hub/ --store out touch out")

    page = graph_of(ben, visit, "hub")
    expect(page.locator(".stage")).to_have_count(30)
    expect(page.locator("#graph")).to_contain_text("may have more stages")
