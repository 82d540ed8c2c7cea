"""The ids that users know find a task or a failed request in the members' logs, which hold no secret."""

import re

import pytest
from harness.gates import Gate
from lote_cluster import wait_for
from operator_commands import lote
from rig import cli

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(240)]

STORY = [
    "a job was submitted",
    "a task was assigned",
    "fetching a task's inputs",
    "starting a task's process",
    "a task's process ended",
    "stored a task's results",
    "recorded that a task has completed",
]


def search(cluster, text: str) -> list[str]:
    """The lines of all logs that contain the text, in the order of their times."""
    lines = (line for member in cluster.members.values() for line in member.log.read_text().splitlines())
    return sorted(line for line in lines if text in line)


def test_a_task_is_followed_across_a_killed_leader(lote_cluster, folder, monkeypatch):
    monkeypatch.setitem(cli.ENVIRONMENT, "LOTE_LOG", "debug")
    cluster = lote_cluster(coordinators=3, workers=2, lease=60)
    wait_for("three voters", lambda: len(cluster.voters()) == 3, 60)
    survivor = cluster.followers()[0]
    (folder / "in.txt").write_text("planted-content")
    lote(survivor, "pool", "create", "farm", "--machines")
    lote(survivor, "storage", "cp", str(folder / "in.txt"), "lote:inputs/")

    with Gate() as gate:
        options = ["--id=story", "--input=lote:inputs/in.txt", "--store=out.txt", "--env=KEY=planted-value"]
        lote(survivor, "submit", *options, "--shell", f"{gate.wait}; echo planted-word | tee out.txt")
        wait_for("the task's start", gate.waiting, 60)
        cluster.leader().kill()
    lote(survivor, "wait", "story")
    # The message of this failure quotes the command.
    lote(survivor, "submit", "--id=broken", "--wait", "--", "planted-program", succeeds=False)

    lines = search(cluster, "job=story")
    steps = [step for line in lines for step in STORY if step in line]
    assert list(dict.fromkeys(steps)) == STORY, lines
    (ended,) = (line for line in lines if "process ended" in line)
    assert re.search(r"exit_code=0 pool=farm node=\S+ job=story task=1 attempt=1$", ended)
    assert any("has failed" in line for line in search(cluster, "job=broken"))

    for secret in ("planted", survivor.endpoints().batch_key, "sig=", "api-version="):
        assert search(cluster, secret) == []


def test_the_id_of_a_failed_request_finds_its_cause(lote_cluster, folder, monkeypatch):
    monkeypatch.setitem(cli.ENVIRONMENT, "LOTE_LOG", "warn")
    cluster = lote_cluster(coordinators=1, workers=0)
    leader = cluster.leader()
    (folder / "large").write_bytes(b"x" * 1_000_000)
    lote(leader, "storage", "cp", str(folder / "large"), "lote:inputs/")
    (chunk,) = leader.data_dir.rglob("chunks/chunks/*/*")
    chunk.unlink()

    error = lote(leader, "storage", "cp", "lote:inputs/large", "lote:inputs/copy", succeeds=False)

    request = re.findall(r"500 InternalError, request ([\w-]+)", error)[-1]
    cause = search(cluster, f"request={request}")[0]
    assert "an error in the file storage" in cause and "/inputs/copy" in cause
