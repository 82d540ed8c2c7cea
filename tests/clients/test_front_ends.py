"""The command and the console submit a stored job in the same way, and each resumes the other's jobs."""

from __future__ import annotations

import json
import re

import pytest
import stored_job_user
from harness.releases import LAST_RELEASE, release
from lote_cluster import binary, free_ports, wait_for
from stored_job_user import User

pytestmark = pytest.mark.once

lab = stored_job_user.lab
user = stored_job_user.user
program = stored_job_user.program

JOB = {"id": "job@@", "resume": "on", "store_in": "lote:out@@", "variables": "B=1\nA=2"}
PER_VALUE = {"inputs": "lote:in@@/{}", "store": "{}.out", "command": "cp {} {}.out"}
EACH_FILE = {"many": "files", "from": "lote:in@@/", "store": "{}.out", "command": "cp {} {}.out"}
KINDS = {
    "one": {"inputs": "first=lote:in@@/1", "store": "out", "command": "cp first/1 out"},
    "numbers": PER_VALUE | {"many": "numbers", "numbers": "1-2"},
    "lines": PER_VALUE | {"many": "lines", "lines": "2\n1"},
    "files": EACH_FILE,
}
#: The shell of this line is a local program for the command. Up to version 19, the form ran it with `/bin/sh`.
WITH_LOCAL_CODE = EACH_FILE | {"command": "cat {} > {}.out"}


def command_of(user: User, form: dict[str, str]) -> str:
    """The command that the form shows, without `lote`."""
    return re.search(r'<pre tabindex="0">lote (.*?)</pre>', user.post_job(form | {"look": "command"}))[1]


def run_command(user: User, form: dict[str, str]) -> str:
    return user(command_of(user, form).replace("submit", "submit --wait", 1))


def run_form(user: User, form: dict[str, str]) -> None:
    page = user.post_resume(form)
    assert "<h1>New job" not in page, page
    user(f"wait {form['id']}")


def stamps(user: User, container: str = "out@@") -> dict[str, str]:
    """Each run of a task gives its results another stamp."""
    heads = {name: user.blob("HEAD", f"{container}/{name}").expect(200) for name in user.files(container)}
    return {name: head.headers["x-ms-meta-lote_result"] for name, head in heads.items()}


def specs(user: User) -> list[dict]:
    path = f"/jobs/job{user.id}"
    job = user.person.send("GET", path).expect(200).json()
    job["commonEnvironmentSettings"].sort(key=lambda setting: setting["name"])
    tasks = user.person.send("GET", f"{path}/tasks").expect(200).json()["value"]
    for file in (file for task in tasks for file in task["outputFiles"]):
        container = file["destination"]["container"]
        container["containerUrl"] = container["containerUrl"].partition("?")[0]

    def is_spec(name: str) -> bool:
        return not re.search("Time$|^eTag$|^lastModified$|^executionInfo$|^nodeInfo$|^stats$|[sS]tate$", name)

    return [{name: value for name, value in record.items() if is_spec(name)} for record in [job, *tasks]]


def warnings_on(page: str) -> set[str]:
    texts = re.findall(r'<p class="warning">(.*?)</p>', page)
    return {re.sub("</?code>", "`", text) for text in texts}


def warnings_in(said: str) -> set[str]:
    return set(re.findall("^lote: warning: (.*)", said, re.MULTILINE))


@pytest.mark.parametrize("kind", KINDS)
def test_both_make_the_same_job_and_resume_the_other_ones(user, kind):
    user.upload("in@@", {"1": "one", "2": "two"})
    form = JOB | KINDS[kind]

    made = []
    for first, second in [(run_form, run_command), (run_command, run_form)]:
        first(user, form)
        made.append((specs(user), user.files("out@@")))
        before = stamps(user)
        for resume in [second, first]:
            resume(user, form)
            assert stamps(user) == before

        user.delete_job("job@@")
        user(f"storage rm {' '.join(f'lote:out@@/{name}' for name in before)}")
    assert made[0] == made[1]


def test_a_plain_array_from_the_form_gets_slurms_variables(user):
    form = {"id": "array@@", "many": "numbers", "numbers": "3-4", "command": "env | grep ARRAY_TASK"}
    assert "<h1>New job" not in user.post_job(form)
    user("wait array@@")
    assert {"SLURM_ARRAY_TASK_ID=4", "SLURM_ARRAY_TASK_COUNT=2"} <= set(user("logs array@@ 4").split())


def test_both_keep_the_results_of_local_code_until_a_variable_changes(user):
    user.upload("in@@", {"1": "one"})
    form = JOB | WITH_LOCAL_CODE
    run_form(user, form)
    assert "0 to run" in run_command(user, form)

    before = stamps(user)
    run_form(user, form)
    assert "0 to run" in run_command(user, form)
    assert stamps(user) == before

    user.upload("in@@", {"2": "two"})
    run_form(user, form)
    assert "2 done, 0 waiting or running, 0 to run" in run_command(user, form)

    run_form(user, form | {"variables": "B=1"})
    assert stamps(user)["1.out"] != before["1.out"]


def rerun_in_form(user: User, form: dict[str, str]) -> None:
    page = user.post_job(form)
    assert "all tasks would run again" in page, page
    run_form(user, form | {"accepted": re.search(r'name="accepted" value="(.*?)"', page)[1]})


@pytest.mark.parametrize("first", [run_form, run_command])
def test_a_wider_array_in_the_form_runs_the_old_tasks_again(user, first):
    form = JOB | {"many": "numbers", "store": "{}", "command": "echo $SLURM_ARRAY_TASK_COUNT >{}"}
    first(user, form | {"numbers": "1-2"})
    rerun_in_form(user, form | {"numbers": "1-3"})
    assert user.files("out@@") == dict.fromkeys("123", "3\n")

    before = stamps(user)
    run_form(user, form | {"numbers": "1-3"})
    assert stamps(user) == before


def test_the_form_does_not_trust_the_results_of_a_deleted_array(user):
    form = JOB | {"many": "numbers", "store": "{}", "command": "echo $SLURM_ARRAY_TASK_COUNT >{}"}
    run_form(user, form | {"numbers": "1-2"})
    user.delete_job("job@@")
    rerun_in_form(user, form | {"numbers": "1-3"})
    assert user.files("out@@") == dict.fromkeys("123", "3\n")


def test_the_form_keeps_no_observe_but_not_the_digest_of_a_local_program(user, program):
    form = JOB | {"many": "lines", "store": "{}", "command": f"{program} {{}}", "starts_like": "job@@"}
    command = "submit --id job@@ --resume --wait --no-observe --env B=1 --env A=2 --store {} --store-in lote:out@@"
    program.write_text('#!/bin/sh\necho old >"$1"\n')
    user(f"{command} {form['command']} ::: a")

    program.write_text('#!/bin/sh\necho new >"$1"\n')
    rerun_in_form(user, form | {"lines": "a\nb"})

    program.write_text('#!/bin/sh\necho old >"$1"\n')
    assert "--no-observe" not in user(f"{command} {form['command']} ::: a b")
    assert user.files("out@@") == {"a": "old\n", "b": "old\n"}


def test_a_later_stage_checks_what_a_job_of_the_form_has_read(user, program):
    form = JOB | {"store": "out", "command": f"{program} out"}
    later = "make later@@ --input lote:out@@/ --store copy 'cp out copy'"
    program.write_text('#!/bin/sh\necho old >"$1"\n')
    run_form(user, form)
    assert "never checked" in user("show job@@") and "never checked" in user.open_page("/jobs/job@@?view=graph")
    user(later)

    program.write_text('#!/bin/sh\necho newer >"$1"\n')
    assert "job `job@@` is outdated" in user(later, 1)
    run_command(user, form)
    user(later)
    assert user.files("later@@") == {"copy": "newer\n"} and "never checked" not in user("show job@@")


def test_the_console_shows_the_warnings_of_the_command(user):
    user.upload("in@@", {"a.txt": "a", "b.TXT": "b"})
    user.upload("north@@", {"sales.csv": "1"})
    user.upload("south@@", {"sales.csv": "2"})
    user.upload("out@@", {"notes": "mine"})
    assert "sees only one" in user.post_job(JOB | EACH_FILE | {"inputs": "lote:north@@/, lote:south@@/"})
    form = JOB | EACH_FILE | {"from": "lote:in@@/*.txt", "inputs": "lote:north@@/, lote:in@@/{}.mask"}

    expected = warnings_in(user(command_of(user, form).replace("submit", "submit --dry-run", 1)))
    page = user.post_job(form)
    assert len(expected) == 3 and warnings_on(page) == expected
    user("show job@@", 1)

    accepted = re.search(r'name="accepted" value="(.*?)"', page)[1]
    assert "Create anyway" in user.post_job(form | {"accepted": "other warnings"})
    assert "<h1>New job" not in user.post_job(form | {"accepted": accepted})
    user("wait job@@", 1)

    user.upload("in@@", {"a.txt.mask": ""})
    user("retry job@@ --wait")
    user.upload("north@@", {"a.txt": "another"})
    for view in ["", "?view=results"]:
        assert any("a.txt` differ" in text for text in warnings_on(user.open_page(f"/jobs/job@@{view}")))


def test_an_unchanged_resume_runs_nothing_after_the_upgrade(own_cluster, tmp_path, monkeypatch):
    this_build = str(binary())
    monkeypatch.setenv("LOTE_BIN", release(LAST_RELEASE, tmp_path))
    cluster = own_cluster("front-ends", workers=1, ports=free_ports(), is_shared=True)
    cluster.start()
    cluster.lote("pool", "create", "p", "--nodes", "1", "--slots", "4", "--wait")
    user = User(cluster, tmp_path)
    user.upload("in@@", {"1": "one", "2": "two"})
    user.upload("folders@@", {"x/1": "one"})
    (user.folder / "tool").mkdir()
    (user.folder / "tool/make.sh").write_text('touch "$1" # $SLURM_ARRAY_TASK_COUNT')
    (user.folder / "rows.csv").write_text("name,file\nx,1\ny,2\n")
    user("app package add tool@@ 1 tool --default")

    kinds = KINDS | {"code": WITH_LOCAL_CODE}
    forms = [JOB | form | {"id": kind, "store_in": f"lote:{kind}@@"} for kind, form in kinds.items()]
    resume = "submit --resume --wait --app tool@@ --env A=1 --id"
    commands = [
        f"{resume} rows --table rows.csv --input lote:in@@/{{file}} --store {{name}} /usr/bin/touch {{name}}",
        f"{resume} array --array 1-2 --input lote:in@@/ --store {{}} sh tool/make.sh {{}}",
        f"{resume} sweep --each lote:in@@/ --store {{1}}{{2}} touch {{1}}{{2}} ::: p q",
        f"{resume} folders --each-folder lote:folders@@/ --store out touch out",
    ]
    for form in forms:
        run_form(user, form)
    for command in commands:
        user(command)
    before = [stamps(user, f"{kind}@@") for kind in kinds]

    monkeypatch.setenv("LOTE_BIN", this_build)
    cluster.stop()
    cluster.start()
    wait_for("version 20", lambda: json.loads(cluster.lote("status", "--output=json"))["version"]["cluster"] >= 20)
    user.person.sign_in(cluster)

    for command in commands:
        said = user(command)
        assert ", 0 to run" in said and "warning" not in said, said
    for form in forms:
        run_form(user, form)
    assert [stamps(user, f"{kind}@@") for kind in kinds] == before
