"""A real lab in a virtual machine: the Debian package, its units, people, homes on NFS, and `systemctl reboot`.

The guest is the NFS server and its client. A second worker with its own host name plays `node2`.
"""

from __future__ import annotations

import shutil
from contextlib import closing

import guest
import pytest
from harness.installation import join_line, only, packages  # noqa: F401
from manual import lines_of

pytestmark = [pytest.mark.once, pytest.mark.timeout(1500)]

HELPERS = """
anna() { runuser -u anna -- sh -ec "cd; $1"; }
ben() { runuser -u ben -- env LOTE_DATA_DIR=/srv/ben/queue sh -ec "cd; $1"; }
until_there() {
    local end=$((SECONDS + 240))
    until "$@" > /dev/null 2>&1; do
        [ $SECONDS -lt $end ] || { echo "never: $*"; anna sacct; journalctl -n 60 -u 'lote*'; exit 1; }
        sleep 2
    done
}
have_started() { [ "$(cat /srv/home/anna/starts | wc -l)" = $1 ]; }
"""
#: `on_node2` runs a command with that machine's name and data folder. Its worker's unit is called `lote-second`.
NODE2 = r"""
mkdir -p /var/lib/node2/worker /run/node2
mount --bind -o nosuid /var/lib/node2/worker /var/lib/node2/worker
sed "s|lote/worker|node2/worker|; s|^ExecStart=\(.*\)|ExecStart=unshare -u sh -c 'hostname node2; exec \1'|" \
    /usr/lib/systemd/system/lote-worker.service >/etc/systemd/system/lote-second.service
printf '%s\n' '#!/bin/bash' 'exec /usr/bin/systemctl "${@/lote-worker/lote-second}"' >/run/node2/systemctl
chmod +x /run/node2/systemctl
on_node2() {
    unshare -mu sh -ec "hostname node2; mount -B /var/lib/node2 /var/lib/lote; mount -B /run/node2 /usr/local/sbin; $*"
}
"""
#: The script of all jobs. It ends when the file `end` exists.
WORK = "echo $SLURM_JOB_NAME >> /home/anna/starts; until [ -e /home/anna/end ]; do sleep 3; done"
JOBS = {
    "plain": "#SBATCH -w node1\n. ~/work",
    "traps": "#SBATCH -w node2\ntrap 'exit 0' TERM; . ~/work",
    "saves": "#SBATCH -w node2\ntrap 'sleep 12; echo saved >> ~/saved; exit 0' TERM; . ~/work",
    "snapshot": "#SBATCH -w node1\necho run >> checkpoint; . ~/work",
    "wide": "#SBATCH -N2\nsrun -K -N1 -n1 -w node2 sh ~/work; echo finished",
}


class RealLab(guest.Guest):
    def root(self, *lines: str) -> str:
        return self.run("\n".join([HELPERS, *lines])).strip()

    def share_homes(self) -> None:
        # The image has the packages. It exports another folder than the one that it mounts.
        _, *export = lines_of("docs/guides/lab.md", "exportfs")
        _, *mount = lines_of("docs/guides/lab.md", "/etc/fstab")
        self.root(
            "mkdir /srv/home; useradd --no-create-home anna; install -d -m 700 -o anna -g anna /srv/home/anna",
            *(line.replace("/home 10.0.0.0/24", "/srv/home 127.0.0.1") for line in export),
            "systemctl restart nfs-server",
            *(line.replace("node1:/home", "node1:/srv/home") for line in mount),
            *lines_of("docs/guides/lab.md", "RequiresMountsFor"),
        )

    def set_up(self) -> None:
        (install,) = lines_of("docs/guides/lab.md", "creates the lab")
        said = self.root("dpkg --install /lote.deb", install)
        print(said)
        self.root(NODE2, f"on_node2 {join_line(said)}")

    def set_up_personal_queue(self) -> None:
        plain, with_options = lines_of("docs/guides/workstation.md", "lote service install")
        refusal = self.root("useradd --create-home --home-dir /srv/ben ben", f"! ben '{plain}'")
        assert "loginctl enable-linger ben" in refusal
        self.root("loginctl enable-linger ben", f"ben '{with_options}'")

    def submit_jobs(self) -> None:
        files = {"work": WORK} | {name: f"#!/bin/sh\n{script}" for name, script in JOBS.items()}
        self.root(
            *(f"cat > /srv/home/anna/{name} <<'END'\n{text}\nEND" for name, text in files.items()),
            "install -d -o anna /srv/project",
            "anna 'cd /srv/project; LOTE_BRING=always sbatch ~/snapshot'",
            *(f"anna 'sbatch {name}'" for name in JOBS if name != "snapshot"),
        )

    def wait_for_run(self, number: int) -> None:
        self.root(f"until_there have_started {number * len(JOBS)}")

    def jobs(self) -> list[str]:
        return self.root(f"anna 'sacct -XnP --name {','.join(JOBS)} -o State,Restarts,SystemComment'").splitlines()


@pytest.fixture
def lab(packages, tmp_path):  # noqa: F811
    if not guest.is_possible():
        pytest.skip("needs x86-64, root, qemu-system-x86, mmdebstrap and e2fsprogs")
    root = tmp_path / "root"
    guest.install_debian(root)
    shutil.copy(only(packages, "*.deb"), root / "lote.deb")
    with closing(RealLab(root, tmp_path)) as lab:
        lab.wait_for_boot()
        yield lab


def test_jobs_end_truthfully_when_systemd_stops_their_machine(lab):
    lab.share_homes()
    lab.set_up()
    assert " kernel" in lab.root("lote host list")
    assert "nosuid" in lab.root("findmnt /var/lib/lote/worker")
    (check,) = lines_of("docs/guides/lab.md", "stat -f")
    assert lab.root(f"anna '{check}'").endswith("nfs")

    # The emulated machine can be too slow to make all checks within the doctor's time limit.
    for topics in ("folder", "gpu,network,mpi,people,limits,services"):
        print(lab.root(f"lote doctor --only {topics}", f"anna 'lote doctor --only {topics}'"))

    lab.submit_jobs()
    lab.wait_for_run(1)
    lab.root("systemctl restart lote-worker", "until_there anna 'lote status --check'")
    assert lab.jobs() == ["RUNNING|0|"] * len(JOBS)

    lab.reboot()
    lab.wait_for_run(2)
    assert lab.root("anna 'cat saved'") == "saved", "a task keeps its grace time and its home"

    workers = "lote-worker lote-second"
    scopes = "'lote-tasks-*.scope'"
    lab.root(f"systemctl stop --no-block {scopes}", f"systemctl stop {workers}", f"systemctl start {workers}")
    lab.wait_for_run(3)
    lab.root(f"systemctl stop {workers}", f"systemctl stop {scopes}", f"systemctl start {workers}")
    lab.wait_for_run(4)

    lab.root("anna 'touch end'", """until_there anna '[ -z "$(squeue -h 2>&1)" ]'""")
    completed = "COMPLETED|3|restarted because its machine restarted"
    in_snapshot, *others = lab.jobs()
    assert others == [completed] * (len(JOBS) - 1)
    # No worker saw the third run end, so its files are handled as after a crash.
    assert in_snapshot.startswith(f"{completed}. an interrupted run may have left")
    assert lab.root("anna 'cat saved'").split() == ["saved"] * 3
    assert lab.root("cat /srv/project/checkpoint").split() == ["run"] * 4

    # A second cluster slows the emulated machine down, so the queue comes last and stops early.
    lab.set_up_personal_queue()
    reboot, *_ = lines_of("docs/guides/cluster.md", "lote host reboot")
    lab.reboot(reboot.replace("node2", "node1").replace(" --wait", ""))
    assert lab.root("until_there ben 'lote status'", "ben 'lote run id -un'").endswith("ben")
    lab.root("ben 'lote service uninstall; lote status; lote down --force'")
    lab.root("until_there sh -c 'lote host show node1 | grep rebooted'")
    assert lab.root("anna 'sbatch --wait -w node1 -o who --wrap whoami; cat who'").endswith("anna")
    lab.root("systemctl is-active lote-backup.timer", "systemctl start lote-backup")
    assert lab.root("stat -c '%U %a' /var/backups/lote/lote-000002-*") == "lote 700"
