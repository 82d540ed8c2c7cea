"""A real Slurm behind a real sshd, and personal queues that each have it as a remote."""

from __future__ import annotations

import os
import re
import signal
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest
from lote_cluster import wait_for
from rig import names, slurm
from rig.network import Network
from rig.remote_site import SYSTEM_PATH, RemoteSite, Typed
from rig.slurm import Job, Slurm

PATIENCE = 180

#: Runs its arguments after the first, which names the task. It records the start and the end outside the snapshot.
RECORD = """#!/bin/sh
task=$1
shift
note() {{ echo "$1 $task $LOTE_HOST $(date +%s.%N)" >>{events}; }}
note start
"$@" && note end
"""


class SlurmSite:
    def __init__(self, network: Network, folder: Path):
        self.folder = folder
        self.ssh = RemoteSite(network, folder, path=f"{folder}/slurm/bin:{SYSTEM_PATH}")
        nodes = [self.ssh.add_node(name).host for name in ("n1", "n2")]
        self.slurm = Slurm(folder, self.ssh.login.host, nodes)

    def add_queue(self, name: str) -> Queue:
        """A further workstation with a running queue. Its remote will have this name."""
        queue = Queue(self, name)
        queue.workstation.run("lote up --detach")
        return queue


@contextmanager
def slurm_site() -> Iterator[SlurmSite]:
    folder = names.temporary_folder() / names.new_prefix()
    folder.mkdir()

    site = None
    try:
        with Network() as network:
            site = SlurmSite(network, folder)
            site.slurm.start(site.ssh.start_as_root)
            yield site
    finally:
        if site is not None:
            site.slurm.remove_cgroups()
        names.remove_folder(folder)


@dataclass(frozen=True)
class Run:
    """One start of a task through `./record`. Times are seconds since 1970."""

    task: str
    allocation: str
    started: float
    #: None unless the task has succeeded.
    ended: float | None


class Queue:
    """A personal queue on its own workstation. Its commands run in the folder `project`."""

    def __init__(self, site: SlurmSite, name: str):
        self.site = site
        self.name = name
        self.workstation = site.ssh.add_workstation(f"of-{name}")
        self.project = self.workstation.user.home / "project"

        self._events = site.folder / f"{name}.events"
        self._events.touch()
        self._events.chmod(0o666)
        self.write("record", RECORD.format(events=self._events)).chmod(0o755)

    def write(self, path: str, text: str) -> Path:
        return self.workstation.user.write(f"project/{path}", text)

    def write_random(self, path: str, size: int) -> None:
        """A file that no compression makes smaller."""
        self.write(path, "").write_bytes(os.urandom(size))

    def run(self, lines: str, check: bool = True) -> str:
        return self.workstation.run(f"cd project\n{lines}", check).stdout

    def add_remote(self, options: str, check: bool = True) -> Typed:
        return self.workstation.type(f"lote remote add uni --name {self.name} --slurm {options}", check)

    def disconnect(self) -> None:
        """Ends the login. The next one needs the second factor."""
        (ssh,) = self.workstation.processes("ssh -T")
        names.send_signal(ssh, signal.SIGKILL)
        self.wait_for_summary("to sign in again")

    def reconnect(self) -> Typed:
        return self.workstation.type(f"lote remote add {self.name}")

    def submit(self, job: str, words: str) -> None:
        self.run(f"lote submit --remote {self.name} --id {job} {words}")

    def wait_for_job(self, job: str, seconds: float = PATIENCE) -> None:
        """Waits until the job has ended, which must be a success."""
        wait = f"timeout 60 lote job wait {job} >/dev/null || echo $?"
        outcome = wait_for(f"job {job}", lambda: (code := self.run(wait).strip()) != "124" and [code], seconds)
        assert outcome == [""], self.run(f"lote show {job}; lote logs {job} --failed", check=False)

    def status(self) -> dict:
        return self.workstation.remote(self.name)

    def wait_for_summary(self, text: str) -> dict:
        """Waits until `lote remote list` says this about the remote."""
        last = {}

        def says_it() -> bool:
            last.update(self.status())
            return text in last["summary"]

        try:
            wait_for(f"`{text}`", says_it, PATIENCE, interval=1)
        except AssertionError as error:
            raise AssertionError(f"{error}\n{last}") from None
        return last

    def allocations(self) -> list[Job]:
        """All allocations that the remote has ever had, as Slurm records them."""
        return [job for job in self.site.slurm.jobs() if job.name.startswith(f"lote-{self.name}-")]

    def live_allocations(self) -> list[Job]:
        return [job for job in self.allocations() if job.is_live]

    def wait_for_no_allocation(self, seconds: float = PATIENCE) -> None:
        wait_for("the end of all allocations", lambda: not self.live_allocations(), seconds, interval=1)

    def remote_folder(self) -> Path:
        (folder,) = [folder for folder in self.site.ssh.remote_folders() if folder.name.endswith(f"-{self.name}")]
        return folder

    def wait_for_starts(self, count: int) -> list[Run]:
        wait_for(f"{count} starts", lambda: self._events.read_text().count("start ") >= count, PATIENCE)
        return self.runs()

    def runs(self) -> list[Run]:
        """Every start of a task through `./record`, in order."""
        events = [line.split() for line in self._events.read_text().splitlines()]
        ends = {(task, worker): float(time) for kind, task, worker, time in events if kind == "end"}
        allocation_of = self._allocations_by_worker()

        return [
            Run(task, allocation_of[worker], float(time), ends.get((task, worker)))
            for kind, task, worker, time in events
            if kind == "start"
        ]

    def _allocations_by_worker(self) -> dict[str, str]:
        logs = (self.remote_folder() / "logs").glob("*.log")
        found = {log.stem: re.search(r"^worker (\S+) ", log.read_text(), re.MULTILINE) for log in logs}
        return {match[1]: allocation for allocation, match in found.items() if match}


@pytest.fixture(scope="module")
def site():
    if lacking := slurm.lacking():
        pytest.skip(f"a real Slurm cannot run here: {lacking}")

    with slurm_site() as site:
        yield site


@pytest.fixture
def queue(site):
    queue = site.add_queue(f"uni{len(site.ssh.workstations)}")
    yield queue

    # pytest shows this only if the test has failed.
    print(queue.run("lote remote list; lote queue", check=False))
    for log in site.ssh.user.home.glob(f".cache/lote/remotes/*-{queue.name}/logs/*"):
        print(f"--- {log.name}\n{log.read_text()[-2000:]}")
    queue.run("lote down", check=False)
