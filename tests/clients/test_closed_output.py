"""A command whose reader has gone, as `head` does, finishes its work and returns its true exit code."""

from __future__ import annotations

import os
import pty
import re
import shlex
import signal
import subprocess
import zipfile
from contextlib import contextmanager

import pytest
from harness.unix_users import path_with_user
from harness.workstation import new_desk
from lote_cluster import Cluster, binary, wait_for

pytestmark = pytest.mark.once

MANY = " ".join(f"j{number}" for number in range(20))

#: Each row is a command, its exit code, a line of shell that shows its effect, and a pattern for that line's output.
#: A pattern after `!` must not match. The rows of a subject build on each other.
TABLE = {
    "jobs": [
        ("submit --id bad --wait sh -c 'exit 3'", 1, "lote queue", "bad +failed"),
        ("wait bad", 1, "lote queue", "bad +failed"),
        ("retry bad --wait", 1, "lote show bad-retry-1", "state +failed"),
        ("run -n --id good touch made", 0, "ls", "made"),
        ("job wait good bad", 1, "lote queue", "good +done"),
        ("wait --all", 0, "lote queue", "!running +main"),
        ("submit --id files --folder . --wait touch out", 0, "ls", "!out"),
        ("job collect files out", 0, "ls", "out"),
        ("azure sh -c 'touch ran; exit 5'", 5, "ls", "ran"),
        ("job pull good", 1, "lote queue", "good +done"),
        ("job set good --keep true", 0, "lote queue --output json", '"keep": true'),
        ("job clean --state failed --yes", 0, "lote queue", "!bad "),
        ("job retention 9d", 0, "lote job retention", "9 d"),
        ("submit --id signalled GATE", 0, "lote queue", "signalled +running"),
        ("job signal signalled KILL", 0, "lote queue", "signalled +failed"),
    ],
    "many jobs": [
        (f"job hold {MANY}", 0, "lote queue | grep -c '^j.* held'", "20"),
        (f"job release {MANY}", 0, "lote queue | grep -c '^j.* waiting'", "20"),
        (f"cancel {MANY} absent", 1, "lote queue | grep -c '^j.* cancelled'", "20"),
        (f"job delete {MANY}", 0, "lote queue", r"!j\d"),
    ],
    "slurm": [
        ("slurm sbatch -J batch --wait --wrap 'exit 3'", 3, "lote slurm sacct -XP -o JobName,State", "batch.FAILED"),
        ("slurm salloc -J alloc sh -c 'exit 4'", 4, "lote slurm sacct -XP -o JobName,State", "alloc.FAILED"),
        ("slurm srun touch step", 0, "ls", "step"),
        ("slurm srun -J left sh -c 'echo first; GATE'", 141, "lote slurm squeue", "left"),
        ("slurm sbatch -J old --hold --wrap true", 0, "lote slurm squeue", "old"),
        ("slurm scontrol update JobId=$(lote slurm squeue -hn old -o %i) Name=new", 0, "lote slurm squeue", "new"),
        ("slurm scancel -v -n new", 0, "lote slurm squeue", "!new"),
        ("slurm install links", 0, "ls links", "squeue"),
    ],
    "schedules": [
        ("schedule create s --every 1d --start-after 9d true", 0, "lote schedule list", "s +active"),
        ("schedule change s --every 2d", 0, "lote schedule list --output json", "P2D"),
        ("schedule disable s", 0, "lote schedule list", "disabled"),
        ("schedule enable s", 0, "lote schedule list", "active"),
        ("schedule end s", 0, "lote schedule list", "completed"),
        ("schedule delete s", 0, "lote schedule list", "no schedules"),
    ],
    "pools": [
        ("pool create p --nodes 1 --wait", 0, "lote node list p", "idle"),
        ("pool set p --max-time 7h", 0, "lote slurm sinfo", "7:00:00"),
        ("node disable p node-1", 0, "lote node list p", "offline"),
        ("node enable p node-1", 0, "lote node list p", "idle"),
        ("node reboot p node-1", 0, "lote node list p", "idle"),
        ("node allow-reimage yes", 0, "lote events --audit", "reimag"),
        ("node reimage p node-1", 0, "lote node list p", "idle"),
        ("node deallocate p node-1", 0, "lote node list p", "deallocated"),
        ("node start p node-1", 0, "lote node list p", "idle"),
        ("pool resize p --nodes 0 --wait", 0, "lote node list p", "no nodes"),
        ("pool delete p", 0, "lote pool list", "!\np "),
        ("pool create broken --nodes 1 --start false --wait", 1, "lote node list broken", "starttaskfailed"),
    ],
    "files": [
        ("storage cp app.zip lote:box/a", 0, "lote storage ls box", "\na "),
        ("storage cp lote:box/a lote:box/b", 0, "lote storage ls box", "\nb "),
        ("storage cp lote:box/typo lote:other/b", 1, "lote storage ls", "!other"),
        ("storage cp lote:box/b ./back", 0, "ls", "back"),
        ("storage rm box/a", 0, "lote storage ls box", "!\na "),
        ("storage copies 1", 0, "lote storage status", "target: 1"),
        ("app package add tool 7.1 app.zip", 0, "lote app list", r"7\.1"),
        ("app set tool --display-name Saw", 0, "lote app list --output json", "Saw"),
        ("app package delete tool 7.1", 0, "lote app list", r"!7\.1"),
        ("app delete tool", 0, "lote app list", "!tool"),
        ("backup saved", 0, "ls saved", "json"),
        ("restore saved --data-dir restored", 0, "ls restored", "json"),
        ("recover --force-single --data-dir restored", 0, "ls restored", "coordinator"),
        ("init --data-dir founded", 0, "ls founded", "cluster.json"),
    ],
    "upkeep": [(f"storage {verb}", 0, "lote storage status", "0 lost") for verb in ("verify", "repair", "free")],
    "operating": [
        ("limit set seat 2", 0, "lote limit list", "seat"),
        ("limit remove seat", 0, "lote limit list", "!seat"),
        ("fairshare set --gpu-cores 77", 0, "lote fairshare set --half-life 7d", "77 cores"),
        ("account add guest --own --to guest", 0, "ls guest", "lote.env"),
        ("account allow guest anna", 0, "lote account list --output json", "anna"),
        ("account disallow guest anna", 0, "lote account list --output json", "!anna"),
        ("account remove guest", 0, "lote account list", "!guest"),
        ("account token issue robot", 0, "lote account token list", "robot"),
        ("account token revoke robot", 0, "lote account token list", "!robot"),
        ("account key add", 0, "lote account key list | wc -l", "3"),
        ("login < <(lote login --token --person anna)", 0, "ls ~/.config/lote", "login.json"),
        ("logout", 0, "ls ~/.config/lote", "!login.json"),
        ("person remove anna", 0, "lote login --token --person anna || echo refused", "refused"),
        ("person allow anna", 0, "lote login --token --person anna", "lote-login"),
        ("host drain worker-0 --wait", 0, "lote host list", "drained"),
        ("host resume worker-0", 0, "lote host list", "!drained"),
        ("upgrade hold", 0, "lote events --audit", "hold upgrade"),
        ("upgrade release", 0, "lote events --audit", "release upgrade"),
    ],
}


#: The same for the commands that need a machine of their own.
MACHINE_TABLE = [
    ("up --detach --allow-join --advertise 127.0.0.1", 0, "lote status", "desk"),
    ("token create --note spare", 0, "lote token list", "spare"),
    ("token revoke $(lote token list | awk '/spare/ {print $1}')", 0, "lote events --audit", "revoke"),
    ("host trust worker/desk", 0, "lote events --audit", ": trust"),
    ("host distrust worker/desk", 0, "lote events --audit", "distrust"),
    ("host lease 3m", 1, "lote host lease", "!3 min"),
    ("host remove worker/desk --force", 0, "lote host list", "!desk +worker, joined"),
    ("down", 0, "lote down", "not running"),
]


@contextmanager
def closed_pipe():
    reader, writer = os.pipe()
    os.close(reader)
    with os.fdopen(writer, "w") as pipe:
        yield pipe


@pytest.fixture(scope="module")
def own():
    cluster = Cluster("closed", workers=1, variables={"LOTE_TASK_USERS": "worker"})
    try:
        cluster.start()
        cluster.lote("pool", "create", "main", "--machines", "--here", "--wait")
        cluster.lote("pool", "set", "main", "--default")
        yield cluster
    finally:
        cluster.remove()


@pytest.fixture(autouse=True)
def surroundings(own, tmp_path, monkeypatch):
    monkeypatch.setenv("LOTE_DATA_DIR", str(own.data_dir))
    monkeypatch.setenv("PATH", f"{binary().parent}:{path_with_user(tmp_path, 'anna', 60_000)}")
    monkeypatch.chdir(tmp_path)


def shell(line: str, stdout=subprocess.PIPE, stderr=subprocess.PIPE) -> subprocess.CompletedProcess:
    streams = {"stdin": subprocess.DEVNULL, "stdout": stdout, "stderr": stderr}
    return subprocess.run(["bash", "-c", line], text=True, timeout=60, check=False, **streams)


def matches(text: str, pattern: str) -> bool:
    return (re.search(pattern.removeprefix("!"), text) is None) == pattern.startswith("!")


def shows(line: str, pattern: str) -> None:
    def is_shown() -> bool:
        done = shell(line)
        return done.returncode == 0 and matches(done.stdout, pattern)

    wait_for(f"`{line}` to show {pattern!r}", is_shown)


@pytest.mark.parametrize("subject", TABLE)
def test_a_command_does_its_work_without_a_reader(subject, gate):
    with zipfile.ZipFile("app.zip", "w") as package:
        package.writestr("tool", "true")
    if subject == "many jobs":
        shell(f"for id in {MANY}; do lote submit --id $id --pool absent true; done")

    for command, code, view, pattern in TABLE[subject]:
        with closed_pipe() as pipe:
            assert shell(f"lote {command.replace('GATE', gate.wait)}", pipe, pipe).returncode == code, command
        shows(view, pattern)


@pytest.mark.skipif(os.geteuid() != 0, reason="makes a machine out of namespaces")
def test_a_queue_is_operated_without_a_reader():
    with new_desk() as ann:
        for command, code, view, pattern in MACHINE_TABLE:
            ann(f"exec 3> >(true); wait $!; lote {command} >&3 2>&3", code)
            assert matches(ann(view), pattern), command


def test_lists_and_logs_end_quietly_but_a_full_disk_is_an_error(gate):
    shell(f"lote submit --id talks sh -c 'echo hello; {gate.wait}'")
    shows("lote logs talks", "hello")

    lists = ("queue", "job tasks talks --csv", "slurm squeue", "--help")
    for command in (*lists, "logs talks --follow", "logs talks --all", "events --follow"):
        with closed_pipe() as pipe:
            done = shell(f"lote {command}", pipe)
        assert (done.returncode, done.stderr) == (0, ""), command

        done = shell(f"lote {command} >/dev/full")
        assert (done.returncode, done.stderr.count("No space left")) == (1, 1), command


def test_run_leaves_a_running_task_and_finishes_an_ended_one(gate, tmp_path):
    with closed_pipe() as pipe:
        done = shell(f"lote run -n --id left sh -c 'echo first; {gate.wait}'", pipe)
    assert done.returncode == 141 and "`lote cancel left`" in done.stderr, done
    assert gate.waiting()
    gate.open()

    # The output is larger than a pipe, so the command is still writing when the reader leaves.
    (tmp_path / "task.sh").write_text("seq 100000; echo why >&2; touch result; exit 3")
    command = shlex.split("lote run -n --id ended --folder . --collect result sh task.sh")
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
        shows("lote queue", "ended +failed")
        process.stdout.close()
        assert "why" in process.stderr.read()
    assert process.returncode == 3 and (tmp_path / "result").exists()


@pytest.mark.parametrize("is_typed", [True, False], ids=["typed", "killed"])
@pytest.mark.parametrize("command", ["run -n", "submit --wait"])
def test_only_a_typed_ctrl_c_ends_a_command_by_its_signal(command, is_typed, gate):
    ours, theirs = pty.openpty()
    line = f"setsid --ctty env --default-signal=INT lote {command} {gate.wait}"
    process = subprocess.Popen(line.split(), stdin=theirs, stderr=subprocess.DEVNULL)
    try:
        wait_for("the task", gate.waiting)
        shows(f"grep SigCgt /proc/{process.pid}/status", "[2367abef]$")
        if is_typed:
            os.write(ours, b"\x03")
        else:
            process.send_signal(signal.SIGINT)
        assert process.wait(30) == (-signal.SIGINT if is_typed else 130)
    finally:
        process.kill()
        os.close(ours)
        os.close(theirs)

    shows("lote show @last", "state +cancelled" if command == "run -n" else "state +running")
