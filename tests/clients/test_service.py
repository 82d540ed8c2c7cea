"""`lote service` from the bare binary, with a stand-in for systemctl. `test_packages_in_a_lab.py` has the real one."""

from __future__ import annotations

import json
import os
import re
import shlex
import subprocess
from contextlib import ExitStack
from pathlib import Path

import pytest
from harness.installation import join_line
from harness.unix_users import new_user_id
from lote_cluster import binary, wait_for
from manual import lab_set_up, lines_of

pytestmark = [pytest.mark.once, pytest.mark.skipif(os.geteuid() != 0, reason="makes machines out of namespaces")]

PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:/run/download"
INSTALL = "lote service install"
TRUST_NODE2, INVITE_TRUSTED = lines_of("docs/guides/lab.md", "invite --trust")
BACKUP = "systemctl start lote-backup.service"
#: Lists everything that an installation may write.
FILES = "find /run/etc /usr/local /var -printf '%p %u %m %s %T@\n'"
PROCESSES = "cat /run/units/lote-coordinator.service.pid /run/units/lote-worker.service.pid"


class Machine:
    """Has its own processes, network, users and system folders, which all end with it."""

    def __init__(self, name: str, user: int):
        boot = f"""
            umask 022; hostname {name}; ip link set lo up
            mount -t tmpfs -o mode=755 none /run
            mkdir -p /run/download /run/etc /run/work /run/systemd/system
            touch /run/download/lote; mount --bind -o ro {binary()} /run/download/lote
            install {Path(__file__).with_name("stand_in_systemctl.sh")} /run/systemctl
            mount -t overlay -o lowerdir=/etc,upperdir=/run/etc,workdir=/run/work none /etc
            for folder in /usr/local /var /home; do mount -t tmpfs -o mode=755 none $folder; done
            umount --lazy /sys/fs/cgroup
            mkdir -m 1777 /var/tmp
            install -D /run/systemctl /usr/local/sbin/systemctl
            echo 'tail /run/units/$2.log' | sed '1i#!/bin/sh' | install /dev/stdin /usr/local/sbin/journalctl
            printf '127.0.0.1 localhost\n10.9.0.1 node1\n10.9.0.2 node2\n' >/etc/hosts
            echo anna:x:{user}:{user}::/home/anna:/bin/sh >>/etc/passwd
            install -d -o anna /home/anna
            echo booted; cat; exit
        """
        apart = ["unshare", "--kill-child", "--pid", "--mount-proc", "--net", "--uts"]
        self.user = user
        self.init = subprocess.Popen([*apart, "bash", "-ec", boot], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        assert self.init.stdout.readline() == b"booted\n"

    def root(self, line: str, code: int | None = 0) -> str:
        enter = ["nsenter", f"-t{self.init.pid}", "-m", "-n", "-u", f"--pid=/proc/{self.init.pid}/ns/pid_for_children"]
        command = [*enter, "env", "-i", f"PATH={PATH}", "bash", "-ec", f"exec 2>&1; {line}"]
        done = subprocess.run(command, input="", capture_output=True, text=True, timeout=100, check=False)
        assert code in (None, done.returncode), f"{line}: {done.stdout}{done.stderr}"
        return done.stdout.strip()

    def anna(self, line: str, code: int | None = 0) -> str:
        become = f"setpriv --reuid {self.user} --regid {self.user} --clear-groups"
        return self.root(f"cd /home/anna; HOME=$PWD {become} sh -ec {shlex.quote(line)}", code)

    def start_by_hand(self, line: str) -> None:
        log = f"/run/{line.split()[1]}.log"
        self.root(f"touch {log}; {line} >{log} 2>&1 &")
        wait_for(line, lambda: " is up" in self.root(f"cat {log}"), 60)

    def members(self) -> list[dict]:
        return json.loads(self.root("lote host list --output json"))["members"]

    def trust(self) -> dict[str, bool]:
        return {member["name"]: member["isTrusted"] for member in self.members() if member["role"] == "worker"}

    def coordinators_user(self) -> str:
        return self.root("stat -c %U /proc/$(cat /run/units/lote-coordinator.service.pid)")

    def backups(self) -> list[int]:
        return [int(number) for number in re.findall(r"lote-(\d{6})-", self.root("ls /var/backups/lote"))]

    def start_long_job(self) -> None:
        self.anna("mkfifo gate; lote submit --id long --here --host node1 --shell 'echo run >>runs; cat gate'")
        wait_for("the job's start", lambda: "runs" in self.anna("ls"))


@pytest.fixture
def machines():
    user = new_user_id()
    with ExitStack() as stack:
        first = Machine("node1", user)
        stack.enter_context(first.init)
        second = Machine("node2", user)
        stack.enter_context(second.init)

        cable = f"ip link add lan type veth peer name lan netns {second.init.pid}"
        subprocess.run(["nsenter", f"-t{first.init.pid}", "-n", *cable.split()], check=True)
        for number, machine in enumerate([first, second], 1):
            machine.root(f"ip address add 10.9.0.{number}/24 dev lan; ip link set lan up")
        yield first, second


def test_one_command_for_each_machine(machines):
    first, second = machines
    before = first.root(FILES)
    planned = first.root(f"{INSTALL} --dry-run")
    assert first.root(FILES) == before

    said = first.root(f"umask 077; {INSTALL}")
    assert said.startswith(planned.replace("would ", "- "))
    assert first.coordinators_user() == "lote"
    assert first.root("stat -c '%U %a' /usr/local/bin/lote") == "root 755"
    assert len(first.root("ls /run/units/*.enabled").split()) == 3
    assert first.anna("sbatch -Q --wait -o out --wrap 'id -un'; cat out").endswith("anna")
    as_operator = f"setpriv --reuid {first.user} --regid lote --clear-groups"
    assert "node1" in first.root(f"{as_operator} lote host list --data-dir /var/lib/lote/coordinator")

    assert "warning" not in second.root(join_line(said))
    assert first.trust() == {"node1": True, "node2": False}
    assert first.anna("lote run --host node2 --cwd / id -un").endswith("anna")
    assert "trust" in second.anna("lote whoami", 1)
    second.root("grep -rF lote1. /run/etc /var", 1)

    first.root("lote host distrust node1")
    running = first.root(PROCESSES)
    first.root(f"/run/download/{INSTALL}")
    for line in (join_line(said), INSTALL):
        assert "keep lote-worker.service enabled" in second.root(line)
    assert first.root(PROCESSES) == running
    assert first.trust() == {"node1": False, "node2": False}
    assert second.root("ls /var/lib/lote") == "worker"


def test_the_doctor_finds_settings_that_would_stop_the_next_start(machines):
    first, _ = machines
    first.root(INSTALL)
    first.root("echo LOTE_CORES=many >>/etc/default/lote-worker; echo LOTE_PEER=a:b >>/etc/default/lote-coordinator")

    def warnings() -> list[str]:
        checks = json.loads(first.anna("lote doctor --only people --output json", None))["checks"]
        return [one["detail"] for one in checks if (one["check"], one["result"]) == ("worker", "warning")]

    wait_for("both warnings", lambda: len(warnings()) == 2, 60)
    assert "the worker will not start again with the settings in /etc/default/lote-worker" in warnings()
    assert "'many' for '--cores" in first.root("cat /run/units/lote-worker.service.log")

    first.root("sed -i /^LOTE_CORES=/d /etc/default/lote-worker")
    wait_for("the end of one warning", lambda: len(warnings()) == 1, 60)


def test_a_line_grants_trust_once(machines):
    first, second = machines
    first.root(INSTALL)
    assert "exactly one worker" in first.root("lote token create --trust --uses 2", 1)
    assert "lote1." not in first.anna(INVITE_TRUSTED, 1)
    line = join_line(first.root(INVITE_TRUSTED))
    assert re.search("trusted worker +valid +1 ", first.root("lote token list"))

    second.root(line)
    wait_for("anna's login", lambda: " as anna," in second.anna("lote whoami", None))
    assert "has been used" in first.root(line, 1)
    assert first.anna("lote run --host node1 echo still here").endswith("still here")

    second.root(f"{INSTALL} --join {first.root('lote token create --role coordinator')}")
    assert second.coordinators_user() == "lote"
    assert second.trust() == {"node1": True, "node2": True}


def test_a_busy_cluster_that_was_started_by_hand_is_taken_over(machines):
    first, second = machines
    init, coordinator, _, create_token, worker, trust, pool, _ = lab_set_up()
    first.root(init)
    first.start_by_hand(coordinator)
    worker = worker.replace("lote1.…", first.root(create_token))
    first.start_by_hand(f"""{worker} --label a --label b --prolog 'echo "$LOTE_JOB_OWNER" >>/run/prologs'""")
    second.start_by_hand(worker.replace("people", "own"))
    first.root(f"{trust}\n{pool.replace('main', 'ours')}")
    first.start_long_job()
    first.root(f"lote host distrust node1; {TRUST_NODE2}")
    addresses = [member["endpoints"] for member in first.members()]

    for machine in machines:
        machine.root(INSTALL)
    assert first.coordinators_user() == "lote"
    assert first.trust() == {"node1": False, "node2": True}
    assert [member["endpoints"] for member in first.members()] == addresses
    assert "main" not in first.root("lote pool list")
    assert 'LOTE_TASK_USERS="own"' in second.root("cat /etc/default/lote-worker")

    first.root("lote host trust node1")
    assert first.anna("echo >gate; lote job wait long >/dev/null 2>&1; cat runs") == "run"
    first.anna("lote run --label b true")
    assert first.root("cat /run/prologs").split() == ["anna", "anna"]


def test_an_upgrade_keeps_tasks_and_uninstall_keeps_the_data(machines):
    first, _ = machines
    first.root(INSTALL)
    first.start_long_job()
    running = first.root(PROCESSES).split()
    first.root("cp /run/download/lote /run/newer; echo >>/run/newer; /run/newer service install; rm /run/newer")
    assert set(running).isdisjoint(first.root(PROCESSES).split())
    assert "would stop the tasks" in first.root("lote service uninstall --dry-run")
    assert first.anna("cat runs; squeue -ho %T").split() == ["run", "RUNNING"]

    first.root("lote service uninstall; lote service uninstall")
    wait_for("the end of all processes", lambda: not first.root("pgrep -l lote || pgrep -lu anna", None))
    assert first.root("find /usr/local/bin /usr/local/lib ! -type d") == "/usr/local/bin/lote"

    first.root("rm /etc/default/lote-*")
    assert "its options are unknown" in first.root(INSTALL, 1)
    first.root(f"{INSTALL} --advertise 10.9.0.1")
    first.anna("echo >gate; lote job wait long")
    assert first.backups() == [1]


def test_backups_rotate_only_after_a_complete_one(machines):
    first, second = machines
    first.root(INSTALL)
    first.root("head -c 3M /dev/urandom >/run/data; lote storage cp /run/data lote:files/data")
    first.root("echo BACKUP_KEEP=2 >/etc/default/lote-backup; lote backup /var/backups/lote/lote-2026-12-24")
    first.root(BACKUP)
    chunk = first.root("find /var/backups/lote/lote-000002-*/content -type f -size +100k").split()[0]
    first.root(f"echo rot | dd of={chunk} conv=notrunc; {BACKUP}")
    assert first.backups() == [2, 3]
    assert "differ" in first.root(
        f"cmp {chunk} /var/backups/lote/lote-000003-*/content/chunks/*/{Path(chunk).name}", 1
    ), "a damaged chunk is fetched again"
    assert first.root("find /var/backups/lote/lote-000003-*/content/chunks -type f -links 2"), "the others are shared"
    assert first.root("stat -c %a /var/backups/lote /var/backups/lote/*").split() == ["700"] * 4

    first.root("systemctl stop lote-coordinator.service")
    first.root(BACKUP, 1)
    assert first.backups() == [2, 3]

    first.root("lote service uninstall; rm -r /var/lib/lote /var/backups/lote/lote-000002-*")
    assert "lote restore" in first.root(INSTALL, 1)
    first.root("lote up -- lote backup --keep 1 /var/backups/lote")
    assert first.backups() == [3, 4], "another cluster deletes none of our backups"
    first.root("lote restore /var/backups/lote/lote-000003-* --data-dir /var/lib/lote/coordinator")
    first.root(INSTALL)
    first.root("lote storage cp lote:files/data /run/back; cmp /run/data /run/back")
    line = join_line(first.root(INVITE_TRUSTED))
    first.root("lote host remove --force " + next(m["peer"] for m in first.members() if m["role"] == "worker"))
    first.root(line)
    assert first.anna("lote run echo restored").endswith("restored")

    second.root("lote init --data-dir /var/lib/lote/coordinator")
    assert "another cluster" in second.root(line, 1)


def test_a_lost_data_folder_is_restored_with_one_command(machines):
    first, _ = machines
    restore = "lote service restore /var/backups/lote"
    first.root(INSTALL)
    assert "already contains" in first.root(restore, 1)
    assert "sudo" in first.anna(restore, 1)

    # The service keeps starting on the empty folder, and leaves some files there.
    first.root("systemctl stop lote-coordinator.service; rm -r /var/lib/lote/coordinator/*")
    assert "does not belong to a cluster" in first.root("lote coordinator --data-dir /var/lib/lote/coordinator", 1)

    before = first.root(FILES.replace(" /var ", " /var/lib/lote/coordinator "))
    assert "would restore /var/backups/lote/lote-000001-" in first.root(f"{restore} --dry-run")
    assert first.root(FILES.replace(" /var ", " /var/lib/lote/coordinator ")) == before

    assert join_line(first.root(restore))
    assert first.coordinators_user() == "lote"
    assert first.anna("lote run echo restored").endswith("restored")
    assert first.backups() == [1]


def test_a_lab_is_restored_from_a_backup_with_a_damaged_chunk(machines):
    first, _ = machines
    restore = "lote service restore /var/backups/lote"
    first.root(INSTALL)
    first.root("mkdir /run/files; cd /run/files; echo unlucky >thesis; echo intact >notes")
    first.root(f"lote storage cp /run/files lote:box; {BACKUP}")
    first.root("sed -i s/unlucky/damaged/ $(grep -rl unlucky /var/backups/lote/*/content)")
    first.root("systemctl stop lote-coordinator.service; rm -r /var/lib/lote/coordinator")

    refusal = first.root(restore, 1)
    assert "box/thesis" in refusal and "--allow-lost-files" in refusal
    assert "box/thesis" in first.root(f"{restore} --allow-lost-files")

    assert first.root("lote storage cp lote:box/notes /run/notes; cat /run/notes").endswith("intact")
    assert first.anna("lote run echo restored").endswith("restored")
    wait_for("the name in the status", lambda: "box/thesis" in first.root("lote storage status"), 60)


def test_a_failed_install_names_its_cause_and_the_next_one_completes_it(machines):
    first, _ = machines
    assert "no join token" in first.root(f"{INSTALL} --join nonsense", 1)
    assert "without a port" in first.root(f"{INSTALL} --advertise node1:80", 1)
    assert "could replace" in first.root(f"install -d -o anna /usr/local/bin; {INSTALL}", 1)
    first.root("chown root /usr/local/bin; touch /usr/local/sbin/sbatch")

    unit = "/etc/systemd/system/lote-coordinator.service"
    first.root(f"echo ExecStart=/usr/local/bin/lote coordinator | install -D /dev/stdin {unit}")
    assert "does not run as the user lote" in first.root(INSTALL, 1)
    assert "--cores 0" in first.root(f"rm {unit}; echo LOTE_CORES=0 >/etc/default/lote-worker; {INSTALL}", 1)
    assert "--label" in first.root(f"echo 'LOTE_LABEL=\"a b\"' >/etc/default/lote-worker; {INSTALL}", 1)

    said = first.root(f"sed -i /LABEL/d /etc/default/lote-worker; {INSTALL}")
    assert "belongs to another program" in said and join_line(said)
    assert first.anna("lote run --here id -un").endswith("anna")


def test_an_ordinary_user_learns_what_is_missing(machines):
    first, _ = machines
    assert "sudo" in first.anna(f"{INSTALL} --join lote1.x", 1)
    assert "--nonsense" in first.anna(f"{INSTALL} -- --nonsense", 1)
    assert "lote up --detach --cores 1`" in first.anna(f"{INSTALL} --dry-run -- --cores 1")
    assert "`loginctl enable-linger anna`" in first.anna(INSTALL, 1)

    first.root("rmdir /run/systemd/system")
    assert "@reboot /run/download/lote up --detach" in first.anna(INSTALL, 1)
    assert "systemd does not run" in first.root(INSTALL, 1)
    assert first.anna("ls -A") == ""
