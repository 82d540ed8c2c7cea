"""`lote demo` runs the workflow through a failover, and leaves nothing behind however it ends."""

from __future__ import annotations

import os
import platform
import re
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

import old_kernel
import pytest
from lote_cluster import binary, wait_for

pytestmark = pytest.mark.once

STEPS = [
    "1. Upload the data",
    "2. Upload the application",
    "3. Create a pool",
    "4. Create a job",
    "5. Add tasks",
    "6. Monitor the job and fetch the results",
]
RIGHT = "all counts match those computed locally"
UNSHARE_CALL = {"x86_64": 272, "aarch64": 97}


@pytest.fixture
def scratch():
    """The demo's `TMPDIR`. Its path is short, because the path of a Unix socket is limited."""
    with tempfile.TemporaryDirectory(prefix="demo-") as folder:
        yield Path(folder)


def start_demo(scratch: Path, *options, wrapper=()) -> subprocess.Popen:
    # The caller's variables are meant for another cluster, so the demo's members must not get them.
    variables = {**os.environ, "TMPDIR": str(scratch), "LOTE_JOIN": "no token", "LOTE_PROLOG": "false"}
    return subprocess.Popen(
        [*wrapper, binary(), "demo", *options],
        env=variables,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        start_new_session=True,
    )


def commands_in(folder: Path) -> list[str]:
    """The command lines of all processes that name a path in this folder."""
    listed = []
    for file in Path("/proc").glob("[0-9]*/cmdline"):
        try:
            listed.append(file.read_bytes().replace(b"\0", b" ").decode(errors="replace"))
        except OSError:
            continue
    return [command for command in listed if f"{folder}/" in command]


def read_until(demo: subprocess.Popen, text: str) -> str:
    printed = ""
    while text not in printed:
        line = demo.stdout.readline()
        assert line, f"the demo ended before it printed {text!r}: {printed}{demo.stderr.read()}"
        printed += line
    return printed


def test_the_workflow_survives_the_leader(scratch):
    demo = start_demo(scratch)
    printed = read_until(demo, STEPS[0])
    roles = sorted(command.split()[1] for command in commands_in(scratch))
    printed += demo.stdout.read()

    assert (demo.wait(), demo.stderr.read()) == (0, ""), printed
    assert roles == ["coordinator"] * 3 + ["keeper"] * 3 + ["worker"] * 3
    assert re.findall(r"(?m)^\d\. .*", printed) == STEPS
    killed, successor = re.search(r"Killing the leader, (\S+),.*\n +(\S+) took over", printed).groups()
    assert killed != successor
    assert RIGHT in printed

    package = int(re.search(r"is (\d+) bytes", printed)[1])
    from_workers, from_coordinator = map(int, re.search(r"got (\d+) bytes from each other and (\d+)", printed).groups())
    assert from_workers > 0
    # Each worker gets the package once, with the checksums of its chunks.
    assert from_workers + from_coordinator == pytest.approx(3 * package, rel=0.001)
    assert (commands_in(scratch), list(scratch.iterdir())) == ([], [])


def test_the_data_is_kept_on_request_and_no_namespace_is_needed(scratch):
    kept = scratch / "kept"
    (kept / "workers").mkdir(parents=True)
    (kept / "workers/mine").write_text("not the demo's")
    without_namespaces = [sys.executable, old_kernel.__file__, str(UNSHARE_CALL[platform.machine()])]

    demo = start_demo(scratch, "--data-dir", kept, wrapper=without_namespaces)
    printed, complaints = demo.communicate()

    assert (demo.returncode, complaints) == (0, ""), printed
    assert RIGHT in printed
    (folder,) = kept.glob("demo-*")
    assert f"are in {folder}." in printed
    assert len(list(folder.glob("*.log"))) == 6
    assert [file.name for file in (kept / "workers").iterdir()] == ["mine"]
    assert (commands_in(scratch), list(scratch.iterdir())) == ([], [kept])


def test_a_nearly_full_disk_is_reported(scratch):
    mount = ["mount", "-t", "tmpfs", "-o", "size=4g,nr_inodes=64000", "tmpfs", scratch]
    if subprocess.run(mount, check=False).returncode != 0:
        pytest.skip("small disks need root")
    try:
        # This is below the workers' reserve of inodes, but enough for the members to start.
        for number in range(os.statvfs(scratch).f_ffree - 1900):
            (scratch / str(number)).touch()
        demo = start_demo(scratch)
        _, complaints = demo.communicate()
    finally:
        subprocess.run(["umount", "--lazy", scratch], check=True)

    assert demo.returncode == 1
    assert re.match(r"lote: the demo failed: the node's disk is almost full.* use --data-dir", complaints), complaints


@pytest.mark.parametrize("moment", ["Starting", "succeeded so far"])
def test_ctrl_c_leaves_nothing(scratch, moment):
    demo = start_demo(scratch)
    read_until(demo, moment)
    wait_for("a worker", lambda: any(" worker " in command for command in commands_in(scratch)), interval=0.01)

    os.killpg(demo.pid, signal.SIGINT)
    _, complaints = demo.communicate()

    assert (demo.returncode, complaints) == (130, "")
    assert (commands_in(scratch), list(scratch.iterdir())) == ([], [])


def test_the_members_stop_if_the_demo_is_killed(scratch):
    demo = start_demo(scratch)
    read_until(demo, "succeeded so far")

    demo.kill()
    demo.communicate()

    wait_for("the end of the members and keepers", lambda: not commands_in(scratch), 60)
