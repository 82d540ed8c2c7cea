"""What keeps stored content whole: collection of what nothing refers to, repair after a lost disk, verification."""

import os
import shutil
import subprocess
from collections import Counter
import time

import pytest
from azure.storage.blob import BlobServiceClient

from harness.promises import NOTHING_IS_LOST, promise
from lote_cluster import free_ports, wait_for
from member_processes import voters

pytestmark = pytest.mark.once

MIB = 1024 * 1024


def chunk_files(members, name: str) -> dict[str, os.PathLike]:
    folder = members.data(name) / "coordinator" / "chunks" / "chunks"
    return {path.name: path for path in folder.glob("??/*")}


def test_content_without_a_file_goes_and_what_is_met_again_stays(members):
    storage = BlobServiceClient.from_connection_string(
        members.found("--storage-grace-seconds", "3").connection_string
    )
    container = storage.create_container("data")
    shared, gone, own = os.urandom(3 * MIB + 5), os.urandom(2 * MIB), os.urandom(MIB)
    container.upload_blob("first", shared)
    container.upload_blob("gone", gone)
    container.upload_blob("own", own)
    before = len(chunk_files(members, "c1"))
    container.delete_blob("gone")
    # The same content under other names, over and over: each time nothing refers to it for a while, and an upload meets
    # chunks that may be about to go.
    end = time.monotonic() + 20
    name = "first"
    rounds = 0
    while time.monotonic() < end or rounds <= 5:
        container.delete_blob(name)
        time.sleep([0.0, 0.5, 2.9, 3.5][rounds % 4])
        name = f"again{rounds}"
        container.upload_blob(name, shared)
        with promise(NOTHING_IS_LOST):
            assert container.download_blob(name).readall() == shared
        rounds += 1
    time.sleep(5)
    with promise(NOTHING_IS_LOST):
        assert container.download_blob(name).readall() == shared
        assert container.download_blob("own").readall() == own
    # Two chunks of `gone` and its list.
    wait_for("the content of the deleted blob to go", lambda: len(chunk_files(members, "c1")) == before - 3, 30)
    status = members.operate("storage", "status")
    assert (status["files"], status["fileBytes"]) == (2, len(shared) + len(own))
    assert status["coordinators"][0]["storage"]["collectedChunks"] >= 3
    container.delete_blob(name)
    container.delete_blob("own")
    wait_for("everything to go", lambda: not chunk_files(members, "c1"), 30)
    wait_for("the status to say so", lambda: members.operate("storage", "status")["chunks"] == 0, 30)


def test_the_space_of_deleted_files_is_freed_on_request(members):
    container = BlobServiceClient.from_connection_string(members.found().connection_string).create_container("data")
    stays = os.urandom(2 * MIB)
    container.upload_blob("stays", stays)
    needed = set(chunk_files(members, "c1"))
    container.upload_blob("gone", os.urandom(2 * MIB))
    container.delete_blob("gone")
    assert set(chunk_files(members, "c1")) > needed, "without the command it stays for an hour"
    members.ok("storage", "free", "--data-dir", str(members.data("c1")))
    assert set(chunk_files(members, "c1")) == needed
    with promise(NOTHING_IS_LOST):
        assert container.download_blob("stays").readall() == stays


def test_a_lost_disk_and_a_damaged_chunk_are_repaired(members):
    members.found(**{name: f"127.0.0.1:{port}" for name, port in free_ports().items()})
    token = members.token("--role", "coordinator", "--uses", "2")
    for name in ("c2", "c3"):
        members.coordinator(name, "--join", token)
    wait_for("three voters", lambda: voters(members, "c1") == {"c1", "c2", "c3"}, 60)
    storage = BlobServiceClient.from_connection_string(members.endpoints("c3").connection_string)
    container = storage.create_container("data")
    files = {f"f{n}": os.urandom(n * MIB + 17) for n in range(4)}
    for name, content in files.items():
        container.upload_blob(name, content)
    container.upload_blob("twin", files["f3"])
    files["twin"] = files["f3"]
    needed = set(chunk_files(members, "c3"))

    def copies(*names: str) -> dict[str, int]:
        there = [chunk_files(members, name) for name in names]
        return {id: sum(id in files for files in there) for id in needed}

    full_chunks = {id for id, path in chunk_files(members, "c3").items() if path.stat().st_size > MIB}
    for number in range(8):
        container.upload_blob(f"twin-{number}", files["f3"])
    assert {count for id, count in copies("c1", "c2").items() if id in full_chunks} == {1}, "a twin is no further copy"

    # A disk is lost, and another machine takes its place: two of each chunk again, without anybody asking.
    members.kill("c3")
    shutil.rmtree(members.data("c3"))
    assert min(copies("c1", "c2").values()) == 1, "there is something to repair"
    members.coordinator("c4", "--join", members.token("--role", "coordinator"), "--replace", "c3")
    wait_for("two copies of everything", lambda: min(copies("c1", "c2", "c4").values()) >= 2, 120)
    staying = {"c1", "c2", "c4"}
    wait_for("c3 to have left", lambda: all(set(members.members(at)) == staying for at in staying), 60)
    status = members.operate("storage", "repair", at="c4")
    assert (status["underReplicated"], status["lost"], status["copies"]) == (0, 0, 2), status
    assert status["deduplicationRatio"] > 1.2, status
    # Lists of chunks come where they are read anyway.
    assert sum(one["storage"]["repaired"] for one in status["coordinators"]) >= 1 + 2 + 3 + 4

    # A chunk rots on a disk: it is found, set aside, and made anew.
    id, path = sorted(chunk_files(members, "c4").items())[0]
    rotten = bytearray(path.read_bytes())
    rotten[0] ^= 1
    path.write_bytes(rotten)
    status = members.operate("storage", "verify", at="c4")
    assert status["damaged"] == 1, status
    wait_for("another copy", lambda: copies("c1", "c2", "c4")[id] >= 2, 60)

    # Whichever of them is lost now, every file is there.
    victim = max(("c1", "c2"), key=lambda name: len(chunk_files(members, name)))
    left = "c2" if victim == "c1" else "c1"
    members.kill(victim)
    shutil.rmtree(members.data(victim))
    for name in (left, "c4"):
        storage = BlobServiceClient.from_connection_string(members.endpoints(name).connection_string)
        container = storage.get_container_client("data")
        # The one that was killed may have led.
        wait_for(f"an answer of {name}", container.exists, 60)
        with promise(NOTHING_IS_LOST):
            for file, content in files.items():
                assert container.download_blob(file).readall() == content, f"{file} at {name}"


def test_an_account_says_on_how_many_coordinators_its_files_lie(members):
    members.found(**{name: f"127.0.0.1:{port}" for name, port in free_ports().items()})
    token = members.token("--role", "coordinator", "--uses", "2")
    names = ("c1", "c2", "c3")
    for name in names[1:]:
        members.coordinator(name, "--join", token)
    wait_for("three voters", lambda: voters(members, "c1") == set(names), 60)
    storage = BlobServiceClient.from_connection_string(members.endpoints("c2").connection_string)
    container = storage.create_container("data")
    container.upload_blob("before", os.urandom(3 * MIB + 17))

    def held() -> list[set[str]]:
        return [set(chunk_files(members, name)) for name in names]

    # Four chunks and the list of them.
    assert sorted(len(chunks) for chunks in held()) == [0, 5, 5]
    status = members.operate("storage", "copies", "3", at="c2")
    assert (status["copies"], status["copiesWanted"]) == (3, 3), status
    members.ok("status", "--wait", "--time-limit", "60s", "--data-dir", str(members.data("c2")))
    assert [len(chunks) for chunks in held()] == [5, 5, 5], "the status waits for the new copies"
    # From now on a write is answered when it lies on all of them.
    container.upload_blob("after", os.urandom(3 * MIB + 17))
    assert [len(chunks) for chunks in held()] == [10, 10, 10]
    members.operate("storage", "copies", "1", at="c3")
    container.upload_blob("single", os.urandom(3 * MIB + 17))
    assert sorted(len(chunks) for chunks in held()) == [10, 10, 15]
    code, said = members.run("status", "--check", "--data-dir", str(members.data("c3")))
    assert code != 0 and "keeps one copy of each file" in said, said


def grow(members, first: str, *names: str) -> None:
    expected = voters(members, first) | set(names)
    token = members.token("--role", "coordinator", "--uses", str(len(names)))
    for name in names:
        members.coordinator(name, "--join", token)
    wait_for("the new voters", lambda: voters(members, first) == expected, 120)


def wait_until_safe(members) -> str:
    return members.ok("status", "--wait", "--time-limit", "120s", "--data-dir", str(members.data("c1")))


def test_files_have_whole_copies_on_a_majority(members):
    names = ("c1", "c2", "c3", "c4", "c5")
    endpoints = members.found(**{name: f"127.0.0.1:{port}" for name, port in free_ports().items()})
    container = BlobServiceClient.from_connection_string(endpoints.connection_string).create_container("data")
    container.upload_blob("before", os.urandom(2 * MIB + 20_000))
    grow(members, *names)
    container.upload_blob("after", os.urandom(20_000))

    def whole_copies() -> list[int]:
        files = [chunk for name in names for chunk in chunk_files(members, name).items()]
        return list(Counter(id for id, path in files if path.read_bytes().endswith(b"LoteChnk")).values())

    for cuts in (False, True):
        for path in chunk_files(members, "c1").values() if cuts else ():
            os.truncate(path, path.stat().st_size - 1)
        wait_until_safe(members)
        with promise(NOTHING_IS_LOST):
            assert len(whole_copies()) == 5 and min(whole_copies()) >= 3


@pytest.fixture
def small_third_disk(members):
    folder = members.data("c3")
    folder.mkdir()
    if subprocess.run(["mount", "-t", "tmpfs", "-o", "size=2g,mode=700", "tmpfs", folder], check=False).returncode != 0:
        pytest.skip("small disks need root")
    yield folder
    subprocess.run(["umount", "--lazy", folder], check=True)


def counted_status(members) -> str:
    wait_until_safe(members)
    return members.ok("status", "--data-dir", str(members.data("c1")))


def test_a_third_copy_waits_for_room_and_the_status_says_so(members, small_third_disk):
    endpoints = members.found(**{name: f"127.0.0.1:{port}" for name, port in free_ports().items()})
    container = BlobServiceClient.from_connection_string(endpoints.connection_string).create_container("data")
    members.coordinator("c2", "--join", members.token("--role", "coordinator"))
    container.upload_blob("file", os.urandom(20_000))
    wait_for("the second copy", lambda: chunk_files(members, "c2"), 60)
    members.coordinator("c3", "--join", members.token("--role", "coordinator"))
    wait_for("three voters", lambda: len(voters(members, "c1")) == 3, 60)

    subprocess.run(["mount", "-o", "remount,size=400m", small_third_disk], check=True)
    filler = small_third_disk / "filler"
    subprocess.run(["fallocate", "-l", str(shutil.disk_usage(small_third_disk).free - 79 * MIB), filler], check=True)
    room = lambda: members.operate("storage", "status", at="c3")["coordinators"][0]["storage"]["spareBytes"]  # noqa: E731
    # Chunks leave 75 MiB of this disk free. A higher figure is from a moment at which the filler still grew.
    wait_for("the measurement", lambda: room() <= (79 - 75) * MIB)

    members.operate("storage", "copies", "3")
    assert "files survive the loss of only 1 coordinator" in counted_status(members)
    assert not chunk_files(members, "c3") and members.operate("storage", "status")["copies"] == 2

    filler.unlink()
    wait_for("the third copy", lambda: "files survive" not in counted_status(members), 120)
    assert len(chunk_files(members, "c3")) == 1
