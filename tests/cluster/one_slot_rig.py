"""A cluster whose worker runs one command at a time, behind a link that a test can slow down."""

from __future__ import annotations

import json
import shlex
import subprocess

import pytest
from harness.promises import INVARIANTS_HOLD, NOTHING_IS_LOST, promise
from lote_cluster import binary, wait_for
from rig import cli
from rig.cluster import LoteCluster
from rig.disk import Disk
from transfer_lab import sent

MIB = 1 << 20
PATIENCE = 120
LEASE = 60
SLOW_MBIT = 1
#: Over the slow link, this result needs more than three minutes.
RESULT_BYTES = 24 * MIB
LARGE_RESULT = f"head -c {RESULT_BYTES} /dev/urandom"


class OneSlot:
    """A cluster whose only worker has one GPU and one core, or as many as `cores` says."""

    def __init__(self, cluster: LoteCluster, gate, cores: int = 1, disk_mib: int | None = None, options=()):
        self.cluster = cluster
        self.gate = gate
        self.folder = cluster.folder / "user"
        self.log = self.folder / "commands"

        self.worker = cluster.new_worker()
        self.worker.cores = cores
        self.worker.more = ["--gpus", "1", *options]
        self.disk = Disk(self.worker.data_dir, disk_mib) if disk_mib else None
        self.worker.start(cluster.token("worker"))
        wait_for("the worker", lambda: cli.sessions(cluster.leader().status()), PATIENCE)

        (self.folder / "inputs").mkdir(parents=True)
        for name in "123":
            (self.folder / "inputs" / name).write_text(name)
        self.lote("storage cp ./inputs lote:inputs")

    def lote(self, line: str) -> str:
        coordinator = self.cluster.running()[0]
        variables = {"LOTE_DATA_DIR": str(coordinator.data_dir), "HOME": str(self.folder)}
        with coordinator.host.entered():
            command = [binary(), *shlex.split(line)]
            done = subprocess.run(
                command, cwd=self.folder, env=variables, capture_output=True, text=True, timeout=PATIENCE, check=False
            )
        assert done.returncode == 0, f"{line}: {done.stdout}{done.stderr}"
        return done.stdout

    def submit(self, job: str, script: str, options: str = "") -> None:
        """Each command logs its task, slot and GPU, and logs `overlap` if another command still runs."""
        lock = f"exec 9>>{self.folder}/lock; flock -n 9 || echo overlap >>{self.log}"
        note = f"echo {job}/{{}}:$LOTE_SLOT:$CUDA_VISIBLE_DEVICES >>{self.log}"
        command = shlex.quote(f"{lock}; {note}; {script}")
        self.lote(f"submit -n --id {job} --each lote:inputs/ --store {{}}.out {options} --shell {command}")

    def submit_slow(self, job: str, options: str = "", first: str = f"{LARGE_RESULT} >1.out") -> None:
        """Returns once the first task uploads."""
        self.cluster.network.slow(self.worker.host, SLOW_MBIT)
        sent_before = sent(self.worker.host)
        self.submit(job, f"if [ {{}} = 1 ]; then {first}; else {self.gate.wait}; echo {{}} >{{}}.out; fi", options)
        wait_for("the upload", lambda: sent(self.worker.host) > sent_before + MIB, PATIENCE)

    def begin_overlap(self, job: str = "j", options: str = "") -> None:
        self.submit_slow(job, options)
        self.wait_for_overlap(job)

    def wait_for_overlap(self, job: str = "j") -> None:
        wait_for("the first task to store", lambda: self.state(job, 1) == "storing", PATIENCE)
        wait_for("the second task to run", lambda: self.state(job, 2) == "running", PATIENCE)
        wait_for("the second command", self.gate.waiting, PATIENCE)
        assert self.started(job) == [1, 2]

    def state(self, job: str, task: int) -> str:
        details = json.loads(self.lote(f"inspect task {job} {task} --output json"))
        return "storing" if details["state"] == "running" and details.get("isStoring") else details["state"]

    def started(self, job: str = "j") -> list[int]:
        """The tasks whose commands have started, in that order."""
        lines = self.log.read_text().split()
        with promise(INVARIANTS_HOLD):
            assert "overlap" not in lines and all(line.split(":")[1] == "1" for line in lines), lines
        return [int(line.split(":")[0].split("/")[1]) for line in lines if line.startswith(f"{job}/")]

    def let_upload_finish(self) -> None:
        self.cluster.network.full_speed(self.worker.host)

    def finish(self, job: str = "j") -> None:
        self.let_upload_finish()
        self.gate.open()
        self.check_results(job)

    def check_results(self, job: str = "j", sizes: tuple[int, ...] = (RESULT_BYTES, 2, 2)) -> None:
        self.lote(f"wait {job}")
        self.lote(f"storage cp lote:results/{job}/ ./{job}")
        with promise(NOTHING_IS_LOST):
            assert tuple(path.stat().st_size for path in sorted((self.folder / job).rglob("*.out"))) == sizes


@pytest.fixture
def one_slot(lote_cluster, gate):
    def make(pool: str = "--machines", coordinators: int = 1, **worker) -> OneSlot:
        rig = OneSlot(lote_cluster(coordinators=coordinators, workers=0, lease=LEASE), gate, **worker)
        rig.lote(f"pool create main {pool} --wait")
        return rig

    return make
