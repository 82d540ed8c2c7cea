"""What people make in the console by forms: jobs, pools and schedules, also without JavaScript and after a sign-out."""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess

import pytest
from browsing import faults, link, press, settled, sign_in
from harness.console_forms import create, farm, job_of, written
from jobs import ready_nodes
from lote_cluster import binary, wait_for

playwright = pytest.importorskip("playwright.sync_api")
__all__ = ["farm"]
pytestmark = [pytest.mark.once, pytest.mark.skipif(not shutil.which("chromium"), reason="there is no Chromium")]


def test_a_job_and_the_same_with_changes(farm, visit):
    page = visit(link(farm))
    page.get_by_role("link", name="New job").click()
    assert page.get_by_label("Pool").input_value() == "farm"
    page.get_by_label("Command").fill('echo "it\'s {}" | cat')
    page.get_by_label("One for each number").check()
    page.get_by_label("Numbers").fill("3-1")
    create(page)
    # What is wrong stands beside its field, and the rest is still there.
    playwright.expect(page.locator(".wrong")).to_have_text("3 comes after 1")
    assert page.get_by_label("Command").input_value() == 'echo "it\'s {}" | cat'
    assert not faults(page)
    page.get_by_label("Numbers").fill("1-3")
    command = page.locator("#as-command pre")
    playwright.expect(command).to_contain_text("--array 1-3")
    pasted = command.inner_text()
    create(page)
    first = job_of(page)
    assert written(farm, first, "3") == "it's 3\n"
    # The command makes the same.
    environment = {**os.environ, "LOTE_DATA_DIR": str(farm.data_dir)}
    pasted = pasted.replace("lote submit", f"{binary()} submit --id pasted", 1)
    subprocess.run(["/bin/bash", "-c", pasted], env=environment, check=True, timeout=60)
    assert written(farm, "pasted", "2") == "it's 2\n"
    for job in (first, "pasted"):
        settled(page, f"/jobs/{job}")
        page.get_by_role("link", name="Run again with changes").click()
        assert page.get_by_label("Numbers").input_value() == "1-3"
        assert page.get_by_label("Command").input_value() == 'echo "it\'s {}" | cat'
    page.get_by_label("One for each line").check()
    page.get_by_label("Lines").fill('a b\n"; echo $0')
    page.get_by_label("Command").fill("wc -l *.csv")
    create(page)
    playwright.expect(page.locator(".wrong")).to_have_text("write {} in the command where each line should be inserted")
    page.get_by_label("Command").fill('echo "it\'s {}" | cat')
    create(page)
    of_lines = job_of(page)
    assert written(farm, of_lines, "1") == "it's a b\n"
    assert written(farm, of_lines, "2") == "it's \"; echo $0\n", "the shell reads no line as a command"


def test_a_job_is_created_despite_its_warning(farm, visit):
    page = visit(link(farm))
    settled(page, "/new/job")
    page.get_by_label("Command").fill("echo anyway")
    page.get_by_label("Input files").fill("nowhere/missing.txt")
    page.get_by_text("More", exact=True).click()
    page.get_by_label("Job id").fill("warned")
    create(page)
    playwright.expect(page.locator("#form .warning")).to_contain_text("no storage container nowhere")
    assert farm.sdk.is_gone(lambda: farm.sdk.get_job("warned"))

    page.get_by_role("button", name="Create anyway").click()
    assert job_of(page) == "warned"


def test_nothing_is_lost_when_the_session_is_over(farm, browser):
    page = sign_in(browser.new_context().new_page(), link(farm))
    settled(page, "/new/job")
    page.get_by_label("Command").fill("echo kept")
    other = page.context.new_page()
    other.goto(page.base)
    other.locator("header summary").click()
    other.get_by_role("button", name="Sign out").click()
    playwright.expect(other.get_by_role("heading", name="Sign in")).to_be_visible()
    create(page)
    playwright.expect(page.locator("#said")).to_contain_text("You were signed out")
    sign_in(other, link(farm))
    create(page)
    assert written(farm, job_of(page), "1") == "kept\n"
    page.context.close()


def test_the_error_of_a_form_stays_on_the_screen(farm, browser):
    page = sign_in(browser.new_context().new_page(), link(farm))
    page.clock.install()
    settled(page, "/new/job")
    page.get_by_label("Command").fill("true")
    page.context.clear_cookies()
    create(page)
    playwright.expect(page.locator("#said")).to_contain_text("You were signed out")

    page.clock.fast_forward(60_000)
    assert "You were signed out" in page.inner_text("#said")
    page.context.close()


def test_without_javascript(farm, browser):
    context = browser.new_context(java_script_enabled=False)
    page = sign_in(context.new_page(), link(farm))
    page.get_by_role("link", name="New job").click()
    page.get_by_label("Command").fill("echo 'open")
    page.get_by_text("More", exact=True).click()
    page.get_by_label("Time limit of a task").fill("soon")
    create(page)
    for wrong in ("the command has an unclosed quote", "`soon` is not a duration"):
        playwright.expect(page.locator("main")).to_contain_text(wrong, use_inner_text=True)
    page.get_by_label("Command").fill("echo 'closed'")
    page.get_by_label("Time limit of a task").fill("5m")
    page.get_by_role("button", name="Show the command").click()
    playwright.expect(page.locator("#as-command pre")).to_contain_text("echo closed")
    assert page.inner_text("#as-command pre") == "lote submit --pool farm --time-limit 5m -- echo closed"
    create(page)
    assert written(farm, job_of(page), "1") == "closed\n"
    context.close()


def test_files_from_their_upload_to_their_end(farm, visit, tmp_path):
    shots = tmp_path / "shots"
    (shots / "deep").mkdir(parents=True)
    for name in ("a 1.txt", "deep/50% ü.txt"):
        (shots / name).write_text(f"in {name}")
    # More than one part.
    large = os.urandom(1024) * 20_000
    (tmp_path / "large.bin").write_bytes(large)
    page = visit(link(farm))
    settled(page, "/storage")
    page.get_by_label("New container").fill("scenes")
    press(page, "Create")
    settled(page, "/storage?container=scenes")
    told = page.locator(".upload [role=status]")
    page.get_by_label("Upload a folder").set_input_files(shots)
    playwright.expect(told).to_have_text("2 files were uploaded.")
    page.get_by_label("Upload files").set_input_files(tmp_path / "large.bin")
    playwright.expect(told).to_have_text("1 file was uploaded.")
    assert page.request.get(f"{page.base}/blob/scenes/large.bin?whole=yes").body() == large
    # A task for each file, which it finds under its name.
    settled(page, "/new/job")
    page.get_by_label("Command").fill('cat "{}" | tee "{.}.out"')
    page.get_by_label("One for each file of a container").check()
    page.get_by_label("Container", exact=True).fill("scenes/shots/")
    playwright.expect(page.locator("#as-command pre")).to_contain_text("--each lote:scenes/shots/")
    page.get_by_label("Results to keep").fill("{.}.out")
    create(page)
    job = job_of(page)
    assert [written(farm, job, task) for task in "12"] == ["in a 1.txt", "in deep/50% ü.txt"]
    stored = f"{page.base}/blob/results/{job}/shots/a%201.out?whole=yes"
    wait_for("the stored result", lambda: page.request.get(stored).text() == "in a 1.txt")
    # Deleted after a question that counts them.
    settled(page, "/storage?container=scenes")
    page.get_by_role("link", name="Delete shots/ …").click()
    playwright.expect(page.get_by_role("heading")).to_have_text("Delete 2 files below shots/?")
    page.get_by_role("button", name="Delete", exact=True).click()
    playwright.expect(page.locator("#blobs tbody tr")).to_have_count(1)


def test_a_stored_job_is_resumed_from_its_page(farm, visit, tmp_path):
    (tmp_path / "deep").mkdir()
    for name in ("a 1.txt", "deep/$b.txt"):
        (tmp_path / name).write_text("old")
    farm.lote("storage", "cp", str(tmp_path), "lote:drafts")

    page = visit(link(farm))
    settled(page, "/new/job")
    page.get_by_label("Command").fill("tr a-z A-Z <{} >{.}.out")
    page.get_by_label("One for each file of a container").check()
    page.get_by_label("Container", exact=True).fill("lote:drafts/**/*.txt")
    page.get_by_label("Results to keep").fill("{.}.out")
    page.get_by_label("Container for results").fill("lote:finals")
    playwright.expect(page.locator("#as-command pre")).to_contain_text("--each 'lote:drafts/**/*.txt'")
    create(page)
    job = job_of(page)
    farm.lote("wait", job)

    (tmp_path / "a 1.txt").write_text("new")
    farm.lote("storage", "cp", str(tmp_path), "lote:drafts")
    settled(page, f"/new/job?like={job}")
    create(page)
    assert job_of(page) == job
    farm.lote("wait", job)

    assert len(farm.sdk.list_tasks(f"{job}-resume-1")) == 1
    farm.lote("storage", "cp", "lote:finals", str(tmp_path / "out"))
    assert [(tmp_path / "out" / name).read_text() for name in ("a 1.out", "deep/$b.out")] == ["NEW", "OLD"]

    settled(page, f"/jobs/{job}?view=results")
    playwright.expect(page.locator("ul.files a")).to_have_text(["a 1.out", "deep/$b.out"])


def test_pools(farm, visit):
    page = visit(link(farm))
    settled(page, "/pools")
    page.get_by_role("link", name="New pool").click()
    page.wait_for_url(re.compile("/lote/ui/new/pool"))
    page.get_by_label("Name").fill("farm")
    page.get_by_label("A fixed number, all of the same size").check()
    page.get_by_label("Number of nodes").fill("1")
    create(page)
    playwright.expect(page.locator(".wrong")).to_contain_text("already exists")
    page.get_by_label("Name").fill("second")
    page.get_by_label("Start task").fill("echo ready > $AZ_BATCH_NODE_SHARED_DIR/made")
    playwright.expect(page.locator("#as-command pre")).to_contain_text(
        "lote pool create second --nodes 1 --cores 1 --start"
    )
    create(page)
    page.wait_for_url(re.compile("/lote/ui/pools/second"))
    ready_nodes(farm.sdk, "second", 1)
    farm.sdk.delete_pool("second")
    # Other tests rely on the forms offering the only pool.
    wait_for("its deletion", lambda: farm.sdk.is_gone(lambda: farm.sdk.get_pool("second")))


def test_schedules(farm, visit):
    page = visit(link(farm))
    page.on("dialog", lambda dialog: dialog.accept())
    page.get_by_role("link", name="Schedules").click()
    page.get_by_role("link", name="New schedule").click()
    page.wait_for_url(re.compile("/lote/ui/new/schedule"))
    page.get_by_label("Name").fill("hourly")
    page.get_by_label("Command").fill("echo due")
    page.get_by_label("Every").fill("1h")
    page.get_by_label("Pool").fill("farm")
    playwright.expect(page.locator("#as-command pre")).to_have_text(
        "lote schedule create hourly --every 1h --pool farm -- echo due"
    )
    create(page)
    page.wait_for_url(re.compile("/lote/ui/schedules/hourly"))
    assert written(farm, "hourly:job-1", "1") == "due\n"
    assert not faults(page)
    state = lambda: farm.sdk.get_schedule("hourly").state
    for button, becomes in [("Pause", "disabled"), ("Resume", "active"), ("End …", "completed")]:
        page.get_by_role("button", name=button).wait_for()
        press(page, button)
        wait_for(f"it is {becomes}", lambda becomes=becomes: state() == becomes)
    press(page, "Delete …")
    page.wait_for_url(re.compile("/lote/ui/schedules$"))
    playwright.expect(page.locator("#schedules")).to_contain_text("None.", timeout=20_000)


def test_a_schedule_starts_at_a_time_of_day_in_the_browsers_zone(farm, browser):
    with browser.new_context(timezone_id="Asia/Tokyo") as context:
        page = settled(sign_in(context.new_page(), link(farm)), "/new/schedule")
        page.get_by_label("Name").fill("nightly")
        page.get_by_label("Command").fill("true")
        page.get_by_label("Pool").fill("farm")
        page.get_by_label("First job").fill("02:00")
        create(page)
        page.wait_for_url(re.compile("/lote/ui/schedules/nightly"))

    first_time = farm.sdk.get_schedule("nightly").schedule.do_not_run_until
    farm.sdk.delete_schedule("nightly")
    assert f"{first_time:%H:%M}" == "17:00"


def test_a_backslash_stays_in_the_name_of_an_uploaded_file(farm, visit, tmp_path):
    (tmp_path / "odd").mkdir()
    (tmp_path / "odd/back\\slash.txt").touch()
    page = settled(visit(link(farm)), "/storage")
    page.get_by_label("New container").fill("slashes")
    press(page, "Create")

    settled(page, "/storage?container=slashes")
    page.get_by_label("Upload a folder").set_input_files(tmp_path / "odd")
    playwright.expect(page.locator(".upload [role=status]")).to_have_text("1 file was uploaded.")
    listed = json.loads(farm.lote("storage", "ls", "slashes/odd/", "--output", "json"))
    assert [os.path.basename(entry["name"]) for entry in listed] == ["back\\slash.txt"]


def test_a_copy_keeps_the_folder_and_the_script(farm, visit):
    submit = [
        binary(),
        "job",
        "submit",
        "--data-dir",
        farm.data_dir,
        "--pool",
        "farm",
        "--id",
        "piped",
        "--cwd",
        "/usr",
    ]
    subprocess.run(submit, input=b'echo "$PWD $TEAM"', check=True, timeout=60)

    page = visit(link(farm))
    settled(page, "/new/job?like=piped")
    assert page.get_by_label("Based on job").input_value() == "piped"
    page.get_by_text("More", exact=True).click()
    page.get_by_label("Variables").fill("TEAM=blue")
    create(page)
    assert written(farm, job_of(page), "1") == "/usr blue\n"
