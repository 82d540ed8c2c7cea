"""Habits from the tutorial and the manual of GNU parallel, run by the real program and by `lote submit`.

Each line gives the same result, is refused, or gets a warning whose remedy gives the same result. The differences
that Lote cannot notice have a row in the manual. A result is the tasks' output, their files, and whether all succeeded.
"""

from __future__ import annotations

import os
import re
import shlex
import shutil
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from enum import Enum
from pathlib import Path
from uuid import uuid4

import pytest
from lote_cluster import Cluster, binary
from manual import PROJECT

pytestmark = [pytest.mark.once, pytest.mark.skipif(not shutil.which("parallel"), reason="needs GNU parallel")]

FILES = {
    "a.txt": "pear\napple\n",
    "b c.txt": "fig\n",
    "in/s_1.fastq.gz": ">first\n",
    "in/s_2.fastq.gz": ">second\n",
    "colours": "red\ndark blue\n",
    "numbers": "1\n2\n",
    "gaps": "red\n\nblue\n",
    "unended": "red\nblue",
    "windows": "red\r\nblue\r\n",
    "runs": "echo one > 1.out\nSEED=2 printenv SEED | cat > 2.out\n",
    "notes": "#!/bin/sh\n# The baseline.\necho one\n\necho two # The second.\n",
    "crash": "false\necho after\n",
    "rows.tsv": "liver\t1\nleft lung\t2\n",
    "sheet.csv": "sample,read_1,Sample.Name\nliver,in/s_1.fastq.gz,L\nlung,in/s_2.fastq.gz,U\n",
    "padded.csv": "liver, 1\nlung, 2\n",
    "quoted.csv": '"liver, left",1\n',
    "aligned": "liver   1\nlung  2\n",
}


class Verdict(Enum):
    SAME = "same"
    REFUSED = "refused"
    WARNED = "warned"
    SILENTLY_DIFFERENT = "silently different"


@dataclass(frozen=True)
class Habit:
    """Lines of bash, in which the word `parallel` stands for either program. GNU parallel gets no `--shell`."""

    line: str
    verdict: Verdict = Verdict.SAME
    #: A part of Lote's message, or of the manual's row if there is no message.
    explanation: str = ""
    #: The line for Lote that follows the message or the manual.
    remedy: str | None = None
    #: The line for Lote, if its options have other names.
    translation: str | None = None


def same(line: str, translation: str | None = None) -> Habit:
    return Habit(line, translation=translation)


def refused(line: str, message: str, remedy: str | None = None, translation: str | None = None) -> Habit:
    return Habit(line, Verdict.REFUSED, message, remedy, translation)


def warned(line: str, message: str, remedy: str, translation: str | None = None) -> Habit:
    return Habit(line, Verdict.WARNED, message, remedy, translation)


def documented(line: str, row: str, remedy: str, translation: str | None = None) -> Habit:
    return Habit(line, Verdict.SILENTLY_DIFFERENT, row, remedy, translation)


SHEET = "parallel --header : --colsep , echo {} :::: sheet.csv"
TABLE = "parallel --table sheet.csv echo {}"
FUNCTION = 'greet() { echo "hello $1"; }; export -f greet; '

INPUT_SOURCES = [
    same("parallel echo ::: red 'dark blue' ''"),
    same("parallel wc -l ::: *.txt"),
    same("parallel echo ::: a b ::: 1 2"),
    same("parallel echo ::: a b :::+ 1 2 ::: x"),
    refused("parallel echo ::: a b c :::+ 1 2", "the same length", "parallel echo ::: a b :::+ 1 2"),
    same("parallel echo :::: colours numbers"),
    same("parallel echo :::: colours ::::+ numbers ::: x"),
    same("parallel echo :::: unended"),
    same("parallel echo :::: <(seq 2)"),
    same("seq 2 | parallel echo :::: colours -"),
    same("find . -name '*.txt' -print0 | parallel -0 wc -c"),
    same("parallel -a colours echo {} {.} {#}", "parallel --each colours echo {} {.} {#}"),
    same("parallel echo frame{} ::: {08..10}", "parallel --array 08-10 echo frame{}"),
    same("parallel echo ::: '$HOME' '*' \"it's\" 'a;b' '~'"),
    documented("ls *.txt | parallel wc -l", "gives the data to one task", "ls *.txt | parallel wc -l :::: -"),
    warned("parallel echo {} < colours", ":::: -", "parallel echo {} :::: - < colours"),
    warned(
        "ls *.txt | parallel --shell 'sort {} > {.}.out'",
        "`{}` is not replaced, because the job has no list of inputs; `lote submit COMMAND :::: -`",
        "ls *.txt | parallel --shell 'sort {} > {.}.out' :::: -",
    ),
    warned("parallel echo x :::: gaps", "skipped 1 empty line", "parallel echo x ::: red '' blue"),
    warned('parallel echo x ::: "$(seq 2)"', "creates only one task", "parallel echo x :::: <(seq 2)"),
    warned(
        "parallel -a colours echo",
        "the command has no `{}`",
        "parallel --each colours echo {}",
        "parallel --each colours echo",
    ),
    refused("parallel echo ::: a :::", "needs at least one argument", "parallel echo ::: a ::: ''"),
    documented(
        "parallel echo {}. :::: windows",
        "carriage return",
        r"parallel echo {}. ::: $'red\r' $'blue\r'",
    ),
]

INPUTS_AS_COMMANDS = [
    same("parallel :::: runs"),
    same("parallel :::: notes"),
    same("parallel :::: crash"),
    same("parallel ::: 'echo a > a.out' 'ls in | wc -l'"),
    same("parallel ::: echo 'echo b' ::: '$((1 + 1))' '{}'"),
    same("cat runs | parallel :::: -"),
    same(r"printf 'echo a\necho b\0echo c\0' | parallel -0 :::: -"),
    same("parallel < runs"),
    same("parallel sh -c {} :::: runs"),
    same(FUNCTION + "parallel ::: 'greet you'", FUNCTION + "parallel --export-all ::: 'greet you'"),
    refused("cat runs | parallel ::: 'echo a'", "--stdin", "cat runs | parallel -n ::: 'echo a'"),
    refused("parallel ::: '' '# nothing'", "there is nothing to run"),
    warned("parallel {} :::: runs", "omit the command", "parallel :::: runs"),
    warned("parallel --shell '{} x' ::: 'echo a'", "`eval`", "parallel --shell 'eval {} x' ::: 'echo a'"),
    documented("parallel < crash", "one script", "parallel :::: - < crash"),
]

PLACEHOLDERS = [
    same("parallel echo {.} {/} {//} {/.} ::: in/s_1.fastq.gz a.txt v1.0/plain"),
    same("parallel echo {//} ::: in//a.txt /top / in/sub/"),
    same("parallel echo {#} {} ::: a b"),
    same("parallel echo {2} {1/.} {-1} ::: in/a.txt ::: 1 2"),
    same("parallel cp {} {.}.bak ::: *.txt"),
    same("parallel mkdir -p out/{1}/{2} ::: a b ::: 1"),
    same("parallel echo --rate={} {a} ::: 0.1"),
    same("parallel {} a.txt ::: cat sort"),
    same("parallel --shell 'cat {} > {/.}.log' ::: in/*", "parallel --stdout {/.}.log cat {} ::: in/*"),
    refused("parallel echo {0} ::: a ::: b", "no value for `{0}`", "parallel echo {} ::: a ::: b"),
    refused(
        "parallel -j1 test {%} -ge 0 -a {} ::: a",
        "LOTE_SLOT",
        "parallel --shell 'test $LOTE_SLOT -ge 0 -a {}' ::: a",
        "parallel test {%} -ge 0 -a {} ::: a",
    ),
    refused(
        "parallel --shell 'echo $PARALLEL_SEQ {}' ::: a b",
        "use `{#}` for the task's number",
        "parallel --shell 'echo {#} {}' ::: a b",
    ),
    refused(
        "parallel echo '{= s/_\\d{1}//; =}' ::: s_1.fq",
        "GNU parallel's `{= … =}`",
        "parallel --shell 'f={}; echo \"${f/_1/}\"' ::: s_1.fq",
    ),
    *(
        refused(
            f"parallel --plus echo {form} ::: in/s_1.fastq.gz",
            f"`{form}`; compute the value with --shell",
            f"parallel --shell 'f={value}; echo \"{expansion}\"' ::: in/s_1.fastq.gz",
            f"parallel echo {form} ::: in/s_1.fastq.gz",
        )
        for form, value, expansion in [
            ("{..}", "{}", "${f%.*.*}"),
            ("{1/..}", "{/}", "${f%.*.*}"),
            ("{/_1/_2}", "{}", "${f/_1/_2}"),
            ("{%.fastq.gz}", "{}", "${f%.fastq.gz}"),
            ("{+.}", "{}", "${f##*.}"),
            ("{:3:3}", "{}", "${f:3:3}"),
        ]
    ),
    same("parallel --shell 'SEED={} printenv SEED' ::: 1 2", "parallel --array 1-2 --env SEED={} printenv SEED"),
    same("parallel --shell 'SEED={} printenv SEED' ::: a 'b c'", "parallel --env SEED={} printenv SEED ::: a 'b c'"),
    warned("parallel touch {}.out ::: a ::: 1", "as one argument", "parallel touch {1} {2}.out ::: a ::: 1"),
]

SHELL_SYNTAX = [
    same("parallel --shell 'sort {} > {.}.out' ::: *.txt"),
    same("parallel --shell 'cat {} | wc -l; echo {/}' ::: *.txt"),
    same("parallel --shell 'echo start; wc -l' ::: *.txt"),
    same("parallel --shell 'cd {} && ls *.gz' ::: in"),
    same("parallel --shell 'NAME={} printenv NAME' :::: colours"),
    same("parallel --shell 'echo $(({} * 2)) $(wc -l < a.txt)' ::: 1 20"),
    same("parallel --shell 'false | echo {}' ::: a"),
    same("parallel --shell 'exit {}' ::: 0 3"),
    same("parallel grep -c \"'>'\" {} ::: in/*", "parallel grep -c '>' {} ::: in/*"),
    same("parallel -q awk '{print $1}' ::: *.txt", "parallel awk '{print $1}' ::: *.txt"),
    same(FUNCTION + "parallel greet ::: you", FUNCTION + "parallel --export-all --shell greet ::: you"),
    warned(
        FUNCTION + "parallel greet ::: me",
        "--export-all --shell greet",
        FUNCTION + "parallel --export-all --shell greet ::: me",
    ),
    warned("parallel 'echo {} > {}.out' ::: a", "--shell", "parallel --shell 'echo {} > {}.out' ::: a"),
    documented("parallel echo {} '>' {}.out ::: a", "passes it literally", "parallel --shell 'echo {} > {}.out' ::: a"),
    documented("parallel echo '$PWD' ::: a", "passes it literally", "parallel --shell 'echo $PWD' ::: a"),
    documented("parallel echo '{}/*.gz' ::: in", "passes it literally", "parallel --shell 'echo {}/*.gz' ::: in"),
    documented(
        "parallel --shell 'echo \"{}\"' ::: 'a b'",
        '`"{}"`',
        "parallel --shell \"echo \\'{}\\'\" ::: 'a b'",
    ),
    documented("parallel --shell 'a=x; echo ${1}' ::: a", "`${1}`", "parallel --shell 'a=x; v={1}; echo ${!v}' ::: a"),
]

COLUMNS = [
    same(
        r"parallel --colsep '\t' echo {2} {1} :::: rows.tsv",
        r"parallel --each rows.tsv --colsep '\t' echo {2} {1}",
    ),
    same(SHEET.format("{sample} {read_1/.}"), TABLE.format("{sample} {read_1/.}")),
    same("parallel --skip-first-line echo {} :::: colours", "parallel --each colours --header=1 echo {}"),
    refused(SHEET.format("{sample}"), "required arguments", TABLE.format("{sample}")),
    refused(
        "parallel --colsep ' +' echo {2} :::: aligned",
        "no value for `{2}`",
        "parallel --each <(tr -s ' ' < aligned) --colsep ' ' echo {2}",
        "parallel --each aligned --colsep ' +' echo {2}",
    ),
    warned(
        "parallel --colsep , echo x{2} :::: padded.csv",
        "has spaces around a value",
        "parallel --each padded.csv --colsep ', ' echo x{2}",
        "parallel --each padded.csv --colsep , echo x{2}",
    ),
    warned(
        SHEET.format("{Sample.Name}"),
        "remove it",
        TABLE.format("{Sample.Name}"),
        "parallel --table sheet.csv --header : echo {Sample.Name}",
    ),
    documented(
        "parallel --colsep , echo {1} :::: quoted.csv",
        '`"a,b"`',
        "parallel --shell 'row={}; echo \"${row%%,*}\"' :::: quoted.csv",
        "parallel --each quoted.csv --colsep , echo {1}",
    ),
]

OPTIONS = [
    same("parallel -j1 echo ::: a b", "parallel --max-parallel 1 echo ::: a b"),
    same("COLOUR=red parallel --env COLOUR printenv ::: COLOUR"),
    refused("parallel -j2 echo ::: a b", "unexpected argument", "parallel --max-parallel 2 echo ::: a b"),
    refused("parallel -I @ echo @ ::: a", "unexpected argument", "parallel echo {} ::: a"),
    refused("parallel --link echo ::: a b ::: 1 2", "unexpected argument", "parallel echo ::: a b :::+ 1 2"),
    refused("parallel -j1 -X echo ::: a b", "unexpected argument", "parallel echo a b"),
    refused("parallel -N2 echo {2} ::: a b", "unexpected argument", "parallel echo {2} ::: a :::+ b"),
    refused("parallel --pipe wc -l < colours", "unexpected argument", "parallel --stdin wc -l < colours"),
    warned("parallel -n 2 echo ::: a b", "-n takes no number", "parallel echo ::: a :::+ b"),
    documented(
        "parallel --retries 2 --shell 'echo {} >> tries; false' ::: a",
        "`--retries 3`",
        "parallel --retries 1 --shell 'echo {} >> tries; false' ::: a",
    ),
]

HABITS = INPUT_SOURCES + INPUTS_AS_COMMANDS + PLACEHOLDERS + SHELL_SYNTAX + COLUMNS + OPTIONS


@dataclass(frozen=True)
class Result:
    has_succeeded: bool
    #: Sorted, because tasks end in any order.
    printed_lines: list[bytes]
    #: The content of each file, and `None` for each folder.
    files: dict[Path, bytes | None]


@dataclass(frozen=True)
class Runner:
    """Runs each line in a fresh copy of the files, always at the same path."""

    data_dir: Path
    folder: Path

    def run_parallel(self, line: str) -> Result:
        done = self._run_bash(line.replace(" --shell", ""), "parallel --will-cite")
        assert b"parallel: Error" not in done.stderr and b"Unknown option" not in done.stderr, done.stderr
        return self._read_result(done.returncode, done.stdout)

    def run_lote(self, line: str) -> tuple[Result | None, str]:
        """Returns the result, or `None` if there is no job, and what Lote said about the line."""
        job = f"habit-{uuid4().hex}"
        done = self._run_bash(line, f"{shlex.quote(str(binary()))} submit --wait --id {job}")
        if job.encode() not in done.stdout:
            return None, done.stderr.decode()

        notes = "\n".join(re.findall(r"(?m)^lote: .*", done.stderr.decode()))
        command = [binary(), "job", "cat", job, "--all", "--data-dir", self.data_dir]
        printed = subprocess.run(command, capture_output=True, timeout=100, check=False).stdout
        return self._read_result(done.returncode, printed), notes

    def _run_bash(self, line: str, program: str) -> subprocess.CompletedProcess[bytes]:
        shutil.rmtree(self.folder, ignore_errors=True)
        for name, text in FILES.items():
            (self.folder / name).parent.mkdir(parents=True, exist_ok=True)
            (self.folder / name).write_bytes(text.encode())

        return subprocess.run(
            ["bash", "-c", re.sub(r"(?<!-)parallel", program, line)],
            cwd=self.folder,
            env={**os.environ, "LOTE_DATA_DIR": str(self.data_dir), "PARALLEL_SHELL": "bash"},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            timeout=100,
            check=False,
        )

    def _read_result(self, exit_code: int, printed: bytes) -> Result:
        files = {path: path.read_bytes() if path.is_file() else None for path in self.folder.rglob("*")}
        return Result(exit_code == 0, sorted(printed.split(b"\n")), files)


def judge(expected: Result, result: Result | None, notes: str) -> Verdict:
    if result is None:
        return Verdict.REFUSED
    if result == expected:
        return Verdict.SAME
    return Verdict.WARNED if notes else Verdict.SILENTLY_DIFFERENT


@pytest.fixture(scope="module")
def queue() -> Iterator[Cluster]:
    cluster = Cluster("habits", workers=1, variables={"LOTE_TASK_USERS": "worker"})
    try:
        cluster.start()
        yield cluster
    finally:
        cluster.remove()


@pytest.mark.parametrize("habit", HABITS, ids=lambda habit: habit.line)
def test_a_habit_gives_the_same_result_or_is_explained(queue: Cluster, tmp_path: Path, habit: Habit) -> None:
    runner = Runner(queue.data_dir, tmp_path / "project")
    expected = runner.run_parallel(habit.line)
    result, notes = runner.run_lote(habit.translation or habit.line)

    assert judge(expected, result, notes) == habit.verdict, (expected, result, notes)
    if habit.verdict == Verdict.SAME:
        assert "warning" not in notes
    elif habit.verdict == Verdict.SILENTLY_DIFFERENT:
        assert habit.explanation in (PROJECT / "docs/guides/sweeps.md").read_text()
    else:
        assert habit.explanation in notes

    if habit.remedy:
        result, notes = runner.run_lote(habit.remedy)
        assert result == expected, notes
        assert "warning" not in notes
