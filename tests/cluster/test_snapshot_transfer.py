"""How many bytes a snapshot costs on its way to a worker, also between members of different builds."""

from __future__ import annotations

import random
from pathlib import Path

import pytest
from lote_cluster import binary, wait_for
from remote_workers import WORKER, kill, wait_for_worker
from rig.network import Host
from rig.remote_site import RemoteSite
from transfer_lab import TransferLab, sent

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(240)]

CHECKSUM = "find . -type f -exec md5sum {} + | sort | md5sum"
FILE_BYTES = 100_000


def write_package(folder: Path, files: int) -> int:
    """Writes files that compress to about a quarter, and returns their size."""
    words = random.Random(folder.name)
    folder.mkdir()
    for number in range(files):
        lines = words.choices([f"value_{key} = call(argument)\n" for key in range(1_000)], k=FILE_BYTES // 20)
        (folder / f"{number}.py").write_text("".join(lines)[:FILE_BYTES])
    return files * FILE_BYTES


def bytes_of_run(lab: TransferLab, worker: Host, source: Host) -> int:
    """Checks the files that a task gets on `worker`, and returns what `source` has sent for that."""
    before = sent(source)
    assert lab.shell(f"lote run -n --label {worker.name} -- sh -c '{CHECKSUM}'") == lab.shell(CHECKSUM)
    return sent(source) - before


def test_a_snapshot_travels_compressed_and_a_later_one_costs_only_what_is_new(network, folder):
    lab = TransferLab(network, folder, binary())
    first = lab.add_worker()
    second = lab.add_worker()
    size = write_package(lab.project / "a", 100) + write_package(lab.project / "z", 100)

    assert size / 20 < bytes_of_run(lab, first, lab.own) < size / 3
    assert size / 20 < bytes_of_run(lab, second, first) < size / 3

    lab.evict_chunks(first)
    package = write_package(lab.project / "m", 10)
    assert bytes_of_run(lab, first, lab.own) < package

    # The first worker has only the new chunks, so it must not pass for a source of the others.
    third = lab.add_worker()
    bytes_of_run(lab, third, lab.own)
    assert "a file from one source" not in (folder / f"{third.name}.log").read_text()


def test_a_remotes_next_worker_finds_the_snapshot_in_the_chunk_folder(network, folder):
    site = RemoteSite(network, folder)
    workstation = site.add_workstation()
    size = 10_000_000
    workstation.run(f"mkdir project; head -c {size} /dev/urandom >project/data; lote up --detach; lote remote add gpu1")
    worker = wait_for_worker(workstation, "gpu1")

    def bytes_over_ssh() -> int:
        before = sent(workstation.host)
        workstation.run('cd project; test "$(lote run -n --remote gpu1 -- md5sum data)" = "$(md5sum data)"')
        return sent(workstation.host) - before

    assert size < bytes_over_ssh() < 1.1 * size

    (remote_folder,) = site.remote_folders()
    (cache,) = site.login.var_tmp.glob("**/chunks/chunks")
    cached = {chunk.name for chunk in cache.glob("*/*")}
    wait_for("the chunk folder", lambda: {chunk.name for chunk in remote_folder.glob("chunks/*/*")} == cached)

    kill(site.login, WORKER)
    wait_for_worker(workstation, "gpu1", other_than=worker)
    assert bytes_over_ssh() < 0.05 * size
