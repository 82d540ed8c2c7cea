"""Images that name a user or a bundle of certificates, under an ordinary user's worker with podman."""

from __future__ import annotations

import io
import json
import re
import shutil
import subprocess
import sys
import tarfile

import pytest
from azure.batch import models
from blobs import Blobs
from jobs import Job, failure_of, ready_nodes, shell
from lote_cluster import wait_for
from registry import Registry
from sdk import Output
from system_cluster import PATIENCE, output_of, system_cluster
from system_images import REPOSITORY, busybox

pytestmark = [pytest.mark.once, pytest.mark.timeout(300)]

NAMED = "localhost/named"
#: The cluster offers no image for this system, so its nodes are plain.
PLAIN = ("almalinux", "almalinux", "9-gen1", "batch.node.el 9")
#: Makes a file that only the image's user can read or delete.
MAKE_PRIVATE = "umask 77 && mkdir private && id -u > private/id"


@pytest.fixture(scope="module")
def rootless():
    with system_cluster("user") as cluster:
        cluster.podman.add_image("named", busybox("named"), "USER=1234:1234")
        cluster.start()
        cluster.sdk.create_pool(cluster.sdk.pool("p", nodes=1, slots=2, image=PLAIN))
        yield cluster
        cluster.delete_pools()


def add_job(cluster, id: str, pool: str = "p", **members) -> Job:
    cluster.sdk.create_job(cluster.sdk.job(id, pool, **members))
    return Job(cluster.sdk, id)


def test_the_files_of_an_images_user_are_retried_uploaded_and_deleted(rootless):
    sdk = rootless.sdk
    named = sdk.container(NAMED)
    preparation = sdk.job_preparation(shell(MAKE_PRIVATE), container_settings=named)
    job = add_job(rootless, "named", job_preparation_task=preparation)

    with Blobs(rootless.endpoints).new_container("files") as files:
        files.put("in", "data\n")
        script = (
            f"{MAKE_PRIVATE} && cat inputs/in $AZ_BATCH_JOB_PREP_WORKING_DIR/private/id > inputs/out && "
            "cd $AZ_BATCH_NODE_SHARED_DIR && ! mkdir first-try && touch first-try/left"
        )
        inputs = [sdk.resource_file(http_url=files.blob_url("in"), file_path="inputs/in")]
        outputs = [Output(pattern, files.url()) for pattern in ("private/*", "inputs/o*")]
        output_of(job, script, container_settings=named, retries=1, resource_files=inputs, outputs=outputs)

        assert job.task("t1").execution_info.retry_count == 1
        assert files.contents() == {"in": b"data\n", "id": b"1234\n", "out": b"data\n1234\n"}

    sdk.delete_job(job.id)
    node = rootless.node_root("p").parent
    wait_for("the deletion", lambda: not [*node.glob("root/workitems/named"), *node.glob("removed/*")])


def test_only_a_user_other_than_root_gets_the_group(rootless):
    job = add_job(rootless, "groups")
    for image, options, expected in [
        ("localhost/one", "", "0\n755\n"),
        (NAMED, "--user 0:0", "0\n755\n"),
        ("localhost/one", "-u 5:5", "5 0\n775\n"),
        (NAMED, "--group-add 7", "1234 7\n775\n"),
    ]:
        settings = rootless.sdk.container(image, options)
        assert output_of(job, "id -G; stat -c %a .", container_settings=settings) == expected, options

    variables = {"image": "mine", "log.level": "2"}
    task = job.run("env", PATIENCE, container_settings=rootless.sdk.container(NAMED), environment=variables)
    assert {"image=mine", "log.level=2"} <= set(job.succeeded(task).splitlines())


def test_an_image_is_pulled_first_unless_the_task_forbids_it(rootless):
    job = add_job(rootless, "pulled")
    registry = Registry(busybox("pulled"), "reader", "secret")
    login = models.ContainerRegistry(registry_server=registry.address, user_name="reader", password="secret")

    def run(pull: str):
        settings = rootless.sdk.container(f"{registry.address}/tool:1", f"--tls-verify=false --user 5 --pull={pull}")
        settings.registry = login
        return job.run("touch result", PATIENCE, container_settings=settings)

    try:
        failure_of(run("never"), "ContainerInvalidImage")
        assert registry.pulled == 0
        job.succeeded(run("missing"))
    finally:
        registry.stop()


def test_an_images_user_starts_and_coordinates_nodes(rootless):
    sdk = rootless.sdk
    named = sdk.container(NAMED)
    start_task = sdk.start_task(shell(MAKE_PRIVATE))
    start_task.container_settings = named
    members = {"image": PLAIN, "start_task": start_task, "enable_inter_node_communication": True}
    sdk.create_pool(sdk.pool("pair", nodes=2, slots=1, **members))
    first, second = ready_nodes(sdk, "pair", 2, timeout=PATIENCE)

    sdk.reboot_node("pair", first.id)
    sdk.delete_node_file("pair", second.id, "startup/wd/private", recursive=True)

    both = sdk.multi_instance(2, shell(f"cd $AZ_BATCH_TASK_SHARED_DIR && {MAKE_PRIVATE}"))
    script = "cat $AZ_BATCH_TASK_SHARED_DIR/private/id"
    job = add_job(rootless, "pair", "pair")
    assert output_of(job, script, container_settings=named, multi_instance_settings=both) == "1234\n"


def image_with_curl(certificate: bytes) -> bytes:
    """A tiny system with this machine's curl, in which `/etc/own.pem` is a link to the certificate."""
    curl = shutil.which("curl", path="/usr/bin") or pytest.skip("needs curl")
    libraries = re.findall(r"/\S+", subprocess.check_output(["ldd", curl], text=True))

    archive = io.BytesIO(busybox("curl"))
    with tarfile.open(fileobj=archive, mode="a", dereference=True) as image:
        for path in [curl, *libraries]:
            image.add(path)

        file = tarfile.TarInfo("etc/company.pem")
        file.size = len(certificate)
        image.addfile(file, io.BytesIO(certificate))
        link = tarfile.TarInfo("etc/own.pem")
        link.type, link.linkname = tarfile.SYMTYPE, "company.pem"
        image.addfile(link)
    return archive.getvalue()


def run_with_proxy(cluster, id: str, script: str, options: str = "") -> str:
    task = {
        # Without the proxy, Azure's host names would lead to Azure itself.
        "commandLine": shell(f'set -e; test -n "$https_proxy"; {script}'),
        "containerSettings": {"imageName": "localhost/curl", "containerRunOptions": options},
        "environmentSettings": [{"name": "REQUESTS_CA_BUNDLE", "value": "/of-the-task"}],
    }
    program = [sys.executable, REPOSITORY / "tests/cluster/azure_programs/one_task.py", id, "p", json.dumps(task)]
    subprocess.run([cluster.program, "azure", "--data-dir", cluster.data_dir, "--", *program], check=True)

    job = Job(cluster.sdk, id)
    return job.succeeded(job.completed("1", PATIENCE))


def new_certificate() -> str:
    request = "openssl req -x509 -newkey ed25519 -nodes -keyout /dev/null -subj /CN=company"
    return subprocess.check_output(request.split(), text=True)


def test_an_images_own_bundle_gains_only_the_proxys_authority(rootless):
    own = new_certificate()
    settings = [f"ENV={name}=/etc/own.pem" for name in ("SSL_CERT_FILE", "CURL_CA_BUNDLE", "REQUESTS_CA_BUNDLE")]
    settings += ["ENV=NODE_EXTRA_CA_CERTS=/missing", "USER=1234:1234"]
    rootless.podman.add_image("curl", image_with_curl(own.encode()), *settings)

    with Blobs(rootless.endpoints).new_container("texts") as texts:
        texts.put("one", "text\n")
        query = texts.blob_url("one").partition("?")[2]
        fetch = f'curl -sS "https://{rootless.endpoints.storage_account}.blob.core.windows.net/texts/one?{query}"'
        show = "echo $REQUESTS_CA_BUNDLE $NODE_EXTRA_CA_CERTS; cat $SSL_CERT_FILE"
        printed = run_with_proxy(rootless, "own", f"{fetch}; {show}; ! {fetch} --cacert /etc/own.pem")

    assert printed.startswith(f"text\n/of-the-task /missing\n{own}")
    assert printed.count("BEGIN CERTIFICATE") == 2
    (log,) = rootless.data_dir.glob("workers/*/azure/*/proxy.log")
    wait_for("the note", lambda: "does not trust Lote's certificate" in log.read_text())

    mounted = rootless.home / "mounted.pem"
    mounted.write_text(new_certificate())
    printed = run_with_proxy(rootless, "mounted", "cat $SSL_CERT_FILE", f"-v {mounted}:/etc/own.pem:ro")
    assert printed.startswith(mounted.read_text())
