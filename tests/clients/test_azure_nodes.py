"""What programs for Azure expect of their pools and nodes, and what a lab's users must not gain from it."""

from __future__ import annotations

import functools
import http.server
import os
import shutil
import ssl
import subprocess
import sys
import threading
from pathlib import Path

import pytest
from blobs import Blobs
from harness.promises import RIGHTS_ARE_KEPT, promise
from harness.signed_in import Person
from harness.unix_users import new_user_id
from jobs import shell
from lote_cluster import binary, wait_for
from raw import RawBatch
from typed import typed

pytestmark = pytest.mark.once

IDENTITY = {"resourceId": "/subscriptions/s/userAssignedIdentities/nodes"}
POOL = {
    "id": "p",
    "vmSize": "standard_d4ads_v5",
    "targetDedicatedNodes": 1,
    "taskSlotsPerNode": 2,
    "identity": {"type": "UserAssigned", "userAssignedIdentities": [IDENTITY]},
    "virtualMachineConfiguration": {
        "imageReference": {"virtualMachineImageId": "/subscriptions/s/galleries/lab/images/ubuntu"},
        "nodeAgentSKUId": "batch.node.ubuntu 22.04",
        "containerConfiguration": {
            "type": "dockerCompatible",
            "containerRegistries": [
                {"registryServer": "registry.example", "username": "r", "identityReference": IDENTITY}
            ],
        },
    },
}


def add_task(caller, job: str, script: str, **members) -> str:
    """Creates a job with one task in the pool `p`, and returns the task's path."""
    caller.send("POST", "/jobs", body={"id": job, "poolInfo": {"poolId": "p"}}).expect(201)
    caller.send("POST", f"/jobs/{job}/tasks", body={"id": "t", "commandLine": shell(script), **members}).expect(201)
    return f"/jobs/{job}/tasks/t"


def run(caller, job: str, script: str, **members) -> str:
    """Returns the task's output, or the message of its failure."""
    path = add_task(caller, job, script, **members)
    wait_for(f"the end of {job}", lambda: caller.send("GET", path).json()["state"] == "completed")
    if failure := caller.send("GET", path).json()["executionInfo"].get("failureInfo"):
        return failure["message"]
    return caller.send("GET", f"{path}/files/stdout.txt").body.decode()


def by_identity(cluster, container: str) -> dict:
    return {"storageContainerUrl": f"{cluster.endpoints.blob_url}/{container}", "identityReference": IDENTITY}


@pytest.fixture
def lab(own_cluster):
    """A cluster whose pool fetches a script by its identity, and installs it in the shared directory."""
    cluster = own_cluster("azure-nodes", workers=1, is_shared=True)
    cluster.start()
    Blobs(cluster.endpoints).service.create_container("data").upload_blob("greet", b"#!/bin/sh\necho hello\n")
    start = {
        "commandLine": shell("greet && mv greet $AZ_BATCH_NODE_SHARED_DIR/installed && installed"),
        "resourceFiles": [by_identity(cluster, "data")],
    }
    RawBatch(cluster.endpoints).send("POST", "/pools", body={**POOL, "startTask": start}).expect(201)
    assert run(RawBatch(cluster.endpoints), "first", "installed") == "hello\n"
    return cluster


def test_the_log_of_a_jobs_only_task_needs_no_task_id(lab):
    assert lab.lote("logs", "first") == "hello\n"


def test_a_failed_start_task_is_named_although_its_node_runs_tasks(own_cluster, tmp_path):
    cluster = own_cluster("unawaited", workers=1)
    cluster.start()
    operator = RawBatch(cluster.endpoints)
    start = {"commandLine": shell("exit 43"), "waitForSuccess": False}
    operator.send("POST", "/pools", body={**POOL, "startTask": start}).expect(201)
    lote = typed(cluster.data_dir, tmp_path)

    def said(*arguments: str) -> str:
        return "".join(lote(*arguments)[1:])

    failure = "its start task failed, but the node runs tasks anyway"
    wait_for("the failure", lambda: failure in said("inspect", "pool", "p"))
    program = Path(__file__).parents[1] / "cluster/azure_programs/one_task.py"
    assert failure in said("azure", "--", sys.executable, str(program), "j", "p", '{"commandLine": "/bin/true"}')

    (node,) = operator.send("GET", "/pools/p/nodes").json()["value"]
    assert lote("wait", "j")[0] == 0
    of_pool = ["pool list", "node list p", f"inspect node p {node['id']}"]
    for line in [*of_pool, "show j", "job failures j", "inspect task j 1"]:
        assert failure in said(*line.split()), line
    assert "exit code 43" in said("show", "j")
    for command in ("status", "doctor"):
        assert "the start task has failed on 1 of the nodes of pool p" in said(command), command


def test_the_shared_directory_leaves_the_path_when_a_user_signs_in(lab, tmp_path):
    anna = Person(lab, tmp_path, "anna", new_user_id())
    for caller, job in [(anna, "hers"), (RawBatch(lab.endpoints), "operators")]:
        with promise(RIGHTS_ARE_KEPT):
            assert run(caller, job, "installed || echo missing") == "missing\n"


def test_an_identity_opens_the_accounts_containers_to_the_accounts_jobs(lab, tmp_path, gate):
    operator = RawBatch(lab.endpoints)
    anna = Person(lab, tmp_path, "anna", new_user_id())
    anna.store("PUT", "/thesis?restype=container").expect(201)
    target = {"containerUrl": f"{lab.endpoints.blob_url}/data", "identityReference": IDENTITY}
    when = {"uploadCondition": "tasksuccess"}
    outputs = [{"filePattern": "out", "destination": {"container": target}, "uploadOptions": when}]

    assert run(operator, "writes", "greet > out", resourceFiles=[by_identity(lab, "data")], outputFiles=outputs) == ""
    with promise(RIGHTS_ARE_KEPT):
        assert "may not use the container `data`" in run(anna, "overwrites", "echo > out", outputFiles=outputs)
        assert "`lote-containers`" in run(operator, "reads", "true", resourceFiles=[by_identity(lab, "thesis")])
        assert Blobs(lab.endpoints).service.get_blob_client("data", "out").download_blob().readall() == b"hello\n"

    def statuses_with_token(caller, job: str, **members) -> list[int]:
        path = add_task(caller, job, f"echo $IDENTITY_HEADER; {gate.wait}", **members) + "/files/stdout.txt"
        token = wait_for("the token", lambda: (log := caller.send("GET", path)).status == 200 and log.body.strip())
        headers = {"Authorization": f"Bearer {token.decode()}", "x-ms-blob-type": "BlockBlob"}
        names = ["data", "thesis", "lote-applications"]
        return [anna.store("PUT", f"/{name}/new", b"x", **headers).status for name in names]

    of_operator = statuses_with_token(operator, "signs-in")
    of_user = statuses_with_token(anna, "hers", authenticationTokenSettings={"access": ["job"]})
    with promise(RIGHTS_ARE_KEPT):
        assert (of_operator, of_user) == ([201, 403, 403], [403, 403, 403])
    gate.open()


def test_an_old_sdks_start_task_is_not_waited_for_by_default(raw, unique):
    for version, waits in [("2019-06-01.9.0", False), ("2019-08-01.10.0", True)]:
        name = unique(f"waits-{waits}")
        pool = POOL | {"id": name, "targetDedicatedNodes": 0, "startTask": {"commandLine": "/bin/false"}}
        raw.send("POST", "/pools", body=pool, api_version=version).expect(201)
        assert raw.send("GET", f"/pools/{name}").json()["startTask"]["waitForSuccess"] is waits
        raw.send("DELETE", f"/pools/{name}").expect(202)


def test_an_old_sdks_gpu_pool_is_created_and_its_user_is_told_to_ask_for_gpus(cluster, raw, unique, tmp_path):
    name = unique("gpus")
    machine = POOL["virtualMachineConfiguration"] | {"containerConfiguration": {"type": "docker"}}
    pool = {"id": name, "vmSize": "Standard_NC6", "virtualMachineConfiguration": machine}
    raw.send("POST", "/pools", body=pool).expect(400)
    raw.send("POST", "/pools", body=pool, api_version="2018-03-01.6.1").expect(201)

    lote = typed(cluster.data_dir, tmp_path)
    said = lote("azure", "--", str(binary()), "submit", "--id", name, "--pool", name, "--hold", "true")[2]
    assert said.count("add `--gpus all`") == 1

    raw.send("DELETE", f"/jobs/{name}").expect(202)
    raw.send("DELETE", f"/pools/{name}").expect(202)


def test_a_task_behind_a_failing_formula_says_why_it_has_not_started(own_cluster):
    cluster = own_cluster("formula", workers=1)
    raw = RawBatch(cluster.start())
    formula = "$TargetDedicatedNodes = max($ActiveTasks.GetSample(TimeInterval_Hour, 100));"
    scaling = {"targetDedicatedNodes": None, "enableAutoScale": True, "autoScaleFormula": formula}
    raw.send("POST", "/pools", body=POOL | scaling).expect(201)
    task = add_task(raw, "waits", "true")

    refusal = raw.send("GET", f"{task}/files/stdout.txt").expect(409, "TaskFilesUnavailable")
    assert refusal.values["Reason"].endswith("cannot be accessed as the task state is still active")
    wait_for("the reason", lambda: "its autoscale formula failed: Line 1" in cluster.lote("show", "waits"))


@pytest.fixture
def company_server(tmp_path):
    """Serves `tmp_path` over HTTPS. Its authority is in `ca.pem` there."""
    new_certificate = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2"
    signed = "-CA ca.pem -CAkey ca.key -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE"
    for name, options in [("ca", ""), ("server", signed)]:
        command = f"{new_certificate} -keyout {name}.key -out {name}.pem -subj /CN={name} {options}"
        subprocess.run(command.split(), cwd=tmp_path, check=True)

    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(tmp_path / "server.pem", tmp_path / "server.key")
    handler = functools.partial(http.server.SimpleHTTPRequestHandler, directory=tmp_path)
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        server.socket = tls.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"https://127.0.0.1:{server.server_port}"
        server.shutdown()


@pytest.mark.skipif(shutil.which("openssl") is None, reason="there is no openssl")
def test_workers_trust_the_machines_authorities_but_no_clusters(own_cluster, company_server, tmp_path):
    other = own_cluster("other", workers=1, variables={"LOTE_TLS": "true"})
    other.start()
    damaged = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"
    bundle = tmp_path / "bundle.pem"
    bundle.write_text(damaged + (tmp_path / "ca.pem").read_text() + (other.data_dir / "ca.pem").read_text())
    (tmp_path / "words").write_text("hello")

    raw = RawBatch(own_cluster("authorities", workers=1, variables={"SSL_CERT_FILE": str(bundle)}).start())
    raw.send("POST", "/pools", body=POOL).expect(201)

    def fetch(job: str, server: str) -> str:
        return run(raw, job, "cat words", resourceFiles=[{"httpUrl": f"{server}/words", "filePath": "words"}])

    assert fetch("company", company_server) == "hello"
    assert "UnknownIssuer" in fetch("cluster", other.endpoints.blob_url)


@pytest.mark.skipif(os.getuid() != 0, reason="only root can give it a network of its own")
def test_tasks_get_their_files_if_the_storage_is_on_port_443(tmp_path):
    (tmp_path / "hosts").write_text("127.0.0.1 localhost lote.blob.core.lote.example lote.batch.core.lote.example\n")
    set_up = 'ip link set lo up && mount --bind hosts /etc/hosts && exec "$@"'
    command = ["unshare", "--net", "--mount", "sh", "-c", set_up, "sh"]
    command += [binary(), "up", "--tls", "--blob-port", "443", "--domain", "core.lote.example", "--"]
    command += [sys.executable, Path(__file__).parent / "programs/without_port.py"]

    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=100, check=False)
    assert (done.returncode, done.stdout) == (0, "hello hello\n"), done.stderr
