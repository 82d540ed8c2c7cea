"""In a real browser, "Run again" without changes gives the same tasks, or the job's page says why it is missing."""

from __future__ import annotations

import json
import shlex
import shutil
import subprocess

import pytest
from browsing import expect, link, settled, sign_in
from harness.console_forms import create, farm, job_of
from lote_cluster import binary

__all__ = ["farm"]
pytest.importorskip("playwright.sync_api")
pytestmark = [pytest.mark.once, pytest.mark.skipif(not shutil.which("chromium"), reason="there is no Chromium")]

FORMS = {
    "one": {"command": "echo '{}' '#1' # a comment"},
    "script": {"command": 'a=1\necho "$a $B"', "variables": "B=b c"},
    "one-number": {"command": "echo --seed {} --epochs 10", "numbers": "1"},
    "padded": {"command": "echo {} {{3}} $A", "numbers": "08-10", "variables": "A=n{}"},
    "steps": {"command": "echo {/.}", "numbers": "0-10:5"},
    "ranges": {"command": "echo frame {} of 3 | tee out-{}.txt", "numbers": "3,7-8", "store": "out-{}.txt"},
    "one-line": {"command": "echo cat {.}.png", "lines": "a"},
    "appended": {"command": "echo", "lines": "a b\nit's"},
    "quoted": {"command": 'echo "{#} {}" | tee {.}.out', "lines": "a b.c\n$d;", "store": "{.}.out"},
    "variable": {"command": 'echo "$A"', "lines": "a\nb c", "variables": "A=<{}>"},
    "inputs": {"command": "cat {}.txt", "lines": "a\nb c", "inputs": 'texts/{}.txt, "texts/1,2.csv"'},
}
COMMANDS = {
    "words": "echo 'a  b' '' '$c'",
    "line": "--shell 'echo {} | cat' ::: a b",
    "quoted": "--shell 'echo {} | cat' ::: 'a b' \"it's\"",
    "line-with-appended-values": "--shell 'type -t' ::: cd",
    "array": "--array 1-3 --env A={} --shell 'echo $A {}'",
    "appended": "echo --wd 0.1 ::: 0.1",
    "each": "--each lines echo {.}",
    "commands": ":::: commands",
    "table": "--table table echo {name}",
    "files": "--file lines --collect copy --wait --shell 'tee copy <lines'",
    "stdin": "--stdin cat",
    "script": "--array 1-2",
    "folder": "--cwd /usr pwd",
}
#: The form cannot hold these, so their pages give this reason instead of a link.
NOT_OFFERED = {
    "lists": ("submit --id {job} echo {{2}} {{1}} ::: a ::: b c", "several values for each task"),
    "blanks": ("submit --id {job} echo ::: ' a' '' b", "would not make the same tasks"),
    "two-lines": ("submit --id {job} --env 'A=a\nB=c' env", "would not make the same tasks"),
    "long-list": ("submit --id {job} --hold echo :::" + " a" * 1001, "too long to keep"),
    "stdout": ("submit --id {job} --here --bring never --stdout log true", "--stdout"),
    "stage": ("make {job} --store out 'touch out'", "repeat its `lote make` command"),
}
#: The console resumes a stored job under its id.
STORED_FORMS = {
    "one": {"command": "wc -c *.txt >out", "inputs": "lote:texts/", "store": "out"},
    "numbers": {"command": "echo {} >{}.out", "numbers": "1-2", "store": "{}.out"},
    "lines": {"command": "cat {}.txt >{}.out", "lines": "a\nb c", "inputs": "lote:texts/{}.txt", "store": "{}.out"},
    "files": {"command": "cp {} {.}.out", "from": "lote:texts/*.txt", "store": "{.}.out"},
}
STORED_COMMANDS = {
    "each": "--each 'lote:texts/*.txt' --store {.}.out cp {} {.}.out",
    "line": "--store {}.out --shell 'shopt -o pipefail >{}.out' ::: a b",
    "each-with-line": "--each 'lote:texts/*.txt' --store {.}.out --shell 'cat {} >{.}.out'",
}
CHOICES = {"numbers": "numbers", "lines": "lines", "from": "files"}


@pytest.fixture(scope="module")
def lote(farm, tmp_path_factory):
    """Runs a line in a folder with the files that the cases name."""
    folder = tmp_path_factory.mktemp("project")
    files = {"lines": "a.c\nb c\n", "commands": "echo a | cat\necho b\n", "table": "name\na\nb\n"}
    for name, text in {**files, "texts/a.txt": "a", "texts/b c.txt": "b", "texts/1,2.csv": "c"}.items():
        (folder / name).parent.mkdir(exist_ok=True)
        (folder / name).write_text(text)

    def lote(line: str, given: str = "") -> str:
        variables = {"LOTE_DATA_DIR": str(farm.data_dir), "HOME": str(folder)}
        options = {"cwd": folder, "env": variables, "input": given, "timeout": 60}
        done = subprocess.run([binary(), *shlex.split(line)], capture_output=True, text=True, check=False, **options)
        assert done.returncode == 0, (line, done.stdout, done.stderr)
        return done.stdout

    lote("storage cp texts lote:texts")
    return lote


@pytest.fixture(scope="module")
def page(farm, browser):
    page = sign_in(browser.new_context().new_page(), link(farm))
    yield page
    page.context.close()


def fill_in(page, job: str, fields: dict[str, str]) -> None:
    settled(page, "/new/job")
    page.get_by_text("More", exact=True).click()
    for name, text in {"id": job, **fields}.items():
        if name in CHOICES:
            page.locator(f'[name="many"][value="{CHOICES[name]}"]').check()
        page.locator(f'form.fields [name="{name}"]').fill(text)
    create(page)
    assert job_of(page) == job


def run_again(page, job: str) -> None:
    settled(page, f"/jobs/{job}").get_by_role("link", name="Run again with changes").click()
    page.wait_for_url("**/new/job?*")
    create(page)


def describe_tasks(lote, job: str) -> list[tuple]:
    """The id, input, command and output of each task, once all have succeeded."""
    lote(f"wait {job}")
    tasks = json.loads(lote(f"job tasks {job} --output json"))["tasks"]
    facts = [(task["id"], task.get("displayName"), shlex.split(task["commandLine"])) for task in tasks]
    patterns = [[file["filePattern"] for file in task.get("outputFiles", [])] for task in tasks]
    return [*facts, *patterns, lote(f"logs {job}")]


def assert_same_copy(page, lote, job: str) -> None:
    tasks = describe_tasks(lote, job)
    run_again(page, job)
    copy = job_of(page)
    assert copy != job and describe_tasks(lote, copy) == tasks


def assert_same_resume(page, lote, job: str) -> None:
    def results() -> dict[str, str]:
        lote(f"wait {job}")
        settled(page, f"/storage?container={job}")
        links = page.get_by_role("link", name="Download ").evaluate_all("links => links.map(link => link.href)")
        return {address: page.request.get(address).text() for address in links}

    first = results()
    run_again(page, job)
    expect(page.locator("#form .warning")).to_contain_text("no task would run")

    lote(f"storage rm --yes lote:{job}")
    run_again(page, job)
    assert job_of(page) == job
    assert first and results() == first


@pytest.mark.parametrize("kind", FORMS)
def test_a_job_of_the_form(page, lote, kind):
    fill_in(page, f"form-{kind}", FORMS[kind])
    assert_same_copy(page, lote, f"form-{kind}")


@pytest.mark.parametrize("kind", COMMANDS)
def test_a_job_of_the_command(page, lote, kind):
    given = {"stdin": "piped", "script": "echo script $LOTE_ARRAY_INDEX"}.get(kind, "")
    lote(f"submit --id typed-{kind} {COMMANDS[kind]}", given)
    assert_same_copy(page, lote, f"typed-{kind}")


@pytest.mark.parametrize("kind", STORED_FORMS)
def test_a_stored_job_of_the_form(page, lote, kind):
    job = f"stored-form-{kind}"
    fill_in(page, job, STORED_FORMS[kind] | {"store_in": f"lote:{job}"})
    assert_same_resume(page, lote, job)


@pytest.mark.parametrize("kind", STORED_COMMANDS)
def test_a_stored_job_of_the_command(page, lote, kind):
    job = f"stored-typed-{kind}"
    lote(f"submit --id {job} --store-in lote:{job} {STORED_COMMANDS[kind]}")
    assert_same_resume(page, lote, job)


def assert_no_link(page, job: str, reason: str) -> None:
    expect(settled(page, f"/jobs/{job}").locator("[data-no-copy]")).to_contain_text(reason)
    expect(page.get_by_role("link", name="Run again with changes")).to_have_count(0)


def test_a_job_without_a_description_has_no_link(farm, page):
    farm.sdk.create_job(farm.sdk.job("azure", "farm"))
    farm.sdk.create_task("azure", farm.sdk.task("1", "true"))
    assert_no_link(page, "azure", "it has kept no description")


@pytest.mark.parametrize("kind", NOT_OFFERED)
def test_a_job_that_the_form_would_change_has_no_link(page, lote, kind):
    line, reason = NOT_OFFERED[kind]
    lote(line.format(job=f"other-{kind}"))
    assert_no_link(page, f"other-{kind}", reason)


def test_a_copy_has_what_a_retry_and_job_set_have_changed(page, lote):
    lote("submit --id changed --hold --memory 50M --retries 2 true")
    lote("job set changed --priority 5")
    lote("job release changed")
    lote("wait changed")
    lote("retry changed --tasks 1 --memory 500M --time-limit 1h --wait")

    settled(page, "/new/job?like=changed")
    fields = {"memory": "500M", "time_limit": "1h", "priority": "5", "retries": "2"}
    assert {name: page.locator(f'form.fields [name="{name}"]').input_value() for name in fields} == fields


def test_a_command_replaces_the_script_of_a_copy(page, lote):
    lote("submit --id scripted", "echo old script")
    settled(page, "/new/job?like=scripted").get_by_label("Command").fill("echo something else")
    create(page)
    copy = job_of(page)
    lote(f"wait {copy}")
    assert lote(f"logs {copy}") == "something else\n"


def test_the_copy_of_a_line_takes_a_value_with_a_blank(page, lote):
    lote("submit --id plain-values --shell 'echo {} | cat' ::: a")
    assert settled(page, "/new/job?like=plain-values").get_by_label("Command").input_value() == "echo {} | cat"
    page.get_by_label("Lines").fill("b  c")
    create(page)
    copy = job_of(page)
    lote(f"wait {copy}")
    assert lote(f"logs {copy}") == "b  c\n"
