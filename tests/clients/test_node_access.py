"""What is asked of single nodes beyond their tasks: to give up their machine, their logs, who may log in to them."""

from __future__ import annotations

import datetime
import os
import shutil
import subprocess
from pathlib import Path

import pytest
from harness.promises import RIGHTS_ARE_KEPT, promise
from jobs import Job, ready_nodes
from lote_cluster import free_ports, processes_naming, wait_for
from raw import RawBatch
from sdk import load as load_sdk

pytestmark = pytest.mark.once


def state(raw, pool, node) -> str:
    return raw.send("GET", f"/pools/{pool}/nodes/{node}").json()["state"]


def test_a_deallocated_node_gives_up_its_machine_until_it_is_started(raw, sdk, unique):
    pool = unique("rests")
    sdk.create_pool(sdk.pool(pool, nodes=1, slots=1))
    (node,) = ready_nodes(sdk, pool, 1)
    at = f"/pools/{pool}/nodes/{node.id}"
    raw.send("POST", f"{at}/start").expect(409, "OperationNotValidOnNode")
    raw.send("POST", f"{at}/deallocate", body={"nodeDeallocateOption": "taskcompletion"}).expect(202)
    wait_for("its rest", lambda: state(raw, pool, node.id) == "deallocated")
    (counts,) = [one for one in raw.send("GET", "/nodecounts").json()["value"] if one["poolId"] == pool]
    assert (counts["dedicated"]["deallocated"], counts["dedicated"]["total"]) == (1, 1)
    raw.send("GET", f"{at}/files").expect(409, "OperationNotValidOnNode")
    sdk.create_job(sdk.job(pool, pool))
    job = Job(sdk, pool)
    task = job.add("/bin/true")
    raw.send("POST", f"{at}/start").expect(202)
    job.succeeded(job.completed(task))
    assert state(raw, pool, node.id) in ("idle", "running")
    sdk.delete_job(pool)
    sdk.delete_pool(pool)


def test_logs_go_to_a_container(raw, sdk, blobs, unique, make_job, make_pool):
    pool = make_pool(nodes=1)
    (node,) = ready_nodes(sdk, pool, 1)
    job = make_job(pool)
    task = job.run("/bin/sh -c 'echo seen; echo odd >&2'")
    job.run("/bin/sh -c 'rm -f ../stdout.txt; ln -s /etc/passwd ../stdout.txt'")
    at = f"/pools/{pool}/nodes/{node.id}/uploadbatchservicelogs"
    since = (datetime.datetime.now(datetime.timezone.utc) - datetime.timedelta(hours=1)).isoformat()
    with blobs.new_container(unique("logs")) as container:
        wanted = {"containerUrl": container.url("racwl"), "startTime": since}
        said = raw.send("POST", at, body=wanted).json()
        wait_for("all of them", lambda: len(container.names()) == said["numberOfFilesUploaded"])
        logs = {
            name.removeprefix(said["virtualDirectoryName"] + "/"): text for name, text in container.contents().items()
        }
        of_task = [name for name in logs if f"/{task.id}/" in name]
        assert sorted(logs[name] for name in of_task) == [b"odd\n", b"seen\n"]
        assert f"task {task.id} of job {job.id} is starting" in logs["node.log"].decode()
        with promise(RIGHTS_ARE_KEPT):
            assert not any(b"root:" in text for text in logs.values())
        later = {**wanted, "startTime": "2999-01-01T00:00:00Z", "endTime": "2999-01-02T00:00:00Z"}
        assert raw.send("POST", at, body=later).json()["numberOfFilesUploaded"] == 1
        reads = {**wanted, "containerUrl": container.url("rl")}
        raw.send("POST", at, body=reads).expect(409, "OperationNotValidOnNode")
    raw.send("POST", at, body={**wanted, "endTime": "2000-01-01T00:00:00Z"}).expect(400, "InvalidPropertyValue")


def test_what_pools_have_used(raw, pool):
    time = {"starttime": "2020-01-01T00:00:00Z", "endtime": "2999-01-01T00:00:00Z"}

    def hours() -> list[float]:
        used = raw.send("GET", "/poolusagemetrics", time).json()
        return [one["totalCoreHours"] for one in used["value"] if one["poolId"] == pool]

    # The pool may have been made a moment ago.
    wait_for("the pool's usage", lambda: any(hours()))
    (of_pool,) = hours()
    assert of_pool > 0
    assert raw.send("GET", "/lifetimepoolstats").json()["usageStats"]["dedicatedCoreTime"].startswith("P")
    assert "usageStats" in raw.send("GET", f"/pools/{pool}", {"$expand": "stats"}).json()["stats"]


def test_nobody_logs_in_where_the_operator_has_not_allowed_it(raw, pool):
    (node, *_) = raw.send("GET", f"/pools/{pool}/nodes").json()["value"]
    at = f"/pools/{pool}/nodes/{node['id']}"
    with promise(RIGHTS_ARE_KEPT):
        for answer in (
            raw.send("POST", f"{at}/users", body={"name": "ann", "password": "x"}),
            raw.send("GET", f"{at}/remoteloginsettings"),
        ):
            assert "--node-users" in answer.expect(409, "OperationNotValidOnNode").json()["message"]["value"]


@pytest.fixture
def open_cluster(own_cluster, tmp_path):
    """A cluster with an SSH server beside it, on a machine with a list of users of its own."""
    if os.geteuid() != 0:
        pytest.skip("users of a machine need root")
    if not shutil.which("sshd") or not shutil.which("useradd"):
        pytest.skip("there is no SSH server")
    cluster = own_cluster("open", workers=1)
    cluster.home.chmod(0o711)
    port = free_ports()["p2p"]
    etc, key = cluster.home / "etc", cluster.home / "host_key"
    subprocess.run(["cp", "-a", "/etc", str(etc)], check=True)
    subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", str(key)], check=True)
    Path("/run/sshd").mkdir(exist_ok=True)
    # Without PAM, whose sessions want more of a machine than a container is.
    server = f"sshd -f /dev/null -h {key} -p {port} -o ListenAddress=127.0.0.1 -o UsePAM=no -o PidFile=none"
    own = f"mount --bind {etc} /etc && mount -t tmpfs tmpfs /home && $(command -v {server.replace(' ', ') ', 1)}"
    # The mount hides a checkout in `/home`, so run a copy of the program.
    program, *arguments = cluster.command()
    copy = shutil.copy(program, cluster.home / "lote")
    cluster.command = lambda: [
        "unshare",
        "--mount",
        "sh",
        "-c",
        f'{own} && exec "$@"',
        "sh",
        str(copy),
        *arguments,
        f"--node-users={port}",
    ]
    cluster.start()
    yield cluster
    for process in processes_naming(str(key)):
        os.kill(process, 15)


def test_somebody_logs_in_to_a_node(open_cluster, tmp_path):
    raw, sdk = RawBatch(open_cluster.endpoints), load_sdk(open_cluster.endpoints)
    sdk.create_pool(sdk.pool("p", nodes=1))
    (node,) = ready_nodes(sdk, "p", 1)
    key = tmp_path / "key"
    subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", str(key)], check=True)
    public = Path(f"{key}.pub").read_text()
    at = f"/pools/p/nodes/{node.id}"

    def log_in(command: str) -> subprocess.CompletedProcess:
        to = raw.send("GET", f"{at}/remoteloginsettings").json()
        options = ["-o", "StrictHostKeyChecking=no", "-o", "UserKnownHostsFile=/dev/null", "-o", "BatchMode=yes"]
        there = ["-p", str(to["remoteLoginPort"]), f"Ann_1@{to['remoteLoginIPAddress']}"]
        ssh = ["ssh", "-F", "none", "-i", str(key), *options, *there, command]
        return subprocess.run(ssh, capture_output=True, text=True, timeout=30, check=False)

    raw.send("POST", f"{at}/users", body={"name": "Ann_1", "sshPublicKey": public}).expect(201)
    # The pool's group opens the node, but not what is its tasks' own.
    said = log_in("id -un; id -u; pwd")
    assert said.returncode == 0, said.stderr
    name, user, home = said.stdout.split()
    assert (name, home) == ("Ann_1", "/home/Ann_1") and int(user) > 0
    raw.send("POST", f"{at}/users", body={"name": "Ann_1"}).expect(409, "NodeUserExists")
    taken = raw.send("POST", f"{at}/users", body={"name": "root", "password": "x"}).expect(409)
    assert "choose another name" in taken.json()["message"]["value"]

    # What is said anew takes the place of what was: now there is a password alone.
    raw.send("PUT", f"{at}/users/Ann_1", body={"password": "s3cret:with,signs"}).expect(200)
    refused = log_in("true")
    with promise(RIGHTS_ARE_KEPT):
        assert "Permission denied" in refused.stderr
    raw.send("PUT", f"{at}/users/Ann_1", body={"sshPublicKey": public}).expect(200)
    assert log_in("true").returncode == 0
    raw.send("DELETE", f"{at}/users/Ann_1").expect(200)
    refused = log_in("true")
    with promise(RIGHTS_ARE_KEPT):
        assert "Permission denied" in refused.stderr
    raw.send("DELETE", f"{at}/users/Ann_1").expect(404, "NodeUserNotFound")
    raw.send("DELETE", f"{at}/users/root").expect(404, "NodeUserNotFound")
    assert "Ann_1" not in (open_cluster.home / "etc/passwd").read_text()
