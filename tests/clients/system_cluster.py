"""A `lote up` of root or of an ordinary user, which offers the tiny systems `one` and `two`."""

from __future__ import annotations

import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import sdk
from jobs import Job, shell
from lote_cluster import Cluster, binary, free_ports, wait_for
from system_images import Podman, busybox, podman_of

PATIENCE = 100
AGENTS = {"one": "ubuntu 22.04", "two": "debian 12"}
#: A start task that only root can run. It installs `greet`, and counts its own runs.
INSTALL = "echo echo hello from $(cat /etc/system) > /bin/greet && chmod +x /bin/greet && echo run >> /etc/runs"


class SystemCluster(Cluster):
    def __init__(self, podman: Podman):
        super().__init__("systems", workers=1, ports=free_ports(), cores=16, variables=dict(podman.environment))
        self.podman = podman
        self.home.chmod(0o755)
        # An ordinary user may be unable to reach the build folder.
        self.program = shutil.copy(binary(), self.home / "lote")
        self.data_dir.mkdir()

    def command(self) -> list[str]:
        images = [f"--node-image={agent}={name}" for name, agent in AGENTS.items()]
        return self.podman.command(str(self.program), *super().command()[1:], *images)

    def start(self, timeout: float = PATIENCE):
        self.sdk = sdk.load(super().start(timeout))
        self.admin = self.sdk.identity(elevation="admin")
        return self.endpoints

    def add_pool(self, id: str, system: str = "one", start: str = INSTALL, **members) -> Job:
        """Creates a pool, and a job of the same name. `start` runs as administrator."""
        start_task = self.sdk.start_task(shell(start))
        start_task.user_identity = self.admin
        image = (*sdk.UBUNTU[:3], f"batch.node.{AGENTS[system]}")
        members = {"nodes": 1, "slots": 4, "start_task": start_task, "image": image, **members}
        self.sdk.create_pool(self.sdk.pool(id, **members))
        self.sdk.create_job(self.sdk.job(id, id))
        return Job(self.sdk, id)

    def node(self, pool: str, state: str = "idle"):
        def find():
            nodes = self.sdk.list_nodes(pool)
            errors = [error.message for node in nodes for error in node.errors or []]
            assert state == "unusable" or not errors, "\n".join(errors)
            return next((node for node in nodes if node.state == state), None)

        return wait_for(f"a node of {pool} that is {state}", find, PATIENCE)

    def node_root(self, pool: str) -> Path:
        (root,) = self.data_dir.glob(f"workers/*/nodes/{self.sdk.list_nodes(pool)[0].id}/root")
        return root

    def delete_pools(self) -> None:
        """Also checks that nothing of them is left."""
        for pool in self.sdk.list_pools():
            self.sdk.delete_pool(pool.id)
        wait_for("the pools to be deleted", lambda: not self.sdk.list_pools(), PATIENCE)
        assert list(self.data_dir.glob("workers/*/nodes/*")) == []
        assert self.podman.containers() == []
        holders = map(os.path.realpath, Path("/var/lib/lote-node-ids").glob("*"))
        assert [node for node in holders if node.startswith(str(self.data_dir))] == []


@contextmanager
def system_cluster(who: str) -> Iterator[SystemCluster]:
    """A cluster that has not started yet, with a small disk of its own."""
    with podman_of(who) as podman:
        cluster = SystemCluster(podman)
        disk = cluster.data_dir / "workers"
        disk.mkdir()
        os.chown(cluster.data_dir, podman.user, podman.user)
        options = f"nosuid,size=256m,mode=755,uid={podman.user},gid={podman.user}"
        subprocess.run(["mount", "-t", "tmpfs", "-o", options, "lote-systems", disk], check=True)
        try:
            # An ordinary user's podman keeps the mounts that it sees at its first call.
            for name in AGENTS:
                podman.add_image(name, busybox(name))
            yield cluster
            cluster.stop(PATIENCE)
            assert podman.first_processes() == []
        finally:
            print(cluster.log_tail())
            subprocess.run(["umount", "--lazy", disk], check=True)
            cluster.remove()


def output_of(job: Job, script: str, **members) -> str:
    return job.succeeded(job.run_shell(script, PATIENCE, **members))
