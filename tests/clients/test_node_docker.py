"""`docker` inside a node's own system, under both kinds of worker. No real registry is contacted."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from datetime import timedelta

import pytest
from blobs import Blobs
from harness.promises import RIGHTS_ARE_KEPT, promise
from jobs import Job, failure_of, shell
from lote_cluster import processes_naming, wait_for
from registry import Registry
from system_cluster import PATIENCE, output_of, system_cluster
from system_images import REPOSITORY, busybox, debian

pytestmark = [pytest.mark.once, pytest.mark.timeout(900)]

#: Installs a package whose programs fail, as Docker's would, and starts its service in the usual ways.
INSTALL_DOCKER = """
set -e
mkdir -p package/DEBIAN package/usr/bin package/etc/init.d
printf "Package: docker-ce\\nVersion: 1\\nArchitecture: all\\nMaintainer: m\\nDescription: d\\n" > package/DEBIAN/control
cp /bin/false package/usr/bin/docker
cp /bin/false package/etc/init.d/docker
chmod -R a-s,go-w package
dpkg-deb --build package docker.deb
sudo dpkg --install docker.deb

sudo systemctl daemon-reload
sudo systemctl enable --now docker.service
sudo service docker restart
sudo docker info
"""


def nodes_after_start(sdk) -> list:
    return [node for node in sdk.list_nodes("p") if node.state in ("idle", "starttaskfailed", "unusable")]


@pytest.fixture(scope="module", params=["root", "user"])
def systems(request):
    with system_cluster(request.param) as cluster:
        cluster.podman.add_image("two", debian())
        cluster.start()
        cluster.add_pool("p", "two", INSTALL_DOCKER)
        # For the first node, podman may have to copy the whole image.
        (node,) = wait_for("the start task's end", lambda: nodes_after_start(cluster.sdk), 600)
        assert node.state == "idle", cluster.lote("node", "cat", "p", node.id)
        yield cluster

        cluster.delete_pools()
        assert not processes_naming(str(cluster.home / "marked"))


@pytest.fixture(scope="module")
def image(systems):
    """An image that a task has pulled."""
    registry = Registry(busybox("inner"), "reader", "secret")
    name = f"{registry.address}/tool:1"
    script = f"echo secret | docker login -u reader --password-stdin {registry.address} && docker pull {name}"
    try:
        output_of(Job(systems.sdk, "p"), script, id="pull", user_identity=systems.admin)
    finally:
        registry.stop()
    return name


@pytest.fixture
def job(systems, unique):
    job = Job(systems.sdk, unique("job"))
    systems.sdk.create_job(systems.sdk.job(job.id, "p"))
    return job


def test_a_container_uploads_a_blob_to_azures_host_name(systems, image):
    with Blobs(systems.endpoints).new_container("results") as container:
        query = container.blob_url("system", "w").partition("?")[2]
        url = f"https://{systems.endpoints.storage_account}.blob.core.windows.net/results/system?{query}"
        # The container borrows the node's curl. Without the proxy, the name would lead to Azure itself.
        run = f"docker run --rm -v /usr:/usr:ro -v /lib:/lib:ro -v /lib64:/lib64:ro {image}"
        upload = f'/usr/bin/curl -fsS -H x-ms-blob-type:BlockBlob -T /etc/system "{url}"'
        script = f'{run} /bin/sh -c "test -n \\"\\$https_proxy\\"" && {run} {upload}'
        task = json.dumps({"commandLine": shell(script), "userIdentity": {"autoUser": {"elevationLevel": "admin"}}})

        program = [sys.executable, REPOSITORY / "tests/cluster/azure_programs/one_task.py", "azure", "p", task]
        subprocess.run([systems.program, "azure", "--data-dir", systems.data_dir, "--", *program], check=True)
        job = Job(systems.sdk, "azure")
        job.succeeded(job.completed("1", PATIENCE))
        assert container.contents() == {"system": b"inner\n"}


def test_other_tasks_learn_that_docker_needs_an_administrator(job, image):
    assert "version" in output_of(job, "docker --version")

    refused = job.run_shell(f"docker run {image} /bin/true || sudo -n docker ps", PATIENCE)
    with promise(RIGHTS_ARE_KEPT):
        failure_of(refused, "FailureExitCode")
        assert "only an administrator's task can use Docker" in job.stderr(refused.id)


def test_a_time_limit_ends_the_container(systems, job, image):
    # Without control groups, the keeper spares a process that an earlier task could have started.
    earlier = job.add("tail -f /etc/passwd")
    job.in_state(earlier, "running", PATIENCE)

    marker = systems.home / "marked"
    script = f'docker run --rm {image} /bin/sh -c "echo started; tail -f /etc/system {marker}"'
    task = job.add_shell(script, wall_clock=timedelta(seconds=10), user_identity=systems.admin)

    failure_of(job.completed(task, PATIENCE), "TaskEnded")
    assert job.stdout(task).startswith("started\n")
    wait_for("the container's end", lambda: not processes_naming(str(marker)))
    systems.sdk.terminate_task(job.id, earlier)


def test_a_privileged_container_reaches_no_more_than_its_node(systems, job, image):
    diary = systems.podman.home / "diary"
    diary.write_text("secret")
    secrets = [diary, systems.data_dir / "lote.env"]
    paths = [f"{way}{secret}" for way in ("/node", f"/node/proc/{systems.pid}/root") for secret in secrets]
    run = f"docker run --rm --privileged -v /:/node {image}"
    script = f"{run} /bin/cat /etc/system {' '.join(paths)}; {run} /bin/touch /node$AZ_BATCH_NODE_SHARED_DIR/made"

    printed = output_of(job, script, user_identity=systems.admin)
    with promise(RIGHTS_ARE_KEPT):
        assert printed == "inner\n"
        assert os.stat(systems.node_root("p") / "shared/made").st_uid > 65_535


def test_images_and_the_command_survive_a_reboot(systems, job, image):
    (node,) = systems.sdk.list_nodes("p")
    first_processes = systems.podman.first_processes()
    systems.lote("node", "reboot", "p", node.id)
    wait_for("the reboot", lambda: systems.podman.first_processes() not in ([], first_processes), PATIENCE)

    assert output_of(job, f"docker run --rm {image} /bin/cat /etc/system", user_identity=systems.admin) == "inner\n"


def test_a_system_without_podman_says_so(systems, job):
    hidden = job.run_shell("PATH=/nowhere /usr/local/bin/docker ps", PATIENCE, user_identity=systems.admin)
    assert "podman and crun, which its system lacks" in job.stderr(hidden.id)
