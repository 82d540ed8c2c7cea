"""A remote changes nothing for local jobs, and neither its token nor its gateway's port reaches them."""

from __future__ import annotations

import http.client
import json
import shlex
import ssl
import urllib.request
from pathlib import Path

import pytest
from harness.promises import RIGHTS_ARE_KEPT, promise
from lote_cluster import wait_for
from rig.remote_site import RemoteSite, Workstation

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(300)]

#: The id, a variable and the folder of a local job. No file on the remote may contain it.
PRIVATE = "private-3f9a61"
#: The variables that differ between any two tasks.
VARIABLES_OF_ONE_TASK = ("AZ_BATCH_JOB_", "AZ_BATCH_TASK_", "LOTE_ATTEMPT=", "LOTE_JOB", "TMPDIR=")


@pytest.fixture
def site(network, folder) -> RemoteSite:
    return RemoteSite(network, folder)


@pytest.fixture
def workstation(site: RemoteSite) -> Workstation:
    workstation = site.add_workstation()
    workstation.user.write("project/input", "data\n")
    workstation.user.write(f"{PRIVATE}/input", "data\n")
    workstation.run("lote up --detach --cores 1")
    return workstation


def describe_local_task(workstation: Workstation) -> list[str]:
    """The folder, user, machine and variables of a task that names no remote."""
    script = "pwd; stat --format %d:%i .; id; hostname; env | sort"
    lines = workstation.run(f"cd project; lote run --shell {shlex.quote(script)}").stdout.splitlines()
    return [line for line in lines if not line.startswith(VARIABLES_OF_ONE_TASK)]


def wait_for_workers(workstation: Workstation, count: int) -> None:
    def are_connected() -> bool:
        return [worker["isConnected"] for worker in workstation.remote("gpu1")["workers"]] == [True] * count

    wait_for(f"{count} workers of the remote", are_connected, 60)


def ask_gateway(site: RemoteSite, method: str, path: str, headers: dict[str, str], body: str | None = None) -> int:
    """Sends a request to the gateway's port, as any user of the login node can. Returns the status."""
    (folder,) = site.remote_folders()
    host, _, port = (folder / "address").read_text().split()[0].rpartition(":")

    unverified = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    unverified.check_hostname = False
    unverified.verify_mode = ssl.CERT_NONE
    connection = http.client.HTTPSConnection(host, int(port), context=unverified, timeout=60)
    try:
        with site.login.host.entered():
            connection.connect()
        connection.request(method, path, body, headers)
        return connection.getresponse().status
    finally:
        connection.close()


def read_console_page(workstation: Workstation, path: str) -> str:
    link = workstation.run("lote console").stdout.strip()
    browser = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPCookieProcessor())
    with workstation.host.entered():
        browser.open(link).close()
        with browser.open(link.partition("/in?")[0] + path) as page:
            return page.read().decode()


def files_with(text: str, folder: Path) -> list[Path]:
    files = [path for path in folder.rglob("*") if path.is_file() and not path.is_symlink()]
    return [path for path in files if text in str(path) or text.encode() in path.read_bytes()]


def test_local_jobs_are_the_same_with_a_remote(workstation):
    before = describe_local_task(workstation)
    queue = workstation.processes("lote up")
    endpoints = workstation.json("lote status")["endpoints"]

    workstation.run("lote remote add gpu1")
    wait_for_workers(workstation, 1)

    assert describe_local_task(workstation) == before
    assert queue and set(queue) <= set(workstation.processes("lote up"))
    assert workstation.json("lote status")["endpoints"] == endpoints

    # The remote's worker has another user id, which does not count for a local job.
    workstation.run("cd project; lote submit --stdout local.log --wait id -un")
    assert (workstation.user.home / "project/local.log").read_text() == "ana\n"

    for command in ["lote status", "lote host list"]:
        assert "remote gpu1: connected, 1 worker with 0 tasks" in workstation.run(command).stdout
    assert "connected, 1 worker with 0 tasks" in read_console_page(workstation, "/cluster")

    workstation.run("lote account add colleagues --own")
    refused = workstation.run("lote remote add uni", check=False)
    assert refused.returncode == 1
    assert "Several users share this cluster" in refused.stderr
    refused = workstation.run("cd project; lote submit --remote gpu1 true", check=False)
    assert "Several users share this cluster" in refused.stderr


def test_a_remote_sees_no_other_job_and_starts_nothing_on_the_workstation(site, workstation, gate):
    workstation.run("lote remote add gpu1")
    wait_for_workers(workstation, 1)

    # One local task fills the workstation, and a second one waits while the remote is idle.
    task = shlex.quote(f"{gate.wait}; hostname >{{}}.host; echo ${{LOTE_TASK_REMOTE-}} >>{{}}.host")
    workstation.run(f"cd {PRIVATE}; SECRET={PRIVATE} lote submit --id {PRIVATE} --array 1-2 --shell {task}")
    wait_for("the local task", gate.waiting, 60)

    access_token = workstation.run("lote account token issue test").stdout.strip()
    with promise(RIGHTS_ARE_KEPT):
        for method, path in [
            ("GET", "/"),
            ("GET", "/metrics"),
            ("GET", "/lote/status"),
            ("GET", "/jobs?api-version=2024-07-01.20.0"),
            ("POST", "/lote/submissions"),
            ("PUT", "/lote/remotes/other"),
        ]:
            assert ask_gateway(site, method, path, {"Authorization": f"Bearer {access_token}"}) == 404, path
        assert ask_gateway(site, "POST", "/lote/join", {}, json.dumps({})) == 400

    # This worker has the remote's token, but the workstation's machine id, user and folders.
    (folder,) = site.remote_folders()
    workstation.user.write("token", (folder / "token").read_text())
    workstation.run("lote worker --join - --name lookalike --data-dir /var/tmp/lookalike <token >lookalike.log 2>&1 &")
    wait_for_workers(workstation, 2)

    with promise(RIGHTS_ARE_KEPT):
        assert workstation.run("lote host trust lookalike", check=False).returncode == 1
        members = {member["name"]: member for member in workstation.json("lote host list")["members"]}
        assert (members["lookalike"]["remote"], members["lookalike"]["isTrusted"]) == ("gpu1", False)

    # A batch script has a token for its job on any local machine.
    workstation.user.write("project/job.sh", '#!/bin/sh\nenv\n"$LOTE_PROGRAM" slurm srun touch step\n')
    workstation.run("cd project; lote slurm sbatch --wait -M gpu1 --output=job.out job.sh", check=False)
    output = (workstation.user.home / "project/job.out").read_text()
    assert "srun: error: this task runs on the remote gpu1" in output
    with promise(RIGHTS_ARE_KEPT):
        assert "AZ_BATCH_AUTHENTICATION_TOKEN" not in output
        assert "IDENTITY_HEADER" not in output
        assert len(gate.waiting()) == 1

    gate.open()
    workstation.run(f"lote wait {PRIVATE}")
    with promise(RIGHTS_ARE_KEPT):
        for number in [1, 2]:
            assert (workstation.user.home / f"{PRIVATE}/{number}.host").read_text().split() == ["workstation"]
        for place in [site.login.var_tmp, site.user.home, workstation.var_tmp / "lookalike"]:
            assert files_with(PRIVATE, place) == []
