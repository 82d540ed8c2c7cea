"""How ranks are distributed: `-n` without `-N` takes the free cores of two machines, and `--exclusive` all cores."""

from __future__ import annotations

import shutil
import subprocess

import pytest
from lote_cluster import wait_for
from slurm_lab import FILES, SlurmLab

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(300)]

LAYOUT = "echo $SLURM_JOB_NUM_NODES $SLURM_TASKS_PER_NODE $SLURM_JOB_CPUS_PER_NODE $(srun hostname | sort | uniq -c)"


@pytest.fixture
def lab(network, folder):
    lab = SlurmLab(network, folder)
    try:
        yield lab
    finally:
        lab.close()


def occupy(lab: SlurmLab, gate, **cores: int) -> None:
    for host, count in cores.items():
        lab.submit(f"-w {host} -c{count}", gate.wait)
    wait_for("the jobs in the way", lambda: len(gate.waiting()) == len(cores))


def output(lab: SlurmLab, job: str) -> str:
    assert lab.ended(job)[0] == "COMPLETED|0:0", lab.read(f"{job}.err")
    return lab.read(f"{job}.out").strip()


def test_ranks_take_the_cores_that_are_free_when_the_job_starts(lab, gate):
    occupy(lab, gate, n1=5, n2=3)
    for options, layout, resources in [
        ("-n4", "1 4 4 4 n2", "cpu=4,node=1,billing=4"),
        ("-n8 --mem-per-cpu 100M", "2 3,5 3,5 3 n1 5 n2", "cpu=8,mem=800M,node=2,billing=8"),
        ("-n3 -c2 --mem 1G", "2 1,2 2,4 1 n1 2 n2", "cpu=6,mem=2G,node=2,billing=6"),
        ("-n3 --gpus-per-task 1", "2 2,1 2,1 2 n1 1 n2", "cpu=3,node=2,billing=3,gres/gpu=3"),
    ]:
        job = lab.submit(options, LAYOUT)
        assert (output(lab, job), lab.ended(job, "AllocTRES")[0]) == (layout, resources), options

    assert sorted(lab.anna("srun -n6 hostname").split()) == ["n1"] + ["n2"] * 5
    assert "can run together" in lab.person("anna", "sbatch -n17 --wrap true")[2]

    fewest = lab.submit("-n8 --use-min-nodes", LAYOUT)
    snapshot = lab.anna("mkdir p; cd p; LOTE_BRING=always sbatch --parsable -n8 --wrap true").strip()
    gate.open()
    assert [lab.ended(job, "State,NNodes")[0] for job in (fewest, snapshot)] == ["COMPLETED|1"] * 2


def test_a_requeued_job_is_divided_anew(lab, gate, second_gate):
    occupy(lab, gate, n1=5, n2=3)
    job = lab.submit("-n8 --open-mode append", f"{LAYOUT}; {second_gate.wait}")
    lab.sees(job, "2 3,5 3,5")

    gate.open()
    wait_for("the end of the others", lambda: lab.anna("squeue -h -o %i").split() == [job])
    lab.anna(f"scontrol requeue {job}")
    lab.sees(job, "1 8 8 8")
    second_gate.open()
    assert lab.ended(job, "State,NNodes")[0] == "COMPLETED|1"


def test_a_resized_job_is_still_divided(lab):
    job = lab.submit("-n5 --hold", LAYOUT)
    lab.anna(f"scontrol update JobId={job} CPUsPerTask=2 MinMemoryNode=1024; scontrol release {job}")
    assert output(lab, job) == "2 4,1 8,2 4 n1 1 n2"
    assert "mem=2G" in lab.ended(job, "AllocTRES")[0]


@pytest.mark.parametrize("mpi", ["openmpi", "mpich"])
def test_mpirun_starts_a_rank_on_each_core(lab, gate, mpi):
    if not shutil.which(f"mpicc.{mpi}"):
        pytest.skip(f"this machine has no {mpi}")
    subprocess.run([f"mpicc.{mpi}", "-o", lab.home / "allreduce", FILES / "allreduce.c"], check=True)
    # The machines have fewer cores than they say.
    unbound = "--export=ALL,OMPI_MCA_hwloc_base_binding_policy=none"

    assert output(lab, lab.submit(f"-N1 --exclusive {unbound}", f"mpirun.{mpi} hostname | wc -l")) == "8"

    occupy(lab, gate, n1=7, n2=5)
    job = lab.submit(f"-n4 {unbound}", f"mpirun.{mpi} ./allreduce; srun ./allreduce")
    assert output(lab, job).splitlines() == ["4 6 1"] * 2
