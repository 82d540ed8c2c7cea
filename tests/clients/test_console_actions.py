"""Each thing that can be done in the console, done by the keyboard alone, and what comes of it."""

from __future__ import annotations

import json
import re
import shutil

import pytest
from browsing import link, press, settled, submit
from jobs import ready_nodes, shell
from lote_cluster import Cluster, wait_for
from sdk import load as load_sdk

playwright = pytest.importorskip("playwright.sync_api")
pytestmark = [pytest.mark.once, pytest.mark.skipif(not shutil.which("chromium"), reason="there is no Chromium")]


@pytest.fixture(scope="module")
def farm():
    """A cluster with a pool."""
    cluster = Cluster("actions")
    try:
        cluster.start()
        sdk = load_sdk(cluster.endpoints)
        sdk.create_pool(sdk.pool("farm", nodes=2, slots=4))
        ready_nodes(sdk, "farm", 2)
        cluster.sdk = sdk
        yield cluster
    finally:
        cluster.remove()


@pytest.fixture
def page(farm, visit):
    page = visit(link(farm))
    page.on("dialog", lambda dialog: dialog.accept())
    return page


def test_a_job_whose_only_task_runs_has_no_hold(farm, page, gate):
    submit(farm, "alone", "1-1", gate.wait)
    wait_for("its start", lambda: farm.sdk.get_task("alone", "1").state == "running")
    settled(page, "/jobs/alone")
    playwright.expect(page.get_by_role("button", name="Cancel")).to_be_visible()
    playwright.expect(page.get_by_role("button", name="Hold")).to_have_count(0)


def test_jobs(farm, page, gate):
    sdk = farm.sdk
    submit(farm, "long", "1-101", gate.wait)
    # A hold takes back what has not started, and these two are needed running below.
    wait_for("its first tasks", lambda: all(sdk.get_task("long", task).state == "running" for task in "12"))
    settled(page, "/jobs/long")
    assert "is on hold" in press(page, "Hold")
    wait_for("the hold", lambda: sdk.get_job("long").state in ("disabling", "disabled"))
    assert "continues" in press(page, "Release")
    page.get_by_text("Priority", exact=True).click()
    page.get_by_label("Priority, −1000 to 1000").fill("7")
    press(page, "Set")
    assert (sdk.get_job("long").priority, sdk.get_job("long").state) == (7, "active")
    # Those that are ticked alone.
    settled(page, "/jobs/long?state=running")
    page.get_by_label("Choose 2").focus()
    page.keyboard.press("x")
    assert "cancelling 1 of the tasks" in press(page, "Cancel chosen")
    wait_for("the end of 2", lambda: sdk.get_task("long", "2").state == "completed")
    assert sdk.get_task("long", "1").state == "running"
    settled(page, "/jobs/long?state=cancelled")
    page.get_by_label("Choose 2").check()
    assert press(page, "Retry chosen") == "1 task will run again."
    wait_for("its next turn", lambda: sdk.get_task("long", "2").state != "completed")
    settled(page, "/jobs/long?view=events")
    playwright.expect(page.locator("#events")).to_contain_text("started")
    settled(page, "/jobs/long?view=settings")
    again = f"lote submit --pool farm --array 1-101 --priority 7 -- /bin/sh -c '{gate.wait}'"
    assert again in page.inner_text("#settings")
    press(page, "Delete …")
    wait_for("its deletion", lambda: sdk.is_gone(lambda: sdk.get_job("long")))


def test_tasks(farm, page, gate):
    sdk = farm.sdk
    submit(farm, "one", "1-2", gate.wait)
    first = wait_for("both processes", lambda: len(found := set(gate.waiting())) == 2 and found)
    wait_for("it runs", lambda: sdk.get_task("one", "1").state == "running")
    settled(page, "/jobs/one/1")
    assert press(page, "Retry …") == "1 task will run again."
    # The state alone does not tell the second run from the first.
    wait_for("its second process", lambda: set(gate.waiting()) - first)
    wait_for("its second run", lambda: sdk.get_task("one", "1").state == "running")
    assert "cancelling 1 of the tasks" in press(page, "Cancel …")
    wait_for("its end", lambda: sdk.get_task("one", "1").state == "completed")
    sdk.create_job(sdk.job("memory", "farm"))
    sdk.create_task("memory", sdk.task("t", shell('exec python3 -c "x = bytearray(200_000_000)"')))
    settled(page, "/jobs/memory/t")
    # Told some seconds after the end.
    playwright.expect(page.locator("#attempts")).to_contain_text(re.compile("(19|20)[0-9] MiB"), timeout=20_000)
    sdk.delete_job("one")


def test_nodes(farm, page):
    sdk = farm.sdk
    node = sdk.list_nodes("farm")[0].id
    state = lambda: sdk.get_node("farm", node)
    settled(page, f"/nodes/farm/{node}")
    press(page, "Disable")
    wait_for("its rest", lambda: state().scheduling_state == "disabled")
    press(page, "Enable")
    wait_for("its work", lambda: state().scheduling_state == "enabled")
    for button in ("Reboot when idle", "Reboot now …", "Reimage …"):
        press(page, button)
        ready_nodes(sdk, "farm", 2)
    farm.lote("node", "deallocate", "farm", node)
    wait_for("its going", lambda: state().state == "deallocated")
    press(page, "Start")
    ready_nodes(sdk, "farm", 2)


def test_pools(farm, page):
    sdk = farm.sdk
    sdk.create_pool(sdk.pool("small", nodes=1, start_task=sdk.start_task(shell("exit 3"))))
    settled(page, "/pools/small")
    playwright.expect(page.locator("#head")).to_contain_text("The start task failed on 1 node.", timeout=30_000)
    page.get_by_text("Start task", exact=True).click()
    page.get_by_label("Command that prepares each node").fill("/bin/true")
    press(page, "Set")
    press(page, "Reboot them")
    ready_nodes(sdk, "small", 1)
    settled(page, "/pools/small")
    # A slip is mended by the right number, at once.
    for nodes in ("500", "2"):
        page.get_by_role("spinbutton", name="Nodes").fill(nodes)
        assert press(page, "Resize") == "The pool is being resized."
    ready_nodes(sdk, "small", 2)
    page.get_by_text("Scale by a formula").click()
    page.get_by_label("Formula").fill("$TargetDedicatedNodes = 0;")
    press(page, "Set", "details:has-text('Scale by a formula')")
    settled(page, "/pools/small")
    playwright.expect(page.locator("#size")).to_contain_text("TargetDedicatedNodes=0", timeout=30_000)
    press(page, "Stop scaling")
    press(page, "Delete …")
    # Its page is gone with it.
    settled(page, "/pools")
    wait_for("its deletion", lambda: sdk.is_gone(lambda: sdk.get_pool("small")))


def test_files(farm, page, tmp_path):
    settled(page, "/storage")
    origin = page.base.removesuffix("/lote/ui")
    refused = page.request.post(
        f"{page.base}/do", form={"what": "container-make", "name": "A B"}, headers={"origin": origin}
    )
    assert "not a valid container name" in refused.text()
    for name in ("bring", "spare"):
        page.get_by_label("New container").fill(name)
        press(page, "Create")
        playwright.expect(page.get_by_role("link", name=name, exact=True)).to_be_visible(timeout=20_000)
    settled(page, "/storage?container=bring")
    odd = tmp_path / "50% of ü & <b>.txt"
    odd.write_text("hello")
    (tmp_path / "empty").touch()
    page.get_by_label("Upload files").set_input_files([odd, tmp_path / "empty"])
    playwright.expect(page.locator(".upload [role=status]")).to_have_text("2 files were uploaded.")
    with page.expect_download() as download:
        page.get_by_role("link", name=f"Download {odd.name}").click()
    assert download.value.path().read_text() == "hello"
    page.get_by_role("link", name=odd.name, exact=True).click()
    playwright.expect(page.locator("#blob pre")).to_have_text("hello")
    settled(page, "/storage")
    # The count includes what the nodes of earlier tests have stored.
    files = json.loads(farm.lote("storage", "status", "--output", "json"))["files"]
    playwright.expect(page.locator("#kept")).to_contain_text(f"{files} files")
    for button in ("Check everything", "Create missing copies"):
        press(page, button)


def test_the_cluster(members, visit):
    members.found()
    members.worker("w1", "--join", members.token())
    members.lote = lambda *arguments: members.ok(*arguments, "--data-dir", str(members.data("c1")))
    page = visit(link(members))
    page.on("dialog", lambda dialog: dialog.accept())
    settled(page, "/cluster")
    press(page, "Drain")
    wait_for("it is drained", lambda: members.members()["w1"]["state"] == "drained")
    playwright.expect(page.locator("#hosts")).to_contain_text("drained")
    press(page, "Resume")
    wait_for("it works", lambda: members.members()["w1"]["state"] == "joined")
    said = press(page, "Create")
    token = re.search(r"--join (\S+)", said).group(1)
    members.worker("w2", "--join", token)
    press(page, "Remove …", "#hosts tr:has-text('w2')")
    wait_for("its going", lambda: "w2" not in members.members(), 30)
    members.token()
    # What no task or node has to do with comes with the next look.
    playwright.expect(page.locator("#tokens table")).to_be_visible(timeout=10_000)
    press(page, "Revoke")
    playwright.expect(page.locator("#tokens table")).to_be_hidden(timeout=10_000)
    held = lambda: json.loads(members.lote("status", "--output", "json"))["version"]["heldSince"]
    press(page, "Hold")
    assert held()
    page.reload()
    press(page, "Release …")
    assert not held()
    settled(page, "/storage")
    page.get_by_label("Copies of each file").fill("1")
    press(page, "Set")
    assert members.operate("storage", "status")["copiesWanted"] == 1
