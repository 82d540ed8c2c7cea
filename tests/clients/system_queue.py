"""The personal queue of an ordinary user who has podman."""

from __future__ import annotations

import shutil
import subprocess

import pytest
from jobs import shell
from lote_cluster import Endpoints, binary
from system_images import Podman, busybox, podman_of

UP = "lote up --detach --batch-port 0 --blob-port 0 --cores 8"


class Queue:
    """The personal queue of an ordinary user who has the image `tiny`."""

    def __init__(self, podman: Podman):
        self.podman = podman
        podman.add_image("tiny", busybox("tiny"))
        shutil.copy(binary(), podman.folder / "lote")

    def __call__(self, line: str, code: int = 0) -> str:
        podman = self.podman
        command = podman.command("sh", "-ec", f"exec 2>&1; PATH={podman.folder}:$PATH; {line}")
        done = subprocess.run(
            command,
            env=podman.environment,
            cwd=podman.home,
            input="",
            capture_output=True,
            text=True,
            timeout=100,
            check=False,
        )
        assert done.returncode == code, f"{line}: {done.stdout}{done.stderr}"
        return done.stdout

    def endpoints(self) -> Endpoints:
        return Endpoints.read(next(self.podman.home.glob(".local/state/lote/*/lote.env")))


@pytest.fixture
def ann():
    with podman_of("user") as podman:
        queue = Queue(podman)
        yield queue
        queue("lote down")


def admin_start_task(sdk, script: str):
    task = sdk.start_task(shell(script))
    task.user_identity = sdk.identity(elevation="admin")
    return task
