"""Application packages in the console: uploading versions, choosing the default, and giving one to pools and jobs."""

from __future__ import annotations

import shutil
import zipfile
from pathlib import Path

import pytest
from browsing import expect, faults, link, press, settled, sign_in
from harness.console_forms import create, farm, job_of, written
from harness.promises import RIGHTS_ARE_KEPT, promise
from harness.signed_in import link as link_of_user
from harness.small_lab import lab, people

__all__ = ["farm", "lab", "people"]
pytestmark = [pytest.mark.once, pytest.mark.skipif(not shutil.which("chromium"), reason="there is no Chromium")]

#: The page uploads a file of this size in two parts.
LARGE = 17 << 20


def upload(page, folder: Path, version: str, padding: int = 0) -> None:
    with zipfile.ZipFile(folder / "tool.zip", "w") as archive:
        archive.writestr("version", f"{version}\n")
        archive.writestr("padding", bytes(padding))
    page.get_by_label("Version", exact=True).fill(version)
    page.get_by_label("Zip file").set_input_files(folder / "tool.zip")
    page.get_by_role("button", name="Upload").click()
    expect(page.locator("#said")).to_have_text(f"Version {version} has been uploaded.", timeout=60_000)


def put(page, path: str):
    return page.request.put(page.base + path, data="PK", headers={"origin": page.base.removesuffix("/lote/ui")})


def test_two_versions_reach_a_pool_and_a_job(farm, visit, tmp_path):
    page = settled(visit(link(farm)), "/applications")
    page.get_by_label("Name").fill("tool")
    page.get_by_label("Version", exact=True).fill("1")
    page.get_by_label("Zip file").set_input_files(__file__)
    assert "is not a zip file" in press(page, "Upload")
    upload(page, tmp_path, "1")
    whole = (tmp_path / "tool.zip").read_bytes()
    origin = {"origin": page.base.removesuffix("/lote/ui")}
    for damaged in (whole[:-30], whole.replace(b"1\n", b"7\n", 1)):
        assert page.request.put(f"{page.base}/package/tool/2", data=damaged, headers=origin).ok
        form = {"what": "package-activate", "application": "tool", "version": "2"}
        assert "is damaged" in page.request.post(f"{page.base}/do", form=form, headers=origin).text()
    upload(page, tmp_path, "2", LARGE)
    expect(page.locator("#contents li")).to_have_text(["padding", "version"])
    assert "already has a version" in put(page, "/package/tool/1").text()
    assert "Version 1 is the default" in press(page, "Make default")

    settled(page, "/new/pool")
    page.get_by_label("Name").fill("tooled")
    page.get_by_label("Applications").fill("tool:3")
    create(page)
    expect(page.locator(".wrong")).to_contain_text("has no version `3`")
    page.get_by_label("Applications").fill("tool")
    create(page)
    page.get_by_role("link", name="tool", exact=True).click()
    expect(page.locator("tbody tr", has_text="tooled").locator("th")).to_have_text("1")
    assert not faults(page)

    settled(page, "/new/job")
    expect(page.get_by_label("Pool")).to_have_value("farm")
    page.get_by_label("Pool").fill("tooled")
    page.get_by_label("Applications").fill("tool:2")
    page.get_by_label("Command").fill("cat $AZ_BATCH_APP_PACKAGE_tool/version $AZ_BATCH_APP_PACKAGE_tool_2/version")
    expect(page.locator("#as-command pre")).to_contain_text("lote submit --pool tooled --app tool:2")
    create(page)
    assert written(farm, job_of(page), "1") == "1\n2\n"

    with promise(RIGHTS_ARE_KEPT):
        assert put(visit(link(farm, "--read-only")), "/package/tool/3").status == 403

    page.on("dialog", lambda dialog: dialog.accept())
    settled(page, "/applications/tool").get_by_role("button", name="Delete …").click()
    expect(page.locator("#applications")).to_contain_text("None.")
    expect(settled(page, "/storage?container=lote-applications").locator("#blobs")).to_contain_text("Nothing here.")


def test_an_empty_zip_and_a_version_of_dots_are_refused(farm, browser, tmp_path):
    zipfile.ZipFile(tmp_path / "empty.zip", "w").close()
    # The browser logs a refusal, which `visit` forbids.
    page = settled(sign_in(browser.new_context().new_page(), link(farm)), "/applications")
    page.get_by_label("Name").fill("hollow")
    page.get_by_label("Zip file").set_input_files(tmp_path / "empty.zip")

    for version, refusal in [("..", "cannot be the name"), ("1", "it has no files")]:
        page.get_by_label("Version", exact=True).fill(version)
        page.get_by_role("button", name="Upload").click()
        expect(page.locator("#said")).to_contain_text(refusal, timeout=60_000)
    assert "hollow" not in farm.lote("app", "list")
    page.context.close()


def test_only_its_owner_changes_an_application(people, visit, tmp_path):
    anna, ben = people
    page = settled(visit(link_of_user(anna)), "/applications")
    page.get_by_label("Name").fill("hers")
    upload(page, tmp_path, "1")
    upload(page, tmp_path, "2")
    anna.waits_until(anna.submit("--app hers", "grep 2 $AZ_BATCH_APP_PACKAGE_hers/version"), "done")

    page = settled(visit(link_of_user(ben)), "/applications/hers")
    form = {"what": "package-default", "application": "hers", "version": "1"}
    origin = {"origin": page.base.removesuffix("/lote/ui")}
    with promise(RIGHTS_ARE_KEPT):
        expect(page.locator("main form")).to_have_count(0)
        assert not put(page, "/package/hers/3").ok
        assert page.request.post(f"{page.base}/do", form=form, headers=origin).status == 403
        form = {"what": "application-delete", "application": "hers"}
        assert page.request.post(f"{page.base}/do", form=form, headers=origin).status == 403
        expect(page.locator("#contents li")).to_have_count(0)
        assert page.request.get(f"{page.base}/storage-zip/lote-applications-{anna.user}").status == 404
