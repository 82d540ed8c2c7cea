"""A coordinator that has missed much catches up behind a slow link, and the others keep their leader."""

import os

import pytest
from lote_cluster import wait_for
from rig import cli, clock
from rig.client import connect
from rig.figures import tell

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(900)]

MBIT = 5
MISSED_MB = 50
TASKS_PER_MB = 10


def add_job(sdk, job: str, megabytes: int) -> None:
    sdk.create_job(sdk.job(job, "idle"))
    for number in range(megabytes * TASKS_PER_MB):
        padding = os.urandom(1_000_000 // TASKS_PER_MB // 2).hex()
        sdk.create_task(job, sdk.task(f"t{number}", f"true {padding}"))


@pytest.mark.parametrize("means", ["log", "snapshot"])
def test_a_coordinator_catches_up_behind_a_slow_link(lote_cluster, network, means):
    cluster = lote_cluster(coordinators=3, workers=0)
    distant = cluster.followers()[0]
    distant.stop()
    leader = cluster.leader()

    with cluster.client.entered():
        sdk = connect(leader.endpoints())
        sdk.create_pool(sdk.pool("idle", nodes=0))
        if means == "snapshot":
            # The leader discards its log once that has outgrown 96 MiB and the state.
            add_job(sdk, "deleted", 55)
            sdk.delete_job("deleted")
        add_job(sdk, "missed", MISSED_MB)

    def log_bytes() -> int:
        return sum(path.stat().st_size for path in (leader.data_dir / "coordinator/raft/log").iterdir())

    wait_for("a log of the expected size", lambda: (log_bytes() < MISSED_MB * 1e6) == (means == "snapshot"), 120, 1)
    before = wait_for("the leader's status", leader.status, 60)

    network.slow(distant.host, MBIT)
    began = clock.now()
    distant.start()

    def has_caught_up() -> bool:
        status = distant.is_ready() and distant.status()
        return bool(status) and cli.applied(status) >= cli.applied(before)

    wait_for("the coordinator to catch up", has_caught_up, 4 * MISSED_MB * 8 / MBIT, interval=2)
    tell(f"{MISSED_MB} MB by {means} at {MBIT} Mbit/s took {clock.now() - began:.0f} s")

    after = wait_for("the leader's status", leader.status, 60)
    assert cli.is_leader(after) and cli.term(after) == cli.term(before)
    assert ("received a snapshot" in distant.process.log.read_text()) == (means == "snapshot")
