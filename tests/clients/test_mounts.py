"""Mounts of pools are shares that the machine has mounted; without them a node takes no tasks."""

from __future__ import annotations

import os
import re
import shutil
import subprocess

import pytest
import sdk as sdk_module
from azure.batch import models
from blobs import Blobs
from harness.mounts import mounted_by_rclone, node_in_state
from harness.promises import RIGHTS_ARE_KEPT, promise
from jobs import Job, ready_nodes
from lote_cluster import Endpoints, wait_for
from manual import PROJECT
from system_images import busybox, podman_of
from typed import typed

pytestmark = [pytest.mark.once, pytest.mark.skipif(os.getuid() != 0, reason="only root mounts")]


@pytest.fixture
def share(tmp_path):
    """A file system by the name that one of another machine would have."""
    place = tmp_path / "the scene"
    place.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "nas:/scene", str(place)], check=True)
    try:
        (place / "brick.txt").write_text("red")
        yield place
    finally:
        subprocess.run(["umount", str(place)], check=True)


def mounts(source: str) -> list[models.MountConfiguration]:
    settings = models.NFSMountConfiguration(source=source, relative_mount_path="farm/scene")
    return [models.MountConfiguration(nfs_mount_configuration=settings)]


def test_a_share_of_the_machine_is_there(sdk, share, unique, make_job):
    id = unique("mounted")
    sdk.create_pool(sdk.pool(id, nodes=1, mount_configuration=mounts("NAS:/scene/")))
    ready_nodes(sdk, id, 1)
    job = make_job(id)
    done = job.run_shell("cat $AZ_BATCH_NODE_MOUNTS_DIR/farm/scene/brick.txt")
    assert job.succeeded(done) == "red"
    sdk.delete_pool(id)
    wait_for("the end of the pool", lambda: sdk.is_gone(lambda: sdk.get_pool(id)))
    assert (share / "brick.txt").read_text() == "red", "what is shared is not the node's to remove"


@pytest.mark.parametrize(
    ("source", "wait", "reason"),
    [
        ("nas:/nothing", None, "has not mounted `nas:/nothing`"),
        ("nas:/nothing", False, "has not mounted `nas:/nothing`"),
        ("blobfuse:lote/nothing", None, "rclone mount --devname blobfuse:lote/nothing"),
        ("blobfuse:other/data", None, "only the containers of its own account"),
    ],
)
def test_without_it_no_task_runs(sdk, make_pool, source, wait, reason):
    start_task = None if wait is None else sdk.start_task("/bin/true", wait=wait)
    id = make_pool(nodes=1, mount_configuration=mounts(source), start_task=start_task)

    failure = node_in_state(sdk, id, "starttaskfailed").start_task_info.failure_info
    assert failure.code == "MountConfigurationError" and reason in failure.message


def test_a_task_waits_for_a_share_that_has_vanished(own_cluster, share):
    cluster = own_cluster("vanished", workers=1, variables={"LOTE_TASK_USERS": "worker"})
    sdk = sdk_module.load(cluster.start())
    sdk.create_pool(sdk.pool("p", nodes=1, mount_configuration=mounts("nas:/scene")))
    ready_nodes(sdk, "p", 1)
    sdk.create_job(sdk.job("j", "p"))
    job = Job(sdk, "j")

    subprocess.run(["umount", share], check=True)
    try:
        task = job.add_shell("echo done > $AZ_BATCH_NODE_MOUNTS_DIR/farm/scene/result")
        assert node_in_state(sdk, "p", "unusable").errors[0].code == "ShareUnmounted"
        assert not list(share.iterdir())
    finally:
        subprocess.run(["mount", "-t", "tmpfs", "nas:/scene", share], check=True)

    job.succeeded(job.completed(task, timeout=60))
    assert (share / "result").read_text() == "done\n"


@pytest.mark.skipif(not shutil.which("setfacl"), reason="needs acl")
def test_only_an_accounts_own_tasks_get_its_group(own_cluster, tmp_path):
    variables = {"LOTE_TASK_USERS": "own", "LOTE_ACCOUNT_GROUP": "vfx=2001,bio=2002"}
    cluster = own_cluster("groups", workers=1, variables=variables)
    cluster.home.chmod(0o755)
    cluster.start()
    place = cluster.home / "nas"
    place.mkdir()

    def write_as(team: str):
        typed(cluster.data_dir, tmp_path)("account", "add", team)
        sdk = sdk_module.load(Endpoints.read(tmp_path / team / "lote.env"))
        sdk.create_pool(sdk.pool("p", nodes=1, mount_configuration=mounts("nas:/vfx")))
        sdk.create_job(sdk.job("j", "p"))
        job = Job(sdk, "j")
        script = f"touch $AZ_BATCH_NODE_SHARED_DIR/a && id -g; touch $AZ_BATCH_NODE_MOUNTS_DIR/farm/scene/{team}"
        return job.stdout(job.run_shell(script).id)

    subprocess.run(["mount", "-t", "tmpfs", "nas:/vfx", place], check=True)
    try:
        subprocess.run(["install", "-d", "-m", "2770", "-g", "2001", place], check=True)
        (default_acl,) = re.findall(r"`(setfacl .*?)`", (PROJECT / "docs/guides/lab.md").read_text())
        subprocess.run(default_acl.replace("/srv/vfx", str(place)).split(), check=True)

        assert [write_as("vfx"), write_as("bio")] == ["2001\n", "2002\n"]
        with promise(RIGHTS_ARE_KEPT):
            assert os.listdir(place) == ["vfx"]
        assert (place / "vfx").stat().st_mode & 0o777 == 0o660
    finally:
        subprocess.run(["umount", place], check=True)


@pytest.mark.parametrize("users", ["machine", "own"])
def test_a_container_gets_a_blob_mount_only_from_a_trusting_worker(own_cluster, users):
    with podman_of("root") as podman:
        podman.add_image("tiny", busybox("tiny"))
        cluster = own_cluster("blob-mount", workers=1, variables={**podman.environment, "LOTE_TASK_USERS": users})
        cluster.home.chmod(0o755)
        sdk = sdk_module.load(cluster.start())

        with (
            Blobs(cluster.endpoints).new_container("box") as box,
            mounted_by_rclone(box, podman.folder / "box") as mount,
        ):
            box.put("in", "stored")
            pool = sdk.pool("p", nodes=1, mount_configuration=mount)
            containers = models.ContainerConfiguration(type="dockerCompatible")
            pool.virtual_machine_configuration.container_configuration = containers
            sdk.create_pool(pool)
            sdk.create_job(sdk.job("j", "p"))
            job = Job(sdk, "j")
            script = "cat $AZ_BATCH_NODE_MOUNTS_DIR/data/in"
            assert job.succeeded(job.run_shell(script)) == "stored"
            _, _, notes = typed(cluster.data_dir, cluster.home)("pool", "list")
            assert ("its shares are missing in containers" in notes) == (users == "own")

            task = job.run_shell(script, container_settings=sdk.container("localhost/tiny"))
            if users == "own":
                assert task.execution_info.exit_code == 1
                wait_for("the reason", lambda: "--task-users own" in cluster.lote("job", "failures", "j"))
            else:
                assert job.succeeded(task) == "stored"
                bound = sdk.container(
                    "localhost/tiny", "--mount type=bind,source=/mnt/batch/tasks/fsmounts/data,target=/d"
                )
                job.succeeded(job.run("cp /d/in /d/out", container_settings=bound))
                assert box.get("out") == b"stored"
