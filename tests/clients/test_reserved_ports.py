"""`lote worker --no-reserved-ports` keeps containers from the ports that an NFS server takes as proof of root."""

import signal
from pathlib import Path

import pytest
from harness.promises import RIGHTS_ARE_KEPT, promise
from system_images import busybox, podman_of
from typed import typed

pytestmark = pytest.mark.once

#: Prints the ports that the container can bind. The servers end with it.
TRY_PORTS = "for port in 1023 1024; do if httpd -p 127.0.0.1:$port; then echo $port; fi; done"


def test_a_container_binds_a_reserved_port_only_without_the_option(members, monkeypatch, tmp_path):
    if Path("/proc/sys/net/ipv4/ip_unprivileged_port_start").read_text() != "1024\n":
        pytest.skip("this machine does not reserve the ports below 1024")

    with podman_of("root") as podman:
        podman.add_image("tiny", busybox("tiny"))
        for name, value in podman.environment.items():
            monkeypatch.setenv(name, value)
        members.home.chmod(0o711)
        members.found()
        worker = members.worker("w", "--task-users=own", "--join", members.token())

        lote = typed(members.data("c1"), tmp_path)
        assert lote("pool", "create", "p", "--nodes=1", "--wait")[0] == 0
        run = ["run", "--pool=p", "--image=localhost/tiny", "--", "sh", "-c", TRY_PORTS]
        assert lote(*run)[:2] == (0, "1023\n1024\n")

        worker.send_signal(signal.SIGTERM)
        worker.wait()
        members.worker("w", "--task-users=own", "--no-reserved-ports")
        with promise(RIGHTS_ARE_KEPT):
            assert lote(*run)[:2] == (0, "1024\n")


def test_a_worker_warns_if_it_cannot_enforce_the_option(members, tmp_path):
    settings = tmp_path / "worker.toml"
    settings.write_text("no_reserved_ports = true")
    # The warning comes before the worker finds that it has no cluster.
    assert "tasks can override --no-reserved-ports" in members.refused("w", f"--config={settings}")
