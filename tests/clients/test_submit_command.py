"""The options and everyday use of `lote job submit` and `lote run`, for users of sbatch, hq or GNU parallel."""

from __future__ import annotations

import json
import os
import re
import stat
import subprocess
import threading
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import ClassVar

import pytest
from harness.promises import RIGHTS_ARE_KEPT, promise
from harness.relays import trusted_server
from lote_cluster import Cluster, binary, wait_for
from typed import typed

pytestmark = pytest.mark.once


@pytest.fixture(scope="module")
def own():
    """On a machine whose workers run as who types."""
    cluster = Cluster("submit", workers=1)
    try:
        cluster.start()
        cluster.lote("pool", "create", "mine", "--nodes", "1", "--slots", "4", "--wait")
        yield cluster
    finally:
        cluster.remove()


@pytest.fixture
def lote(own, tmp_path):
    return typed(own.data_dir, tmp_path)


def script(path: Path, text: str) -> None:
    path.write_text(text)
    path.chmod(path.stat().st_mode | stat.S_IXUSR)


def test_the_first_job_of_ones_own(lote, tmp_path):
    """A script, a data file, a result: where one stands, and sent along."""
    script(tmp_path / "hello.sh", "#!/bin/sh\necho hello $1\nwc -l < data.txt | tee result.txt\n")
    (tmp_path / "data.txt").write_text("one\ntwo\n")
    assert lote("run", "--here", "--", "./hello.sh", "you")[:2] == (0, "hello you\n2\n")
    assert (tmp_path / "result.txt").read_text().strip() == "2"
    (tmp_path / "result.txt").unlink()
    sent = ["run", "--file", "data.txt", "--collect", "*.txt", "--", "./hello.sh", "me"]
    code, said, complained = lote(*sent)
    assert (code, said) == (0, "hello me\n2\n"), complained
    assert (tmp_path / "result.txt").read_text().strip() == "2"


def test_exit_codes_and_streams_are_the_commands(lote):
    code, said, complained = lote("run", "--", "sh", "-c", "echo out; echo err >&2; exit 7")
    assert (code, said) == (7, "out\n") and "err\n" in complained
    code, said, complained = lote("run", "--", "./missing")
    assert (code, said) == (1, "") and "./missing" in complained


def test_variables_and_folders(lote, tmp_path):
    (tmp_path / "in it").mkdir()
    (tmp_path / "env").write_text("FROM_FILE='a b'\r\n")
    show = ["--", "sh", "-c", 'echo "$PWD|$ONE|$TWO|$FROM_FILE|$ALL|$AZURE_BATCH_ACCESS_KEY"']
    chosen = ["--cwd", "in it", "--env", "ONE=1", "--env", "TWO", "--env-file", "env"]
    assert lote("run", *chosen, *show, env={"TWO": "2"})[1] == f"{tmp_path}/in it|1|2|a b||\n"
    everything = {"ALL": "yes", "AZURE_BATCH_ACCESS_KEY": "secret"}
    assert lote("run", "--here", "--export-all", *show, env=everything)[1] == f"{tmp_path}||||yes|\n"
    # Functions as `module` is one, and a folder that belongs to the login.
    login = {"BASH_FUNC_greet%%": '() {  echo "hello $1"\n}', "TMPDIR": "/missing"}
    assert lote("run", "--export-all", input='greet "a b"; echo ${TMPDIR-none}', env=login)[1] == "hello a b\nnone\n"
    assert lote("run", "--here", input='greet "a b"; echo ${TMPDIR-none}', env=login)[1] == "hello a b\nnone\n"


def test_a_run_has_one_local_record_and_a_damaged_one_stops_its_retry(lote, tmp_path):
    script(tmp_path / "fit.sh", "#!/bin/sh\nexit 1\n")
    sweep = ["--id", "recorded", "--wait", "--file", "fit.sh", "--collect", "*.out", "./fit.sh", ":::", "a"]
    assert lote("submit", *sweep)[0] == 1
    (record,) = (Path.home() / ".local/state/lote/runs").iterdir()

    intact = record.read_bytes()
    record.write_bytes(intact[:-1])
    code, _, said = lote("retry", "recorded")
    assert code == 1 and f"could not load {record}" in said, said

    record.write_bytes(intact)
    script(tmp_path / "fit.sh", "#!/bin/sh\necho fixed >$1.out\n")
    assert lote("retry", "recorded")[0] == 0
    assert [path.read_text() for path in tmp_path.rglob("a.out")] == ["fixed\n"]


def test_a_script_by_standard_input(lote):
    assert (
        lote("run", input="echo from $0 | sed s,/.*/,,\nread x || echo nothing\n")[1] == "from lote-script\nnothing\n"
    )
    assert lote("run", input="list=(a b c); echo ${#list[@]}")[1] == "3\n", "bash, where there is one"
    assert lote("run", input="#!/usr/bin/env python3\nprint(6 * 7)\n")[1] == "42\n"
    assert lote("run", input="\ufeff#!/bin/sh\r\necho saved elsewhere\r\n")[1] == "saved elsewhere\n"
    assert lote("run", "--stdin", "--", "sort", "-r", input="a\nb\n")[1] == "b\na\n"
    assert lote("job", "submit", "--id", "fed", "--wait", "--", "cat", input="sent")[0] == 0
    assert lote("logs", "fed")[1] == "sent"
    assert "add --stdin" in lote("job", "submit", "cat", ":::", "a", input="lost")[2]
    assert "nothing to run" in lote("job", "submit", input="")[2]


@pytest.mark.parametrize(("command", "comment"), [(["./job.sh"], b"plain"), (["sh", "job.sh"], b"Latin-1: \xe4")])
def test_a_queued_batch_script_runs_as_it_was_submitted(lote, tmp_path, command, comment):
    def submit(rate: int) -> str:
        text = b"#!/bin/sh\n#SBATCH --time=5\n# %s\necho %d $0 $1\n" % (comment, rate)
        (tmp_path / "job.sh").write_bytes(text)
        (tmp_path / "job.sh").chmod(0o755)
        return json.loads(lote("submit", "--here", "--hold", "--output", "json", *command, "a")[1])["job"]

    def output(job: str) -> list[str]:
        assert lote("wait", job)[0] == 0
        return lote("logs", job)[1].split()

    first, last = submit(1), submit(2)
    for job in (first, last):
        assert lote("job", "release", job)[0] == 0

    assert output(first)[::2] == ["1", "a"]
    assert output(last) == ["2", command[-1], "a"]
    assert lote("retry", first, "--tasks", "1")[0] == 0
    assert output(first) == ["2", command[-1], "a"]


def test_the_retry_of_a_running_job_takes_todays_batch_script(lote, tmp_path, gate):
    body = f"[ $SLURM_ARRAY_TASK_ID = 2 ] || exit 1\n{gate.wait}\n"
    script(tmp_path / "job.sh", f"#!/bin/sh\n#SBATCH --array=1-2\n{body}")
    assert lote("submit", "--here", "--id", "fixed", "./job.sh")[0] == 0
    wait_for("the failure", lambda: "failure" in lote("job", "tasks", "fixed", "--output", "json")[1])

    script(tmp_path / "new.sh", "#!/bin/sh\n")
    (tmp_path / "new.sh").replace(tmp_path / "job.sh")
    assert lote("retry", "fixed")[0] == 0
    gate.open()
    assert lote("wait", "fixed")[0] == 0


def test_a_script_for_slurm_runs_as_its_lines_say(lote, tmp_path):
    lines = "#SBATCH -J fit --array=1-3%2 --time=5\n#SBATCH --partition=long --mem=100M\n"
    text = f"#!/bin/bash\n{lines}cd $SLURM_SUBMIT_DIR && echo sample $SLURM_ARRAY_TASK_ID\n"
    script(tmp_path / "fit.sh", text)
    for given, options in [([], {"input": text}), (["--", "./fit.sh"], {}), (["--array", "7", "--", "./fit.sh"], {})]:
        code, said, complained = lote("job", "submit", "--wait", "--output", "json", *given, **options)
        job, wanted = json.loads(said), ["7"] if "--array" in given else ["1", "2", "3"]
        assert code == 0 and job["taskCounts"]["succeeded"] == len(wanted), complained
        assert job["job"].startswith("fit-") and "are ignored: --partition=long (use --pool)" in complained
        assert [lote("job", "cat", job["job"], number)[1] for number in wanted] == [f"sample {n}\n" for n in wanted]
    before = lote("job", "list")[1]
    code, _, complained = lote("job", "submit", input=text.replace("--mem=100M", "--nodes=2"))
    assert code == 1 and "`#SBATCH --nodes=2` on line 3 of the script is not supported" in complained
    code, _, complained = lote("job", "submit", "--id", "huge", input="#SBATCH --cpus-per-task=9000\ntrue\n")
    assert code == 0 and "needs 9000 cores; the largest machine" in complained
    assert lote("job", "delete", "huge")[0] == 0
    assert "`#PBS -l mem=1gb`" in lote("run", input="#PBS -l mem=1gb\ntrue\n")[2]
    assert lote("job", "list")[1].count("fit-") == before.count("fit-")


def test_start_tasks_are_lines_of_shell(own, lote):
    start = 'echo tools; mkdir "$AZ_BATCH_NODE_SHARED_DIR/tools"'
    assert lote("pool", "create", "tools", "--nodes", "1", "--start", start, "--wait")[0] == 0
    try:
        assert lote("run", "--pool", "tools", "--", "sh", "-c", "ls -d $AZ_BATCH_NODE_SHARED_DIR/tools")[0] == 0
    finally:
        assert lote("pool", "delete", "tools")[0] == 0
        # The other tests count on `mine` being the only pool.
        wait_for("the deletion of the pool", lambda: "tools" not in own.lote("pool", "list"))


def test_a_task_for_each_line_and_numbers_with_zeros(lote, tmp_path):
    (tmp_path / "names").write_text("\ufeffa b\r\n\r\nit's {}\r\n")
    code, said, _ = lote(
        "job", "submit", "--id", "lines", "--each", "names", "--wait", "--", "echo", "<{}>", "$LOTE_ENTRY"
    )
    assert code == 0 and "2 succeeded" in said
    assert [lote("job", "cat", "lines", task)[1] for task in "12"] == ["<a b> $LOTE_ENTRY\n", "<it's {}> $LOTE_ENTRY\n"]
    frames = ["--id", "frames", "--array", "0011,0008-0009", "--collect", "out/*.txt", "--wait"]
    render = "mkdir out; echo $LOTE_ARRAY_INDEX > out/$1.txt; echo no > other"
    assert lote("job", "submit", *frames, "--", "sh", "-c", render, "-", "{}")[0] == 0
    found = {str(path.relative_to(tmp_path)): path.read_text() for path in tmp_path.glob("*/**/*.txt")}
    assert found == {f"{frame}/out/{frame}.txt": f"{frame}\n" for frame in ("0008", "0009", "0011")}
    assert "out/0008.txt" in lote("job", "files", "frames", "0008")[1]


def test_failures_say_why(lote, gate):
    """Equal ones are one line."""
    render = "test $1 -eq 4 && kill -9 $$; test $1 -eq 5 && exit 0; echo frame $1: no brick.png >&2; exit 1"
    code, said, _ = lote(
        "job", "submit", "--id", "fails", "--array", "1-12", "--wait", "--", "sh", "-c", render, "-", "{}"
    )
    assert code == 1 and "1 succeeded, 11 failed" in said
    (missing,) = [line for line in said.splitlines() if "no brick.png" in line]
    assert missing.startswith("10 ") and re.search(r"frame \d+: no brick.png", missing)
    assert "137 (SIGKILL" in said
    # It comes a moment after the end.
    wait_for("the signal", lambda: "killed by signal 9" in lote("inspect", "task", "fails", "4")[1])
    assert "killed by" not in lote("inspect", "task", "fails", "3")[1]
    late = f"echo '20 %' >&2; {gate.wait}"
    said = lote("job", "submit", "--time-limit", "1s", "--wait", "--", "sh", "-c", late)[1]
    assert "TaskEnded  The maximum execution time" in said and "20 %" not in said, said
    assert "./nowhere" in lote("job", "submit", "--wait", "--", "./nowhere")[1]


def test_mended_files_run_again(lote, tmp_path):
    """Those that a job was sent with, and a script that came by standard input."""
    (tmp_path / "data.txt").write_text("one\n")
    bad, good = "#!/bin/sh\ncat data.txt no-texture\n", "#!/bin/sh\ncat data.txt\n"
    sent = ["--wait", "--file", "data.txt"]
    for job, command in (("fit", ["--", "./fit.sh"]), ("piped", [])):
        script(tmp_path / "fit.sh", bad)
        with open(tmp_path / "fit.sh") as standard_input:
            assert lote("job", "submit", "--id", job, *sent, *command, stdin=standard_input)[0] == 1
        script(tmp_path / "fit.sh", good)
        code, said, complained = lote("job", "retry", job, "--wait")
        assert code == 0 and "sends again" in complained and "data.txt" not in complained, said + complained
        assert lote("job", "cat", f"{job}-retry-1")[1] == "one\n"
    script(tmp_path / "fit.sh", bad)
    assert lote("job", "submit", "--id", "lost", *sent, "--", "./fit.sh")[0] == 1
    (tmp_path / "fit.sh").unlink()
    code, said, complained = lote("job", "retry", "lost", "--wait")
    assert code == 1 and "uses the copies that were originally sent: `fit.sh`" in complained, said + complained
    (tmp_path / "elsewhere").mkdir()
    elsewhere = {"XDG_STATE_HOME": str(tmp_path / "elsewhere")}
    assert "does not know where the files" in lote("job", "retry", "lost", env=elsewhere)[2]


@pytest.mark.parametrize("repair", ["retry", "resume", "stored"])
def test_skipped_jobs_get_the_repaired_copies_of_their_files(lote, tmp_path, repair):
    def submit(job: str, *options: str, line: str):
        return lote("submit", "-n", "--id", f"{repair}-{job}", *options, "--file", "rate", "--shell", line)

    def check(*options: str):
        stored = ["--store", "out", "--store-in", "lote:repaired"] if repair == "stored" else []
        return submit("check", "--resume", *stored, *options, line="grep good rate >out")

    (tmp_path / "rate").write_text("bad\n")
    check("--hold")
    submit("middle", "--after", f"{repair}-check", line="cat rate")
    submit("last", "--after", f"{repair}-middle", line="cat rate")
    lote("job", "release", f"{repair}-check")
    assert lote("wait", f"{repair}-last")[0] == 1

    (tmp_path / "rate").write_text("good\n")
    code, _, said = lote("retry", "retry-check") if repair == "retry" else check()
    assert code == 0 and lote("wait", f"{repair}-last")[0] == 0, said
    assert [lote("job", "cat", f"{repair}-{job}")[1] for job in ("middle", "last")] == ["good\n"] * 2


def test_a_retry_requeues_all_parts_of_a_skipped_job_but_no_stored_job_with_old_files(lote, tmp_path):
    (tmp_path / "rate").write_text("bad\n")
    submit = ["submit", "-n", "--file", "rate", "--resume", "--id"]
    lote(*submit, "source", "--hold", "--", "grep", "good", "rate")
    for numbers in ("1", "1-2"):
        lote(*submit, "parts", "--after", "source", "--array", numbers, "--", "cat", "rate")
    stored = ["--store", "out", "--store-in", "lote:skipped", "--", "cp", "rate", "out"]
    lote("submit", "-n", "--file", "rate", "--id", "stage", "--after", "source", *stored)
    lote("job", "release", "source")
    assert lote("wait", "parts")[0] == lote("wait", "stage")[0] == 1

    (tmp_path / "rate").write_text("good\n")
    said = lote("retry", "source")[2]
    assert "is still skipped. Its files have changed, so submit it again with --resume" in said, said
    assert lote("wait", "parts")[0] == 0
    assert [lote("logs", "parts", task)[1] for task in "12"] == ["good\n"] * 2
    assert lote(*submit, "stage", "--after", "source", "--wait", *stored)[0] == 0
    assert lote("wait", "stage")[0] == 0


def test_a_skipped_job_is_not_requeued_with_the_old_copy_of_a_local_input(lote, tmp_path):
    (tmp_path / "rate").write_text("old\n")
    stage = ["--id", "reader", "--input", "./rate", "--store", "out", "--store-in", "lote:read", "cp", "rate", "out"]
    lote("submit", "-n", "--id", "blocker", "--hold", "--", "false")
    lote("submit", "-n", "--after", "blocker", *stage)
    lote("job", "release", "blocker")
    assert lote("wait", "reader")[0] == 1

    (tmp_path / "rate").write_text("new\n")
    said = lote("retry", "blocker", "--wait", cwd="/")[2]
    assert "is still skipped. Its files have changed" in said and str(tmp_path / "rate") in said, said

    # Only the content counts.
    (tmp_path / "rate").write_text("old\n")
    assert "had been skipped, and is waiting again" in lote("retry", "blocker", cwd="/")[2]


def test_a_retry_is_refused_after_a_local_input_has_changed(lote, tmp_path):
    (tmp_path / "in").mkdir()
    (tmp_path / "in/rate").write_text("poor\n")
    make = ["make", "graded", "--each", "in/", "--store", "out", "--store-in", "./made", "grep good {} >out"]
    assert lote(*make)[0] == 1
    assert lote("retry", "graded")[0] == 0 and lote("wait", "graded")[0] == 1

    (tmp_path / "in/rate").write_text("good\n")
    code, _, said = lote("retry", "graded", cwd="/")
    assert code == 1 and "in/rate has been changed" in said and "`lote make`" in said, said
    assert lote(*make)[0] == 0 and (tmp_path / "made/out").read_text() == "good\n"


def test_a_retry_is_refused_after_a_folder_input_has_gained_or_lost_a_file(lote, tmp_path):
    project = tmp_path / "project"
    (project / "in").mkdir(parents=True)
    for name in ("a", "b", "__pycache__"):
        (project / "in" / name).touch()
    submit = ["submit", "-n", "--id", "listed", "--wait", "--input", "./in/"]
    assert lote(*submit, "--", "ls", "in/c", cwd=project)[0] == 1
    assert "has been changed" not in lote("retry", "listed", "--wait")[2]

    (project / "in/b").unlink()
    assert "in/b has been changed, added or removed" in lote("retry", "listed")[2]
    number = lote("slurm", "squeue", "-h", "-t", "all", "-n", "listed", "-o", "%i")[1].strip()
    assert "in/b has been changed" in lote("slurm", "scontrol", "requeue", number)[2]

    (project / "in/a").unlink()
    code, _, said = lote("retry", "listed")
    assert code == 1 and "has no files" in said, said

    moved = project.rename(tmp_path / "moved")
    for name in "abc":
        (moved / "in" / name).touch()
    said = lote("retry", "listed-retry-1", cwd=moved)[2]
    assert "in/c has been changed" in said and "`--id listed --resume`" in said, said
    assert lote(*submit, "--resume", "--", "ls", "in/c", cwd=moved)[0] == 0


def test_files_travel_once_and_go_with_their_last_job(own, lote, tmp_path):
    from blobs import Blobs

    service = Blobs(own.endpoints).service
    containers = lambda: {found.name for found in service.list_containers(name_starts_with="lote-files-")}
    before = containers()
    for name in ("scene/a b.txt", "scene/100%.txt", ".git/config"):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(name)
    look = ["--", "sh", "-c", "cat scene/*; ls -A"]
    for job in ("first", "second"):
        assert lote("run", "--id", job, "--folder", ".", *look)[1] == "scene/100%.txtscene/a b.txtscene\n"
    (new,) = containers() - before
    (tmp_path / "more").write_text("more")
    assert "more" in lote("run", "--id", "third", "--folder", ".", *look)[1]
    assert len(containers() - before) == 2
    for job, left in (("first", 2), ("second", 1), ("third", 0)):
        assert lote("job", "delete", job)[0] == 0
        assert len(containers() - before) == left, job
    assert new not in containers()


def test_keys_stay_here_and_ones_own_goes_along(own, lote, tmp_path):
    """With `--tls`, `lote.env` has a token that never ends."""
    (tmp_path / "team1").mkdir()
    (tmp_path / "team1" / "lote.env").write_text("AZURE_BATCH_ACCESS_KEY='key'")
    (tmp_path / "data.txt").write_text("data")
    trust = own.data_dir / "trust.pem"
    trust.touch()
    key = own.endpoints.batch_key
    secret = {"IDENTITY_HEADER": "token", "SSL_CERT_FILE": str(trust), "COPY": f"AccountKey={key}"}
    variables = {**secret, "AZURE_STORAGE_SAS_TOKEN": "of the cloud"}
    show = ["--", "sh", "-c", "find . -type f; env"]
    code, said, complained = lote("run", "--export-all", "--folder", ".", *show, env=variables)
    assert code == 0 and "./data.txt\n" in said and "AZURE_STORAGE_SAS_TOKEN=of the cloud\n" in said
    with promise(RIGHTS_ARE_KEPT):
        assert "lote.env" not in said and key not in said and "IDENTITY_HEADER" not in said and str(trust) not in said
    assert "team1 stays here" in complained and all(name in complained for name in secret)


def test_what_is_brought_replaces_nothing_that_was_changed_here(lote, tmp_path, gate):
    """Neither what was sent and came back, nor what somebody wrote meanwhile."""
    for name in ("sent.txt", "both.txt", "result.txt"):
        (tmp_path / name).write_text("first")
    task = f"{gate.wait}; mkdir out; echo 42 > out/a; echo task > both.txt; echo new > result.txt"

    def edit():
        # Otherwise `lote run` could upload the edited files.
        wait_for("the task", gate.waiting)
        for name in ("sent.txt", "both.txt"):
            (tmp_path / name).write_text("hours of work")
        gate.open()

    threading.Thread(target=edit).start()
    files = ["--file", "sent.txt", "--file", "both.txt", "--collect", "*", "--collect", "out", "--collect", "none"]
    code, _, complained = lote("run", "--id", "brings", *files, "--", "sh", "-c", task)
    assert code == 1 and "did not overwrite 1 local file" in complained and "no file matches `none`" in complained
    read = lambda: {path.name: path.read_text() for path in tmp_path.rglob("*") if path.is_file()}
    expected = {"sent.txt": "hours of work", "both.txt": "hours of work", "result.txt": "new\n", "a": "42\n"}
    assert read() == expected
    # What was brought is replaced by what is brought next, unless somebody has changed it.
    again = ["job", "collect", "brings", "*.txt"]
    assert "1 file downloaded" in lote(*again)[2]
    (tmp_path / "result.txt").write_text("corrected")
    assert "0 files downloaded" in lote(*again)[2]
    assert read() == expected | {"result.txt": "corrected"}


def test_jobs_are_steered(lote, gate):
    code, said, complained = lote("job", "submit", "--id", "long", "--array", "1-3", "--", *gate.words)
    assert code == 0, complained
    wait_for("the tasks", lambda: len(gate.waiting()) >= 3)
    assert lote("job", "last")[1] == "long\n"
    assert "cancelling 1 of the tasks of job long" in lote("job", "cancel", "long", "2")[1]
    wait_for("the end of one", lambda: "2 running" in lote("job", "list")[1] or len(gate.waiting()) == 2)
    assert lote("job", "set", "long", "--priority", "7", "--max-parallel", "1")[0] == 0
    assert "give --priority" in lote("job", "set", "long")[2]
    assert lote("job", "cancel", "long")[0] == 0
    code, said, _ = lote("job", "submit", "--time-limit", "1s", "--wait", "--", *gate.words)
    assert code == 1 and "TaskEnded" in said


def test_near_misses_are_understood_or_named(lote):
    assert lote("submit", "--wait", "--", "true")[0] == 0
    assert lote("run", "echo", "--wait", "-h")[1] == "--wait -h\n"
    assert "--shell 'wc -l *.txt | sort'" in lote("job", "submit", "--", "wc -l *.txt | sort")[2]
    assert json.loads(lote("job", "list", "--output", "json")[1])


def test_jobs_that_follow_others(lote, gate):
    def let_the_first_fail():
        # If the first job failed before this submission, the error message would differ.
        wait_for("the job that follows", lambda: lote("show", "follows")[0] == 0)
        gate.open()

    submit = ["job", "submit", "--id"]
    assert lote(*submit, "first", "--", "sh", "-c", f"{gate.wait}; exit 3")[0] == 0
    assert lote(*submit, "mends", "--after", "first:failed", "--", "echo", "mended")[0] == 0
    threading.Thread(target=let_the_first_fail).start()
    code, _, stderr = lote(*submit, "follows", "--wait", "--after", "first", "--", "echo", "never runs")
    assert code == 1 and "did not end as --after requires" in stderr, stderr
    assert lote("job", "wait", "mends")[0] == 0
    assert lote("run", "--after", "mends,first:any", "--", "echo", "last")[:2] == (0, "last\n")
    # One that has failed already is named, and nothing is left of the job that was to follow it.
    code, _, complained = lote(*submit, "lonely", "--after", "mends,first", "--", "true")
    assert code == 1 and complained.startswith("lote: the job `first` has failed (0 succeeded, 1 failed)"), complained
    code, _, complained = lote(*submit, "lonely", "--after", "nobody", "--", "true")
    assert code == 1 and "no job `nobody`" in complained
    assert "lonely" not in lote("job", "list")[1]


class Relay(BaseHTTPRequestHandler):
    """Stands before a coordinator and notes the requests that write."""

    protocol_version = "HTTP/1.1"
    target = ""
    writes: ClassVar[list[str]] = []

    def answer(self) -> None:
        body = self.rfile.read(int(self.headers["content-length"] or 0))
        path = self.path.partition("?")[0]
        if self.command != "GET":
            self.writes.append(f"{self.command} {path}")
        connection = HTTPConnection(self.target)
        connection.request(self.command, self.path, body, dict(self.headers))
        response = connection.getresponse()
        status, said = response.status, response.read()
        self.send_response(status)
        self.send_header("content-length", str(len(said)))
        self.end_headers()
        self.wfile.write(said)

    do_GET = do_POST = do_PATCH = do_DELETE = answer

    def log_message(self, *_):
        pass


def test_a_job_is_made_in_one_request_or_not_at_all(own, lote, tmp_path):
    settings = (own.data_dir / "lote.env").read_text()
    endpoint = re.search(r"(?<=AZURE_BATCH_ENDPOINT='http://)[^']+", settings)
    assert endpoint
    writes: list[str] = []
    relay = type("To", (Relay,), {"target": endpoint[0], "writes": writes})
    before = "before"
    assert lote("job", "submit", "--id", before, "--", "true")[0] == 0
    with trusted_server(relay, own.data_dir) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        folder = tmp_path / "relayed"
        folder.mkdir()
        here = settings.replace(endpoint[0], f"127.0.0.1:{server.server_port}")
        (folder / "lote.env").write_text(here)
        relayed = typed(folder, tmp_path)
        asks = ["--pool", "mine", "--after", f"{before}:any", "--cores", "1", "--notify", "true"]
        code, _, complained = relayed("job", "submit", "--id", "all", *asks, "--array", "1-1200", "--", "true")
        assert code == 0, complained
        made = len(writes)
        assert made == 1, writes
        # The last thing that is checked is wrong.
        for wrong in (["--needs", "nothing"], ["--after", "nobody"]):
            job = ["job", "submit", "--pool", "mine", "--id", "half", "--notify", "true", *wrong, "--", "true"]
            assert relayed(*job)[0] == 1
        assert len(writes) == made + 2, writes
        server.shutdown()
    wait_for("nothing to be left", lambda: "half" not in lote("job", "list")[1])
    assert lote("job", "cancel", "all")[0] == 0


def test_who_is_to_hear_of_the_end_does(lote, tmp_path, unique):
    """A line of shell, and a chat."""
    heard: list[dict] = []
    seen: list[str] = []
    # `ps` also shows the processes of other tests.
    hook = f"/{unique('hook')}"

    class Chat(BaseHTTPRequestHandler):
        def do_POST(self):
            running = subprocess.run(["ps", "-eo", "args"], capture_output=True, text=True, check=True).stdout
            seen.extend(line for line in running.splitlines() if hook in line)
            heard.append(json.loads(self.rfile.read(int(self.headers["content-length"]))))
            self.send_response(200)
            self.end_headers()

        def log_message(self, *_):
            pass

    with HTTPServer(("127.0.0.1", 0), Chat) as chat:
        threading.Thread(target=chat.serve_forever, daemon=True).start()
        url = f"http://127.0.0.1:{chat.server_port}{hook}"
        ends = ["sh", "-c", "exit $(($LOTE_ARRAY_INDEX % 2))"]
        assert lote("job", "submit", "--id", "told", "--notify", url, "--array", "1-5", "--", *ends)[0] == 0
        wait_for("the word", lambda: heard)
        chat.shutdown()
    assert heard == [{"text": "told: 2 succeeded, 3 failed"}]
    with promise(RIGHTS_ARE_KEPT):
        assert not seen, "whoever knows the URL can write to the chat, and arguments are for all to read"
    line = 'echo "$PWD $LOTE_AFTER" > heard'
    assert lote("job", "submit", "--here", "--id", "shell", "--notify", line, "--", "true")[0] == 0
    assert lote("job", "last")[1] == "shell\n", "who tells of a job is not the newest"
    assert lote("job", "wait", "shell-notify")[0] == 0
    assert (tmp_path / "heard").read_text() == f"{tmp_path} shell: 1 succeeded, 0 failed\n"


def test_shells_complete_names(own, lote):
    assert lote("job", "submit", "--id", "complete-me", "--array", "7-8", "--wait", "--", "true")[0] == 0
    show = (
        'source <(lote completion bash); COMP_WORDS=(lote "$@"); COMP_CWORD=$#; '
        '_lote_names lote "${!#}" "${COMP_WORDS[$# - 1]}"; echo "${COMPREPLY[*]}"'
    )
    path = f"{binary().parent}:{os.environ['PATH']}"

    def complete(*words: str) -> set[str]:
        done = subprocess.run(
            ["bash", "-c", show, "-", *words],
            env={**os.environ, "PATH": path, "LOTE_DATA_DIR": str(own.data_dir)},
            capture_output=True,
            text=True,
            check=True,
        )
        return set(done.stdout.split())

    assert complete("job", "cat", "compl") == {"complete-me"}
    assert complete("job", "cat", "complete-me", "") == {"7", "8"}
    assert complete("job", "submit", "--pool", "") == {"mine"}
    assert "job" in complete("jo") and "--wait" in complete("job", "submit", "--wa")
