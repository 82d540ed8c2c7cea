"""The manual's commands, run as they stand there: each block in its order, on the cluster that its page speaks of."""

from __future__ import annotations

import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from lote_cluster import Cluster, binary, free_ports, wait_for
from manual import PROJECT, lab_set_up, lines_of
from member_processes import Members, voters

pytestmark = pytest.mark.once

NEWEST_SDK = "py16"
SORTED_TEXTS = "fruit: apple pear\ncolours: blue red\n"

#: Builds nothing: the program that is tested is what cargo would run and install.
CARGO = """#!/bin/sh
case "$*" in
"run -- "*) shift 2; mkdir -p target/debug; ln -s "{lote}" target/debug/lote; exec "{lote}" "$@";;
"install --path cli --locked") exec ln -s "{lote}" "$HOME/.cargo/bin/lote";;
"build "*"--package lote-simulations "*) exit 0;;
esac
echo "no newcomer is told to run: cargo $*" >&2
exit 1
"""


def shell(folder: Path, environment: dict[str, str]):
    """Runs one line after the other, each in a shell of its own; gives what it printed."""
    environment = {name: value for name, value in environment.items() if name not in ("DISPLAY", "WAYLAND_DISPLAY")}

    def type_in(line: str, code: int = 0) -> str:
        command = ["bash", "-c", line]
        done = subprocess.run(
            command, cwd=folder, env=environment, capture_output=True, text=True, timeout=100, check=False
        )
        assert done.returncode == code, f"{line}: {done.stdout}{done.stderr}"
        return done.stdout

    type_in.folder = folder
    return type_in


@pytest.fixture
def person(tmp_path, gate):
    """Somebody at a shell, whose `lote up` runs."""
    cluster = Cluster("manual")
    try:
        cluster.start()
        folder = tmp_path / "work"
        folder.mkdir()
        (folder / "render.sh").write_text(
            f'#!/bin/sh\ncase "$1" in *13) echo "no texture" >&2; exit 1;; 0500) {gate.wait};; esac\n'
            'echo "$1" > out.png\n'
        )
        (folder / "render.sh").chmod(0o755)
        environment = {
            **os.environ,
            "LOTE_DATA_DIR": str(cluster.data_dir),
            "PATH": f"{binary().parent}:{os.environ['PATH']}",
        }
        yield shell(folder, environment)
    finally:
        cluster.remove()


def with_newest_sdk(install: str, variables: dict[str, str]) -> dict[str, str]:
    """Activates the tests' virtualenv that has the packages of the line `install`."""
    pinned = (PROJECT / f"tests/clients/requirements/{NEWEST_SDK}.txt").read_text()
    for package in install.removeprefix("pip install").split():
        assert re.search(rf"(?m)^{package}(==|$)", pinned), package
    return variables | {"PATH": f"{Path(sys.prefix).with_name(NEWEST_SDK)}/bin:{variables['PATH']}"}


@pytest.mark.timeout(300)
def test_the_first_screen(tmp_path):
    """In the terminal of a user who has Rust and a clone, and has never had Lote."""
    if os.geteuid() != 0 and any(Path("/run/lote").glob("*.people")):
        pytest.skip("a worker's socket is in /run/lote, so commands would use its cluster and not the personal queue")

    programs, clone = tmp_path / "home/.cargo/bin", tmp_path / "my clone"
    programs.mkdir(parents=True)
    clone.mkdir()
    (clone / "deploy").symlink_to(PROJECT / "deploy")
    (clone / "count.sh").write_text("wc -w *.txt\n")
    (programs / "cargo").write_text(CARGO.format(lote=binary()))
    (programs / "cargo").chmod(0o755)
    path = f"{programs}:/usr/local/bin:/usr/bin:/bin"
    fresh = {"HOME": str(tmp_path / "home"), "PATH": path, "LANG": "C.UTF-8"}
    first = shell(clone, fresh)
    demo, _ = lines_of("README.md", "-- demo")
    alias, up, *pipeline = lines_of("README.md", "alias lote=")
    workflow = lines_of("README.md", "lote pool create farm")
    run, sbatch, install_sdk, azure, down = lines_of("README.md", "lote azure")
    (install,) = lines_of("docs/guides/install.md", "cargo install")
    with_alias = f"shopt -s expand_aliases\n{alias}\n"
    # Other tests have the usual ports.
    any_ports = "LOTE_BATCH_PORT=0 LOTE_BLOB_PORT=0"

    assert "all counts match those computed locally" in first(demo)
    try:
        first(f"{with_alias}{any_ports} {up}")
        for line in [*pipeline, *workflow]:
            first(with_alias + line)
        shouted = "GOOD EVENING\nGOOD MORNING\nGOOD NIGHT\n"
        assert first("cat out/book") == shouted
        assert first("cat out/loud/*") == shouted

        assert first(with_alias + run) == "hello\n"
        first(with_alias + sbatch)
        assert (clone / "out/hello").read_text() == "hello\n"
        assert shell(clone, with_newest_sdk(install_sdk, fresh))(with_alias + azure) == SORTED_TEXTS
        first(with_alias + down)

        first(install)
        first(f"{any_ports} {up}")
        assert "leader-storm" in first("lote sim run leader-storm")
        _, planned, _, changed, _ = [
            first(line) for line in lines_of("docs/guides/dependencies-and-retries.md", "schedule create")
        ]
        assert "nightly" in planned and "1d" in planned and "its next job in" in changed, planned + changed
    finally:
        first(with_alias + "lote down --force")


def test_the_tutorial_of_the_azure_sdk(tmp_path):
    shutil.copy(PROJECT / "deploy/examples/azure_workflow.py", tmp_path)
    install, run = lines_of("docs/guides/azure.md", "lote azure")
    variables = os.environ | {"PATH": f"{binary().parent}:{os.environ['PATH']}"}
    assert shell(tmp_path, with_newest_sdk(install, variables))(run) == SORTED_TEXTS


def test_from_the_shell(person):
    person("lote run -- true")
    for line in lines_of("docs/guides/azure.md", "lote account token issue dashboard"):
        person(line)
    person("lote pool delete machine")
    (create,) = lines_of("docs/guides/azure.md", "--containers input:read")
    # The new pool can be refused while the old one is being deleted.
    wait_for("the new pool", lambda: person(f"if {create}; then echo made; fi").endswith("made\n"), 100)
    for line in lines_of("docs/guides/security.md", "lote events --audit"):
        person(line)
    for line in ("lote console", "lote console --read-only"):
        assert "/lote/ui/in?code=" in person(line)


def test_clusters_of_ones_own(tmp_path):
    """`lote up` in a shell, around a command, and behind a script."""
    (read,) = lines_of("docs/guides/azure.md", "set -a")
    around, ready = lines_of("docs/guides/workstation.md", "--ready-file")
    (tmp_path / "tests").mkdir()
    (tmp_path / "tests/test_own.py").write_text(
        "import os, urllib.request\n"
        "def test_own():\n    assert urllib.request.urlopen(os.environ['AZURE_BATCH_ENDPOINT'] + '/healthz').status == 200\n"
    )
    script = f"""
{{ lote up
}} &
until test -e .lote/lote.env; do sleep 0.1; done
{read}
test -n "$AZURE_BATCH_ENDPOINT"; lote status --check
pkill -P $!; wait
{around}
{ready}
until test -e ready; do sleep 0.1; done
kill $!; wait; test ! -e ready
"""
    ports = {"LOTE_BATCH_PORT": "0", "LOTE_BLOB_PORT": "0", "LOTE_TASK_USERS": "worker"}
    path = f"{binary().parent}:{Path(sys.executable).parent}:{os.environ['PATH']}"
    process = subprocess.Popen(
        ["bash", "-ec", script], cwd=tmp_path, env={**os.environ, **ports, "PATH": path},
        stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, start_new_session=True,
    )  # fmt: skip
    try:
        said, _ = process.communicate(timeout=100)
    except subprocess.TimeoutExpired:
        os.killpg(process.pid, signal.SIGKILL)
        raise
    assert process.returncode == 0, said
    assert "OK\n" in said and "1 passed" in said, said


def test_two_thousand_frames(person):
    person("lote pool create mine --nodes 16 --slots 4 --wait")
    submit, wait, failures, running, cancel, retry = lines_of(
        "docs/guides/dependencies-and-retries.md", "--retry-memory x2"
    )
    person(submit)
    wait_for(
        "all but one", lambda: len(person(running).splitlines()) == 2 and "0500" in person(running), 90, interval=1
    )
    wait_for("the failures", lambda: "no texture" in person(failures))
    person(cancel)
    # Some have failed, as this says.
    person(wait, code=1)
    person(retry)


def test_a_second_machine():
    up, join, hosts = lines_of("docs/guides/cluster.md", "--allow-join")
    members = Members()
    try:
        members.home.chmod(0o755)
        first = ["--data-dir", str(members.home / "first")]
        ports = [f"--{name}-port=0" for name in ("batch", "blob", "p2p", "join")]
        members.start("first", *shlex.split(up, comments=True)[1:], *first, *ports, "--advertise=127.0.0.1")
        printed = wait_for("the line", lambda: re.search(join.split("…")[0] + r"\S+", members.log("first")), 60)
        members.start("second", *printed[0].split()[1:], "--name=second", f"--data-dir={members.home}/second")
        wait_for("the worker", lambda: "second" in members.ok(*shlex.split(hosts, comments=True)[1:], *first))
    finally:
        members.end()


def test_several_machines(monkeypatch):
    """Ports and names alone are set: these machines are one."""
    members = Members()
    try:
        home = str(members.home)
        token = ""

        def words(line: str) -> list[str]:
            line = re.split(r"\s+#", line)[0].replace("/var/lib/lote", home).replace("lote1.…", token)
            return re.sub(r" --(advertise|batch-bind|blob-bind|task-users) \S+", "", line).split()[1:]

        def start(name: str, line: str) -> None:
            monkeypatch.setenv("LOTE_JOIN_BIND", "127.0.0.1:0")
            monkeypatch.setenv("LOTE_NAME", name)
            monkeypatch.setenv("LOTE_DATA_DIR", f"{home}/{name}")
            for interface, port in free_ports().items():
                monkeypatch.setenv(f"LOTE_{interface.upper()}_BIND", f"127.0.0.1:{port}")
            process = members.start(name, *words(line))
            wait_for(f"{name}", lambda: "is up" in members.log(name) or process.poll() is not None, 60)
            assert process.poll() is None, members.log(name)
            monkeypatch.setenv("LOTE_DATA_DIR", f"{home}/coordinator")

        init, coordinator, export, create, worker, *_ = lab_set_up()
        hosts = "lote host list"
        members.ok(*words(init))
        start("coordinator", coordinator)
        token = members.ok(*words(create)).split()[-1]
        start("worker", worker)
        wait_for("the worker", lambda: "joined" in members.ok(*words(hosts)))

        same, create, further, status = lines_of("docs/guides/cluster.md", "--role coordinator")
        assert same.startswith(export)
        replace, wait = lines_of("docs/guides/cluster.md", "--replace")
        token = next(word for word in members.ok(*words(create)).split() if word.startswith("lote1."))
        start("node2", further)
        start("node3", further)
        wait_for("three voters", lambda: len(voters(members, "coordinator")) == 3, 60)
        assert "node3" in members.ok(*words(status))
        members.kill("node3")
        token = next(word for word in members.ok(*words(create)).split() if word.startswith("lote1."))
        start("node4", replace)
        members.ok(*words(wait))
        for line in lines_of("docs/guides/cluster.md", "lote upgrade hold"):
            members.ok(*words(line))

        backup, restore, again = [
            line.replace("/backups", f"{home}/backups") for line in lines_of("docs/guides/cluster.md", "lote backup")
        ]
        members.ok(*words(backup))
        members.kill("coordinator", "node2", "node4")
        members.ok(*words(restore))
        start("new", again)
        monkeypatch.setenv("LOTE_DATA_DIR", f"{home}/new")
        assert " coordinator " in members.ok(*words(hosts))
    finally:
        members.end()
