"""Multi-instance tasks on hosts of their own: a real MPI program, and the loss of one of its hosts."""

import shutil
import subprocess
from pathlib import Path

import pytest

from blobs import Blobs
from conftest import note
from harness.promises import NOTHING_RUNS_TWICE, promise
from jobs import Job, ready_nodes, shell
from lote_cluster import wait_for
from rig.client import connect

MPI = Path(__file__).parent / "mpi"
# What ssh would be otherwise; every node has the script beside the program.
LAUNCHER = "--mca plm_rsh_agent \"python3 $AZ_BATCH_TASK_SHARED_DIR/agent.py\" --mca plm_rsh_no_tree_spawn 1"
NETWORK = "--mca btl tcp,self --mca btl_tcp_if_include eth0 --mca oob_tcp_if_include eth0"
COORDINATION = "setsid python3 $AZ_BATCH_TASK_SHARED_DIR/agent.py serve &"

pytestmark = pytest.mark.cluster


def gang(cluster, nodes: int):
    """The SDK, a job on a pool of so many nodes, each on a host of its own, and its settings for three of them."""
    sdk = connect(cluster.endpoints()[0], retries=5)
    sdk.create_pool(sdk.pool("several", nodes=nodes, slots=1, enable_inter_node_communication=True))
    ready_nodes(sdk, "several", nodes)
    sdk.create_job(sdk.job("mpi", "several"))
    return sdk, Job(sdk, "mpi")


@pytest.mark.timeout(300)
def test_spec_e_m1_an_mpi_program_on_three_hosts(lote_cluster, folder):
    if not (shutil.which("mpicc") and shutil.which("mpirun")):
        note("the MPI test was skipped: it needs Open MPI (Debian: openmpi-bin, libopenmpi-dev)")
        pytest.skip("there is no Open MPI here")
    program = folder / "ring"
    subprocess.run(["mpicc", "-o", program, MPI / "ring.c"], check=True, timeout=60)
    cluster = lote_cluster(coordinators=1, workers=3, cores=1)
    with cluster.client.entered():
        sdk, job = gang(cluster, 3)
        blobs = Blobs(cluster.endpoints()[0])
        with blobs.new_container("mpi") as container:
            files = {"ring": program.read_bytes(), "agent.py": (MPI / "agent.py").read_bytes()}
            for name, content in files.items():
                container.put(name, content)
            common = [sdk.resource_file(http_url=container.blob_url(name), file_path=name) for name in files]
            settings = sdk.multi_instance(3, shell(COORDINATION), common)
            run = (
                f"mpirun --allow-run-as-root {LAUNCHER} {NETWORK} --host $AZ_BATCH_HOST_LIST -np 3"
                " sh -c \"exec \\$AZ_BATCH_TASK_SHARED_DIR/ring\""
            )
            id = job.add_shell(run, multi_instance_settings=settings)
            said, *hosts = job.succeeded(job.completed(id, timeout=120)).splitlines()
    assert said == "sum 6"
    assert set(hosts) == {f"net:[{worker.host.inode}]" for worker in cluster.workers.values()}
    # Neither the remote shells nor what they started are left.
    left = lambda: any(b"agent.py" in _command(pid) for worker in cluster.workers.values() for pid in worker.host.pids())
    wait_for("the end of what the coordination left", lambda: not left(), 30)


def _command(pid: int) -> bytes:
    try:
        return Path(f"/proc/{pid}/cmdline").read_bytes()
    except OSError:
        return b""


@pytest.mark.timeout(300)
def test_spec_e_m6_a_host_is_lost_in_the_run(gate, lote_cluster, folder):
    cluster = lote_cluster(coordinators=1, workers=4, cores=1)
    runs = folder / "runs"
    with cluster.client.entered():
        sdk, job = gang(cluster, 4)
        # The first run never ends by itself.
        script = f"echo x >> {runs}; [ $(wc -l < {runs}) -gt 1 ] || {gate.wait}"
        id = job.add_shell(script, multi_instance_settings=sdk.multi_instance(3, "/bin/true"))
        wait_for("the first run", gate.waiting, 60)
        used = {subtask.id: subtask.node_info.node_id for subtask in sdk.subtasks("mpi", id)}
        addresses = {node.id: node.ip_address for node in sdk.list_nodes("several")}
        (lost,) = (w for w in cluster.workers.values() if w.host.address == addresses[used[1]])
        lost.crash()
        task = job.completed(id, timeout=120)
        job.succeeded(task)
        assert (task.execution_info.retry_count, task.execution_info.requeue_count) == (0, 0)
        again = {subtask.node_info.node_id for subtask in sdk.subtasks("mpi", id)} | {task.node_info.node_id}
        assert len(again) == 3 and used[1] not in again
    with promise(NOTHING_RUNS_TWICE):
        assert runs.read_text() == "x\nx\n"
