"""`lote shell` and `lote forward`, in a real terminal."""

from __future__ import annotations

import os
import re
import shlex
import signal
import socket
import subprocess
import threading
import time
import urllib.request

import pytest
from harness.promises import RIGHTS_ARE_KEPT, promise
from harness.terminals import PATIENCE_S, Terminal
from harness.unix_users import new_user_id
from lote_cluster import Cluster, binary, wait_for
from machine import machine  # noqa: F401
from manual import lines_of
from typed import typed

pytestmark = pytest.mark.once


@pytest.fixture(scope="module")
def home(tmp_path_factory):
    cluster = Cluster("shell", workers=1)
    try:
        cluster.start()
        # Makes the pool of this machine.
        assert typed(cluster.data_dir, tmp_path_factory.mktemp("first"))("run", "--", "true")[0] == 0
        yield cluster
    finally:
        cluster.remove()


def test_a_shell_behaves_as_one_here(home, tmp_path, gate):
    with Terminal(home, "shell", "--id", "first", folder=tmp_path, size=(31, 97)) as terminal:
        terminal.is_ready()
        terminal.type("stty size; pwd; echo $TERM; tty\r")
        terminal.sees(rf"31 97\r\n{tmp_path}\r\nxterm\r\n/dev/pts/\d+\r\n")
        terminal.resize(40, 111)
        terminal.process.send_signal(signal.SIGWINCH)
        terminal.sees("ready: ")
        terminal.type("until [ \"$(stty size)\" = '40 111' ]; do sleep 0.1; done; echo resized $?\r")
        terminal.sees("resized 0")
        terminal.type(f"{gate.wait}\r")
        wait_for("the command", gate.waiting)
        terminal.type("\x03")
        terminal.sees(r"\^C")
        # With the signal, a terminal drops what it has not shown yet, which may be the prompt.
        terminal.type("\r")
        terminal.sees("ready: ")
        terminal.type("exit 7\r")
        assert terminal.ends() == 7
    with Terminal(home, "shell", "--time-limit", "1s") as terminal:
        assert terminal.ends() == 129, "a shell hangs up, and ignores other requests to end"
        assert "The maximum execution time" in terminal.shown


def test_programs_fill_the_screen(home, tmp_path):
    (tmp_path / "lines").write_text("".join(f"line {number}\n" for number in range(1, 200)))
    with Terminal(home, "shell", "--", "less", str(tmp_path / "lines"), size=(10, 60)) as terminal:
        terminal.sees("line 9")
        assert "line 11" not in terminal.shown
        terminal.type("G")
        terminal.sees("line 199")
        terminal.type("q")
        assert terminal.ends() == 0


def test_all_that_is_written_is_shown(home):
    with Terminal(home, "shell", "--", "seq", "200000") as terminal:
        terminal.sees("\n1000\r\n")
        time.sleep(0.5)
        assert terminal.ends() == 0
        numbers = terminal.shown.split()
        assert numbers == [str(number) for number in range(1001, 200_001)], "a slow reader loses nothing"


class Line:
    """A way to the Batch port that can be cut."""

    def __init__(self, port: int):
        self.to, self.open = port, []
        self.door = socket.create_server(("127.0.0.1", 0))
        self.port = self.door.getsockname()[1]
        threading.Thread(target=self.serve, daemon=True).start()

    def serve(self):
        while True:
            try:
                client, _ = self.door.accept()
            except OSError:
                return
            server = socket.create_connection(("127.0.0.1", self.to))
            self.open += [client, server]
            for pair in [(client, server), (server, client)]:
                threading.Thread(target=self.carry, args=pair, daemon=True).start()

    @staticmethod
    def carry(source: socket.socket, sink: socket.socket):
        try:
            while piece := source.recv(65_536):
                sink.sendall(piece)
            sink.shutdown(socket.SHUT_WR)
        except OSError:
            pass

    def cut(self):
        while self.open:
            end = self.open.pop()
            try:
                end.shutdown(socket.SHUT_RDWR)
            except OSError:
                pass


def test_a_lost_connection_does_not_end_the_shell(home, tmp_path, gate):
    settings = (home.data_dir / "lote.env").read_text()
    port = int(re.search(r"AZURE_BATCH_ENDPOINT=.*:(\d+)", settings)[1])
    line = Line(port)
    (tmp_path / "lote.env").write_text(settings.replace(f":{port}", f":{line.port}"))
    with Terminal(home, "shell", "--id", "lost", data_dir=tmp_path) as terminal:
        terminal.is_ready()
        terminal.type("place=kept\r")
        terminal.sees("ready: ")
        # The last numbers have to come after the cut, however late that is.
        hold = f"if [ $i = 20 ]; then {gate.wait}; fi"
        terminal.type(f'i=0; while [ $i -lt 40 ]; do i=$((i+1)); echo "<$i>"; sleep 0.05; {hold}; done\r')
        terminal.sees("<5>")
        line.cut()
        gate.open()
        terminal.sees("connection was lost")
        terminal.sees("connected again")
        terminal.sees("<40>")
        terminal.type("~.")
        job = terminal.sees(r"lote shell --attach (@\d+)`")[1]
        assert terminal.ends() == 0
    with Terminal(home, "shell", "--attach", job) as terminal:
        terminal.type("echo [$place]\r")
        terminal.sees(r"\[kept\]")
        terminal.process.kill()
    with Terminal(home, "shell", "--attach", "lost") as terminal:
        terminal.type("exit 5\r")
        assert terminal.ends() == 5
    line.door.close()


def test_a_terminal_is_needed_and_other_jobs_have_none(home, tmp_path, gate):
    # As the manual has it; this machine has no GPU.
    line, *_ = lines_of("docs/guides/resources.md", "lote shell --cores 4")
    with Terminal(home, *shlex.split(line, comments=True)[1:], "--id", "waits") as terminal:
        terminal.sees("the job is waiting: needs ")
        terminal.type("\x03")
        assert terminal.ends() == 130
    lote = typed(home.data_dir, tmp_path)
    wait_for("the end of the job", lambda: re.search(r"waits +cancelled", lote("job", "list")[1]))
    code, _, said = lote("shell", "--", "true")
    assert code == 1 and "use `lote run` to run a command without a terminal" in said
    assert lote("job", "submit", "--id", "plain", "--", *gate.words)[0] == 0
    with Terminal(home, "shell", "--attach", "plain") as terminal:
        assert terminal.ends() == 1
        assert "`lote logs` shows what it writes" in terminal.shown
    lote("job", "cancel", "plain")


def test_a_port_of_the_machine_answers_here(home, tmp_path):
    (tmp_path / "page").write_text("from the task")
    lote = typed(home.data_dir, tmp_path)
    # The server chooses its port, because one that is free now may be taken when the task starts.
    serve = ["python3", "-u", "-m", "http.server", "0", "--bind", "127.0.0.1", "--directory", str(tmp_path)]
    assert lote("job", "submit", "--id", "web", "--", *serve)[0] == 0
    port = wait_for("its port", lambda: re.search(r" port (\d+) ", lote("job", "cat", "web")[1]), PATIENCE_S)[1]
    options = {"cwd": tmp_path, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    command = [binary(), "forward", "--data-dir", home.data_dir, "web"]
    with subprocess.Popen([*command, f"0:{port}"], text=True, **options) as forward:
        address = re.match(r"http://127\.0\.0\.1:\d+", forward.stdout.readline())[0]

        def page() -> str | None:
            try:
                with urllib.request.urlopen(f"{address}/page", timeout=PATIENCE_S) as answer:
                    return answer.read().decode()
            except OSError:
                return None

        wait_for("the server in the task", page)
        assert page() == "from the task"
        if os.geteuid() == 0:
            curl = ["curl", "-s", "--noproxy", "*", f"{address}/page"]
            with promise(RIGHTS_ARE_KEPT):
                assert subprocess.run(curl, user=new_user_id(), capture_output=True, check=False).stdout == b""
            assert any("refused a connection" in line for line in forward.stderr)
        forward.terminate()
    request = b"GET /page HTTP/1.0\r\n\r\n"
    through = subprocess.run(
        [*command, port, "--stdio"], input=request, capture_output=True, timeout=PATIENCE_S, check=False
    )
    assert through.returncode == 0 and through.stdout.endswith(b"\r\n\r\nfrom the task"), through
    lote("job", "cancel", "web")
    lote("job", "wait", "web")
    code, _, said = lote("forward", "web", port, "--stdio")
    assert code == 1 and "The task has ended" in said


def test_a_shell_outlives_its_worker(members, tmp_path):
    """Through a coordinator that has no connection to the worker."""
    members.found()
    members.coordinator("c2", "--join", members.token("--role", "coordinator"))
    members.worker("w1", "--join", members.token())
    members.ok("pool", "create", "main", "--nodes", "1", "--wait", "--data-dir", str(members.data("c1")))
    with Terminal(None, "shell", "--id", "kept", data_dir=members.data("c2"), folder=tmp_path) as terminal:
        terminal.is_ready()
        terminal.type("place=kept\r")
        terminal.sees("ready: ")
        members.kill("w1")
        terminal.sees("connection was lost")
        members.worker("w1")
        terminal.sees("connected again")
        terminal.type("echo [$place]\r")
        terminal.sees(r"\[kept\]")
        terminal.type("exit 4\r")
        assert terminal.ends() == 4


def test_slurms_ways_to_a_terminal(home, tmp_path):
    with Terminal(home, "slurm", "srun", "-c2", "--pty", "bash", folder=tmp_path) as terminal:
        terminal.is_ready()
        terminal.type("echo $SLURM_CPUS_PER_TASK/$SLURM_PROCID; pwd\r")
        terminal.sees(rf"2/0\r\n{tmp_path}\r\n")
        terminal.type("exit 6\r")
        assert terminal.ends() == 6
    with Terminal(home, "slurm", "salloc", "-n2", "bash", folder=tmp_path) as terminal:
        number = terminal.sees(r"salloc: Granted job allocation (\d+)\r\n")[1]
        terminal.is_ready()
        terminal.type("\"$LOTE_PROGRAM\" slurm srun -l sh -c 'echo $SLURM_JOB_ID'\r")
        terminal.sees(rf"[01]: {number}\r\n[01]: {number}\r\n")
        # Until then, what is typed is for the step.
        terminal.sees("ready: ")
        terminal.type("exit\r")
        terminal.sees(f"salloc: Relinquishing job allocation {number}")
        assert terminal.ends() == 0


@pytest.mark.skipif(os.getuid() != 0, reason="other users are root's to become")
def test_a_shell_is_its_users_alone(machine, own_cluster, monkeypatch):  # noqa: F811
    monkeypatch.setenv("LOTE_TASK_USERS", "people")
    cluster = own_cluster("people", workers=1)
    cluster.home.chmod(0o755)
    cluster.start()
    cluster.lote("pool", "create", "main", "--nodes", "1", "--wait")

    def of(name: str) -> list[str]:
        id = machine.users[name]
        become = ["setpriv", f"--reuid={id}", f"--regid={id}", "--clear-groups", "env", f"HOME={machine.folder / name}"]
        return [*machine.enter, *become, "sh", "-c", 'cd && exec "$0" "$@"', str(machine.program)]

    with Terminal(None, "shell", "--here", "--id", "anns", program=of("ann")) as terminal:
        terminal.is_ready()
        terminal.type("grep NoNewPrivs /proc/self/status\r")
        terminal.sees(r"NoNewPrivs:\s+1")
        terminal.sees("ready: ")
        terminal.type("id -un; pwd; echo > /dev/tty && echo has a terminal\r")
        terminal.sees(rf"ann\r\n{machine.folder}/ann\r\n\r\nhas a terminal")
        for words in [("shell", "--attach", "anns"), ("forward", "anns", "22", "--stdio")]:
            with Terminal(None, *words, program=of("bob")) as other:
                code = other.ends()
                with promise(RIGHTS_ARE_KEPT):
                    assert code == 1
                    assert "belongs to `ann`" in other.shown
        terminal.type("exit\r")
        assert terminal.ends() == 0
    # With her login he gets in, until she revokes it.
    assert machine.run("bob", "login", input=machine.run("ann", "login", "--token").stdout).returncode == 0
    with Terminal(None, "shell", "--id", "lent", program=of("bob")) as other:
        other.is_ready()
        assert machine.run("ann", "logout", "--everywhere").returncode == 0
        other.sees("does not accept the login of ann")
        assert other.ends() == 1
