"""The logs that the console shows: each belongs to one attempt, and a read-only visitor sees no secrets in them."""

from __future__ import annotations

import shutil

import pytest
from browsing import expect, link, press, settled, submit
from harness.console_forms import farm
from harness.promises import RIGHTS_ARE_KEPT, promise
from lote_cluster import wait_for

__all__ = ["farm"]
pytest.importorskip("playwright.sync_api")
pytestmark = [pytest.mark.once, pytest.mark.skipif(not shutil.which("chromium"), reason="there is no Chromium")]


def test_a_retried_task_shows_only_its_new_log(farm, visit, gate):
    data = gate.folder / "data"
    submit(farm, "fixed", "1-2", f"test {{}} = 2 && {gate.wait}; cat {data} >&2")
    page = settled(visit(link(farm)), "/jobs/fixed?state=all&task=1")
    log = page.locator("#picked .log pre")
    expect(log).to_contain_text("No such file", timeout=30_000)

    # This is longer than the first log, so that a page could take its end for new output.
    text = "all is well " * 20
    data.write_text(text)
    press(page, "Retry 1 failed")
    expect(log).to_have_text(text, timeout=30_000)


def test_a_waiting_task_has_no_log_and_no_broken_node(farm, visit):
    submit(farm, "later", "1-2", "echo {} of two", "--hold")
    page = settled(visit(link(farm)), "/jobs/later/1")
    expect(page.locator("#log")).to_contain_text("There is no log until the task starts.")
    assert "unavailable" not in page.inner_text("main")

    for query, hit in (("echo {} of two", "job @"), ("later/2", "task 2 of @")):
        expect(settled(page, f"/find?q={query}").locator("#found li")).to_contain_text([hit])


def test_a_read_only_visitor_sees_no_secrets_in_a_log(farm, visit):
    line = "could not get http://ann:hush@files.test/x?sig=hush"
    submit(farm, "leaky", "1-1", f"echo '{line}' | tee stdout.txt run-stdout.txt; exit 1", "--retries", "1")
    wait_for("both attempts", lambda: farm.sdk.get_job("leaky").state == "completed")
    page = settled(visit(link(farm, "--read-only")), "/jobs/leaky/1?file=stdout.txt")
    expect(page.locator(".log pre")).to_have_text("could not get http://********@files.test/x?********")

    log = f"{page.base}/file/leaky/1/stdout.txt"
    urls = [f"{log}?{query}" for query in ("whole=yes", "show=yes", f"from={line.index('ann')}")]
    with promise(RIGHTS_ARE_KEPT):
        assert "hush" not in page.content()
        for url in [*urls, f"{page.base}/attempt/leaky/1/1/stdout.txt"]:
            text = page.request.get(url).text()
            assert "files.test" in text and "hush" not in text, url
        assert "hush" not in page.request.get(f"{page.base}/file/leaky/1/stdout%252Etxt?whole=yes").text()

    assert line in visit(link(farm)).request.get(log).text()
    for result in ("stdout.txt", "run-stdout.txt"):
        assert page.request.get(f"{page.base}/file/leaky/1/wd/{result}?whole=yes").text() == f"{line}\n"
