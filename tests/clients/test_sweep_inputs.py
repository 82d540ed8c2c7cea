"""A sweep's inputs stay literal text: `--shell`, `--table`, `-0`, and the refusals of doubtful sweeps."""

from __future__ import annotations

import csv
import pty
import re
import shlex
import shutil
import subprocess
from datetime import datetime, timedelta, timezone
from pathlib import Path

import pytest
from lote_cluster import Cluster, binary
from typed import typed

pytestmark = pytest.mark.once

STEMS = ["run 1", "run 2", "it's", 'say "hi"', "R&D", "$HOME", "`id`", "a;b,c", "two\nlines", "-n", "*", "é\\", "{1}"]
NAMES = [f"{stem}.txt" for stem in STEMS]
COPY = "cat ./{} > {.}.out"
BY_NAME = "cat ./{file} > {sample}-{file.}.out"


@pytest.fixture(scope="module")
def own():
    cluster = Cluster("inputs", workers=1, variables={"LOTE_TASK_USERS": "worker"})
    try:
        cluster.start()
        yield cluster
    finally:
        cluster.remove()


@pytest.fixture
def lote(own, tmp_path):
    return typed(own.data_dir, tmp_path)


def files_in(folder: Path) -> dict[str, str]:
    return {path.name: path.read_text() for path in folder.iterdir()}


@pytest.mark.skipif(not shutil.which("parallel"), reason="GNU parallel is not installed")
@pytest.mark.parametrize(
    ("ours", "theirs"),
    [
        (["--shell", COPY, ":::", *NAMES], ["-0", COPY, ":::", *NAMES]),
        (["-0", "--shell", COPY, "--each", "list"], ["-0", COPY, "::::", "list"]),
        (["-0", "--stdout", "{.}.out", "cat", "./{}", "::::", "list"], ["-0", COPY, "::::", "list"]),
        (["--shell", 'cat "./{}" > "$(printf %s {.})".out', ":::", *NAMES], ["-0", COPY, ":::", *NAMES]),
        (["--shell", BY_NAME, "--table", "rows.csv"], ["-0", "--header=:", r"--colsep=\t", BY_NAME, "::::", "rows"]),
    ],
    ids=["words", "null", "stdout", "quotes", "table"],
)
def test_the_same_files_as_with_gnu_parallel(lote, tmp_path, ours, theirs):
    """GNU parallel needs `-0` even with `:::`, or it splits a name at its line break."""
    folder = tmp_path / "lote"
    folder.mkdir()
    for name in NAMES:
        (folder / name).write_text(name)
    (folder / "list").write_text("".join(f"{name}\0" for name in NAMES))
    rows = [("sample", "file"), *((f"00{number}", name) for number, name in enumerate(NAMES))]
    (folder / "rows").write_text("".join("\t".join(row) + "\0" for row in rows))
    with (folder / "rows.csv").open("w", newline="") as table:
        csv.writer(table).writerows(rows)
    reference = shutil.copytree(folder, tmp_path / "parallel")

    subprocess.run(["parallel", *theirs], cwd=reference, check=True)
    code, _, said = lote("submit", "--wait", *ours, cwd=folder)

    assert code == 0 and "warning" not in said, said
    assert files_in(folder) == files_in(reference)
    assert len(list(folder.glob("*.out"))) == len(NAMES)


@pytest.mark.parametrize(
    ("text", "words", "printed", "said"),
    [
        ("\ufeffSample;rate\r\n007;1,5\r\n;\r\n", "{sample} {rate}", "007 1,5", ""),
        ("sep=;\nid;a,b,c\n1;2,3,4\n", "{id}", "1", ""),
        ('id\tthe text\n1\t"Hi" she said\n', "'{the text}'", "'\"Hi\" she said'", ""),
        ("Runs, May\n\nid|file\n1|in/a.fq\n", "{file/.} ${id}", "a '${id}'", "line 3 (`id file`) is the header"),
        ("file\na,b\n", "{file}", "a,b", ""),
        ("rate,seed,,\n0.1,7,,\n", "", None, "--header=1 if it is the header"),
        ("0.1,7\n", "{2}", "7", "taken as data"),
        ("id,file\n1\n", "{file}", "''", "no value for `{file}`"),
        ("id,file\n1,a\n", "{id} {fiel}", None, "write `{{fiel}}`"),
        ("id,file\n1,a\n", "{id} {{fiel}} {{id}} {print} %{code}", "1 '{fiel}' '{id}' '{print}' '%{code}'", ""),
        ("id,Run.Name\n1,a\n", "{id} {Run.Nmae}", None, "Did you mean `{Run.Name}`"),
        ("id,file\n1,a\n", "{id} ${file}", "1 '${file}'", "write `{file}` to use"),
        ("id,file\n1,a\n", "{fiel}", None, "none of the column names"),
        ("red,cat\nblue,dog\n", "{1}", None, "give --header=0 if it is data"),
        ("id,rate\n1,0,5\n", "{rate}", None, "has 3 columns, but line 1 has 2"),
        ("id,id\n1,2\n", "{id}", None, "several columns"),
        ('id,file\n1,"a\n2,b\n', "{id}", None, "line 2 has a quote that is not closed"),
        ('id\tname\n1\t"big\n2\t5"\n', "{id}", None, "would merge several rows"),
    ],
)
def test_tables_as_people_save_them(lote, text, words, printed, said):
    code, commands, note = lote("submit", "--dry-run", "--table", "-", "x", *shlex.split(words), input=text)
    assert (code, commands) == ((1, "") if printed is None else (0, f"x {printed}\n")), note
    assert said in note and bool(said) == bool(note), note


@pytest.mark.parametrize(
    ("line", "first", "said"),
    [
        ("-- sh -c 'x > {.}.out' ::: 'run 1.txt'", None, "split or interpret the value `run 1`"),
        ("""-- sh -c 'x "{}"' ::: 'run 1'""", """sh -c 'x "run 1"'""", ""),
        ("--each s.csv --colsep , --header -- x {2} {sample}", None, "use --table FILE"),
        ("x {} {%} ::: a", None, "LOTE_SLOT"),
        ("x {2} ::: a", None, "no value for `{2}`"),
        ("--array 1-2 --stdout {#}.log x {1} {{3}} {{}}", "x 1 '{3}' {} > 1.log", ""),
        ("--array 1-2 x [0-9]{3}", None, "write `{{3}}`"),
        ("--each s.csv --header x {/.} -${1}", "x A1,a '-${1}'", ""),
        ("--array 1-2 --stdout log x {}", None, "several tasks would write to `log`"),
        ("--array 1-2 --stdout log --append x {}", "x 1 >> log", ""),
        ("--stdout {/.}.log x ::: a/f.x b/f.x", None, "several tasks would write to `f.log`"),
        ("--stdout {/.}-{}.log --stderr /dev/null x ::: a/f b/f", "x a/f > f-1.log 2> /dev/null", ""),
        ("--shell 'x {} >{.}.o' ::: a.c a.h", "x a.c >a.o", "several tasks write to `a.o`"),
        ("--shell 'x ${1} | y' ::: 'a b' ::: c", "x ${1} | y 'a b' c", ""),
        ("--shell 'x {.}' --each s.csv", "x sample,reads", "looks like a header"),
        ("--notify http://127.0.0.1:9/ x --notify y -- z", "x --notify y -- z", ""),
        ("--table s.csv --env S={sample} x {reads}", "export S=A1; x a", ""),
        ("--table s.csv --input in/{genome} x {reads}", None, "there is no column `{genome}`"),
        ("--store {}.out x ::: a ''", None, "empty value for a path of --store"),
        ("--name run-{1} x ::: a", "x a", "`{1}` is not replaced in --name"),
        ("--array 1-2 --input 'in/{}' --env 'O={\"a\": {{}}}' x {}", "x 1", ""),
        ("x {.}", "x '{.}'", "the job has no list of inputs"),
        ("find . -exec x {} +", "find . -exec x {} +", ""),
        ("--shell '[[ {} -gt 1 ]]' ::: 2 a", None, "evaluate the value `a`"),
        ("--shell 'x $(({} + 9))' --array 08-10", None, "write `10#{}`"),
        ("--shell 'x $((10#{} + 9))' --array 08-10", "x $((10#08 + 9))", ""),
        ("--shell 'sh -c \"x {}\"' ::: 'a;b'", None, "split or interpret the value `a;b`"),
        ("::: 'x > log' 'y > log'", "x > log", "several tasks write to `log`"),
        ("x {}.o ::: a ::: 1", "x 'a 1.o'", "as one argument"),
        ("--shell ' '", None, "there is nothing to run"),
        ("--stdin ::: a", None, "there is nothing to run"),
        ("--array 1-2 ::: a", None, "cannot be combined"),
        ("--shell x y", None, "put the line in single quotes"),
        ("x ::: a --wait", None, "put options before the command"),
        ("-0 --each s.csv x", None, "has lines and no NUL"),
        ("--stdout {1} x ::: 5%N", None, "because of the `%N` in its value"),
    ],
)
def test_a_mistake_is_named(lote, tmp_path, line, first, said):
    (tmp_path / "s.csv").write_text("sample,reads\nA1,a\n")
    code, commands, note = lote("submit", "--dry-run", *shlex.split(line))
    assert (code, commands.splitlines()[:1]) == ((1, []) if first is None else (0, [first])), note
    assert said in note and bool(said) == bool(note), note


@pytest.mark.parametrize("inputs", [[":::", "1", "2"], ["--array", "1-2"]])
def test_tasks_may_not_overwrite_one_file_of_a_real_folder(lote, tmp_path, inputs):
    code, _, said = lote("submit", "--wait", "--shell", "echo {} >all", *inputs)
    assert code == 1 and "several tasks would replace `all`" in said and "warning" not in said, said

    temporary = ["--shell", "echo {} >all; mv all all{#} || exit 1"]
    assert "several tasks would replace `all`" in lote("submit", "--wait", *temporary, *inputs)[2]
    assert lote("submit", "--wait", "--max-parallel", "1", *temporary, *inputs)[0] == 0

    assert lote("submit", "--wait", "--shell", "echo {} >>all; echo {} >all{#}", *inputs)[0] == 0
    assert sorted(files_in(tmp_path)) == ["all", "all1", "all2"]


def test_a_file_that_may_be_the_tasks_own_is_not_refused(lote, tmp_path):
    for name in "ab":
        (tmp_path / name).mkdir()
    assert "several tasks would replace `all`" in lote("submit", ":::", "pwd >all", "ls >./all")[2]

    for words in (
        [":::", "cd a && pwd >all", "cd b && pwd >all"],
        ["--shell", "cd {} && sort all > sorted", ":::", "a", "b"],
        ["--shell", "exec 9>lock; flock 9; echo {} >>all", ":::", "a", "b"],
    ):
        code, _, said = lote("submit", "--wait", *words)
        assert code == 0 and "several tasks" not in said, said


def test_the_tasks_of_local_files_and_folders_write_into_the_folder(lote, tmp_path):
    for name in ("in/a b.txt", "in/c.txt", "in/.hidden"):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text("2\n1\n")

    assert lote("submit", "--wait", "--each", "in/", "--shell", "sort {} >{.}.out")[0] == 0
    assert lote("submit", "--wait", "--each", "in/c*.txt", "--shell", "echo {2} >{1.}.{2}", ":::", "x")[0] == 0
    assert lote("submit", "--wait", "--each-folder", ".", "--shell", "echo {} >{}/name")[0] == 0

    results = {name: text for name, text in files_in(tmp_path / "in").items() if text != "2\n1\n"}
    assert results == {"a b.out": "1\n2\n", "c.out": "1\n2\n", "c.x": "x\n", "name": "in\n"}


def test_every_task_of_an_array_gets_slurms_array_variables(lote, tmp_path):
    line = "env | grep ARRAY_[TJ] | sort | cut -d= -f2 | xargs >part{}"
    assert lote("submit", "--wait", "--id", "parts", "--array", "3-5:2", "--shell", line)[0] == 0
    # The job's id, and then COUNT, ID, MAX, MIN and STEP.
    assert files_in(tmp_path) == {"part3": "parts 2 3 5 3 2\n", "part5": "parts 2 5 5 3 2\n"}


@pytest.mark.parametrize("form", ["line", "script"])
def test_a_resume_keeps_no_task_that_divided_its_work_by_another_count(lote, tmp_path, form):
    line = "echo $SLURM_ARRAY_TASK_ID of $SLURM_ARRAY_TASK_COUNT"
    (tmp_path / "part.sh").write_text(f"#!/bin/sh\n{line}\n")
    (tmp_path / "part.sh").chmod(0o755)

    def submit(numbers: str):
        command = ["--shell", line] if form == "line" else ["./part.sh"]
        return lote("submit", "--wait", "--id", f"divided-{form}", "--resume", "--array", numbers, *command)

    assert submit("1-2")[0] == submit("1-2")[0] == 0
    code, _, said = submit("1-3")
    assert code == 1 and "another value of $SLURM_ARRAY_TASK_COUNT" in said, said


@pytest.mark.parametrize("count", [2, 101])
def test_an_array_of_any_size_fills_and_escapes_placeholders(lote, count):
    command = ["sh", "-c", 'echo "$SEED" {1} {{}} {{3}}']
    assert lote("submit", "--wait", "--array", f"1-{count}", "--env", "SEED=s{}", *command)[0] == 0
    assert lote("logs", "@last", "2")[1] == "s2 2 {} {3}\n"


def test_a_script_from_standard_input_gets_the_values_as_arguments(lote, tmp_path):
    script = 'touch "$1.out"\n'
    code, _, said = lote("submit", "--wait", ":::", "a", input=script)
    assert code == 1 and "--stdin" in said and "-n" in said

    assert "`{}` is not replaced in a script" in lote("submit", "--dry-run", "--stdin", ":::", "a", input="x {}\n")[2]
    assert lote("submit", "--wait", "--stdin", ":::", "a", "b", input=script)[0] == 0
    assert sorted(files_in(tmp_path)) == ["a.out", "b.out"]


@pytest.mark.parametrize(
    ("words", "is_hinted"),
    [(["--shell", "x | tee log"], True), ([":::", "x", "y | z"], True), (["--shell", "set -o pipefail; x | y"], False)],
)
def test_a_terminal_gets_the_hint_about_pipefail(lote, words, is_hinted):
    assert lote("submit", "--dry-run", *words)[2] == ""

    ours, theirs = pty.openpty()
    with open(ours, "rb", buffering=0) as screen, open(theirs, "wb", buffering=0) as terminal:
        command = [binary(), "submit", "--dry-run", *words]
        subprocess.run(command, stdin=subprocess.DEVNULL, stdout=terminal, stderr=terminal, check=True)
        assert (b"lote: hint:" in screen.readline()) == is_hinted


def test_each_task_keeps_its_output_file_in_a_retry_and_a_resume(lote, tmp_path):
    options = ["--id", "logs", "--resume", "--wait", "--stdout", "out/{1}-{}"]
    (tmp_path / "a").write_text("A")
    assert lote("submit", *options, "cat", ":::", "a", "b")[0] == 1
    (tmp_path / "b").write_text("B")
    assert lote("job", "retry", "logs", "--wait")[0] == 0

    (tmp_path / "c").write_text("C")
    assert lote("submit", *options, "--dry-run", "cat", ":::", "c", "a")[1] == "cat c > out/c-3\n"
    assert lote("submit", *options, "cat", ":::", "c", "a")[0] == 0
    assert files_in(tmp_path / "out") == {"a-1": "A", "b-2": "B", "c-3": "C"}


def test_a_time_of_day_is_local_and_a_date_is_utc(lote):
    def begin(time: str) -> str:
        said = lote("submit", "--name", "late", "--hold", "--begin", time, "true", env={"TZ": "JST-9"})[2]
        return re.search("no earlier than (.*)", said)[1]

    assert begin("2099-01-01T22:00") == "2099-01-02 07:00 +09:00"
    for hours in (1, 23):
        moment = datetime.now(timezone(timedelta(hours=9))) + timedelta(hours=hours)
        assert begin(f"{moment:%H:%M}") == f"{moment:%Y-%m-%d %H:%M} +09:00"
    assert lote("slurm", "squeue", "-h", "-n", "late", "-o", "%j")[1] == "late\n" * 3


@pytest.mark.parametrize("command", ["", "submit", "job submit", "run"])
def test_the_short_help_fits_one_screen(lote, command):
    short = lote(*command.split(), "-h")[1]
    assert len(short.splitlines()) < 24 and max(map(len, short.splitlines())) <= 80

    whole = lote(*command.split(), "--help")[1]
    named = re.findall(r"--[a-z-]+|(?<=\n  )[a-z]+", short)
    assert named and [word for word in named if f" {word}" not in whole] == []
