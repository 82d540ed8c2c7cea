"""Each disk is replaced in turn, as the manual says, while files come in: no acknowledged one may be lost."""

import hashlib
import os
import random
import threading

import pytest
from azure.core.exceptions import AzureError
from azure.storage.blob import BlobServiceClient
from harness.promises import NOTHING_IS_LOST, promise
from lote_cluster import wait_for
from rig import cli
from rig.figures import tell

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(300)]

MIB = 1024 * 1024
CONTAINER = "files"


def container(coordinator):
    text = coordinator.endpoints().connection_string
    service = BlobServiceClient.from_connection_string(text, retry_total=0, connection_timeout=2, read_timeout=30)
    return service.get_container_client(CONTAINER)


class Uploads:
    """Uploads small files to any coordinator, one after the other, and remembers those that were acknowledged."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.acknowledged: dict[str, str] = {}
        self.failures: list[BaseException] = []
        self._ends = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def put(self, name: str, size: int, coordinator) -> None:
        data = os.urandom(size)
        container(coordinator).upload_blob(name, data)
        self.acknowledged[name] = hashlib.sha256(data).hexdigest()

    def _run(self) -> None:
        number = 0
        with self.cluster.client.entered():
            while not self._ends.wait(0.1):
                number += 1
                try:
                    self.put(f"during-{number}", random.randrange(1, MIB // 4), random.choice(self.cluster.running()))
                except (AzureError, OSError):
                    pass  # This coordinator is being replaced or has just joined; the test does not count on such uploads.
                except BaseException as error:
                    self.failures.append(error)
                    raise

    def end(self) -> None:
        self._ends.set()
        self._thread.join(60)
        assert not self._thread.is_alive() and not self.failures, self.failures


def test_each_disk_is_replaced_as_soon_as_that_is_safe(lote_cluster):
    cluster = lote_cluster(coordinators=3, workers=0)
    with cluster.client.entered():
        first = cluster.running()[0]
        wait_for("the container", lambda: container(first).create_container() or True, 30)
    uploads = Uploads(cluster)
    with cluster.client.entered():
        for number in range(12):
            uploads.put(f"before-{number}", 2 * MIB, random.choice(cluster.running()))
    for name in list(cluster.coordinators):
        new = cluster.replace_lost(name)
        # Any of them can be asked, right after the replacement.
        asked = random.choice(cluster.running())
        said = cli.wait_until_safe(asked.host, asked.data_dir)
        tell(f"{new} for {name}, said {asked}: {said}")
    wait_for("enough uploads", lambda: len(uploads.acknowledged) > 20, 60)
    uploads.end()
    for coordinator in cluster.running():
        coordinator.wait_until_ready()

    def sound(name: str) -> bool:
        data = container(random.choice(cluster.running())).download_blob(name).readall()
        return hashlib.sha256(data).hexdigest() == uploads.acknowledged[name]

    with cluster.client.entered():
        lost = []
        for name in uploads.acknowledged:
            try:
                assert sound(name), name
            except (AzureError, AssertionError) as error:
                lost.append(f"{name}: {error}")
        with promise(NOTHING_IS_LOST):
            assert not lost, f"{len(lost)} of {len(uploads.acknowledged)} files are lost: {lost[:3]}"
