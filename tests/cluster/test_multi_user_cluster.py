"""A multi-user cluster: three users and an operator share two machines, and do only what `docs/guides/lab.md` says."""

from __future__ import annotations

import json
import os
from datetime import datetime

import pytest
from harness.promises import RIGHTS_ARE_KEPT, promise
from lote_cluster import wait_for
from manual import lines_of
from multi_user_lab import PEOPLE, Lab, lab
from transcript import follow

__all__ = ["lab"]
pytestmark = [pytest.mark.cluster, pytest.mark.timeout(180)]


def check_a_look_at_a_running_stage(lab: Lab, gate) -> None:
    """A signed-in user has no data folder through which a second command could find the stage's job."""
    stage = f"mkdir -p side; cd side; lote make slow '{gate.wait}; echo 1 >out'"
    lab.reader(f"({stage}) >/dev/null 2>&1 </dev/null &")
    wait_for("the task to start", gate.waiting)
    assert "running as job" in lab.reader("cd side; lote make")

    gate.open()
    assert json.loads(lab.reader(stage.replace("lote make", "lote make --output json")))["submitted"] == 0


def test_people_share_two_machines(lab, gate):
    pools = json.loads(lab.operate("lote pool list --output json"))["pools"]
    assert [(pool["id"], pool["currentDedicatedNodes"]) for pool in pools] == [("main", 2)]

    # Each line of the page, as it stands there, on the machine without a coordinator.
    follow("docs/guides/lab.md", lab.reader, until="## Teams")
    assert "as anna, using your Unix login on this machine" in lab.reader("lote whoami")

    check_a_look_at_a_running_stage(lab, gate)

    # What is whose: the outline for all, the rest for its owner, changes for its owner and the operator.
    code, _, complained = lab.person("ben", "lote job submit --id bens --wait -- echo secret")
    assert code == 0, complained
    assert lab.person("ben", "lote job cat bens", machine=0)[1] == "secret\n"
    jobs = json.loads(lab.person("cleo", "lote job list --output json")[1])["jobs"]
    (of_ben,) = [job for job in jobs if job["id"] == "bens"]
    with promise(RIGHTS_ARE_KEPT):
        assert of_ben["owner"] == "ben" and "secret" not in json.dumps(of_ben)
    for line in ("lote job cat bens", "lote job delete bens", "lote pool create own --machines"):
        code, said, complained = lab.person("cleo", line)
        with promise(RIGHTS_ARE_KEPT):
            assert code != 0 and "secret" not in said and ("`ben`" in complained or "operators" in complained), line
    assert lab.person("ben", "lote job set bens --share true")[0] == 0
    assert lab.person("cleo", "lote job cat bens")[1] == "secret\n"
    assert "bens" in lab.operate("lote job list --owner ben")

    # Ben fills the machines and has a long queue; Cleo has used nothing yet.
    assert lab.person("ben", "lote job submit --id long --array 1-500 -- sleep 0.5")[0] == 0
    wait_for("full machines", lambda: of_job(lab, "long")["running"] > 0, 30)
    code, _, complained = lab.person("cleo", "lote job submit --id new --wait -- true")
    assert code == 0, complained
    assert of_job(lab, "long")["active"] > 400, "she did not wait for his queue"
    assert lab.person("ben", "lote job cancel --mine")[0] == 0

    # Usage is what ran.
    wait_for("the end", lambda: of_job(lab, "long")["running"] == 0, 30)
    for line in lines_of("docs/guides/lab.md", "lote usage --since"):
        assert lab.person("cleo", line)[0] == 0, line
    tasks = json.loads(lab.operate("lote job tasks long --output json"))["tasks"]
    infos = [task["executionInfo"] for task in tasks if "startTime" in task["executionInfo"]]
    took = sum((time(info["endTime"]) - time(info["startTime"])).total_seconds() for info in infos)
    by_job = json.loads(lab.operate("lote usage --by job --output json"))["usage"]
    (of_long,) = [line for line in by_job if line["job"] == "long"]
    assert (of_long["person"], of_long["tasks"]) == ("ben", len(infos))
    assert abs(of_long["coreSeconds"] - took) <= 1, "each task had a core"
    by_person = json.loads(lab.operate("lote usage --output json"))["usage"]
    for person in PEOPLE:
        (line,) = [line for line in by_person if line["person"] == person]
        assert line["tasks"] == sum(line["tasks"] for line in by_job if line["person"] == person)


def test_a_person_runs_on_two_machines(lab):
    lab.operate(f"lote slurm install {lab.folder}/bin")
    home = lab.machines[0].home
    show = "echo $(id -un) $SLURMD_NODENAME $CUDA_VISIBLE_DEVICES"
    (home / "pair.sh").write_text(f"#!/bin/sh\n{show} > script.out\nsrun sh -c '{show}' | sort\n")
    code, _, complained = lab.person("anna", "sbatch --wait -N2 --gpus=2 --mem=200M -o pair.out pair.sh")
    assert code == 0, complained
    lines = (home / "pair.out").read_text().splitlines()
    assert lines == ["anna node1 0", "anna node2 0"] and (home / "script.out").read_text().strip() in lines

    # More tasks than one machine has cores are spread over both.
    tasks = len(os.sched_getaffinity(0)) + 1
    code, said, complained = lab.person("ben", f"srun -n{tasks} hostname")
    assert code == 0 and len(said.split()) == tasks and set(said.split()) == {"node1", "node2"}, complained

    code, said, complained = lab.person("cleo", "lote host list --output json")
    workers = [member for member in json.loads(said)["members"] if member["role"] == "worker"]
    assert [("2 GPUs" in worker["machine"], "addresses" in worker) for worker in workers] == [(True, False)] * 2

    # A longer time limit needs an operator, by whichever interface.
    lab.operate("lote pool set main --max-time 1h")
    job = lab.person("cleo", "sbatch --parsable --hold -t 10 --wrap true")[1].strip()
    assert lab.person("cleo", f"scontrol update job={job} TimeLimit=50")[0] == 0
    for line in (f"scontrol update job={job} TimeLimit=70", "lote pool set main --max-time none"):
        code, _, complained = lab.person("cleo", line)
        with promise(RIGHTS_ARE_KEPT):
            assert code != 0 and "operator" in complained, line


def time(text: str) -> datetime:
    return datetime.fromisoformat(text.replace("Z", "+00:00"))


def of_job(lab: Lab, job: str) -> dict:
    return json.loads(lab.operate(f"lote show {job} --output json"))


def test_a_persons_schedule_runs_as_that_person_with_a_gpu(lab):
    (lab.machines[0].home / "nightly.sh").write_text("echo $(id -un) $CUDA_VISIBLE_DEVICES; exit 3\n")
    code, _, complained = lab.person("anna", "lote schedule create nightly --every 1d --gpus 1 -- sh nightly.sh")
    assert code == 0, complained

    lab.person("anna", "lote job wait nightly:job-1")
    assert lab.person("anna", "lote job cat nightly:job-1")[1] == "anna 0\n"
    lab.person("anna", "lote job retry nightly:job-1 --wait")
    assert lab.person("anna", "lote job cat nightly-job-1-retry-1")[1] == "anna 0\n"


def test_a_retry_with_more_gpus_notifies_its_owner_again(lab):
    for bring in ("never", "always"):
        lines = f"""
            mkdir {bring}; cd {bring}
            lote job submit --id {bring} --here --bring {bring} --notify 'echo "$(id -un) $LOTE_AFTER"' --gpus 1 \\
                -- sh -c '[ $CUDA_VISIBLE_DEVICES = 0,1 ]' >&2
            lote job wait {bring}-notify >&2; lote logs {bring}-notify
            lote job retry @last --gpus 2 --wait >&2
            lote job wait {bring}-notify >&2; lote logs {bring}-notify
        """
        code, printed, complained = lab.person("anna", lines)
        assert code == 0, complained
        first, second = printed.splitlines()
        assert second.startswith(f"anna {bring}: ") and second != first, complained
