"""How stored snapshots and results count towards a person's limit, and who can read them."""

from __future__ import annotations

import http.client
import json
import os
import random
import subprocess
from pathlib import Path

import pytest
from harness.owned_cluster import OwnedCluster, owned_cluster
from harness.promises import NOTHING_IS_LOST, RIGHTS_ARE_KEPT, promise
from harness.signed_in import Person
from harness.unix_users import new_user_id
from lote_cluster import binary, wait_for
from raw import RawBatch

pytestmark = [pytest.mark.once, pytest.mark.skipif(os.geteuid() != 0, reason="mounts snapshots")]

MIB = 1 << 20


@pytest.fixture
def cluster():
    with owned_cluster("anna", "p") as cluster:
        cluster.lote("limit", "set", "storage", "--each", "12M")
        yield cluster


@pytest.fixture
def anna(cluster, tmp_path):
    anna = Person(cluster, tmp_path, "anna", new_user_id())
    (anna.folder / "proj").mkdir()
    return anna


def write(person: Person, name: str, mib: int, seed: int = 0) -> None:
    (person.folder / "proj" / name).write_bytes(random.Random(f"{name}{seed}").randbytes(mib * MIB))


def submit(person: Person, *words: str) -> tuple[int, str]:
    command = [binary(), "job", "submit", "--here", "--bring", "always", *words]
    own = os.environ | {"HOME": str(person.folder), "XDG_CONFIG_HOME": str(person.folder / "config")}
    done = subprocess.run(
        command, cwd=person.folder / "proj", env=own, input="", capture_output=True, text=True, timeout=120, check=False
    )
    return done.returncode, done.stderr


def counted_mib(cluster: OwnedCluster) -> int:
    (person,) = json.loads(cluster.lote("person", "list", "--output", "json"))["people"]
    return person["storedBytes"] // MIB


def coordinator_files(cluster: OwnedCluster, pattern: str) -> list[Path]:
    return [path for path in cluster.home.glob(f"*/coordinator/{pattern}") if path.is_file()]


def test_equal_blocks_count_once(cluster, anna):
    write(anna, "data", 5)
    for number in range(4):
        write(anna, f"edit-{number}", 0)
        code, said = submit(anna, "--wait", "--", "sh", "-c", "tail -c 3M data >result")
        assert code == 0, said
        (anna.folder / "proj/result").unlink()

    assert counted_mib(cluster) == 5 + 3
    assert anna.store("PUT", "/hers?restype=container").status == 201
    assert anna.store("PUT", "/hers/a", bytes(5 * MIB), **{"x-ms-blob-type": "BlockBlob"}).status == 403


def test_a_refused_snapshot_takes_no_room_and_deleting_a_job_makes_room(cluster, anna):
    write(anna, "a", 1)
    assert submit(anna, "--id", "kept", "--hold", "--", "test", "-f", "a")[0] == 0
    for seed, job in enumerate(("old", "new"), 1):
        for name in "abc":
            write(anna, name, 2, seed)
        code, said = submit(anna, "--id", job, "--hold", "--", "true")
    assert code == 1 and "`lote job delete` frees" in said, said
    assert counted_mib(cluster) == 1 + 6

    assert anna("job", "delete", "old")[0] == 0
    wait_for("room", lambda: submit(anna, "--hold", "--", "true")[0] == 0, 90, interval=3)
    assert anna("job", "release", "kept")[0] == 0
    assert anna("job", "wait", "kept")[0] == 0


def test_freeing_the_storage_deletes_the_snapshots_of_deleted_jobs(cluster, anna):
    for seed, job in enumerate(("deleted", "kept")):
        write(anna, "a", 2, seed)
        assert submit(anna, "--id", job, "--hold", "--", "test", "-f", "a")[0] == 0
    assert anna("job", "delete", "deleted")[0] == 0
    assert counted_mib(cluster) == 2 + 2

    # A new snapshot stays for a while, because its job may be on its way.
    def is_freed():
        assert RawBatch(cluster.endpoints).send("POST", "/lote/storage/free").status == 202
        return counted_mib(cluster) == 2

    wait_for("the deletion", is_freed, 120, interval=3)
    with promise(NOTHING_IS_LOST):
        assert anna("job", "release", "kept")[0] == 0
        assert anna("job", "wait", "kept")[0] == 0


def test_a_file_that_cannot_fit_never_reaches_the_disk(cluster, anna):
    assert anna.store("PUT", "/hers?restype=container").status == 201
    refused = anna.store("PUT", "/hers/a", bytes(20 * MIB), **{"x-ms-blob-type": "BlockBlob"})

    assert refused.status == 403 and b"the limit `storage`" in refused.body
    assert not coordinator_files(cluster, "chunks/chunks/*/*")


def test_a_read_only_token_reads_no_snapshot(cluster, anna):
    assert submit(anna, "--hold", "--", "true")[0] == 0
    assert anna.store("PUT", "/hers?restype=container").status == 201
    token = cluster.lote("account", "token", "issue", "dashboard", "--read-only").strip()
    reader = {"Authorization": f"Bearer {token}"}
    listing = f"/lote-snapshots-{anna.user}?restype=container&comp=list"

    assert anna.store("GET", listing).status == 200
    assert anna.store("GET", "/hers?restype=container&comp=list", **reader).status == 200
    with promise(RIGHTS_ARE_KEPT):
        assert anna.store("GET", listing, **reader).status == 403


@pytest.mark.parametrize("is_read_only", [False, True])
def test_a_read_only_browser_reads_no_snapshot(cluster, anna, is_read_only):
    assert submit(anna, "--hold", "--", "true")[0] == 0
    link = RawBatch(cluster.endpoints).send("POST", "/lote/console", body={"readOnly": is_read_only}).json()["link"]
    browser = http.client.HTTPConnection(anna.raw.address.netloc, timeout=30)
    browser.request("GET", link[link.index("/lote/ui") :])
    cookie = {"Cookie": browser.getresponse().getheader("set-cookie").partition(";")[0]}

    page = anna.raw.send_bytes("GET", f"/lote/ui/storage?container=lote-snapshots-{anna.user}", None, cookie)
    with promise(RIGHTS_ARE_KEPT):
        assert (b"There is no such container" in page.body) == is_read_only


def test_the_open_files_of_the_state_are_closed_to_other_users(cluster):
    for pattern in ("raft/log/*", "state/*/db"):
        assert {path.stat().st_mode & 0o777 for path in coordinator_files(cluster, pattern)} == {0o600}
