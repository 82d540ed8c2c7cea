"""Tasks in containers (`pools-and-nodes.md` §14), with podman and with docker."""

import contextlib
import io
import json
import os
import signal
import subprocess
import sys
import tarfile
from pathlib import Path

import pytest
import runtimes
import sdk as sdk_module
from blobs import Blobs
from harness.promises import RIGHTS_ARE_KEPT, promise
from jobs import Job, failure_of, ready_nodes, shell
from lote_cluster import Cluster, binary, processes_naming, wait_for
from raw import RawBatch
from registry import Registry
from runtimes import IMAGE
from sdk import Output
from typed import typed


@pytest.fixture(scope="module", params=[runtimes.podman, runtimes.docker], ids=["podman", "docker"])
def runtime(request, tmp_path_factory):
    """The tests of a runtime that is not here, or has no leave to run containers, are left out."""
    start = request.param(tmp_path_factory.mktemp(request.param.__name__))
    try:
        yield next(start)
    except runtimes.Unusable as reason:
        pytest.skip(f"no containers with {request.param.__name__}: {reason}")
    next(start, None)


@pytest.fixture(scope="module")
def job(runtime):
    """A job on a cluster whose workers find this runtime."""
    with pytest.MonkeyPatch.context() as patch:
        for name, value in runtime.environment.items():
            patch.setenv(name, value)
        cluster = Cluster("containers", workers=1)
        cluster.start()
    try:
        sdk = sdk_module.load(cluster.endpoints)
        sdk.create_pool(sdk.pool("p", nodes=1, slots=2))
        sdk.create_pool(sdk.pool("several", nodes=2, slots=1, enable_inter_node_communication=True))
        ready_nodes(sdk, "p", 1)
        sdk.create_job(sdk.job("j", "p"))
        assert json.loads(cluster.lote("status", "--output", "json"))["hosts"][0]["containers"] == runtime.name
        job = Job(sdk, "j")
        job.raw = RawBatch(cluster.endpoints)
        job.data_dir = cluster.data_dir
        yield job
    finally:
        cluster.remove()


def contained(info):
    """Its container is known, and has ended."""
    container = info.container_info
    assert len(container.container_id) == 64 and (container.state, container.error) == ("exited", None)


@pytest.mark.once
def test_a_command_runs_in_an_image(job, tmp_path):
    lote = typed(job.data_dir, tmp_path)
    assert lote("pool", "create", "images", "--machines", "--here", "--allow-images", "--wait")[0] == 0
    run = ["run", "--pool", "images", "--image", IMAGE]
    (tmp_path / "look.sh").write_text("ls /etc/of-the-image; cat > copy; exit 3\n")
    code, printed, said = lote(*run, "--id", "look", "--stdin", "--collect", "copy", "--", "sh", "look.sh", input="piped")
    assert (code, printed) == (3, "/etc/of-the-image\n"), said
    assert (tmp_path / "copy").read_text() == "piped"
    lote("job", "retry", "look", "--wait")
    assert lote("job", "cat", "look-retry-1")[1] == printed
    assert lote(*run, input="ls /etc/of-the-image\n")[:2] == (0, printed)
    shared_memory = lote(*run, "--memory", "200M", "--", "cat", "/proc/mounts")[1]
    assert any(" /dev/shm " in mount and "size=204800k" in mount for mount in shared_memory.splitlines()), shared_memory
    assert "cannot be used with" in lote(*run, "--here", "--", "pwd")[2]
    assert lote("schedule", "create", "looks", *run[1:], input="ls /etc/of-the-image\n")[0] == 0
    lote("job", "wait", "looks:job-1")
    assert lote("job", "cat", "looks:job-1")[1] == printed
    lote("pool", "delete", "images", "--force")


def test_a_task_runs_in_its_container(job):
    """It sees the image and the node's directory, at the same path, and the task's variables."""
    script = "ls /etc; pwd; echo $GREETING $AZ_BATCH_TASK_ID; echo made here > result.txt; exit 0"
    task = job.run(
        shell(script),
        container_settings=job.sdk.container(IMAGE),
        environment={"GREETING": "hello"},
        timeout=60,
    )
    lines = job.succeeded(task).splitlines()
    assert "of-the-image" in lines and lines[-2].endswith(f"/{task.id}/wd") and lines[-1] == f"hello {task.id}"
    assert job.read(task.id, "wd/result.txt") == b"made here\n"
    assert job.task(task.id).container_settings.image_name == IMAGE
    contained(task.execution_info)


def test_a_container_has_azures_paths_and_its_options_are_expanded(job):
    options = "-e NAME=$AZ_BATCH_TASK_ID --mount type=bind,source=$AZ_BATCH_NODE_SHARED_DIR,target=/data"
    script = "echo $NAME > /data/name; cat /mnt/batch/tasks/shared/name"
    task = job.run(shell(script), container_settings=job.sdk.container(IMAGE, options), timeout=60)
    assert job.succeeded(task) == f"{task.id}\n"

    own = job.sdk.container(IMAGE, "-v $AZ_BATCH_NODE_SHARED_DIR:/mnt/batch/tasks")
    assert job.succeeded(job.run("cat /mnt/batch/tasks/name", container_settings=own, timeout=60)) == f"{task.id}\n"

    missing = job.sdk.container(IMAGE, "--mount type=bind,source=$AZ_BATCH_TASK_DIR/none,target=/data")
    failure_of(job.run("/bin/true", container_settings=missing, timeout=60), "ContainerInvalidSettings")


def test_the_command_of_the_image_and_exit_codes(job):
    assert job.succeeded(job.run("", container_settings=job.sdk.container(IMAGE), timeout=60)) == "by itself\n"
    # 125 is also what the runtime says of itself.
    for code in (3, 125):
        task = job.run(shell(f"exit {code}"), container_settings=job.sdk.container(IMAGE), timeout=60)
        assert task.execution_info.exit_code == code
        failure_of(task, "FailureExitCode")


def test_an_image_that_is_nowhere(job):
    task = job.run("/bin/true", container_settings=job.sdk.container("localhost/lote-none:1"), timeout=60)
    failure_of(task, "ContainerInvalidImage")
    assert task.execution_info.exit_code is None
    assert task.execution_info.container_info.error == task.execution_info.failure_info.message


def containers_at(gate) -> set[str]:
    """The containers in which a shell polls this gate. They are told by their namespaces, since a shell forks as it polls."""
    found = set()
    for id, command in processes_naming(str(gate.closed)).items():
        if command == f"/bin/sh -c {gate.poll}":
            with contextlib.suppress(OSError):
                found.add(os.readlink(f"/proc/{id}/ns/mnt"))
    return found


def test_a_container_is_ended_with_its_task(job, gate):
    """Its processes are; the runtime may still list the container, which did not end by itself."""
    task = job.add(shell(gate.poll), container_settings=job.sdk.container(IMAGE, volume_of(gate)))
    job.in_state(task, "running", 60)
    info = wait_for("its id", lambda: job.task(task).execution_info.container_info, 30)
    assert info.state == "running"
    in_container = lambda: containers_at(gate)
    wait_for("the container", in_container, 30)
    job.sdk.terminate_task(job.id, task)
    wait_for("the end of the container", lambda: not in_container(), 30)


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give tasks users of their own")
def test_a_container_on_a_machine_that_trusts_nobody(runtime):
    """Where tasks have users of their own, the runtime is root and its containers are not to be."""
    with pytest.MonkeyPatch.context() as patch:
        for name, value in {**runtime.environment, "LOTE_TASK_USERS": "own"}.items():
            patch.setenv(name, value)
        cluster = Cluster("trust", workers=1)
        cluster.home.chmod(0o711)
        cluster.start()
    try:
        sdk = sdk_module.load(cluster.endpoints)
        sdk.create_pool(sdk.pool("p", nodes=1))
        ready_nodes(sdk, "p", 1)
        sdk.create_job(sdk.job("j", "p"))
        job = Job(sdk, "j")
        script = "ls -d /etc/ssl/certs; cat /proc/self/status | grep NoNewPrivs; echo x > file; echo $PATH $GREETING; exit 0"
        # As Nextflow has them for every task; few machines have both.
        options = "--rm -v /etc/ssl/certs:/etc/ssl/certs:ro -v /etc/pki:/etc/pki:ro"
        variables = {"PATH": "/bin:/mine", "GREETING": "hello", "LD_PRELOAD": "/none.so"}
        with Blobs(cluster.endpoints).new_container("trust") as blobs:
            task = job.run(
                shell(script),
                container_settings=sdk.container(IMAGE, options + " --memory 64m" * (runtime.name == "docker")),
                environment=variables,
                outputs=[Output("file", blobs.url())],
                timeout=60,
            )
            assert job.succeeded(task).split() == ["/etc/ssl/certs", "NoNewPrivs:", "1", "/bin:/mine", "hello"]
            assert blobs.get("file") == b"x\n"
        script = "cd /mnt/batch/tasks; for name in shared startup applications; do echo > $name/x && echo $name; done; true"
        with promise(RIGHTS_ARE_KEPT):
            assert job.succeeded(job.run(shell(script), container_settings=sdk.container(IMAGE), timeout=60)) == "shared\n"
        for option in ("--privileged", "--volume=/:/host", "--pid=host"):
            refused = job.run("/bin/true", container_settings=sdk.container(IMAGE, option), timeout=60)
            with promise(RIGHTS_ARE_KEPT):
                failure_of(refused, "CommandLaunchFailed")
            assert option.split("=")[0] in refused.execution_info.failure_info.message
    finally:
        cluster.remove()


# -- what only newer versions of the API have, or no model of these SDKs ----------------------------------------------


def add(job, id, command_line, container, job_id=None, **members):
    body = {"id": id, "commandLine": command_line, "containerSettings": {"imageName": IMAGE, **container}, **members}
    job.raw.send("POST", f"/jobs/{job_id or job.id}/tasks", body=body, api_version="2024-07-01.20.0").expect(201)
    return id


def pool_body(id, **members):
    image = {"publisher": "canonical", "offer": "ubuntuserver", "sku": "18.04-lts"}
    machine = {"imageReference": image, "nodeAgentSKUId": "batch.node.ubuntu 18.04", **members.pop("machine", {})}
    body = {"id": id, "vmSize": "standard_a1_v2", "targetDedicatedNodes": 1, "virtualMachineConfiguration": machine}
    return {**body, **members}


@pytest.fixture(scope="module")
def registry(runtime):
    registry = Registry(runtimes.layer(), "reader", "s3cret-word")
    registry.pull_options = runtime.pull_options
    yield registry
    registry.stop()


def pulled(registry, name):
    """Settings of a container whose image has to be pulled."""
    return {"imageName": f"{registry.address}/{name}:1", "containerRunOptions": registry.pull_options}


def volume_of(gate) -> str:
    """The option with which a container sees the gate."""
    return f"--volume={gate.folder}:{gate.folder}"


def test_an_image_of_a_registry_with_a_login(job, registry, gate):
    login = {"registryServer": registry.address, "username": "reader", "password": "s3cret-word"}
    stranger = add(job, "stranger", "/bin/true", pulled(registry, "private"))
    failure_of(job.completed(stranger, 60), "ContainerInvalidImage")
    assert registry.refused > 0 and registry.pulled == 0
    script = f"{gate.poll}; ls -R $AZ_BATCH_NODE_ROOT_DIR; exit 0"
    held = {"registry": login, "containerRunOptions": f"{registry.pull_options} {volume_of(gate)}".strip()}
    reader = add(job, "reader", shell(script), {**pulled(registry, "private"), **held})
    wait_for("the container", lambda: processes_naming(str(gate.closed)), 60)
    # Arguments are there for everybody to see.
    assert processes_naming(registry.address) and not processes_naming("s3cret-word")
    gate.open()
    printed = job.succeeded(job.completed(reader, 60))
    assert "reader" in printed and "config.json" not in printed and registry.pulled > 0
    shown = job.raw.send("GET", f"/jobs/{job.id}/tasks/{reader}").expect(200)
    assert shown.json()["containerSettings"]["registry"] == {"registryServer": registry.address, "username": "reader"}
    with promise(RIGHTS_ARE_KEPT):
        assert b"s3cret" not in shown.body


def test_registries_and_start_tasks_of_a_pool(job, registry):
    login = {"registryServer": registry.address, "username": "reader", "password": "s3cret-word"}
    start = {
        "commandLine": shell("ls /etc; echo started > $AZ_BATCH_NODE_SHARED_DIR/note"),
        "containerSettings": pulled(registry, "start"),
        "waitForSuccess": True,
    }
    configuration = {"type": "dockerCompatible", "containerRegistries": [login]}
    body = pool_body("registries", startTask=start, machine={"containerConfiguration": configuration})
    job.raw.send("POST", "/pools", body=body).expect(201)
    shown = job.raw.send("GET", "/pools/registries").expect(200)
    machine = shown.json()["virtualMachineConfiguration"]
    assert machine["containerConfiguration"]["containerRegistries"][0]["username"] == "reader"
    assert shown.json()["startTask"]["containerSettings"]["imageName"] == f"{registry.address}/start:1"
    assert "resourceFiles" not in shown.json()["startTask"]
    with promise(RIGHTS_ARE_KEPT):
        assert b"s3cret" not in shown.body
    (node,) = ready_nodes(job.sdk, "registries", 1)
    assert b"of-the-image" in job.sdk.read_node_file("registries", node.id, "startup/stdout.txt")
    job.sdk.create_job(job.sdk.job("on-registries", "registries"))
    script = "cat $AZ_BATCH_NODE_SHARED_DIR/note"
    add(job, "t", shell(script), pulled(registry, "tasks"), job_id="on-registries")
    other = Job(job.sdk, "on-registries")
    assert other.succeeded(other.completed("t", 60)) == "started\n"
    job.sdk.delete_pool("registries")


def test_what_of_the_node_is_there(job):
    look = "env | grep ^AZ_BATCH_NODE | sort; echo x > $AZ_BATCH_NODE_SHARED_DIR/x; pwd; ls $AZ_BATCH_TASK_DIR"
    mounts = [{"source": "Shared", "isReadOnly": True}, {"source": "Task"}]
    some = add(job, "some", shell(look), {"containerHostBatchBindMounts": mounts})
    printed = job.succeeded(job.completed(some, 60))
    assert "AZ_BATCH_NODE_SHARED_DIR=" in printed and f"/{some}/wd\n" in printed and "stdout.txt" in printed
    assert "ROOT_DIR" not in printed and "STARTUP" not in printed
    assert "Read-only" in job.stderr(some)
    shown = job.raw.send("GET", f"/jobs/{job.id}/tasks/{some}").json()["containerSettings"]
    assert shown["containerHostBatchBindMounts"] == [{"source": "Shared", "isReadOnly": True}, {"source": "Task", "isReadOnly": False}]
    # Its output is captured all the same.
    nothing = {"containerHostBatchBindMounts": [], "workingDirectory": "containerImageDefault"}
    none = add(job, "nothing", shell("pwd; env | grep AZ_BATCH.*_DIR; cat /proc/mounts; exit 0"), nothing)
    printed = job.succeeded(job.completed(none, 60))
    assert printed.startswith("/\n") and "AZ_BATCH" not in printed and "/workitems" not in printed


def test_manager_preparation_and_release(job):
    container = job.sdk.container(IMAGE)
    look = shell("ls /etc; echo $AZ_BATCH_TASK_ID > note")
    members = {
        "job_manager_task": job.sdk.job_manager("m", look, container_settings=container, kill_job_on_completion=False),
        "job_preparation_task": job.sdk.job_preparation(look, container_settings=container),
        "job_release_task": job.sdk.job_release(look, container_settings=container),
    }
    job.sdk.create_job(job.sdk.job("special", "p", **members))
    special = Job(job.sdk, "special")
    assert "of-the-image" in special.succeeded(special.completed("m", 60))
    assert special.succeeded(special.run_shell("cat $AZ_BATCH_JOB_PREP_WORKING_DIR/note")) == "jobpreparation\n"
    shown = job.sdk.get_job("special")
    for member in members:
        assert getattr(shown, member).container_settings.image_name == IMAGE
    assert not shown.job_preparation_task.resource_files
    job.sdk.terminate_job("special")
    wait_for("the end of the job", lambda: job.sdk.get_job("special").state == "completed", 60)
    (status,) = job.sdk.preparation_status("special")
    for info in (status.job_preparation_task_execution_info, status.job_release_task_execution_info):
        printed = job.sdk.read_node_file("p", status.node_id, f"{info.task_root_directory}/stdout.txt")
        assert info.result == "success" and b"of-the-image" in printed
        contained(info)


def test_one_container_for_coordination_and_command(job, gate, second_gate):
    """What the coordination command leaves in it, files and processes, is there for the command."""
    ready_nodes(job.sdk, "several", 2)
    job.sdk.create_job(job.sdk.job("gang", "several"))
    gang = Job(job.sdk, "gang")
    coordination = shell(f"touch /of-the-coordination; /bin/sh -c \"{second_gate.poll}\" & ls /etc; echo $AZ_BATCH_TASK_SHARED_DIR")
    several = {"multi_instance_settings": job.sdk.multi_instance(2, coordination)}
    script = f"ls /of-the-coordination; echo $AZ_BATCH_IS_CURRENT_NODE_MASTER; pwd; {gate.poll}; exit 4"
    in_container = lambda: containers_at(second_gate)
    volumes = f"{volume_of(gate)} {volume_of(second_gate)}"
    id = gang.add_shell(script, container_settings=job.sdk.container(IMAGE, volumes), **several)
    wait_for("what coordination leaves", lambda: len(in_container()) == 2, 60)
    gate.open()
    task = gang.completed(id, 60)
    assert task.execution_info.exit_code == 4
    assert gang.stdout(id).startswith("/of-the-coordination\ntrue\n") and gang.stdout(id).endswith(f"/{id}/wd\n")
    wait_for("the end of the containers", lambda: not in_container(), 30)
    # The one path that is the same on every node.
    assert gang.read(id, "coordination-stdout.txt").endswith(b"\n/mnt/batch/task-shared\n")
    (other,) = job.sdk.subtasks("gang", id)
    contained(other)
    contained(task.execution_info)
    info = other.node_info
    printed = job.sdk.read_node_file("several", info.node_id, f"{info.task_root_directory}/stdout.txt")
    assert b"of-the-image" in printed and printed.endswith(b"\n/mnt/batch/task-shared\n")


def test_a_container_trusts_its_image_and_the_cluster(runtime, tmp_path):
    """Variables of the image and of the user stay."""
    own = "-----BEGIN CERTIFICATE-----\nof the image\n-----END CERTIFICATE-----\n"
    content = io.BytesIO(runtimes.layer())
    with tarfile.open(fileobj=content, mode="a") as image:
        bundle = tarfile.TarInfo("etc/ssl/certs/ca-certificates.crt")
        bundle.size = len(own)
        image.addfile(bundle, io.BytesIO(own.encode()))
    (tmp_path / "image.tar").write_bytes(content.getvalue())
    name = "localhost/lote-trusting:1"
    made = runtime.call("import", "--change", "ENV REQUESTS_CA_BUNDLE=/of-the-image", str(tmp_path / "image.tar"), name)
    assert made.returncode == 0, made.stderr
    program = str(Path(__file__).parent / "programs/in_container.py")
    command = [str(binary()), "up", "--tls", "--task-users=worker", "--data-dir", str(tmp_path / "c")]
    command += ["--", sys.executable, program, name]
    environment = {**os.environ, **runtime.environment}
    done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=150, check=False)
    assert done.returncode == 0, done.stderr
    variables, authorities = done.stdout.split("\n", 1)
    assert variables == "/of-the-image /of-the-user"
    assert own in authorities and (tmp_path / "c/ca.pem").read_text().strip() in authorities


@pytest.mark.once
def test_a_container_is_removed_when_its_worker_and_keeper_are_killed(runtime, own_cluster, monkeypatch, tmp_path):
    for name, value in runtime.environment.items():
        monkeypatch.setenv(name, value)
    cluster = own_cluster("killed", workers=1)
    cluster.start()
    cluster.lote("pool", "create", "images", "--machines", "--here", "--allow-images", "--wait")

    def containers(*options: str) -> list[str]:
        return runtime.call("ps", "--quiet", *options).stdout.split()

    earlier = containers("--all")
    lote = typed(cluster.data_dir, tmp_path)
    assert lote("submit", "-n", "--pool", "images", "--image", IMAGE, "--", "sh", "-c", "while :; do :; done")[0] == 0
    [container] = wait_for("the container", lambda: set(containers()) - set(earlier), 60)

    cluster.kill()
    [keeper] = processes_naming(f"keeper --dir {cluster.data_dir}")
    os.kill(keeper, signal.SIGKILL)
    wait_for("its removal", lambda: container not in containers("--all"), 60)
