"""Sweeps: tables as input, the output of all tasks, `--resume`, and the commands that people guess."""

from __future__ import annotations

import csv
import io
import re
from concurrent.futures import ThreadPoolExecutor

import pytest
from harness.signed_in import Person
from harness.unix_users import new_user_id
from lote_cluster import Cluster, wait_for
from typed import typed

pytestmark = pytest.mark.once

#: Prints the round, and fails if the variable BAD is its input.
STEP = ["sh", "-c", 'echo "$ROUND"; [ "$0" != "$BAD" ]', "{}"]


@pytest.fixture(scope="module")
def own():
    cluster = Cluster("sweeps", workers=1, is_shared=True)
    try:
        cluster.start()
        cluster.lote("pool", "create", "all", "--machines", "--wait")
        yield cluster
    finally:
        cluster.remove()


@pytest.fixture
def lote(own, tmp_path):
    return typed(own.data_dir, tmp_path)


def table(lote, job, *options):
    code, printed, complaint = lote("job", "tasks", job, "--csv", *options)
    assert code == 0, complaint
    return list(csv.DictReader(io.StringIO(printed)))


def resume(lote, job, *words, **options):
    return lote("job", "submit", "--id", job, "--resume", *words, **options)


def test_all_output_is_printed_in_order(lote):
    inputs = [f"in {number}" for number in range(12)]
    assert lote("job", "submit", "--id", "cat", "--wait", "--", "printf", r"%s\nend", ":::", *inputs)[0] == 0
    assert lote("job", "cat", "cat", "--all") == (0, "".join(f"{one}\nend" for one in inputs), "")
    assert lote("logs", "cat", "--all", "--tag")[1] == "".join(f"{one}\t{one}\n{one}\tend\n" for one in inputs)
    assert lote("job", "cat", "cat") == lote("job", "cat", "cat", "--all")
    assert lote("job", "logs", "cat", "1") == (0, "in 0\nend", "")
    code, _, complaint = lote("logs", "cat", "--all", "--file", "wd/none")
    assert code == 1 and "12 of 12 tasks is missing" in complaint


def test_long_output_is_whole(lote):
    assert lote("job", "submit", "--id", "long", "--array", "30000,2", "--", "seq", "{}")[0] == 0
    expected = "".join(f"{last}\t{number + 1}\n" for last in (2, 30000) for number in range(last))
    assert lote("logs", "long", "--tag", "--follow")[1] == expected
    assert lote("logs", "long", "--tag")[1] == expected


def test_the_table_has_inputs_as_text_and_usage(lote):
    program = "import sys; held = b'x' * 250_000_000; sys.exit(sys.argv[1] == '-0.5')"
    python = "/usr/bin/python3"
    lote("job", "submit", "--id", "csv", "--wait", "--", python, "-c", program, ":::", "=1+1", 'a,"b"', "-0.5")
    wait_for("the usage", lambda: all(row["peakMemoryMiB"] for row in table(lote, "csv")))
    rows = table(lote, "csv")
    assert [(row["input"], row["result"]) for row in rows] == [("'=1+1", "done"), ('a,"b"', "done"), ("-0.5", "failed")]
    assert all(int(row["peakMemoryMiB"]) > 230 and float(row["seconds"]) > 0 for row in rows)
    assert [(row["task"], row["exitCode"]) for row in table(lote, "csv", "--state", "failed")] == [("3", "1")]


@pytest.mark.parametrize("who", ["key", "person"])
def test_resume_runs_the_failed_and_the_new(own, lote, tmp_path, who):
    if who == "person":
        lote = Person(own, tmp_path, "anna", new_user_id())

    def run(number, bad, inputs):
        options = ["--wait", "--as-is", who, f"--env=ROUND={number}", f"--env=BAD={bad}"]
        return resume(lote, who, *options, "--", *STEP, ":::", *inputs)

    assert run(1, "b", "abc")[0] == 1
    code, _, note = run(2, "d", "dcbaa")
    assert code == 1 and "2 done, 0 waiting or running, 3 to run" in note, note
    # The retry finds a task that the first run lacks, and keeps the variables of the run that added it.
    assert lote("job", "retry", who, "--wait")[0] == 1
    assert lote("logs", who, "--tag")[1] == "a\t1\nb\t2\nc\t1\nd\t2\na\t2\n"
    assert re.search(r"state +failed", lote("inspect", "task", who, "4")[1])
    assert run(3, "", "abcd")[:2] == (0, f"job {who}: 5 succeeded, 0 failed\n")
    assert "0 to run" in run(4, "", "abcd")[2]
    assert lote("job", "retry", who, "--tasks", "1,2,4", "--wait")[0] == 0
    assert lote("logs", who, "--all")[1].split() == ["1", "2", "1", "3", "2"]
    assert re.search(r"state +done\n(.*\n)*done +5\n", lote("job", "show", who)[1])
    assert "resume" not in lote("queue")[1]


def test_a_corrected_command_repairs_the_job_and_its_follower(lote):
    resume(lote, "typo", "--hold", "--", "ecoh", ":::", "a")
    lote("job", "submit", "--id", "next", "--after", "typo", "--", "true")
    lote("job", "release", "typo")
    assert "was skipped because job `typo` (failed)" in lote("job", "wait", "next")[2]
    assert resume(lote, "typo", "--wait", "--", "echo", ":::", "a")[0] == 0
    assert lote("job", "wait", "next")[0] == 0


def test_release_and_set_reach_all_runs(lote):
    assert resume(lote, "runs", "--wait", "--", "echo", ":::", "a")[0] == 0
    for value in "bc":
        resume(lote, "runs", "--hold", "--", "echo", ":::", value)
    assert lote("job", "set", "runs", "--priority", "5")[0] == 0
    assert re.search(r"priority +5", lote("job", "show", "runs-resume-1")[1])
    lote("job", "release", "runs")
    assert lote("job", "wait", "runs")[1] == "job runs: 3 succeeded, 0 failed\n"


def test_resume_of_a_script(lote):
    for left in ("", "0 to run"):
        code, _, note = resume(lote, "script", "--wait", input="echo hello\n")
        assert code == 0 and left in note, note


def test_waiting_commands_are_not_added_again(lote):
    def array(numbers, program="echo"):
        return resume(lote, "held", "--hold", "--array", numbers, "--", program, "{}")

    assert array("1-1100")[0] == 0
    assert "1100 waiting or running, 200 to run" in array("1-1300")[2]
    assert "task 1 is waiting with another command" in array("1", "true")[2]
    assert [row["task"] for row in table(lote, "held")] == [str(number) for number in range(1, 1301)]
    for state in ("held", "disabled"):
        assert re.search(r"^held +held ", lote("job", "ls", "--state", state)[1], re.MULTILINE)
    assert lote("logs", "held", "--all")[0] == 1
    assert lote("cancel", "held")[0] == 0
    assert {row["result"] for row in table(lote, "held")} == {"not run"}


def test_long_lists_that_are_resumed_at_once_have_each_input_once(lote):
    lines = [f"{number}{'x' * 1500}" for number in range(150)]

    def submit(some):
        return resume(lote, "twice", "--hold", "--each", "-", "--", "echo", "{}", input="\n".join(some))[0]

    assert submit(lines[:3]) == 0
    with ThreadPoolExecutor() as threads:
        assert 0 in list(threads.map(submit, [lines] * 3))
    assert [row["input"] for row in table(lote, "twice")] == lines
    lote("cancel", "twice")


def test_others_neither_resume_a_job_nor_read_its_inputs(own, lote, tmp_path):
    owner, other = (Person(own, tmp_path, name, new_user_id()) for name in ("bea", "carl"))
    for inputs in ("a", "ab"):
        assert resume(owner, "hers", "--wait", "--", "echo", ":::", *inputs)[0] == 0
    for caller in (other, lote):
        assert "it is not yours" in resume(caller, "hers", "--", "echo", ":::", "c")[2]
    assert other("job", "tasks", "hers", "--csv")[:2] == (1, "")
    assert owner("job", "set", "hers", "--share", "true")[0] == 0
    assert other("logs", "hers", "--all")[:2] == (0, "a\nb\n")
    assert owner("job", "set", "hers", "--share", "false")[0] == 0
    assert other("logs", "hers-resume-1", "2")[:2] == (1, "")
    assert "--allow-images" in other("run", "--image", "localhost/none", "--", "true")[2]


@pytest.mark.parametrize(
    ("text", "options", "word", "printed", "said"),
    [
        ('S1,"liver, ""left""",a.fq\r\n,,\r\n', "--colsep ,", "{2}|{3}", 'liver, "left"|a.fq\n', ""),
        ('"a::b"::c', "--colsep ::", "{1}", "a::b\n", ""),
        ("a\tb", r"--colsep \t", "{2}", "b\n", ""),
        ("a;1,5;c\nd;2,5;f", "--colsep ,", "{3}", None, "seems to use --colsep ';'"),
        ('a,b\n\nc,"d\ne,f', "--colsep ,", "{1}", None, "line 3 has a quote that is not closed"),
        ("rate,seed\n0.1,7", "--colsep ,", "{2}", "seed\n7\n", "--header skips it"),
        ("rate,seed\n0.1,7", "--colsep , --header", "{2}", "7\n", ""),
        ("Runs,\n\nrate,seed\n0.1,7", "--colsep , --header", "{2}", "7\n", "skips the title and line 3"),
        ("Runs\n0.1,7", "--colsep , --header", "{2}", None, "--header=1 if line 2"),
        ("Runs\n0.1,7", "--colsep ,", "{1}", "Runs\n0.1\n", "looks like a title"),
        ("a\nb\nc", "--header=2", "{}", "c\n", ""),
        ('"a".tif', "", "{}{.}", '"a".tif"a"\n', ""),
        ("a,1\nTotal,1", "--colsep ,", "{1}", "a\nTotal\n", "row of totals"),
        ("a ", "", "{}", "a \n", "spaces around a value"),
        ("a", "", "same", "same\n", "the command has no `{}`"),
    ],
)
def test_lines_and_columns(lote, text, options, word, printed, said):
    code, _, note = lote("job", "submit", "--wait", "--each", "-", *options.split(), "--", "echo", word, input=text)
    assert code == (printed is None) and said in note and (said or "--each" not in note), note
    if printed is not None:
        assert lote("logs", lote("job", "last")[1].strip(), "--all")[1] == printed
