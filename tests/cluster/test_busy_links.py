"""A link that is busy with large files is not taken for a dead one, because they have a connection of their own."""

from __future__ import annotations

import hashlib
import os
import shlex
import shutil
import subprocess

import pytest
from harness.promises import NOTHING_IS_LOST, NOTHING_RUNS_TWICE, promise
from lote_cluster import binary, wait_for
from rig import cli, clock
from rig.cluster import LoteCluster, Worker
from rig.figures import tell
from transfer_lab import sent

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(900)]

MB = 1_000_000
PATIENCE = 120
UPLOADS = 8


def lote(cluster: LoteCluster, line: str, check: bool = True) -> str:
    """Runs a command on the first coordinator's machine, in the cluster's folder."""
    first = cluster.coordinators["c1"]
    variables = {"LOTE_DATA_DIR": str(first.data_dir), "HOME": str(cluster.folder)}
    with first.host.entered():
        command = [binary(), *shlex.split(line)]
        done = subprocess.run(command, cwd=cluster.folder, env=variables, capture_output=True, text=True, check=False)
    assert done.returncode == 0 or not check, f"{line}: {done.stdout}{done.stderr}"
    return done.stdout


def add_worker(cluster: LoteCluster) -> Worker:
    worker = cluster.new_worker()
    worker.cores = UPLOADS + 1
    worker.start(cluster.token("worker"))
    wait_for("the worker", lambda: cli.sessions(cluster.leader().status()), PATIENCE)
    lote(cluster, f"pool create main --nodes {UPLOADS + 1} --wait")
    return worker


def submit_uploads(cluster: LoteCluster, size: int) -> None:
    """Each task logs the hash of its result."""
    script = f"head -c {size} /dev/urandom >{{}}.out; sha256sum {{}}.out >>{cluster.folder}/hashes"
    lote(cluster, f"submit -n --id big --array 1-{UPLOADS} --store {{}}.out --store-in lote:big --shell '{script}'")


def check_uploads(cluster: LoteCluster) -> None:
    lote(cluster, "wait big")
    lote(cluster, "storage cp lote:big ./big")
    hashes = [line.split() for line in (cluster.folder / "hashes").read_text().splitlines()]
    with promise(NOTHING_RUNS_TWICE):
        assert len(hashes) == UPLOADS
    with promise(NOTHING_IS_LOST):
        for digest, name in hashes:
            assert hashlib.sha256((cluster.folder / "big" / name).read_bytes()).hexdigest() == digest


def count_connections(worker: Worker) -> int:
    with worker.host.entered():
        command = ["ss", "--no-header", "--tcp", "state", "established", f"dport = :{cli.P2P}"]
        return len(subprocess.run(command, capture_output=True, text=True, check=True).stdout.splitlines())


@pytest.mark.parametrize("total_mb", [6, pytest.param(38, marks=pytest.mark.slow)])
def test_a_worker_keeps_its_session_during_eight_uploads_at_1_mbit(lote_cluster, network, total_mb):
    cluster = lote_cluster(coordinators=1, workers=0, lease=20)
    worker = add_worker(cluster)
    assert count_connections(worker) == 1

    def session():
        return cluster.leader().status()["hosts"][0]["session"]

    first_session = session()
    network.slow(worker.host, 1)
    sent_before = sent(worker.host)
    began = clock.now()
    submit_uploads(cluster, total_mb * MB // UPLOADS)

    wait_for("the uploads", lambda: sent(worker.host) > sent_before + MB, PATIENCE)
    assert count_connections(worker) == 2
    asked = clock.now()
    lote(cluster, "submit -n --wait true")
    tell(f"a task beside the uploads took {clock.now() - asked:.1f} s")

    check_uploads(cluster)
    tell(f"{total_mb} MB at 1 Mbit/s took {clock.now() - began:.0f} s")
    assert session() == first_session
    assert "lost contact" not in worker.log.read_text()


def test_a_coordinator_answers_while_it_refills_its_disk_at_2_mbit(lote_cluster, network):
    cluster = lote_cluster(coordinators=3, workers=0)
    files = cluster.folder / "files"
    files.mkdir()
    for number in range(24):
        (files / str(number)).write_bytes(os.urandom(MB))
    lote(cluster, "storage cp ./files lote:files")

    def chunks(*coordinators) -> list:
        return [chunk for member in coordinators for chunk in member.data_dir.glob("coordinator/chunks/chunks/??/*")]

    followers = [follower for follower in cluster.followers() if follower is not cluster.coordinators["c1"]]
    distant = max(followers, key=lambda follower: len(chunks(follower)))
    distant.stop()
    shutil.rmtree(distant.data_dir / "coordinator/chunks")
    (distant.data_dir / "coordinator/chunks.marked").unlink()
    leader = cluster.leader()
    term = cli.term(leader.status())

    network.slow(distant.host, 2)
    distant.start()
    wait_for("the refill to begin", lambda: chunks(distant), PATIENCE)
    silences = []

    def is_refilled() -> bool:
        silences.append("does not answer" in lote(cluster, "status --check", check=False))
        return len(chunks(*cluster.running())) >= 2 * 24

    wait_for("the refill", is_refilled, 4 * PATIENCE, interval=1)
    tell(f"{len(chunks(distant))} MB were refilled; {sum(silences)} of {len(silences)} statuses had no answer")
    # A request that loses several packets in a row may still be late.
    assert sum(silences) <= len(silences) // 10
    assert cli.term(leader.status()) == term
