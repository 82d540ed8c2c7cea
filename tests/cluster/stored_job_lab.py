"""A cluster for following the files of stored jobs, for tests and benches."""

from __future__ import annotations

import os

from rig.network import Host
from transfer_lab import CoordinatorLab


class StoredJobLab(CoordinatorLab):
    def create_pool(
        self, hosts: list[Host], slots: int, worker_options: str = "", setups: dict[str, str] | None = None
    ) -> None:
        """Starts a worker on each host, and creates a pool that has one node on each.

        `setups` has shell commands that run before a worker, by the name of its host.
        """
        options = f"--cores 8 --memory 20000 --task-users worker --join {self.token} {worker_options}"
        for host in hosts:
            identity = f"--name {host.name} --data-dir {self.folder / host.name}"
            setup = (setups or {}).get(host.name, "")
            self.start(host, host.name, f"{setup} exec lote worker {identity} {options}")
        self.shell(f"lote pool create main --nodes {len(hosts)} --size standard_f8s_v2 --slots {slots} --wait")

    def store(self, container: str, sizes: dict[str, int]) -> None:
        """Stores files of random bytes. The project keeps them in a folder with the container's name."""
        folder = self.project / container
        folder.mkdir()
        for name, size in sizes.items():
            (folder / name).write_bytes(os.urandom(size))
        self.shell(f"lote storage cp ./{container} lote:{container}")
