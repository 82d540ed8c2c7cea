"""The large transfers of a stored job do not block each other, and users see how long they took."""

from __future__ import annotations

import json
import re

import pytest
from harness.promises import NOTHING_IS_LOST, promise
from lote_cluster import binary, wait_for
from rig.network import Host
from stored_job_lab import StoredJobLab
from transfer_lab import sent

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(300)]

MIB = 1 << 20
PATIENCE = 120
SLOTS = 3


@pytest.fixture
def lab(network, folder) -> StoredJobLab:
    return StoredJobLab(network, folder, binary())


def submit(lab: StoredJobLab, host: Host, container: str) -> None:
    """Submits a job with the host's name, which stores the checksum of each file."""
    files = f"--each lote:{container}/ --store '{{}}.md5' --store-in lote:sums-{host.name}"
    lab.shell(f"lote submit -n --id {host.name} --host {host.name} {files} --shell 'md5sum {{}} >{{}}.md5'")


def begun(lab: StoredJobLab, host: Host, name: str) -> list[str]:
    """The tasks whose download of such a file has begun, because only then is the file created."""
    files = (lab.folder / host.name).glob(f"**/workitems/{host.name}/*/*/wd/{name}")
    return [file.parent.parent.name for file in files]


def wait_for_sums(lab: StoredJobLab, host: Host, container: str, count: int) -> None:
    sums = f"sums-{host.name}"
    # Listing an empty container fails.
    listing = f"lote storage ls lote:{sums} || true"
    wait_for(sums, lambda: lab.shell(listing).count(".md5") >= count, PATIENCE, interval=0.5)
    with promise(NOTHING_IS_LOST):
        lab.shell(f"lote storage cp lote:{sums} ./{sums}; cd {container}; md5sum --check ../{sums}/*.md5")


def test_a_cancelled_download_does_not_block_the_tasks_that_share_it(lab):
    worker = lab.network.add("w0")
    lab.create_pool([worker], SLOTS)
    lab.store("inputs", {"scene-1": 16 * MIB})
    lab.shell("cp inputs/scene-1 inputs/scene-2; lote storage cp ./inputs lote:inputs")
    lab.network.slow(worker, 2)
    submit(lab, worker, "inputs")

    (downloading,) = wait_for("the download", lambda: begun(lab, worker, "scene-*"), PATIENCE)
    lab.shell(f"lote cancel w0 {downloading}")
    wait_for("the other task's download", lambda: set(begun(lab, worker, "scene-*")) - {downloading}, PATIENCE)

    lab.network.full_speed(worker)
    wait_for_sums(lab, worker, "inputs", 1)


def test_a_stalled_upload_does_not_block_other_results_even_if_it_is_cancelled(lab):
    worker = lab.network.add("w0")
    lab.create_pool([worker], SLOTS)
    lab.store("before", {"scene": MIB})
    lab.store("after", {"scene": MIB})

    # This result needs over six minutes, which is more than the test has.
    lab.network.slow(worker, 8)
    sent_before = sent(worker)
    command = f"head -c {400 * MIB} /dev/urandom >frame"
    lab.shell(f"lote submit -n --id large --store frame --store-in lote:large --shell '{command}'")
    wait_for("the upload", lambda: sent(worker) > sent_before + 2 * MIB, PATIENCE, interval=0.2)

    def copy_through_worker(container: str) -> None:
        files = f"--each lote:{container}/ --store copy --store-in lote:{container}-copy"
        lab.shell(f"lote submit -n --wait {files} --shell 'tac {{}} >copy'")
        lab.shell(f"lote storage cp lote:{container}-copy/copy ./copy; tac {container}/scene | cmp - copy")

    copy_through_worker("before")
    lab.shell("lote cancel large")
    copy_through_worker("after")


def test_workers_that_pull_from_each_other_overtake_the_stalled_downloads(lab):
    one, other = workers = [lab.network.add("w0"), lab.network.add("w1")]
    # A file from the other worker takes over a minute. A completely silent source would simply be replaced.
    lab.create_pool(workers, SLOTS, "--upload-mbit 2")
    later_files = {f"later-{number}": 2 * MIB for number in range(SLOTS)}
    for host, source in [(one, other), (other, one)]:
        lab.store(f"for-{host.name}", {"from-peer": 20 * MIB} | later_files)
        lab.shell(f"lote run -n --host {source.name} --input lote:for-{host.name}/from-peer true")

    for host in workers:
        submit(lab, host, f"for-{host.name}")
    for host in workers:
        wait_for_sums(lab, host, f"for-{host.name}", len(later_files))
        assert begun(lab, host, "from-peer") and not begun(lab, host, "from-peer.md5")

    lab.network.cut(one, other)
    for host in workers:
        wait_for_sums(lab, host, f"for-{host.name}", len(later_files) + 1)


def test_users_see_that_the_time_went_to_transfers(lab):
    worker = lab.network.add("w0")
    lab.create_pool([worker], 1)
    lab.store("inputs", {"scene": MIB})
    lab.network.slow(worker, 6)
    command = f"head -c {2 * MIB} /dev/urandom >frame"
    lab.shell(f"lote submit -n --id slow --wait --each lote:inputs/ --store frame --shell '{command}'")

    # The link cannot be faster than its limit.
    (attempt,) = json.loads(lab.shell("lote inspect task slow 1 --output json"))["attempts"]
    assert attempt["transferTimes"]["inputsMs"] > 1_000
    assert attempt["transferTimes"]["resultsMs"] > 2_000

    assert re.search("spent .* s fetching inputs and .* s storing results", lab.shell("lote inspect task slow 1 2>&1"))
    assert "% of their time transferring" in lab.shell("lote show slow 2>&1")
    assert "spent" not in lab.shell("lote show slow; lote inspect task slow 1")
