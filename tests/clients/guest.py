"""A Debian machine under qemu, with a disk, systemd and an NFS server. It has no network card, and needs no KVM."""

from __future__ import annotations

import base64
import os
import platform
import shutil
import subprocess
from pathlib import Path

PACKAGES = (
    "passwd,systemd-sysv,libpam-systemd,udev,dbus,kmod,mount,procps,nfs-kernel-server,"
    "linux-image-cloud-amd64,tiny-initramfs"
)
#: Runs the scripts that arrive on the second serial port. Each script and each answer is one line.
AGENT = """exec < /dev/ttyS1 > /dev/ttyS1
stty raw -echo
echo booted
while read -r script; do
    echo "$script" | base64 -d > /run/script
    bash -e /run/script < /dev/null > /run/said 2>&1
    echo "$? $(base64 -w0 /run/said)"
done
"""
FILES = {
    "agent.sh": AGENT,
    "etc/systemd/system/agent.service": "[Unit]\nAfter=remote-fs.target\n[Service]\nExecStart=/bin/sh /agent.sh\n",
    # After a restart, an NFS server otherwise lets no client open a file for 90 s.
    "etc/nfs.conf": "[nfsd]\ngrace-time=10\nlease-time=10\n",
    "etc/hostname": "node1\n",
    "etc/hosts": "127.0.0.1 localhost node1 node2\n",
}


def is_possible() -> bool:
    tools = ("qemu-system-x86_64", "mmdebstrap", "mke2fs")
    return platform.machine() == "x86_64" and os.geteuid() == 0 and all(map(shutil.which, tools))


def install_debian(root: Path) -> None:
    initrd = "mktirfs -o /boot/initrd -m no -M no --include-modules=virtio_pci,virtio_blk"
    hook = f'chroot "$1" {initrd} $(ls "$1/lib/modules")'
    options = ["--quiet", "--variant=essential", f"--include={PACKAGES}", f"--customize-hook={hook}"]
    subprocess.run(["mmdebstrap", *options, "bookworm", root], check=True)


class Guest:
    def __init__(self, root: Path, folder: Path):
        """Boots a disk with the content of `root`."""
        for name, text in FILES.items():
            (root / name).write_text(text)
        disk = folder / "disk"
        subprocess.run(["mke2fs", "-q", "-t", "ext4", "-d", root, disk, "4G"], check=True)

        self.console = folder / "console"
        options = "root=/dev/vda rw console=ttyS0 mitigations=off systemd.wants=agent.service"
        machine = ["-smp", "3", "-m", "2048", "-nic", "none", "-display", "none", "-monitor", "none"]
        boot = ["-kernel", root / "vmlinuz", "-initrd", root / "boot/initrd", "-append", options]
        devices = ["-drive", f"file={disk},format=raw,if=virtio,cache=unsafe"]
        ports = ["-serial", f"file:{self.console}", "-serial", "stdio"]
        command = ["qemu-system-x86_64", *machine, *boot, *devices, *ports]
        self.qemu = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)

    def wait_for_boot(self) -> None:
        while not (line := self._line()).endswith(b"booted\n"):
            code, _, output = line.partition(b" ")
            assert code != b"1", base64.b64decode(output).decode(errors="replace")

    def run(self, script: str) -> str:
        """Runs a script as root, and returns its output."""
        self._send(script)
        code, _, output = self._line().partition(b" ")
        said = base64.b64decode(output).decode(errors="replace")
        assert code == b"0", f"{script}\n{said}"
        return said

    def reboot(self, script: str = "systemctl reboot || true") -> None:
        self._send(script)
        self.wait_for_boot()

    def close(self) -> None:
        self.qemu.kill()
        self.qemu.communicate()
        print(self.console.read_text(errors="replace")[-4000:])

    def _send(self, script: str) -> None:
        self.qemu.stdin.write(base64.b64encode(script.encode()) + b"\n")
        self.qemu.stdin.flush()

    def _line(self) -> bytes:
        line = self.qemu.stdout.readline()
        assert line, "qemu has ended"
        return line
