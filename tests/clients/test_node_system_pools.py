"""Which pools get an operating system of their own, and how administrators' start tasks fare without one."""

from __future__ import annotations

import json
import os

import pytest
import sdk as sdk_module
from blobs import Blobs
from harness.mounts import mounted_by_rclone, node_in_state
from jobs import Job, ready_nodes
from lote_cluster import wait_for
from manual import lines_of
from raw import RawBatch
from sdk import Output
from system_images import debian
from system_queue import UP, admin_start_task, ann

__all__ = ["ann"]
pytestmark = [pytest.mark.once, pytest.mark.skipif(os.geteuid() != 0, reason="runs workers as root and as a new user")]

INSTALL = 'printf "#!/bin/sh\\ntr a-z A-Z" > /bin/shout && chmod 755 /bin/shout'


def test_a_program_for_azure_installs_its_tool_and_converts_files(ann):
    """The program has the shape of Microsoft's ffmpeg tutorial."""
    ann(f"{UP} --node-image localhost/tiny")
    sdk = sdk_module.load(ann.endpoints())
    sdk.create_pool(sdk.pool("p", nodes=0, target_low_priority_nodes=2, start_task=admin_start_task(sdk, INSTALL)))
    sdk.create_job(sdk.job("j", "p"))
    job = Job(sdk, "j")

    with Blobs(ann.endpoints()).new_container("texts") as texts:
        for name in "abc":
            texts.put(name, name)
            source = sdk.resource_file(http_url=texts.blob_url(name), file_path="in")
            job.add_shell(f"shout < in > {name}.out", resource_files=[source], outputs=[Output("*.out", texts.url())])
        for task in job.all_completed(3):
            job.succeeded(task)
        assert [texts.get(f"{name}.out") for name in "abc"] == [b"A", b"B", b"C"]

    assert not os.path.exists("/bin/shout")
    assert "ubuntu 22.04 (image localhost/tiny)" in ann("lote pool list")

    run = "USER=ann LOGNAME=ann PATH=/mine $(command -v lote) run --pool p --env LOGNAME"
    printed = ann(f"{run} -- sh -c 'touch ~/file && echo $USER $LOGNAME $PATH'")
    assert "_azbatch ann /mine:/usr/local/sbin:" in printed

    ann("lote pool create plain --nodes 1; lote run --pool plain test ! -e /etc/system")


@pytest.mark.timeout(900)
def test_the_commands_of_the_guide(ann):
    # `debian` builds the guide's Containerfile, on a base that needs no registry.
    ann.podman.add_image("lote-node:ubuntu-22.04", debian())
    (up,) = lines_of("docs/guides/node-systems.md", "--node-image auto")
    ann(f"{up} --batch-port 0 --blob-port 0; echo 1,2 > data.csv")

    for line in lines_of("docs/guides/node-systems.md", "--os"):
        ann(line)
    assert b"1,2" in (ann.podman.home / "data.csv.zst").read_bytes()


def test_a_pool_waits_for_its_system_and_the_queue_remembers_the_image(ann):
    ann(f"{UP}; lote run true")
    remedy = "--node-image 'el 9=IMAGE'"
    assert remedy in ann(f"lote pool create own --os 'el 9' --start '{INSTALL}' --wait", 1)
    assert remedy in ann("lote pool list")
    assert "cannot run jobs in your folder" in ann("lote submit --pool own --here true", 1)
    assert "Slurm's commands" in ann("lote slurm sbatch -p own --wrap true", 1)

    ann(f"lote down; {UP} --node-image 'el 9=localhost/tiny'")
    assert "HELLO" in ann("lote run --pool own -- sh -c 'echo hello | shout'")
    ann("lote run touch here; test -e here")

    assert "remembers --node-image" in ann(f"lote down; {UP}")
    ann("lote pool resize own --nodes 2 --wait")
    nodes = json.loads(ann("lote inspect pool own --output json"))["nodes"]
    assert [node["system"] for node in nodes] == [{"name": "el 9", "image": "localhost/tiny"}] * 2

    ann(f"lote down; {UP} --node-image none")
    assert remedy in ann("lote pool resize own --nodes 3 --wait", 1)


def test_the_doctor_finds_a_missing_image(ann):
    ann(f"{UP} --node-image 'el 9=tiny' --node-image typo; lote pool create own --os 'el 9' --wait")
    wait_for("the warning", lambda: "--node-image `typo` cannot be used" in ann("lote doctor || true"))
    assert "cannot check the machine" in ann("lote doctor || true")


def test_a_new_image_changes_a_node_only_when_it_is_reimaged(ann):
    ann(UP)
    sdk = sdk_module.load(ann.endpoints())
    sdk.create_pool(sdk.pool("p", nodes=1))
    (old,) = ready_nodes(sdk, "p", 1)

    ann(f"lote down; {UP} --node-image localhost/tiny; lote run --pool p test ! -e /etc/system")
    ann("lote pool resize p --nodes 2 --wait")
    assert "only some nodes of pool p" in ann("lote status || true")

    ann(f"lote node reimage p {old.id}")
    wait_for("the new system", lambda: "localhost/tiny" in ann(f"lote inspect node p {old.id}"))
    assert "only some nodes" not in ann("lote status")


def test_a_system_sees_the_pools_share(ann, container):
    container.put("in", "stored")
    place = ann.podman.folder / "box"
    with mounted_by_rclone(container, place) as mount:
        # Podman keeps the mounts of its first call until it is migrated.
        ann(f"podman system migrate; {UP} --node-image localhost/tiny")
        sdk = sdk_module.load(ann.endpoints())
        sdk.create_pool(sdk.pool("p", nodes=1, mount_configuration=mount))
        assert "tiny\nstored" in ann("lote run --pool p -- sh -c 'cat /etc/system $AZ_BATCH_NODE_MOUNTS_DIR/data/in'")


def test_start_tasks_that_collide_as_root_run_again_alone(own_cluster, tmp_path):
    cluster = own_cluster("collide", variables={"LOTE_TASK_USERS": "machine"})
    cluster.home.chmod(0o755)
    sdk = sdk_module.load(cluster.start())
    # The first holder keeps the lock until both other nodes have failed on it.
    hold = "until [ $(wc -l < failed) = 2 ]; do sleep 0.1; done"
    script = f"cd {tmp_path}; touch failed; mkdir lock || {{ echo >> failed; exit 100; }}; {hold}; rmdir lock"
    sdk.create_pool(sdk.pool("p", nodes=3, start_task=admin_start_task(sdk, script)))

    assert [node.start_task_info.retry_count for node in ready_nodes(sdk, "p", 3)] == [0, 0, 0]


def test_a_start_task_that_did_not_get_root_says_so(own_cluster):
    cluster = own_cluster("withheld", workers=1, variables={"LOTE_TASK_USERS": "own"})
    cluster.home.chmod(0o755)
    sdk = sdk_module.load(cluster.start())
    sdk.create_pool(sdk.pool("p", nodes=1, start_task=admin_start_task(sdk, "test -w /etc/passwd")))

    node = node_in_state(sdk, "p", "starttaskfailed")
    described = cluster.lote("inspect", "node", "p", node.id)
    assert "did not run as root" in described and "`--node-image auto`" in described

    pool = RawBatch(cluster.endpoints).send("GET", "/pools/p").expect(200).json()
    machine = pool["virtualMachineConfiguration"] | {"containerConfiguration": {"type": "dockerCompatible"}}
    body = {name: pool[name] for name in ("vmSize", "targetDedicatedNodes", "startTask")}
    body |= {"id": "containers", "virtualMachineConfiguration": machine}
    RawBatch(cluster.endpoints).send("POST", "/pools", body=body).expect(201)

    node = node_in_state(sdk, "containers", "starttaskfailed")
    described = cluster.lote("inspect", "node", "containers", node.id)
    assert "get no system of their own" in described and "--node-image" not in described
