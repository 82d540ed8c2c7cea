"""Lote runs tasks on a kernel that lacks `pidfd_open` and `openat2`."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest
from harness.one_job import with_a_job
from jobs import failure_of, shell
from lote_cluster import wait_for
from old_kernel import OPENAT2, PIDFD_OPEN
from sdk import Output

pytestmark = pytest.mark.once


def test_a_kernel_without_the_newest_calls(own_cluster, gate):
    """Tasks end when they are told to, and have their files and outputs."""
    cluster = own_cluster("old")
    plain = cluster.command()
    script = str(Path(__file__).with_name("old_kernel.py"))
    cluster.command = lambda: [sys.executable, script, f"{PIDFD_OPEN},{OPENAT2}", *plain]
    cluster.start()
    job = with_a_job(cluster)
    from blobs import Blobs

    with Blobs(cluster.endpoints).new_container("results") as container:
        task = job.run(
            shell("mkdir d; echo 42 > d/r.txt; ln -s d/r.txt s"), outputs=[Output("**/*", container.url("rcw"))]
        )
        job.succeeded(task)
        assert container.contents() == {"d/r.txt": b"42\n", "s": b"42\n"}
    assert job.read(task.id, "wd/s") == b"42\n"
    endless = job.add(shell(f"echo begun; exec {gate.wait}"))
    wait_for("its process", gate.waiting)
    job.sdk.terminate_task("j", endless)
    failure_of(job.completed(endless), "TaskEnded")
    wait_for("the end of its process", lambda: not gate.waiting())
