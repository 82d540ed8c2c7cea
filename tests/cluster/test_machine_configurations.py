"""Lote supports or diagnoses unusual GPU drivers, networks, firewalls and limits. All GPUs are stand-ins."""

from __future__ import annotations

import resource
import shutil
import subprocess
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
from configurable_lab import ConfigurableLab, StartLab
from harness.gates import Gate
from harness.promises import RIGHTS_ARE_KEPT, promise
from lote_cluster import wait_for
from rig.network import Network
from slurm_lab import FILES

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(240)]

NVIDIA = "mount --bind driver /proc/driver; export LD_LIBRARY_PATH=$PWD/nvml STAND_IN=$PWD/nvml; ulimit -c 0"
NOT_LOADED = "9"
VERSION_MISMATCH = "18"

#: A processor's built-in graphics and a real card, with the rights that Debian gives their files.
AMD = """
mkdir dev; mount -t tmpfs -o mode=755 dev dev; cp -a /dev/{null,zero,urandom,fd} dev; mkdir dev/{dri,shm}
mount --move dev /dev; mount -t tmpfs -o mode=755 class /sys/class
card() {
    node=/sys/class/kfd/kfd/topology/nodes/$1 device=/sys/class/drm/renderD$1/device
    mkdir -p $node $device
    { echo simd_count $2; echo drm_render_minor $1; } > $node/properties
    echo $(($3 << 20)) > $device/mem_info_vram_total
    touch /dev/dri/renderD$1
}
card 128 4 512; card 129 192 24576
touch /dev/kfd; chgrp 993 /dev/kfd /dev/dri/*; chmod 660 /dev/kfd /dev/dri/*
"""

#: The first machine's default route leads into a network that the second machine cannot reach.
SECOND_CARD = """
if [ $HOSTNAME = n1 ]; then
    ip link add outer up type veth peer name unused; ip link set unused up
    ip address add 10.78.0.1/24 dev outer; ip route replace default dev outer
fi
"""
DEBIAN_HOSTS = 'sed "s/.* $HOSTNAME$/127.0.1.1 $HOSTNAME/" /etc/hosts > hosts; cat hosts > /etc/hosts'

#: A user namespace with 65 536 ids. They equal the machine's ids, so that the lab's files keep their owners.
CONTAINER = """
(
    until [ "$(readlink /proc/$$/ns/user)" != "$(readlink /proc/self/ns/user)" ]; do :; done
    for map in gid_map uid_map; do echo 0 0 65536 > /proc/$$/$map; done
) &
set -- unshare --user --mount sh -c 'until [ $(id -u) = 0 ]; do :; done; exec "$@"' - "$@"
"""

#: The machines have fewer cores than they say.
MPI_JOB = "-N2 -n2 --export=ALL,OMPI_MCA_hwloc_base_binding_policy=none"
BOTH_RANKS = "2 1 1\n"


@pytest.fixture
def start_lab(network: Network, folder: Path) -> Iterator[StartLab]:
    with ExitStack() as stack:

        def start(set_up: str, machines: int = 2) -> ConfigurableLab:
            lab = ConfigurableLab(network, folder, set_up, machines)
            stack.callback(lab.close)
            return lab

        yield start


@pytest.fixture
def nvml(folder: Path) -> Path:
    """The folder of the stand-in for NVIDIA's library."""
    if not Path("/proc/driver").exists():
        pytest.skip("this kernel has no /proc/driver")
    for name in ("driver", "nvml"):
        (folder / name).mkdir()
    source = Path(__file__).with_name("nvml.c")
    subprocess.run(["cc", "-shared", "-fPIC", "-o", folder / "nvml/libnvidia-ml.so.1", source], check=True)
    return folder / "nvml"


def load_nvidia_module(folder: Path) -> None:
    for bus, minor in enumerate([201, 200]):
        card = folder / f"driver/nvidia/gpus/{bus}"
        card.mkdir(parents=True)
        (card / "information").write_text(f"Model: Tesla T4\nDevice Minor: {minor}\n")


def write_program(path: Path, script: str) -> None:
    path.write_text(f"#!/bin/sh\n{script}\n")
    path.chmod(0o755)


def build_mpi_program(lab: ConfigurableLab, mpi: str) -> None:
    if not shutil.which(f"mpicc.{mpi}"):
        pytest.skip(f"this machine has no {mpi}")
    subprocess.run([f"mpicc.{mpi}", "-o", lab.home / mpi, FILES / "allreduce.c"], check=True)


def test_gpus_follow_a_driver_that_comes_late_and_breaks(start_lab: StartLab, nvml: Path, gate: Gate) -> None:
    (nvml / "init").write_text(NOT_LOADED)
    # The last two words are the label that would name the GPUs' type.
    lab = start_lab(NVIDIA + '\nset -- "${@:1:$#-2}"', machines=1)
    assert "gpu" not in lab.anna("sinfo -h -o %G")
    assert lab.is_healthy()

    (nvml / "init").unlink()
    load_nvidia_module(lab.folder)
    wait_for("the GPUs and their type", lambda: "t4:2" in lab.anna("sinfo -h -o %G").lower())
    assert "libnvidia-ml" not in Path(f"/proc/{lab.processes[-1].pid}/maps").read_text()
    running = lab.submit("--gpus 1", f"echo has $LOTE_GPUS; {gate.wait}")
    waiting = lab.submit("--gpus 1 --hold", "echo has $LOTE_GPUS")
    lab.sees(running, "has 0")

    (nvml / "init").write_text(VERSION_MISMATCH)
    wait_for("the driver's error", lambda: "version mismatch" in lab.status())
    assert not lab.is_healthy()
    lab.restart_worker("n1")
    lab.anna(f"scontrol release {waiting}")
    assert lab.run("", "echo no GPU")[1] == "no GPU\n"
    wait_for("the line in the log", lambda: "version mismatch" in lab.processes[-1].log_tail())
    assert lab.anna(f"squeue -h -j {waiting} -o %T") == "PENDING\n"

    (nvml / "init").unlink()
    lab.sees(waiting, "has 1")
    wait_for("a healthy cluster", lab.is_healthy)
    gate.open()
    assert (lab.ended(running)[0], lab.read(f"{running}.out")) == ("COMPLETED|0:0", "has 0\n")


def test_a_worker_outlives_a_driver_that_hangs_or_crashes(start_lab: StartLab, nvml: Path) -> None:
    (nvml / "hang").write_text("1")
    lab = start_lab(NVIDIA, machines=1)
    wait_for("the report", lambda: "the driver cannot be queried (timed out)" in lab.status())

    (nvml / "hang").unlink()
    wait_for("the GPUs", lambda: ":2" in lab.anna("sinfo -h -o %G"))

    (nvml / "crash").write_text("1")
    wait_for("the report", lambda: "SIGABRT" in lab.status(), 60)
    assert lab.run("", "echo no GPU")[1] == "no GPU\n"


def test_the_worker_loads_the_module_that_cuda_needs(start_lab: StartLab, nvml: Path) -> None:
    load_nvidia_module(nvml.parent)
    write_program(nvml / "nvidia-modprobe", "exit 1")
    lab = start_lab(f"{NVIDIA}; PATH=$STAND_IN:$PATH", machines=1)
    wait_for("the note", lambda: "CUDA may not start" in lab.status())

    write_program(nvml / "nvidia-modprobe", 'echo $(id -u) "$@" >> $STAND_IN/loaded')
    wait_for("the end of the note", lambda: "CUDA may not start" not in lab.status())
    assert lab.anna(f"lote run --gpus 1 -- head -1 {nvml}/loaded") == "0 -u -c=0\n"


def test_a_task_opens_its_amd_card_and_built_in_graphics_is_no_gpu(start_lab: StartLab) -> None:
    lab = start_lab(AMD, machines=1)
    assert lab.anna("sinfo -h -o %G") == "gpu:a100:1\n"

    opens = "sh -c 'cat /dev/kfd /dev/dri/renderD129 && echo $LOTE_GPUS $HIP_VISIBLE_DEVICES || echo closed'"
    assert lab.operate(f"lote run --gpus 1 -- {opens}") == "1 0\n"
    assert lab.anna(f"srun --gpus-per-task 1 -n1 {opens}") == "1 0\n"
    with promise(RIGHTS_ARE_KEPT):
        assert lab.anna(f"lote run -- {opens}") == "closed\n"


@pytest.mark.parametrize("hosts_file", ["", DEBIAN_HOSTS], ids=["plain", "debian"])
def test_a_head_node_with_two_networks(start_lab: StartLab, hosts_file: str) -> None:
    lab = start_lab(SECOND_CARD + hosts_file)
    state, output, errors = lab.run("-N2", "srun hostname | sort; echo $AZ_BATCH_NODE_LIST")
    assert state == "COMPLETED", errors

    *names, addresses = output.split()
    first, second = (machine.host.address for machine in lab.machines)
    assert names == ["n1", "n2"]
    assert set(addresses.split(";")) == {"n1" if hosts_file else first, second}


def firewall(open_ports: str, verdict: str) -> str:
    if not shutil.which("iptables"):
        pytest.skip("this machine has no iptables")
    rule = "iptables -A INPUT -i eth0 -p tcp --syn"
    accepts = [f"{rule} --dport {ports} -j ACCEPT" for ports in ("11000:11020", open_ports)]
    return "\n".join([*accepts, f"{rule} -j {verdict}"])


def test_steps_and_mpi_pass_a_firewall_that_opens_their_range(start_lab: StartLab) -> None:
    lab = start_lab(firewall("20000:20099", "DROP") + '\nset -- "$@" --step-ports 20000-20099')
    build_mpi_program(lab, "openmpi")
    build_mpi_program(lab, "mpich")

    # MPICH only starts its ranks here: they would talk through UCX, which has its own ports.
    script = "srun ./openmpi; mpirun.mpich hostname | sort"
    jobs = [lab.submit(MPI_JOB, script) for _ in range(2)]
    for job in jobs:
        lab.ended(job)
        assert lab.read(f"{job}.out") == BOTH_RANKS + "n1\nn2\n", lab.read(f"{job}.err")


@pytest.mark.parametrize(
    ("open_ports", "verdict", "words"),
    [("22", "REJECT", "machines connect to each other"), ("11100:11324", "DROP", ":11999: connection timed out")],
    ids=["meeting", "step"],
)
def test_a_closed_port_is_named_within_30_seconds(
    start_lab: StartLab, open_ports: str, verdict: str, words: str
) -> None:
    lab = start_lab(firewall(open_ports, verdict))
    began = time.monotonic()
    state, _, errors = lab.run("-N2", "srun hostname")

    assert time.monotonic() - began < 30
    assert state == "FAILED"
    for expected in ("cannot reach", words, "open the TCP ports 11100-11999"):
        assert expected in errors


def test_libpmix_is_found_or_its_lack_is_named(start_lab: StartLab) -> None:
    system = next(Path("/usr/lib").glob("*/libpmix.so.2"), None)
    if system is None:
        pytest.skip("this machine has no libpmix")
    # An overlay removes the library from the second machine.
    lab = start_lab(f"""
        if [ $HOSTNAME = n2 ]; then
            mkdir /run/upper /run/work
            mount -t overlay -o lowerdir={system.parent},upperdir=/run/upper,workdir=/run/work lib {system.parent}
            rm {system}
        fi
    """)
    build_mpi_program(lab, "openmpi")

    state, output, errors = lab.run("-N2", "srun hostname | sort")
    assert (state, output) == ("COMPLETED", "n1\nn2\n")
    assert "warning: Open MPI cannot start on n2" in errors
    assert lab.run("-w n2", "srun hostname") == ("COMPLETED", "n2\n", "")

    for step in ("srun --mpi=pmix true", "srun sh -c '[ $(hostname) = n2 ] || exec ./openmpi'"):
        state, _, errors = lab.run(MPI_JOB, step)
        assert state == "FAILED"
        assert "error: Open MPI cannot start on n2, because libpmix could not be used (it was not found" in errors
        assert "--mpi=none" not in errors

    # A virtualenv that is not activated, whose programs find their libraries themselves.
    lab.anna(f"mkdir -p venv/bin venv/lib64 module needed; cp {system} venv/lib64")
    write_program(lab.home / "venv/bin/python", "LD_LIBRARY_PATH=$PWD/venv/lib64 exec ./openmpi")
    assert lab.run(MPI_JOB, "srun venv/bin/python")[:2] == ("COMPLETED", BOTH_RANKS)

    # A module whose library needs the library of another module.
    (lab.home / "module" / system.name).write_bytes(system.read_bytes().replace(b"libmunge.so.2", b"libother.so.2"))
    shutil.copy(system.with_name("libmunge.so.2"), lab.home / "needed/libother.so.2")
    state, _, errors = lab.run(MPI_JOB, "LD_LIBRARY_PATH=$PWD/module srun --mpi=pmix true")
    assert state == "FAILED"
    assert "libpmix could not be used (libother.so.2" in errors
    assert lab.run(MPI_JOB, "LD_LIBRARY_PATH=$PWD/module:$PWD/needed srun ./openmpi")[:2] == ("COMPLETED", BOTH_RANKS)


def test_locked_memory_is_lowered_only_by_name(start_lab: StartLab, gate: Gate) -> None:
    lab = start_lab("")
    hard = resource.getrlimit(resource.RLIMIT_MEMLOCK)[1]
    highest = "unlimited" if hard == resource.RLIM_INFINITY else str(hard // 1024)

    for option, expected in [("", highest), ("--propagate=ALL", highest), ("--propagate=MEMLOCK", "16")]:
        script = 'ulimit -l; srun sh -c "ulimit -l"'
        said = lab.anna(f"ulimit -l 16; sbatch -Q --wait -N2 -o out {option} --wrap '{script}'; cat out")
        assert said.split() == [expected] * 3, option

    job = lab.submit("", f"echo runs; {gate.wait}")
    lab.sees(job, "runs")
    for option in ("", f"--jobid {job}"):
        assert lab.anna(f"ulimit -l 16; srun {option} sh -c 'ulimit -l'").strip() == highest


def test_root_of_an_unprivileged_container_serves_people(start_lab: StartLab, gate: Gate) -> None:
    lab = start_lab(CONTAINER, machines=1)
    assert lab.anna("srun id -un") == "anna\n"
    numeric = lab.operate("lote run -- id -u")
    assert int(numeric) in range(50_000, 60_000)

    lab.anna("mkdir -p project/data project/old; touch project/data/kept project/old/gone")
    changes = "mv data moved; rm -r old; mkdir old; echo $LOTE_SNAPSHOT > old/new"
    lab.anna(f"cd project; lote run --here --bring always -- sh -ec '{changes}'")
    assert (lab.home / "project/moved/kept").exists()
    assert lab.read("project/old/new").strip()
    assert not (lab.home / "project/old/gone").exists()

    # Only the file's owner gets the lease that shows a writer.
    rewrite = f"exec 3>model; printf ha >&3; {gate.wait}"
    lab.anna(
        f"cd project; echo whole >model; lote submit --id saves --here --bring always --sync model sh -c '{rewrite}'"
    )
    wait_for("the reason", lambda: "the task is rewriting model" in lab.anna("lote job show saves"), 60)
    assert lab.read("project/model") == "whole\n"


def test_unreadable_memory_and_users_are_reported(start_lab: StartLab) -> None:
    lab = start_lab("mount --bind /dev/null /proc/meminfo", machines=1)
    wait_for("the report", lambda: "/proc/meminfo cannot be read" in lab.status())

    write_program(lab.folder / "bin/id", "exit 1")
    code, _, errors = lab.person("anna", "lote run -- true", machine=0)
    assert code != 0
    assert "list of users cannot be read: `id` failed" in errors
