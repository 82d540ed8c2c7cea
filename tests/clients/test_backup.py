"""`lote backup`, `lote restore`, `lote recover` and `lote inspect`, as somebody types them."""

import os
import subprocess
import threading

import pytest

from blobs import Blobs
from harness.commands import run, said_as_json
from harness.one_job import POOL, task
from harness.promises import NOTHING_IS_LOST, RIGHTS_ARE_KEPT, promise
from harness.signed_in import Person
from harness.unix_users import new_user_id
from lote_cluster import Cluster, binary, wait_for
from raw import RawBatch

pytestmark = pytest.mark.once


@pytest.fixture
def own(request):
    """A cluster of the test's own."""
    cluster = Cluster("backup", workers=1)
    try:
        cluster.start()
        yield cluster
    finally:
        cluster.remove()


def test_a_restored_cluster_refuses_each_token_until_it_is_enabled(own, own_cluster, tmp_path):
    tokens = {name: own.lote("account", "token", "issue", name).strip() for name in ("leaked", "needed")}
    tokens["login"] = Person(own, tmp_path, "anna", new_user_id()).token
    own.lote("backup", str(tmp_path / "backup"))

    restored = own_cluster("restored", workers=1)
    restored.lote("restore", str(tmp_path / "backup"))
    batch = RawBatch(restored.start())

    def accepted() -> list[str]:
        headers = {name: {"Authorization": f"Bearer {token}"} for name, token in tokens.items()}
        return [name for name in tokens if batch.send("GET", "/jobs", headers=headers[name], sign=False).status == 200]

    with promise(RIGHTS_ARE_KEPT):
        assert accepted() == []
    listed = said_as_json("account", "token", "list", "--data-dir", str(restored.data_dir))
    assert sorted(listed["suspended"]) == ["leaked", "needed"]

    restored.lote("account", "token", "enable", "needed")
    assert accepted() == ["needed"]


def test_backup_under_load_and_restore(own, tmp_path):
    batch = RawBatch(own.endpoints)
    batch.send("POST", "/pools", body=POOL).expect(201)
    batch.send("POST", "/jobs", body={"id": "j", "poolInfo": {"poolId": "p"}}).expect(201)
    blobs = Blobs(own.endpoints)
    container = blobs.service.create_container("kept")
    large = bytes(range(256)) * 4096 * 3 + b"end"
    container.upload_blob("large", large)
    container.upload_blob("small", b"hello")
    stop = threading.Event()
    added = []

    def load():
        while not stop.is_set():
            name = f"t{len(added)}"
            task(batch, name, "/bin/true")
            added.append(name)

    loader = threading.Thread(target=load, daemon=True)
    loader.start()
    wait_for("some tasks", lambda: len(added) > 20)
    before = len(added)
    made = said_as_json("backup", str(tmp_path / "backup"), "--data-dir", str(own.data_dir))
    stop.set()
    loader.join()
    assert made["chunks"] >= 4 and made["index"] > before
    code, said = run("backup", str(tmp_path / "backup"), "--data-dir", str(own.data_dir))
    assert code != 0 and "not empty" in said
    own.kill()
    own.remove()

    # Everything is lost; another machine starts from the backup.
    other = Cluster("restored", workers=1)
    try:
        restored = said_as_json("restore", str(tmp_path / "backup"), "--data-dir", str(other.data_dir))
        with promise(NOTHING_IS_LOST):
            assert (restored["index"], restored["stateHash"]) == (made["index"], made["stateHash"])
        other.start()
        blobs = Blobs(other.endpoints)
        with promise(NOTHING_IS_LOST):
            container = blobs.service.get_container_client("kept")
            assert container.download_blob("large").readall() == large
            assert container.download_blob("small").readall() == b"hello"
            batch = RawBatch(other.endpoints)
            for name in added[:before]:
                batch.send("GET", f"/jobs/j/tasks/{name}").expect(200)
            batch.send("GET", "/pools/p").expect(200)
        # The lost cluster may have given out more job numbers, and written `slurm-N.out` for them.
        sbatch = ["slurm", "sbatch", "--parsable", "--hold", "--wrap", "true"]
        variables = {**os.environ, "LOTE_DATA_DIR": str(other.data_dir)}
        assert int(subprocess.check_output([binary(), *sbatch], cwd=tmp_path, env=variables)) > 100_000
        other.stop()
    finally:
        other.remove()


def test_a_damaged_backup_is_refused(own, tmp_path):
    said_as_json("backup", str(tmp_path / "backup"), "--data-dir", str(own.data_dir))
    snapshot = tmp_path / "backup" / "state.snapshot"
    content = bytearray(snapshot.read_bytes())
    content[len(content) // 2] ^= 1
    snapshot.write_bytes(content)
    code, said = run("restore", str(tmp_path / "backup"), "--data-dir", str(tmp_path / "d"))
    assert code != 0 and "state.snapshot in the backup is damaged" in said
    assert not (tmp_path / "d").exists()


def test_recover_after_a_damaged_log(own):
    batch = RawBatch(own.endpoints)
    batch.send("POST", "/pools", body=POOL).expect(201)
    batch.send("POST", "/pools", body={**POOL, "id": "damaged-later"}).expect(201)
    own.stop()
    segments = sorted((own.data_dir / "coordinator" / "raft" / "log").iterdir())
    content = bytearray(segments[-1].read_bytes())
    # What is before it stays, wherever the entries came to lie.
    content[content.index(b"damaged-later")] ^= 1
    segments[-1].write_bytes(content)
    options = ["--task-users=worker", "--batch-port=0", "--blob-port=0", "--p2p-port=0"]
    code, said = run("up", "--data-dir", str(own.data_dir), *options)
    assert code != 0 and "lote recover" in said
    code, said = run("recover", "--data-dir", str(own.data_dir))
    assert code != 0 and "--force-single" in said
    code, said = run("recover", "--data-dir", str(own.data_dir), "--force-single")
    assert code == 0 and "member 2" in said and "damaged at offset" in said
    own.start()
    with promise(NOTHING_IS_LOST):
        RawBatch(own.endpoints).send("GET", "/pools/p").expect(200)
    own.stop()
    again = said_as_json("recover", "--data-dir", str(own.data_dir), "--force-single")
    assert again["unchanged"] and again["member"] == 2


def test_inspect(own):
    batch = RawBatch(own.endpoints)
    batch.send("POST", "/pools", body=POOL).expect(201)
    batch.send("POST", "/jobs", body={"id": "j", "poolInfo": {"poolId": "p"}}).expect(201)
    task(batch, "wide", "/bin/true", requiredSlots=3)
    task(batch, "retried", "/bin/sh -c 'exit 3'", constraints={"maxTaskRetryCount": 1})
    folder = ["--data-dir", str(own.data_dir)]

    def ended():
        return batch.send("GET", "/jobs/j/tasks/retried").json()["state"] == "completed"

    wait_for("the end of the task", ended, timeout=60)
    seen = said_as_json("inspect", "task", "j", "retried", *folder)
    assert [(a["attempt"], a["exitCode"]) for a in seen["attempts"]] == [(1, 3), (2, 3)]
    assert seen["attempts"][1]["outcome"] == "failure"
    seen = said_as_json("inspect", "task", "j", "wide", *folder)
    assert seen["waitsBecause"] == "needs 3 slots, the largest node has 2"
    code, said = run("inspect", "pool", "p", *folder)
    assert code == 0 and "scheduler instance number" in said and "tvm-" in said
    node = said_as_json("inspect", "pool", "p", *folder)["nodes"][0]["node"]
    code, said = run("inspect", "node", "p", node, *folder)
    assert code == 0 and "the node has no tasks" in said
    code, said = run("inspect", "task", "j", "none", *folder)
    assert code != 0 and "there is no task `j/none`" in said
