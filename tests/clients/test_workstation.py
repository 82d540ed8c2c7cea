"""A personal queue, as an ordinary user has it on a machine of her own."""

from __future__ import annotations

import json
import os

import pytest
from harness.workstation import QUEUE, ann
from lote_cluster import wait_for
from transcript import follow

__all__ = ["ann"]
pytestmark = [pytest.mark.once, pytest.mark.skipif(os.geteuid() != 0, reason="makes a machine out of namespaces")]


def test_the_page_of_the_manual(ann):
    follow("docs/guides/workstation.md", ann, in_terminal=True)


def test_a_queue_from_up_to_down(ann, gate):
    said = ann("flock ~/lock lote up --detach; flock -n ~/lock true")
    assert "all variables" in said and "another Lote" not in said and "LOTE_DATA_DIR" not in said, said
    assert (ann.home / QUEUE).stat().st_mode & 0o777 == 0o700
    (host,) = json.loads(ann("cd /; lote status --output json"))["hosts"]
    assert host["name"] == "desk" and host["cores"] <= os.cpu_count()

    assert "already up" in ann("lote up --detach")
    assert "`lote down` first" in ann("lote up --detach --gpus 1", 1)
    assert "already up" in ann("lote up", 1) and ann("ls -A") == ""

    ann(f"lote submit --id long --host desk --shell 'echo run >>runs; {gate.wait}'")
    wait_for("the task", gate.waiting)
    assert "still running (1)" in ann("lote down", 1) and gate.waiting()
    ann("lote down --force")
    assert not gate.waiting()
    assert "your queue is not running" in ann("lote queue", 1)
    assert "not running" in ann("lote down")

    gate.open()
    assert "variables" not in ann("lote up --detach")
    ann("lote job wait long; lote down")
    assert ann("cat runs") == "run\nrun\n"
    assert "lists only 1" in ann("CUDA_VISIBLE_DEVICES=0 lote up --detach --gpus 2", 1)


def test_a_killed_queue_finds_its_tasks_again(ann, gate):
    ann(f"lote up --detach; lote submit --id long --shell 'echo run >>runs; {gate.wait}'")
    wait_for("the task", gate.waiting)
    process = json.loads((ann.home / QUEUE / "process.json").read_text())["id"]
    ann(f"kill -KILL {process}; tail --pid {process} -f /dev/null")

    assert "your queue is not running" in ann("lote queue", 1)
    assert "its tasks may still run" in ann("lote down", 1)
    assert "another Lote" not in ann("lote up --detach")
    gate.open()
    assert ann("lote job wait long >/dev/null; cat runs") == "run\n"


def test_variables_come_along_unless_they_are_turned_off(ann):
    def seed(options: str = "") -> str:
        return ann(f"SEED=7 lote run {options} --shell 'echo $SEED' 2>/dev/null").strip()

    assert "With --allow-join" in ann("lote up --detach --allow-join --advertise 127.0.0.1")
    assert [seed(), seed("--no-export-all")] == ["7", ""]
    assert "--share" not in ann("lote run --share true"), "a job in her folder shows no such variable"
    assert "With --share" in ann("touch sent; SEED=7 lote run --share --file sent -- true")
    assert "With --share" in ann("lote job set @last --share true")
    ann(r"printf '#SBATCH --export=NONE\ntest -z $SEED' | SEED=7 lote submit --wait")

    ann("lote up --detach --no-export-all; lote down; lote up --detach")
    assert [seed(), seed("--export-all")] == ["", "7"]
    # `lote.Executor` passes this option.
    assert seed("--prefer-export-all") == ""


def test_the_queue_starts_even_if_its_output_is_not_read(ann):
    assert "panicked" not in ann("set -o pipefail; lote up --detach | true")
    assert "already up" in ann("lote up --detach")


def test_the_queue_never_stands_in_for_another_cluster(ann):
    ann("lote up --detach; lote queue")
    assert "no cluster was found" in ann("lote queue --data-dir .lote", 1)
    assert "no cluster was found" in ann("LOTE_DATA_DIR=gone lote slurm squeue", 1)
    assert "no coordinator answers" in ann("mkdir -p own/below; cd own; lote init; cd below; lote queue", 1)

    # A lab whose worker has crashed.
    lab = "/run/bin/lote up --data-dir /run/lab --workers 1 --batch-port 0 --blob-port 0"
    ann.as_root(f"{lab} >/dev/null 2>&1 & echo $! >/run/lab.pid")
    wait_for("the lab", lambda: "lote.env" in ann.as_root("ls -R /run || true"))
    ann.as_root("lab=$(cat /run/lab.pid); kill -KILL $lab; tail --pid $lab -f /dev/null")
    assert "the worker of this machine" in ann("lote queue", 1)
    assert f"export LOTE_DATA_DIR={ann.home / QUEUE}" in ann("lote down; lote up --detach")


def test_beside_another_lote_it_takes_gpus_only_when_told(ann):
    card = "/proc/driver/nvidia/gpus/0"
    ann.as_root(f"umask 022; mount -t tmpfs none /proc/driver; mkdir -p {card}; echo Model: T4 >{card}/information")

    def gpus(options: str = "") -> str:
        return ann(f"lote up --detach {options}; lote run true; lote slurm sinfo -h -o %G; lote down")

    assert "gpu:" in gpus()
    ann("lote up --detach --data-dir ~/other")
    said = gpus()
    assert "another Lote runs" in said and "gpu:" not in said, said
    assert "gpu:" in gpus("--gpus 1")


def test_a_cluster_outlives_its_terminal(ann, gate):
    terminal = ann("script -qfc 'lote up' ~/screen >/dev/null 2>&1 & echo $!")
    wait_for("the cluster", lambda: "Stop it" in ann("cat ~/screen || true"))
    ann(f"lote submit --id long {gate.wait}")
    task = wait_for("the task", gate.waiting)

    ann(f"kill -KILL {terminal}")
    ann("lote status --check; lote queue")
    assert gate.waiting() == task
    gate.open()
    assert "lote is down" in ann("lote job wait long; lote down; test ! -e .lote/lote.env")


def test_a_second_machine_only_adds(ann):
    ann("lote up --detach; lote slurm install ~/slurm")
    notify = """--notify 'echo "$LOTE_AFTER" >>notices'"""
    ann(f"lote schedule create nightly --start-after 1d {notify} --shell 'hostname >>ran; exit 3'")
    ann("lote down; lote up --detach --allow-join --advertise 127.0.0.1")
    ann.add_machine()

    ann("lote host drain desk; lote schedule change nightly --start-after 2020-01-01")
    ann("PATH=~/slurm:$PATH sbatch --wait -o step --wrap 'PATH=${PATH#*:/bin:} srun /bin/hostname'")
    ann("lote submit --wait --stdout 'logs/{1}' echo ::: a 'b c'")
    assert ann("cat step logs/a 'logs/b c'") == "spare\na\nb c\n"

    ann("lote host resume desk; lote job wait nightly:job-1-notify; lote status --check")
    assert ann("cat ran notices") == "desk\nnightly:job-1: 0 succeeded, 1 failed\n"
    for command in ("list", "show nightly"):
        assert "nightly:job-1 has completed with a failure" in ann(f"lote schedule {command}")


def test_a_restored_queue_keeps_its_options_and_its_stages(ann):
    stage = "lote make stage --store r 'echo $HOME >r'"
    ann(f"lote up --detach --cores 1; {stage}; lote backup ~/backup; lote down; rm -r ~/{QUEUE}")
    ann(f"lote restore ~/backup --data-dir ~/{QUEUE}; lote up --detach")

    assert "0 to run" in ann(stage)
    (host,) = json.loads(ann("lote status --output json"))["hosts"]
    assert (host["name"], host["cores"]) == ("desk", 1)
