"""Workers that have a stale copy of the submitter's folder or cannot mount it, and `--folder` as a single blob."""

from __future__ import annotations

import os
import re

import pytest
from harness.separate_workers import Project
from lote_cluster import wait_for

pytestmark = [pytest.mark.once, pytest.mark.skipif(os.geteuid() != 0, reason="hides a folder by a mount")]


@pytest.fixture
def project(members):
    return Project(members)


def test_a_copy_at_the_same_path_never_runs_without_a_word(project):
    project.worker("good")
    project("lote pool create main --machines --here --wait; lote job submit --id early --hold -- cat version")
    project.worker("copy", "mount -t tmpfs none proj; echo old >proj/version")
    wait_for("the node", lambda: project("lote node list main").count("idle") == 2)
    said = project("lote run --label copy -- cat version")
    assert "is another folder on copy" in said and said.endswith("old\n"), said
    said = project(
        "lote run --label copy --bring always --store out -- cp version out; cat out; lote storage ls results"
    )
    assert re.search(r"brought back out\nlote: 1 of 1 task has stored 1 file .*\nnew\n", said), said
    assert re.search(r"4 bytes +1", said), said
    project("lote job submit --id later --label copy --bring always -- cp version pulled")
    wait_for("the result", lambda: "brought back pulled" in project("lote job pull later"))
    said = project("lote host drain good; lote job release early; lote job wait early", 1)
    assert "not the one that you submitted from" in said


def test_a_machine_that_cannot_mount_gets_no_snapshot(project):
    project.worker("bound", "mount -t tmpfs none $PWD", "setpriv --bounding-set -sys_admin")
    project("lote pool create main --machines --here --wait")
    said = project("lote run -- true", 1)
    assert "bound: its worker cannot mount" in said and "`--folder .`" in said, said
    assert "cannot mount" in project("lote host list")
    project.worker("free", "mount -t tmpfs none $PWD")
    wait_for("the node", lambda: project("lote node list main").count("idle") == 2)
    assert project("lote job submit --wait --array 1-8 -- sh -c 'hostname >{}.host'; sort -u *.host").endswith(
        "failed\nfree\n"
    )


def test_the_files_of_a_folder_travel_as_one_blob_with_their_times(project):
    project.worker("far")
    project("lote pool create main --machines --wait; mkdir -p a/empty; ln -s a b; seq 3 >a/n; touch -d @1000 a/n")
    look = "sh -ec 'stat -c %Y b/n >time; test -d a/empty; grep mended version'"
    project(f"lote job submit --id job --folder . --wait -- {look}", 1)
    assert "version" not in project("lote storage ls $(lote storage ls | grep -o 'lote-files-[0-9a-f]*')")
    assert "since the first run: `version`" in project("echo mended >version; rm a/n; lote job retry job --wait")
    assert "1 file" in project("lote job collect job '**'")
    assert (project.path / "time").read_text() == "1000\n"
