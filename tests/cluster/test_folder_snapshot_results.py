"""The files of a task in a snapshot survive reboots, full disks and deleted jobs, and Lote says where they are."""

from __future__ import annotations

import re
from pathlib import Path

import pytest
from harness.promises import NOTHING_IS_LOST, RIGHTS_ARE_KEPT, promise
from harness.releases import released  # noqa: F401
from lote_cluster import wait_for
from manual import lines_of
from results_lab import PATIENCE, ResultsLab
from transcript import follow

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(500)]


@pytest.fixture
def lab(network, folder):
    if not Path("/dev/loop-control").exists():
        pytest.skip("there are no loop devices")
    return ResultsLab(network, folder, disk_mib=200)


@pytest.mark.parametrize("fault", [ResultsLab.shut_down, ResultsLab.cut_power])
def test_a_training_goes_on_from_its_checkpoint_after_a_reboot(lab, fault):
    job = lab.start_training(options="--open-mode=append")
    lab.train_to(5)
    fault(lab)
    lab.start_again("n2")

    step = lab.second_start()
    with promise(NOTHING_IS_LOST):
        assert step == 5
    lab.train_to(6)
    lab.end_training(job)
    assert lab.checkpoints() == ["6.ckpt"] and "from 5\n" in lab.read("train.out")


def test_a_training_goes_on_elsewhere_and_a_late_machine_replaces_nothing(lab):
    lab.operate("lote pool set main --wait-for-machine 10s")
    lab.anna("echo settings >.loteignore; echo old >settings")
    job = lab.start_training(sync="runs/:*.ckpt:settings")
    lab.train_to(1)
    wait_for("the first events", lambda: lab.read("runs/events.0") == "1\n", PATIENCE)
    with (lab.project / "runs/events.0").open() as watched:
        lab.train_to(2)
        wait_for("the second checkpoint alone", lambda: lab.checkpoints() == ["2.ckpt"], PATIENCE)
        assert watched.read() == "1\n2\n"

    lab.network.unplug(lab.network.hosts["n2"])
    lab.train_to(3)
    lab.cut_power()
    lab.operate("lote host resume n3")
    assert lab.second_start() == 2
    lab.train_to(4)
    lab.end_training(job)
    assert lab.anna("cat settings lote-conflicts/*/*/settings") == "old\nnew" and "conflict" in lab.read("train.out")

    lab.network.plug(lab.network.hosts["n2"])
    lab.start_again("n2")
    wait_for("the late files", lambda: "3.ckpt" in lab.anna("ls -R lote-conflicts"), PATIENCE)
    wait_for("the note", lambda: "earlier run" in lab.anna(f"sacct -nXP -j {job} -o systemcomment"), PATIENCE)
    with promise(NOTHING_IS_LOST):
        assert lab.checkpoints() == ["4.ckpt"] and list(lab.project.glob("lote-conflicts/*/*/3.ckpt"))


def test_the_manuals_commands_bring_files_back_while_the_task_runs(lab, gate):
    follow("docs/guides/without-shared-files.md", lab.anna)

    lab.operate("lote host drain n1")
    (lab.project / "train.py").write_text("import os; os.system('sh train.sh')\n")
    (lab.project / "train.sh").write_text(f"#!/bin/sh\nmkdir -p runs; touch runs/$$ $$.ckpt\n{gate.wait}\n")
    (lab.folder / "bin/python").symlink_to("/usr/bin/python3")
    for line in lines_of("docs/guides/without-shared-files.md", "--sync"):
        lab.anna(line)

    def have_arrived() -> bool:
        return len(lab.checkpoints()) == len(list(lab.project.glob("runs/*"))) == 2

    wait_for("the files of both jobs", have_arrived, PATIENCE)
    assert lab.anna("squeue -h -o %T") == "RUNNING\n" * 2


def test_files_arrive_from_a_machine_that_returns_after_its_job_has_failed(lab):
    lab.operate("lote pool set main --wait-for-machine 10s")
    job = lab.start_training(options="--no-requeue")
    lab.train_to(5)
    lab.cut_power()
    assert lab.anna(f"await ended {job}; sacct -nXP -j {job} -o state") == "NODE_FAIL\n"

    lab.start_again("n2")
    wait_for("the checkpoint", lambda: lab.checkpoints() == ["5.ckpt"], PATIENCE)


def test_results_need_no_room_on_the_worker_and_count_as_their_tasks_own(lab):
    lab.anna("run 'head -c $(df -B1 --output=avail . | awk \"END { print int(\\$1 * 0.6) }\") /dev/urandom >large'")
    assert (lab.project / "large").stat().st_size > 90_000_000

    lab.anna("rm large; run 'truncate -s 250M sparse'")
    sparse = (lab.project / "sparse").stat()
    assert sparse.st_size == 250 << 20 and sparse.st_blocks < 1_000

    lab.anna("rm sparse; submit full --wait -- sh -c 'echo 1 >>$0/starts; cat /dev/zero >log' $MARKS", 1)
    assert "has filled the node's disk" in lab.anna("lote job failures full") and lab.numbers("starts") == [1]
    assert "has filled the node's disk" in lab.anna("rm -f log; ! run 'cat /dev/zero >log' 2>&1")


def test_results_that_wait_are_shown_and_outlive_their_job(lab):
    for job in ("kept", "dropped"):
        lab.anna(f"submit {job} --hold -- sh -c 'echo {job} >result'")
    lab.anna("mv ../project ../renamed; mkdir ../project")
    for job in ("kept", "dropped"):
        assert "has been replaced by another folder" in lab.anna(f"finish {job}", 1)
    assert "done, results wait" in lab.anna("lote job list") and not lab.read("result")
    assert "results not copied back yet" in lab.console_page("")
    assert "lote job pull kept --to FOLDER" in lab.anna("lote job show kept")
    with promise(RIGHTS_ARE_KEPT):
        assert "another folder" not in lab.attempt("ben", "lote job show kept; scontrol show job")[1]

    assert "seven days" in lab.anna("lote job delete kept dropped")
    wait_for("the deletion", lambda: "no jobs" in lab.anna("lote job list"))
    with promise(RIGHTS_ARE_KEPT):
        assert lab.attempt("ben", "lote job pull kept --to ~/stolen")[0] == 1
    with promise(NOTHING_IS_LOST):
        assert lab.anna("lote job pull kept --to ../renamed >/dev/null; cat ../renamed/result") == "kept\n"
    lab.anna("lote job pull dropped --discard")
    lab.anna("lote job pull dropped --to .", 1)

    lab.anna("mkdir in; echo raw >in/a; submit tidy --wait -- rm -r in; lote job pull tidy --restore in/a")
    assert lab.read("in/a") == "raw\n"
    assert "no such file" in lab.anna("lote job pull tidy --restore in/b", 1)
    assert "is not a path inside" in lab.anna("submit wrong --sync ../runs -- true", 1)


def test_results_over_the_storage_limit_arrive_once_there_is_room(lab, gate):
    lab.operate("lote limit set storage --each 1M")
    lab.anna(f"submit big --sync big -- sh -c 'seq 900000 >big; {gate.wait}'")
    wait_for("the pause", lambda: "--sync is paused on n2" in lab.anna("lote job show big"), PATIENCE)
    gate.open()
    assert "results are still on n2" in lab.anna("lote job wait big", 1)

    lab.shut_down()
    lab.operate("lote limit set storage --each 1G")
    lab.start_again("n2")
    wait_for("the file", lambda: lab.read("big").endswith("900000\n"), PATIENCE)
    delays = "results (wait|are still on|have not been|will be)"
    wait_for("the end of the wait", lambda: not re.search(delays, lab.anna("lote job show big")))


def test_slurms_commands_name_a_conflict_and_a_failure_shows_no_file_of_the_worker(lab):
    job = lab.anna("echo old >t; batch -H -o out -e err --wrap 'echo job | tee t'; echo user >t").strip()
    shown = lab.anna(f"scontrol release {job}; await ended {job}; scontrol show job {job}")
    assert "Snapshot=Yes" in shown and "SystemComment=conflict" in shown
    assert lab.read("out") == "job\n" and lab.read("err").count("\n") == 1 and "conflict" in lab.read("err")
    assert "lote-conflicts/" in lab.anna("lote job show $(lote job last)")
    assert "lote-conflicts/" in lab.console_page(f"jobs/{lab.anna('lote job last').strip()}")

    with lab.members["n2"].log.open("a") as log:
        log.write("error: of the worker\n")
    said = lab.anna("submit fails --wait --stderr /dev/stderr -- false", 1)
    with promise(RIGHTS_ARE_KEPT):
        assert "of the worker" not in said


def test_snapshots_and_results_of_the_release_run_and_arrive(network, folder, released, gate):  # noqa: F811
    lab = ResultsLab(network, folder, program=released)
    lab.anna("echo sent >input; submit ended --hold -- cp input ended; submit held --hold -- cp input held")
    lab.anna(f"submit running -- sh -c 'cp input running; {gate.wait}'")
    wait_for("the running task", gate.waiting, PATIENCE)
    lab.members["n1"].stop()
    lab.operate("lote job release ended")
    wait_for("the stored result", lambda: "COMPLETING" in lab.operate("squeue -h -o %T"), PATIENCE)

    lab.upgrade()
    gate.open()
    lab.anna("finish held; lote job wait ended running")
    with promise(NOTHING_IS_LOST):
        assert [lab.read(name) for name in ("ended", "held", "running")] == ["sent\n"] * 3
