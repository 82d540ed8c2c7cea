"""Which hosts jobs for Slurm run on, one or several, and when."""

from __future__ import annotations

import re
import signal
import subprocess

import pytest
from lote_cluster import Cluster, wait_for
from slurm_commands import Slurm

pytestmark = pytest.mark.once

# As large as each of the cluster's hosts, so that there is one node on each.
SIZE = "standard_d32s_v3"


@pytest.fixture(scope="module")
def wide(tmp_path_factory):
    """A user of a partition whose jobs may have several hosts. It takes all there is, so its cluster is its own."""
    cluster, pool = Cluster("wide"), "wide"
    try:
        cluster.start()
        cluster.lote("pool", "create", pool, "--multi-node", "--nodes", "2", "--size", SIZE, "--wait")
        home = tmp_path_factory.mktemp(pool)
        home.chmod(0o755)
        yield Slurm(cluster, home, pool)
    finally:
        cluster.remove()


def hosts(slurm) -> list[str]:
    return sorted(slurm.run("sinfo", "-h", "-N", "-p", slurm.pool, "-o", "%N").split())


def test_a_step_runs_on_all_hosts_of_its_job(wide):
    first, second = hosts(wide)
    wide.script(
        "wide.sh",
        "#SBATCH -N2 -n4 --output=wide.out",
        "echo $SLURM_JOB_NUM_NODES $SLURM_TASKS_PER_NODE $(scontrol show hostnames | sort | paste -sd,)",
        "srun -l sh -c 'echo $SLURM_PROCID $SLURM_NODEID $SLURM_LOCALID $SLURMD_NODENAME' | sort",
        "srun -N2 --ntasks-per-node=1 -o %t.out sh -c 'echo $SLURM_NTASKS; exit $((SLURM_PROCID * 3))'",
        "echo code $?",
        "echo typed | srun -n2 -N2 cat",
        "srun -N2 -o all.out echo one",
    )
    job = wide.submit("wide.sh")
    assert wide.ended(job) == {str(job): "COMPLETED"}, wide.read("wide.out")
    lines = wide.read("wide.out").splitlines()
    assert lines[0] == f"2 2(x2) {first},{second}"
    ranks = [line.split() for line in lines[1:5]]
    assert [rank[:4] for rank in ranks] == [
        ["0:", "0", "0", "0"],
        ["1:", "1", "0", "1"],
        ["2:", "2", "1", "0"],
        ["3:", "3", "1", "1"],
    ]
    assert ranks[0][4] == ranks[1][4] != ranks[2][4] == ranks[3][4]
    assert {ranks[0][4], ranks[2][4]} == {first, second}
    assert "task 1: Exited with exit code 3" in wide.read("wide.out")
    assert [line for line in lines if not line.startswith("srun:")][5:] == ["code 3", "typed", "typed"]
    assert [wide.read("0.out"), wide.read("1.out"), wide.read("all.out")] == ["2\n", "2\n", "one\n" * 4]


def test_ctrl_c_ends_a_step_everywhere(wide, gate):
    words = ["srun", "-N2", "--disable-status", *gate.words]
    step = subprocess.Popen(words, cwd=wide.home, env=wide.environment, stderr=subprocess.PIPE)
    wait_for("the tasks", lambda: len(gate.waiting()) == 2)
    step.send_signal(signal.SIGINT)
    assert step.wait(60) != 0
    wait_for("the end of the tasks", lambda: not gate.waiting())


def test_a_small_job_learns_that_it_takes_a_whole_node(wide):
    for option, is_warned in [("-n1", True), ("--exclusive", False), ("-N2", False)]:
        done = wide.call("sbatch", "--wait", option, "--wrap", "true")
        assert (done.returncode, "runs one job on each node" in done.stderr) == (0, is_warned)


def test_jobs_choose_their_hosts(wide):
    first, second = hosts(wide)
    for options, expected in [(["-w", second], second), (["--exclude", second], first)]:
        wide.run("sbatch", "--wait", "-o", "where.out", *options, "--wrap", "echo $SLURMD_NODENAME")
        assert wide.read("where.out") == f"{expected}\n"
    for options, why in [(["-C", "no-such-label"], "no machine of `wide`"), (["-N3"], "`wide` has only 2")]:
        refused = wide.call("sbatch", *options, "--wrap", "true")
        assert refused.returncode == 1 and why in refused.stderr


def test_jobs_begin_at_their_time_and_change_while_they_wait(wide):
    job = wide.submit("--begin=now+2hours", "--wrap", "echo begun", "-o", "late.out")
    line = wide.run("squeue", "-h", "-j", str(job), "-o", "%t %r %S")
    assert re.fullmatch(r"PD BeginTime \d{4}-\d\d-\d\dT[\d:]+\n", line)
    wide.run("scontrol", "update", f"JobId={job}", "TimeLimit=7", "Priority=1005", "Comment=later")
    assert wide.run("squeue", "-h", "-j", str(job), "-o", "%l %Q %k") == "7:00 1005 later\n"
    refused = wide.call("scontrol", "update", f"JobId={job}", "NumNodes=2")
    assert refused.returncode == 1 and "NumNodes cannot be changed" in refused.stderr
    wide.run("scontrol", "update", f"JobId={job}", "StartTime=now")
    assert wide.ended(job) == {str(job): "COMPLETED"}
    assert wide.read("late.out") == "begun\n"
