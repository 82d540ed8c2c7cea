"""`lote remote add --slurm`, with a real Slurm behind a real sshd. Each test has its own queue and remote."""

from __future__ import annotations

import os
import re
import signal
from pathlib import Path

import pytest
import remote_calls
import slurm_trials
from harness.promises import NOTHING_IS_LOST, promise
from lote_cluster import wait_for
from manual import lines_of
from rig import figures, names
from rig.remote_site import SITE_PROFILE, SITE_SCRIPT, SYSTEM_PATH
from slurm_site import PATIENCE, queue, site

__all__ = ["queue", "site"]
pytestmark = [pytest.mark.cluster, pytest.mark.timeout(900)]


@pytest.fixture
def start_up_files(site):
    """Writes files of the site's user that last for one test."""
    written = []
    yield lambda name, text: written.append(site.ssh.user.write(name, text))

    for file in written:
        file.unlink()


def test_an_allocation_is_requested_for_a_task_and_given_back(queue):
    added = queue.add_remote(
        '--idle-seconds 5 --for 2h -- --gres=gpu:1 -c 2 --mem 3G -t 1:00:00 --comment "it\'s \\$HOME"'
    )
    assert added.prompts == 1
    assert "at most 4 allocations at a time" in added.output and "at most 12 hours" in added.output
    assert queue.allocations() == []

    queue.write("task.sh", 'echo "$(hostname) has GPU $CUDA_VISIBLE_DEVICES"; echo done >result\n')
    queue.submit("first", "--gpus 1 sh task.sh")
    queue.wait_for_job("first")
    assert queue.status()["demand"]["workerSize"] == {"cores": 2, "memoryMiB": 3072, "gpus": 1}

    queue.wait_for_no_allocation()
    (allocation,) = queue.allocations()
    assert allocation.state == "COMPLETED"
    assert queue.site.slurm.run("squeue", "-h", "-t", "all", "-j", allocation.id, "-o", "%k") == "it's $HOME\n"
    with promise(NOTHING_IS_LOST):
        assert queue.run("cat result; lote logs first") == f"done\n{allocation.node} has GPU 0\n"

    wait_for("an empty list", lambda: queue.status()["report"]["slurm"]["allocations"] == [], PATIENCE)
    assert queue.status()["summary"] == "connected, no workers"
    log = (queue.remote_folder() / f"logs/{allocation.id}.log").read_text()
    assert not Path(re.search("data folder is (/tmp/.*)", log)[1]).exists()


def test_the_commands_of_the_manual(queue):
    add, sweep = lines_of("docs/guides/remotes.md", "--slurm")
    (training,) = lines_of("docs/guides/remotes.md", "--sync")
    queue.write("train.py", "import sys\nopen(''.join(sys.argv[1:]) + '.ckpt', 'w').close()\n")

    queue.workstation.type(add)
    queue.run(f"{sweep}\n{training}\nlote wait --all")
    wait_for("all results", lambda: len(list(queue.project.glob("*.ckpt"))) == 101, PATIENCE)


def test_a_stage_in_your_folder_runs_in_allocations_and_stays_current(queue):
    queue.add_remote("-- -c 2")
    script = f"""
        lote make loud --remote {queue.name} 'tr a-z A-Z <{{}} >{{}}.out' ::: first second 2>&1
        lote make book 'cat *.out >book' 2>&1; cat book
    """
    queue.write("first", "one\n")
    queue.write("second", "two\n")
    assert queue.run(script).endswith("ONE\nTWO\n")
    assert queue.run(script).count(", 0 to run") == 2

    queue.write("second", "new\n")
    said = queue.run(script)
    assert "loud: 1 done, 1 to run (`second` has changed)" in said and said.endswith("ONE\nNEW\n")


def test_python_calls_run_in_allocations(queue):
    queue.add_remote("-- -c 2")
    assert remote_calls.run(queue.project, queue.name, queue.run) <= {"n1", "n2"}


def test_options_that_cannot_work_are_refused_and_nothing_stays(queue):
    refused = queue.add_remote("-- --array 1-4", check=False)
    assert refused.exit_code != 0 and refused.prompts == 0
    assert "--array cannot be used for a remote" in refused.output

    refused = queue.add_remote("-- -p nowhere", check=False)
    assert refused.exit_code != 0
    assert "sbatch rejected the options" in refused.output and "invalid partition specified: nowhere" in refused.output

    assert queue.workstation.json("lote remote list")["remotes"] == []
    assert not [folder for folder in queue.site.ssh.remote_folders() if folder.name.endswith(queue.name)]
    wait_for("the end of the gateway", lambda: not queue.site.ssh.login.processes(f"-{queue.name}"))


def test_slurm_is_found_in_a_login_shell_or_its_lack_is_named(queue, start_up_files):
    start_up_files(".bashrc", f"PATH={SYSTEM_PATH}\n")
    refused = queue.add_remote("-- -t 10", check=False)
    assert refused.exit_code != 0 and "was not found on the PATH, not even in a login shell" in refused.output

    # These variables would block `sbatch`, and hide the allocation from `squeue` and `scancel`.
    variables = "SBATCH_WAIT=1 SQUEUE_PARTITION=closed SCANCEL_PARTITION=closed"
    start_up_files(".profile", f"echo Welcome; export PATH={queue.site.slurm.bin}:$PATH {variables}\n")
    queue.add_remote("-- -t 10")
    queue.submit("first", "true")
    queue.wait_for_job("first")

    queue.run(f"lote remote remove {queue.name}")
    assert [job.state for job in queue.allocations()] == ["CANCELLED"]


def test_a_remote_is_reconnected_while_slurm_refuses_jobs(queue):
    queue.add_remote("-- -p closed")
    (connection,) = queue.workstation.processes("remote connection")
    names.send_signal(connection, signal.SIGKILL)

    queue.site.slurm.run("scontrol", "update", "PartitionName=closed", "State=INACTIVE")
    try:
        queue.reconnect()
        queue.submit("waits", "true")
        status = queue.wait_for_summary("trying again in")
    finally:
        queue.site.slurm.run("scontrol", "update", "PartitionName=closed", "State=DOWN")
    assert "partition not available" in status["summary"]


def test_tasks_that_cannot_start_get_no_allocation(queue, gate):
    queue.add_remote("--idle-seconds 5 -- -c 1 -t 10")
    queue.run(f"lote submit --id first {gate.wait}")
    queue.submit("held", "--hold true")
    queue.submit("dependent", "--after first true")
    too_long = queue.workstation.run(f"lote submit --remote {queue.name} --time-limit 1h true", check=False)
    assert too_long.returncode != 0 and "allocation" in too_long.stderr
    assert queue.status()["demand"]["groups"] == []

    # The size of an allocation is unknown until the first has started.
    queue.submit("large", "--cores 8 --array 1-10 true")
    wait_for("the size", lambda: queue.status()["demand"]["workerSize"], PATIENCE)
    queue.wait_for_no_allocation()
    wait_for("an empty list", lambda: queue.status()["report"]["slurm"]["allocations"] == [], PATIENCE)

    status = queue.status()
    assert status["demand"]["groups"] == [] and status["report"]["failures"] == []
    assert len(queue.allocations()) == 1

    gate.open()
    queue.wait_for_job("dependent")
    assert len(queue.allocations()) == 2


def test_a_pending_allocation_has_its_reason_is_found_again_and_is_cancelled(queue):
    queue.add_remote("-- -p closed")
    queue.submit("waits", "true")
    status = queue.wait_for_summary("1 allocation pending in Slurm (PartitionDown)")
    assert status["report"]["slurm"]["timeLimitSeconds"] == 24 * 60 * 60
    assert "PartitionDown" in queue.run("lote show waits")

    (connection,) = queue.workstation.processes("remote connection")
    names.send_signal(connection, signal.SIGKILL)
    queue.reconnect()
    queue.wait_for_summary("1 allocation pending in Slurm (PartitionDown)")

    queue.run("lote cancel waits")
    queue.wait_for_no_allocation()
    assert [job.state for job in queue.allocations()] == ["CANCELLED"]


def test_a_task_continues_after_scancel_and_restarts_after_its_worker_has_died(queue, gate):
    queue.add_remote("-- -c 1 -t 1:00:00")
    queue.write("task.sh", f"echo start >>starts; ./record task {gate.wait}\n")
    queue.submit("long", "sh task.sh")

    (first,) = queue.wait_for_starts(1)
    queue.site.slurm.run("scancel", first.allocation)
    queue.wait_for_summary(f"allocation {first.allocation} ended in the state CANCELLED")
    second = queue.wait_for_starts(2)[1]
    with promise(NOTHING_IS_LOST):
        assert queue.run("cat starts") == "start\n"

    # The worker's end is an hour away, so only Slurm's word lets the task start again.
    (worker,) = [pid for node in queue.site.ssh.nodes for pid in node.processes(f"--allocation {second.allocation} ")]
    names.send_signal(worker, signal.SIGKILL)
    queue.wait_for_summary("after 2 failures")
    queue.reconnect()
    queue.wait_for_starts(3)
    gate.open()
    queue.wait_for_job("long")

    assert queue.run("cat starts") == "start\nstart\n"
    assert len(queue.status()["workers"]) == 1


def test_a_task_that_slurm_kills_for_its_memory_costs_three_allocations(queue, gate):
    queue.add_remote("-- -c 1 --mem 400M -t 1:00:00")
    queue.write("task.py", f"import os\ndata = b'x' * 600_000_000\nos.system('{gate.wait}')\n")
    queue.submit("large", "python3 task.py")

    wait_for("the stop", lambda: queue.status()["needsAttention"], 6 * 60 + 2 * PATIENCE, interval=5)
    assert len(queue.allocations()) == 3
    assert re.search("stopped after 3 failures.*memory limit", queue.run("lote status", check=False))
    # The task counts as running until the killed worker is found to be lost.
    wait_for("the reason of the wait", lambda: "memory limit" in queue.run("lote show large"), PATIENCE)


def test_a_job_script_writes_the_same_files_as_with_the_sites_sbatch(queue, start_up_files):
    start_up_files(".bash_profile", f"{SITE_PROFILE}PATH={queue.site.slurm.bin}:$PATH\n")
    start_up_files("job.sh", SITE_SCRIPT)
    queue.site.ssh.login.run("bash -lc 'sbatch --wait --output /dev/null job.sh direct'")

    queue.add_remote("-- -t 10")
    queue.write("job.sh", f"{SITE_SCRIPT}! scancel $SLURM_JOB_ID\n")
    cancellations = queue.site.slurm.calls("scancel", "")
    queue.run(f"lote slurm sbatch --wait -M {queue.name} job.sh through-lote")

    scratch = queue.site.ssh.user.home / "scratch"
    assert (scratch / "through-lote").read_text() == (scratch / "direct").read_text() == "ab123 has loaded blast\n"
    assert queue.site.slurm.calls("scancel", "") == cancellations


def test_corrected_options_replace_a_pending_allocation(queue):
    queue.add_remote("-- -p closed")
    queue.write(".loteignore", "data/\n")
    submit = f"lote submit --remote {queue.name} true 2>&1"
    assert ["the snapshot hides it" in queue.run(submit) for _ in range(2)] == [True, False]
    queue.wait_for_summary("pending in Slurm")

    assert "were cancelled" not in queue.add_remote("--for 1h -- -p closed").output
    assert "were cancelled" in queue.add_remote("-- -c 2 -t 10").output
    queue.run("lote wait --all")
    assert [job.state for job in queue.allocations()] == ["CANCELLED", "RUNNING"]


@pytest.mark.parametrize("command", ["lote down --force", "lote remote remove --force {}"], ids=["down", "remove"])
def test_a_stop_without_a_connection_says_how_to_cancel_the_allocations(queue, command):
    queue.workstation.run("sed -i '1i LogLevel QUIET' .ssh/config")
    queue.add_remote("-- -p closed")
    queue.submit("waits", "true")
    queue.wait_for_summary("pending in Slurm")
    queue.disconnect()

    output = queue.run(f"{command.format(queue.name)} 2>&1")
    queue.site.ssh.login.run(re.search("`(scancel .*)`", output)[1])
    queue.wait_for_no_allocation()


def test_a_remote_is_removed_although_its_token_cannot_be_written(queue):
    queue.add_remote("-- -p closed")
    queue.submit("waits", "true")
    queue.wait_for_summary("pending in Slurm")
    queue.disconnect()

    token = queue.remote_folder() / "token"
    token.unlink()
    token.mkdir()
    assert "token" in queue.workstation.type(f"! lote remote add {queue.name}").output
    queue.workstation.type(f"lote remote remove {queue.name}")
    assert [job.state for job in queue.allocations()] == ["CANCELLED"]


def test_a_failed_allocation_shows_its_last_lines_and_pauses_the_requests(queue):
    queue.add_remote("-- -c 1 -t 10")
    (queue.remote_folder() / "token").write_text("damaged")
    queue.submit("waits", "true")

    status = queue.wait_for_summary("trying again in")
    (allocation,) = queue.allocations()
    (failure,) = status["report"]["failures"]
    assert failure["allocation"] == allocation.id and "token" in failure["lastLines"][-1]
    assert "after 1 failure" in queue.run("lote status", check=False)


def test_no_allocation_is_requested_after_the_period(queue):
    queue.add_remote("--for 1s -- -t 10")
    queue.wait_for_summary("the --for period has expired")
    assert "--for period has expired" in queue.run(f"lote submit --remote {queue.name} --id waits true 2>&1")
    wait_for("the demand", lambda: queue.status()["demand"]["groups"])

    assert "--for period has expired" in queue.run("lote show waits")
    assert queue.allocations() == []

    queue.add_remote("--for 1h -- -t 10")
    queue.wait_for_job("waits")


def test_remove_ends_the_allocations_and_keeps_the_results_of_their_tasks(queue, gate):
    queue.add_remote("-- -c 1 -t 1:00:00")
    queue.write("task.sh", f"echo saved >$1.checkpoint; ./record $1 {gate.wait}\n")
    queue.submit("pair", "--array 1-2 sh task.sh {}")
    queue.wait_for_starts(2)
    folder = queue.remote_folder()

    queue.run(f"lote remote remove {queue.name}")
    assert [job.state for job in queue.allocations()] == ["CANCELLED", "CANCELLED"]
    assert not folder.exists()
    with promise(NOTHING_IS_LOST):
        assert queue.run("cat 1.checkpoint 2.checkpoint") == "saved\nsaved\n"


def test_a_sweep_outlasts_its_allocations(queue):
    measured = slurm_trials.sweep(queue, tasks=40, task_seconds=5, minutes=1)
    assert measured.allocations >= 4
    figures.tell(f"a sweep on Slurm: {measured}")


def test_trainings_outlast_their_allocations(queue):
    measured = slurm_trials.trainings(queue, count=2, seconds=70)
    assert min(measured.allocations) >= 2


def test_connection_gateway_and_coordinator_are_killed_at_random(queue):
    seed = int(os.environ.get("LOTE_SEED", os.getpid()))
    print(f"LOTE_SEED={seed}")
    measured = slurm_trials.kills(queue, count=int(os.environ.get("LOTE_KILLS", "6")), idle_seconds=20, seed=seed)
    figures.tell(f"kills beside Slurm: {measured}")
