"""Jobs with `lote:` paths: a task for each stored file, results by name, and only what has changed runs again."""

from __future__ import annotations

import json
import re

import pytest
import stored_job_user
from harness.promises import NOTHING_IS_LOST, RIGHTS_ARE_KEPT, promise
from lote_cluster import wait_for
from stored_job_user import NAMES, User

pytestmark = pytest.mark.once

lab = stored_job_user.lab
user = stored_job_user.user


def test_real_names_and_a_second_run(user):
    user.upload("in@@", dict.fromkeys(NAMES, "x") | {"a b.txt.bak": "other"})
    shout = (
        "submit --id loud@@ --resume --each 'lote:in@@/**/*.txt' --store '{.}.out' --store-in lote:out@@ "
        "--shell 'test $(find . -type f | wc -l) = 1 && tr a-z A-Z <{} >{.}.out' --wait"
    )
    assert "4 of 4 tasks have stored 4 files (4 bytes) in lote:out@@/" in user(shout)
    assert user.files("out@@") == {name.replace(".txt", ".out"): "X" for name in NAMES}
    assert "4 done, 0 waiting or running, 0 to run" in user(shout)

    user.upload("in@@", {NAMES[1]: "y", "new.txt": "z"})
    planned = user(f"{shout} --dry-run")
    assert "# input changed" in planned and "new.out  # new" in planned, planned
    assert "5 succeeded, 0 failed" in user(shout)
    assert sorted(user.files("out@@").values()) == ["X", "X", "X", "Y", "Z"]
    assert "inputs: lote:in@@/**/*.txt" in user("show loud@@")

    user.delete_job("loud@@")
    assert "5 done, 0 waiting or running, 0 to run" in user(shout)
    user("submit --after loud@@ --input lote:out@@/ --wait test -f new.out")


def test_a_task_replaces_only_its_own_results(user):
    user.upload("in@@", {"a.jpg": "a", "b.jpg": "b", "twin/a.jpg": "c"})
    user.upload("out@@", {"b.png": "original"})
    each = "submit --wait --each 'lote:in@@/*.jpg' --store-in lote:out@@"
    assert "would both store `a.png`" in user("submit --each lote:in@@ --store '{/.}.png' true", 1)
    assert "mixed with the input" in user("submit --each lote:in@@ --store x/ --store-in lote:in@@/out true", 1)
    assert "no result of this job" in user(f"{each} --store '{{.}}.png' cp {{}} {{.}}.png", 1)

    # The names behind a wildcard are known only at the upload.
    assert "1 succeeded, 1 failed" in user(f"{each} --id one@@ --store '*' cp {{}} {{.}}.png", 1)
    assert "`--id one@@ --resume`" in user(f"{each} --store '*.png' cp {{}} {{.}}.png", 1)
    assert "FileUploadConflict" in user("submit --wait --store '*' --store-in lote:out@@ touch a.png", 1)
    with promise(NOTHING_IS_LOST):
        assert user.files("out@@") == {"a.png": "a", "b.png": "original"}

    assert "made no file that matches" in user("run --store x --store y --store-in lote:out@@ touch x", 1)
    user("run --store x --store-in lote:out@@ --shell 'touch x; false'", 1)
    assert "x" not in user.files("out@@")


def test_pairs_from_a_table_and_a_large_array(user):
    user.upload("in@@", {"a1": "1", "a2": "2", "b1": "3", "b2": "4", "ref/genome": "!"})
    (user.folder / "join.sh").write_text('cat "$@" ref/genome\n')
    align = (
        "submit --id pairs@@ --resume --wait --table samples.csv --input 'lote:in@@/{r1}' --input 'lote:in@@/{r2}' "
        "--input lote:in@@/ref/ --store '{sample}.bam' --shell 'sh join.sh {r1} {r2} >{sample}.bam'"
    )
    (user.folder / "samples.csv").write_text("sample,r1,r2\nA,a1,a2\nB,b1,typo\n")
    assert "`lote:in@@/typo` does not exist" in user(align, 1)
    assert "`lote:in@@/typo` does not exist" in user("logs pairs@@ --failed", 1)
    (user.folder / "samples.csv").write_text("sample,r1,r2\nB,b1,b2\nA,a1,a2\n")
    said = user(align)
    assert "1 to run" in said and "2 succeeded, 0 failed" in said, said
    assert user.files("lote-results-@@/pairs@@") == {"A.bam": "12!", "B.bam": "34!"}
    assert "is a folder" in user("submit --input lote:in@@/ref true", 1)

    frames = "submit --id many@@ --resume --wait --store 'f {}.x' --store-in lote:out@@"
    user(f"{frames} --array 1-101 touch 'f {{}}.x'")
    assert "101 done, 0 waiting or running, 1 to run" in user(f"{frames} --array 1-102 touch 'f {{}}.x'")


def test_a_running_task_is_left_alone_unless_it_is_outdated(user, gate):
    user.upload("in@@", {"a": "old"})
    copy = f"submit --id slow@@ --resume --each lote:in@@ --store '{{}}.out' --shell '{gate.wait}; cp {{}} {{}}.out'"
    user(copy)
    wait_for("the task", gate.waiting)
    wait_for("its report", lambda: json.loads(user("show slow@@ --output json"))["running"])
    assert "0 done, 1 waiting or running, 0 to run" in user(copy)

    user.upload("in@@", {"a": "new"})
    assert "lote cancel slow@@" in user(copy, 1)
    gate.open()
    user("wait slow@@")
    assert "input changed: 1" in user(f"{copy} --wait")


def test_no_user_gains_access_to_a_container(user, lab, tmp_path):
    other = User(lab, tmp_path)
    user.upload("in@@", {"secret": "s"})
    user("submit --id mine@@ --wait --each lote:in@@ --store '{}' --store-in lote:out@@ true")
    theirs = f"lote:in{user.id}"

    with promise(RIGHTS_ARE_KEPT):
        for option in ("--each {}/", "--input {}/secret", "--input {}/"):
            forbidden = other(f"submit {option.format(theirs)} true", 1)
            assert forbidden.replace(f"in{user.id}", "none") == other(f"submit {option.format('lote:none')} true", 1)
        other(f"submit --store x --store-in lote:out{user.id} touch x", 1)
        assert "stored" not in other(f"show mine{user.id}")

        request = {"job": f"mine{user.id}", "folder": {"container": f"out{user.id}", "prefix": ""}, "from": ""}
        assert other.person.send("POST", "/lote/storage/stamps", request).expect(200).json()["results"] == []
        assert "may not read" in other(f"run --after mine{user.id} --input {theirs}/secret cat secret", 1)
        assert "scratch folders" in user("submit --here --each lote:in@@ true", 1)


def test_an_ordinary_job_accounts_for_its_results(user):
    make = "--shell 'mkdir -p t/u; touch t/.meta t/u/a; test {} = 2 || touch {}.out'"
    user(f"submit --id plain@@ --wait --array 1-2 --store t --store '{{}}.out' --store-in out@@ {make}", 1)
    assert sorted(user.files("out@@/plain@@")) == ["1/1.out", "1/t/.meta", "1/t/u/a", "2/t/.meta", "2/t/u/a"]

    user.delete_job("plain@@")
    said = user(f"submit --id plain@@ --wait --store '{{.}}.out' --store-in out@@ {make} ::: 3 2", 1)
    assert "lote:out@@/plain@@/ already has files" in said, said
    assert "1 of 2 tasks has stored 1 file (0 bytes) in lote:out@@/plain@@/; 5 other files there are older" in said


def test_inputs_of_one_name_are_refused_unless_they_are_placed_in_folders(user):
    user.upload("jan@@", {"north": "1", "same": "2"})
    user.upload("feb@@", {"north": "3", "same": "2"})
    merge = "--wait --store all --shell 'cat */north >all'"
    for inputs in ("--input lote:jan@@/ --input lote:feb@@/", "--each lote:jan@@ --input 'lote:feb@@/{}'"):
        assert "`lote:feb@@/north` and `lote:jan@@/north` differ" in user(f"submit --dry-run {inputs} true")
    assert "warning" not in user("submit --dry-run --input lote:jan@@/ --input lote:feb@@/same true")
    (user.folder / "north").write_text("mine")
    assert "your local `north`" in user("submit --dry-run --file north --input lote:jan@@/ true")

    placed = "--input a=lote:jan@@/ --input b=lote:feb@@/north"
    assert "warning" not in user(f"submit {placed} --store-in lote:out@@ {merge}")
    assert user.files("out@@") == {"all": "13"}
    assert "must be one name" in user("submit --input a/b=lote:jan@@/ true", 1)


def test_a_sample_sheet_with_empty_cells_and_further_lanes(user):
    user.upload("in@@", {"a1.fq": "1", "a2.fq": "2", "b1.fq": "3"})
    sheet = user.folder / "samples.csv"
    align = (
        "submit --id lanes@@ --resume --wait --table samples.csv --input 'lote:in@@/{r1}' --input '.=lote:in@@/{r2}' "
        "--store '{sample}{lane}' --store-in lote:out@@ --shell 'cat *.fq >{sample}{lane}'"
    )
    sheet.write_text("sample,lane,r1,r2\nA,1,a1.fq,a2.fq\nB,1,b1.fq,\n")
    assert "has an empty value for a path of --input" in user(align.replace(".=", ""), 1)
    user(align)

    sheet.write_text("sample,lane,r1,r2\nA,2,a2.fq,\nA,1,a1.fq,a2.fq\nB,1,b1.fq,\n")
    assert "2 done, 0 waiting or running, 1 to run" in user(align)
    assert "would pair different rows" in user(
        "submit --after lanes@@:each --table samples.csv --input 'lote:out@@/{sample}{lane}' true", 1
    )

    sheet.write_text("lane,sample,r1,r2\n2,A,a1.fq,\n1,A,a1.fq,a2.fq\n1,B,b1.fq,\n")
    assert "3 succeeded, 0 failed" in user(align)
    assert user.files("out@@") == {"A1": "12", "A2": "1", "B1": "3"}


def test_a_task_for_each_folder_and_for_each_file_and_parameter(user):
    user.upload("in@@", {"scans/x/1": "a", "scans/x/2": "b", "scans/y z/1": "c", "scans/README": "!"})
    assert "--each-folder" in user("submit --dry-run --each 'lote:in@@/scans/*/' echo")

    books = (
        "submit --id books@@ --resume --wait --prune --each-folder lote:in@@/scans --store '{/}.txt' "
        "--store-in lote:in@@/books --shell 'cat {}/* >{/}.txt'"
    )
    assert "warning" not in user(books)
    assert user.files("in@@/books") == {"x.txt": "ab", "y z.txt": "c"}
    user("storage rm --yes 'lote:in@@/scans/y z/'")
    assert "deleted the obsolete result lote:in@@/books/y z.txt" in user(books)

    user.upload("run@@", {"bar1/a": "1", "bar2/a": "2", "unclassified/a": "3"})
    samples = "make samples@@ --prune --each-folder lote:run@@/bar* --store {}.txt 'cat {}/* >{}.txt'"
    user(samples)
    assert user.files("samples@@") == {"bar1.txt": "1", "bar2.txt": "2"}
    user("storage rm --yes lote:run@@/bar2/")
    assert "deleted the obsolete result lote:samples@@/bar2.txt" in user(samples)

    sweep = (
        "submit --id sweep@@ --resume --wait --each lote:in@@/scans/x/ --store '{1/}-{2}' --store-in lote:out@@ "
        "cp {1} {1/}-{2} :::"
    )
    assert "warning" not in user(f"{sweep} low high")
    said = user(f"{sweep} low mid")
    assert "2 done, 0 waiting or running, 2 to run" in said and "the last submission has 4" in said, said
    user.follow_advice(said)
    assert user.files("out@@") == {"1-low": "a", "1-mid": "a", "2-low": "b", "2-mid": "b"}


def test_store_reports_what_it_skips_and_sees_an_edit_that_keeps_its_time(user):
    user.upload("in@@", {"trip/a": "old", "trip/b": "old"})
    edit = "touch -r trip/a time; printf new >trip/a; touch -r time trip/a; chmod 700 trip/b"
    assert "warning" not in user(
        f"submit --wait --input lote:in@@ --store trip/ --store-in lote:out@@ --shell '{edit}'"
    )
    assert user.files("out@@") == {"trip/a": "new"}

    make = "--shell 'mkdir -p out/deep work; touch out/a out/deep/b work/c; ln -s ../work out/link'"
    assert "`out/link`" in user(f"submit --wait --store out/ --store-in lote:out@@/1 {make}", 1)
    both = "--store 'out/*' --store out/link/"
    assert "1 of them in" in user(f"submit --wait {both} --store-in lote:out@@/2 {make}")


def test_a_read_only_token_reads_only_the_results_of_a_stage(lab, user):
    user.write({"in/a": "1", "tool.sh": "echo 1 >$1"})
    user("make copy@@ --each in/ --file tool.sh --store {/}.n --store-in lote:copies@@ 'sh tool.sh {/}.n'")
    token = lab.lote("account", "token", "issue", f"wall{user.id}", "--read-only").strip()

    def status(container: str) -> int:
        listing = f"/{container}?restype=container&comp=list"
        return user.person.store("GET", listing, Authorization=f"Bearer {token}").status

    names = re.findall(r"<Name>(lote-[^<]+)</Name>", user.person.store("GET", "/?comp=list").body.decode())
    assert {name.split("-")[1] for name in names} == {"reads", "inputs", "files"}
    assert status(f"copies{user.id}") == 200
    with promise(RIGHTS_ARE_KEPT):
        assert {status(name) for name in names} == {403}
