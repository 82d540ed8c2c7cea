"""A task of a stored job gives up its slots while it stores its results, and no fault lets two commands share a slot.

The worker runs one command at a time. The first task's upload crawls until the test lets it finish, the second task
waits at the gate, and the third must not start before the second has ended.
"""

from __future__ import annotations

import json
import os
import signal

import pytest
from lote_cluster import wait_for
from multi_user_lab import lab
from one_slot_rig import LARGE_RESULT, MIB, PATIENCE, SLOW_MBIT, one_slot
from rig import cli, names

__all__ = ["lab", "one_slot"]
pytestmark = [pytest.mark.cluster, pytest.mark.timeout(420)]


@pytest.mark.parametrize(("cores", "options"), [(1, ""), (2, "--gpus 1")], ids=["core", "gpu"])
def test_a_killed_worker_counts_a_storing_task_once(one_slot, cores, options):
    rig = one_slot(cores=cores)
    rig.begin_overlap(options=options)
    assert "storing: " in rig.lote("inspect task j 1")

    rig.worker.kill()
    rig.worker.start()
    rig.let_upload_finish()
    wait_for("the first task", lambda: rig.state("j", 1) == "completed", PATIENCE)
    assert rig.started() == [1, 2]

    rig.gate.open()
    rig.check_results()
    assert rig.started() == [1, 2, 3]
    if options:
        assert all(line.endswith(":0") for line in rig.log.read_text().split())


def test_a_new_leader_knows_which_task_stores(one_slot):
    rig = one_slot(coordinators=3)
    rig.begin_overlap()

    lost = rig.cluster.leader()
    lost.kill()
    wait_for("a session with a new leader", lambda: cli.sessions(rig.cluster.leader(PATIENCE).status()), PATIENCE)
    rig.wait_for_overlap()

    lost.start()
    lost.wait_until_ready()
    rig.finish()
    assert rig.started() == [1, 2, 3]


def test_a_drain_waits_for_a_storing_task(one_slot):
    rig = one_slot()
    rig.begin_overlap()
    rig.lote("host drain w1")
    rig.gate.open()
    wait_for("the second task", lambda: rig.state("j", 2) == "completed", PATIENCE)
    assert rig.state("j", 1) == "storing"

    rig.let_upload_finish()
    rig.lote("host drain w1 --wait")
    assert rig.state("j", 1) == "completed" and rig.started() == [1, 2]

    rig.lote("host resume w1")
    rig.check_results()


def test_a_resize_with_taskcompletion_waits_for_a_storing_task(one_slot):
    rig = one_slot("--nodes 1 --slots 1", cores=2)
    rig.begin_overlap()
    rig.lote("pool resize main --nodes 0 --tasks taskcompletion")
    rig.gate.open()
    wait_for("the second task", lambda: rig.state("j", 2) == "completed", PATIENCE)
    assert rig.state("j", 1) == "storing"

    rig.let_upload_finish()
    rig.lote("pool resize main --nodes 0 --tasks taskcompletion --wait")
    assert rig.state("j", 1) == "completed"
    rig.lote("pool resize main --nodes 1")
    rig.check_results()
    assert rig.started() == [1, 2, 3]


def test_a_node_that_is_removed_first_stores_a_finished_result(one_slot):
    rig = one_slot("--nodes 1 --slots 1", cores=2)
    rig.begin_overlap()
    rig.lote("pool resize main --nodes 0")
    wait_for("the second task's requeue", lambda: rig.state("j", 2) == "active", PATIENCE)
    assert rig.state("j", 1) == "storing"

    rig.let_upload_finish()
    rig.lote("pool resize main --nodes 0 --wait")
    assert rig.state("j", 1) == "completed"
    rig.lote("pool resize main --nodes 1")
    rig.gate.open()
    rig.check_results()
    assert sorted(rig.started()) == [1, 2, 2, 3]


def test_ctrl_c_waits_for_a_finished_result(one_slot):
    rig = one_slot()
    rig.begin_overlap()
    worker = rig.worker.process
    names.send_signal(worker.pid, signal.SIGINT)
    wait_for("the worker's note", lambda: "store their results" in worker.log_tail(), PATIENCE)

    rig.let_upload_finish()
    wait_for("the worker's exit", lambda: not worker.is_running(), PATIENCE)
    assert worker.exit_code() == 0 and rig.state("j", 1) == "completed"


def test_cancelling_a_storing_task_frees_no_further_slot(one_slot):
    rig = one_slot()
    rig.begin_overlap()
    rig.lote("cancel j 1")
    wait_for("the end", lambda: json.loads(rig.lote("inspect task j 1 --output json"))["endConfirmed"], PATIENCE)
    assert rig.started() == [1, 2]

    rig.gate.open()
    wait_for("the third task", lambda: rig.state("j", 3) == "completed", PATIENCE)
    assert rig.started() == [1, 2, 3]


def test_preemption_ends_the_command_and_spares_the_storing_task(one_slot):
    rig = one_slot()
    rig.begin_overlap(options="--preemptible")
    rig.submit("urgent", "echo {} >{}.out", "--priority 10")
    wait_for("the urgent job", lambda: rig.started("urgent"), PATIENCE)
    assert rig.state("j", 1) == "storing"

    rig.finish()
    rig.check_results("urgent", (2, 2, 2))
    assert sorted(rig.started()) == [1, 2, 2, 3]


def test_the_next_job_on_the_only_node_finds_all_results(one_slot):
    rig = one_slot("--nodes 1 --slots 1")
    parts = f"{rig.gate.wait}; mkdir out; for name in $(seq 400); do echo $name >out/$name; done"
    rig.lote(f"submit -n --id first --store out/ --store-in lote:parts --shell '{parts}'")
    rig.lote("submit -n --id second --input parts/out --shell 'ls out | wc -l'")

    rig.gate.open()
    rig.lote("wait second")
    assert rig.lote("logs second") == "400\n"


def test_the_next_job_waits_for_an_upload_that_outlasts_the_last_task(one_slot):
    rig = one_slot("--nodes 1 --slots 1")
    rig.submit_slow("j", first=f"head -c {128 * MIB} /dev/urandom >1.out")
    # On the slowest link, the reports of two tasks would wait behind the upload until the lease ends.
    rig.cluster.network.slow(rig.worker.host, 10 * SLOW_MBIT)
    rig.wait_for_overlap()
    rig.gate.open()
    wait_for("the last command", lambda: rig.started() == [1, 2, 3], PATIENCE)

    rig.lote("submit -n --id second --input results/j --shell 'ls j | wc -l'")
    wait_for("the last task", lambda: rig.state("j", 3) == "completed", PATIENCE)
    assert rig.state("j", 1) == "storing"

    rig.let_upload_finish()
    rig.lote("wait second")
    assert rig.lote("logs second") == "3\n"


def test_a_result_that_the_next_task_could_overwrite_keeps_the_slot(one_slot):
    rig = one_slot()
    scratch = rig.folder / "scratch"
    rig.submit_slow("j", first=f"{LARGE_RESULT} >{scratch}; ln {scratch} 1.out")
    assert rig.state("j", 1) == "running" and rig.started() == [1]
    rig.finish()


def test_a_disk_without_a_margin_keeps_the_slot(one_slot):
    rig = one_slot(disk_mib=80)
    rig.submit_slow("j")
    assert rig.state("j", 1) == "running" and rig.started() == [1]
    rig.finish()


def test_tasks_that_each_fill_most_of_the_disk_succeed(one_slot):
    """Inputs also pass through the worker's cache, so each task needs 60 of the 100 MiB."""
    rig = one_slot(disk_mib=100)
    for path in (rig.folder / "inputs").iterdir():
        path.write_bytes(os.urandom(26 * MIB))
    rig.lote("storage cp ./inputs lote:inputs")

    rig.submit("j", "head -c 4M /dev/urandom >{}.out")
    rig.check_results(sizes=(4 * MIB,) * 3)
    assert rig.started() == [1, 2, 3]


def test_a_user_in_a_lab_stays_within_a_limit_on_gpus_while_a_task_stores(lab, gate):
    def as_anna(line: str) -> str:
        code, output, errors = lab.person("anna", line, machine=0)
        assert code == 0, f"{line}: {output}{errors}"
        return output

    def details(task: int) -> dict:
        return json.loads(as_anna(f"lote inspect task j {task} --output json"))

    lab.operate("lote limit set gpus --each 1")
    as_anna("mkdir inputs; for name in 1 2 3; do echo $name >inputs/$name; done; lote storage cp ./inputs lote:inputs")
    host = lab.machines[1].host
    host.network.slow(host, SLOW_MBIT)
    script = f"if [ {{}} = 1 ]; then {LARGE_RESULT}; else {gate.wait}; fi >{{}}.out"
    as_anna(f"lote submit -n --id j --host node2 --gpus 1 --each lote:inputs/ --store {{}}.out --shell '{script}'")

    wait_for("the first task to store", lambda: details(1).get("isStoring"), PATIENCE)
    wait_for("the second task to run", lambda: details(2)["state"] == "running", PATIENCE)
    assert details(3)["state"] == "active"

    host.network.full_speed(host)
    gate.open()
    as_anna("lote wait j")
