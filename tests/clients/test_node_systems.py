"""Tasks on nodes with an operating system of their own, and the rights of root there, under both kinds of worker."""

from __future__ import annotations

import fcntl
import os
import shutil
import signal
import subprocess
from pathlib import Path

import pytest
from blobs import Blobs
from harness.promises import RIGHTS_ARE_KEPT, promise
from harness.unix_users import new_user_id
from jobs import Job, failure_of
from lote_cluster import processes_naming, wait_for
from sdk import Output
from system_cluster import INSTALL, PATIENCE, output_of, system_cluster
from typed import typed

pytestmark = [pytest.mark.once, pytest.mark.timeout(300)]


@pytest.fixture(scope="module", params=["root", "user"])
def systems(request):
    with system_cluster(request.param) as cluster:
        cluster.start()
        cluster.add_pool("one", start=f"{INSTALL}; setsid tail -f /etc/runs {cluster.home}/one &")
        cluster.add_pool("two", "two", start=f"setsid tail -f /etc/system {cluster.home}/two &")
        yield cluster
        cluster.delete_pools()


@pytest.fixture
def job(systems, unique):
    job = Job(systems.sdk, unique("job"))
    systems.sdk.create_job(systems.sdk.job(job.id, "one"))
    systems.node("one")
    return job


@pytest.fixture
def container(systems, unique):
    with Blobs(systems.endpoints).new_container(unique("c")) as container:
        yield container


def test_tasks_use_what_their_own_start_task_has_installed(systems, job):
    printed = output_of(job, "greet; id -un; pwd; touch $AZ_BATCH_NODE_SHARED_DIR/mine && ! touch /bin/mine")
    assert printed.splitlines() == ["hello from one", "_azbatch", f"/mnt/batch/tasks/workitems/{job.id}/job-1/t1/wd"]

    other = Job(systems.sdk, "two")
    assert output_of(other, "cat /etc/system") == "two\n"
    failure_of(other.run("greet"), "CommandProgramNotFound")
    failure_of(other.run("/etc/system"), "CommandLaunchFailed")
    assert not shutil.which("greet")


def test_private_files_of_root_are_retried_uploaded_and_deleted(systems, job, container):
    container.put("input", "data")
    script = (
        "umask 77; mkdir d; cat input > d/foreign; chown -R 4242:4242 d; cat input > private; "
        "cd $AZ_BATCH_NODE_SHARED_DIR; ! mkdir first-try && touch first-try/left"
    )
    files = [systems.sdk.resource_file(http_url=container.blob_url("input"), file_path="input")]
    outputs = [Output(pattern, container.url()) for pattern in ("d/*", "$AZ_BATCH_TASK_WORKING_DIR/private")]
    output_of(job, script, user_identity=systems.admin, retries=1, resource_files=files, outputs=outputs)

    assert job.task("t1").execution_info.retry_count == 1
    assert container.contents() == dict.fromkeys(["foreign", "input", "private"], b"data")
    assert job.read("t1", "wd/private") == b"data"

    systems.sdk.delete_task(job.id, "t1")
    node = systems.node_root("one").parent
    wait_for("the deletion", lambda: not [*node.glob(f"root/workitems/{job.id}"), *node.glob("removed/*")])


def test_commands_bring_scripts_and_packages(systems, tmp_path):
    (tmp_path / "tool").write_text("greet")
    systems.lote("app", "package", "add", "tool", "1", str(tmp_path))
    run = [systems.program, "run", "-n", "--data-dir", systems.data_dir, "--pool=one", "--app=tool:1", "--file=tool"]
    script = "sh tool; sh $AZ_BATCH_APP_PACKAGE_tool_1/tool"
    done = subprocess.run([*run, "--", "sh", "-c", script], cwd=tmp_path, capture_output=True, text=True, check=False)
    assert done.stdout == "hello from one\n" * 2, done.stderr


def test_root_builds_in_its_package_and_shares_the_result(systems, tmp_path):
    (tmp_path / "source").write_text("echo built")
    os.utime(tmp_path / "source", (1_000_000_001, 1_000_000_001))
    (tmp_path / "link").symlink_to("source")
    lote = typed(systems.data_dir, tmp_path)
    assert "zip -ry" in lote("app", "package", "add", "kit", "1.2", ".", "--default")[2]

    build = "cd $AZ_BATCH_APP_PACKAGE_kit && chmod 750 link && mkdir new && cp link $AZ_BATCH_NODE_SHARED_DIR/tool"
    code, _, complaint = lote("pool", "create", "kit", "--os=debian 12", "--app=kit", f"--start={build}", "--wait")
    assert code == 0, complaint

    script = "sh $AZ_BATCH_NODE_SHARED_DIR/tool; cd $AZ_BATCH_APP_PACKAGE_kit_1_2; stat -c %Y source; touch mine"
    code, printed, complaint = lote("run", "--pool=kit", "--", "sh", "-c", script)
    assert printed == "built\n1000000001\n", complaint
    if systems.podman.user == 0:
        with promise(RIGHTS_ARE_KEPT):
            assert code == 1
            assert (systems.node_root("kit") / "applications/kit").stat().st_uid == 0


def test_a_daemon_of_root_ends_with_its_own_task(systems, job):
    def daemons(name: str) -> list[str]:
        return [line for line in processes_naming(f"{systems.home}/{name}").values() if line.startswith("tail")]

    systems.node("two")
    script = f"(setsid tail -f /etc/runs {systems.home}/task &); tail -f /etc/runs"
    task = job.add_shell(script, user_identity=systems.admin)
    wait_for("the daemon", lambda: daemons("task"))
    systems.sdk.terminate_task(job.id, task)

    wait_for("the daemon's end", lambda: not daemons("task"))
    assert daemons("one") and daemons("two")


def test_root_inside_reads_no_file_of_the_machine(systems, job, container):
    systems.node("two")
    secrets = [systems.podman.home / "diary", systems.node_root("two") / "shared/diary"]
    for secret in secrets:
        secret.write_text("secret")
    secrets += [systems.data_dir / "lote.env", next(systems.data_dir.glob("workers/*/identity"))]

    own_process = (systems.pid, "$PPID", *systems.podman.first_processes())
    ways = ["", "/mnt/batch/tasks/" + "../" * 12, *(f"/proc/{pid}/root" for pid in own_process)]
    paths = [f"{way}{secret}" for way in ways for secret in secrets]
    paths += [f"/proc/{pid}/root/mnt/batch/tasks/shared/diary" for pid in own_process]
    script = f"cat /etc/system {' '.join(paths)}; ln -s {systems.podman.home} home"
    outputs = [Output(pattern, container.url()) for pattern in ("home/*", "*/*", f"{systems.podman.home}/*")]
    as_root = job.run_shell(script, user_identity=systems.admin, outputs=outputs)
    as_user = job.run_shell(script)

    with promise(RIGHTS_ARE_KEPT):
        assert [job.stdout(task.id) for task in (as_root, as_user)] == ["one\n"] * 2
        failure_of(as_root, "FileUploadMiscError")
        assert container.names() == []
        log = job.read(as_root.id, "fileuploaderr.txt").decode()
        assert log.count("was not uploaded") == 3 and "diary" not in log, log


def test_root_inside_leaves_no_rights_on_the_machine(systems, job):
    script = "ls -l /proc/$$/fd; cp /bin/busybox id; chmod 6777 id; cp -p id $AZ_BATCH_NODE_SHARED_DIR; "
    script += "chmod 777 . .. $AZ_BATCH_NODE_SHARED_DIR $AZ_BATCH_NODE_ROOT_DIR; ! mknod null c 1 3"
    descriptors = output_of(job, script, user_identity=systems.admin)
    program = systems.node_root("one") / "shared/id"
    stranger = new_user_id()

    with promise(RIGHTS_ARE_KEPT):
        files = {int(words[-3]): words[-1] for words in map(str.split, descriptors.splitlines()) if "->" in words}
        others = [file for number, file in files.items() if number > 2]
        assert sorted(others) == sorted([files[1], files[2]]), "only the read ends of its logs"
        assert min(program.stat().st_uid, program.stat().st_gid) > 65_535
        with pytest.raises(PermissionError):
            subprocess.run([program], user=stranger, group=stranger, extra_groups=[], check=False)


def test_root_inside_cannot_trace_a_task_that_is_starting(systems, job):
    def can_open_memory(pid: int) -> bool:
        script = f"cat /proc/{pid}/maps || head -c0 /proc/{pid}/mem"
        return job.run_shell(script, user_identity=systems.admin).execution_info.exit_code == 0

    def starting() -> list[int]:
        keepers = processes_naming(f"keeper --dir {systems.data_dir}")
        return [pid for pid in keepers if Path(f"/proc/{pid}/root/etc/system").exists()]

    # A lease on the program holds the new process in `exec`, while it still has a copy of the keeper's memory.
    program = shutil.copy(shutil.which("busybox"), systems.node_root("one") / "shared/tail")
    with open(program, "rb") as lease:
        fcntl.fcntl(lease, fcntl.F_SETSIG, signal.SIGURG)
        fcntl.fcntl(lease, fcntl.F_SETLEASE, fcntl.F_WRLCK)
        task = job.add("/mnt/batch/tasks/shared/tail -f /etc/system", user_identity=systems.admin)
        (pid,) = wait_for("the starting process", starting)
        is_exposed = can_open_memory(pid)
        with promise(RIGHTS_ARE_KEPT):
            assert not is_exposed

    wait_for("the program", lambda: os.readlink(f"/proc/{pid}/exe").endswith("tail"), PATIENCE)
    assert can_open_memory(pid)
    systems.sdk.terminate_task(job.id, task)
