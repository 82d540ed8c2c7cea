"""A result knows whether it is current, and `--prune` deletes only what is obsolete."""

from __future__ import annotations

import re
import shlex
import subprocess

import pytest
import stored_job_user
from harness.promises import NOTHING_IS_LOST, RIGHTS_ARE_KEPT, promise
from harness.releases import release
from harness.separate_workers import pool_on
from harness.signed_in import visit
from lote_cluster import binary, free_ports, wait_for
from stored_job_user import User

pytestmark = pytest.mark.once

lab = stored_job_user.lab
user = stored_job_user.user

COPY = "submit --id copy@@ --resume --store '{.}.out' --store-in lote:out@@ --shell 'grep -v bad {} >{.}.out'"
COPY_ALL = f"{COPY} --each lote:in@@ --wait"
MERGE = "submit --id merge@@ --input lote:out@@ --store all --store-in lote:all@@ --shell 'cat *.out >all'"


def test_a_refused_resume_changes_nothing_and_a_narrow_one_revives_nothing(user):
    user.upload("in@@", {"a": "a", "b": "bad"})
    user(f"{COPY} --each lote:in@@ --hold")
    assert "warning" not in user(f"{MERGE} --after copy@@")
    user("job release copy@@")
    user("wait merge@@", 1)

    narrow = f"{COPY} --each lote:in@@/a --wait"
    assert "would delete the unsuccessful tasks" in user(f"{narrow} --dry-run")
    for dry_run, code in [("--dry-run", 0), ("", 1)]:
        assert "does not exist" in user(f"{narrow} --input lote:in@@/typo {dry_run}", code)
    with promise(NOTHING_IS_LOST):
        assert "1 failed" in user("wait copy@@", 1)

    said = user(narrow)
    assert "such as `b`, although their inputs exist" in said
    assert "stays skipped" in said and "`lote retry merge@@`" in said, said
    user("wait merge@@", 1)

    user.upload("in@@", {"b": "b"})
    user(COPY_ALL)
    assert "warning" not in user("wait merge@@")
    assert user.files("all@@") == {"all": "a\nb\n"}


def test_the_job_that_a_narrow_resume_leaves_skipped_can_be_retried(user):
    user.upload("in@@", {"a": "a", "b": "bad"})
    user(f"{COPY} --each lote:in@@ --hold")
    user(f"{MERGE} --after copy@@")
    user("job release copy@@")
    user("wait merge@@", 1)

    advice = re.search("`lote (retry .*?)`", user(f"{COPY} --each lote:in@@/a --wait"))[1]
    user(f"{advice} --wait")
    assert user.files("all@@") == {"all": "a\n"}


def test_results_stay_current_when_another_user_takes_the_id_of_their_job(lab, user, tmp_path):
    user.upload("in@@", {"a": "a"})
    user(COPY_ALL)
    user.delete_job("copy@@")

    other = User(lab, tmp_path)
    other(f"submit --id copy{user.id} --wait --store out --store-in lote:other@@ false", 1)
    assert user.show("lote:out@@/a.out")["state"] == "current"
    assert "warning" not in user(f"{MERGE} --wait")


def test_resuming_only_the_corrected_file_revives_the_merge(user):
    user.upload("in@@", {"a": "a", "b": "bad"})
    user(f"{COPY} --each lote:in@@ --hold")
    user(f"{MERGE} --after copy@@")
    user("job release copy@@")
    user("wait merge@@", 1)

    user.upload("in@@", {"b": "b"})
    assert "lote storage rm " not in user(f"{COPY} --each lote:in@@/b --wait")
    user("wait merge@@")
    assert user.files("all@@") == {"all": "a\nb\n"}

    results = user.show("copy@@")["files"]["results"]
    assert results["orphaned"] == results["leftOut"] == [f"lote:out{user.id}/a.out"]


def test_a_dry_run_prints_commands_for_any_shell_before_their_inputs_exist(user):
    said = user(f"{MERGE} --after copy@@ --dry-run")
    assert said.startswith("cat *.out >all\n") and "warning: the job would be refused now" in said, said
    assert subprocess.check_output(["sh", "-c", user("submit -n --dry-run printf 'a\x01'")]) == b"a\x01"


@pytest.mark.parametrize("new_folder", ["new@@", "out@@/v2"])
def test_results_in_a_former_folder_are_not_called_current(user, new_folder):
    user.upload("in@@", {"a": "a"})
    user(COPY_ALL)
    user(COPY_ALL.replace("out@@", new_folder))

    assert user.show("lote:out@@/a.out")["state"] == "unknown"
    said = user(f"{MERGE} --after copy@@ --wait", 1)
    assert "nothing was submitted" in said and "another --store-in" in said, said
    assert "lote storage rm " not in said


def test_a_new_row_does_not_inherit_the_files_behind_a_wildcard(user):
    job = "submit --id rows@@ --resume --wait --table rows.csv --store '{group}-*' --store-in lote:out@@"
    for name in ("x", "z"):
        (user.folder / "rows.csv").write_text(f"name,group\n{name},g\n")
        user(f"{job} touch {{group}}-{{name}}")
    assert user.show("rows@@")["files"]["results"]["orphaned"] == [f"lote:out{user.id}/g-x"]


def test_a_corrected_row_replaces_a_result_whose_name_has_a_variable(user):
    job = "submit --id rows@@ --resume --wait --table rows.csv --env PREFIX=x --store-in lote:out@@"
    for value in ("wrong", "right"):
        (user.folder / "rows.csv").write_text(f"value,name\nfirst,a\n{value},b\n")
        user(f"{job} --store '$PREFIX-{{name}}.out' --shell 'echo {{value}} >$PREFIX-{{name}}.out'")
    assert user.files("out@@") == {"x-a.out": "first\n", "x-b.out": "right\n"}


def test_different_lists_and_repeated_names_can_be_paired(user):
    user.upload("in@@", {"a": "a"})
    job = "submit --wait --input lote:in@@/a"
    user(f"{job} --id years@@ echo ::: 2023 2024")
    assert "warning: `2024` is task 2" in user(f"{job} --after years@@:each echo ::: 2024 2025")

    repeated = "echo ::: a 'a b' ::: 'b c' c"
    user(f"{job} --id flags@@ {repeated}")
    assert "warning" not in user(f"{job} --after flags@@:each {repeated}")


def test_prune_follows_renames_and_stops_at_its_guards(user):
    prune = f"{COPY_ALL} --prune"
    user.upload("in@@", {f"{name}.txt": name for name in "abcde"})
    user(prune)
    user.upload("in@@", {"b.md": "new", "f": "bad"})
    user("storage rm lote:in@@/b.txt lote:in@@/c.txt")
    before = user.files("out@@")

    with promise(NOTHING_IS_LOST):
        assert "--prune deletes its results" in user(COPY_ALL, 1)
        assert "would delete the obsolete result lote:out@@/c.out" in user(f"{prune} --dry-run")
        user(f"{prune} --input lote:in@@/typo", 1)
        assert user.files("out@@") == before

        assert "not all tasks of the job have succeeded" in user(prune, 1)
        assert user.files("out@@") == before | {"b.out": "new\n"}

    user("storage rm lote:in@@/f")
    assert "warning" not in user(prune)
    user("storage rm lote:in@@/a.txt lote:in@@/d.txt lote:in@@/e.txt")
    with promise(NOTHING_IS_LOST):
        assert "had 4 results, and would keep only 1" in user(prune)
        assert sorted(user.files("out@@")) == ["a.out", "b.out", "d.out", "e.out"]


def test_a_suggested_command_can_be_pasted_and_deletes_only_results(user):
    user.upload("in@@", {"Icon\r": "a", "two\n  lines.": "b"})
    user.upload("out@@", {"notes": "original"})
    keep = "submit --wait --each lote:in@@ --store {} --store-in lote:out@@ true"
    user(keep)

    command = user(keep, 1).splitlines()[-1].replace("@@", str(user.id))
    script = f"lote() {{ printf '%s\\0' \"$@\"; }}; {command}"
    words = subprocess.check_output(["bash", "-c", script]).decode().split("\0")[:-1]
    user(shlex.join(words))
    with promise(NOTHING_IS_LOST):
        assert user.files("out@@") == {"notes": "original"}


def test_a_result_says_how_it_was_made(user):
    (user.folder / "tool").mkdir()
    (user.folder / "tool/run").write_text("1")
    user("app package add tool@@ 1.7 tool --default")
    user.upload("in@@", {"a b+%41": "a"})
    copy = f"{COPY_ALL} --app tool@@ --file tool"
    user(copy)
    result = "lote:out@@/a b+%41.out"

    said = user(f"show '{result}'")
    for line in ("state: current", "job: copy@@", "task: a b+%41", "inputs: lote:in@@/a b+%41", "tool@@:1.7"):
        assert line in said, said
    assert user.show("lote:in@@/a b+%41")["state"] == "foreign"
    (user.folder / "tool/run").write_text("2")
    assert "such as `tool/run`" in user(f"{copy} --dry-run")

    user("app package add tool@@ 2.0 tool --default")
    assert user.show("copy@@")["files"]["versions"] == [f"tool{user.id}:1.7"]
    user.delete_job("copy@@")
    page = visit(user.person)(f"/storage?container=out{user.id}&blob=a%20b%2B%2541.out")
    for shown in (user(f"show '{result}'"), page):
        assert "outdated (application changed)" in shown and ":1.7" in shown, shown


def test_a_recipe_has_only_the_readers_of_its_job(user, lab, tmp_path):
    other = User(lab, tmp_path)
    user.upload("in@@", {"patient": "x"})
    user("submit --id mine@@ --wait --each lote:in@@ --store sum --store-in lote:out@@ cp {} sum")
    theirs = f"lote:out{user.id}/sum"
    assert "no file" in other(f"show {theirs}", 1)

    shared = {"x-ms-meta-lote_share": "true"}
    user.blob("PUT", "out@@", query="?restype=container&comp=metadata", **shared).expect(200)

    def check(reason: str) -> None:
        with promise(RIGHTS_ARE_KEPT):
            for said in (other(f"show {theirs} --output json"), other(f"submit --dry-run --input {theirs} true")):
                assert reason in said and "patient" not in said, said

    check("you may not read that job")
    user("job set mine@@ --share true")
    check("does not exist, or you may not read it")
    user.delete_job("mine@@")
    check("you may not read that job")


@pytest.mark.parametrize("source", ["lote:inputs/a", "lote:inputs/"])
def test_a_task_whose_input_changes_before_it_is_fetched_gets_a_new_stamp(members, gate, monkeypatch, source):
    monkeypatch.setenv("LOTE_DATA_DIR", str(members.data("c1")))
    members.found(**{name: f"127.0.0.1:{port}" for name, port in free_ports().items()})
    members.worker("w1", "--join", members.token(), "--prolog", gate.wait)
    pool_on(members, "w1")

    def upload(text: str) -> None:
        (members.home / "a").write_text(text)
        members.ok("storage", "cp", str(members.home / "a"), "lote:inputs/a")

    upload("old")
    members.ok("submit", "-n", "--id", "copy", "--input", source, "--store", "b", "cp", "a", "b")
    wait_for("the prolog", gate.waiting)
    upload("new")
    gate.open()

    members.ok("wait", "copy")
    assert "state: current" in members.ok("show", "lote:results/copy/b")


def test_a_recipe_goes_when_its_job_and_its_results_are_gone(own_cluster, tmp_path):
    cluster = own_cluster("recipes", workers=1, ports=free_ports(), is_shared=True)
    cluster.start()
    cluster.lote("pool", "create", "p", "--nodes", "1", "--wait")
    user = User(cluster, tmp_path)
    for job in ("kept", "removed"):
        user(f"submit --id {job} --wait --store {job} --store-in lote:out@@ touch {job}")
    user("submit --id last --wait --after removed --store x --store-in lote:last@@ touch x")

    user("storage rm lote:out@@/removed")
    assert "job `removed` lacks current results" in user("show last")
    user("job delete kept removed")

    # A new leader sweeps the recipes at once, in the order of their names.
    cluster.stop()
    cluster.start()
    wait_for("the sweep", lambda: "left no recipe" in user("show last"))
    assert user.show("lote:out@@/kept")["state"] == "current"


@pytest.mark.timeout(900)
def test_a_job_is_resumed_every_night(user):
    user.upload("in@@", {"first": "bad"})
    user(COPY_ALL, 1)
    user.upload("in@@", {"first": "good"})

    for night in range(104):
        user.blob("PUT", f"in@@/{night}", b"x", **{"x-ms-blob-type": "BlockBlob"}).expect(201)
        assert "warning" not in user(f"{COPY_ALL} --keep-output 1h" if night == 1 else COPY_ALL)

    runs = [job["id"] for job in user.person.send("GET", "/jobs").json()["value"]]
    assert [number for number in (1, 2, 3, 104) if f"copy{user.id}-resume-{number}" in runs] == [2, 104]
    assert "105 done, 0 waiting or running, 0 to run" in user(COPY_ALL)


def test_an_unchanged_resume_runs_nothing_after_the_upgrade_from_version_15(own_cluster, tmp_path, monkeypatch):
    this_build = str(binary())
    monkeypatch.setenv("LOTE_BIN", release("a6ab4321", tmp_path))
    cluster = own_cluster("stamps", workers=1, ports=free_ports(), is_shared=True)
    cluster.start()
    cluster.lote("pool", "create", "p", "--nodes", "1", "--slots", "4", "--wait")

    user = User(cluster, tmp_path)
    user.upload("in@@", {"a": "a", "b": "b"})
    (user.folder / "tool").mkdir()
    (user.folder / "tool/make.sh").write_text('touch "$1"')
    (user.folder / "rows.csv").write_text("name,file\nx,a\nx,b\ny,b\n")
    user("app package add tool@@ 1 tool --default")
    resume = "submit --resume --wait --app tool@@ --env A=1 --id"
    jobs = [
        COPY_ALL,
        f"{MERGE} --after copy@@ --resume --wait",
        f"{resume} rows --table rows.csv --input lote:in@@/{{file}} --store {{1}}{{2}} sh tool/make.sh {{1}}{{2}}",
        f"{resume} array --array 01-03 --input lote:in@@/ --store {{}} touch {{}}",
        f"{resume} list --input lote:in@@/a --store {{1}}{{2}} touch {{1}}{{2}} ::: p q ::: 1",
    ]
    for job in jobs:
        user(job)

    monkeypatch.setenv("LOTE_BIN", this_build)
    cluster.stop()
    cluster.start()
    wait_for("version 16", lambda: "left no recipe" in user("show copy@@"))

    assert "lote storage rm " not in user(f"{COPY} --no-observe --each lote:in@@/a --wait")
    for job in jobs:
        said = user(job.replace("submit ", "submit --no-observe ", 1))
        assert ", 0 to run" in said and "warning" not in said, said
    assert user.show("lote:all@@/all")["state"] == "current"
