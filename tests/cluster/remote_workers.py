"""Finds and kills the temporary workers of a remote."""

from __future__ import annotations

import signal

from lote_cluster import wait_for
from rig import names
from rig.remote_site import Machine, Workstation

WORKER = "worker --temporary"


def kill(machine: Machine, command: str) -> int:
    (pid,) = machine.processes(command)
    names.send_signal(pid, signal.SIGKILL)
    return pid


def wait_for_worker(workstation: Workstation, name: str, other_than: str = "") -> str:
    """Waits until the remote has exactly one worker, which is connected. Returns its name."""

    def find() -> str | None:
        workers = workstation.remote(name)["workers"]
        is_ready = len(workers) == 1 and workers[0]["isConnected"] and workers[0]["name"] != other_than
        return workers[0]["name"] if is_ready else None

    return wait_for("the remote's worker", find, 60)
