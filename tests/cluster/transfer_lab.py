"""A cluster for following the bytes of snapshots, for tests and benches.

The user submits on the coordinator's host, which has a worker too. Each further worker is a network namespace that
sees an empty folder in place of the user's home.
"""

from __future__ import annotations

import json
import shlex
import subprocess
from pathlib import Path

from lote_cluster import wait_for
from rig.network import Host, Network
from rig.process import Process

WORKERS_MAX = 100


def sent(host: Host) -> int:
    """The bytes that a host has sent, with the headers of their packets."""
    (link,) = json.loads(host.ip("-json", "-statistics", "link", "show", "eth0"))
    return link["stats64"]["tx"]["bytes"]


class CoordinatorLab:
    """The coordinator and the user, without workers."""

    def __init__(self, network: Network, folder: Path, program: Path):
        self.network = network
        self.folder = folder
        self.home = folder / "home"
        self.project = self.home / "proj"

        self.project.mkdir(parents=True)
        (folder / "bin").mkdir()
        (folder / "bin/lote").symlink_to(program)
        path = f"{self.project}/.venv/bin:{folder}/bin:/usr/sbin:/usr/bin:/sbin:/bin"
        self.variables = {"PATH": path, "HOME": str(self.home), "LOTE_DATA_DIR": str(folder / "c")}

        self.own = network.add("own")
        self.shell("lote init")
        binds = "--batch-bind 0.0.0.0:11000 --blob-bind 0.0.0.0:11001"
        self.start(self.own, "coordinator", f"exec lote coordinator --advertise {self.own.address} {binds}")
        self.token = self.shell(f"lote token create --uses {WORKERS_MAX}").split()[0]

    def add_coordinator(self, name: str) -> Host:
        """Adds a coordinator on a machine of its own. Its data folder has its name."""
        host = self.network.add(name)
        token = self.shell("lote token create --role coordinator").split()[0]
        options = f"--name {name} --data-dir {self.folder / name} --advertise {host.address} --join {token}"
        self.start(host, name, f"exec lote coordinator {options}")
        return host

    def start(self, host: Host, name: str, line: str) -> None:
        log = self.folder / f"{name}.log"
        variables = {**self.variables, "LOTE_LOG": "info"}
        process = Process(host, ["unshare", "--mount", "--uts", "sh", "-ec", line], log, variables)
        wait_for(line, lambda: " is up" in log.read_text() or not process.is_running(), 60)
        assert process.is_running(), process.log_tail()

    def shell(self, line: str) -> str:
        """Runs a line as the user, in the project, and returns its standard output."""
        with self.own.entered():
            done = subprocess.run(
                ["sh", "-ec", line], cwd=self.project, env=self.variables, capture_output=True, text=True, check=False
            )
        assert done.returncode == 0, f"{line}: {done.stdout}{done.stderr}"
        return done.stdout


class TransferLab(CoordinatorLab):
    def __init__(self, network: Network, folder: Path, program: Path):
        super().__init__(network, folder, program)
        self.workers: list[Host] = []

        self.start_worker(self.own, program)
        self.shell("lote pool create main --machines --here --wait")

    def add_worker(self, program: Path | None = None) -> Host:
        """Adds a machine that lacks the user's home. Its name and label are `w0`, `w1` and so on."""
        host = self.add_machine()
        self.join(host, program)
        return host

    def add_machine(self) -> Host:
        """Adds a machine that has no worker until `join` starts one."""
        return self.network.add(f"w{len(self.workers)}")

    def join(self, host: Host, program: Path | None = None) -> None:
        self.workers.append(host)
        setup = f"hostname {host.name}; mount -t tmpfs none {self.home};"
        self.start_worker(host, program or self.folder / "bin/lote", setup)

    def start_worker(self, host: Host, program: Path, setup: str = "") -> None:
        options = f"--name {host.name} --label {host.name} --task-users worker --join {self.token}"
        command = f"{shlex.quote(str(program))} worker --data-dir {self.folder / host.name} {options}"
        self.start(host, host.name, f"{setup} exec {command}")

        def have_all_joined() -> bool:
            return self.shell("lote status --output json").count('"joined"') > len(self.workers)

        wait_for(f"the worker {host.name}", have_all_joined, 60, interval=0.05)

    def project_bytes(self) -> int:
        return int(self.shell("du -sb .").split()[0])

    def evict_chunks(self, host: Host) -> None:
        """Empties a worker's chunk cache, and leaves its unpacked snapshots."""
        chunks = list((self.folder / host.name).glob("chunks/chunks/*/*"))
        assert chunks, f"{host} has no chunks"
        for chunk in chunks:
            chunk.unlink()
