"""What tasks leave on their hosts: directories of deleted tasks go, and small ones of ended jobs are packed."""

import pytest

import sdk as sdk_module
from harness.promises import NOTHING_IS_LOST, promise
from jobs import Job, ready_nodes
from lote_cluster import wait_for

pytestmark = pytest.mark.once


def test_a_host_that_was_away_removes_what_nobody_knows_any_more(members):
    sdk = sdk_module.load(members.found())
    token = members.token()
    members.worker("w1", "--join", token)
    sdk.create_pool(sdk.pool("p", nodes=1, slots=1))
    ready_nodes(sdk, "p", 1)
    sdk.create_job(sdk.job("j", "p"))
    job = Job(sdk, "j")
    for id in ("stays", "goes"):
        job.succeeded(job.run_shell("echo here > file", id=id))
    (workitems,) = members.data("w1").glob("nodes/*/root/workitems")
    directories = lambda: sorted(path.name for path in (workitems / "j/job-1").iterdir())
    assert directories() == ["goes", "stays"]
    members.kill("w1")
    sdk.delete_task("j", "goes")
    members.worker("w1")
    wait_for("the directory to go", lambda: directories() == ["stays"], 30)
    ready_nodes(sdk, "p", 1)
    with promise(NOTHING_IS_LOST):
        assert job.read("stays", "wd/file") == b"here\n"


def test_small_directories_are_packed_once_their_job_has_ended(members):
    sdk = sdk_module.load(members.found())
    members.worker("w1", "--join", members.token())
    sdk.create_pool(sdk.pool("p", nodes=1, slots=4))
    ready_nodes(sdk, "p", 1)
    for id in ("active", "ended"):
        sdk.create_job(sdk.job(id, "p"))
        for number in range(40):
            Job(sdk, id).add_shell(f"echo {number}; echo made > file", id=str(number))
        Job(sdk, id).all_completed(40)
    job = Job(sdk, "ended")
    job.succeeded(job.run_shell("head -c 100000 /dev/zero > large", id="large"))
    served = lambda: [file.as_dict() for file in sdk.list_task_files("ended", "7", recursive=True)]
    before = served()
    sdk.terminate_job("ended")
    (workitems,) = members.data("w1").glob("nodes/*/root/workitems")
    on_disk = lambda id: sorted(path.name for path in (workitems / id / "job-1").iterdir())
    wait_for("the pack", lambda: on_disk("ended") == [".packs", "large"], 120, interval=1)
    assert len(on_disk("active")) == 40
    with promise(NOTHING_IS_LOST):
        assert served() == before and job.stdout("7") == "7\n" and job.read("39", "wd/file") == b"made\n"
    sdk.delete_job("ended")
    wait_for("the job's directory to go", lambda: not (workitems / "ended").exists(), 30)
