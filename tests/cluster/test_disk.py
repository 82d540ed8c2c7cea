"""The disk of a coordinator is full: nothing acknowledged is lost, and it goes on once there is room."""

import os
import subprocess

import pytest
from azure.core.exceptions import HttpResponseError
from azure.storage.blob import BlobServiceClient

from harness.promises import NOTHING_RUNS_TWICE, promise
from invariants.no_rerun_because_of_a_coordinator import Loss
from lote_cluster import binary, wait_for
from readiness import is_ready
from rig import cli, clock
from rig.cluster import OneMachine
from rig.disk import Disk
from rig.figures import tell
from rig.history import OK, UNKNOWN
from rig.trial import JOB, POOL, Trial

pytestmark = pytest.mark.timeout(240)

#: Enough for what a coordinator keeps of these tests.
MIB = 64


def back(member, works, timeout=60.0) -> list[float]:
    """Waits until it works again; if it has ended because of the disk, it is started, as a service manager would.

    Gives the times of those starts.
    """
    restarts = []

    def look():
        if not member.process.is_running():
            said = member.process.log_tail()
            assert "No space left on device" in said, f"it ended, and not because of the disk\n{said}"
            restarts.append(clock.now())
            member.start()
            member.wait_until_ready()
        return works()

    wait_for(f"{member} to go on", look, timeout, interval=0.5)
    return restarts


def test_the_only_disk_is_full(network, folder):
    """Writes are not acknowledged, with the word for it that makes clients try again."""
    disk = Disk(folder / "up", MIB)
    machine = OneMachine(network, folder)
    machine.start()
    (member,) = machine.coordinators.values()
    trial = Trial(machine, folder, nodes=2)
    trial.add([f"before-{n}" for n in range(20)], seconds=0.1)
    # Its nodes are on the same disk, and a task that finds no room fails: that is not what is looked at here.
    wait_for("all to be completed", lambda: {seen.state for seen in trial.listing().values()} == {"completed"}, 60)
    at = clock.now()
    disk.fill()

    def add(id):
        with machine.client.entered():
            return trial.client.add_one(JOB, trial.client.sdk.task(id, trial.tasks.command(0.1)))

    # The log's last page may have room for a few more.
    tried = [add("full-0")]
    while tried[-1].outcome == OK and len(tried) < 100:
        tried.append(add(f"full-{len(tried)}"))
    assert (tried[-1].outcome, tried[-1].code) == (UNKNOWN, "ServerBusy"), tried[-1]
    assert member.status()["replica"]["diskFull"]
    submit = [binary(), "job", "submit", "--data-dir", member.data_dir, "--pool", POOL, "--", "true"]
    with member.host.entered():
        waiting = subprocess.Popen(submit, stdin=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True)
    said = waiting.stderr.readline()
    waiting.kill()
    waiting.communicate()
    assert "waiting" in said and "disk" in said, said
    disk.free()
    restarts = back(member, lambda: add("after").outcome == OK)
    assert not member.status()["replica"]["diskFull"]
    assert restarts == [], "it went on by itself"
    # Its workers have the same disk, and may have lost what they ran.
    trial.losses.append(Loss("up", at))
    trial.verdict()


def test_more_content_than_the_only_disk_takes(network, folder):
    """Content is refused while there is room for records: without anybody's help tasks are added and blobs deleted."""
    Disk(folder / "up", MIB)
    machine = OneMachine(network, folder)
    machine.start()
    trial = Trial(machine, folder, nodes=1)
    (endpoints,) = machine.endpoints()
    with machine.client.entered():
        service = BlobServiceClient.from_connection_string(endpoints.connection_string, retry_total=0)
        container = service.create_container("cont")
        container.upload_blob("old", os.urandom(1024 * 1024))
        large = container.get_blob_client("large")
        with pytest.raises(HttpResponseError) as refused:
            for n in range(MIB):
                large.stage_block(f"{n:08}", os.urandom(1024 * 1024))
        assert refused.value.status_code == 503
        assert "The disk of this coordinator" in str(refused.value), refused.value
        for n in range(20):
            call = trial.client.add_one(JOB, trial.client.sdk.task(f"full-{n}", trial.tasks.command(0.1)))
            assert call.outcome == OK, call
        container.delete_blob("old")
        # Without content, so it takes no room; the staged blocks go.
        large.upload_blob(b"")
        assert large.get_block_list("all") == ([], [])
        assert [blob.name for blob in container.list_blobs()] == ["large"]


@pytest.mark.cluster
@pytest.mark.parametrize("name", ["c1", "c2"], ids=["leader", "follower"])
def test_one_of_three_disks_is_full(lote_cluster, folder, name):
    """The others go on as if nothing were; the one steps back, and catches up when there is room."""
    disk = Disk(folder / name, MIB)
    cluster = lote_cluster(coordinators=3, workers=2, lease=10)
    trial = Trial(cluster, folder, nodes=2)
    load = trial.start_load(limit=100_000, chunk=4, pause=0.5)
    trial.wait_for_starts(5)
    # Whoever founded the cluster leads, unless the machine was so loaded that another one does by now.
    tell(f"the disk of {name} is full while {cluster.leader()} leads")
    disk.fill()
    before = len(trial.history.acknowledged())
    wait_for("further writes", lambda: len(trial.history.acknowledged()) > before + 50, 90)
    # A load balancer takes out this one alone, and the status of every other one names it.
    wait_for("it not to be ready", lambda: not is_ready(cluster.coordinators[name]))
    other = cluster.coordinators["c3"]
    wait_for("another to be ready", lambda: is_ready(other))
    wait_for("another to know", lambda: f"the disk of coordinator {name} is full" in str(other.status()))
    disk.free()
    reached = cli.applied(cluster.leader().status())
    one = cluster.coordinators[name]
    restarts = back(one, lambda: (status := one.status()) and cli.applied(status) >= reached)
    assert restarts == [], "it went on by itself"
    assert not load.failures, load.failures
    trial.verdict()
    with promise(NOTHING_RUNS_TWICE):
        assert trial.log().repeated() == {}
