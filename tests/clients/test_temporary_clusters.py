"""Temporary clusters: `lote up -- COMMAND` and `--ready-file`."""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
import tempfile
from pathlib import Path

import pytest
from harness.unix_users import new_user_id
from lote_cluster import Endpoints, binary, processes_naming, wait_for

pytestmark = pytest.mark.once


def start(tmp_path, *words, **options) -> subprocess.Popen:
    """Its temporary folder lies where the test sees it."""
    environment = {**os.environ, "TMPDIR": str(tmp_path), **options.pop("env", {})}
    command = [str(binary()), "up", *words]
    return subprocess.Popen(
        command, env=environment, cwd=tmp_path, text=True, stdout=subprocess.PIPE, stderr=subprocess.PIPE, **options
    )


def finish(process, tmp_path) -> tuple[int, str, str]:
    said, complained = process.communicate(timeout=60)
    assert not processes_naming(str(tmp_path)) and not list(tmp_path.iterdir()), "something was left"
    return process.returncode, said, complained


def test_a_command_gets_a_cluster_of_its_own(tmp_path):
    """All that is printed is the command's, and its exit code is the end. Nodes with sizes of a cloud come up on any machine."""
    script = """
        lote=$0
        "$lote" pool create mine --nodes 4 --size standard_d8_v3 --wait >&2
        "$lote" job submit --pool mine --id x --wait -- /bin/sh -c 'mkdir -p closed/in; chmod 0 closed; echo done' >&2
        "$lote" job cat x
        echo "$AZURE_BATCH_ENDPOINT" | cut -c 1-17
        exit 41
    """
    elsewhere = {"LOTE_DATA_DIR": "/a/cluster/that/is/there/already"}
    process = start(tmp_path, "--", "/bin/sh", "-ec", script, str(binary()), env=elsewhere)
    code, said, complained = finish(process, tmp_path)
    assert (code, said) == (41, "done\nhttp://127.0.0.1:\n"), complained


def test_what_a_command_can_end_with(tmp_path):
    assert finish(start(tmp_path, "--", "/bin/true"), tmp_path) == (0, "", "")
    assert finish(start(tmp_path, "--", "/bin/sh", "-c", "kill -KILL $$"), tmp_path) == (128 + 9, "", "")
    code, said, complained = finish(start(tmp_path, "--", "no-such-program"), tmp_path)
    assert (code, said) == (127, "") and "could not start `no-such-program`" in complained


def test_logs_are_kept_also_of_what_was_deleted(tmp_path):
    temporary, logs = tmp_path / "tmp", tmp_path / "logs"
    temporary.mkdir()
    script = """
        lote=$0
        each() { "$lote" job submit --id "$1" --wait -- sh -c 'echo "$0 $1"; echo no >&2; exit 3' "$1" ::: a b; }
        each stays; each goes
        "$lote" job delete goes
        each goes-with-its-pool; "$lote" pool delete machine
        echo "$AZURE_BATCH_ACCESS_KEY"
        exit 5
    """
    process = start(
        tmp_path, "--keep-logs", "logs", "--", "/bin/sh", "-c", script, str(binary()), env={"TMPDIR": str(temporary)}
    )
    said, complained = process.communicate(timeout=60)
    assert process.returncode == 5 and not list(temporary.iterdir()), complained
    for job in ("stays", "goes", "goes-with-its-pool"):
        # What is read after the end has no command that needs the cluster.
        assert f"{logs}/tasks/{job}" in said and "lote job cat" not in said
        for task, word in (("1", "a"), ("2", "b")):
            assert (logs / "tasks" / job / task / "stdout.txt").read_text() == f"{job} {word}\n"
            assert (logs / "tasks" / job / task / "stderr.txt").read_text() == "no\n"
    log = (logs / "lote.log").read_text()
    assert "INFO" in log and said.split()[-1] not in log, "it has the account's key"


def test_what_a_killed_cluster_has_left_goes_with_the_next(tmp_path, gate):
    running = f"{tmp_path}/runs"
    script = f'"$0" job submit -- sh -c "touch $1; exec {gate.wait}"; exec {gate.wait}'
    process = start(tmp_path, "--", "/bin/sh", "-ec", script, str(binary()), running, start_new_session=True)
    try:
        wait_for("the task", Path(running).exists)
    finally:
        os.killpg(process.pid, signal.SIGKILL)
    process.communicate()
    Path(running).unlink()
    (left,) = tmp_path.iterdir()
    assert processes_naming(str(left)), "the task has ended by itself"
    # A folder that only looks like one of ours.
    (tmp_path / "lote-other").mkdir()
    assert start(tmp_path, "--", "true").wait(60) == 0
    assert [path.name for path in tmp_path.iterdir()] == ["lote-other"] and not processes_naming(str(left))


def test_a_clean_up_that_fails_does_not_change_the_outcome():
    """Root could clean up all the same."""
    home = Path(tempfile.mkdtemp(prefix="clean-up-"))
    try:
        program = shutil.copy(binary(), home / "lote")
        user = new_user_id() if os.geteuid() == 0 else os.geteuid()
        (home / "tmp").mkdir()
        for path in (home, home / "tmp"):
            os.chown(path, user, -1)
        done = subprocess.run(
            [program, "up", "--", "sh", "-c", "chmod a-w .; exit 7"],
            cwd=home / "tmp", env={**os.environ, "TMPDIR": str(home / "tmp")}, capture_output=True, text=True, timeout=60, check=False,
            **({"user": user, "group": user, "extra_groups": []} if os.geteuid() == 0 else {}),
        )  # fmt: skip
        assert done.returncode == 7 and "lote: warning: " in done.stderr, done
        (left,) = (home / "tmp").iterdir()
        assert not list(left.iterdir()), "its key is still there"
    finally:
        (home / "tmp").chmod(0o700)
        shutil.rmtree(home)


@pytest.mark.parametrize("asked", [signal.SIGTERM, signal.SIGINT])
def test_who_asks_us_to_stop_asks_the_command(tmp_path, asked, gate):
    script = f"trap 'echo asked; exit 3' TERM INT; echo ready; {gate.poll}"
    # Not the group that a terminal speaks to, as in CI.
    process = start(tmp_path, "--", "/bin/sh", "-c", script, start_new_session=True)
    assert process.stdout.readline() == "ready\n"
    process.send_signal(asked)
    assert finish(process, tmp_path)[:2] == (3, "asked\n")


def test_a_ready_file_says_where_the_cluster_is(tmp_path):
    ready = tmp_path / "ready"
    ready.write_text("of an earlier one")
    options = ["--task-users=worker", "--batch-port=0", "--blob-port=0"]
    process = start(tmp_path, "--data-dir", "data", *options, "--ready-file", "ready")
    # The earlier one is removed at the start, which must not come between looking for it and reading it.
    wait_for("the cluster", (tmp_path / "data/lote.env").exists, interval=0.02)
    wait_for("the file", lambda: ready.exists() and "earlier" not in ready.read_text(), interval=0.02)
    assert Endpoints.read(ready) == Endpoints.read(tmp_path / "data/lote.env")
    assert ready.stat().st_mode & 0o077 == 0, "it has the account's key"
    status = subprocess.check_output([binary(), "status", "--data-dir", tmp_path / "data", "--output", "json"])
    hosts = json.loads(status)["hosts"]
    assert hosts and all(host["session"] for host in hosts), "its workers are connected by then"
    process.terminate()
    assert process.wait(30) == 0 and not ready.exists()
    process.communicate()
