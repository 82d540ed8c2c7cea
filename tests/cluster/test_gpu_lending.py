"""Idle GPUs are lent and taken back among three users, with stand-in GPUs and the settings of `docs/guides/lab.md`."""

from __future__ import annotations

import os
import shlex

import pytest
from gpu_lab import GpuLab
from harness.promises import NOTHING_IS_LOST, promise
from lote_cluster import wait_for
from manual import lines_of

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(400)]

PATIENCE = 120
#: Saves a checkpoint when it is asked to end, and says in its result whether it began with one.
TRAIN = """#!/bin/sh
task=$SLURM_ARRAY_TASK_ID
began=$(cat checkpoint-$task || echo nothing)
trap 'echo checkpoint > checkpoint-$task; exit 1' TERM
{gate.wait} & wait $!
echo $began > result-$task
"""


@pytest.fixture
def lab(network, folder):
    lab = GpuLab(network, folder)
    try:
        lab.operate(f"lote slurm install {folder}/bin")
        yield lab
    finally:
        lab.close()


def in_terminal(line: str) -> str:
    """The terminal reads the pipe `keys`, which never ends."""
    return f"mkfifo keys; script -qfec {shlex.quote(line)} /dev/null <> keys"


def wait_for_state(lab: GpuLab, name: str, state: str) -> None:
    wait_for(
        f"{name} to be {state}", lambda: lab.ok("anna", f"sacct -aXnP --name {name} -o State") == f"{state}\n", PATIENCE
    )


@pytest.mark.parametrize("bring", ["never", "always"])
def test_a_shell_takes_a_gpu_from_a_borrowing_sweep(lab, gate, bring):
    for line in lines_of("docs/guides/lab.md", "--reclaim-idle"):
        lab.operate(line.replace("--each 8", "--each 1"))
    lab.ok("cleo", f"lote job submit --id fit --gpus 1 --array 1-2 -- {gate.wait}")
    wait_for("the advice", lambda: "with --preemptible it could borrow" in lab.ok("cleo", "lote job show fit"))

    project = lab.folder / "home/project"
    lab.ok("anna", "mkdir project")
    (project / "train.sh").write_text(TRAIN.format(gate=gate))
    submit = f"cd project; LOTE_BRING={bring} sbatch --parsable --qos scavenger --gpus 1 -a 1-3 train.sh"
    sweep = lab.ok("anna", submit).strip()
    wait_for("four busy GPUs", lambda: len(gate.waiting()) == 4, PATIENCE)
    assert "preemptible" in lab.person("anna", f"scontrol update JobId={sweep} QOS=normal")[2]

    said = lab.ok("ben", in_terminal("lote shell --gpus 1 -- sh -c 'echo has GPU $CUDA_VISIBLE_DEVICES'"))
    assert "has GPU 0" in said

    gate.open()
    wait_for("the end of all jobs", lambda: not lab.ok("anna", "squeue -h"), PATIENCE)
    with promise(NOTHING_IS_LOST):
        results = sorted(path.read_text() for path in project.glob("result-*"))
        assert results == ["checkpoint\n", "nothing\n", "nothing\n"]
    assert lab.ok("cleo", "sacct -XnP --name fit -o State,Restarts").split() == ["COMPLETED|0"] * 2


def test_two_sweeps_get_their_limits_and_a_shell_still_starts(lab, gate):
    def running(job: str) -> int:
        return len(lab.ok("anna", f"squeue -hr -t R -n {job}").splitlines())

    lab.operate("lote limit set gpus --each 2; lote pool set main --lend")
    sweep = f"--preemptible --gpus 1 --array 1-6 -- {gate.wait}"
    lab.ok("anna", f"lote job submit --id first {sweep}")
    wait_for("the first sweep to borrow all GPUs", lambda: len(gate.waiting()) == 4, PATIENCE)

    lab.ok("ben", f"lote job submit --id second {sweep}")
    wait_for("two GPUs for each sweep", lambda: (running("first"), running("second")) == (2, 2), PATIENCE)

    said = lab.ok("cleo", in_terminal("lote shell --gpus 1 -- sh -c 'echo has GPU $CUDA_VISIBLE_DEVICES'"))
    assert "has GPU 0" in said
    wait_for("the shell's GPU to return", lambda: (running("first"), running("second")) == (2, 2), PATIENCE)


def test_a_borrower_that_must_not_run_twice_ends_as_preempted(lab, gate):
    lab.operate("lote pool set main --preemptible-qos scavenger")
    lab.ok("anna", f"sbatch -J once -w node1 --qos scavenger --no-requeue --gpus 2 --wrap '{gate.wait}'")
    wait_for_state(lab, "once", "RUNNING")
    lab.ok("ben", "srun -w node1 --gpus 1 true")
    wait_for_state(lab, "once", "PREEMPTED")


def test_a_forgotten_shell_is_warned_and_ended_for_a_waiting_job(lab, gate):
    def is_warned() -> bool:
        return "has left its GPUs idle" in lab.ok("anna", "lote job show notebook")

    def type_a_line() -> None:
        keys = os.open(lab.folder / "home/keys", os.O_WRONLY)
        os.write(keys, b"\n")
        os.close(keys)

    lab.operate("lote pool set main --reclaim-idle 6s")
    (lab.gpus / "load-0").write_text("90")
    lab.start("cleo", "busy", f"echo started; {gate.wait}", "--gpus 1")
    lab.ok("anna", in_terminal(f"lote shell --id notebook --host node1 --gpus 1 -- {gate.wait}") + " > screen 2>&1 &")
    screen = lab.folder / "home/screen"
    wait_for("the warning", lambda: screen.exists() and "leaves its GPUs idle" in screen.read_text(), PATIENCE)
    wait_for("the warning in `job show`", is_warned)

    wait_for("typing to count as use", lambda: type_a_line() or not is_warned())
    wait_for("the next warning", is_warned)

    assert lab.person("anna", "lote job set notebook --may-idle true")[0] != 0
    lab.operate("lote job set notebook --may-idle true")
    assert not is_warned()
    lab.operate("lote job set notebook --may-idle false")

    assert lab.run("ben", "echo $LOTE_GPUS", "--gpus 1") == "1\n"
    wait_for_state(lab, "notebook", "PREEMPTED")
    wait_for_state(lab, "busy", "RUNNING")
    wait_for("the reason", lambda: "left its GPUs idle while another job waited" in screen.read_text())


def test_the_status_names_cards_without_persistence_mode_only_if_gpus_are_reclaimed(lab):
    def is_named() -> bool:
        return "persistence mode is off for GPU 1," in lab.operate("lote status")

    lab.operate("lote pool set main --reclaim-idle 2h")
    (lab.gpus / "transient-1").write_text("1")
    wait_for("the note", is_named, PATIENCE)

    lab.operate("lote pool set main --reclaim-idle none")
    assert not is_named()

    lab.operate("lote pool set main --reclaim-idle 2h")
    (lab.gpus / "transient-1").unlink()
    wait_for("the end of the note", lambda: not is_named(), PATIENCE)


def test_a_task_that_copies_data_or_serves_a_tunnel_is_not_idle(lab):
    def is_warned(job: str) -> bool:
        return "has left its GPUs idle" in lab.ok("anna", f"lote job show {job}")

    lab.operate("lote pool set main --reclaim-idle 6s")
    copy = "while :; do head -c 4M /dev/zero >data; sleep 0.2; done"
    lab.start("anna", "copying", f"echo started; {copy}", "--gpus 1")
    serve = "python3 -u -m http.server --bind 127.0.0.1 8888"
    lab.start("anna", "notebook", serve, "--gpus 1")
    wait_for("the warning", lambda: is_warned("notebook"), PATIENCE)
    assert not is_warned("copying")

    request = r"printf 'GET / HTTP/1.0\r\n\r\n' | lote forward notebook 8888 --stdio"
    wait_for("a request to count as use", lambda: lab.ok("anna", request) and not is_warned("notebook"))
    wait_for("the next warning", lambda: is_warned("notebook"))
    assert not is_warned("copying")


def test_an_idle_job_on_two_machines_gets_its_signal_and_its_reason(lab, gate):
    lab.operate("lote pool set main --reclaim-idle 4s")
    script = f'trap "echo saved; exit" USR1; {gate.wait} & wait'
    lab.ok("anna", f"sbatch -J wide -o wide.out -N2 --gres gpu:2 --signal B:USR1@10 --wrap '{script}'")
    wait_for_state(lab, "wide", "RUNNING")

    lab.ok("ben", "srun --gpus 1 true")
    wait_for_state(lab, "wide", "PREEMPTED")
    output = lab.ok("anna", "cat wide.out")
    assert "saved" in output and "DUE TO PREEMPTION" in output
