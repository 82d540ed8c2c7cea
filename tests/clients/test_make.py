"""`lote make` exits with 0 only if a stage is current, and each of its remedies works when it is pasted."""

from __future__ import annotations

import fcntl
import json
import os
import re
import shlex
import struct
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest
import stored_job_user
from harness import gates, workstation
from harness.promises import NOTHING_IS_LOST, RIGHTS_ARE_KEPT, promise
from harness.releases import release
from lote_cluster import binary, free_ports, processes_naming, wait_for
from stored_job_user import User

pytestmark = pytest.mark.once

lab = stored_job_user.lab
user = stored_job_user.user
gate = gates.gate
ann = workstation.ann

LOUD_LINE = "grep -v bad {} | tr a-z A-Z >{}.out"
LOUD = f"make loud@@ --each lote:texts@@/ --store {{}}.out '{LOUD_LINE}'"
BOOK = "make book@@ --input lote:loud@@/ --store book 'cat *.out >book'"


def with_options(command: str, options: str) -> str:
    """Puts options after the stage's name."""
    make, name, rest = command.split(" ", 2)
    return f"{make} {name} {options} {rest}"


def report(user: User, command: str) -> dict:
    """Runs `lote make`, and returns its JSON, which has to agree with its exit code."""
    words = shlex.split(with_options(command, "--output json").replace("@@", str(user.id)))
    code, output, notes = user.person(*words)
    assert output, notes
    answer = json.loads(output.replace(str(user.id), "@@"))
    assert (code, answer["current"]) == ((1, False) if answer["problems"] else (0, True)), notes
    return answer


def earliest(user: User, command: str) -> tuple[str, str]:
    problem = report(user, command)["problems"][-1]
    return problem["kind"], problem["job"]


def paste_remedy(user: User, command: str) -> None:
    user.paste_remedy(user(command, 1))


def make_book(user: User) -> str:
    user(LOUD)
    user(BOOK)
    return user.files("book@@")["book"]


def test_switching_between_make_and_submit_runs_nothing(user):
    user.upload("texts@@", {"a": "a\n", "b": "b\n"})
    assert "warning" not in user(LOUD) + user(BOOK)
    submit = (
        "submit -n --id loud@@ --store-in lote:loud@@ --resume --wait --each lote:texts@@/ --store {}.out "
        f"--shell 'set -eo pipefail; {LOUD_LINE}'"
    )
    assert "2 done, 0 waiting or running, 0 to run" in user(submit)

    user.upload("texts@@", {"c": "c\n"})
    assert "1 to run" in user(submit)
    assert "3 done, 0 waiting or running, 0 to run" in user(LOUD)
    assert report(user, BOOK) == {
        "job": "book@@",
        "taskCounts": {"active": 0, "running": 0, "completed": 1, "succeeded": 1, "failed": 0},
        "failed": [],
        "current": True,
        "folder": "lote:book@@/",
        "unchecked": [],
        "skipped": [],
        "problems": [],
    }
    assert user.files("book@@") == {"book": "A\nB\nC\n"}


def test_a_partial_merge_never_replaces_a_whole_one(user):
    user.upload("texts@@", {"a": "a\n", "b": "b\n"})
    make_book(user)

    # Only `pipefail` notices that `grep` has failed.
    user.upload("texts@@", {"a": "new\n", "c": "bad\n"})
    assert earliest(user, BOOK) == ("outdated", "loud@@")
    assert earliest(user, LOUD) == ("failed", "loud@@")
    assert earliest(user, BOOK) == ("failed", "loud@@")
    assert "would be refused now" in user(with_options(BOOK, "--dry-run"))
    with promise(NOTHING_IS_LOST):
        assert user.files("book@@") == {"book": "A\nB\n"}
    assert user.show("book@@")["files"]["check"]["problems"][-1]["kind"] == "failed"

    user("storage rm lote:texts@@/c")
    assert make_book(user) == "NEW\nB\n"


def test_a_stage_that_has_stored_nothing_is_found_by_its_folder(user, gate):
    user("make first@@ --store-in lote:parts@@/1 --store a 'touch a'")
    second = f"--store-in lote:parts@@/2 --store b --shell '{gate.wait}; false'"
    merge = "make merge@@ --input lote:parts@@/ --store all 'ls >all'"

    user(f"submit --id second@@ {second}")
    assert earliest(user, merge) == ("running", "second@@")
    gate.open()
    user("wait second@@", 1)
    assert earliest(user, merge) == ("failed", "second@@")
    user("show merge@@", 1)


def test_the_remedies_keep_what_a_user_has_written(user):
    user.upload("texts@@", {name: f"{name}\n" for name in "abc"})
    make_book(user)

    user("storage rm lote:texts@@/c")
    assert earliest(user, BOOK) == ("obsolete", "loud@@")
    assert "repeat the `lote make` of `loud@@`" in user(BOOK, 1)
    assert make_book(user) == "A\nB\n"

    user.edit("loud@@/a.out", "edited\n")
    assert earliest(user, BOOK) == ("edited", "loud@@")
    paste_remedy(user, LOUD)
    assert make_book(user) == "A\nB\n"

    user.upload("loud@@", {"a.out": "overwritten\n"})
    assert earliest(user, LOUD) == ("foreign", "loud@@")
    paste_remedy(user, LOUD)
    assert make_book(user) == "A\nB\n"
    with promise(NOTHING_IS_LOST):
        assert {path.read_text() for path in user.folder.glob("saved-*/a.out")} == {"edited\n", "overwritten\n"}

    assert "storage rm" not in user("make texts@@ --store out 'touch out'", 1)
    assert "job delete loud@@" in user(LOUD.replace("lote:texts@@/", "lote:texts@@/*.pdf"), 1)
    assert make_book(user) == "A\nB\n"


def test_a_stage_inside_another_is_refused(user):
    user("make outer@@ --store o 'touch o'")
    assert "inside the folder of job `outer@@`" in user(
        "make inner@@ --store-in lote:outer@@/in --store o 'touch o'", 1
    )
    assert set(user.files("outer@@")) == {"o"}


def test_a_quick_test_with_fewer_seeds_destroys_no_result(user):
    seeds = "make seeds@@ --prune --store {}.txt --array 1-%d 'echo {} >{}.txt'"
    copies = "make copies@@ --prune --each lote:seeds@@/ --store {}.copy 'cp {} {}.copy'"
    user(seeds % 4)
    user(copies)

    assert "would set aside 1 file" in user(with_options(seeds % 3, "--dry-run"))
    assert len(user.files("seeds@@")) == 4
    assert "3 done" in user(seeds % 3) and "3 done" in user(copies)
    assert set(user.files("seeds@@")) == {"1.txt", "2.txt", "3.txt"}
    assert len(user.files("copies@@")) == 3

    with promise(NOTHING_IS_LOST):
        assert "0 to run" in user(seeds % 4) and "0 to run" in user(copies)
    assert len(user.files("copies@@")) == 4

    # Deleting the results still asks for a fresh run.
    user(seeds % 2)
    user("storage rm lote:seeds@@/1.txt lote:seeds@@/2.txt")
    assert "2 to run" in user(seeds % 2)
    assert "2 to run" in user(seeds % 4)


def test_pruning_frees_the_results_of_removed_inputs(user):
    user.upload("texts@@", {name: f"{name}\n" for name in "abcde"})
    user(LOUD)

    user("storage rm lote:texts@@/e")
    said = user(LOUD)
    assert "set aside 1 file" in said and "storage rm" not in said
    (container,) = re.findall(r"lote-aside-loud@@-\w+", user("storage ls"))
    aside = f"{container}/"
    assert list(user.files(aside).values()) == ["E\n"]
    assert "deleted the obsolete result" in user(with_options(LOUD, "--prune"))

    user("storage rm lote:texts@@/b lote:texts@@/c lote:texts@@/d")
    user(LOUD)
    assert "--prune keeps" in user(with_options(LOUD, "--prune"))
    assert set(user.files("loud@@")) == {"a.out"}
    with promise(NOTHING_IS_LOST):
        assert sorted(user.files(aside).values()) == ["B\n", "C\n", "D\n"]


def test_pruning_stops_a_pipeline_that_has_lost_most_of_its_inputs(user):
    pruning = with_options(LOUD, "--prune")
    user.upload("texts@@", {name: f"{name}\n" for name in "abc"})
    user(pruning)

    user("storage rm lote:texts@@/b lote:texts@@/c")
    for _ in range(2):
        assert "without --prune" in user(pruning, 1)
        assert earliest(user, BOOK) == ("obsolete", "loud@@")
    assert len(user.files("loud@@")) == 3

    # As many new inputs make up for the loss.
    user.upload("texts@@", {"d": "d\n", "e": "e\n"})
    user(pruning)
    assert set(user.files("loud@@")) == {"a.out", "d.out", "e.out"}


def test_pruning_stops_a_task_that_makes_far_fewer_files(user):
    pieces = "make pieces@@ --input lote:texts@@/a --store *.piece 'touch $(cat a)'"
    user.upload("texts@@", {"a": "1.piece 2.piece 3.piece"})
    user(pieces)

    user.upload("texts@@", {"a": "1.piece"})
    assert "without --prune" in user(with_options(pieces, "--prune"), 1)
    assert len(user.files("pieces@@")) == 3
    user(pieces)
    assert set(user.files("pieces@@")) == {"1.piece"}


def test_a_smaller_test_with_pruning_goes_through_all_stages(user):
    for seeds in (4, 1, 4):
        user(f"make seeds@@ --prune --store {{}}.txt --array 1-{seeds} 'touch {{}}.txt'")
        said = user("make copies@@ --prune --each lote:seeds@@/ --store {}.copy 'cp {} {}.copy'")
        assert len(user.files("copies@@")) == seeds
    assert ", 0 to run" in said


def test_old_results_stay_until_their_task_has_run(user, gate):
    user("make site@@ --store site/ 'mkdir site; echo old >site/index; touch site/former'")
    rebuild = "make site@@ --store site/ " + shlex.quote(f"{gate.wait}; mkdir site; echo new >site/index")

    killed = user.start_shell(f"exec lote {rebuild}")
    wait_for("the task", gate.waiting)
    killed.kill()
    killed.wait()
    with promise(NOTHING_IS_LOST):
        assert user.files("site@@") == {"site/index": "old\n", "site/former": ""}

    with ThreadPoolExecutor() as commands:
        repeated = commands.submit(user, rebuild)
        gate.open()
        repeated.result()
    assert user.files("site@@") == {"site/index": "new\n"}


def test_tasks_may_swap_the_names_of_their_results(user):
    stage = "make named@@ --each lote:texts@@/ --store *.out 'echo {} >$(cat {}).out'"
    user.upload("texts@@", {"a": "x", "b": "y"})
    user(stage)

    user.upload("texts@@", {"a": "y", "b": "x"})
    assert report(user, stage)["current"]
    assert user.files("named@@") == {"x.out": "b\n", "y.out": "a\n"}

    user.upload("texts@@", {"a": "z", "b": "z"})
    assert "FileUploadConflict" in user(stage, 1)


def test_name_conflicts_do_not_use_up_the_limit_of_failures(user):
    stage = "make named@@ --max-failures 1 --each lote:texts@@/ --store *.out 'echo {} >$(cat {}).out'"
    for shift in (0, 1):
        names = {f"text{number}": f"name{(number + shift) % 12}" for number in range(12)}
        user.upload("texts@@", names)

        assert report(user, stage)["current"]
        assert user.files("named@@") == {f"{name}.out": f"{text}\n" for text, name in names.items()}


def test_a_cancelled_stage_stays_cancelled_after_a_conflict(user, gate):
    line = shlex.quote(f"if grep -q wait {{}}; then {gate.wait}; fi; touch $(cat {{}}).out")
    stage = f"make named@@ --each lote:texts@@/ --store *.out {line}"
    user.upload("texts@@", {"a": "x", "b": "y"})
    user(stage)

    user.upload("texts@@", {"a": "y", "b": "wait"})
    with ThreadPoolExecutor() as commands:
        cancelled = commands.submit(user, stage, 1)
        wait_for("the second task", gate.waiting)
        wait_for("the first task's failure", lambda: user.show("named@@")["withRetries"]["failed"])
        user("cancel named@@")
        assert "run again" not in cancelled.result()
    assert set(user.files("named@@")) == {"x.out", "y.out"}


@pytest.mark.parametrize("command", ["waits", "is-repeated"])
def test_a_conflict_is_resolved_after_a_restart(own_cluster, tmp_path, gate, command):
    cluster = own_cluster("restart", workers=1, ports=free_ports(), is_shared=True)
    cluster.start()
    cluster.lote("pool", "create", "p", "--nodes", "1", "--slots", "2", "--wait")
    user = User(cluster, tmp_path)
    line = shlex.quote(f"if grep -q wait {{}}; then {gate.wait}; fi; echo {{}} >$(cat {{}}).out")
    stage = f"make named@@ --each lote:texts@@/ --store '*.out' {line}"
    user.upload("texts@@", {"a": "x", "b": "y"})
    user(stage)

    user.upload("texts@@", {"a": "y", "b": "wait"})
    waiting = user.start_shell(f"exec lote {stage}")
    wait_for("the second task", gate.waiting)
    wait_for("the first task's failure", lambda: user.show("named@@")["withRetries"]["failed"])
    if command == "is-repeated":
        waiting.kill()
    cluster.stop()
    cluster.start()
    gate.open()

    if command == "is-repeated":
        waiting.wait()
        user(stage)
    else:
        assert waiting.wait(120) == 0
    assert user.files("named@@") == {"y.out": "a\n", "wait.out": "b\n"}


def test_local_inputs_reach_only_their_own_tasks_and_user(user, lab, tmp_path):
    user.write({"reads/a.fq": "a", "reads/b.fq": "b", "reads/.hidden": "", "ref": "r", "scans/x/1": "1"})
    stage = "make found@@ --each reads/*.fq --input ./ref --ignore reads --store {/.}.list 'ls ref reads/* >{/.}.list'"
    assert "ls ref" in user(with_options(stage, "--dry-run")) and "lote-inputs" not in user("storage ls")
    user(stage)
    assert user.files("found@@") == {"a.list": "reads/a.fq\nref\n", "b.list": "reads/b.fq\nref\n"}

    user.write({"reads/b.fq": "changed"})
    assert re.findall(r"(\w).list  # (.*)", user(with_options(stage, "--dry-run"))) == [("b", "input changed")]
    (user.folder / "reads/b.fq").unlink()
    user(stage)

    colleague = User(lab, tmp_path)
    private = re.findall(r"lote-(?:inputs|aside)-[\w@-]+", user("storage ls"))
    assert [len(user.files(name)) for name in sorted(private)] == [1, 2]
    with promise(RIGHTS_ARE_KEPT):
        for name in private:
            colleague(f"storage cp lote:{name.replace('@@', str(user.id))} theirs", 1)

    user("make scans@@ --each-folder scans --store {/}.all 'cat {}/* >{/}.all'")
    user("make named@@ --input ./{} --store {/}.copy 'cp {} {/}.copy' ::: reads/a.fq")
    assert user.files("scans@@") | user.files("named@@") == {"x.all": "1", "a.fq.copy": "a"}
    assert "selects nothing" in user(stage.replace("*.fq", "*.typo"), 1)
    assert "ln -s" in user("make outside@@ --input ./{} --store o 'touch o' ::: ../x", 1)


def test_a_local_folder_of_results_keeps_the_users_files(user):
    def stage(names: str, code: int = 0) -> str:
        line = "mkdir -p {//}; echo new >{}"
        return user(f"make notes@@ --store {{}} --store-in ./out '{line}' ::: {names}", code)

    stage("a/b c d")
    user.write({"out/c": "edited", "out/mine": "mine", "out/e": "in the way"})
    refusal = stage("a d e", 1)
    assert "./out is not current" in refusal and "`./out/e`" in refusal

    user.paste_remedy(refusal)
    stage("a d e")
    found = user.read("out")
    assert json.loads(found.pop(".lote-stage"))["files"].keys() == {"a", "d", "e"}
    with promise(NOTHING_IS_LOST):
        kept = {"c": "edited", "mine": "mine", "e.edited-1": "in the way"}
        assert found == kept | dict.fromkeys("ade", "new\n")
    assert "stage `notes@@`" in user("make other@@ --store o --store-in ./out 'touch o'", 1)


def test_a_lost_result_is_made_again(own_cluster, tmp_path):
    cluster = own_cluster("lost", workers=1, is_shared=True)
    cluster.start()
    cluster.lote("pool", "create", "p", "--nodes", "1", "--wait")
    user = User(cluster, tmp_path)
    stage = "make rare@@ --store out 'echo unique | rev >out'"
    user(stage)

    chunks = (cluster.data_dir / "coordinator").glob("**/chunks/??/*")
    (result,) = [chunk for chunk in chunks if b"euqinu" in chunk.read_bytes()]
    result.unlink()
    user("storage cp lote:rare@@/out .", 1)
    wait_for("the count of the loss", lambda: user.show("lote:rare@@/out")["state"] == "outdated")

    assert "result missing: 1" in user(stage)
    assert user.files("rare@@") == {"out": "euqinu\n"}


def test_two_folders_that_begin_one_name_at_once_never_get_each_others_results(user):
    for turn in range(4):
        folders = [user.folder / f"{letter}{turn}" for letter in "ab"]
        for folder in folders:
            user.start_shell(
                f"mkdir -p {folder}/in; for n in 1 2 3 4; do echo {folder.name} >{folder}/in/$n; done"
            ).wait(60)

        make = f"lote make twin{turn}-@@ --each in/ --store {{}}.out --store-in ./out 'cp {{}} {{}}.out'"
        commands = [user.start_shell(f"cd {folder}; {make}") for folder in folders]
        for folder, command in zip(folders, commands, strict=True):
            if command.wait(120) == 0:
                assert [path.read_text().strip() for path in folder.glob("out/in/*")] == [folder.name] * 4


def test_an_unobserved_stage_keeps_its_locale_and_notices_its_programs(ann):
    ann("lote up --detach")
    stage = "lote make numbers --no-observe --array 1-%d --store-in ./out --store {} 'echo $LANG >{}'"
    ann(f"LANG=C {stage % 1}")
    assert "locale of its earlier tasks" in ann(f"LANG=POSIX {stage % 2}")
    assert ann("cat out/1 out/2").split() == ["C", "C"]

    # If no result is kept, neither is its locale.
    changed = stage.replace("echo $LANG", "printenv LANG")
    assert "locale" not in ann(f"LANG=POSIX {changed % 2}")
    ann(f"LANG=C {changed % 3}")
    assert ann("cat out/1 out/2 out/3").split() == ["POSIX"] * 3

    # The tool replaces itself while it runs, as a `git checkout` might.
    ann("""printf '#!/bin/sh\\ntouch $1; if rm %s/switch; then echo >>$0; fi\\n' ~ >tool; chmod +x tool""")
    changing = 'lote make changing --no-observe --store o "$PWD/tool o"'
    assert "tool` has changed while" in ann(f"cp tool original; touch ~/switch; {changing}", 1)
    assert "1 to run" in ann(f"cp original tool; {changing}")
    assert re.search("the program `.*/tool`", ann(f"echo >>tool; {changing}"))


def test_the_console_shows_a_repaired_stage_as_it_is(user):
    user.upload("texts@@", {"a": "bad\n", "b": "bad\n"})
    user(LOUD, 1)
    assert "2 tasks failed" in user.open_page("/")

    user.upload("texts@@", {"a": "a\n", "b": "b\n"})
    user(LOUD)
    page = user.open_page("/")
    assert "2 tasks failed" not in page and LOUD_LINE in page and "pipefail" not in page


def test_a_narrower_command_leaves_the_inputs_of_open_tasks_alone(user, gate):
    (user.folder / "texts").mkdir()
    for name in "abcdef":
        (user.folder / "texts" / name).write_text(name)
    stage = "make copy@@ --max-parallel 1 --store {/}.out --each %s " + shlex.quote(f"{gate.wait}; cp {{}} {{/}}.out")

    with ThreadPoolExecutor() as commands:
        whole = commands.submit(report, user, stage % "texts/")
        wait_for("the first task", gate.waiting)
        words = shlex.split((stage % "'texts/a*'").replace("@@", str(user.id)))
        narrower = commands.submit(user.person, *words)
        wait_for("the second command", lambda: processes_naming("texts/a*"))
        gate.open()
        assert whole.result()["taskCounts"]["failed"] == 0
        assert narrower.result()[0] == 0, narrower.result()
    assert user.files("copy@@") == {"a.out": "a"}


def test_a_deleted_folder_forces_a_fresh_run_after_a_failure(user):
    seeds = "make seeds@@ --store-in lote:project@@/seeds --store s{} --array %s '[ {} != 5 ]; touch s{}'"
    user(seeds % "1-4")
    user(seeds % "1,5", 1)
    user("storage rm --yes lote:project@@/seeds/")
    assert ", 4 to run" in user(seeds % "1-4")


def test_nothing_comes_back_after_lote_submit_has_refilled_a_deleted_stage(user):
    seeds = "make seeds@@ --store s{} --array %s 'touch s{}'"
    user(seeds % "1-3")
    user(seeds % "1-2")
    user("storage rm lote:seeds@@/s1 lote:seeds@@/s2")

    refill = "submit -n --id seeds@@ --store-in lote:seeds@@ --resume --wait --store s{} --array 1-2"
    user(f"{refill} --shell 'set -eo pipefail; touch s{{}}'")
    assert ", 1 to run" in user(seeds % "1-3")


def test_inputs_with_one_path_are_refused(user):
    user.upload("one@@", {"a": "1"})
    user.upload("two@@", {"a": "2"})
    merge = "make merge@@ --input lote:one@@/ --input %slote:two@@/ --store all 'cat a two/a >all'"
    assert earliest(user, merge % "") == ("collision", "merge@@")
    user(merge % "two=")
    assert user.files("merge@@") == {"all": "12"}


def test_a_command_does_not_vouch_for_the_submission_of_another(user, gate):
    waiting = "make numbers@@ --store {}.txt --array %s " + shlex.quote(f"{gate.wait}; touch {{}}.txt")
    with ThreadPoolExecutor() as commands:
        first = commands.submit(report, user, waiting % "1")
        wait_for("the first task", gate.waiting)
        wait_for("its recipe", lambda: user.show("numbers@@")["files"]["check"]["problems"][-1]["kind"] == "running")
        wider = "submit --id numbers@@ --resume --store-in lote:numbers@@ --store {}.txt --array 1-2 --shell "
        user(wider + shlex.quote(f"set -eo pipefail; {gate.wait}; touch {{}}.txt"))
        gate.open()
        assert first.result()["problems"][-1]["kind"] == "resubmitted"
    user(waiting % "1-2")


def test_only_another_users_unchecked_results_count_as_source_data(user, lab, tmp_path):
    user.upload("texts@@", {"a": "a\n"})
    make_book(user)
    shared = {"x-ms-meta-lote_share": "true"}
    user.blob("PUT", "loud@@", query="?restype=container&comp=metadata", **shared).expect(200)

    colleague = User(lab, tmp_path)
    theirs = BOOK.replace("loud@@", f"loud{user.id}")
    assert report(colleague, theirs)["unchecked"] == [f"loud{user.id}"]
    user("job set loud@@ --share true")
    assert "count as source data" in colleague(theirs)

    user("storage rm --yes lote:texts@@")
    assert earliest(user, BOOK) == ("unknown", "loud@@")
    user.upload("texts@@", {"a": "a\n"})
    user(BOOK)

    user(with_options(LOUD, "--store-in lote:moved@@"))
    assert earliest(user, BOOK) == ("unknown", "loud@@")


def test_a_reader_that_stops_early_changes_no_answer(user):
    line = "yes {} | head -1 >{}.out; if yes | grep -q y; then echo found; else echo missed; fi >>{}.out"
    user(f"make early@@ --store {{}}.out '{line}' ::: 'a b'")

    assert user.files("early@@") == {"a b.out": "a b\nfound\n"}
    assert "trap" not in str(user.show("early@@")) + user("job tasks early@@ --output json")


def test_mistakes_in_the_line_are_explained(user):
    assert "set +o pipefail" in user("make head@@ --store out 'yes | tee log | head -1 >out'", 1)
    user("make head@@ --store out 'set +o pipefail; yes | tee log | head -1 >out'")
    assert "`touch`" in user("make empty@@ --store out true", 1)
    for line in ["make -j4", "make all"]:
        assert "`lote run make`" in user(line, 2)
    assert "write `--` after its files" in user("make sent@@ --store out --file data 'cp data out'", 2)

    assert "at most 250000 tasks" in user("make wide@@ --array 0-250000 --store {} 'touch {}'", 1)

    script = user.folder / "shard.sh"
    script.write_text('#!/bin/sh\n#SBATCH --array=1-2\necho "$SLURM_ARRAY_TASK_ID" >"$SLURM_ARRAY_TASK_ID.part"\n')
    script.chmod(0o755)
    assert "would be ignored" in user("make shards@@ --store *.part './shard.sh -v'", 1)
    user("make shards@@ --store *.part ./shard.sh")
    assert user.files("shards@@") == {"1.part": "1\n", "2.part": "2\n"}


def test_a_name_belongs_to_the_folder_from_which_it_was_made(ann):
    def index(folder: str, word: str, code: int = 0, options: str = "") -> str:
        return ann(f"mkdir -p ~/{folder}; cd ~/{folder}; lote make index {options} --store i 'echo {word} >i'", code)

    def stored() -> str:
        return ann("lote storage cp lote:index/i ~/i >/dev/null; cat ~/i").strip()

    ann("lote up --detach")
    index("first", "one")
    assert "0 to run" in index("second", "one")
    assert "with another --store-in" in index("second", "one", 1, "--store-in lote:other")
    refusal = index("second", "two", 1)
    assert f"was made from `{ann.home}/first`" in refusal, refusal
    with promise(NOTHING_IS_LOST):
        assert stored() == "one"

    ann(refusal.splitlines()[-1])
    assert "0 to run" in index("second", "one")
    index("first", "three", 1)

    ann("rmdir ~/second")
    index("first", "one")
    index("second", "two", 1)
    index("first", "three")
    assert stored() == "three"

    def on_laptop(word: str, code: int) -> str:
        make = ann.as_ann(f"LOTE_DATA_DIR=~/{workstation.QUEUE} lote make index --store i 'echo {word} >i'")
        return ann.as_root(f"unshare --uts sh -ec {shlex.quote(f'hostname laptop; {make}')}", code)

    on_laptop("three", 0)
    assert "on desk, with another line" in on_laptop("four", 1)


def test_a_name_is_not_taken_over_while_its_recipe_cannot_be_read(own_cluster, tmp_path):
    cluster = own_cluster("recipe", workers=1, is_shared=True)
    cluster.start()
    cluster.lote("pool", "create", "p", "--nodes", "1", "--wait")
    user = User(cluster, tmp_path)
    user("make index@@ --store i 'echo one >i'")

    chunks = (cluster.data_dir / "coordinator").glob("**/chunks/??/*")
    (recipe,) = [chunk for chunk in chunks if b'"recipe"' in chunk.read_bytes()]
    recipe.unlink()

    other = "make index@@ --store i 'echo two >i'"
    assert earliest(user, other) == ("unknown", "index@@")
    with promise(NOTHING_IS_LOST):
        assert user.files("index@@") == {"i": "one\n"}

    paste_remedy(user, other)
    user(other)
    assert user.files("index@@") == {"i": "two\n"}


def test_a_failed_task_keeps_its_last_good_results(user: User):
    site = "make site@@ --input lote:texts@@/a --store site/ 'mkdir site; grep good a >site/index'"
    user.upload("texts@@", {"a": "good\n"})
    user(site)

    user.upload("texts@@", {"a": "bad\n"})
    for _ in range(2):
        user(site, 1)
        with promise(NOTHING_IS_LOST):
            assert user.files("site@@") == {"site/index": "good\n"}

    user.upload("texts@@", {"a": "good again\n"})
    user(site)
    assert user.files("site@@") == {"site/index": "good again\n"}


def test_the_stages_of_version_17_run_nothing_after_the_upgrade(own_cluster, tmp_path, monkeypatch):
    this_build = str(binary())
    monkeypatch.setenv("LOTE_BIN", release("2086a74e", tmp_path))
    cluster = own_cluster("stages", workers=1, ports=free_ports(), is_shared=True)
    cluster.start()
    cluster.lote("pool", "create", "p", "--nodes", "1", "--slots", "2", "--wait")
    user = User(cluster, tmp_path)
    user.upload("texts@@", {"a": "a\n", "b": "b\n"})
    assert make_book(user) == "A\nB\n"

    monkeypatch.setenv("LOTE_BIN", this_build)
    cluster.stop()
    cluster.start()
    wait_for("version 18", lambda: json.loads(cluster.lote("status", "--output=json"))["version"]["cluster"] >= 18)
    user.person.sign_in(cluster)
    assert all(", 0 to run" in user(stage.replace(" --store ", " --no-observe --store ", 1)) for stage in (LOUD, BOOK))

    user("storage rm lote:texts@@/a")
    assert make_book(user) == "B\n"


@pytest.fixture
def own_disk(tmp_path):
    """The folder `disk`, on a file system in the file `image`."""
    mount = "truncate -s 32M image && mkfs.ext4 -q image && mkdir disk && mount -o loop image disk"
    if subprocess.run(mount, shell=True, cwd=tmp_path, check=False).returncode != 0:
        pytest.skip("a disk of its own needs root and a loop device")
    yield tmp_path / "disk"
    subprocess.run(["umount", "--lazy", tmp_path / "disk"], check=True)


@pytest.mark.parametrize("tasks", [2, 40])
def test_delivered_results_survive_a_power_cut(user, own_disk, tasks):
    user(f"make squares@@ --array 1-{tasks} --store {{}}/n --store-in {own_disk}/out 'mkdir {{}}; echo {{}} >{{}}/n'")

    # The ioctl FS_IOC_SHUTDOWN, with the flag that writes neither data nor journal any more.
    folder = os.open(own_disk, os.O_RDONLY)
    fcntl.ioctl(folder, 0x8004587D, struct.pack("I", 2))
    os.close(folder)
    # Mount a copy, because other tests' mount namespaces may keep the dead file system alive.
    remount = "cp image copy && umount --lazy disk && mount -o loop copy disk"
    subprocess.run(remount, shell=True, cwd=own_disk.parent, check=True)

    with promise(NOTHING_IS_LOST):
        found = {path.parent.name: path.read_text() for path in own_disk.glob("out/*/n")}
        assert found == {str(number): f"{number}\n" for number in range(1, tasks + 1)}
