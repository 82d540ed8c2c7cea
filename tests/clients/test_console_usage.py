"""Who uses how much, in a browser: over time, by person, and what waits."""

from __future__ import annotations

import functools
import http.client
import json
import re
import shutil

import pytest
from browsing import expect, faults, link, settled, sign_in
from harness.signed_in import Person
from harness.unix_users import new_user_id
from lote_cluster import wait_for
from member_processes import voters
from raw import RawBatch

pytest.importorskip("playwright.sync_api")
pytestmark = [pytest.mark.once, pytest.mark.skipif(not shutil.which("chromium"), reason="there is no Chromium")]

#: Whether the chart of a pool's nodes has usable ones at that time. It has two columns a minute.
IS_USABLE_MINUTES_AGO = """(minutes) => [...document.querySelectorAll('#history path.who-1')]
    .some((area) => area.isPointInFill(new DOMPoint(120 - 2 * minutes, 999)))"""


@pytest.fixture
def shared(own_cluster, tmp_path, gate):
    """Anna has three of four slots and Ben one; two tasks of his wait. Each test changes that, so each has its own."""
    cluster = own_cluster("usage", workers=1, is_shared=True)
    cluster.start()
    cluster.lote("pool", "create", "p", "--nodes", "1", "--slots", "4", "--wait")
    anna, ben = (Person(cluster, tmp_path, name, new_user_id()) for name in ("anna", "ben"))
    for person, name, running in [(anna, "hers", 3), (ben, "his", 1)]:
        code, _, said = person("job", "submit", "--pool", "p", "--id", name, "--array", "1-3", "--", *gate.words)
        assert code == 0, said
        counts = functools.partial(person.send, "GET", f"/jobs/{name}/taskcounts")
        wait_for("its tasks", lambda c=counts, r=running: c().json()["taskCounts"]["running"] == r)
    return cluster, ben


def test_who_has_how_much_and_what_waits(shared, visit, browser):
    cluster, ben = shared
    page = settled(visit(link(cluster)), "/usage?over=hour")
    expect(page.locator("#usage")).to_contain_text("Cores in use: 1 ·")
    people = page.locator("#over-time table.who tbody th")
    assert people.all_inner_texts() == ["anna", "ben"]
    # Who has most is the lowest on the chart.
    assert page.locator("#over-time svg title").all_text_contents() == ["anna", "ben"]
    levels = [float(text) for text in page.locator(".levels span").all_inner_texts()]
    assert levels[0] >= float(page.inner_text("figcaption b")) > levels[1]
    assert page.locator(".ticks time").count() == 4
    waiting = page.locator("#waiting tbody tr")
    assert waiting.count() == 1 and waiting.inner_text().split()[1:4] == ["his", "ben", "2"]
    assert not faults(page)
    page.get_by_text("As a table").click()
    numbers = page.locator("#over-time details tbody tr").last.locator("td").all_inner_texts()
    assert float(numbers[0]) > float(numbers[1]) > 0, numbers

    # A person sees the same, also without JavaScript.
    code, said, complaint = ben("console", "--print", "--output", "json")
    assert code == 0, complaint
    plain = sign_in(browser.new_context(java_script_enabled=False).new_page(), json.loads(said)["link"])
    plain.goto(page.base + "/usage")
    assert plain.locator("#over-time table.who tbody th").all_inner_texts() == ["anna", "ben"]
    plain.context.close()

    # Hours count once tasks have ended.
    cluster.lote("job", "cancel", "hers")
    settled(page, "/usage?over=week")
    expect(people.first).to_have_text("anna")
    assert "Core hours a day" in page.inner_text("#over-time")


def test_machines_and_jobs_that_need_a_person(shared, visit):
    cluster, _ = shared
    operator = RawBatch(cluster.endpoints)
    # The tasks below need a free slot.
    cluster.lote("job", "cancel", "hers")
    wait_for("all his tasks", lambda: operator.send("GET", "/jobs/his/taskcounts").json()["taskCounts"]["running"] == 3)
    page = visit(link(cluster))
    assert page.locator("#attention li").count() == 0
    for job, pool, tasks in [("bad", "p", ["1", "2"]), ("lost", "none", ["1"])]:
        operator.send("POST", "/jobs", body={"id": job, "poolInfo": {"poolId": pool}}).expect(201)
        for task in tasks:
            command = "/bin/sh -c 'echo no paint >&2; exit 3'"
            operator.send("POST", f"/jobs/{job}/tasks", body={"id": task, "commandLine": command}).expect(201)
    lines = page.locator("#attention li")
    expect(lines).to_have_count(2)
    expect(lines.first).to_contain_text("bad 2 tasks failed for one reason: no paint")
    expect(lines.last).to_contain_text("lost cannot start")
    assert not faults(page)
    lines.first.get_by_role("link", name="See why").click()
    expect(page.locator("#failures tr[aria-current]")).to_contain_text("no paint")

    settled(page, "/cluster")
    expect(page.locator("#hosts .in-use")).to_have_count(3)
    (load,) = [host["load"] for host in json.loads(cluster.lote("status", "--output", "json"))["hosts"]]
    assert 0 < load["memoryUsedMiB"] < load["memoryMiB"] and 0 <= load["cpuPercent"] <= 100, load
    metrics = operator.send("GET", "/metrics", sign=False).body.decode()
    assert re.search(r'lote_host_used_ratio\{host="1",resource="disk"\} [01]\.\d', metrics), metrics


def test_an_outage_is_a_gap_in_the_charts(members, gate, visit, monkeypatch):
    members.found()
    members.worker("w1", "--join", members.token())
    at = ("--data-dir", str(members.data("c1")))
    members.ok("pool", "create", "p", "--nodes", "1", "--wait", *at)
    members.ok("job", "submit", "--pool", "p", "--id", "long", *at, "--", *gate.words)
    wait_for("the task", lambda: json.loads(members.ok("show", "long", "--output", "json", *at))["running"])

    members.kill("c1")
    monkeypatch.setenv("LOTE_TEST_WALL_CLOCK_OFFSET_MS", str(12 * 60_000))
    members.coordinator("c1")
    members.ok("pool", "create", "later", "--nodes", "0", *at)

    page = settled(visit(members.operate("console", "--print", at="c1")["link"]), "/usage?over=hour")
    # The last row but one covers five minutes of the outage.
    expect(page.locator("#over-time details tbody tr").nth(-2).locator("td")).to_have_text(["0"], timeout=30_000)
    expect(settled(page, "/pools/p").locator("#history")).to_contain_text("Nodes", timeout=30_000)
    assert page.evaluate(IS_USABLE_MINUTES_AGO, 6) is False


def test_each_coordinator_shows_the_same_also_after_the_leader_is_lost(members, gate):
    members.found()
    token = members.token("--role", "coordinator", "--uses", "2")
    names = ("c1", "c2", "c3")
    for name in names[1:]:
        members.coordinator(name, "--join", token)
    wait_for("three voters", lambda: voters(members, "c3") == set(names), 60)
    members.worker("w1", "--join", members.token())
    at = ("--data-dir", str(members.data("c1")))
    members.ok("pool", "create", "p", "--nodes", "1", "--slots", "4", "--wait", *at)
    members.ok("job", "submit", "--pool", "p", "--array", "1-3", *at, "--", *gate.words)
    looks = {name: look(members.operate("console", "--print", at=name)["link"]) for name in names}

    def all_show_it(names: tuple[str, ...]) -> bool:
        """Each minute the chart has another end, so they are compared with each other."""
        first, *others = [looks[name]() for name in names]
        return (
            len(first) == 2
            and "in use: 0.8" in first[0]
            and "<path" in first[1]
            and all(one == first for one in others)
        )

    wait_for("the same at all of them", lambda: all_show_it(names))
    members.kill("c1")
    wait_for("the same at the others", lambda: all_show_it(names[1:]))


def look(link: str):
    """Signs in; what is given then looks at the cores in use and at the chart."""
    address, _, path = link.removeprefix("http://").partition("/")

    def ask(path: str, cookie: str) -> http.client.HTTPResponse:
        connection = http.client.HTTPConnection(address, timeout=30)
        connection.request("GET", path, headers={"Cookie": cookie})
        return connection.getresponse()

    cookie = ask(f"/{path}", "").getheader("set-cookie").partition(";")[0]

    def shown() -> list[str]:
        text = ask("/lote/ui/usage", cookie).read().decode()
        return re.findall(r"Cores in use: [^<]*|<svg.*</svg>", text)

    return shown
