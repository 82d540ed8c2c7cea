"""`lote run` and lists of inputs behave as users of a shell, ssh, srun or GNU parallel expect."""

from __future__ import annotations

import os
import signal
import subprocess

import pytest
from lote_cluster import Cluster, binary, processes_naming, wait_for
from typed import typed

pytestmark = pytest.mark.once


def start_in_a_project(cluster: Cluster) -> Cluster:
    cluster.data_dir = cluster.home / "project" / ".lote"
    (cluster.home / "project" / "deep").mkdir(parents=True)
    cluster.start()
    return cluster


@pytest.fixture(scope="module")
def used():
    """After its first command, which says more than later ones because it makes the pool."""
    cluster = Cluster("run", workers=1)
    try:
        start_in_a_project(cluster)
        code, _, complaint = typed(cluster.data_dir, cluster.home / "project")("run", "--", "true")
        assert code == 0, complaint
        yield cluster
    finally:
        cluster.remove()


@pytest.fixture
def shell(used, tmp_path):
    """A line of bash, in a folder of one's own; what it printed, both streams in one."""

    def call(line: str, folder=tmp_path, **environment: str) -> str:
        path = f"{binary().parent}:{os.environ['PATH']}"
        settings = {"PATH": path, "LOTE_DATA_DIR": str(used.data_dir)} | environment
        command = ["bash", "-c", line]
        options = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        return subprocess.run(
            command, cwd=folder, env={**os.environ, **settings}, text=True, timeout=100, check=False, **options
        ).stdout

    return call


def test_the_first_command_works(own_cluster, shell):
    """Without a pool, from a subfolder, with a script and its data."""
    fresh = start_in_a_project(own_cluster("first", workers=1))
    deep = fresh.home / "project" / "deep"
    (deep / "train.py").write_text("import sys; print(len(open(sys.argv[1]).read()))\n")
    (deep / "data.csv").write_text("1,2\n")
    command = [str(binary()), "run", "--", "python3", "train.py", "data.csv"]
    options = {"stdin": subprocess.DEVNULL, "capture_output": True, "text": True}
    done = subprocess.run(command, cwd=deep, check=False, **options)
    assert (done.returncode, done.stdout) == (0, "4\n"), done.stderr
    assert "created the pool `machine`" in done.stderr
    assert shell("lote run -- pwd", deep, LOTE_DATA_DIR=str(fresh.data_dir)) == f"{deep}\n", "and says nothing more"


def test_standard_input_is_the_commands_unless_a_loop_reads_it(used, shell, tmp_path):
    (tmp_path / "list").write_text("a\nb\nc\n")
    assert shell("seq 300 | lote run -- wc -l") == "300\n"
    assert shell("timeout 60 lote run -- cat <list") == "a\nb\nc\n"
    assert shell("lote run -- cat < <(echo one)") == "one\n"
    body = "lote run -- sh -c 'cat; echo got $0' $f"
    assert shell(f"while read f; do {body}; done <list") == "got a\ngot b\ngot c\n"
    assert shell(f"cat list | while read f; do {body}; done") == "got a\ngot b\ngot c\n"
    assert shell("echo lost | lote run -n -- cat") == ""
    lote = typed(used.data_dir, tmp_path)
    assert lote("run", "--", "wc", "-c", input="abc")[:2] == (0, "3\n"), "of a program"
    with subprocess.Popen([binary(), "run", "--", "true"], stdin=subprocess.PIPE, cwd=used.home / "project") as idle:
        assert idle.wait(30) == 0, "a program may leave it open"


def test_what_ends_lote_run_ends_the_command(used, gate):
    command = [binary(), "run", "--id", "ends", "--data-dir", used.data_dir, "--"]
    # The command takes its time to end, so that `lote run` has to wait for it.
    script = f"trap 'sleep 0.7; echo ended; exit 3' TERM; echo started; {gate.wait} & wait"
    process = subprocess.Popen(
        [*command, "bash", "-c", script],
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        text=True,
        # Tests that run in the background may have been started to ignore it.
        preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_DFL),  # noqa: PLW1509
    )
    assert process.stdout.readline() == "started\n"
    wait_for("the command's child", gate.waiting)
    process.send_signal(signal.SIGINT)
    assert (process.stdout.read(), process.wait(30)) == ("ended\n", 128 + signal.SIGINT)
    wait_for("the end of all that it began", lambda: not processes_naming(str(gate.path)))


def test_files_and_folders_as_the_shell_hands_them_over(shell, tmp_path):
    for name in ("a.csv", "b.csv", "c.csv"):
        (tmp_path / name).write_text(name)
    assert shell("lote run --file *.csv -- ls") == "a.csv\nb.csv\nc.csv\n"


def test_lists_are_those_of_parallel(shell, tmp_path):
    """And each task has its name wherever it is told."""
    for name in ("anna.txt", "broken.txt", "carl.txt"):
        (tmp_path / name).write_text(name)
    assert "3 succeeded" in shell("lote job submit --wait -- cp {} {.}.bak ::: *.txt")
    assert (tmp_path / "carl.bak").read_text() == "carl.txt"
    said = shell("ls *.txt | lote job submit --id e --each - --wait -- sh -c '[ $0 != broken.txt ]' {}")
    assert "2 (broken.txt)" in said
    assert "broken.txt" in shell("lote job tasks e") and "name: broken.txt" in shell("lote inspect task e 2")
    assert "lits.txt" in shell("lote job submit --id typo --each lits.txt -- echo {}")
    assert "typo" not in shell("lote job list")
