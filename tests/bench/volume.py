"""More data than one disk holds or one link carries, on three coordinators and three workers.

Each member has a small ext4 disk and a slow link. Every part has a new cluster, for this build and for the one that
`--against` names.
"""

from __future__ import annotations

import argparse
import json
import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from unittest import mock

from lote_cluster import binary, wait_for
from raw import RawBatch
from rig import names, network
from rig.cluster import LoteCluster, Member
from rig.network import Network, run

MIB = 1 << 20
#: A job has stopped if none of its tasks has succeeded for this long.
STALL_SECONDS = 20
#: The number of results that fill one coordinator's disk.
RESULTS_PER_DISK = 20


def mount_ext4(folder: Path, mib: int) -> None:
    image = folder.with_suffix(".ext4")
    folder.mkdir()
    run("truncate", "--size", f"{mib}M", str(image))
    run("mkfs.ext4", "-q", "-m", "0", "-b", "4096", "-N", "8192", str(image))
    run("mount", "-o", "loop", str(image), str(folder))
    (folder / "lost+found").rmdir()


def link_bytes(members: list[Member], *directions: str) -> int:
    """The bytes that the members' links have carried; a direction is `rx` or `tx`."""
    links = [json.loads(member.host.ip("-json", "-stats", "link", "show", "eth0"))[0] for member in members]
    return sum(link["stats64"][direction]["bytes"] for link in links for direction in directions)


def stored_bytes(coordinator: Member) -> int:
    return sum(chunk.stat().st_size for chunk in coordinator.data_dir.glob("coordinator/chunks/chunks/*/*"))


def spare_bytes(coordinator: Member) -> int:
    """Uploads leave 3/16 of a small disk free."""
    disk = shutil.disk_usage(coordinator.data_dir)
    return disk.free - disk.total * 3 // 16


class Studio:
    """A cluster with a pool of three nodes."""

    def __init__(self, cluster: LoteCluster, arguments: argparse.Namespace):
        self.cluster = cluster
        self.arguments = arguments
        self.coordinators = list(cluster.coordinators.values())
        self.workers = list(cluster.workers.values())
        self.batch = RawBatch(self.coordinators[0].endpoints())

    def lote(self, *words: str, at: int = 0) -> None:
        variables = {**os.environ, "LOTE_DATA_DIR": str(self.coordinators[at].data_dir)}
        command = [binary(), *words]
        done = subprocess.run(command, cwd=self.cluster.folder, env=variables, capture_output=True, check=False)
        assert done.returncode == 0, done.stderr.decode()

    def submit(self, job: str, count: int, script: str, *options: str) -> None:
        self.lote("job", "submit", "--pool", "p", "--id", job, "--array", f"1-{count}", *options, "--shell", script)

    def make_results(self, job: str, count: int, size: int) -> None:
        self.submit(job, count, f"head -c {size} /dev/urandom >frame", "--store", "frame")

    def succeeded(self, job: str, count: int, stall_seconds: int = STALL_SECONDS) -> int:
        """Waits until the job has finished or stopped, and returns the number of its successful tasks."""
        done = 0
        deadline = time.monotonic() + stall_seconds
        while done < count and time.monotonic() < deadline:
            time.sleep(0.05)
            counts = self.batch.send("GET", f"/jobs/{job}/taskcounts").expect(200).json()["taskCounts"]
            if counts["succeeded"] > done:
                done = counts["succeeded"]
                deadline = time.monotonic() + stall_seconds
        return done

    def finish(self, job: str, count: int) -> None:
        assert self.succeeded(job, count, stall_seconds=300) == count, f"job {job} has stopped"

    def worker_disk(self) -> str:
        """A job whose inputs and outputs are five times the workers' disks."""
        scene_bytes = self.arguments.worker_mib * MIB // 8
        (self.cluster.folder / "scene").write_bytes(os.urandom(scene_bytes))
        self.lote("storage", "cp", "scene", "lote:scenes/")

        count = 5 * 8 * len(self.workers)
        self.submit("frames", count, "head -c 300k /dev/urandom >frame", "--input", "scenes", "--store", "frame")
        return f"{self.succeeded('frames', count)} of {count} tasks"

    def copies(self) -> str:
        """Copies on the coordinators after each has made a backup, with two wanted."""
        self.make_results("frames", 12, MIB)
        self.finish("frames", 12)
        for number in range(len(self.coordinators)):
            self.lote("backup", f"backup-{number}", at=number)
        return f"{sum(map(stored_bytes, self.coordinators)) / (12 * MIB):.2f}"

    def capacity(self) -> str:
        """Tasks' results that three equal disks hold."""
        size = spare_bytes(self.coordinators[0]) // RESULTS_PER_DISK
        self.make_results("frames", 2 * RESULTS_PER_DISK, size)
        return f"{self.succeeded('frames', 2 * RESULTS_PER_DISK) / RESULTS_PER_DISK:.2f} disks"

    def downloads(self) -> str:
        """The rate at which workers download distinct results of an earlier job."""
        # Only many files spread evenly.
        size = MIB // 3
        files_per_task = self.arguments.data_mib
        script = f"for n in $(seq {files_per_task}); do head -c {size} /dev/urandom >frame$n; done"
        self.submit("frames", 3, script, "--store", "frame*")
        self.finish("frames", 3)
        for worker in self.workers:
            for chunk in worker.data_dir.glob("chunks/chunks/*/*"):
                chunk.unlink()

        started = time.monotonic()
        self.submit("read", 3, "true", "--input", "results/frames/{}/")
        self.finish("read", 3)
        mbit = self.arguments.data_mib * MIB * 8 / 1e6 / (time.monotonic() - started)
        return f"{mbit / self.arguments.mbit:.2f} links"

    def stages(self) -> str:
        """Bytes over the coordinators' links, for the data between two stages."""
        received = link_bytes(self.coordinators, "rx")
        received_by_workers = link_bytes(self.workers, "rx")
        sent_by_workers = link_bytes(self.workers, "tx")

        self.make_results("first", 3, self.arguments.data_mib * MIB // 3)
        self.finish("first", 3)
        # In the first stage's order, each task would get its producer's node by chance.
        for task in (2, 3, 1):
            self.submit(f"second-{task}", 1, "cksum first/*/frame", "--input", f"results/first/{task}/")
        for task in (2, 3, 1):
            self.finish(f"second-{task}", 1)

        # Every byte arrives at a coordinator or at a worker. Those that workers sent each other do not count.
        total = link_bytes(self.coordinators, "rx") - received + link_bytes(self.workers, "rx") - received_by_workers
        between_workers = max(0, link_bytes(self.workers, "tx") - sent_by_workers - self.arguments.data_mib * MIB)
        return f"{(total - between_workers) / MIB:.0f} MiB for {self.arguments.data_mib}"

    def full_storage(self) -> str:
        """Bytes that workers send for results that do not fit."""
        size = self.arguments.data_mib * MIB // 3
        for coordinator in self.coordinators:
            with (coordinator.data_dir / "filler").open("w") as filler:
                os.posix_fallocate(filler.fileno(), 0, spare_bytes(coordinator) - size // 2)

        sent = link_bytes(self.workers, "tx")
        self.make_results("frames", 3, size)
        time.sleep(self.arguments.full_seconds)
        ratio = (link_bytes(self.workers, "tx") - sent) / (3 * size)
        return f"{ratio:.1f} times their size in {self.arguments.full_seconds} s"


PARTS = ["worker_disk", "copies", "capacity", "downloads", "stages", "full_storage"]


@contextmanager
def new_studio(program: Path, parent: Path, arguments: argparse.Namespace) -> Iterator[Studio]:
    with ExitStack() as cleanup:
        folder = Path(tempfile.mkdtemp(dir=parent))
        cleanup.callback(names.remove_folder, folder)
        for number in (1, 2, 3):
            mount_ext4(folder / f"c{number}", arguments.coordinator_mib)
            mount_ext4(folder / f"w{number}", arguments.worker_mib)

        cleanup.enter_context(mock.patch.dict(os.environ, LOTE_BIN=str(program)))
        hosts = cleanup.enter_context(Network())
        cluster = LoteCluster(hosts, folder, coordinators=3, workers=3, lease=60)
        cluster.start()
        for member in cluster.members.values():
            hosts.slow(member.host, arguments.mbit)
        # A worker that connected after the pool was created would get no node.
        wait_for("the workers", lambda: len((cluster.leader().status() or {}).get("hosts", [])) == 3, 60)

        with cluster.client.entered():
            studio = Studio(cluster, arguments)
            studio.lote("pool", "create", "p", "--nodes", "3", "--wait")
            yield studio


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--parts", nargs="+", choices=PARTS, default=PARTS)
    parser.add_argument("--worker-mib", type=int, default=200, help="the size of a worker's disk")
    parser.add_argument("--coordinator-mib", type=int, default=300, help="the size of a coordinator's disk")
    parser.add_argument("--data-mib", type=int, default=60, help="the results of a stage")
    parser.add_argument("--mbit", type=float, default=100, help="the rate of each link")
    parser.add_argument("--full-seconds", type=int, default=600, help="how long the storage stays full")
    parser.add_argument("--against", type=Path, metavar="LOTE", help="another build to measure")
    arguments = parser.parse_args()
    if lacking := network.lacking():
        sys.exit(lacking)

    programs = {"this build": binary()}
    if arguments.against:
        programs["the other"] = arguments.against.resolve()

    folder = names.temporary_folder() / names.new_prefix()
    folder.mkdir()
    try:
        for part in arguments.parts:
            measure = getattr(Studio, part)
            print(measure.__doc__)
            for name, program in programs.items():
                with new_studio(program, folder, arguments) as studio:
                    print(f"  {name:12}{measure(studio)}", flush=True)
    finally:
        names.remove_folder(folder)


if __name__ == "__main__":
    main()
