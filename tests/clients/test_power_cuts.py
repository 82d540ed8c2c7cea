"""A personal queue loses power. Its data folder and Ann's project are on two disks that lose all unsynced writes."""

from __future__ import annotations

import json
import os
import subprocess
import tempfile
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from harness.folder_stages import Project, stage
from harness.promises import NOTHING_IS_LOST, promise
from harness.unix_users import new_user_id
from harness.workstation import QUEUE, Desk
from lote_cluster import wait_for

pytestmark = [
    pytest.mark.once,
    pytest.mark.skipif(os.geteuid() != 0 or not Path("/dev/loop-control").exists(), reason="mounts loop devices"),
]

SWEEP = "lote submit --id squares --resume --wait --array 2-4 --shell 'echo $(({} * {})) >{}.txt'"
#: The kernel's ioctl for tests of crashes, after which a file system writes neither data nor journal.
STOP_WRITING = "import fcntl, os, struct; fcntl.ioctl(os.open('.', os.O_RDONLY), 0x8004587D, struct.pack('I', 2))"


class Machine:
    def __init__(self, folder: Path):
        self.user = new_user_id()
        self.home = folder / "home"
        self.home.mkdir()
        self.disks = {folder / "home.disk": self.home, folder / "project.disk": self.home / "project"}
        for disk in self.disks:
            owner = f"root_owner={self.user}:{self.user}"
            subprocess.run(["mkfs.ext4", "-q", "-E", owner, disk, "500M"], check=True)

    @contextmanager
    def boot(self) -> Iterator[Desk]:
        """One life of the machine, which ends with a power cut."""
        ann = Desk(self.home, self.user)
        with ann.init:
            ann.as_root(f"echo {uuid.uuid4()} >/run/boot; mount --bind /run/boot /proc/sys/kernel/random/boot_id")
            for disk, path in self.disks.items():
                ann.as_root(f"mkdir -p {path}; mount -o loop {disk} {path}")
            ann("lote up --detach")
            ann.as_root(f"sync -f {self.home}")
            yield ann

            # The next boot mounts a copy, because the kernel releases this mount in its own time.
            for disk, path in self.disks.items():
                ann.as_root(f'cd {path}; python3 -c "{STOP_WRITING}"')
                ann.as_root(f"cp --sparse=always {disk} {disk}.copy; mv {disk}.copy {disk}")


@pytest.fixture
def machine() -> Iterator[Machine]:
    with tempfile.TemporaryDirectory(prefix="lote-power-") as folder:
        Path(folder).chmod(0o755)
        yield Machine(Path(folder))


def read_mark(ann: Desk) -> int:
    return json.loads(ann(f"cat $(find ~/{QUEUE} -name synced.json)"))["mark"]


def assert_sweep_is_whole(ann: Desk) -> None:
    ann("lote wait squares")
    with promise(NOTHING_IS_LOST):
        assert ann("cat [234].txt").split() == ["4", "9", "16"]


def test_unsynced_successes_fail_with_their_dependants_until_they_run_again(machine):
    with machine.boot() as ann:
        ann(SWEEP)
        ann("lote submit --id sum --hold --after squares --shell 'cat [234].txt >all'")
        ann("lote slurm sbatch -J batch --wait --wrap 'echo kept >batch.txt'")

    with machine.boot() as ann:
        assert "lost power" in ann("lote wait squares", 1)
        assert "skipped" in ann("lote show sum")
        assert ann("lote slurm sacct -nXP --name batch -o state") == "NODE_FAIL\n"

        ann(SWEEP)
        assert_sweep_is_whole(ann)
        ann("lote job release sum; lote wait sum")
        assert ann("cat all").split() == ["4", "9", "16"]
        ann("lote retry --wait @3")
        assert ann("cat batch.txt") == "kept\n"


def test_a_stopped_queue_keeps_its_successes(machine):
    with machine.boot() as ann:
        ann(f"{SWEEP}; lote down")

    with machine.boot() as ann:
        assert_sweep_is_whole(ann)


def test_a_killed_queue_keeps_its_successes_and_its_successor_syncs_them(machine):
    with machine.boot() as ann:
        ann(SWEEP)
        process = json.loads(ann(f"cat ~/{QUEUE}/process.json"))["id"]
        ann(f"kill -KILL {process}; tail --pid {process} -f /dev/null")
        killed_ms = int(ann("date +%s%3N"))
        ann("lote up --detach")
        assert_sweep_is_whole(ann)
        wait_for("a sync", lambda: read_mark(ann) > killed_ms, 60)

    with machine.boot() as ann:
        assert_sweep_is_whole(ann)


def test_collected_files_are_on_the_disk(machine):
    with machine.boot() as ann:
        ann("lote pool create scratch --nodes 1; echo old >replaced; sync replaced .")
        task = "mkdir new; echo 1 >new/a; echo 2 >./replaced"
        ann(f"lote run --pool scratch --collect new --collect replaced --shell '{task}'")

    with machine.boot() as ann, promise(NOTHING_IS_LOST):
        assert ann("cat new/a replaced").split() == ["1", "2"]


def test_a_stage_builds_on_nothing_that_was_half_done(machine, gate):
    # With `sync`, a write reaches the disk before anything else does, as it may by chance.
    lines = {
        "guarded": f"[ -e guarded ] || {{ echo half >guarded; sync guarded; {gate.wait}; echo whole >guarded; }}",
        "appended": f"echo whole >>appended; sync appended; {gate.wait}",
    }
    with machine.boot() as ann:
        for name, line in lines.items():
            ann(f"lote make {stage(name, line)} >/dev/null 2>&1 </dev/null &")
        wait_for("both tasks to write", lambda: len(gate.waiting()) == len(lines), 60)
    gate.open()

    with machine.boot() as ann:
        project = Project(ann, "project")
        for name, line in lines.items():
            assert "--fresh" in project(f"lote make {stage(name, line)}", 1)
            assert (project.ran(stage(name, line, "--fresh")), project(f"cat {name}")) == (1, "whole\n")
