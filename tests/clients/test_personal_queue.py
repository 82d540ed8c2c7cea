"""What a personal queue remembers, how it shares GPUs, and what it says about its jobs."""

from __future__ import annotations

import json
import os
import re
import shlex
from collections import Counter
from pathlib import Path

import pytest
from harness.personal_queue import ann, in_terminal, queue, show, start
from harness.workstation import QUEUE, new_desk
from lote_cluster import wait_for
from manual import lines_of

__all__ = ["ann", "queue"]
pytestmark = [pytest.mark.once, pytest.mark.skipif(os.geteuid() != 0, reason="makes a machine out of namespaces")]

SSHD = "/usr/sbin/sshd"


def test_the_size_is_remembered_and_the_queue_is_found_after_a_rename():
    with new_desk() as ann:
        ann("CUDA_VISIBLE_DEVICES=5,7 lote up --detach --cores 1 --gpus 1 --tasks-per-gpu 2; lote down")
        assert "lists only 1" in ann("CUDA_VISIBLE_DEVICES=0 lote up --detach --gpus 2", 1)

        said = ann("CUDA_VISIBLE_DEVICES=0 lote up --detach")
        for option in ("--cores 1", "--gpus 1 with CUDA_VISIBLE_DEVICES=5,7", "--tasks-per-gpu 2"):
            assert f"remembers {option};" in said, said
        assert ann("lote run --gpus 1 printenv CUDA_VISIBLE_DEVICES 2>/dev/null") == "5\n"
        assert ann("lote slurm sinfo -h -o '%c %G'") == "1 gpu:2\n"

        ann.as_root("hostname desk.lan")
        assert "already up" in ann("lote queue; lote up --detach")
        assert str(ann.home / QUEUE) in ann("lote down")

        said = ann("LOTE_TASKS_PER_GPU=3 lote up --detach --cores all --gpus all")
        assert "remembers" not in said and "no GPU is offered" in said, said
        remembered = json.loads((ann.home / QUEUE / "options.json").read_text())
        assert remembered == {"cores": None, "gpus": None, "tasksPerGpu": 2}


def test_a_task_that_sees_no_gpu_says_so(ann, gate):
    assert "no GPU" not in in_terminal(ann, "lote run -n true")
    start(ann, "train", "--gpus 2", gate.wait)

    ann(f"touch screen; script -qfec 'lote run -n --id blind {gate.wait}' screen >/dev/null 2>&1 &")
    wait_for("the note, while the task runs", lambda: "with --gpus 1" in ann("cat screen"))
    assert "no GPU was visible" in ann("lote job show blind")
    assert "no GPU" not in ann("lote job show train")


def test_time_left_respects_the_deadline_until_it_is_removed(ann, gate):
    start(ann, "fit", "--time-limit 1h", gate.wait)
    ann("lote job set fit --deadline 20m")
    # A refused command stores no deadline.
    assert "has not started" in ann("lote job set fit --deadline 5m --memory 1G", 1)

    assert "--deadline none" in ann("lote job set fit --task-time-limit 8h")
    assert re.search(r"^time left +(19|20) min", in_terminal(ann, "lote job show fit"), re.MULTILINE)
    assert re.fullmatch(r"1\d:\d\d\n", ann("lote slurm squeue -h -n fit -o %L"))

    assert "will still be stopped" not in ann("lote job set fit --deadline none --task-time-limit 9h")
    assert show(ann, "fit")["overview"]["timeLeftMs"] > 8 * 3_600_000


def test_a_held_job_runs_while_its_task_does_and_has_its_user(ann, gate):
    start(ann, "one", "", gate.wait)
    start(ann, "sweep", "--array 1-3 --max-parallel 1", gate.wait)
    ann("lote job hold one sweep")

    listed = ann("lote queue")
    assert re.search(r"^one +running  ", listed, re.MULTILINE), listed
    assert re.search(r"^sweep +running, rest held", listed, re.MULTILINE), listed

    assert ann("lote slurm squeue --me -h -n one -o '%j %u'") == "one ann\n"
    assert "one|ann" in ann("lote slurm sacct -XnP -o JobName,User")
    ann("lote slurm scancel -u root")
    assert len(gate.waiting()) == 2
    ann("lote slurm scancel -u ann")
    wait_for("the end of the tasks", lambda: not gate.waiting())

    for shown in (ann("lote job show sweep"), in_terminal(ann, "lote job show sweep")):
        assert "not run" in shown and "REASON FOR WAITING" not in shown, shown
        assert "REASON FOR WAITING" not in shown, shown


def test_a_wait_and_a_failure_have_their_true_reasons(ann, gate):
    ann("lote limit set gpus --each 1")
    start(ann, "first", "--gpus 1", gate.wait)
    ann("lote submit --id second --gpus 1 true; lote submit --id huge --cores 9999 true")
    reasons = ann("lote slurm squeue -h -n second,huge -o %r").split()
    ann("lote limit remove gpus")
    assert reasons == ["QOSMaxGRESPerUser", "PartitionConfig"]

    ann("lote submit --id crash --wait --shell 'echo KeyError >&2; exit 3'", 1)
    assert re.search(r" 3 .*KeyError", ann("lote job show crash"))


def test_a_missing_program_gets_a_warning(ann):
    assert "no program `pyhton` in PATH" in ann("lote submit --hold pyhton train.py")
    assert "warning" not in ann("lote submit --hold true")


@pytest.mark.skipif(not Path(SSHD).exists(), reason="needs an SSH server")
def test_a_laptop_uses_the_queue_through_ssh():
    with new_desk() as ann:
        ann.as_root(f"""
            ip netns add laptop; ip link add cable type veth peer name cable netns laptop
            ip address add 10.0.0.1/24 dev cable; ip link set cable up
            ip -n laptop address add 10.0.0.2/24 dev cable; ip -n laptop link set cable up; ip -n laptop link set lo up
            install -d -o {ann.user} /run/keys
        """)
        ann(f"""
            lote up --detach; lote run true
            ssh-keygen -q -t ed25519 -N '' -f /run/keys/key
            {SSHD} -f /dev/null -p 2222 -h /run/keys/key -o AuthorizedKeysFile=/run/keys/key.pub \\
                -o StrictModes=no -o PidFile=none -o 'Subsystem sftp internal-sftp'
        """)

        settings = "HostName 10.0.0.1\\nPort 2222\\nIdentityFile /run/keys/key\\nStrictHostKeyChecking no\\n"
        steps = [
            f"mkdir ~/.ssh; printf '{settings}' >~/.ssh/config",
            "mkdir ~/paper; cd ~/paper",
            """echo 'open("model", "w").write(__import__("socket").gethostname())' >train.py""",
            # The tunnel stays in the background, and would keep the test's pipe open.
            "exec >~/log 2>&1",
            *lines_of("docs/guides/workstation.md", "ssh -fN"),
            "lote wait @last; cp model /run/keys/",
        ]
        as_ann = ann.as_ann("\n".join(steps))
        boot = f"hostname laptop; mount -t tmpfs -o uid={ann.user} none {ann.home}; {as_ann} || cat {ann.home}/log"
        assert ann.as_root(f"ip netns exec laptop unshare --uts sh -ec {shlex.quote(boot)}") == ""
        assert ann("cat /run/keys/model") == "desk"


def test_nine_tasks_share_two_cards(gate, second_gate):
    def cards() -> Counter[str]:
        """How many tasks have started on each card."""
        return Counter(path.read_text() for path in (ann.home / "project").glob("card-*"))

    with new_desk() as ann:
        ann("lote up --detach --cores 2 --gpus 2 --tasks-per-gpu 3")
        # A pool of slots lets more tasks run than this machine has cores.
        ann("lote pool create slots --nodes 1 --size standard_a2_v2 --slots 8 --here --wait")
        report = "echo $CUDA_VISIBLE_DEVICES $XLA_PYTHON_CLIENT_PREALLOCATE $TF_FORCE_GPU_ALLOW_GROWTH"
        task = f"{report} >new-{{}}; mv new-{{}} card-{{}}; case {{}} in 2) {second_gate.wait};; *) {gate.wait};; esac"
        ann(f"lote submit --id fit --array 1-9 --gpus 1 --env TF_FORCE_GPU_ALLOW_GROWTH=0 --shell '{task}'")
        wait_for("six tasks", lambda: cards().total() == 6)
        assert cards() == {"0 false 0\n": 3, "1 false 0\n": 3}
        assert "counts as 3 GPUs" in ann("lote host list")

        # After a restart of the worker, the next task gets the card that task 2 leaves.
        process = json.loads((ann.home / QUEUE / "process.json").read_text())["id"]
        ann(f"kill -KILL {process}; tail --pid {process} -f /dev/null; lote up --detach")
        second_gate.open()
        wait_for("the seventh task", lambda: cards().total() == 7)
        assert cards()[ann("cat card-2")] == 4
        wait_for("two tasks to be left", lambda: show(ann, "fit")["withRetries"]["active"] == 2)

        gate.open()
        ann("lote job wait fit")
        assert ann(f"lote run --gpus 6 --shell '{report}'") == "0,1\n"
        assert "--tasks-per-gpu" in ann("lote run --gpus 2 true", 126)
        assert "--tasks-per-gpu" in ann("lote job show @last")
        assert "--tasks-per-gpu" in ann("lote submit --gpus 0.25 true", 2)

        refused = ann.as_root("/run/bin/lote up --data-dir /run/lab --tasks-per-gpu 2", 1)
        assert "needs --task-users worker" in refused
