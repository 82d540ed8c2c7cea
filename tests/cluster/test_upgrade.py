"""Upgrades under load: every process is exchanged for one of the next build, for the present one again, and for good.

The next build is this one with `LOTE_NEXT_BUILD` set, which debug builds look at: it supports one cluster version more, has a
rule of its own from there on, and a command that the present one cannot decode.
"""

import json
import os
import random
import shlex
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from harness.promises import INVARIANTS_HOLD, NOTHING_IS_LOST, NOTHING_RUNS_TWICE, promise
from harness.releases import released
from lote_cluster import wait_for
from rig import cli
from rig.figures import tell
from rig.trial import Trial

__all__ = ["released"]
pytestmark = pytest.mark.cluster

#: Longer than a restart takes on a loaded machine: what is back within the lease has lost nothing.
LEASE = 10


@pytest.fixture
def next_build(folder) -> Path:
    """The program of the next build."""
    program = folder / "next-lote"
    program.write_text(f'#!/bin/sh\nLOTE_NEXT_BUILD=1 exec "{cli.binary()}" "$@"\n')
    program.chmod(0o755)
    return program



def all_of(cluster, look) -> set:
    """What every coordinator says; None of one that does not answer."""
    told = [coordinator.status() for coordinator in cluster.coordinators.values()]
    return {None if status is None else look(status) for status in told}


def wait_for_version(cluster, version: int) -> None:
    wait_for(f"version {version} everywhere", lambda: all_of(cluster, cli.version) == {version}, 30)


def wait_for_builds(cluster, newest: int) -> None:
    """Until every coordinator has heard from every other that it supports this version."""
    builds = {name: newest for name in cluster.coordinators}
    hear = lambda: all_of(cluster, lambda status: cli.builds(status) == builds) == {True}  # noqa: E731
    wait_for(f"builds that support version {newest}", hear, 30)


def wait_for_sessions(cluster) -> None:
    """Until every worker is with the leader."""
    told = lambda: cli.sessions(cluster.leader().status() or {"hosts": []}) == set(cluster.workers)  # noqa: E731
    wait_for("sessions of all workers", told, 30)


def wait_for_same_state(one, other) -> None:
    """Until both were seen at the same index of the log, where they must have the same state."""
    seen = ({}, {})

    def same():
        # Both are asked at once, because on a busy machine the log grows between any two commands.
        with ThreadPoolExecutor() as pool:
            statuses = pool.map(lambda coordinator: coordinator.status(), (one, other))
        for status, hashes in zip(statuses, seen):
            if status:
                index, state = cli.position(status)
                hashes[index] = state
        return {index for index in seen[0] if index in seen[1]}

    for index in wait_for(f"an index at which {one} and {other} were both seen", same, 60, interval=0):
        with promise(INVARIANTS_HOLD):
            assert seen[0][index] == seen[1][index], f"at index {index} {one} and {other} have another state"


@pytest.mark.timeout(600)
def test_rolling_upgrade_and_back_under_load(lote_cluster, folder, next_build):
    """N → N+1 → N → N+1 and released: no acknowledged write is lost, and nothing is run again."""
    cluster = lote_cluster(coordinators=3, workers=2, lease=LEASE)
    first = cluster.coordinators["c1"]
    present = wait_for("a status", first.status)["version"]["cluster"]
    wait_for_version(cluster, present)
    wait_for_builds(cluster, present)
    held = cli.upgrade(first.host, first.data_dir, "hold")
    assert held["cluster"] == present and held["heldSince"], held
    trial = Trial(cluster, folder, nodes=2)
    load = trial.start_load(limit=100_000, seconds=0.6, chunk=2, pause=0.6)
    trial.wait_for_starts(5)

    for build, newest in [(next_build, present + 1), (None, present), (next_build, present + 1)]:
        for member in cluster.members.values():
            before = len(trial.history.acknowledged())
            member.change_build(build)
            wait_for_sessions(cluster)
            wait_for("further writes", lambda: len(trial.history.acknowledged()) > before, 60)
            assert not load.failures, load.failures
            if member is first:
                # Builds of both kinds apply the same log.
                wait_for_same_state(first, cluster.coordinators["c2"])
        wait_for_builds(cluster, newest)
        assert all_of(cluster, cli.version) == {present}, "held, but raised"

    # A worker of the present build goes on with coordinators of the next one, also after the raise.
    cluster.workers["w1"].change_build(None)
    assert cli.upgrade(first.host, first.data_dir, "status")["next"] == present + 1
    cli.upgrade(first.host, first.data_dir, "release")
    wait_for_version(cluster, present + 1)
    noted = lambda: all_of(cluster, lambda status: bool(status["version"]["rehearsed"])) == {True}  # noqa: E731
    wait_for("the command that only the next build knows", noted, 30)
    wait_for_sessions(cluster)
    before = len(trial.history.acknowledged())
    wait_for("further writes", lambda: len(trial.history.acknowledged()) > before + 10, 60)

    # There is no way back now: neither for a member nor for a newcomer.
    gone = cluster.followers()[0]
    gone.stop()
    gone.program = None
    gone.start()
    code = wait_for("the present build to refuse", gone.process.exit_code, 30)
    said = gone.process.log_tail(5)
    assert code == 1, said
    for words in (f"the cluster is at version {present + 1}", f"to {present}:", "start a newer build"):
        assert words in said, said
    newcomer = cluster._new_coordinator()
    newcomer.start(cluster.token("coordinator"))
    assert wait_for("the newcomer to be refused", newcomer.process.exit_code, 30) == 1
    said = newcomer.process.log_tail(5)
    assert f"the cluster is at version {present + 1}" in said and "VersionNotSupported" in said, said
    del cluster.coordinators[newcomer.host.name]
    gone.program = next_build
    gone.start()
    gone.wait_until_ready()

    assert not load.failures, load.failures
    tell("an upgrade, back, and again under load: " + trial.verdict())
    with promise(NOTHING_RUNS_TWICE):
        assert trial.log().repeated() == {}
    for other in ("c2", "c3"):
        wait_for_same_state(first, cluster.coordinators[other])


@pytest.mark.timeout(300)
def test_upgrade_from_the_last_release_under_load(lote_cluster, folder, released, monkeypatch):
    """Coordinators and workers in any order: no acknowledged write is lost, and nothing is run again."""
    with monkeypatch.context() as before:
        before.setenv("LOTE_BIN", str(released))
        cluster = lote_cluster(coordinators=3, workers=2, lease=LEASE)
        present = wait_for("a status", cluster.coordinators["c1"].status)["version"]["cluster"]
    trial = Trial(cluster, folder, nodes=2)
    load = trial.start_load(limit=100_000, seconds=0.3, chunk=2, pause=0.9)
    trial.wait_for_starts(5)

    # While the version has not risen there is a way back.
    first = cluster.coordinators["c1"]
    for build in (None, released):
        written = len(trial.history.acknowledged())
        first.change_build(build)
        wait_for("further writes", lambda: len(trial.history.acknowledged()) > written + 2, 60)
        wait_for_same_state(first, cluster.coordinators["c2"])

    members = list(cluster.members.values())
    seed = random.randrange(1_000)
    random.Random(seed).shuffle(members)
    tell(f"upgrade from the last release in the order {members} (seed {seed})")
    waiting = set(cluster.coordinators)
    for member in members:
        if waiting:
            assert all_of(cluster, cli.version) == {present}, "raised before all coordinators can follow"
        written = len(trial.history.acknowledged())
        member.change_build(None)
        waiting.discard(member.host.name)
        wait_for_sessions(cluster)
        wait_for("further writes", lambda: len(trial.history.acknowledged()) > written, 60)
        assert not load.failures, load.failures
    newest = wait_for("the versions of this build", lambda: (status := first.status()) and cli.builds(status)["c1"])
    assert newest > present
    wait_for_version(cluster, newest)
    written = len(trial.history.acknowledged())
    wait_for("further writes", lambda: len(trial.history.acknowledged()) > written + 10, 60)

    assert not load.failures, load.failures
    tell("an upgrade from the last release: " + trial.verdict())
    with promise(NOTHING_RUNS_TWICE):
        assert trial.log().repeated() == {}
    for other in ("c2", "c3"):
        wait_for_same_state(cluster.coordinators["c1"], cluster.coordinators[other])


@pytest.mark.parametrize("released", ["a077ad85"], indirect=True)
def test_an_older_cluster_is_upgraded_while_it_is_stopped(lote_cluster, folder, released, gate, monkeypatch):
    """It is served only once its version has risen. A worker that stays behind is named, and later adopts its task."""
    with monkeypatch.context() as before:
        before.setenv("LOTE_BIN", str(released))
        cluster = lote_cluster(coordinators=3, workers=1, lease=LEASE)
        wait_for("three voters", lambda: len(cluster.voters()) == 3, 60)
    first, second, third = cluster.coordinators.values()

    def lote(line: str, program: Path | None = None) -> subprocess.CompletedProcess:
        variables = os.environ | {"LOTE_DATA_DIR": str(first.data_dir)}
        with first.host.entered():
            command = [program or cli.binary(), *shlex.split(line)]
            return subprocess.run(command, capture_output=True, text=True, env=variables, check=False)

    starts = folder / "starts"
    script = f"echo started >>{starts}; {gate.wait}; echo result >out"
    lote("pool create kept --machines", released).check_returncode()
    lote(f"submit --id survivor --store out --store-in lote:saved --shell '{script}'", released).check_returncode()
    wait_for("the task", gate.waiting, 60)

    # The third coordinator's log lacks the last two commands.
    third.kill()
    lote("pool create missed --nodes 0", released).check_returncode()
    lote("upgrade hold", released).check_returncode()
    first.kill()
    second.kill()
    for coordinator in (third, first, second):
        coordinator.start()

    wait_for("the reason", lambda: "upgraded from version 18" in lote("status").stdout, 60)
    assert lote("pool create early --nodes 0").returncode == 1

    cli.upgrade(first.host, first.data_dir, "release")
    wait_for("a write", lambda: lote("pool create late --nodes 0").returncode == 0, 60)
    assert "until you upgrade them: w1" in lote("status").stdout

    gate.open()
    cluster.workers["w1"].change_build(None)
    lote("wait survivor").check_returncode()
    with promise(NOTHING_IS_LOST):
        pools = json.loads(lote("pool list --output json").stdout)["pools"]
        assert [pool["id"] for pool in pools] == ["kept", "missed", "late"]
        lote(f"storage cp lote:saved/out {folder}/out").check_returncode()
        assert (folder / "out").read_text() == "result\n"
    with promise(NOTHING_RUNS_TWICE):
        assert starts.read_text() == "started\n"
    wait_for_same_state(first, third)
