"""The console over HTTPS in a real browser, while a coordinator is cut off or a worker's machine is lost."""

from __future__ import annotations

import json
import shutil
import subprocess

import pytest
from browsing import expect, press, settled, sign_in
from lote_cluster import binary, wait_for
from rig.cluster import Coordinator, LoteCluster

playwright = pytest.importorskip("playwright.sync_api")
pytestmark = [
    pytest.mark.cluster,
    pytest.mark.timeout(300),
    pytest.mark.skipif(not shutil.which("chromium"), reason="there is no Chromium"),
]


class HttpsCoordinator(Coordinator):
    def command(self, token=None):
        return [word for word in super().command(token) if word != "--insecure-http"]


def lote(coordinator: Coordinator, *arguments: str) -> str:
    with coordinator.host.entered():
        command = [binary(), *arguments]
        variables = {"LOTE_DATA_DIR": str(coordinator.data_dir)}
        done = subprocess.run(command, env=variables, input="", capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.fixture
def start(lote_cluster, monkeypatch):
    monkeypatch.setattr(LoteCluster, "coordinator_type", HttpsCoordinator)
    return lote_cluster


@pytest.fixture
def visit(network):
    """`visit(coordinator)` signs in a browser that runs on the clients' host."""
    players = []

    def visit(coordinator: Coordinator):
        link = json.loads(lote(coordinator, "console", "--print", "--output", "json"))["link"]
        assert link.startswith("https://")
        with network.hosts["client"].entered():
            players.append(playwright.sync_playwright().start())
        playwright.expect.set_options(timeout=60_000)

        browser = players[-1].chromium.launch(executable_path=shutil.which("chromium"))
        # The certificate comes from the cluster's own authority, which the browser does not know.
        page = browser.new_context(ignore_https_errors=True).new_page()
        page.set_default_timeout(60_000)
        return sign_in(page, link)

    yield visit
    for player in players:
        player.stop()


def test_a_coordinator_that_is_cut_off_reports_it_and_recovers(start, network, visit):
    cluster = start(coordinators=3, workers=0)
    own = cluster.leader()
    others = [coordinator for coordinator in cluster.running() if coordinator is not own]
    lote(own, "pool", "create", "idle", "--nodes", "0")
    lote(own, "submit", "--id", "waits", "--hold", "true")
    page = settled(visit(own), "/jobs/waits")
    assert all(cookie["secure"] for cookie in page.context.cookies())
    warning = page.locator("#majority")
    expect(warning).to_be_empty()

    network.cut(own.host, *(other.host for other in others))
    expect(warning).to_contain_text("no working majority")
    expect(warning.locator('a[href^="https://"][href$="/lote/ui/jobs/waits"]')).to_have_count(2)
    assert "Check whether it was carried out" in press(page, "Release")

    wait_for("another leader", lambda: cluster.leader() is not own, 60)
    lote(others[0], "pool", "create", "later", "--nodes", "0")
    expect(settled(page, "/pools").locator("#majority")).to_contain_text("may be out of date")
    network.heal()
    expect(page.locator("#pools")).to_contain_text("later")
    expect(warning).to_be_empty()

    network.cut(own.host, cluster.client)
    expect(page.locator("#outdated")).to_be_visible()
    network.heal()
    expect(page.locator("#outdated")).to_be_hidden()


def test_the_results_of_a_lost_machine_are_stored_or_named_as_missing(start, visit):
    cluster = start(coordinators=1, workers=1)
    own = cluster.leader()
    lote(own, "pool", "create", "main", "--machines", "--wait")
    lote(own, "submit", "--id", "kept", "--wait", "--store", "kept.txt", "--shell", "echo safe >kept.txt")
    lote(own, "submit", "--id", "left", "--wait", "--shell", "echo gone >left.txt")
    page = visit(own)

    cluster.workers["w1"].crash()
    expect(settled(page, "/cluster").locator("#hosts tbody")).not_to_contain_text("joined")
    expect(settled(page, "/jobs/left?view=results").locator("#results")).to_contain_text("missing")
    assert "left no files" not in page.inner_text("#results")

    settled(page, "/jobs/kept?view=results")
    page.get_by_role("link", name="kept.txt").click()
    expect(page.locator("main pre")).to_have_text("safe\n")
