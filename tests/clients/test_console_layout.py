"""The console's layout and contrast on phones, on tablets and at 200 % zoom, on every page that its links lead to."""

from __future__ import annotations

import re
import shutil
from urllib.parse import parse_qsl, urlsplit

import pytest
from browsing import link, press, settled, submit
from harness.console_layout import CUT_OFF, FAINT
from harness.gates import Gate
from jobs import ready_nodes
from lote_cluster import Cluster, wait_for
from sdk import load as load_sdk

playwright = pytest.importorskip("playwright.sync_api")
pytestmark = [pytest.mark.once, pytest.mark.skipif(not shutil.which("chromium"), reason="there is no Chromium")]

#: A phone, a laptop at 200 %, and a tablet.
WIDTHS = (390, 640, 820)
NO_PAGES = re.compile("/lote/ui/(file|node-file|blob|zip|map|assets|help|out)")


@pytest.fixture(scope="module")
def farm():
    """A cluster with something on each page."""
    cluster = Cluster("looks")
    try:
        cluster.start()
        sdk = load_sdk(cluster.endpoints)
        sdk.create_pool(sdk.pool("farm", nodes=2, slots=4))
        ready_nodes(sdk, "farm", 2)
        long = "a-job-with-a-name-as-long-as-programs-give-them-without-an-end"
        submit(
            cluster, long, "1-30", 'echo "texture not found: /a/long/path/without/any/space.exr" >&2; exit $(({} % 3))'
        )
        wait_for("its end", lambda: '"completed"' in cluster.lote("show", long, "--output", "json"), 60)
        with Gate() as gate:
            submit(cluster, "slow", "1-20", gate.wait)
            # The job's page moves while its tasks start.
            wait_for(
                "a task in each slot", lambda: len(gate.waiting()) == sdk.task_counts("slow").task_counts.running == 8
            )
            yield cluster
    finally:
        cluster.remove()


def kind(url: str) -> tuple[str, int, str]:
    """Two pages of one kind show other things in the same way."""
    parts = urlsplit(url)
    view = dict(parse_qsl(parts.query)).get("view", "")
    path = parts.path.removeprefix("/lote/ui").strip("/").split("/")
    return path[0], len(path), view


def every_page(page):
    """Opens one page of each kind, as far as links lead."""
    found, seen = [""], {kind("/lote/ui")}
    for path in found:
        settled(page, path)
        yield path
        for url in page.evaluate("[...document.links].map((link) => link.getAttribute('href'))"):
            if url.startswith("/lote/ui") and not NO_PAGES.match(url) and kind(url) not in seen:
                seen.add(kind(url))
                found.append(url.removeprefix("/lote/ui"))


@pytest.mark.timeout(300)
def test_every_page_fits_and_can_be_seen(farm, visit):
    page = visit(link(farm))
    wrong = []
    for path in every_page(page):
        for width in WIDTHS:
            page.set_viewport_size({"width": width, "height": 844})
            over = page.evaluate("document.documentElement.scrollWidth - innerWidth")
            head = page.locator("header").bounding_box()["height"]
            wrong += [(path, width, f"{over} px too wide")] * (over > 0)
            if width == WIDTHS[0]:
                wrong += [(path, "a table is cut off", text) for text in page.evaluate(CUT_OFF)]
            wrong += [(path, width, f"a head of {head} px")] * (head > 64)
        for scheme in ("dark", "light"):
            page.emulate_media(color_scheme=scheme)
            wrong += [(path, scheme, faint) for faint in page.evaluate(FAINT)]
        main = page.locator("main .main:visible").count()
        wrong += [(path, f"{main} main actions")] * (main > 1)
    assert not wrong, "\n".join(map(str, wrong))


def test_a_phone_has_all_pages_behind_one_button(farm, visit):
    page = visit(link(farm))
    page.set_viewport_size({"width": 390, "height": 844})
    machines = page.get_by_role("link", name="Machines", exact=True)
    playwright.expect(machines).to_be_hidden()
    page.get_by_role("button", name="Menu").click()
    machines.click()
    page.get_by_role("link", name="Nodes", exact=True).click()
    playwright.expect(page.get_by_role("heading", name="Nodes")).to_be_visible()


def test_messages_do_not_move_the_page(farm, visit):
    page = visit(link(farm))
    settled(page, "/jobs/slow")
    top = lambda: page.locator("#tasks").bounding_box()["y"]
    before = top()
    assert "is on hold" in press(page, "Hold")
    assert top() == before
    page.get_by_role("button", name="Close the message").click()
    playwright.expect(page.locator("#said")).to_be_hidden()
