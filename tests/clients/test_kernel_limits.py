"""The kernel holds tasks to their claims. Many machines lack the controllers of cgroup v2, so this boots systemd under qemu."""

from __future__ import annotations

import platform
import re
import shutil
import subprocess
from pathlib import Path

import pytest
from lote_cluster import binary

pytestmark = [pytest.mark.once, pytest.mark.timeout(900)]

HERE = Path(__file__).parent
PROGRAMS = ["/lib/systemd/systemd", "/bin/systemctl", "/usr/bin/systemd-run", "/usr/bin/pgrep"]
SERVICE = "[Unit]\nDefaultDependencies=no\n[Service]\nStandardOutput=tty\n"
UNITS = {
    "accidents": "ExecStart=/bin/sh /accidents.sh",
    "lote": "ExecStart=/bin/lote up --data-dir /data --workers 1\nKillMode=process\nDelegate=yes",
}


def lay_out(root: Path) -> None:
    def copy(source, name: str) -> None:
        (root / name[1:]).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(source, root / name[1:])

    programs = [*PROGRAMS, *map(str, Path("/usr/lib/systemd").glob("systemd-executor"))]
    libraries = subprocess.check_output(["ldd", binary(), *programs], text=True)
    for path in {*programs, *re.findall(r"(/\S+) \(0x", libraries)}:
        copy(path, path)
    copy(shutil.which("busybox"), "/bin/busybox")
    copy(HERE / "programs/accidents.sh", "/accidents.sh")
    subprocess.run(["strip", "-o", root / "bin/lote", binary()], check=True)
    for name in set(subprocess.check_output(["busybox", "--list"], text=True).split()) - {"busybox"}:
        (root / "bin" / name).symlink_to("busybox")
    for folder in ("etc/systemd/system", "proc", "sys", "dev", "run", "tmp"):
        (root / folder).mkdir(parents=True)
    (root / "etc/machine-id").write_text("1" * 32 + "\n")
    for name, text in UNITS.items():
        (root / f"etc/systemd/system/{name}.service").write_text(f"{SERVICE}{text}\n")


def test_ordinary_accidents_stay_inside_their_task(tmp_path):
    kernels = [*HERE.parents[1].glob("target/kernel/boot/vmlinuz-*"), *Path("/boot").glob("vmlinuz-*")]
    needed = ["qemu-system-x86_64", "busybox", *PROGRAMS]
    if platform.machine() != "x86_64" or not kernels or not all(map(shutil.which, needed)):
        pytest.skip("needs x86-64, a kernel in /boot, qemu-system-x86, busybox-static and systemd")
    lay_out(tmp_path / "root")
    subprocess.run("find . | busybox cpio -o -H newc -R 0:0 > ../initrd", shell=True, cwd=tmp_path / "root", check=True)
    options = "console=ttyS0 quiet panic=-1 rdinit=/lib/systemd/systemd systemd.unit=accidents.service"
    machine = ["-cpu", "max", "-smp", "2", "-m", "4096", "-nic", "none", "-display", "none", "-no-reboot"]
    boot = ["-kernel", kernels[0], "-initrd", "initrd", "-append", options, "-serial", "file:console"]
    subprocess.run(["qemu-system-x86_64", *machine, *boot], cwd=tmp_path, check=True, timeout=800)
    said = (tmp_path / "console").read_text(errors="replace")
    print(said)
    results = dict(re.findall(r"RESULT (\w+): ?(.*)", said))
    assert " kernel" in results.pop("hosts")
    for name in ("memory", "shm", "observed"):
        assert "over its 100 MiB of memory" in results.pop(name)
    assert "`data` has changed" in results.pop("yama")
    assert re.fullmatch(r"2 max \d+", results.pop("plain"))
    expected = {"taskset": "1", "next": "fits", "moved": "1", "back": "0-1", "daemon": ""}
    assert results == expected | {"restarted": "1", "survived": "sleep"}
