"""An operator's script relies on `lote status` while files come in: it loses no file, and gets no false alarm."""

from __future__ import annotations

import hashlib
import itertools
import json
import os
import random
import shutil
import subprocess
import threading
import time
from collections import Counter
from contextlib import ExitStack

import pytest
from azure.core.exceptions import AzureError
from azure.storage.blob import ContainerClient
from harness.promises import NOTHING_IS_LOST, promise
from harness.releases import LAST_RELEASE, unpack_release
from lote_cluster import binary, wait_for
from rig import cli
from rig.client import connect
from rig.cluster import Coordinator, LoteCluster
from rig.figures import tell
from rig.process import Process, crash_host

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(400)]

IS_FULL_SIZE = os.environ.get("LOTE_SLOW") == "1"
MIB = 1024 * 1024


def container(coordinator: Coordinator) -> ContainerClient:
    text = coordinator.endpoints().connection_string
    return ContainerClient.from_connection_string(text, "files", retry_total=0, connection_timeout=2, read_timeout=30)


def status(coordinator: Coordinator, *options: str) -> subprocess.CompletedProcess:
    """Uses the coordinator's own build, as a script on its machine would."""
    command = [coordinator.program or binary(), "status", f"--data-dir={coordinator.data_dir}", *options]
    with coordinator.host.entered():
        return subprocess.run(command, capture_output=True, text=True, timeout=130, check=False)


class Uploads:
    """Uploads small files to any coordinator while the block runs, and remembers those that were acknowledged."""

    def __init__(self, cluster: LoteCluster):
        self.cluster = cluster
        self.acknowledged: dict[str, bytes] = {}
        self._failures: list[BaseException] = []
        self._ends = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)

    def __enter__(self):
        with self.cluster.client.entered():
            container(self.cluster.running()[0]).create_container()
            for number in range(12):
                self._put(f"before-{number}", 2 * MIB)
        self._thread.start()
        return self

    def __exit__(self, *_):
        self._ends.set()
        self._thread.join(60)
        assert not self._thread.is_alive() and not self._failures, self._failures

    def wait_for_more(self) -> None:
        count = len(self.acknowledged)
        wait_for("further uploads", lambda: len(self.acknowledged) > count + 5, 60)

    def assert_all_intact(self) -> None:
        lost = []
        with self.cluster.client.entered():
            for name, digest in self.acknowledged.items():
                try:
                    data = container(random.choice(self.cluster.running())).download_blob(name).readall()
                    assert hashlib.sha256(data).digest() == digest, "the content differs"
                except (AzureError, AssertionError) as error:
                    lost.append(f"{name}: {error}")

        with promise(NOTHING_IS_LOST):
            assert not lost, f"{len(lost)} of {len(self.acknowledged)} files are lost: {lost[:3]}"
        tell(f"all {len(self.acknowledged)} acknowledged files are intact")

    def _put(self, name: str, size: int) -> None:
        data = os.urandom(size)
        container(random.choice(self.cluster.running())).upload_blob(name, data)
        self.acknowledged[name] = hashlib.sha256(data).digest()

    def _run(self) -> None:
        with self.cluster.client.entered():
            for number in itertools.count():
                if self._ends.wait(0.1):
                    return
                try:
                    self._put(f"during-{number}", random.randrange(1, MIB // 4))
                except (AzureError, OSError):
                    # This coordinator is being replaced or has just joined.
                    pass
                except BaseException as error:
                    self._failures.append(error)
                    raise


def wait_until_safe(cluster: LoteCluster) -> None:
    """Any coordinator can be asked."""
    asked = random.choice(cluster.running())
    cli.wait_until_safe(asked.host, asked.data_dir)


@pytest.mark.parametrize("run", range(20 if IS_FULL_SIZE else 1))
def test_every_disk_and_then_every_coordinator_is_replaced_without_a_pause(lote_cluster, run):
    cluster = lote_cluster(coordinators=3, workers=0)
    with Uploads(cluster) as uploads:
        wait_until_safe(cluster)
        for coordinator in cluster.running():
            coordinator.stop()
            shutil.rmtree(coordinator.data_dir / "coordinator/chunks")
            (coordinator.data_dir / "coordinator/chunks.marked").unlink()
            coordinator.start()
            coordinator.wait_until_ready()
            wait_until_safe(cluster)

        for name in list(cluster.coordinators):
            cluster.replace_lost(name)
            wait_until_safe(cluster)
        uploads.wait_for_more()

    uploads.assert_all_intact()


@pytest.mark.parametrize("asked_build", ["new", "old"])
def test_the_manuals_script_upgrades_the_last_release(lote_cluster, folder, monkeypatch, asked_build):
    """The manual advises asking an upgraded coordinator, but an earlier script may ask any."""
    released = unpack_release(LAST_RELEASE, folder)
    with monkeypatch.context() as before:
        before.setenv("LOTE_BIN", str(released))
        cluster = lote_cluster(coordinators=3, workers=0)
    coordinators = cluster.running()
    for coordinator in coordinators:
        coordinator.program = released

    with Uploads(cluster) as uploads:
        for coordinator in coordinators:
            coordinator.change_build(None)
            done = status(coordinator if asked_build == "new" else coordinators[-1], "--wait", "--time-limit=120s")
            assert done.returncode == 0, done.stderr
        wait_for("the next version", lambda: (now := coordinators[0].status()) and cli.version(now) > 19)
        uploads.wait_for_more()

    uploads.assert_all_intact()


def test_maintenance_waits_for_a_voter_that_lags(lote_cluster, network):
    cluster = lote_cluster(coordinators=3, workers=0)
    distant = cluster.followers()[0]
    distant.stop()
    leader = cluster.leader()

    # The link needs more than a minute for these 10 MB.
    with cluster.client.entered():
        sdk = connect(leader.endpoints())
        sdk.create_pool(sdk.pool("idle", nodes=0))
        sdk.create_job(sdk.job("missed", "idle"))
        for number in range(100):
            sdk.create_task("missed", sdk.task(f"t{number}", f"true {os.urandom(50_000).hex()}"))
    committed = cli.applied(wait_for("the leader's status", leader.status))
    network.slow(distant.host, 1)
    distant.start()

    def waits_for_the_voter() -> bool:
        done = status(leader, "--wait", "--time-limit=3s")
        assert done.returncode == 1, done.stderr
        return f"coordinator {distant} has not caught up yet" in done.stderr

    wait_for("the reason", waits_for_the_voter, 60)

    network.full_speed(distant.host)
    cli.wait_until_safe(leader.host, leader.data_dir)
    distant.wait_until_ready()
    assert cli.applied(distant.status()) >= committed


def count_first_lines(cluster: LoteCluster, seconds: int) -> Counter[str]:
    """Asks all coordinators in turn for their status."""
    first_lines: Counter[str] = Counter()
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        for coordinator in cluster.running():
            done = status(coordinator)
            first_lines[(done.stdout or done.stderr).splitlines()[0]] += 1
    return first_lines


@pytest.mark.slow
@pytest.mark.timeout(1200)
def test_the_status_stays_ok_on_a_busy_machine(lote_cluster, folder):
    """All coordinators share the machine's cores with 30 endless loops.

    Use an optimised build. With a few percent of a core, a debug build needs more than the two seconds that the status
    waits for the latest state.
    """
    cluster = lote_cluster(coordinators=3, workers=0)
    with Uploads(cluster) as uploads, ExitStack() as load:
        wait_until_safe(cluster)
        load.callback(crash_host, cluster.client)
        for _ in range(30):
            load.callback(Process(cluster.client, ["sh", "-c", "while :; do :; done"], folder / "load.log").kill)

        first_lines = count_first_lines(cluster, 600)
        tell(f"first lines during {len(uploads.acknowledged)} uploads: {dict(first_lines)}")
        assert set(first_lines) == {"OK"}


def test_a_restart_raises_no_alarm_about_files(lote_cluster):
    cluster = lote_cluster(coordinators=3, workers=0)

    def problems() -> list[str]:
        """A coordinator needs a moment to catch up and to be heard of."""
        healths = [json.loads(status(member, "--output=json").stdout)["health"] for member in cluster.running()]
        kinds = {kind for health in healths for kind in health["kinds"]}
        assert kinds <= {"silent_coordinator", "behind"}, healths
        return [problem for health in healths for problem in health["problems"]]

    with Uploads(cluster):
        wait_until_safe(cluster)
        for coordinator in cluster.running():
            coordinator.change_build(None)
            end = time.monotonic() + 60
            while remaining := problems():
                assert time.monotonic() < end, remaining
            assert set(count_first_lines(cluster, 5)) == {"OK"}
