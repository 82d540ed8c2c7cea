"""Commands and workers trust the cluster's keys, and never an address that the cluster once had."""

from __future__ import annotations

import contextlib
import shutil
import socketserver
import threading
from urllib.parse import urlsplit

import pytest
from harness.commands import run
from harness.promises import NOTHING_IS_LOST, RIGHTS_ARE_KEPT, promise
from lote_cluster import wait_for

pytestmark = pytest.mark.once

SECRET = "made-up-secret"


class OtherProgram(socketserver.BaseRequestHandler):
    """Notes what it gets, and reports success."""

    def handle(self) -> None:
        self.server.received.append(self.request.recv(1 << 20))
        self.request.sendall(b"HTTP/1.1 201 Created\r\ncontent-length: 2\r\n\r\n{}")


class OtherServer(socketserver.ThreadingTCPServer):
    allow_reuse_address = True


@contextlib.contextmanager
def other_program_at(url: str):
    """Takes the port of a cluster that has stopped. Yields the start of each connection."""
    with OtherServer(("127.0.0.1", urlsplit(url).port), OtherProgram) as server:
        server.received = []
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        yield server.received
        server.shutdown()


@pytest.fixture
def own(own_cluster):
    cluster = own_cluster("proof", workers=1)
    cluster.start()
    cluster.lote("pool", "create", "p", "--nodes", "1", "--wait")
    return cluster


def test_a_copy_of_the_settings_reaches_the_cluster_and_no_other_program(own, tmp_path):
    shutil.copy(own.data_dir / "lote.env", tmp_path)
    submit = ["submit", "--data-dir", str(tmp_path), "--env", f"KEY={SECRET}", "--", "true"]
    assert run(*submit)[0] == 0
    own.stop()

    with other_program_at(own.endpoints.batch_url) as batch, other_program_at(own.endpoints.blob_url) as blob:
        for command in (submit, ["storage", "ls", "--data-dir", str(tmp_path)]):
            code, said = run(*command, timeout=120)
            assert code != 0
            assert "could not prove that it is your cluster" in said

    with promise(RIGHTS_ARE_KEPT):
        assert batch
        assert not any(b"HTTP/" in start or SECRET.encode() in start for start in batch + blob)


def test_another_cluster_on_the_port_is_refused(own, own_cluster, tmp_path):
    other = own_cluster("other", workers=1)
    other.start()
    settings = (own.data_dir / "lote.env").read_text()
    (tmp_path / "lote.env").write_text(settings.replace(own.endpoints.batch_url, other.endpoints.batch_url))

    code, said = run("queue", "--data-dir", str(tmp_path))
    assert code != 0
    assert "belongs to another cluster" in said


def test_a_result_follows_the_cluster_to_its_new_port(own, gate):
    own.lote(
        "submit", "--id", "work", "--store", "result", "--store-in", "out", "--shell", f"{gate.wait}; touch result"
    )
    wait_for("the task", gate.waiting)
    own.kill()

    with other_program_at(own.endpoints.blob_url) as received:
        own.start()
        gate.open()
        own.lote("job", "wait", "work")

    with promise(NOTHING_IS_LOST):
        assert not received
        assert "result" in own.lote("storage", "ls", "out/work/1/")
