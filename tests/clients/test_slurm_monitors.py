"""What monitors for Slurm read: the fields of nodes, and `--json`."""

from __future__ import annotations

import json
import re
from types import SimpleNamespace

import pytest
from lote_cluster import wait_for
from slurm_commands import Slurm

pytestmark = pytest.mark.once


@pytest.fixture
def slurm(members):
    """One machine with three GPUs."""
    members.found()
    size = ["--gpus", "3", "--memory", "1100", "--label", "gpu=a100", "--label", "fast"]
    members.worker("w1", "--join", members.token(), *size, "--reboot-command", "echo stand-in")
    members.operate("pool", "create", "main", "--machines")
    slurm = Slurm(SimpleNamespace(data_dir=members.data("c1")), members.home, "main")
    wait_for("the node", lambda: slurm.run("sinfo", "-ho", "%t") == "idle\n")
    return slurm


def listed(slurm, name: str, *words: str) -> list[dict]:
    return json.loads(slurm.run(*words, "--json"))[name]


def fields(slurm, *words: str) -> dict[str, str]:
    return dict(re.findall(r"(\w+)=(\S*)", slurm.run("scontrol", "show", *words)))


def test_nodes_show_their_gpus_and_load(slurm, gate):
    assert fields(slurm, "node")["AllocTRES"] == ""
    slurm.submit("--cluster=lote", "--constraint=[fast]", "--gres=gpu:a100:2", "--mem=1G", "--wrap", gate.wait)
    wait_for("the job", gate.waiting)
    wait_for("the load", lambda: fields(slurm, "node")["CPULoad"] != "N/A")

    text = fields(slurm, "node", "w1")
    cores = int(text["CPUTot"])
    assert text["CfgTRES"] == f"cpu={cores},mem=1100M,billing={cores},gres/gpu=3,gres/gpu:a100=3"
    assert text["AllocTRES"] == "cpu=1,mem=1G,gres/gpu=2,gres/gpu:a100=2"
    assert text["GresUsed"] == "gpu:a100:2" and 0 <= float(text["CPULoad"]) <= cores
    assert int(slurm.run("sinfo", "-ho", "%e")) == int(text["FreeMem"]) != 1100 - 1024
    assert slurm.run("squeue", "-ho", "%b") == "gres/gpu:a100:2\n"

    (node,) = listed(slurm, "nodes", "scontrol", "show", "nodes")
    assert (node["name"], node["state"], node["tres_used"]) == ("w1", ["MIXED"], text["AllocTRES"])
    (entry,) = listed(slurm, "sinfo", "sinfo")
    assert entry["gres"] == {"total": "gpu:a100:3", "used": "gpu:a100:2"}
    assert (entry["cpus"]["allocated"], entry["cpus"]["idle"], entry["nodes"]["nodes"]) == (1, cores - 1, ["w1"])
    assert listed(slurm, "partitions", "scontrol", "show", "partition") == [entry["partition"]]
    assert listed(slurm, "sinfo", "sinfo", "-t", "idle") == []
    assert "--json works only with" in slurm.call("scontrol", "--json", "show", "config").stderr
    assert "`v0.0.39` is not supported" in slurm.call("sinfo", "--json=v0.0.39").stderr

    slurm.run("scontrol", "reboot", "ASAP", "Reason=fans", "w1")
    assert fields(slurm, "node")["State"] == "MIXED+DRAIN+REBOOT_REQUESTED"
    slurm.run("scontrol", "update", "NodeName=w1", "State=RESUME")
    assert fields(slurm, "node")["State"] == "MIXED"


def test_jobs_and_steps_as_json(slurm, gate):
    job = slurm.submit("--gres=gpu:a100:1", "-t", "90", "--wrap", f"srun -J inner {gate.wait}; exit 3")
    slurm.submit("--hold", "--array=1-5", "--wrap", "true")
    wait_for("the step", gate.waiting)
    step = fields(slurm, "step", f"{job}.0")
    assert (step["Name"], step["State"], step["NodeList"]) == ("inner", "RUNNING", "w1")
    assert [step["id"] for step in listed(slurm, "steps", "scontrol", "show", "step")] == [f"{job}.0", f"{job}.batch"]

    running, waiting = listed(slurm, "jobs", "squeue")
    assert (running["batch_host"], running["gres_detail"], running["time_limit"]["number"]) == (
        "w1",
        ["gpu:a100:1"],
        90,
    )
    assert waiting["array_task_string"] == "1-5" and not waiting["array_task_id"]["set"]
    assert waiting["time_limit"]["infinite"] and waiting["hold"]
    assert listed(slurm, "jobs", "scontrol", "show", "job", str(job)) == [running]

    gate.open()
    slurm.ended(job)
    (ended,) = listed(slurm, "jobs", "sacct", "-j", str(job))
    assert (ended["state"]["current"], ended["exit_code"]["return_code"]["number"]) == (["FAILED"], 3)
    assert {"type": "gres", "name": "gpu", "id": 1001, "count": 1} in ended["tres"]["allocated"]
    assert [step["step"]["name"] for step in ended["steps"]] == ["batch", "inner"]
    assert slurm.run("sacct", "-XnP", "--fields=JobID,State", "-j", str(job)) == f"{job}|FAILED\n"
    assert "not found" in slurm.call("scontrol", "show", "step", f"{job}.0").stderr


def test_ended_jobs_and_tasks_are_requeued_on_hold(slurm):
    def reasons() -> list[str]:
        return slurm.run("squeue", "-rho", "%i|%r").split()

    job = slurm.submit("--wrap", "echo job >> runs")
    array = slurm.submit("--array=1-3", "--wrap", "echo $SLURM_ARRAY_TASK_ID >> runs")
    slurm.ended(job)
    slurm.ended(array)
    (slurm.home / "runs").write_text("")

    ids = [str(job), f"{array}_1", f"{array}_2"]
    slurm.run("scontrol", "requeuehold", *ids)
    assert reasons() == [f"{one}|JobHeldUser" for one in ids]
    for left, one in zip((2, 1, 0), ids, strict=True):
        slurm.run("scontrol", "release", one)
        wait_for(f"the end of {one}", lambda left=left: len(reasons()) == left)
    assert slurm.read("runs").split() == ["job", "1", "2"]


def test_a_running_job_can_be_kept_from_a_requeue(slurm, gate):
    job = str(slurm.submit("--wrap", gate.wait))
    wait_for("the job", lambda: slurm.states(job) == {job: "RUNNING"})
    slurm.run("scontrol", "update", f"JobId={job}", "Requeue=0")
    assert fields(slurm, "job", job)["Requeue"] == "0"
    assert slurm.call("scontrol", "requeue", job).returncode == 1

    slurm.run("scontrol", "update", f"JobId={job}", "Requeue=1")
    slurm.run("scontrol", "requeue", job)
    wait_for("the second run", lambda: fields(slurm, "job", job)["Restarts"] == "1")
