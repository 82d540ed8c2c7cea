"""Who gets into the console, by what, and until when. Nothing of it opens anything else, or lies where others read it."""

from __future__ import annotations

import http.client
import json
import os
import pty
import re
import stat
import subprocess
import threading
import time
from pathlib import Path

import pytest
from browsing import link
from harness.promises import RIGHTS_ARE_KEPT, promise
from lote_cluster import Cluster, binary, wait_for
from raw import RawBatch

pytestmark = pytest.mark.once


@pytest.fixture(scope="module")
def cluster():
    """Not the shared one: each sign-in adds a token to the account, and a test reads the whole log."""
    cluster = Cluster("console-rights", workers=1)
    try:
        cluster.start()
        yield cluster
        cluster.stop()
    finally:
        cluster.remove()


@pytest.fixture(scope="module")
def raw(cluster):
    return RawBatch(cluster.endpoints)


class Browser:
    """As much of one as it takes to sign in."""

    def __init__(self, cluster, *arguments: str):
        self.address = cluster.endpoints.batch_url.removeprefix("http://")
        self.code = link(cluster, *arguments).partition("code=")[2]
        answer = self.ask("GET", f"/lote/ui/in?code={self.code}")
        assert answer.status == 200
        self.cookie = answer.getheader("set-cookie").partition(";")[0]
        self.token = self.cookie.partition("=")[2]

    def ask(self, method: str, path: str, **headers: str) -> http.client.HTTPResponse:
        connection = http.client.HTTPConnection(self.address, timeout=30)
        cookies = {"Cookie": self.cookie} if hasattr(self, "cookie") else {}
        connection.request(method, path, headers={**cookies, **headers})
        return connection.getresponse()

    def sees(self) -> bool:
        return self.ask("GET", "/lote/ui").status == 200

    def watch(self) -> threading.Thread:
        """Looks at a page that keeps up, until that ends."""
        stream = self.ask("GET", "/lote/ui", Accept="text/event-stream")
        assert stream.status == 200 and stream.readline().startswith(b"retry")
        watching = threading.Thread(target=stream.read, daemon=True)
        watching.start()
        return watching


def test_what_opens_the_console_opens_nothing_else(cluster):
    raw = RawBatch(cluster.endpoints)
    blob_port = int(re.search(r":(\d+)/", cluster.endpoints.blob_url).group(1))
    for arguments in ([], ["--read-only"]):
        browser = Browser(cluster, *arguments)
        unused = link(cluster, *arguments).partition("code=")[2]
        with promise(RIGHTS_ARE_KEPT):
            for token in (browser.token, browser.code, unused):
                bearer = {"Authorization": f"Bearer {token}"}
                for path in ("/jobs", "/lote/status", "/lote/account/keys", "/subscriptions"):
                    assert raw.send("GET", path, headers=bearer, sign=False).status in (401, 403), path
                secret = {"X-IDENTITY-HEADER": token}
                assert raw.send("GET", "/lote/identity/token", headers=secret, sign=False).status == 401
                storage = http.client.HTTPConnection("127.0.0.1", blob_port, timeout=30)
                storage.request("GET", "/lote?comp=list", headers={**bearer, "x-ms-version": "2021-12-02"})
                assert storage.getresponse().status in (401, 403)
        assert browser.sees()
        browser.cookie = browser.cookie.replace(browser.token, unused)
        with promise(RIGHTS_ARE_KEPT):
            assert not browser.sees(), "a link is to be opened first"


def test_a_view_ends_with_what_it_rests_on(own_cluster):
    cluster = own_cluster("views", workers=1)
    cluster.start()
    first, second, third = Browser(cluster), Browser(cluster, "--read-only"), Browser(cluster)
    streams = [browser.watch() for browser in (first, second, third)]
    assert first.ask("POST", "/lote/ui/out").status == 303
    with promise(RIGHTS_ARE_KEPT):
        assert not first.sees(), "the cookie may have been copied"
    tokens = json.loads(cluster.lote("account", "token", "list", "--output", "json"))["tokens"]
    assert sorted(token["rights"] for token in tokens) == ["all", "read"]
    (looks,) = [token["name"] for token in tokens if token["rights"] == "read"]
    cluster.lote("account", "token", "revoke", looks)
    with promise(RIGHTS_ARE_KEPT):
        assert not second.sees()
    assert third.sees()
    (old,) = json.loads(cluster.lote("account", "key", "list", "--output", "json"))["keys"]
    made = json.loads(cluster.lote("account", "key", "add", "--output", "json"))
    wait_for("the new key", lambda: made["key"] in (cluster.data_dir / "lote.env").read_text())
    cluster.lote("account", "key", "remove", old["id"])
    with promise(RIGHTS_ARE_KEPT):
        assert not third.sees()
    for stream in streams:
        stream.join(20)
        assert not stream.is_alive()


def test_no_link_lies_where_others_read_it(cluster, tmp_path):
    """Neither in logs nor among the arguments of programs."""
    said = cluster.log.read_text()
    assert f"console   lote console --data-dir {cluster.data_dir}" in said
    with promise(RIGHTS_ARE_KEPT):
        assert "code=" not in said
    opener = tmp_path / "bin/xdg-open"
    opener.parent.mkdir()
    opener.write_text(
        '#!/bin/sh\nprintf "%s\\n" "$@" > "$(dirname "$0")/said.new"\nmv "$(dirname "$0")/said.new" "$(dirname "$0")/said"\n'
    )
    opener.chmod(0o755)
    environment = {
        **os.environ,
        "PATH": f"{opener.parent}:{os.environ['PATH']}",
        "DISPLAY": ":7",
        "XDG_RUNTIME_DIR": str(tmp_path),
    }
    command = [str(binary()), "console", "--data-dir", str(cluster.data_dir)]
    printed = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=60, check=True).stdout
    said = opener.with_name("said")
    wait_for("the opener", said.exists)
    (file,) = said.read_text().splitlines()
    with promise(RIGHTS_ARE_KEPT):
        assert "code=" not in file and stat.S_IMODE(Path(file).stat().st_mode) == 0o600
    assert f"url={printed.strip()}" in Path(file).read_text()


def test_a_terminal_is_shown_a_link_for_minutes():
    cluster = Cluster("terminal", workers=1, is_shared=True)
    ours, theirs = pty.openpty()
    process = subprocess.Popen(cluster.command(), stdout=theirs, stderr=theirs, cwd=cluster.home)
    try:
        os.close(theirs)
        said = ""
        while "Stop it" not in said:
            said += os.read(ours, 4096).decode()
        expires = int(re.search(r"/lote/ui/in\?code=lote2\.lote\.\d+\.(\d+)\.", said).group(1))
        assert 0 < expires - time.time() <= 660
    finally:
        process.terminate()
        process.wait(60)
        os.close(ours)
        cluster.remove()


def test_passwords_in_urls_are_not_shown(cluster, raw):
    raw.send("POST", "/jobs", body={"id": "veiled", "poolInfo": {"poolId": "none"}}).expect(201)
    line = "curl http://ann:hush@git.test/a"
    task = {"id": "t", "commandLine": line, "environmentSettings": [{"name": "FROM", "value": line}]}
    raw.send("POST", "/jobs/veiled/tasks", body=task).expect(201)
    page = Browser(cluster).ask("GET", "/lote/ui/jobs/veiled/t").read().decode()
    with promise(RIGHTS_ARE_KEPT):
        assert "hush" not in page
    assert page.count("http://…@git.test/a") == 2
    raw.send("DELETE", "/jobs/veiled").expect(202)


def test_many_steps_are_not_drawn(cluster, raw):
    raw.send(
        "POST", "/jobs", body={"id": "steps", "poolInfo": {"poolId": "none"}, "usesTaskDependencies": True}
    ).expect(201)
    names = ["".join(chr(ord("a") + int(digit)) for digit in str(number)) for number in range(400)]
    tasks = [
        {"id": name, "commandLine": "true", "dependsOn": {"taskIds": [before]}}
        for before, name in zip(["none", *names], names, strict=False)
    ]
    browser = Browser(cluster)
    graph = lambda: browser.ask("GET", "/lote/ui/jobs/steps?view=graph").read().decode()
    raw.send("POST", "/jobs/steps/addtaskcollection", body={"value": tasks[:50]}).expect(200)
    assert '<svg class="drawing' in graph()
    for at in range(50, 400, 50):
        raw.send("POST", "/jobs/steps/addtaskcollection", body={"value": tasks[at : at + 50]}).expect(200)
    wait_for("the end of the old drawing", lambda: "more steps than can be drawn" in graph())
    assert '<svg class="drawing' not in graph()
    raw.send("DELETE", "/jobs/steps").expect(202)


def test_the_manual_needs_no_sign_in(cluster):
    """Clusters are often cut off from the internet."""
    connection = http.client.HTTPConnection(cluster.endpoints.batch_url.removeprefix("http://"), timeout=30)

    def see(path: str) -> tuple[int, str]:
        connection.request("GET", f"/lote/ui/help/{path}")
        answer = connection.getresponse()
        return answer.status, answer.read().decode()

    for path, text in [
        ("docs/README.md", 'href="guides/workstation.md"'),
        ("docs/guides/workstation.md", "<pre>"),
        ("search?q=which%20ports", "install.md#ports"),
        ("docs/development/decisions", "0001-log-and-state.md"),
    ]:
        status, page = see(path)
        assert status == 200 and text in page, path
    assert see("none")[0] == 404
    in_terminal = subprocess.run([binary(), "docs", "errors"], capture_output=True, text=True, check=True)
    assert in_terminal.stdout.startswith("# Errors")
