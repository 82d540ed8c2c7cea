"""On the cluster of `docs/guides/lab.md`, users are isolated from each other, and a task gets only what it requested."""

from __future__ import annotations

import json
import os
import shlex

import pytest
from gpu_lab import WAYS, GpuLab
from harness.promises import RIGHTS_ARE_KEPT, promise
from lote_cluster import wait_for

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(240)]


@pytest.fixture
def lab(network, folder):
    lab = GpuLab(network, folder)
    try:
        yield lab
    finally:
        lab.close()


def test_no_kind_of_task_reaches_another_persons(lab, gate):
    ids = lab.machines[0].ids
    lab.ok("anna", "umask 077; echo private > notes")
    laptop = "XDG_CONFIG_HOME=$PWD/laptop-anna"
    for job, before in [("vouched", ""), ("laptop", laptop)]:
        line = f"echo $$ $PWD $(id -u) $LOTE_GPUS $(ls); {gate.wait}"
        said = lab.start("anna", job, line, "--gpus 1 --file notes --env TOKEN=private", before)
        process, folder, user, gpu, *files = said.split()
        assert (int(user) == ids["anna"], gpu, files) == (not before, "0", ["notes"])
        tries = f"cat {folder}/notes {folder}/../stdout.txt /proc/{process}/environ; rm {folder}/notes && echo removed"
        tries = f"id -u; ({tries}; kill -0 {process} && echo signalled) 2>/dev/null; {lab.reach}"
        for way, is_vouched in WAYS.items():
            own, *reached = lab.run("ben", tries, way=way).split()
            with promise(RIGHTS_ARE_KEPT):
                assert (int(own) == ids["ben"], own != user, reached) == (is_vouched, True, []), way
                if not before:
                    shown = lab.run("ben", f"echo $CUDA_VISIBLE_DEVICES $LOTE_GPUS; {lab.reach}", "--gpus 1", way)
                    assert shown.split() == ["0", "1", "card1"], way
        shell = shlex.quote(f"lote shell --host node1 -- sh -c {shlex.quote(tries)}")
        # The end of its input would detach the shell.
        said = lab.ok("ben", f"mkfifo {job}; script -qec {shell} /dev/null <> {job}")
        assert str(ids["ben"]) in said and not any(word in said for word in ("private", "card", "signalled")), said
        lab.ok("anna", f"lote job cancel {job}")

    # A retry runs as her only by the word of a machine, and otherwise under her numeric id.
    lab.person("anna", "lote run --id fails -- sh -c 'id -u; false'")
    for number, (before, expected) in enumerate([("", ids["anna"]), (None, user)], 1):
        retry = "lote job retry fails --wait || true"
        lab.operate(retry) if before is None else lab.ok("anna", retry)
        assert lab.ok("anna", f"lote job cat fails-retry-{number}") == f"{expected}\n"

    lab.operate("lote run --host node1 -- sh -c 'echo tool > $AZ_BATCH_NODE_SHARED_DIR/tool'")
    for way in WAYS:
        assert lab.run("ben", "cd $AZ_BATCH_NODE_SHARED_DIR; rm -f tool; cat tool", way=way) == "tool\n"


def test_people_see_what_their_gpus_do(lab, gate):
    def says(person: str | None, words: str) -> bool:
        return words in (lab.person(person, "lote status")[1] if person else lab.operate("lote status || true"))

    assert "GPU filter" in lab.ok("anna", "lote host list")
    (lab.gpus / "process-0").write_text(str(os.getpid()))
    (lab.gpus / "load-1").write_text("87")
    wait_for("the note", lambda: says(None, "a process outside Lote is using GPU 0 of node1"))
    busy = f"echo $LOTE_GPUS $$; while [ -e {gate.closed} ]; do :; done"
    gpu, process = lab.start("anna", "train", busy, "--gpus 1 --memory 1G").split()
    assert gpu == "1"
    (lab.gpus / "process-1").write_text(process)
    line = "current usage on node1, GPU 1: 87 % load, 2 GiB of 80 GiB"
    wait_for("the load", lambda: line in lab.ok("anna", "lote inspect task train 1"))

    def is_measured() -> bool:
        (machine,) = json.loads(lab.ok("anna", "lote inspect task train 1 --output json"))["use"]
        return 0 < machine["used"]["cpuPercent"] <= 110 and 0 < machine["used"]["memoryMiB"] < 50

    wait_for("processor time and memory", is_measured)
    assert "current usage on" not in lab.ok("ben", "lote inspect task train 1")

    (lab.gpus / "load-1").write_text("0")
    (lab.gpus / "later").write_text("3700")
    idle = "task 1 of job train has left GPU 1 of node1 idle"
    wait_for("the note", lambda: says("anna", idle))
    assert says(None, idle) and not says("ben", "GPU 1 of")

    (lab.gpus / "lost-0").write_text("1")
    wait_for("the note", lambda: says(None, "GPU 0 of node1 has fallen off the bus"))
    lab.ok("ben", "lote job submit --id next --host node1 --gpus 1 -- sh -c 'echo $LOTE_GPUS'")
    gate.open()
    assert lab.ok("ben", "lote job wait next >&2; lote job cat next") == "1\n"
    wait_for("the figures", lambda: "% load" in lab.ok("anna", "lote show train"))
    ended = lab.ok("anna", "script -qec 'lote job wait train' /dev/null")
    assert "job @1 train asked for" in ended and "1 GPU; used" in ended, ended


def test_reserved_cores_and_temporary_files_are_a_tasks_own(lab, gate, second_gate):
    everything = os.sched_getaffinity(0)
    plain = int(lab.start("ben", "plain", f"echo $$; {gate.wait}"))
    core = int(lab.start("anna", "pinned", f"echo $LOTE_CORES; {second_gate.wait}", "--cores 1"))
    wait_for("the move", lambda: os.sched_getaffinity(plain) == everything - {core})
    second_gate.open()
    wait_for("the move back", lambda: os.sched_getaffinity(plain) == everything)

    lab.operate("lote pool set main --private-tmp")
    files = [f"{folder}/left-{plain}" for folder in ("/tmp", "/dev/shm")]
    for way in WAYS:
        line = "set -eC; " + "; ".join(f"echo new > {file}; cat {file}" for file in files)
        assert lab.run("anna", line, way=way) == "new\nnew\n", way
    assert not any(map(os.path.exists, files))
    wait_for("the removal", lambda: not list((lab.folder / "w-node1/keeper/tmp").iterdir()))
    assert "in /tmp itself" in lab.person("anna", "cd /tmp; lote run --here -- true")[2]

    lab.operate("lote person remove ben")
    assert "has removed `ben`" in lab.person("ben", "XDG_CONFIG_HOME=$PWD/new lote job list")[2]
    wait_for("the end of his task", lambda: not gate.waiting())
