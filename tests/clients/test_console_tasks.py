"""The tasks of a job in the console: where they failed, one log after another, and what is done with many at once."""

from __future__ import annotations

import re
import shutil

import pytest
from browsing import faults, link, settled, sign_in, submit
from jobs import ready_nodes
from lote_cluster import Cluster, free_ports, wait_for
from sdk import load as load_sdk

playwright = pytest.importorskip("playwright.sync_api")
pytestmark = [pytest.mark.once, pytest.mark.skipif(not shutil.which("chromium"), reason="there is no Chromium")]

SCRIPT = (
    "n={}; [ $n -lt 90 ] || [ $n -gt 99 ] || { echo no license >&2; exit 3; }; "
    '[ $((n % 25)) != 0 ] || { echo "no texture skin_$n" >&2; exit 1; }; echo frame $n'
)
#: Of these, 90 to 99 lack a license, and 4 others a texture.
FRAMES = 110


@pytest.fixture(scope="module")
def farm():
    cluster = Cluster("tasks")
    try:
        cluster.start()
        cluster.sdk = load_sdk(cluster.endpoints)
        cluster.sdk.create_pool(cluster.sdk.pool("farm", nodes=2, slots=8))
        ready_nodes(cluster.sdk, "farm", 2)
        submit(cluster, "frames", f"1-{FRAMES}", SCRIPT)
        wait_for("its end", lambda: '"completed"' in cluster.lote("show", "frames", "--output", "json"), 60)
        yield cluster
    finally:
        cluster.remove()


#: The places of the tasks below each pixel of the grid's first row.
FIRST_ROW = """() => {
  const canvas = document.querySelector("canvas[data-map]");
  return canvas.find ? [...Array(canvas.clientWidth).keys()].map((x) => canvas.find(x, 2)?.[0] ?? -1) : [];
}"""


def place_of_task(page, number: int) -> dict:
    """In the grid of a job whose tasks are numbered from 1."""
    row = wait_for("the grid", lambda: page.evaluate(FIRST_ROW))
    columns = max(row) + 1
    side = row.count(0)
    down, right = divmod(number - 1, columns)
    return {"x": row.index(0) + (right + 0.5) * side, "y": (down + 0.5) * side}


def click_task(page, number: int, **how) -> None:
    page.locator("canvas[data-map]").click(position=place_of_task(page, number), **how)


def submit_held(farm, job: str, numbers: str, gate) -> None:
    submit(farm, job, numbers, gate.wait)
    # Until then a warning stands above the grid, which would move away from the pointer when the warning goes.
    wait_for("a running task", lambda: farm.sdk.task_counts(job).task_counts.running)


def delete_job(farm, page, job: str) -> None:
    # An open page would ask for the deleted job, and the browser would log the 404.
    page.close()
    farm.sdk.delete_job(job)


def test_the_list_shows_where_a_job_failed_without_a_script(farm, browser):
    context = browser.new_context(java_script_enabled=False)
    page = sign_in(context.new_page(), link(farm))
    strip = page.locator("#jobs .strip")
    # A page waits only briefly for a strip to be drawn, and without a script no update brings it.
    wait_for("the strip", lambda: page.reload() and strip.locator(".failed").count())
    assert strip.get_attribute("aria-label") == "96 done, 14 failed"
    (width,) = re.findall(r"^0 0 (\d+) 14$", strip.get_attribute("viewBox"))
    failed = strip.locator(".failed").get_attribute("d")
    assert (width, failed) == (str(FRAMES), "M24 7h1M49 7h1M74 7h1M89 7h11")
    page.get_by_role("link", name="frames", exact=True).click()
    page.wait_for_url(re.compile("/lote/ui/jobs/frames$"))
    assert page.locator("#map .strip").is_visible()
    page.locator("a.view", has_text="no license").click()
    page.wait_for_url(re.compile("group="))
    assert page.locator("a.pick").all_inner_texts() == [str(number) for number in range(90, 100)]
    context.close()


def test_reading_one_log_after_another_moves_nothing(farm, visit):
    page = visit(link(farm))
    settled(page, "/jobs/frames")
    log = page.locator("#picked .log pre")
    reason = page.locator("#failures tr", has_text="no license")
    letter = reason.locator(".reason").inner_text()
    reason.locator("a.view").click()
    playwright.expect(page.locator("a.pick")).to_have_count(10)
    playwright.expect(log).to_have_text("no license\n")
    assert page.locator("canvas[data-map]").get_attribute("data-lit") == letter
    assert not faults(page)
    # In one step, because a live update may replace the row.
    page.evaluate("""document.querySelector('a.pick[href$="task=93"]').scrollIntoView({ block: "center" })""")
    # Not by the wheel, which moves the page some time after the call has returned.
    page.evaluate("scrollBy(0, 60)")
    place = lambda: page.evaluate("[scrollY, document.querySelector('.tasks').getBoundingClientRect().top]")
    before = place()
    page.locator("a.pick", has_text="93").click()
    for key, task in (("j", "94"), ("j", "95"), ("k", "94")):
        page.keyboard.press(key)
        playwright.expect(page.locator("#picked h2")).to_have_text(task)
        playwright.expect(page.locator("tr[aria-current] a.pick")).to_have_text(task)
    assert place() == before
    # The address has it all.
    assert re.search(r"group=\d+&task=94$", page.url)
    page.reload()
    playwright.expect(page.locator("#picked h2")).to_have_text("94")
    page.go_back()
    playwright.expect(page.locator("a.pick")).to_have_count(14)


def test_the_grid_names_what_is_under_the_pointer(farm, visit):
    page = visit(link(farm))
    settled(page, "/jobs/frames")
    letter = page.locator("#failures tr", has_text="no license").locator(".reason").inner_text()
    click_task(page, 95)
    playwright.expect(page.locator(".tip")).to_have_text(f"95: failed, reason {letter}")
    playwright.expect(page.locator("#picked h2")).to_have_text("95")
    click_task(page, 101)
    playwright.expect(page.locator("#picked .log pre")).to_have_text("frame 101\n")


def test_a_range_is_cancelled_in_three_clicks_and_one_question(farm, visit, gate):
    submit_held(farm, "long", "1-200", gate)
    page = visit(link(farm))
    asked = []
    page.on("dialog", lambda dialog: (asked.append(dialog.message), dialog.accept()))
    settled(page, "/jobs/long")
    click_task(page, 100)
    playwright.expect(page.locator("#picked h2")).to_have_text("100")
    click_task(page, 150, modifiers=["Shift"])
    playwright.expect(page.locator("#chosen output")).to_have_text("51 chosen")
    page.get_by_role("button", name="Cancel chosen").click()
    playwright.expect(page.locator("#said")).to_contain_text("cancelling 51 of the tasks", timeout=20_000)
    assert asked == ["Cancel 51 tasks? Tasks that have ended stay as they are."]
    ended = [int(task.id) for task in farm.sdk.list_tasks("long") if task.state == "completed"]
    assert sorted(ended) == list(range(100, 151))
    # Rows are chosen in the same way, and what is written as well.
    settled(page, "/jobs/long?state=all")
    assert page.locator("a.pick").all_inner_texts()[:3] == ["1", "2", "3"]
    page.get_by_label("Choose 3", exact=True).click()
    page.get_by_label("Choose 7", exact=True).click(modifiers=["Shift"])
    page.get_by_label("Tasks", exact=True).fill("6-9, 200")
    playwright.expect(page.locator("#chosen output")).to_have_text("8 chosen")
    refused = page.request.post(
        f"{page.base}/do",
        form={"what": "end-chosen", "job": "long", "tasks": "none"},
        headers={"origin": page.base.removesuffix("/lote/ui")},
    )
    assert refused.status == 400 and "the job has no such task" in refused.text()
    delete_job(farm, page, "long")


def test_news_between_pressing_and_releasing_do_not_swallow_the_click(farm, visit, gate):
    submit_held(farm, "slow", "1-40", gate)
    page = visit(link(farm))
    settled(page, "/jobs/slow")
    page.locator("canvas[data-map]").hover(position=place_of_task(page, 30))
    page.mouse.down()
    farm.lote("job", "cancel", "slow", "40")
    playwright.expect(page.get_by_role("navigation", name="Which tasks")).to_contain_text("1 cancelled")
    page.mouse.up()
    playwright.expect(page.locator("#picked h2")).to_have_text("30")
    delete_job(farm, page, "slow")


def test_a_chosen_range_outlasts_news(farm, visit, gate):
    submit_held(farm, "kept", "1-200", gate)
    page = visit(link(farm))
    settled(page, "/jobs/kept?state=all")
    click_task(page, 100)
    playwright.expect(page.locator("#picked h2")).to_have_text("100")
    click_task(page, 150, modifiers=["Shift"])
    playwright.expect(page.locator("#chosen output")).to_have_text("51 chosen")
    row = page.locator("tr", has=page.get_by_label("Choose 20", exact=True))
    before = row.text_content()
    farm.lote("job", "cancel", "kept", "20")
    playwright.expect(row).not_to_have_text(before)
    playwright.expect(page.locator("#chosen output")).to_have_text("51 chosen")
    delete_job(farm, page, "kept")


def test_a_log_is_followed_from_when_its_task_begins(farm, visit, gate, second_gate):
    submit(farm, "first", "1-1", gate.wait)
    submit(farm, "second", "1-1", f"echo begun >&2; {second_gate.wait}", "--after", "first")
    page = settled(visit(link(farm)), "/jobs/second?state=all&task=1")
    follows = page.locator("#picked [data-following]")
    playwright.expect(page.locator("#picked")).to_contain_text("no log until the task starts")
    gate.open()
    playwright.expect(follows).to_be_checked(timeout=30_000)
    playwright.expect(page.locator("#picked .log pre")).to_have_text("begun\n", timeout=30_000)
    farm.lote("job", "cancel", "second")


def test_logs_go_on_after_the_coordinator_was_away(own_cluster, browser):
    cluster = own_cluster("away", workers=1, ports=free_ports())
    cluster.start()
    sdk = load_sdk(cluster.endpoints)
    sdk.create_pool(sdk.pool("farm", nodes=1, slots=4))
    ready_nodes(sdk, "farm", 1)
    submit(cluster, "two", "1-2", "echo begun {}; exit 1")
    page = sign_in(browser.new_context().new_page(), link(cluster))
    settled(page, "/jobs/two?state=all&task=1")
    log = page.locator("#picked .log pre")
    playwright.expect(log).to_have_text("begun 1\n", timeout=20_000)
    cluster.stop()
    page.keyboard.press("j")
    playwright.expect(page.locator("#said")).to_contain_text("does not answer")
    cluster.start()
    playwright.expect(page.locator("#outdated")).to_be_hidden(timeout=30_000)
    playwright.expect(log).to_have_text("begun 2\n", timeout=30_000)
    page.context.close()
