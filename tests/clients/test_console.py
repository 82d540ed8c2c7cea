"""The console in a real browser: each page, what its buttons do, and what becomes of strangers' text."""

from __future__ import annotations

import re
import shutil
import socket
import threading
import time

import pytest
from browsing import faults, link, settled, sign_in, submit
from harness.gates import Gate
from harness.promises import RIGHTS_ARE_KEPT, promise
from jobs import ready_nodes, shell
from lote_cluster import Cluster, free_ports, wait_for
from member_processes import voters
from sdk import load as load_sdk

playwright = pytest.importorskip("playwright.sync_api")
pytestmark = [pytest.mark.once, pytest.mark.skipif(not shutil.which("chromium"), reason="there is no Chromium")]

STRANGE = "<script>document.title='taken'</script> \"'& \u202eleft"


@pytest.fixture(scope="module")
def farm():
    """A cluster with jobs of all kinds."""
    cluster = Cluster("console")
    try:
        cluster.start()
        sdk = load_sdk(cluster.endpoints)
        sdk.create_pool(sdk.pool("farm", nodes=4, slots=4))
        ready_nodes(sdk, "farm", 4)
        script = 'n={}; [ $((n % 5)) != 0 ] || { echo "texture not found: skin_$n.exr" >&2; exit 1; }; echo frame $n'
        submit(cluster, "frames", "1-605", script)
        wait_for("its end", lambda: '"completed"' in cluster.lote("show", "frames", "--output", "json"), 60)
        sdk.create_job(sdk.job("strange", "farm", metadata={"<b>name</b>": STRANGE}))
        line = 'echo "$SAID" >&2; head -c 100000 /dev/zero | tr "\\0" x >&2; exit 1'
        task = sdk.task("t", shell(line), environment={"TOKEN": "hush-hush", "SAID": STRANGE})
        sdk.create_task("strange", task)
        wait_for("its end", lambda: sdk.get_task("strange", "t").state == "completed")
        with Gate() as gate:
            submit(cluster, "slow", "1-3", f"echo begun >&2; {gate.wait}")
            wait_for("its tasks", lambda: len(gate.waiting()) == 3)
            yield cluster
    finally:
        cluster.remove()


@pytest.mark.timeout(300)
def test_each_page_opens_and_anybody_can_use_it(farm, visit):
    page = visit(link(farm))
    views = [f"/jobs/frames?view={view}" for view in ("times", "graph", "events", "settings")]
    paths = ["", "/jobs/frames", *views, "/jobs/frames/5", "/stuck", "/stuck?for=0"]
    paths += ["/nodes", "/nodes?by=slots", "/pools", "/pools/farm", "/storage", "/cluster", "/find?q=frames"]
    paths += ["/schedules", "/new/job?like=frames", "/new/pool", "/new/schedule"]
    node = load_sdk(farm.endpoints).list_nodes("farm")[0].id
    for path in [*paths, f"/nodes/farm/{node}"]:
        settled(page, path)
        assert page.locator("h1").count() == 1, path
        assert not faults(page), path
    missing = page.request.get(f"{page.base}/jobs/none")
    assert missing.status == 404


def test_why_tasks_failed_and_again_in_four_clicks(farm, visit):
    page = visit(link(farm))
    page.get_by_role("link", name="121").click()
    page.get_by_text("texture not found").first.click()
    assert "Why 121 tasks failed" in page.inner_text("#failures")
    page.locator("a.pick").first.click()
    playwright.expect(page.locator(".log pre")).to_contain_text("texture not found: skin_")
    page.locator("#failures").get_by_role("button", name="Retry").click()
    # The job was over, so the retry is another job, which the first one's page includes.
    page.wait_for_url(re.compile(r"/jobs/frames\?state=all"))
    playwright.expect(page.locator("#progress")).to_contain_text("121 failed", timeout=30_000)


def test_a_page_keeps_up_until_nobody_looks(farm, visit, gate):
    submit(farm, "watched", "1-4", f"echo begun >&2; {gate.wait}", "--max-parallel", "3")
    wait_for("its tasks", lambda: len(gate.waiting()) == 3)
    page = visit(link(farm))
    streams = set()
    page.on(
        "request", lambda request: "text/event-stream" in request.headers.get("accept", "") and streams.add(request)
    )
    page.on("requestfailed", streams.discard)
    page.on("requestfinished", streams.discard)
    page.goto(page.base + "/jobs/watched?task=1")
    playwright.expect(page.locator(".log pre")).to_contain_text("begun")
    playwright.expect(page.locator("#progress")).to_contain_text("3 running")
    # By the keyboard alone.
    page.get_by_role("button", name="Hold").focus()
    page.keyboard.press("Enter")
    playwright.expect(page.get_by_role("button", name="Release")).to_be_visible()
    page.get_by_role("button", name="Release").press("Enter")
    playwright.expect(page.get_by_role("button", name="Hold")).to_be_visible()
    wait_for("its stream", lambda: page.wait_for_timeout(50) or len(streams) == 1)
    page.evaluate(
        "Object.defineProperty(document, 'hidden', { value: true }); document.dispatchEvent(new Event('visibilitychange'))"
    )
    wait_for("the end of its stream", lambda: page.wait_for_timeout(50) or not streams)
    page.on("dialog", lambda dialog: dialog.accept())
    page.get_by_role("button", name="Cancel …").press("Enter")
    playwright.expect(page.locator("#said")).to_contain_text("watched is being cancelled.")
    page.reload()
    playwright.expect(page.locator("#head")).to_contain_text("cancelled", timeout=20_000)
    # They did not fail by themselves.
    playwright.expect(page.locator("#tasks .state.cancelled")).to_have_count(3)


def test_a_page_shows_what_is_so(farm, visit, gate):
    """Files in folders, a job that never ran, and logs that were written for a terminal."""
    script = (
        "mkdir -p out && echo 1,2 >out/table.csv; "
        "printf '\\033[31mFAILED\\033[0m test_a\\n 10%%\\r 50%%\\r100%%\\n'; [ $n = 1 ]"
    )
    submit(farm, "first", "1-2", f"{gate.wait}; n=$AZ_BATCH_TASK_ID; {script}")
    submit(farm, "second", "1-3", "true", "--after", "first:ok")
    gate.open()
    page = visit(link(farm))
    row = page.locator("tr", has=page.get_by_role("link", name="second", exact=True))
    playwright.expect(row).to_contain_text("skipped", timeout=30_000)
    playwright.expect(row).to_contain_text("Never started")
    assert "first: 1 succeeded, 1 failed" in row.inner_text() and row.locator(".state.done").count() == 0
    settled(page, "/jobs/second")
    playwright.expect(page.locator("#progress")).to_contain_text("3 never ran")
    settled(page, "/jobs/second/1")
    playwright.expect(page.locator("#head")).to_contain_text("It never ran")
    settled(page, "/jobs/first/2")
    playwright.expect(page.get_by_role("link", name="wd/out/table.csv")).to_be_visible()
    # It wrote nothing to stderr, so stdout is shown.
    log = page.locator(".log pre")
    playwright.expect(log).to_have_text("FAILED test_a\n100%\n", use_inner_text=False)
    playwright.expect(log.locator(".ink-1")).to_have_text("FAILED")


def test_a_page_says_that_it_is_old(own_cluster, browser):
    cluster = own_cluster("old", workers=1, ports=free_ports())
    cluster.start()
    page = sign_in(browser.new_context().new_page(), link(cluster))
    settled(page, "/storage")
    port = cluster.endpoints.batch_url.rsplit(":", 1)[1]
    cluster.stop()
    outdated = page.locator("#outdated")
    playwright.expect(outdated).to_be_visible(timeout=30_000)
    page.get_by_label("New container").fill("some")
    page.get_by_role("button", name="Create", exact=True).click()
    playwright.expect(page.locator("#said")).to_contain_text("does not answer")
    cluster.start()
    playwright.expect(outdated).to_be_hidden(timeout=30_000)
    # After a sign-out elsewhere, a button leads to the sign-in page, and the next link leads back here.
    cookies = {cookie["name"]: cookie["value"] for cookie in page.context.cookies()}
    (name,) = [name for name in cookies if name == f"lote-{port}"]
    page.context.request.post(f"{page.base}/out", headers={"cookie": f"{name}={cookies[name]}"})
    page.context.add_cookies([{"name": name, "value": cookies[name], "url": page.base}])
    page.get_by_role("button", name="Create", exact=True).click()
    playwright.expect(page.get_by_role("heading", name="Sign in")).to_be_visible(timeout=20_000)
    page.goto(link(cluster))
    page.wait_for_url(re.compile("/lote/ui/storage$"))
    # The account's name is a menu.
    page.locator("header summary").click()
    page.get_by_role("button", name="Sign out").click()
    playwright.expect(page.get_by_role("heading", name="Sign in")).to_be_visible()
    page.context.close()


def test_strangers_text_stays_text(farm, visit):
    page = visit(link(farm))
    settled(page, "/jobs/strange?task=t")
    playwright.expect(page.locator(".log pre")).to_contain_text("xxxx")
    assert page.locator("main script").count() == 0 and page.title() == "strange · Lote"
    settled(page, "/jobs/strange/t")
    assert page.locator("main script").count() == 0 and page.title() == "t of strange · Lote"
    whole = page.request.get(f"{page.base}/file/strange/t/stderr.txt")
    assert whole.headers["content-type"] == "text/plain; charset=utf-8"
    assert (whole.headers["x-content-type-options"], len(whole.body())) == ("nosniff", 64 * 1024)


def test_who_only_looks_changes_nothing_and_sees_no_secrets(farm, visit):
    page = visit(link(farm, "--read-only"))
    settled(page, "/jobs/strange/t")
    page.get_by_text("All settings").click()
    shown = page.content()
    assert "TOKEN" in shown
    with promise(RIGHTS_ARE_KEPT):
        assert "hush-hush" not in shown
        assert page.locator("main form").count() == 0
    refused = page.request.post(
        f"{page.base}/do",
        form={"what": "delete", "job": "slow"},
        headers={"origin": page.base.removesuffix("/lote/ui")},
    )
    with promise(RIGHTS_ARE_KEPT):
        assert refused.status == 403


def test_a_link_is_good_once_and_forms_come_from_here(farm, visit, browser):
    once = link(farm)
    page = visit(once)
    second = browser.new_context().new_page()
    again = second.goto(once)
    with promise(RIGHTS_ARE_KEPT):
        assert again.status == 401
    assert "lote console" in second.inner_text("main") and "already been used" in second.inner_text("main")
    unsigned = second.goto(f"{page.base}/jobs/frames")
    foreign = page.request.post(
        f"{page.base}/do", form={"what": "delete", "job": "frames"}, headers={"origin": "http://evil.test"}
    )
    with promise(RIGHTS_ARE_KEPT):
        assert unsigned.status == 401
        assert foreign.status == 403
    second.context.close()


class Balancer:
    """One address before several coordinators, as a TCP load balancer is; or one that holds back what comes bit by bit."""

    def __init__(self, ports: list[int], holds_back: bool = False):
        self.ports = ports
        self.holds_back = holds_back
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.port = self.listener.getsockname()[1]
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self):
        while True:
            try:
                client, _ = self.listener.accept()
            except OSError:
                return
            for port in self.ports:
                try:
                    server = socket.create_connection(("127.0.0.1", port), 1)
                except OSError:
                    continue
                server.settimeout(None)
                is_held = threading.Event()
                threading.Thread(target=self.carry, args=(client, server, is_held), daemon=True).start()
                threading.Thread(target=self.carry, args=(server, client, is_held, True), daemon=True).start()
                break
            else:
                client.close()

    def carry(self, source: socket.socket, target: socket.socket, is_held: threading.Event, is_answer: bool = False):
        try:
            while data := source.recv(65536):
                if self.holds_back and b"text/event-stream" in data:
                    is_held.set()
                if not (is_answer and is_held.is_set()):
                    target.sendall(data)
        except OSError:
            pass
        for end in (source, target):
            try:
                end.shutdown(socket.SHUT_RDWR)
            except OSError:
                pass


def test_the_page_goes_on_when_its_coordinator_is_killed(members, browser):
    members.found()
    for name in ("c2", "c3"):
        members.coordinator(name, "--join", members.token("--role", "coordinator"))
    names = ["c3", "c1", "c2"]
    wait_for("three voters", lambda: len(voters(members, "c1")) == 3, 60)
    ports = [int(members.endpoints(name).batch_url.rsplit(":", 1)[1]) for name in names]
    balancer = Balancer(ports)
    made = members.operate("console", "--print")["link"]
    page = browser.new_context().new_page()
    base = f"http://127.0.0.1:{balancer.port}/lote/ui"
    # Whichever coordinator made the link, another one opens it.
    page.goto(base + made.split("/lote/ui")[1])
    page.wait_for_url(re.compile("/lote/ui$"))
    page.goto(f"{base}/pools")
    playwright.expect(page.locator("#pools")).to_contain_text("None")
    members.kill("c3")
    began = time.monotonic()
    sdk = load_sdk(members.endpoints("c1"))
    wait_for("a pool", lambda: sdk.create_pool(sdk.pool("later", nodes=0)) is None, 30)
    playwright.expect(page.locator("#pools")).to_contain_text("later", timeout=10_000)
    assert time.monotonic() - began < 10
    # Opened directly, it names the others.
    page.goto(
        f"http://127.0.0.1:{ports[1]}"
        + members.operate("console", "--print", at="c1")["link"].split(f":{ports[1]}")[-1]
    )
    page.wait_for_url(re.compile("/lote/ui$"))
    members.kill("c1")
    playwright.expect(page.locator("#others")).to_be_visible(timeout=10_000)
    assert str(ports[2]) in page.locator("#others").inner_text()
    page.context.close()


def test_every_page_says_that_there_is_no_majority_and_signing_out_fails(members, browser):
    members.found()
    members.coordinator("c2", "--join", members.token("--role", "coordinator"))
    members.coordinator("c3", "--join", members.token("--role", "coordinator"))
    wait_for("three voters", lambda: len(voters(members, "c1")) == 3, 60)
    sdk = load_sdk(members.endpoints("c1"))
    sdk.create_pool(sdk.pool("idle", nodes=0))
    page = sign_in(browser.new_context().new_page(), members.operate("console", "--print", at="c1")["link"])
    settled(page, "/timeline")
    warning = page.locator("#majority")
    playwright.expect(warning).to_be_empty(timeout=30_000)

    members.kill("c2", "c3")
    playwright.expect(warning).to_contain_text("no working majority", timeout=60_000)
    for path in ("/usage", "/pools", "/pools/idle"):
        settled(page, path)
        playwright.expect(warning.locator(f'a[href$="/lote/ui{path}"]')).to_have_count(2)

    # The job may be created later, so another click has to use the same id.
    settled(page, "/new/job")
    page.get_by_label("Command").fill("true")
    page.get_by_role("button", name="Create", exact=True).click()
    playwright.expect(page.locator("#form .warning")).to_contain_text("may still take effect", timeout=60_000)
    assert page.get_by_label("Job id").input_value().startswith("job-")

    page.locator("header summary").click()
    page.get_by_role("button", name="Sign out").click(timeout=60_000)
    playwright.expect(page.locator("h1")).to_have_text("Signing out failed", timeout=60_000)
    page.context.close()


def test_a_page_keeps_up_behind_a_proxy_that_holds_events_back(farm, browser):
    port = int(farm.endpoints.batch_url.rsplit(":", 1)[1])
    balancer = Balancer([port], holds_back=True)
    page = sign_in(browser.new_context().new_page(), link(farm).replace(f":{port}", f":{balancer.port}"))
    submit(farm, "later", "1-2", "true")
    playwright.expect(page.locator("#jobs")).to_contain_text("later", timeout=15_000)
    page.context.close()
