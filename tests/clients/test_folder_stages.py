"""Without `--store`, `lote make` runs a stage in the user's folder, and its results are those of a fresh run."""

from __future__ import annotations

import json
import re
import shutil
from pathlib import Path

import pytest
from harness import folder_stages, workstation
from harness.folder_stages import Project, stage
from harness.promises import NOTHING_IS_LOST, NOTHING_RUNS_TWICE, promise
from lote_cluster import wait_for

pytestmark = pytest.mark.once

desk = folder_stages.desk
project = folder_stages.project
ann = workstation.ann

COUNT = stage("count", "wc -w < {} > out/{/.}.n", "--each 'texts/*.txt'")
TOTAL = stage("total", "cat out/*.n > total.txt")
SFTP_SERVER = Path("/usr/lib/openssh/sftp-server")


def add_texts(project: Project) -> None:
    project("mkdir texts out; echo to be >texts/a.txt; echo no no no >texts/b.txt")


def test_only_the_tasks_whose_files_have_changed_run(project):
    add_texts(project)
    assert (project.ran(COUNT), project.ran(TOTAL), project.words("total.txt")) == (2, 1, "2 3")

    project("touch texts/* notes.md out/unrelated; echo or not >texts/a.txt")
    assert (project.ran(COUNT), project.ran(TOTAL)) == (1, 0)

    project("rm out/a.n; echo yes >texts/c.txt")
    assert "--as-is count" in project.stops(TOTAL, "earlierOutdated")
    assert (project.ran(COUNT), project.ran(TOTAL), project.words("total.txt")) == (2, 1, "2 3 1")
    assert project.ran(f"--force {COUNT}") == 3


def test_an_earlier_stage_whose_inputs_cannot_be_listed_is_not_current(project):
    add_texts(project)
    count = stage("count", "wc -w < {} > out/{/.}.n", "--each texts/")
    assert (project.ran(count), project.ran(TOTAL)) == (2, 1)

    project("mkdir -m 0 texts/closed")
    assert "could not read ./texts/" in project.stops(TOTAL, "earlierOutdated")
    assert project.ran(f"--as-is count {TOTAL}") == 0


def test_a_copy_is_current_and_needs_no_cluster(project):
    add_texts(project)
    project(f"lote make {COUNT}; lote make {TOTAL}; cp -r . {project.path}-copy")

    copy = Project(project.desk, f"{project.path.name}-copy")
    assert copy.ran(f"--data-dir /nowhere {COUNT}") + copy.ran(f"--data-dir /nowhere {TOTAL}") == 0
    assert "mkdir .lote-make" in copy("cd texts; lote make inner true", 1)


def test_a_copy_notices_that_its_tasks_would_read_other_files(project):
    project("mkdir -p old/p new; echo 1 >old/ref; echo 2 >new/ref; echo 3 >old/p/own")
    lines = [stage("near", "cat ../ref > a"), stage("named", f"cat {project.path}/old/p/own > b")]
    project(f"cd old/p; lote make {lines[0]}; lote make {lines[1]}; cp -a . ../../new/p; echo 4 >own")

    copy = Project(project.desk, f"{project.path.name}/new/p")
    assert [copy.ran(line) for line in lines * 2] == [1, 1, 0, 0]
    assert (copy.words("a"), copy.words("b")) == ("2", "4")


def test_an_exported_function_counts_with_its_variables_and_takes_the_shells_branch(project):
    define = 'fit() { if yes | grep -q y; then echo "$RATE"; fi; }; export -f fit'
    for rate in ("1", "2"):
        project(f"{define}; RATE={rate} lote make fit 'fit > out'")
        assert project.words("out") == rate


def test_a_changed_row_does_not_pass_off_the_old_rows_checkpoint(project):
    train = stage("train", "[ -e ckpt ] || echo {} >ckpt; rate=$(cat ckpt); echo $rate >ckpt")
    assert project.ran(f"{train} ::: 1") == 1
    project.stops(f"{train} ::: 2", "usedFormer")
    assert (project.ran(f"--fresh {train} ::: 3"), project.words("ckpt")) == (1, "3")


def test_a_task_sees_the_real_folder_without_the_record(project):
    project("seq 200000 >big; touch -d 2020-01-01 big; echo secret >key; chmod 600 key")
    project.ran(stage("misc", "sort -n big | head -1 > first; date -r big +%Y > year; gzip -k key"))
    project.ran(stage("all", "n=$(find . -type f | wc -l); echo $n > n"))

    assert [project.words(name) for name in ["first", "year", "n"]] == ["1", "2020", "5"]
    assert project("stat -c %a key.gz") == "600\n"


def test_scripts_modules_programs_and_named_variables_count(project):
    project.write("fit.py", "import os, helper\nprint(helper.K * int(os.environ.get('RATE', '1')))\n")
    project.write("helper.py", "K = 2\n")
    fit = stage("fit", "python3 -B fit.py > fit.out")

    def ran(before: str = "") -> int:
        return json.loads(project(f"{before} lote make --output json {fit} 2>/dev/null"))["submitted"]

    assert (ran(), ran("touch plot.py; QUITE_UNRELATED=1")) == (1, 0)
    assert (ran("echo K = 30 >helper.py;"), ran("RATE=5"), project.words("fit.out")) == (1, 1, "150")
    assert "RATE" not in project("lote make --dry-run --ignore '$RATE' " + fit)

    project("mkdir bin; printf '#!/bin/sh\\necho other\\n' >bin/python3; chmod +x bin/python3")
    assert (ran("RATE=5 PATH=$PWD/bin:$PATH"), project.words("fit.out")) == (1, "other")


def test_a_left_over_result_stays_but_is_not_merged(project):
    add_texts(project)
    project(f"lote make {COUNT}; lote make {TOTAL}; rm texts/a.txt")
    assert project.ran(COUNT) == 0

    message = project.stops(TOTAL, "leftOver")
    assert project.ran(f"--as-is count {TOTAL}") == 0
    assert "would set aside `out/a.n`" in project("lote make --prune --dry-run")
    assert project.words("out/a.n") == "2"

    project(re.search("`(lote make .*?)`", message)[1])
    assert (project.ran(TOTAL), project.words("total.txt"), project.set_aside("out/a.n")) == (1, "3", ["2"])


def test_an_edited_result_and_a_consumed_input_survive(project):
    report = stage("report", "cp in report")
    project(f"echo 1 >in; lote make {report}; echo remark >>report; echo 2 >in")
    with promise(NOTHING_IS_LOST):
        project.stops(f"--force {report}", "edited")
        project.ran(f"--fresh {report}")
        assert (project.words("report"), project.set_aside("report")) == ("2", ["1 remark"])

    filing = stage("file", "mv {} done/", "--each 'inbox/*'")
    project("mkdir inbox done; echo letter >inbox/a")
    assert (project.ran(filing), project.ran(filing)) == (1, 0)
    project("lote make --prune; lote make --drop report")
    with promise(NOTHING_IS_LOST):
        assert (project.words("done/a"), project.set_aside("report")) == ("letter", ["1 remark", "2"])


def test_the_only_copy_of_an_input_is_not_set_aside(project):
    project("mkdir in; echo good | gzip >in/a.gz; echo bad | gzip >in/b.gz")
    project.stops(stage("unpack", "gunzip {}; grep good {.} > {/.}.out", "--skip-failed --each 'in/*.gz'"), "failed")

    project("echo raw >data")
    assert project.ran(stage("keep", "mv data data.orig; tr a-z A-Z < data.orig > data", "--fresh")) == 1
    project.stops(stage("keep", "mv data data.orig; rev < data.orig > data", "--fresh"), "secondChange")
    assert (project.words("in/b"), project.words("data.orig")) == ("bad", "raw")


def test_a_result_on_another_file_system_is_set_aside(project):
    scratch = f"/dev/shm/{project.path.name}"
    project(f"mkdir {scratch}; ln -s {scratch} out")
    project(f"lote make far 'echo 1 > out/r'; lote make --drop far; rmdir {scratch}")
    assert project.set_aside(f"{scratch[1:]}/r") == ["1"]


def test_a_passed_variable_counts_whatever_its_name(project):
    line = stage("limit", "echo $MAX_TOKEN > out")
    assert [project.ran(f"--env MAX_TOKEN={value} {line}") for value in (5, 5, 6)] == [1, 0, 1]


def test_a_rerun_may_replace_its_own_links_and_folders(project):
    build = stage("build", "ln -sf in link; t=$(mktemp -d); cp link $t/x; rm -rf result; mv $t result")
    project(f"echo 1 >in; lote make {build}; echo 2 >in")
    assert (project.ran(build), project.ran(build), project.words("result/x")) == (1, 0, "2")


def test_a_shared_file_gets_each_row_once(project):
    rows = stage("rows", "cat {} >> all.csv", "--each 'in/*'")
    project("mkdir in; echo a1 >in/a; echo b1 >in/b")
    assert (project.ran(rows), project.ran(rows)) == (2, 0)

    project("echo a2 >in/a")
    project.stops(rows, "secondAppend")
    assert (project.ran(f"--fresh {rows}"), project("sort all.csv")) == (2, "a2\nb1\n")

    project.stops(stage("clash", "echo {} | tee same") + " ::: 1 22", "overwritten")


def test_a_pattern_that_matches_its_own_former_result_stops_the_stage(project):
    sizes = stage("sizes", "wc -l *.txt > sizes.txt")
    project(f"seq 2 >a.txt; lote make {sizes}; seq 3 >a.txt")
    project.stops(sizes, "usedFormer")
    assert (project.ran(f"--fresh {sizes}"), project.words("sizes.txt")) == (1, "3 a.txt")


def test_a_pattern_from_a_file_or_a_function_finds_a_new_file(project):
    project("mkdir d; echo i >d/a.idx; echo a >d/a.fq; echo 'd/*.fq' >patterns")
    lines = {"file": "cat d/*.idx $(cat patterns)", "function": "{ cat d/*.idx; reads; }", "plain": "cat d/*.idx"}

    def ran() -> list[int]:
        make = "reads() { cat d/*.fq; }; export -f reads; lote make --output json"
        answers = [project(f"{make} {stage(name, f'{line} > {name}.out')} 2>/dev/null") for name, line in lines.items()]
        return [json.loads(answer)["submitted"] for answer in answers]

    assert (ran(), ran()) == ([1, 1, 1], [0, 0, 0])
    project("echo b >d/b.fq")
    assert (ran(), project.words("file.out"), project.words("function.out")) == ([1, 1, 0], "i a b", "i a b")


def test_a_rerun_may_match_what_it_has_rewritten_and_touch_a_shared_file(project):
    add_texts(project)
    merge = stage("merge", "cp texts/*.txt out/; cat out/*.txt > all")
    each = stage("each", "wc -w < {} > {/.}.n; touch done", "--each 'texts/*.txt'")
    assert (project.ran(merge), project.ran(each)) == (1, 2)

    project("echo or >texts/a.txt")
    assert (project.ran(merge), project.ran(each), project.words("all")) == (1, 1, "or no no no")


def test_a_failed_task_may_resume_but_not_pass_off_half_a_result(project):
    # No task is compared by a file in /run whose path it hides.
    switch = f"/r''un/{project.path.name}"
    lazy = stage("lazy", f"[ -e out ] || {{ echo half > out; test -e {switch}; echo whole >> out; }}")
    long = stage("long", f"[ -e ckpt ] || cp seed ckpt; cat ckpt > result; test -e {switch}")
    project("echo 7 >seed")
    job = project.make(lazy, 1)["job"]
    project.stops(long, "failed")
    assert "repeat its `lote make` command" in project(f"lote retry {job}", 1)

    project.desk.as_root(f"touch {switch}")
    assert (project.ran(long), project.ran(long), project.words("result")) == (1, 0, "7")
    project.stops(lazy, "usedFormer")
    assert (project.ran(f"--fresh {lazy}"), project.words("out")) == (1, "half whole")

    project("echo 8 >seed")
    project.stops(long, "usedFormer")


def test_an_emptied_result_does_not_pass_for_a_finished_one(project):
    guarded = stage("guarded", "[ -e out ] || echo whole > out")
    project(f"lote make {guarded}; : >out")

    assert "--fresh" in project.stops(guarded, "usedFormer")
    assert (project.ran(f"--fresh {guarded}"), project.words("out")) == (1, "whole")


@pytest.mark.skipif(not shutil.which("strace"), reason="no strace")
def test_a_result_that_is_too_large_to_hash_is_synced_before_it_counts(project):
    calls = project("strace -f -y -e trace=fsync,rename,renameat,renameat2 lote make big 'truncate -s 300M big'")
    assert calls.index("/big>)") < calls.rindex(".lote-make/record")


def test_skipped_tasks_leave_nothing_for_a_later_stage(project):
    add_texts(project)
    picky = stage("count", "wc -w < {} > out/{/.}.n; grep -q no {}", "--each 'texts/*.txt'")
    project.stops(picky, "failed")
    project.stops(TOTAL, "earlierOutdated")

    project.ran(f"--skip-failed {picky}")
    assert "`count` has skipped 1 of its tasks" in project(f"lote make {TOTAL}")
    assert project.words("total.txt") == "3"


@pytest.mark.parametrize("options", ["", "--bring always"])
def test_the_next_command_takes_over_from_a_killed_one(project, gate, options):
    project("mkdir in out; echo a1 >in/a; echo b1 >in/b")
    slow = stage("slow", f"cat {{}} > out/{{/}}; {gate.wait}; echo >> runs-{{/}}.log", f"{options} --each 'in/*'")
    project(f"lote make {slow} >/dev/null 2>&1 </dev/null & echo $! >../client")
    wait_for("a task to start", gate.waiting)
    project("kill -9 $(cat ../client)")
    gate.open()

    with promise(NOTHING_RUNS_TWICE):
        assert (project.ran(slow), project("cat runs-*.log | wc -l")) == (0, "2\n")
    project("echo a2 >in/a")
    assert (project.ran(slow), project.words("out/a")) == (1, "a2")


def test_stages_run_side_by_side_but_read_nothing_half_written(project, gate):
    slow = stage("slow", f"echo half > slow.out; {gate.wait}; echo whole >> slow.out")
    project(f"lote make {slow} >/dev/null 2>&1 </dev/null &")
    wait_for("the task to start", gate.waiting)

    assert project.ran(stage("quick", "echo 1 > quick.out")) == 1
    project.stops(stage("copy", "cp slow.out copy.out"), "stillWritten")
    gate.open()
    assert project.ran(slow) == 0
    project.stops(stage("last", "cat copy.out > last.out"), "earlierOutdated")


def test_an_interrupted_task_runs_again_unless_it_would_change_a_file_twice(ann, gate):
    ann("lote up --detach")
    project = Project(ann)
    project("echo x >raw")
    lines = {"edit": f"sed -i s/x/xx/ raw; {gate.wait}", "plain": f"{gate.wait}; echo whole >out"}
    for name, line in lines.items():
        project(f"(set +e; lote make {stage(name, line)}; echo $? >../{name}) >/dev/null 2>&1 </dev/null &")
    wait_for("both tasks to start", lambda: len(gate.waiting()) == 2)

    ann("lote down --force; lote up --detach")
    gate.open()
    wait_for("both commands to end", lambda: len(ann("cat ~/edit ~/plain 2>/dev/null || true").split()) == 2)
    with promise(NOTHING_RUNS_TWICE):
        assert project.words("raw") == "xx"
    assert (ann("cat ~/edit ~/plain").split(), project.words("out")) == (["1", "0"], "whole")
    project.stops(stage("edit", lines["edit"]), "secondChange")


def test_a_folder_may_be_copied_and_moved_while_its_stage_runs(project, gate):
    rows = stage("rows", f"cat a >> all; {gate.wait}; cat a >> all", "--fresh")
    project("mkdir p; echo 1 >p/a")
    project(f"cd p; (set +e; lote make {rows}; echo $? >{project.path}/code) >/dev/null 2>&1 </dev/null &")
    wait_for("the task to start", gate.waiting)
    project("cp -a p copy; mv p moved")
    gate.open()
    wait_for("the command to end", (project.path / "code").exists)

    copy, moved = (Project(project.desk, f"{project.path.name}/{name}") for name in ("copy", "moved"))
    assert (copy.ran(rows), copy.words("all")) == (1, "1 1")
    moved("echo 2 >a")
    assert (moved.ran(rows), moved.words("all")) == (1, "2 2")


def test_stages_of_both_kinds_check_each_other(project):
    project("mkdir in o; echo good >in/a; echo bad >in/b")
    name = project.path.name
    project.stops(stage("own", "grep good {} > o/{/}", "--each in/"), "failed")
    merge = stage(f"{name}-merge", "cat o/* > all", "--input ./o/ --store all")
    assert "--as-is own" in project(f"lote make {merge}", 1)

    project("lote make " + stage(name, "grep good {} > {/}.o", "--each in/ --store {/}.o --store-in ./res"), 1)
    total = stage("total", "cat res/*.o > total")
    assert f"--as-is {name}" in project.stops(total, "earlierOutdated")
    assert project.ran(f"--as-is {name} {total}") == 0


def test_the_pipeline_and_the_history_of_a_file_are_shown(project):
    add_texts(project)
    project(f"lote make {COUNT}; lote make {TOTAL}; echo more >>texts/a.txt")

    stages = json.loads(project("cd out; lote make --output json"))["stages"]
    assert [(it["name"], it["toRun"], it["reason"], it["waitsFor"]) for it in stages] == [
        ("count", 1, "`texts/a.txt` has changed", []),
        ("total", 0, None, ["count"]),
    ]
    assert "may run after count" in project("lote make")

    files = json.loads(project("lote show total.txt --output json"))["files"]
    assert [(it["path"], it["line"], it["inputs"], it["problem"]) for it in files] == [
        ("total.txt", "cat out/*.n > total.txt", ["out/a.n", "out/b.n"], None),
        ("out/a.n", "wc -w < texts/a.txt > out/a.n", ["texts/a.txt"], "`texts/a.txt` has changed"),
        ("out/b.n", "wc -w < texts/b.txt > out/b.n", ["texts/b.txt"], None),
    ]
    assert "cat" in files[0]["programs"]


def test_a_task_that_cannot_be_observed_runs_every_time(project):
    hidden = stage("hidden", "unshare -rm true; echo 1 > out")
    assert "could not be observed" in project(f"lote make {hidden}")
    assert project.ran(hidden) == 1


def test_a_task_that_reads_a_package_runs_every_time(project):
    project("mkdir app; echo 1 >app/rate; lote app package add rates 1 app --default")
    copy = stage("copy", "cp $AZ_BATCH_APP_PACKAGE_rates/rate copied", "--app rates")
    assert "reads an application package" in project(f"lote make {copy}")

    project("echo 2 >app/rate; lote app package add rates 2 app --default")
    assert (project.ran(copy), project.words("copied")) == (1, "2")


def test_the_caches_of_a_task_make_no_stage_outdated(project):
    project.write("tool.sh", "ls -a . ~/.tool >/dev/null; mkdir -p .state; echo $$ >.state/$$; echo $$ >~/.tool/$$\n")
    project("mkdir -p ~/.tool")
    names, tool = stage("names", "ls > names"), stage("tool", "sh tool.sh; sort names > sorted")
    assert [project.ran(each) for each in [names, tool, names, tool]] == [1, 1, 0, 0]


def test_each_stage_may_run_on_another_machine(ann):
    ann("lote up --detach --allow-join --advertise 127.0.0.1")
    ann.add_machine()
    project = Project(ann)
    add_texts(project)

    assert (project.ran(f"--host spare {COUNT}"), project.ran(f"--host desk {TOTAL}")) == (2, 1)
    assert (project.ran(COUNT), project.ran(f"--host spare {TOTAL}")) == (0, 0)
    project("echo one >texts/b.txt")
    assert (project.ran(f"--host desk {COUNT}"), project.ran(f"--host spare {TOTAL}")) == (1, 1)
    assert project.words("total.txt") == "2 1"


def test_a_file_that_the_snapshot_leaves_out_is_named_with_its_remedy(project):
    project("echo 1 >extra; echo extra >.loteignore")
    line = stage("one", "cat ext* > out || true", "--bring always")
    assert ".loteignore" in project.stops(line, "lacked")
    project("echo '!extra' >>.loteignore")
    assert (project.ran(line), project.words("out")) == (1, "1")


def test_only_the_users_files_count_as_brought_back(project):
    assert "brought back out\n" in project("lote make one --bring always 'echo 1 > out'")


@pytest.mark.skipif(not shutil.which("sshfs") or not SFTP_SERVER.exists(), reason="needs sshfs and sftp-server")
def test_machines_that_share_the_folder_see_each_others_changes(ann):
    # Each machine mounts the folder itself, and so has a cache of its own.
    ann.as_root(f"install -d -o ann /run/export; echo 'exec {ann.become} {SFTP_SERVER}' >/run/ssh")
    options = "ssh_command='sh /run/ssh',allow_other,dir_cache=no"
    mount = f"mkdir -p {ann.home}/nas; sshfs -o {options} nas:/run/export {ann.home}/nas"
    ann.as_root(f"{mount} >/dev/null 2>&1")
    ann("lote up --detach --allow-join --advertise 127.0.0.1")
    ann.add_machine(mount)

    def run(line: str) -> str:
        return ann(f"cd ~/nas; {line}")

    def make_total(count_host: str, total_host: str) -> tuple[list[str], list[str]]:
        printed = run(f"lote make --host {count_host} {COUNT}; lote make --host {total_host} {TOTAL}")
        assert "brought back" not in printed
        return re.findall(r"(\d+) to run", printed), run("cat total.txt").split()

    run("mkdir texts out; echo to be >texts/a.txt; echo no no no >texts/b.txt")
    assert make_total("spare", "desk") == (["2", "1"], ["2", "3"])
    assert make_total("desk", "spare") == (["0", "0"], ["2", "3"])

    run("echo a b c d >texts/b.txt")
    assert make_total("desk", "spare") == (["1", "1"], ["2", "4"])
    run("echo abc def >texts/b.txt; echo one >texts/c.txt")
    assert make_total("spare", "desk") == (["2", "1"], ["2", "2", "1"])
    assert make_total("spare", "desk") == (["0", "0"], ["2", "2", "1"])
