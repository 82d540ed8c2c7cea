"""A worker does not wait for a peer that has lost a file, or whose link is slow. The pools are Azure's kind."""

from __future__ import annotations

import hashlib
import json
import subprocess

import pytest
from lote_cluster import binary, wait_for
from rig.network import Host
from stored_job_lab import StoredJobLab
from transfer_lab import sent

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(300)]

MIB = 1 << 20
PATIENCE = 120


@pytest.fixture(params=[1, 3], ids=["one coordinator", "three coordinators"])
def lab(network, folder, request) -> StoredJobLab:
    lab = StoredJobLab(network, folder, binary())
    for number in range(1, request.param):
        lab.add_coordinator(f"c{number}")
    return lab


def submit(lab: StoredJobLab, host: Host, name: str) -> str:
    """Submits a job that checks a stored file on this host, and returns its id."""
    job = f"{name}-on-{host.name}"
    checksum = hashlib.md5((lab.project / "inputs" / name).read_bytes()).hexdigest()
    check = f"md5sum {name} | grep {checksum}"
    lab.shell(f"lote submit -n --id {job} --host {host.name} --input lote:inputs/{name} --shell '{check}'")
    return job


def received_bytes(lab: StoredJobLab, host: Host, name: str) -> int:
    """How much of a file is in the folders of the host's tasks."""
    return sum(file.stat().st_blocks * 512 for file in (lab.folder / host.name).glob(f"**/wd/{name}"))


def start_download(lab: StoredJobLab, host: Host, name: str) -> None:
    submit(lab, host, name)
    wait_for(f"the first chunk on {host}", lambda: received_bytes(lab, host, name) > 0, PATIENCE, interval=0.2)


def status_notes(lab: StoredJobLab) -> list[list[str]]:
    """The notes of each coordinator's status."""
    notes = []
    for name, host in lab.network.hosts.items():
        if host is lab.own or name.startswith("c"):
            data_dir = lab.folder / ("c" if host is lab.own else name)
            command = [binary(), "status", "--data-dir", data_dir, "--output", "json"]
            with host.entered():
                notes.append(json.loads(subprocess.check_output(command)).get("notes", []))
    return notes


def test_a_peer_reports_a_lost_file_while_it_downloads_another(lab):
    holder, reader = workers = [lab.network.add("w1"), lab.network.add("w2")]
    lab.create_pool(workers, slots=2, worker_options="--download-mbit 2")
    lab.store("inputs", {"lost": MIB // 2, "long": 32 * MIB})

    lab.shell(f"lote wait {submit(lab, holder, 'lost')}")
    cache = lab.folder / holder.name / "chunks/chunks"
    (chunk,) = wait_for("the cached chunk", lambda: list(cache.glob("*/*")), PATIENCE)
    chunk.unlink()
    start_download(lab, holder, "long")

    lab.shell(f"lote wait {submit(lab, reader, 'lost')}")
    log = (lab.folder / f"{reader.name}.log").read_text()
    assert "the source does not have the requested data" in log
    assert "the source has had no data to send" not in log


def test_fast_workers_overtake_a_slow_one_and_the_status_names_it(lab):
    slow, *fast = workers = [lab.network.add(f"w{number}") for number in range(1, 4)]
    lab.create_pool(workers, slots=1)
    # The slow worker needs over two minutes for it.
    length = 32 * MIB
    lab.store("inputs", {"reference": length})
    lab.network.slow(slow, 2)
    start_download(lab, slow, "reference")

    jobs = [submit(lab, host, "reference") for host in fast]
    for job in jobs:
        lab.shell(f"lote wait {job}")
    assert received_bytes(lab, slow, "reference") < length / 2
    assert sum(map(sent, fast)) > length / 2, "the fast workers still share one copy"

    def names_slow_worker() -> bool:
        named = [[note.split()[1] for note in notes if "slow link" in note] for notes in status_notes(lab)]
        return all(names == [slow.name] for names in named)

    wait_for("every coordinator to name the slow worker", names_slow_worker, 30, interval=0.5)

    lab.network.full_speed(slow)
    lab.shell(f"lote wait reference-on-{slow.name}")
