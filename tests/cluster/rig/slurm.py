"""A real Slurm: its controller on a login node, and compute nodes that are further hosts of the network.

Debian's packages are unpacked and not installed, because `sbatch` on the machine's PATH would hide Lote's own.
"""

from __future__ import annotations

import fcntl
import os
import shlex
import shutil
import subprocess
import sysconfig
import tempfile
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from lote_cluster import wait_for

from rig import names
from rig.network import Host
from rig.process import Process

UNPACKED = Path(__file__).parents[3] / "target/clients/debian-slurm"
PACKAGES = ["slurm-client", "slurmctld", "slurmd", "slurm-wlm-basic-plugins", "munge"]
COMMANDS = ["sbatch", "squeue", "scancel", "scontrol", "sinfo"]
FREEZER = Path("/sys/fs/cgroup/freezer")

#: Starts a program as root on a host of the cluster, with the cluster's users and home folders.
Starter = Callable[[Host, list[str]], Process]


def lacking() -> str | None:
    """Fetches Slurm unless an earlier run has. Returns why that is impossible, or None."""
    if shutil.which("apt-get") is None:
        return "it needs apt-get, to fetch Debian's Slurm"

    UNPACKED.parent.mkdir(parents=True, exist_ok=True)
    with UNPACKED.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        try:
            if not UNPACKED.exists():
                _fetch()
        except subprocess.CalledProcessError as error:
            return f"Debian's Slurm could not be fetched: {error.stderr.strip()}"
    return None


def _fetch() -> None:
    """Unpacks the packages, and those of their dependencies that the machine lacks."""
    with tempfile.TemporaryDirectory(dir=UNPACKED.parent) as downloads:

        def run(*command: str) -> str:
            return subprocess.run(command, cwd=downloads, capture_output=True, text=True, check=True).stdout

        plan = run("apt-get", "install", "--simulate", "--no-install-recommends", *PACKAGES)
        needed = [line.split()[1] for line in plan.splitlines() if line.startswith("Inst ")]
        run("apt-get", "download", "-qq", *needed, *PACKAGES)

        for package in Path(downloads).glob("*.deb"):
            run("dpkg", "--extract", package.name, "root")

        # Slurm's daemons ignore GPUs unless they run under their usual names.
        for daemon in Path(downloads, "root/usr/sbin").glob("*-wlm"):
            daemon.rename(daemon.with_name(daemon.name.removesuffix("-wlm")))
        Path(downloads, "root").rename(UNPACKED)


@dataclass(frozen=True)
class Job:
    """A job as Slurm records it. Times are whole seconds since 1970, and None until they have passed."""

    id: str
    name: str
    state: str
    node: str
    submitted: int
    started: int | None
    ended: int | None

    @property
    def is_live(self) -> bool:
        return self.state in ("PENDING", "CONFIGURING", "RUNNING", "COMPLETING")


class Slurm:
    """The nodes declare more cores than the machine has, so that many allocations can wait side by side.

    The partition `main` runs jobs, and those of `closed` stay pending. Each node has two GPUs without a driver.
    """

    def __init__(self, folder: Path, login: Host, nodes: list[Host], cores: int = 32):
        self.folder = folder / "slurm"
        self.login = login
        self.nodes = nodes
        self.cores = cores
        #: The folder with Slurm's commands, for the PATH of the cluster's users.
        self.bin = self.folder / "bin"
        #: `sbatch` adds a line with its time since boot and its arguments, and so do `squeue` and `scancel`.
        self.calls_log = self.folder / "calls"

        # The copy is readable by all users, wherever the checkout is.
        self._root = self.folder / "root"
        self._libraries = self._root / "usr/lib" / sysconfig.get_config_var("MULTIARCH")
        self._configuration = self.folder / "slurm.conf"
        self._munge_socket = self.folder / "munge.socket"
        self._cgroup = FREEZER / names.new_prefix() if FREEZER.is_dir() else None

        shutil.copytree(UNPACKED, self._root, symlinks=True, ignore=shutil.ignore_patterns("share"))
        self._write_configuration()
        self._write_commands()

    def start(self, start_on: Starter) -> None:
        key = self.folder / "munge.key"
        key.touch(mode=0o600)
        key.write_bytes(os.urandom(128))

        files = [f"--{kind}-file={self.folder}/munge.{kind}" for kind in ("key", "pid", "log", "seed")]
        start_on(self.login, self._daemon("munged", "--foreground", "--force", f"-S{self._munge_socket}", *files))
        wait_for("munged", self._munge_socket.exists, 60)

        start_on(self.login, self._daemon("slurmctld", "-D"))
        step_daemon = self._program("slurmstepd")
        for node in self.nodes:
            start_on(node, self._daemon("slurmd", "-D", "-N", node.name, "-d", step_daemon))

        wait_for("Slurm's nodes", lambda: len(self._idle_nodes()) == len(self.nodes), 120)

    def remove_cgroups(self) -> None:
        """Call it after the processes of the nodes have ended."""
        if self._cgroup is not None:
            for folder, _, _ in os.walk(self._cgroup, topdown=False):
                with suppress(OSError):
                    os.rmdir(folder)

    def run(self, command: str, *arguments: str, check: bool = True) -> str:
        """Runs one of Slurm's commands as root, without a line in `calls_log`."""
        words = ["env", "SLURM_TIME_FORMAT=%s", *self._variables(), f"{self._root}/usr/bin/{command}", *arguments]
        with self.login.entered():
            done = subprocess.run(words, capture_output=True, text=True, timeout=120, check=False)
        assert done.returncode == 0 or not check, f"{command}: {done.stderr}"
        return done.stdout

    def jobs(self) -> list[Job]:
        """All jobs that were ever submitted, the oldest first."""
        listed = self.run("squeue", "--noheader", "--states=all", "--sort=i", "--format=%i|%j|%T|%N|%V|%S|%e")

        jobs = []
        for line in listed.splitlines():
            job_id, name, state, node, submitted, started, ended = line.split("|")
            has_started = bool(node) or state == "COMPLETING"
            has_ended = state not in ("PENDING", "CONFIGURING", "RUNNING")
            times = [int(submitted), int(started) if has_started else None, int(ended) if has_ended else None]
            jobs.append(Job(job_id, name, state, node, *times))
        return jobs

    def calls(self, command: str, containing: str) -> list[float]:
        """When the cluster's users have run a command with these words in its arguments."""
        lines = [line.split(" ", 2) for line in self.calls_log.read_text().splitlines()]
        return [float(time) for time, name, arguments in lines if name == command and containing in arguments]

    def _idle_nodes(self) -> list[str]:
        return self.run("sinfo", "--noheader", "--Node", "-p", "main", "--states=idle", check=False).splitlines()

    def _variables(self) -> list[str]:
        libraries = f"{self._libraries}:{self._libraries}/slurm-wlm"
        return [f"LD_LIBRARY_PATH={libraries}", f"SLURM_CONF={self._configuration}"]

    def _program(self, name: str) -> str:
        return f"{self._root}/usr/sbin/{name}"

    def _daemon(self, name: str, *arguments: str) -> list[str]:
        return ["env", *self._variables(), self._program(name), *arguments]

    def _write_commands(self) -> None:
        self.bin.mkdir()
        self.calls_log.touch()
        self.calls_log.chmod(0o666)

        for name in COMMANDS:
            command = shlex.join(["env", *self._variables(), f"{self._root}/usr/bin/{name}"])
            record = f'read now _ </proc/uptime; echo "$now {name} $*" >>{self.calls_log}'
            # Debian's `sh` would drop the exported functions that `sbatch` passes on.
            (self.bin / name).write_text(f'#!/bin/bash\n{record}\nexec {command} "$@"\n')
            (self.bin / name).chmod(0o755)

    def _write_configuration(self) -> None:
        for folder in ["state", *(f"spool/{node.name}" for node in self.nodes)]:
            (self.folder / folder).mkdir(parents=True)

        nodes = [
            f"NodeName={node.name} NodeAddr={node.address} CPUs={self.cores} RealMemory=65536 Gres=gpu:a100:2"
            for node in self.nodes
        ]
        settings = [
            "ClusterName=uni",
            f"SlurmctldHost={self.login.name}({self.login.address})",
            "SlurmUser=root",
            f"AuthInfo=socket={self._munge_socket}",
            f"PluginDir={self._libraries}/slurm-wlm",
            f"StateSaveLocation={self.folder}/state",
            f"SlurmdSpoolDir={self.folder}/spool/%n",
            f"SlurmctldPidFile={self.folder}/controller.pid",
            f"SlurmdPidFile={self.folder}/%n.pid",
            # Sites track processes with cgroups. Slurm then sends SIGTERM only to the job script.
            f"ProctrackType=proctrack/{'cgroup' if self._cgroup else 'linuxproc'}",
            "TaskPlugin=task/none",
            "MpiDefault=none",
            "MailProg=/bin/true",
            "SlurmdParameters=config_overrides",
            "ReturnToService=2",
            "SelectType=select/cons_tres",
            "SelectTypeParameters=CR_CPU_Memory",
            "DefMemPerCPU=1000",
            # Slurm kills a job that exceeds its memory.
            "JobAcctGatherType=jobacct_gather/linux",
            "JobAcctGatherFrequency=task=3",
            "JobAcctGatherParams=OverMemoryKill",
            "GresTypes=gpu",
            # A job starts as soon as a node is free, and stays in the list until the test ends.
            "SchedulerParameters=batch_sched_delay=0,sched_min_interval=0,sched_interval=1",
            "MinJobAge=7200",
            "MessageTimeout=60",
            *nodes,
            "PartitionName=main Nodes=ALL Default=YES MaxTime=24:00:00 State=UP",
            "PartitionName=closed Nodes=ALL MaxTime=24:00:00 State=DOWN",
        ]
        self._configuration.write_text("\n".join(settings) + "\n")

        for number, device in enumerate(["/dev/null", "/dev/zero"]):
            (self.folder / f"nvidia{number}").symlink_to(device)
        (self.folder / "gres.conf").write_text(
            f"Name=gpu Type=a100 File={self.folder}/nvidia[0-1] Flags=nvidia_gpu_env\n"
        )

        if self._cgroup is not None:
            self._cgroup.mkdir()
            (self.folder / "cgroup").mkdir()
            (self.folder / "cgroup/freezer").symlink_to(self._cgroup)
            (self.folder / "cgroup.conf").write_text(f"CgroupPlugin=cgroup/v1\nCgroupMountpoint={self.folder}/cgroup\n")
