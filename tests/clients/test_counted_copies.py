"""What Lote says about the copies of files rests on a fresh count, whatever has happened to the disks."""

from __future__ import annotations

import http.client
import json
import os
import shutil
import urllib.request
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime, timedelta, timezone
from pathlib import Path
from urllib.parse import urlsplit

import pytest
from azure.storage.blob import ContainerClient, generate_blob_sas
from harness.promises import NOTHING_IS_LOST, promise
from lote_cluster import free_ports, wait_for
from member_processes import Members, voters

pytestmark = pytest.mark.once

FILE_COUNT = 24
MIB = 1024 * 1024


class StockedCluster:
    """Coordinators with small files, all of which were uploaded through c2."""

    def __init__(self, members: Members, size: int, *options: str):
        self.members = members
        self.names = [f"c{number + 1}" for number in range(size)]

        members.found(*options, **{name: f"127.0.0.1:{port}" for name, port in free_ports().items()})
        token = members.token("--role", "coordinator", "--uses", str(size - 1))
        for name in self.names[1:]:
            members.coordinator(name, "--join", token, *options)
        wait_for("all to vote", lambda: voters(members, "c1") == set(self.names), 60)

        # With three copies on five coordinators, no loss of a minority would make a file unreachable.
        if size == 5:
            members.operate("storage", "copies", "2")

        files = self.container("c2")
        files.create_container()
        for number in range(FILE_COUNT):
            files.upload_blob(f"f{number}", os.urandom(5_000))
        self.wait_until_safe("c1")

    def container(self, at: str) -> ContainerClient:
        return ContainerClient.from_connection_string(self.members.endpoints(at).connection_string, "files")

    def run(self, at: str, *arguments: str) -> tuple[int, str]:
        return self.members.run(*arguments, "--data-dir", str(self.members.data(at)))

    def wait_until_safe(self, at: str) -> None:
        code, said = self.run(at, "status", "--wait", "--time-limit=50s")
        assert code == 0, said

    def first_line(self, at: str) -> str:
        return self.run(at, "status", "--check")[1]

    def metrics(self, at: str) -> list[str]:
        with urllib.request.urlopen(f"{self.members.endpoints(at).batch_url}/metrics", timeout=20) as answer:
            return answer.read().decode().splitlines()

    def store(self, name: str) -> Path:
        return self.members.data(name) / "coordinator/chunks"

    def chunks(self, *names: str) -> list[Path]:
        return sorted(chunk for name in names for chunk in self.store(name).glob("chunks/??/*"))

    def begin_upload(self, at: str) -> http.client.HTTPConnection:
        """Sends the first of a file's two bytes."""
        files = self.container(at)
        expiry = datetime.now(timezone.utc) + timedelta(hours=1)
        key = files.credential.account_key
        query = generate_blob_sas(files.account_name, "files", "slow", account_key=key, permission="cw", expiry=expiry)
        url = urlsplit(files.url)
        upload = http.client.HTTPConnection(url.netloc, timeout=60)
        upload.request("PUT", f"{url.path}/slow?{query}", b"1", {"x-ms-blob-type": "BlockBlob", "content-length": "2"})
        return upload

    def assert_two_copies(self) -> None:
        copies = Counter(chunk.name for chunk in self.chunks(*self.names))
        with promise(NOTHING_IS_LOST):
            assert len(copies) == FILE_COUNT
            assert min(copies.values()) >= 2


def test_a_disk_that_lacks_chunks_is_safe_only_once_they_are_back(members):
    cluster = StockedCluster(members, 3)

    # The contents vanish under the running coordinator, and the operator follows the advice.
    for entry in cluster.store("c2").iterdir():
        if entry.is_dir():
            shutil.rmtree(entry)
        else:
            entry.unlink()
    assert cluster.run("c1", "status", "--wait", "--time-limit=1s")[0] == 1
    wait_for("the fault", lambda: "storage disk of coordinator c2 has failed" in cluster.first_line("c1"))
    assert cluster.run("c1", "storage", "repair")[0] == 1
    advised_file = cluster.first_line("c1").split("delete `")[1].split("`")[0]
    members.kill("c2")
    Path(advised_file).unlink()
    members.coordinator("c2")
    cluster.wait_until_safe("c2")
    cluster.assert_two_copies()

    # A copy of a disk was interrupted, so it has all markers but not all chunks.
    members.kill("c3")
    for chunk in cluster.chunks("c3")[::2]:
        chunk.unlink()
    members.coordinator("c3")
    cluster.wait_until_safe("c1")
    cluster.assert_two_copies()

    # Chunks vanish without any event.
    for chunk in cluster.chunks("c1")[::2]:
        chunk.unlink()
    cluster.wait_until_safe("c3")
    cluster.assert_two_copies()


def test_empty_files_and_a_shared_folder_are_no_copies(members):
    cluster = StockedCluster(members, 3)

    # This is what `cp -a` leaves on a full disk.
    members.kill("c2")
    for chunk in cluster.chunks("c2")[:5]:
        chunk.write_bytes(b"")
    members.coordinator("c2")
    cluster.wait_until_safe("c1")
    cluster.assert_two_copies()
    assert all(chunk.stat().st_size for chunk in cluster.chunks(*cluster.names))

    members.kill("c3")
    own_folder = cluster.store("c3").rename(members.home / "own-folder")
    cluster.store("c3").symlink_to(cluster.store("c2"))
    members.coordinator("c3")

    def names_the_shared_folder() -> bool:
        code, said = cluster.run("c1", "status", "--wait", "--time-limit=3s")
        assert code == 1, said
        return "shares its storage folder" in said

    wait_for("the reason", names_the_shared_folder)

    members.kill("c3")
    cluster.store("c3").unlink()
    own_folder.rename(cluster.store("c3"))
    members.coordinator("c3")
    cluster.wait_until_safe("c1")


def test_waiting_may_begin_before_the_coordinator_has_a_folder(members):
    waiting = ["status", "--wait", "--data-dir", str(members.data("c1"))]
    with ThreadPoolExecutor() as threads:
        outcome = threads.submit(members.run, *waiting, "--time-limit=50s")
        members.found()
        code, said = outcome.result()
    assert code == 0 and "this is the only coordinator" in said, said


def test_an_upload_from_before_a_restart_delays_maintenance_without_an_alarm(members):
    cluster = StockedCluster(members, 3)
    upload = cluster.begin_upload("c1")

    members.kill("c3")
    members.coordinator("c3")

    def waits_for_the_upload() -> bool:
        code, said = cluster.run("c2", "status", "--wait", "--time-limit=2s")
        assert code == 1, said
        return "once the uploads" in said

    wait_for("the reason", waits_for_the_upload)
    wait_for("no alarm", lambda: cluster.first_line("c2") == "OK\n")

    upload.send(b"2")
    assert upload.getresponse().status == 201
    upload.close()
    cluster.wait_until_safe("c2")


def test_repair_progresses_with_a_dead_coordinator_a_stalled_upload_and_continuing_damage(members):
    cluster = StockedCluster(members, 3, "--storage-grace-seconds=5")
    assert len(cluster.chunks("c1")) < FILE_COUNT
    rotting = cluster.chunks("c1")[0]
    content = rotting.read_bytes()
    files = cluster.container("c2")
    names = (f"f{number}" for number in range(FILE_COUNT))
    name = next(name for name in names if content.startswith(files.download_blob(name).readall()))

    upload = cluster.begin_upload("c1")
    members.kill("c3")

    def is_repaired_after_more_damage() -> bool:
        # Each damaged chunk that a read finds voids the running count.
        rotting.write_bytes(b"rot")
        assert content.startswith(cluster.container("c1").download_blob(name).readall())
        return len({*cluster.chunks("c1"), rotting}) == FILE_COUNT

    wait_for("the repair", is_repaired_after_more_damage, 50)
    assert "lote_damaged_chunks 0" not in cluster.metrics("c1")

    upload.send(b"2")
    assert upload.getresponse().status == 201
    upload.close()


def test_verify_reports_a_rotting_disk_and_vanished_files(members):
    cluster = StockedCluster(members, 3)

    for chunk in cluster.chunks("c2"):
        chunk.write_bytes(b"rot")
    code, said = cluster.run("c1", "storage", "verify")
    assert code == 0, said
    cluster.assert_two_copies()
    assert f"disk of coordinator c2 had {FILE_COUNT} damaged" in cluster.first_line("c1")
    assert f"lote_damaged_chunks {FILE_COUNT}" in cluster.metrics("c2")
    cluster.wait_until_safe("c1")

    for chunk in cluster.chunks(*cluster.names):
        chunk.unlink()
    code, said = cluster.run("c1", "storage", "verify")
    assert code == 1, said
    assert f"{FILE_COUNT} lost" in said


def test_files_on_dead_coordinators_are_unreachable_and_never_lost(members):
    # After the grace period, repair no longer waits for the dead coordinators.
    cluster = StockedCluster(members, 5, "--storage-grace-seconds=5")
    partner = max(cluster.names[2:], key=lambda name: len(cluster.chunks(name)))
    unreachable = len(cluster.chunks(partner))

    members.kill("c2", partner)
    alive = [name for name in cluster.names if name not in ("c2", partner)]
    wait_for("the repair", lambda: len(cluster.chunks(*alive)) >= 2 * (FILE_COUNT - unreachable), 60)

    code, said = cluster.run("c1", "storage", "verify")
    assert code == 1, said
    assert f"{unreachable} chunks are unreachable without coordinator" in said
    assert "0 lost" in said
    assert "delete" not in said.replace("deleted after a grace period", "")

    problem = cluster.first_line("c1").split("; ")[1]
    assert all(word in problem for word in ("unreachable", "c2", partner)), problem
    assert f"lote_unreachable_chunks {unreachable}" in cluster.metrics("c1")

    # A backup saves all other files.
    code, said = cluster.run("c1", "backup", "saved")
    assert code == 1, said
    assert "these files are unreachable" in said
    assert "lost" not in said and "delete" not in said
    assert len(json.loads((members.home / "saved/backup.json").read_text())["lostFiles"]) == unreachable
    members.ok("restore", "saved", "--data-dir=restored", "--allow-lost-files")
    assert len(cluster.chunks("restored")) == FILE_COUNT - unreachable


def test_the_download_of_a_lost_file_says_so(members):
    files = ContainerClient.from_connection_string(members.found().connection_string, "files")
    files.create_container()
    files.upload_blob("small", b"the end")
    files.upload_blob("large", os.urandom(2 * MIB) + b"the end")
    for chunk in members.data("c1").glob("coordinator/chunks/chunks/??/*"):
        if chunk.read_bytes().startswith(b"the end"):
            chunk.unlink()

    def lote(*arguments: str) -> tuple[int, str]:
        return members.run(*arguments, "--data-dir", str(members.data("c1")))

    for name in ("small", "large"):
        code, said = lote("storage", "cp", f"lote:files/{name}", "./copy")
        assert code == 1, said
        assert "The file is lost" in said
