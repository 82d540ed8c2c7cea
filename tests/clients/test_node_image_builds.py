"""An ordinary user's worker builds the images of `--node-image auto`. No real registry is contacted."""

from __future__ import annotations

import os
import queue
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
import sdk as sdk_module
from docker_hub import DockerHub
from jobs import Job
from lote_cluster import processes_naming, wait_for
from registry import as_image
from system_images import busybox, debian_base
from system_queue import UP, Queue, admin_start_task, ann

__all__ = ["ann"]
pytestmark = [pytest.mark.once, pytest.mark.skipif(os.geteuid() != 0, reason="runs a worker as a new user")]

BASE = "docker.io/library/debian:12"
DEBIAN_12 = ("debian", "debian-12", "12", "batch.node.debian 12")
BUILDING = "the image of debian 12 is being built"
PATIENCE = 100


class Mirror(ThreadingHTTPServer):
    """Holds each build at its `apt-get update`, until the test puts a status into `answers`."""

    def __init__(self):
        super().__init__(("127.0.0.1", 0), MirrorHandler)
        self.url = f"http://127.0.0.1:{self.server_port}/update"
        self.builds = 0
        self.answers: queue.Queue[int] = queue.Queue()
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()

    def base(self) -> bytes:
        """A tiny system with stand-ins for the programs that the Containerfile calls."""
        update = f'unset http_proxy; wget -qO- {self.url} || {{ echo "E: the mirror is down"; exit 100; }}'
        scripts = {
            "apt-get": f'[ "$1" != update ] || {{ {update}; }}',
            "debconf-set-selections": "mkdir /etc/sudoers.d",
            "groupadd": "",
            "useradd": "",
        }
        return busybox("base", scripts)


class MirrorHandler(BaseHTTPRequestHandler):
    server: Mirror

    def do_GET(self):
        self.server.builds += 1
        self.send_response(self.server.answers.get())
        self.end_headers()

    def log_message(self, *_):
        pass


def add_base(ann: Queue, files: bytes) -> None:
    ann.podman.add_image("base", files)
    ann.podman.call("tag", "localhost/base", BASE)


def wait_for_nodes(sdk, state: str, seconds: float = PATIENCE) -> list:
    def find():
        nodes = sdk.list_nodes("p")
        errors = [error.message for node in nodes for error in node.errors or []]
        assert state == "unusable" or not errors, errors
        return nodes if [node.state for node in nodes] == [state] * 2 else None

    return wait_for(f"two nodes that are {state}", find, seconds)


@pytest.mark.timeout(300)
def test_nodes_share_a_build_and_its_failure_and_a_reboot_tries_again(ann):
    with Mirror() as mirror, DockerHub() as hub:
        hub.manifest, hub.blobs = as_image(mirror.base())
        hub.serve(ann.podman)
        ann(f"{UP} --node-image auto")
        sdk = sdk_module.load(ann.endpoints())
        sdk.create_pool(sdk.pool("p", nodes=2, image=DEBIAN_12))

        wait_for("the build", lambda: mirror.builds == 1, PATIENCE)
        assert hub.hosts == {"registry-1.docker.io"}
        for node in sdk.list_nodes("p"):
            wait_for("the note", lambda node=node: BUILDING in ann(f"lote inspect node p {node.id}"))

        mirror.answers.put(503)
        nodes = wait_for_nodes(sdk, "unusable")
        for node in nodes:
            described = ann(f"lote inspect node p {node.id}")
            assert "E: the mirror is down" in described and f"lote node reboot p {node.id}" in described
        assert mirror.builds == 1

        mirror.answers.put(200)
        ann("; ".join(f"lote node reboot p {node.id}" for node in nodes))
        wait_for("the nodes", lambda: [node.state for node in sdk.list_nodes("p")] == ["idle"] * 2, PATIENCE)
        assert "break-system-packages" in ann("lote run --pool p cat /etc/pip.conf")
        assert mirror.builds == 2


@pytest.mark.timeout(300)
def test_two_workers_take_turns_and_a_build_holds_up_neither_a_deletion_nor_the_end(ann):
    with Mirror() as mirror:
        add_base(ann, mirror.base())
        ann(f"{UP} --node-image auto")
        sdk = sdk_module.load(ann.endpoints())
        sdk.create_pool(sdk.pool("gone", nodes=1, image=DEBIAN_12))
        wait_for("the build", lambda: mirror.builds == 1, PATIENCE)
        ann(f"lote azure -- sh -c 'until grep -q \"{BUILDING}\" said; do sleep 0.2; done' 2>said")

        sdk.delete_pool("gone")
        wait_for("the deletion", lambda: "gone" not in [pool.id for pool in sdk.list_pools()])
        ann("lote down")
        wait_for("the end of the build", lambda: not processes_naming(mirror.url))
        mirror.answers.put(503)

        queues = ["", "export LOTE_DATA_DIR=other;"]
        try:
            for chosen in queues:
                ann(f"{chosen} {UP} --node-image auto; lote pool create p --os 'debian 12' --nodes 1")
                wait_for("the note", lambda chosen=chosen: BUILDING in ann(f"{chosen} lote status"), PATIENCE)

            mirror.answers.put(200)
            for chosen in queues:
                ann(f"{chosen} lote run --pool p test -e /etc/pip.conf")
        finally:
            ann("lote down --force --data-dir other")
        assert mirror.builds == 2


@pytest.mark.timeout(1500)
def test_a_start_task_installs_a_package_of_debian(ann):
    add_base(ann, debian_base())
    ann(f"{UP} --node-image auto")
    sdk = sdk_module.load(ann.endpoints())
    install = admin_start_task(sdk, "apt-get install -y zstd")
    sdk.create_pool(sdk.pool("p", nodes=2, image=DEBIAN_12, start_task=install))
    wait_for_nodes(sdk, "idle", 1200)

    sdk.create_job(sdk.job("j", "p"))
    job = Job(sdk, "j")
    assert job.succeeded(job.run_shell("whoami | zstd | zstd -d")) == "_azbatch\n"
