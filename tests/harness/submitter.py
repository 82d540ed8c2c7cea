"""A cluster whose tasks run as their submitter, and a Unix user who submits to it. It needs root."""

from __future__ import annotations

import os
import shutil
import subprocess
import tempfile
from pathlib import Path

import pytest
from lote_cluster import Cluster, binary

from harness.unix_users import new_user_id


@pytest.fixture(scope="module")
def cluster():
    cluster = Cluster("people", workers=1, variables={"LOTE_TASK_USERS": "people"})
    cluster.home.chmod(0o755)
    try:
        cluster.start()
        cluster.lote("pool", "create", "mine", "--nodes", "1", "--slots", "4", "--wait")
        yield cluster
    finally:
        cluster.remove()


@pytest.fixture
def ann() -> int:
    return new_user_id()


@pytest.fixture
def folder(ann):
    """One that is Ann's alone, as those on the disk of a farm are."""
    home = Path(tempfile.mkdtemp(prefix="lote-ann-"))
    # The program has to be where she may go.
    program = home.with_name(home.name + "-bin")
    program.mkdir(mode=0o755)
    shutil.copy(binary(), program / "lote")
    (home / "data.txt").write_text("one\ntwo\n")
    for path in (home / "data.txt", home):
        os.chown(path, ann, ann)
    home.chmod(0o700)
    yield home
    shutil.rmtree(home)
    shutil.rmtree(program)


def lote(cluster, folder: Path, user: int, *arguments: str, groups=(), **options) -> subprocess.CompletedProcess:
    settings = (cluster.data_dir / "lote.env").read_text()
    environment = {"PATH": os.environ["PATH"], "HOME": str(folder)}
    for line in settings.splitlines():
        if "=" in line and not line.startswith("#"):
            name, value = line.split("=", 1)
            environment[name] = value.strip("'")
    program = folder.with_name(folder.name + "-bin") / "lote"
    return subprocess.run(
        [str(program), *arguments],
        cwd=folder,
        env=environment,
        user=user,
        group=user,
        extra_groups=[27, *groups],
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
        **({"stdin": subprocess.DEVNULL} | options if "input" not in options else options),
    )
