"""What `cargo xtask package` makes, each installed in an empty place outside the checkout, where it runs the demo."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import own_systemd
import pytest
import runtimes
from harness.installation import only, packages
from lote_cluster import processes_naming, wait_for
from manual import lab_set_up, lines_of

__all__ = ["packages"]
pytestmark = [pytest.mark.once, pytest.mark.timeout(420)]

RIGHT = "all counts match those computed locally"
#: No setting of this run gets to what is installed.
CLEAN = {"PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "LANG": "C.UTF-8"}


def run(*command: object, timeout: int = 100, **options) -> str:
    environment = {**CLEAN, **options.pop("env", {})}
    done = subprocess.run(
        [str(word) for word in command],
        env=environment,
        capture_output=True,
        text=True,
        timeout=timeout,
        check=False,
        **options,
    )
    assert done.returncode == 0, (command, done.returncode, done.stdout[-2000:], done.stderr[-2000:])
    return done.stdout


@pytest.fixture(scope="module")
def debian(tmp_path_factory) -> Path:
    """A fresh Debian as small as it gets, as an archive."""
    if os.geteuid() != 0 or not shutil.which("mmdebstrap"):
        pytest.skip("needs root and mmdebstrap (Debian: mmdebstrap)")
    archive = tmp_path_factory.mktemp("debian") / "root.tar"
    included = "--include=passwd,systemd,libpam-systemd"
    run("mmdebstrap", "--quiet", "--variant=essential", included, "bookworm", archive, timeout=300)
    return archive


def test_the_archive(packages, tmp_path):
    run("tar", "--extract", "--file", only(packages, "*.tar.gz"), "--directory", tmp_path, "--strip-components=1")
    lote = tmp_path / "bin/lote"
    assert RIGHT in run(lote, "demo", cwd=tmp_path)
    # What the manual says of the simulator, with fewer seeds.
    path = {"PATH": f"{lote.parent}:{CLEAN['PATH']}"}
    found, report, *sweeps = [
        run("bash", "-c", re.sub(r"--seeds \d+", "--seeds 3", line), cwd=tmp_path, env=path)
        for line in lines_of("docs/development/README.md", "lote sim list")
    ]
    assert "mixed-faults" in found and (tmp_path / "report.html").exists()
    assert len(sweeps) == 3, (report, sweeps)
    assert "Submit jobs, follow them" in (tmp_path / "share/man/man1/lote-job.1").read_text()
    assert (tmp_path / "share/doc/lote/docs/guides/workstation.md").exists()
    completions = tmp_path / "share/bash-completion/completions/lote"
    assert "lote" in run("bash", "-c", f". {completions}; complete -p lote")


def test_they_are_installed_where_the_c_library_is_new_enough(packages):
    """By what the linker says, not by names that stand somewhere in the programs."""
    symbols = run("objdump", "--dynamic-syms", only(packages, "lote-*/bin/lote"), only(packages, "lote-*/bin/lote-sim"))
    newest = max(int(minor) for minor in re.findall(r"GLIBC_2\.(\d+)", symbols))
    assert f"libc6 (>= 2.{newest})," in run("dpkg-deb", "--field", only(packages, "*.deb"), "Depends")
    assert f"-manylinux_2_{newest}_" in only(packages, "*.whl").name


def test_the_wheel(packages, tmp_path):
    """`pip install` gives the command, and clusters for as long as a test needs one."""
    run(sys.executable, "-m", "venv", tmp_path / "venv")
    run(tmp_path / "venv/bin/pip", "install", "--no-index", only(packages, "*.whl"))
    assert RIGHT in run(tmp_path / "venv/bin/lote", "demo", cwd=tmp_path)
    program = tmp_path / "program.py"
    program.write_text(
        """
import os, subprocess, sys, lote
with lote.up("--workers", "1") as cluster:
    environment = {**os.environ, **cluster.env}
    ask = lambda *words: subprocess.run([lote.program(), *words], env=environment, check=True)
    ask("pool", "create", "mine", "--nodes", "1", "--wait")
    ask("job", "submit", "--pool", "mine", "--id", "first", "--wait", "--", "/bin/echo", "hello")
    ask("job", "cat", "first")
    print(cluster.env["LOTE_DATA_DIR"], flush=True)
    if sys.argv[1:]:
        os.kill(os.getpid(), 9)
try:
    lote.up("--workers", "0")
except lote.LoteError as error:
    print(error)
"""
    )
    python = tmp_path / "venv/bin/python"
    *said, folder, refused = run(python, program, cwd=tmp_path).splitlines()
    assert said[-1] == "hello" and "--workers 0: the value must be between 1 and 64" in refused
    assert not Path(folder).exists() and not processes_naming(folder)
    # A test that is killed cleans up nothing; the cluster does it by itself.
    killed = subprocess.run(
        [python, program, "killed"], cwd=tmp_path, env=CLEAN, stdout=subprocess.PIPE, text=True, check=False
    )
    folder = killed.stdout.splitlines()[-1]
    wait_for("the end of the cluster", lambda: not Path(folder).exists() and not processes_naming(folder))


def machine(packages: Path, debian: Path, folder: Path) -> tuple[Path, Callable[[str], str]]:
    """A Debian of its own with our package beside it, and how to run a script there."""
    root = folder / "root"
    root.mkdir()
    run("tar", "--extract", "--file", debian, "--directory", root)
    shutil.copy(only(packages, "*.deb"), root / "lote.deb")
    # Processes and mounts of this machine-in-a-folder end with the command.
    prepare = 'mount -t proc proc "$0/proc" && mount --rbind /dev "$0/dev" && exec chroot "$0" /bin/sh -ec "$1"'

    def inside(script: str) -> str:
        return run("unshare", "--mount", "--pid", "--fork", "--kill-child", "/bin/sh", "-c", prepare, root, script)

    return root, inside


def test_the_debian_package(packages, debian, tmp_path):
    """It starts nothing, and leaves nothing when it is purged."""
    root, inside = machine(packages, debian, tmp_path)

    def files() -> set[str]:
        # What dpkg and systemd keep of themselves changes with each call.
        own = ("/run/", "/var/lib/dpkg/", "/var/log/", "/etc/passwd-", "/etc/group-", "/etc/shadow-", "/etc/gshadow-")
        return {
            name for name in run("find", ".", "-printf", "/%P\\n", cwd=root).splitlines() if not name.startswith(own)
        }

    users = (root / "etc/passwd").read_text()
    before = files()
    inside("dpkg --install /lote.deb")
    assert "lote:" in (root / "etc/passwd").read_text()
    assert not (root / "etc/systemd/system").exists() or not list((root / "etc/systemd/system").glob("**/lote*"))
    assert RIGHT in inside("cd /tmp; runuser -u lote -- lote demo")
    assert len(list((root / "usr/lib/systemd/system").glob("lote-*.service"))) == 4
    assert "userns," in (root / "usr/share/apparmor/extra-profiles/lote").read_text()
    assert "lote" in (root / "etc/needrestart/conf.d/lote.conf").read_text()
    inside("systemd-analyze verify --man=no /usr/lib/systemd/system/lote-*")
    inside("dpkg --purge lote")
    assert (files() - before, before - files()) == (set(), set())
    assert (root / "etc/passwd").read_text() == users
    # Data of a cluster is not the package's to remove.
    inside("dpkg --install /lote.deb; install -d -o lote /var/lib/lote/data; dpkg --purge lote")
    assert (root / "var/lib/lote/data").is_dir() and "lote:" in (root / "etc/passwd").read_text()


#: `long` starts a task that needs its `/tmp` from begin to end, which `ends` has it say.
SERVICES = """
until_there() { for _ in $(seq 300); do if "$@" >/dev/null 2>&1; then return; fi; sleep 0.1; done; echo "never: $*"; exit 1; }
process() { systemctl show --property MainPID --value $1; }
is_another() { new=$(process $1); [ "$new" != 0 ] && [ "$new" != "$2" ]; }
long() {
    lote job submit --id long -- sh -c 'echo started >> /tmp/long; until [ -e /tmp/go ]; do sleep 0.1; done; cat /tmp/long'
    until_there test -e /tmp/long
}
ends() { touch /tmp/go; lote job wait long; lote job cat long; rm /tmp/go /tmp/long; }
"""


@pytest.mark.parametrize("source", ["package", "binary"])
def test_by_systemd(packages, debian, tmp_path, source):
    """`lote service install` takes over a busy cluster that was started by hand."""
    root, inside = machine(packages, debian, tmp_path)
    inside("dpkg --install /lote.deb" if source == "package" else "dpkg --extract /lote.deb /opt")
    init, coordinator, _, token, join, trust, pool, _ = lab_set_up()
    script = f"""{SERVICES}
PATH=$PATH:/opt/usr/bin
echo 127.0.0.1 localhost node1 >/etc/hosts
{init}
{coordinator} >/coordinator.log 2>&1 &
until_there lote status
token=$({token}
)
{join.replace("lote1.…", "$token")} --name node1 >/worker.log 2>&1 &
until_there {trust}
{pool}
long
lote service install
[ $(stat -c %U /proc/$(process lote-coordinator)) = lote ]
before=$(process lote-worker)
lote service install
[ $(process lote-worker) = $before ]
[ "$(ends | grep -cx started)" = 1 ]
lote run -- true
systemctl start lote-backup
lote service uninstall
[ -z "$(systemctl list-units --no-legend --state=active '*lote*')$(find /etc/systemd -name '*lote*')" ]
ls /var/backups/lote
"""
    try:
        with own_systemd.booted(root) as run_there:
            assert run_there(script).splitlines()[-1].startswith("lote-000001-")
    except own_systemd.Unusable as reason:
        pytest.skip(f"no systemd of its own: {reason}")


def test_a_lab_and_a_personal_queue_start_at_boot(packages, debian, tmp_path):
    root, inside = machine(packages, debian, tmp_path)
    inside("dpkg --install /lote.deb; useradd --create-home anna")
    helpers = SERVICES + """anna() { runuser -u anna -- sh -ec "cd; $1"; }\n"""
    own = "export LOTE_DATA_DIR=/home/anna/queue"
    try:
        with own_systemd.booted(root) as run_there:
            run_there("lote service install; loginctl enable-linger anna")
            run_there(f"{helpers}anna '{own}; lote service install -- --cores 1'")
        with own_systemd.booted(root) as run_there:
            run_there(f"{helpers}until_there anna sinfo; until_there anna '{own}; lote status'")
            assert run_there(f"{helpers}anna 'sbatch --wait -o who --wrap whoami; cat who'").endswith("anna\n")
            assert run_there(f"{helpers}anna '{own}; lote service uninstall; lote run whoami'").endswith("anna\n")
            assert not list((root / "home/anna/.config").rglob("*.service"))
    except own_systemd.Unusable as reason:
        pytest.skip(f"no systemd of its own: {reason}")


def test_services_through_crash_restart_and_upgrade(packages, debian, tmp_path):
    """With a systemd: tasks that run go on, once, and those that start later have all that they need."""
    root, inside = machine(packages, debian, tmp_path)
    inside("dpkg --install /lote.deb")
    try:
        with own_systemd.booted(root) as run_there:
            said = run_there(
                f"""{SERVICES}
systemctl start lote-up
export LOTE_DATA_DIR=/var/lib/lote/data
until_there lote pool create p --nodes 1 --slots 4 --wait
long
before=$(process lote-up)
kill -9 $before
until_there is_another lote-up $before
until_there lote status
lote run -- mktemp
ends
systemctl stop lote-up
"""
            )
            assert said.splitlines()[-1] == "started" and "/tmp/tmp." in said, said
            said = run_there(
                f"""{SERVICES}
export LOTE_DATA_DIR=/var/lib/lote/coordinator
runuser -u lote -- lote init
systemctl start lote-coordinator
until_there lote status
echo "LOTE_JOIN=$(lote token create | grep -o 'lote1[^ ]*')" >/etc/default/lote-worker
systemctl start lote-worker
until_there lote pool create p --nodes 1 --slots 4 --wait
findmnt --noheadings --output OPTIONS /var/lib/lote/worker | grep nosuid
long
lote run -- true
# It removes control groups without processes.
systemctl restart lote-worker
cp /usr/bin/sleep /usr/bin/lingers
lote job submit --id left -- sh -c 'env -i setsid -f lingers 1000; touch /tmp/left; exec sleep 1000'
until_there test -e /tmp/left
# `setsid -f` does not wait until its child has become the program.
until_there sh -c 'grep -qsx lingers /proc/[0-9]*/comm'
lote job cancel left
until_there sh -c '! grep -qsx lingers /proc/[0-9]*/comm'
before=$(process lote-worker)
dpkg --install /lote.deb
[ "$(process lote-worker)" = "$before" ]
ends
systemctl stop lote-worker lote-coordinator
"""
            )
            assert said.splitlines()[-1] == "started", said
    except own_systemd.Unusable as reason:
        pytest.skip(f"no systemd of its own: {reason}")


def test_the_container_image(packages, debian, tmp_path):
    podman = runtimes.podman(tmp_path)
    try:
        runtime = next(podman)
    except runtimes.Unusable as reason:
        pytest.skip(f"no containers with podman: {reason}")
    # No registry can be reached, so the image that ours is made from is made here.
    base = runtime.call("import", str(debian), "docker.io/library/debian:bookworm-slim")
    assert base.returncode == 0, base.stderr
    built = runtime.call("build", "--network=host", "--tag=localhost/lote", str(packages / "container"))
    assert built.returncode == 0, built.stderr
    demo = runtime.call("run", "--rm", "--init", "--network=host", "localhost/lote", "demo")
    assert RIGHT in demo.stdout, demo
    next(podman, None)
