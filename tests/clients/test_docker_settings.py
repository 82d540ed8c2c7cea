"""Settings that were written for Docker have Docker's effect under podman too, or fail with a message that names them.

The table has the kinds of image names and options that public programs for Azure Batch use, and their variants.
"""

from __future__ import annotations

import resource
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest
import runtimes
import sdk
from docker_hub import LOGIN, DockerHub, configure_registries
from harness.promises import RIGHTS_ARE_KEPT, promise
from jobs import Job, shell
from lote_cluster import Cluster
from raw import RawBatch
from system_cluster import PATIENCE, system_cluster
from typed import typed

pytestmark = [pytest.mark.once, pytest.mark.timeout(600)]

RUNTIMES = DOCKER, ROOT, USER = ("docker", "root", "user")
PODMAN = (ROOT, USER)
#: No worker offers an image for this system, so the nodes are plain.
PLAIN = ("almalinux", "almalinux", "9-gen1", "batch.node.el 9")
WD = "$AZ_BATCH_TASK_WORKING_DIR"
SHARED = "$AZ_BATCH_NODE_SHARED_DIR"
HUB = "registry-1.docker.io"

CAP_SYS_RESOURCE = 24
CAPABILITIES = int(Path("/proc/self/status").read_text().split("CapBnd:")[1].split()[0], 16)
#: Root in a sandbox may lack this right. Docker then refuses `--privileged` too.
CAN_RAISE_LIMITS = bool(CAPABILITIES >> CAP_SYS_RESOURCE & 1)
LOCKED_BYTES_MAX = resource.getrlimit(resource.RLIMIT_MEMLOCK)[1]
LOCKED_KIB_MAX = "unlimited" if LOCKED_BYTES_MAX == resource.RLIM_INFINITY else str(LOCKED_BYTES_MAX // 1024)
#: Rootless podman mounts this folder for `--ipc=host`.
WITH_HOST_IPC = RUNTIMES if Path("/dev/mqueue").exists() else (DOCKER, ROOT)


@dataclass(frozen=True)
class Row:
    options: str = ""
    script: str = "cat /etc/system"
    #: The words of the output, or with `code` a part of the failure's message.
    expected: str = "hub"
    image: str = "someone/tool:1"
    code: str | None = None
    runtimes: tuple[str, ...] = RUNTIMES


def refused(options: str, named: str, code: str = "ContainerInvalidSettings", **members) -> Row:
    return Row(options, expected=named, code=code, **members)


TABLE = [
    Row("--rm"),
    Row(image="tool-of-the-library"),
    Row(image="ubuntu:22.04"),
    Row(image="docker.io/someone/full:1"),
    Row(image="someone/pinned@{digest}"),
    Row("--platform linux/amd64", image="someone/fresh"),
    Row("--platform linux/amd64 --pull always", image="someone/fresh"),
    refused("", "manifest unknown", "ContainerInvalidImage", image="missing/tool", runtimes=PODMAN),
    refused("", "missing/tool", "ContainerInvalidImage", image="missing/tool"),
    refused("--pull=never", "someone/absent", "ContainerInvalidImage", image="someone/absent"),
    # Working directories.
    Row("--workdir /", "pwd", "/"),
    Row("--workdir /etc", 'cat system; ! grep " /etc " /proc/mounts'),
    Row("--workdir /home/app", "cp /bin/busybox . && ./busybox pwd", "/home/app"),
    Row("-w/work", "pwd", "/work"),
    Row(f"-v {WD}:/data -w /data/new", f"touch kept; ls {WD}/new", "kept"),
    # Mounts.
    Row(f"-v {WD}/a/b:/out -v {WD}/in:/in:ro", f"touch /out/kept; ! touch /in/no && ls {WD}/a/b", "kept"),
    Row(f"-u 5 -v {SHARED}/new:/out", "touch /out/kept; ls /out", "kept", runtimes=PODMAN),
    Row("-v /mnt/batch/tasks/shared/other:/out", f"touch /out/kept; ls {SHARED}/other", "kept"),
    Row("-v $AZ_BATCH_NODE_ROOT_DIR:$AZ_BATCH_NODE_ROOT_DIR"),
    Row(f"-v {WD}:{WD} -v {WD}:/a:cached -v {WD}:/b:consistent", "touch /a/kept; ls /b", "kept"),
    Row(f"-v {SHARED}:{WD}", f"touch hidden; cd {SHARED}; ls hidden", "hidden"),
    Row("-v /etc/group:/etc/group:ro -v /etc/ssl/certs:/etc/ssl/certs:ro", "head -c 4 /etc/group", "root"),
    Row(f"--mount type=bind,source={WD},target=/data,readonly", "touch kept; ! rm -f /data/kept && ls /data", "kept"),
    Row("--mount source=cache,target=/cache", "ls -d /cache", "/cache"),
    Row("--read-only --tmpfs /scratch:size=1m", "! touch /no && touch /scratch/kept; ls /scratch", "kept"),
    refused(f"--mount type=bind,source={WD}/absent,target=/data", "/absent"),
    refused("-v $AZ_BATCH_NODE_ROOT_DIR/../outside:/data", "/outside", runtimes=PODMAN),
    # Memory and limits.
    Row("--shm-size=1g", "df /dev/shm | grep -c 1048576", "1"),
    Row("--ipc=host --shm-size=3m", "df /dev/shm | grep -vcw 3072", "2", runtimes=WITH_HOST_IPC),
    Row(
        "--memory 64m",
        "cd /sys/fs/cgroup; cat memory.max || cat memory/memory.limit_in_bytes",
        "67108864",
        runtimes=(DOCKER, ROOT),
    ),
    Row("--cpu-shares 512"),
    Row("--ulimit stack=4194304 --ulimit nofile=500:600 --ulimit nproc=900", "ulimit -s; ulimit -n", "4096 500"),
    Row("--ulimit memlock=-1", "ulimit -l", "unlimited", runtimes=(DOCKER, ROOT) if CAN_RAISE_LIMITS else ()),
    Row("--ulimit memlock=-1:-1", "ulimit -l", LOCKED_KIB_MAX, runtimes=(USER,)),
    Row("--ulimit memlock=9223372036854775807", runtimes=RUNTIMES if CAN_RAISE_LIMITS else (USER,)),
    # The process and its rights.
    Row("--name=job_1 -l a=b --hostname box --env SIZE=7 --net=host", "hostname; echo $SIZE", "box 7"),
    Row("--init", "echo $PPID", "1"),
    Row("--entrypoint /bin/echo", "word", "/bin/sh -c word"),
    Row("--user 1000:100", "touch result && id -u && id -g", "1000 100"),
    Row(
        "--privileged", "grep Seccomp: /proc/1/status", "Seccomp: 0", runtimes=RUNTIMES if CAN_RAISE_LIMITS else PODMAN
    ),
    Row("--cap-add SYS_ADMIN --security-opt apparmor:unconfined", "mount -t tmpfs none /tmp && echo done", "done"),
    Row("--device /dev/null:/dev/mine", "ls /dev/mine", "/dev/mine"),
    Row("--log-driver local --log-opt max-size=1m"),
    Row("-p 8080:80"),
    refused("--env-file absent.list", "absent.list", "ContainerInvalidImage"),
    refused("--device=/dev/infiniband/absent", "/dev/infiniband/absent", "ContainerInvalidImage", runtimes=PODMAN),
    refused("--log-driver plugin:v1", "`--log-driver`", runtimes=PODMAN),
    refused("--runtime=nvidia", "`--gpus all`", runtimes=PODMAN),
]


class Site:
    """A cluster with one node, whose runtime reaches only the stand-in."""

    def __init__(self, cluster: Cluster, hub: DockerHub):
        self.cluster = cluster
        self.hub = hub
        client = sdk.load(cluster.start())
        client.create_pool(client.pool("p", nodes=1, image=PLAIN))
        client.create_job(client.job("j", "p"))
        self.job = Job(client, "j")

    def check(self, row: Row, **settings) -> set[str]:
        """Returns the registries that the task has asked."""
        self.hub.hosts.clear()
        settings |= {"imageName": row.image.format(digest=self.hub.digest), "containerRunOptions": row.options}
        body = {"id": uuid.uuid4().hex, "commandLine": shell(row.script), "containerSettings": settings}
        RawBatch(self.cluster.endpoints).send("POST", "/jobs/j/tasks", body=body).expect(201)
        task = self.job.completed(body["id"], PATIENCE)

        failure = task.execution_info.failure_info
        assert (failure and failure.code) == row.code, f"{row}: {self.job.stderr(task.id)}"
        if failure:
            assert row.expected in failure.message, row
        else:
            assert self.job.stdout(task.id).split() == row.expected.split(), row
        return set(self.hub.hosts)


@contextmanager
def podman_site(who: str, task_users: str = "machine") -> Iterator[Site]:
    with system_cluster(who) as cluster, DockerHub() as hub:
        hub.serve(cluster.podman)
        if who == ROOT:
            cluster.variables["LOTE_TASK_USERS"] = task_users
        yield Site(cluster, hub)

        cluster.delete_pools()
        assert set(cluster.podman.call("volume", "ls", "--quiet").split()) <= {"cache"}


@contextmanager
def docker_site(folder: Path) -> Iterator[Site]:
    try:
        runtimes.layer()
        with DockerHub() as hub, contextmanager(runtimes.docker)(folder, hub.url) as docker:
            cluster = Cluster("docker", workers=1, variables=docker.environment | {"LOTE_TASK_USERS": "machine"})
            cluster.home.chmod(0o711)
            try:
                yield Site(cluster, hub)
            finally:
                cluster.remove()
    except runtimes.Unusable as reason:
        pytest.skip(f"no containers with docker: {reason}")


def test_the_usual_settings_work_for_an_ordinary_user():
    with podman_site(USER) as site:
        options = f"--workdir /work -v {WD}/out:/out --ulimit memlock=-1 --ipc=none --shm-size=1g"
        assert site.check(Row(options, f"pwd; touch /out/kept; ls {WD}/out", "/work kept")) == {HUB}


@pytest.mark.parametrize("runtime", RUNTIMES)
def test_table_of_options(runtime, tmp_path_factory):
    failures = []
    with docker_site(tmp_path_factory.mktemp("d")) if runtime == DOCKER else podman_site(runtime) as site:
        for row in (row for row in TABLE if runtime in row.runtimes):
            try:
                site.check(row)
            except AssertionError as error:
                failures.append(str(error))
    assert not failures, "\n".join(failures)


def test_table_of_registries(tmp_path):
    with podman_site(USER) as site:
        assert site.check(Row(image="one", expected="one")) == set()
        assert site.check(Row(image="private/first"), registry=LOGIN) == {HUB}
        index = {"registryServer": "https://index.docker.io/v1/", **LOGIN}
        assert site.check(Row(image="private/second"), registry=index) == {HUB}

        lote = typed(site.cluster.data_dir, tmp_path)
        assert lote("run", "--pool=p", "--image=someone/short", "--", "cat", "/etc/system")[:2] == (0, "hub\n")

        with promise(RIGHTS_ARE_KEPT):
            unresolved = refused("", "with its registry", "ContainerInvalidImage")
            assert site.check(unresolved, registry={"registryServer": "site.invalid", **LOGIN}) == set()

        configure_registries(site.cluster.podman, "alias", '[aliases]\n"aliased" = "site.invalid/team/program"\n')
        assert site.check(Row(image="aliased")) == {"site.invalid"}

        # The stand-in would accept Docker Hub's password for this image.
        configure_registries(site.cluster.podman, "search", 'unqualified-search-registries = ["site.invalid"]\n')
        private = refused("", "site.invalid/private/third", "ContainerInvalidImage", image="private/third")
        with promise(RIGHTS_ARE_KEPT):
            assert site.check(private, registry=LOGIN) == {"site.invalid"}


def test_table_of_a_confined_worker():
    with podman_site(ROOT, "own") as site:
        site.check(Row("--workdir /work", "pwd", "/work"))

        with promise(RIGHTS_ARE_KEPT):
            for options in (f"-v {SHARED}/new:/out", "--ipc=host --shm-size=1g", "--log-driver=local"):
                site.check(refused(options, "is not allowed", "CommandLaunchFailed"))
            assert not (site.cluster.node_root("p") / "shared/new").exists()
