"""A stored job in the console, from the form through a failure and its retry to the results."""

from __future__ import annotations

import base64
import re
import shutil
import zipfile

import pytest
from browsing import expect, link, settled
from harness.console_forms import create, farm, job_of

__all__ = ["farm"]
pytest.importorskip("playwright.sync_api")
pytestmark = [pytest.mark.once, pytest.mark.skipif(not shutil.which("chromium"), reason="there is no Chromium")]

PIXEL = base64.b64decode("R0lGODlhAQABAIAAAAAAAP///ywAAAAAAQABAAACAUwAOw==")
ERROR = "convert: no images defined at error/convert.c/ConvertImageCommand/3234."


def test_a_bad_input_is_found_and_repaired(farm, visit, gate, tmp_path):
    shop = tmp_path / "shop"
    shop.mkdir()
    (shop / "product 1.in").write_bytes(PIXEL)
    (shop / "product 2.in").touch()
    farm.lote("storage", "cp", str(shop), "lote:shop")

    page = visit(link(farm))
    page.set_viewport_size({"width": 1280, "height": 800})
    settled(page, "/new/job")
    script = f"{gate.wait}; if test -s {{}}; then cp {{}} {{.}}.gif; else echo {ERROR} >&2; exit 1; fi"
    page.get_by_label("Command").fill(script)
    page.get_by_label("One for each file of a container").check()
    page.get_by_label("Container", exact=True).fill("shop")
    page.get_by_label("Results to keep").fill("{.}.gif")
    create(page)
    job = job_of(page)

    # The page picks the first task by itself, and turns to the second when that fails.
    expect(page.locator("#progress")).to_contain_text("2 running", timeout=30_000)
    settled(page, f"/jobs/{job}")
    expect(page.locator("[data-picked]")).to_have_attribute("data-picked", "1")
    gate.open()
    expect(page.locator(".log pre")).to_contain_text(ERROR, timeout=30_000)
    expect(page.locator("td.last-line")).to_contain_text("3234", timeout=30_000)
    page.wait_for_function("() => document.querySelector('td.last-line').clientWidth > 220")

    farm.lote("storage", "cp", str(shop / "product 1.in"), "lote:shop/product 2.in")
    page.get_by_role("button", name="Retry 1 failed").click()
    expect(page.locator("#progress")).to_contain_text("2 done", timeout=30_000)
    assert job_of(page) == job

    page.get_by_role("link", name="Results", exact=True).click()
    expect(page.locator(".sheet figcaption")).to_have_text(["product 1.gif", "product 2.gif"])
    with page.expect_download() as download:
        page.get_by_role("link", name="Download all as a zip").click()
    with zipfile.ZipFile(download.value.path()) as zipped:
        assert len(zipped.namelist()) == 2


def test_a_task_shows_its_times_for_inputs_and_results(farm, visit, tmp_path):
    (tmp_path / "scene").write_bytes(PIXEL)
    farm.lote("storage", "cp", str(tmp_path / "scene"), "lote:scenes/scene")
    files = ["--each", "lote:scenes/", "--store", "frame"]
    farm.lote("submit", "--id", "timed", "--wait", *files, "--shell", "sleep 1; cp {} frame")

    page = visit(link(farm))
    settled(page, "/jobs/timed/1")
    attempts = page.locator("table", has_text="Time for inputs")
    expect(attempts.locator("td:nth-last-child(-n + 2)")).to_have_text([re.compile(r"[\d.]+ m?s")] * 2)
