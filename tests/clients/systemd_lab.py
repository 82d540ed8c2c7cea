"""Several machines with a real systemd each, on a network that leads nowhere else. They boot in seconds.

Each machine has its own `/etc`, `/var` and `/usr/local`, which outlive its reboots, and all share `/home`. None has
Lote installed: the binary is on the `PATH` as a download. The machines have no cgroup controllers.
"""

from __future__ import annotations

import os
import shlex
import shutil
import subprocess
import tempfile
import uuid
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
from harness.unix_users import new_user_id
from lote_cluster import binary
from own_systemd import PATH, Systemd, Unusable

PACKAGES = "passwd,systemd-sysv,libpam-systemd,dbus,mount,procps,sudo,iproute2"
#: Installing Debian takes minutes, so later runs reuse it. Delete the folder after a change of `PACKAGES`.
DEBIAN = Path(__file__).resolve().parents[2] / "target/clients/debian-with-systemd"
SUBNET = "10.66.0"
COMMAND_TIMEOUT_S = 300


def install_debian() -> None:
    if DEBIAN.exists():
        return
    DEBIAN.parent.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=DEBIAN.parent) as folder:
        draft = Path(folder) / "root"
        options = ["--quiet", "--variant=essential", f"--include={PACKAGES}"]
        subprocess.run(["mmdebstrap", *options, "bookworm", draft], check=True)
        if not DEBIAN.exists():
            draft.rename(DEBIAN)


class NetworkNamespace:
    """Exists until it is closed, or the test's process ends."""

    def __init__(self) -> None:
        command = ["unshare", "--net", "sh", "-c", "echo ready; exec cat"]
        self.holder = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        assert self.holder.stdout.readline() == b"ready\n"
        self.file = Path(f"/proc/{self.holder.pid}/ns/net")

    def ip(self, *commands: str) -> None:
        for command in commands:
            subprocess.run(["nsenter", f"--net={self.file}", "ip", *command.split()], check=True)

    def close(self) -> None:
        self.holder.communicate()


class Machine:
    """A machine of the lab. Its network card `eth0` keeps its settings while the machine is off."""

    def __init__(self, lab: SystemdLab, name: str):
        self.lab = lab
        self.name = name
        self.disk = Path(tempfile.mkdtemp(prefix=name, dir=lab.folder)) / "root"
        self.network = NetworkNamespace()
        self.systemd: Systemd | None = None

        (self.disk / "usr").mkdir(parents=True)
        (self.disk / "opt/download").mkdir(parents=True)
        (self.disk / "opt/download/lote").touch()
        folders = [folder for folder in DEBIAN.iterdir() if folder.name not in ("usr", "opt")]
        subprocess.run(["cp", "-a", *folders, self.disk], check=True)
        subprocess.run(["cp", "-a", DEBIAN / "usr/local", self.disk.parent], check=True)

        (self.disk / "etc/hostname").write_text(f"{name}\n")
        (self.disk / "etc/machine-id").write_text(f"{uuid.uuid4().hex}\n")
        (self.disk / "etc/hosts").write_text("127.0.0.1 localhost\n")
        (self.disk / "etc/resolv.conf").write_text("")
        for file, line in {
            "passwd": f"anna:x:{lab.anna}:{lab.anna}::/home/anna:/bin/sh",
            "group": f"anna:x:{lab.anna}:",
            "shadow": "anna:*:::::::",
        }.items():
            with (self.disk / "etc" / file).open("a") as database:
                print(line, file=database)

    def set_address(self, number: int) -> None:
        """Gives the machine the address with this last number, as DHCP would."""
        self.address = f"{SUBNET}.{number}"
        self.network.ip(
            "-4 address flush dev eth0",
            f"address add {self.address}/24 dev eth0",
            f"route replace default via {SUBNET}.254",
        )

    def boot(self) -> None:
        mounts = f"""
            mount --bind -o ro {DEBIAN}/usr usr
            mount --bind {self.disk.parent}/local usr/local
            mount --bind {self.lab.homes} home
            mount --bind -o ro {binary()} opt/download/lote
            cat proc/sys/kernel/random/uuid >run/boot-id
            mount --bind run/boot-id proc/sys/kernel/random/boot_id
        """
        self.systemd = Systemd(self.disk, mounts, self.network.file)
        self.systemd.wait_for_boot()

    def cut_power(self) -> None:
        if self.systemd:
            self.systemd.close()
        self.systemd = None

    def discard(self) -> None:
        """Switches the machine off for good, so that another one can take its name and address."""
        self.cut_power()
        self.network.ip("link delete eth0")

    def power_off(self) -> None:
        """Shuts the machine down in order."""
        self.root("systemctl poweroff", code=None)
        self.systemd.process.wait(COMMAND_TIMEOUT_S)
        self.cut_power()

    def root(self, script: str, code: int | None = 0) -> str:
        """Runs a script, and returns all its output. It has to end with `code`, unless that is `None`."""
        prelude = f"exec 2>&1; export HOME=/root PATH={PATH}:/opt/download; cd"
        done = self.systemd.attempt(f"{prelude}\n{script}", COMMAND_TIMEOUT_S)
        assert code in (None, done.returncode), f"{self.name}: {script}: {done.stdout}{done.stderr}"
        return done.stdout.strip()

    def anna(self, script: str, code: int | None = 0) -> str:
        """Runs a script as an ordinary user, in her home folder."""
        become = "setpriv --reuid anna --regid anna --clear-groups"
        return self.root(f"cd /home/anna; HOME=$PWD {become} sh -ec {shlex.quote(script)}", code)

    def close(self) -> None:
        try:
            if self.systemd:
                print(f"--- {self.name}", self.root("journalctl --lines=60 --unit='lote*'", code=None), sep="\n")
        finally:
            self.cut_power()
            self.network.close()
            shutil.rmtree(self.disk.parent)


class SystemdLab:
    def __init__(self, folder: Path, cleanup: ExitStack):
        self.folder = folder
        self.cleanup = cleanup
        self.anna = new_user_id()
        self.homes = folder / "homes"
        (self.homes / "anna").mkdir(parents=True)
        os.chown(self.homes / "anna", self.anna, self.anna)

        self.switch = NetworkNamespace()
        cleanup.callback(self.switch.close)
        self.switch.ip("link add switch type bridge", f"address add {SUBNET}.254/24 dev switch", "link set switch up")

    def add_machine(self, name: str, number: int) -> Machine:
        """Boots a new machine. `number` ends its address. No machine can resolve the name of another."""
        machine = Machine(self, name)
        self.cleanup.callback(machine.close)

        port = f"port{machine.network.holder.pid}"
        self.switch.ip(
            f"link add {port} type veth peer name eth0 netns {machine.network.holder.pid}",
            f"link set {port} master switch up",
        )
        machine.network.ip("link set lo up", "link set eth0 up")
        machine.set_address(number)

        try:
            machine.boot()
        except Unusable as reason:
            machine.cut_power()
            pytest.skip(f"no systemd of its own: {reason}")
        return machine


@pytest.fixture
def systemd_lab(tmp_path: Path) -> Iterator[SystemdLab]:
    if os.geteuid() != 0 or not all(map(shutil.which, ("mmdebstrap", "ip"))):
        pytest.skip("needs root, mmdebstrap and iproute2")
    install_debian()
    with ExitStack() as cleanup:
        yield SystemdLab(tmp_path, cleanup)
