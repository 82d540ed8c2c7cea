"""A sound lab for `lote doctor`, whose machines can be broken while they run. n2 has NVIDIA's GPUs, and n3 has one of AMD's."""

from __future__ import annotations

import json
import shlex
import sysconfig
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from lote_cluster import wait_for
from multi_user_lab import Lab
from rig.network import run
from rig.process import Process
from slurm_lab import SENDMAIL

LIBRARIES = f"/usr/lib/{sysconfig.get_config_var('MULTIARCH')}"
#: Gives a machine its own devices, libraries and settings of systemd, so that nothing changes outside its namespaces.
SET_UP = """
mkdir -p $DATA /run/dev /run/upper /run/work; mount --bind -o nosuid $DATA $DATA
mount -t tmpfs -o mode=755 dev /run/dev; cp -a /dev/null /dev/zero /dev/urandom /run/dev; mkdir -m 1777 /run/dev/shm
mount --bind /run/dev /dev
mount -t overlay -o lowerdir=$LIB,upperdir=/run/upper,workdir=/run/work libraries $LIB
rm -f $LIB/libpmix.so*; cp $LAB/gpus.so $LIB/libpmix.so.2
mount -t tmpfs -o mode=755 systemd /etc/systemd; mkdir /etc/systemd/system
printf '[Login]\\nRemoveIPC=no\\n' >/etc/systemd/logind.conf
printf '[Install]\\nWantedBy=multi-user.target\\n' >/etc/systemd/system/lote-worker.service
mkdir /etc/systemd/system/multi-user.target.wants
ln -s ../lote-worker.service /etc/systemd/system/multi-user.target.wants
if [ -e /usr/sbin/sendmail ]; then mount --bind /dev/null /usr/sbin/sendmail; fi
ulimit -l 64; unset LOTE_GPUS
"""
EQUIPMENT = {
    "n2": "cp $LAB/gpus.so $LIB/libcuda.so.1; cp $LAB/gpus.so $LIB/libnvidia-ml.so.1; PATH=$LAB/mail:$PATH",
    "n3": """
        cp $LAB/gpus.so $LIB/libamdhip64.so.6; mount -t tmpfs -o mode=755 class /sys/class
        mkdir -p /sys/class/kfd/kfd/topology/nodes/1 /sys/class/drm/renderD128/device /dev/dri
        printf 'simd_count 440\\ndrm_render_minor 128\\n' >/sys/class/kfd/kfd/topology/nodes/1/properties
        echo 25769803776 >/sys/class/drm/renderD128/device/mem_info_vram_total
        install -m 666 /dev/null /dev/kfd; install -m 666 /dev/null /dev/dri/renderD128
    """,
}
#: What systemd shows of a running unit. The worker must not see it at its start, or it would ask systemd for a scope.
BOOTED = "mkdir -p /run/systemd/system /run/systemd/units; ln -s 1 /run/systemd/units/invocation:lote-worker.service"


class Report:
    def __init__(self, code: int, output: str, errors: str):
        assert not errors, errors
        self.code = code
        self.checks = json.loads(output)["checks"]

    def having(self, result: str) -> dict[tuple[str, str], str]:
        """The details and remedies, by machine and check."""
        found: dict[tuple[str, str], str] = {}
        for one in self.checks:
            if one["result"] == result:
                key = (one["host"], one["check"])
                found[key] = f"{found.get(key, '')}{one['detail']} / {one.get('remedy', '')}\n"
        return found


class DoctorLab(Lab):
    HOSTS = ("n1", "n2", "n3")

    def __init__(self, network, folder: Path):
        self.workers: dict[str, Process] = {}
        self.project = folder / "home/project"
        run("cc", "-shared", "-fPIC", "-o", f"{folder}/gpus.so", str(Path(__file__).with_name("gpu_runtimes.c")))
        (folder / "mail").mkdir()
        (folder / "mail/sendmail").write_text(SENDMAIL.format(home=folder / "home"))
        (folder / "mail/sendmail").chmod(0o755)

        super().__init__(network, folder)
        self.operate(f"install -d -o anna {self.project}; touch {folder}/bin/ompi_info")
        for name in self.HOSTS:
            self.on(name, BOOTED)

    def script(self, name: str, lines: str) -> str:
        return f"LAB={self.folder} DATA={self.folder}/w-{name} LIB={LIBRARIES} PROJECT={self.project}\n{lines}"

    def keep(self, machine, line: str) -> None:
        if not line.startswith("lote worker"):
            super().keep(machine, line)
            return

        name = machine.host.name
        script = self.script(name, f"{SET_UP}\n{EQUIPMENT.get(name, '')}\nexec {self.worker_line(name, line)}")
        worker = machine.start(f"sh -ec {shlex.quote(script)}", self.folder / f"{name}.log", self.operator)
        self.workers[name] = worker
        wait_for(name, lambda: " is up" in worker.log.read_text() or not worker.is_running(), 60)
        assert worker.is_running(), worker.log_tail()

    def worker_line(self, name: str, line: str) -> str:
        return line

    def on(self, name: str, lines: str) -> None:
        """Runs lines as root in the namespaces of a worker."""
        enter = ["nsenter", "--target", str(self.workers[name].pid), "--mount", "--net", "--uts"]
        run(*enter, "sh", "-ec", self.script(name, lines))

    @contextmanager
    def broken(self, name: str, damage: str, repair: str) -> Iterator[None]:
        self.on(name, damage)
        try:
            yield
        finally:
            self.on(name, repair)

    def type(self, user: str, lines: str) -> tuple[int, str, str]:
        return self.person(user, f"cd {self.project}; {lines}", machine=0)

    def doctor(self, options: str = "", user: str = "anna", variables: str = "") -> Report:
        return Report(*self.type(user, f"{variables} lote doctor --output json {options}"))

    def jobs(self) -> list[str]:
        return [line for line in self.operate("lote job list").splitlines() if "doctor-" in line]

    def leftovers(self) -> list[str]:
        cached = [path for path in self.project.parent.glob(".*/**/*") if "folders" in path.parts and path.is_file()]
        _, stored, _ = self.type("anna", "lote storage ls lote-snapshots-$(id -u)")
        blobs = [word for word in stored.split() if len(word) >= 64]
        return [*self.jobs(), *blobs, *map(str, [*self.project.iterdir(), *cached])]
