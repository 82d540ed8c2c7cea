"""A task's log has what happened: unbuffered output, earlier attempts, and the usage over time."""

from __future__ import annotations

import json
import re
import shutil
import subprocess

import pytest
from browsing import expect, faults, settled
from harness.promises import RIGHTS_ARE_KEPT, promise
from harness.signed_in import Person, link, submit
from harness.unix_users import new_user_id
from lote_cluster import Cluster, binary, wait_for

pytestmark = pytest.mark.once
needs_chromium = pytest.mark.skipif(not shutil.which("chromium"), reason="there is no Chromium")

#: Fails in its first attempt, with the only message that explains the later ones.
FAILS_FIRST = 'test -n "$LOTE_RESTARTS" || { echo secret cause >&2; exit 2; }'


@pytest.fixture(scope="module")
def cluster():
    cluster = Cluster("history", workers=1, is_shared=True)
    try:
        cluster.start()
        cluster.lote("pool", "create", "p", "--nodes", "1", "--slots", "4", "--wait")
        yield cluster
    finally:
        cluster.remove()


@pytest.fixture(scope="module")
def people(cluster, tmp_path_factory):
    return [Person(cluster, tmp_path_factory.mktemp("home"), name, new_user_id()) for name in ("anna", "ben")]


@pytest.fixture
def anna(people):
    return people[0]


@needs_chromium
def test_only_readers_of_a_job_get_its_charts_and_earlier_logs(cluster, people, gate, visit):
    anna, ben = people
    holds_memory = f"held = b'x' * (64 << 20); import os; os.system('{gate.wait}')"
    script = f'{FAILS_FIRST}; python3 -c "{holds_memory}"'
    submit(anna, "fit", "--retries", "1", "--memory", "256M", "--shell", script)

    hers, his = settled(visit(link(anna)), "/jobs/fit"), visit(link(ben))
    memory = hers.locator("figure[data-quantity=memory]")
    expect(memory).to_contain_text(re.compile(r"peak [6-9]\d MiB, mean \d+ MiB; 256 MiB reserved"), timeout=90_000)
    assert not faults(hers)
    gate.open()
    assert anna("wait", "fit")[0] == 0

    said = anna("show", "fit")[2]
    assert re.search(r"memory +peak [6-9]\d MiB", said) and re.search(r"attempt 1 \(ran .*\): exit code 2", said), said
    expect(settled(hers, "/jobs/fit").locator("figure[data-quantity=memory]")).to_be_visible()
    hers.get_by_role("link", name=re.compile("^attempt 1")).click()
    expect(hers.locator(".log pre")).to_have_text("secret cause\n")

    routes = ["/history", "/tasks/1/attempts", "/tasks/1/attempts/1/stderr.txt"]
    pages = ["/jobs/fit", "/jobs/fit/1", "/jobs/fit/1?attempt=1", "/attempt/fit/1/1/stderr.txt"]
    with promise(RIGHTS_ARE_KEPT):
        assert [ben.send("GET", f"/lote/jobs/fit{route}").status for route in routes] == [403] * 3
        seen = [his.request.get(his.base + page).text() for page in pages]
        seen += [*ben("show", "fit")[1:], *ben("logs", "fit", "--stderr", "--attempt", "1")[1:]]
        assert not [text for text in seen if "secret" in text or "peak" in text]

    assert anna("job", "set", "fit", "--share", "true")[0] == 0
    assert ben("logs", "fit", "--stderr", "--attempt", "1")[1] == "secret cause\n"

    (history,) = cluster.data_dir.glob("workers/*/nodes/*/history")
    with promise(RIGHTS_ARE_KEPT):
        assert history.stat().st_mode & 0o777 == 0o700
    assert anna("job", "delete", "fit")[0] == 0
    wait_for("the removal of the history", lambda: not (history / "workitems/fit").exists())


def test_attempts_count_through_retries(anna):
    submit(anna, "again", "--wait", "--retries", "1", "--shell", f"{FAILS_FIRST}; echo later >&2; exit 1", code=1)
    assert anna("retry", "again", "--wait")[0] == 1

    logs = [anna("logs", "again", "--stderr", "--attempt", str(number))[1] for number in (1, 2, 3, 4)]
    assert logs == ["secret cause\n", "later\n"] * 2
    assert "no attempt 5; its latest is attempt 4" in anna("logs", "again", "--attempt", "5")[2]

    _, printed, said = anna("logs", "again", "--stderr")
    assert printed == "later\n"
    assert re.findall(r"earlier attempt (\d) .*: exit code (\d)", said) == [("1", "2"), ("2", "1"), ("3", "2")]


def test_a_task_that_is_retried_in_its_open_job_keeps_its_log(anna, gate):
    script = f"test {{}} = 2 && exec {gate.wait}; echo $$; exit 3"
    submit(anna, "open", "--array", "1-2", "--shell", script)
    failed = lambda: anna.send("GET", "/jobs/open/taskcounts").json()["taskCounts"]["failed"]
    wait_for("the failure", failed)
    first = anna("logs", "open", "1")[1]

    anna.send("POST", "/jobs/open/tasks/1/reactivate").expect(204)
    wait_for("the second failure", failed)
    assert anna("logs", "open", "1", "--attempt", "1")[1] == first != anna("logs", "open", "1")[1]


@needs_chromium
def test_tails_failed_tasks_and_last_lines(anna, visit):
    script = 'seq 30000; printf "score $1"; test $1 != 0.85 || { echo broken >&2; exit 4; }'
    submit(anna, "grid", "--wait", "--", "sh", "-c", script, "x", ":::", "0.9", "0.85", "0.1", code=1)

    assert anna("logs", "grid", "3", "--tail", "2")[1] == "30000\nscore 0.1"
    assert anna("logs", "grid", "3", "--tail", "2", "--follow")[1] == "30000\nscore 0.1"
    assert anna("logs", "grid", "3", "--tail", "20001")[1].startswith("10001\n")
    assert anna("logs", "grid", "3", "--tail", "0")[:2] == (0, "")
    assert (
        anna("logs", "grid", "--failed", "--tail", "1")[1] == "==> task 2 (0.85): exit code 4 <==\nscore 0.85broken\n"
    )

    page = settled(visit(link(anna)), "/jobs/grid?state=all&sort=-line")
    expect(page.locator("td.last-line")).to_have_text(["score 0.9", "score 0.1", "broken"])
    expect(page.locator("[data-fact=command] dd")).to_have_text(re.compile(r" x \{\}$"))


@pytest.fixture(scope="module")
def queue(tmp_path_factory):
    """Runs commands in the project folder of a personal queue."""
    home = tmp_path_factory.mktemp("queue")
    (home / "project").mkdir()
    variables = {"HOME": str(home), "PATH": "/usr/bin:/bin", "LOTE_DATA_DIR": str(home / "queue")}

    def lote(*arguments: str, code: int = 0) -> str:
        done = subprocess.run(
            [str(binary()), *arguments],
            cwd=home / "project",
            env=variables | {"LOTE_DISCOVER": "false"},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=120,
            check=False,
        )
        assert done.returncode == code, done
        return done.stdout

    lote("up", "--detach", "--batch-port", "0", "--blob-port", "0")
    yield lote, home / "project"
    lote("down", "--force")


def test_python_prints_at_once_unless_its_output_goes_to_a_file(queue):
    lote, project = queue
    is_killed = "import os; print('epoch 1'); os._exit(0)"
    assert lote("run", "python3", "-c", is_killed) == "epoch 1\n"
    assert lote("run", "--env", "PYTHONUNBUFFERED=", "python3", "-c", is_killed) == ""

    lote("submit", "--wait", "--stdout", "buffered.txt", "python3", "-c", is_killed)
    assert (project / "buffered.txt").read_text() == ""


def test_the_end_of_an_overwritten_output_file_is_kept(queue):
    lote, project = queue
    script = "test -e fixed && echo second || { echo first; exit 1; }"
    lote("submit", "--id", "filed", "--wait", "--stdout", "out.txt", "--shell", script, code=1)
    (project / "fixed").touch()
    lote("retry", "filed", "--wait")

    assert (project / "out.txt").read_text() == "second\n"
    assert lote("logs", "filed", "--attempt", "1") == "first\n"


@needs_chromium
def test_a_personal_queue_keeps_logs_and_shows_the_results_in_its_folder(queue, visit):
    lote, project = queue
    (project / "input.txt").write_text("older")
    lote("submit", "--id", "brief", "--wait", "--keep-output", "1h", "true")
    lote("submit", "--id", "kept", "--wait", "--shell", "mkdir plots; echo 0.93 > plots/score.txt")

    sign_in = lambda *more: visit(json.loads(lote("console", "--print", "--output", "json", *more))["link"])
    page, wall = sign_in(), sign_in("--read-only")
    read = lambda page, path: page.request.get(page.base + path).text()
    assert "P18250D" in read(page, "/jobs/kept/1") and "PT1H" in read(page, "/jobs/brief/1")
    assert "everyone" not in read(page, "")

    expect(settled(page, "/jobs/kept?view=results").locator("ul.files a")).to_have_text(["plots/score.txt"])
    assert read(page, "/folder/kept/plots/score.txt") == "0.93\n"
    with promise(RIGHTS_ARE_KEPT):
        assert "score.txt</a>" not in read(wall, "/jobs/kept?view=results")
        assert "0.93" not in read(wall, "/folder/kept/plots/score.txt")
