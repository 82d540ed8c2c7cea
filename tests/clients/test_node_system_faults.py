"""The table of faults for a node with an operating system of its own, and the errors of one that cannot start."""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
import sys
from contextlib import suppress

import pytest
from blobs import Blobs
from harness.promises import INVARIANTS_HOLD, promise
from jobs import Job, ready_nodes, shell
from lote_cluster import processes_naming, wait_for
from system_cluster import INSTALL, PATIENCE, SystemCluster, output_of, system_cluster
from system_images import REPOSITORY, busybox, debian

pytestmark = [pytest.mark.once, pytest.mark.timeout(900)]


@pytest.fixture(params=["root", "user"])
def systems(request):
    with system_cluster(request.param) as cluster:
        yield cluster


def kill(pids) -> None:
    for pid in pids:
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)


def worker_killed(systems: SystemCluster) -> None:
    systems.kill()
    systems.start()


def worker_stopped(systems: SystemCluster) -> None:
    systems.stop()
    assert systems.podman.first_processes() == []
    systems.start()


def keeper_killed(systems: SystemCluster) -> None:
    kill(processes_naming(f"keeper --dir {systems.data_dir}"))


def power_cut(systems: SystemCluster) -> None:
    systems.kill()
    keeper_killed(systems)
    kill(processes_naming(f"CLUSTER={systems.home}"))
    systems.podman.lose_power()
    systems.start()


def container_killed(systems: SystemCluster) -> None:
    kill(systems.podman.first_processes())


def container_killed_without_worker(systems: SystemCluster) -> None:
    systems.kill()
    container_killed(systems)
    systems.start()


def podman_killed(systems: SystemCluster) -> None:
    systems.podman.kill_all()


def disk_full(systems: SystemCluster) -> None:
    filler = systems.data_dir / "workers/filler"
    with open("/dev/zero", "rb") as zeros, pytest.raises(OSError, match="No space"), filler.open("wb") as file:
        shutil.copyfileobj(zeros, file)
    assert [error.code for error in systems.node("p", "unusable").errors] == ["DiskFull"]
    filler.unlink()


def node_rebooted(systems: SystemCluster) -> None:
    systems.sdk.reboot_node("p", systems.node("p", "running").id)


def node_reimaged(systems: SystemCluster) -> None:
    systems.lote("node", "allow-reimage", "yes")
    systems.sdk.reimage_node("p", systems.node("p", "running").id)


#: For each fault: how often the task starts, and how many runs of the start task the system has seen in the end.
FAULTS = {
    worker_killed: (1, {1}),
    disk_full: (1, {1}),
    worker_stopped: (2, {2}),
    keeper_killed: (2, {2}),
    power_cut: (2, {2}),
    container_killed: (2, {2}),
    container_killed_without_worker: (2, {2}),
    # Podman 4.3 cannot start such a container again, so the node gets a new one.
    podman_killed: (2, {1, 2}),
    node_rebooted: (2, {2}),
    node_reimaged: (2, {1}),
}


@pytest.mark.parametrize("fault", FAULTS, ids=lambda fault: fault.__name__)
def test_a_task_of_root_finishes_once(gate, systems, fault):
    marks = gate.folder / "marks"
    marks.touch()
    marks.chmod(0o666)
    systems.podman.mount_everywhere(gate.folder)
    systems.start()

    private = "umask 77; mkdir d; touch d/private"
    job = systems.add_pool("p", start=f"{INSTALL}; {private}")
    script = f"{private}; echo start >> {marks}; {gate.poll}; echo finish >> {marks}; greet"
    task = job.add_shell(script, user_identity=systems.admin, environment={"CLUSTER": str(systems.home)})
    wait_for("the task's start", marks.read_text, PATIENCE)
    job.in_state(task, "running")

    starts, installations = FAULTS[fault]
    fault(systems)
    wait_for("the last start", lambda: marks.read_text().count("start") >= starts, PATIENCE)
    gate.open()

    completed = job.completed(task, PATIENCE)
    with promise(INVARIANTS_HOLD):
        assert job.succeeded(completed) == "hello from one\n"
        assert marks.read_text().split() == ["start"] * starts + ["finish"]
    assert output_of(job, "cat /etc/runs").count("run") in installations
    systems.delete_pools()


def test_fifty_pools_leave_nothing(systems):
    systems.start()
    for batch in range(10):
        jobs = [systems.add_pool(f"p{batch}-{number}") for number in range(5)]
        # Every other batch is deleted while its nodes start.
        for job in jobs if batch % 2 else []:
            assert output_of(job, "greet") == "hello from one\n"
        systems.delete_pools()
    assert list(systems.podman.folder.glob("store/overlay-containers/*/userdata")) == []


def node_error(systems: SystemCluster) -> str:
    (error,) = systems.node("p", "unusable").errors
    assert error.code == "NodeSystemFailed"
    return error.message


def test_a_missing_image_is_named_and_can_be_added(systems):
    systems.podman.call("rmi", "one")
    systems.start()
    job = systems.add_pool("p")
    assert "podman has no image `one`; build or pull it" in node_error(systems)
    assert f"keeps its images in {systems.podman.folder}/store" in node_error(systems)

    systems.podman.add_image("one", busybox("one"))
    systems.sdk.reboot_node("p", systems.node("p", "unusable").id)
    assert output_of(job, "greet") == "hello from one\n"
    systems.delete_pools()


def test_a_missing_podman_is_named(systems):
    tools = systems.home / "bin"
    tools.mkdir()
    for name in ("unshare", "sh", "mkdir", "mount", "setpriv", "getent"):
        (tools / name).symlink_to(shutil.which(name))
    systems.variables["PATH"] = str(tools)

    systems.start()
    systems.add_pool("p")
    assert "podman is not installed; install it" in node_error(systems)
    systems.delete_pools()


def test_missing_ids_and_a_missing_mount_option_are_named(systems):
    if systems.podman.user:
        (systems.podman.folder / "subuid").write_text("")
        systems.podman.lose_power()
        remedy = "65536 subordinate ids in /etc/subuid"
    else:
        subprocess.run(["mount", "-o", "remount,suid", systems.data_dir / "workers"], check=True)
        remedy = "mount --bind -o nosuid"

    systems.start()
    systems.add_pool("p")
    assert remedy in node_error(systems)
    systems.delete_pools()


def test_a_temporary_cluster_removes_its_containers(systems):
    lote = str(systems.program)
    script = f"{lote} pool create p --nodes 1 --os 'debian 12' --start 'mkdir -m 700 d; touch d/f' --wait >&2"
    script += f" && {lote} run -n --pool p -- cat /etc/system"
    command = systems.podman.command(lote, "up", "--node-image=two", "--", "sh", "-c", script)
    variables = os.environ | systems.variables | {"TMPDIR": str(systems.podman.home)}
    done = subprocess.run(command, env=variables, cwd=systems.home, capture_output=True, text=True, check=False)

    assert done.stdout == "two\n", done.stderr
    assert systems.podman.containers() == []
    assert list(systems.podman.home.glob("lote-*")) == []


def test_tasks_are_measured_limited_and_coordinated(systems):
    systems.start()
    job = systems.add_pool("p", nodes=2, slots=1, enable_inter_node_communication=True)
    settings = systems.sdk.multi_instance(2, "touch /tmp/coordinated")
    output_of(job, "ls /tmp/coordinated", multi_instance_settings=settings, user_identity=systems.admin)

    output_of(job, "head -c 100000000 /dev/zero | md5sum", user_identity=systems.admin)
    wait_for("the task's usage", lambda: systems.sdk.task_stats(job.id, "t2").user_cpu_time)

    hoard = "(head -c 200000000 /dev/zero; tail -f /dev/null) | tail -c 200000000"
    run = [systems.program, "run", "-n", "--data-dir", systems.data_dir, "--pool=p", "--memory=50M"]
    done = subprocess.run([*run, "--", "sh", "-c", hoard], capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == 137 and "memory" in done.stderr, done.stderr
    systems.delete_pools()


def test_debian_has_sudo_apt_and_azures_host_names(systems):
    systems.podman.add_image("two", debian())
    systems.start()
    install = "sudo apt-get install -y hello && sudo pip install --no-index pip && gpg --version"
    job = systems.add_pool("p", "two", f"{install} && sudo touch $AZ_BATCH_NODE_SHARED_DIR/done")
    # For the first node, podman may have to copy the whole image.
    ready_nodes(systems.sdk, "p", 1, timeout=600)
    assert output_of(job, "hello; whoami; ! sudo -n true") == "Hello, world!\n_azbatch\n"

    with Blobs(systems.endpoints).new_container("texts") as container:
        container.put("one", "text\n")
        query = container.blob_url("one").partition("?")[2]
        url = f"https://{systems.endpoints.storage_account}.blob.core.windows.net/texts/one?{query}"
        # Without the proxy, the name would lead to Azure itself.
        script = f'sudo printenv https_proxy >&2 && sudo curl -sS "{url}" && sudo wget -qO- "{url}"'
        task = json.dumps({"commandLine": shell(script), "userIdentity": {"autoUser": {"elevationLevel": "admin"}}})
        program = [sys.executable, REPOSITORY / "tests/cluster/azure_programs/one_task.py", "azure", "p", task]
        subprocess.run([systems.program, "azure", "--data-dir", systems.data_dir, "--", *program], check=True)

        job = Job(systems.sdk, "azure")
        assert job.succeeded(job.completed("1", PATIENCE)) == "text\n" * 2
    systems.delete_pools()
