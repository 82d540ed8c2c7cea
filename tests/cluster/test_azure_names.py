"""`lote azure` leads Azure's host names to the cluster. The hosts' network leads nowhere else, so no request can reach Azure."""

from __future__ import annotations

import json
import os
import re
import shlex
import shutil
import signal
import socket
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from urllib.parse import urlsplit

import pytest
import runtimes
from harness.promises import RIGHTS_ARE_KEPT, promise
from lote_cluster import binary, wait_for
from multi_user_lab import lab  # noqa: F401
from rig.cluster import OneMachine
from rig.network import Host

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(240)]

PROGRAMS = Path(__file__).with_name("azure_programs")
#: Every user may run the system's Python, and a container can mount it.
PYTHON = "/usr/bin/python3"
AZ = os.environ.get("LOTE_AZ")
NODE = os.environ.get("LOTE_NODE")
SUBSCRIPTION = "12345678-1111-2222-3333-444444444444"
ASK_CLUSTER = shlex.join(
    [PYTHON, "-c", "import urllib.request as r; print(r.urlopen('https://a.b.batch.azure.com/healthz').status)"]
)
#: Opens a tunnel to another storage account, and prints what comes back through it.
USE_TUNNEL = """
import http.client, os
proxy = http.client.HTTPConnection(os.environ["https_proxy"].removeprefix("http://"))
proxy.set_tunnel("other.blob.core.windows.net", 443)
proxy.connect()
proxy.sock.sendall(b"not even TLS\\n")
print(proxy.sock.makefile().read())
"""


class Operator:
    """Runs `lote` on the clients' host, with the key of a cluster."""

    def __init__(self, cluster):
        self.host = cluster.client
        self.data_dir = next(iter(cluster.coordinators.values())).data_dir

    def run(self, *arguments, code: int = 0, **variables: str) -> subprocess.CompletedProcess:
        variables |= {"PATH": os.environ["PATH"], "HOME": os.environ["HOME"], "LOTE_DATA_DIR": str(self.data_dir)}
        with self.host.entered():
            done = subprocess.run(
                [binary(), *arguments],
                env=variables,
                input="",
                capture_output=True,
                text=True,
                timeout=180,
                check=False,
            )
        assert done.returncode == code, done.stdout + done.stderr
        return done

    def add_job(self, job: str, script: str, **task) -> None:
        task["commandLine"] = shlex.join(["/bin/sh", "-c", script])
        self.run("azure", "--", PYTHON, PROGRAMS / "one_task.py", job, "farm", json.dumps(task))

    def send_without_tunnel(self, *request: str) -> tuple[int, str]:
        status, body = self.run("azure", PYTHON, PROGRAMS / "without_tunnel.py", *request).stdout.split(" ", 1)
        return int(status), body

    def output_of(self, job: str) -> str:
        self.run("wait", job)
        return self.run("logs", job).stdout


@pytest.fixture
def operator(network, folder):
    """The operator of a `lote up` without TLS."""
    cluster = OneMachine(network, folder)
    cluster.start()
    return Operator(cluster)


@pytest.fixture
def podman(tmp_path, monkeypatch):
    start = runtimes.podman(tmp_path)
    try:
        runtime = next(start)
    except runtimes.Unusable as reason:
        pytest.skip(f"no containers with podman: {reason}")

    for name, value in runtime.environment.items():
        monkeypatch.setenv(name, value)
    yield
    next(start, None)


def proxies_on(host: Host) -> dict[int, int]:
    """The user id of each proxy for tasks, by its process id."""
    pids = ",".join(map(str, [1, *host.pids()]))
    rows = subprocess.check_output(["ps", "-o", "pid=,uid=,comm=", "-p", pids], text=True).splitlines()
    return {int(pid): int(user) for pid, user, *name in map(str.split, rows) if name == ["lote-azure"]}


def test_a_program_with_built_in_names_gets_its_results(operator):
    done = operator.run("azure", "--", sys.executable, PROGRAMS / "workflow.py")
    sources = ["identity-output", "signed-output", "start-task", "task"]
    assert done.stdout.splitlines() == [f"from-{source} HELLO" for source in sources]
    assert "lote:" not in done.stderr

    # The pool passes the names on to a job that was not created through them.
    assert operator.run("run", "--pool", "farm", "--", "sh", "-c", ASK_CLUSTER).stdout == "200\n"


def test_secrets_and_tokens_stay_where_they_belong(operator):
    done = operator.run("azure", "--", sys.executable, PROGRAMS / "sign_in.py", AZURE_CLIENT_SECRET="real")
    outcomes = json.loads(done.stdout)
    assert "subscriptionId" in outcomes["secret"] and "subscriptionId" in outcomes["identity"], outcomes
    assert "Lote answered instead of Azure" in outcomes["other service"]
    with promise(RIGHTS_ARE_KEPT):
        for attempt in ("real secret", "real token"):
            assert "was not sent to the cluster" in outcomes[attempt]
        for attempt in ("vault by secret", "vault by identity"):
            assert "issues no token for https://vault.azure.net" in outcomes[attempt]

    secret = operator.run("azure", "printenv", "ARM_CLIENT_SECRET", ARM_CLIENT_SECRET="real").stdout
    assert time.time() < int(secret.split(".")[3]) <= time.time() + 24 * 3600


def test_the_users_own_switch_for_node_is_kept(operator):
    assert operator.run("azure", "printenv", "NODE_USE_ENV_PROXY", NODE_USE_ENV_PROXY="0").stdout == "0\n"

    operator.run("pool", "create", "farm", "--nodes", "1", "--wait")
    script = "printenv NODE_USE_ENV_PROXY"
    operator.add_job("usual", script)
    operator.add_job("own", script, environmentSettings=[{"name": "NODE_USE_ENV_PROXY", "value": "0"}])
    assert [operator.output_of(job) for job in ("usual", "own")] == ["1\n", "0\n"]


def test_the_command_keeps_its_exit_code_and_its_jobs_get_the_earlier_variables(operator):
    operator.run("azure", "--", "sh", "-c", "exit 7", code=7)
    assert "could not start `missing`" in operator.run("azure", "missing", code=127).stderr
    assert operator.run("azure", "printenv", "NODE_USE_ENV_PROXY").stdout == "1\n"
    assert "NO_PROXY covers management.azure.com" in operator.run("azure", "true", NO_PROXY=".azure.com").stderr

    submit = ["env", "WGETRC=/changed", binary(), "run", "--export-all", "--", "env"]
    printed = operator.run("azure", "--", *submit, HTTPS_PROXY="http://127.0.0.1:9", AZURE_CLIENT_SECRET="real").stdout
    variables = dict(line.split("=", 1) for line in printed.splitlines())
    assert (variables["HTTPS_PROXY"], variables["WGETRC"]) == ("http://127.0.0.1:9", "/changed")
    assert not {"https_proxy", "NO_PROXY", "SSL_CERT_FILE", "AZURE_CONFIG_DIR", "AZURE_CLIENT_SECRET"} & set(variables)


@pytest.mark.skipif(not shutil.which("javac"), reason="there is no JDK")
def test_java_reaches_the_cluster_unless_its_user_has_other_settings(operator, tmp_path):
    temporary = tmp_path / "with space"
    temporary.mkdir()
    java = ["azure", "java", "-XX:TieredStopAtLevel=1"]
    done = operator.run(*java, PROGRAMS / "ListPools.java", JDK_JAVA_OPTIONS="-Down=kept", TMPDIR=str(temporary))
    assert done.stdout == "200 kept\n"

    said = operator.run(*java, "-version", JAVA_TOOL_OPTIONS="-Djavax.net.ssl.trustStore=mine").stderr
    assert "Lote has not added its own" in said and "proxyHost" not in said
    variables = operator.run("azure", "env").stdout
    assert "LOTE_JAVA_OPTIONS=" in variables and "JDK_JAVA_OPTIONS=" not in variables


@pytest.mark.skipif(not shutil.which("javac"), reason="there is no JDK")
def test_java_keeps_its_own_authorities_and_the_usual_password(operator, tmp_path):
    jdk = tmp_path / "jdk"
    original = Path(shutil.which("javac")).resolve().parents[1]
    subprocess.run(["cp", "-as", original, jdk], check=True)
    # Java finds its home by the real paths of these files.
    for file in ("bin/java", "lib/libjli.so", "lib/server/libjvm.so"):
        subprocess.run(["cp", "--remove-destination", original / file, jdk / file], check=True)
    subprocess.run(["rm", "-r", jdk / "lib/security"], check=True)
    shutil.copytree(original / "lib/security", jdk / "lib/security", ignore=shutil.ignore_patterns("*cacerts"))

    store = ["-keystore", jdk / "lib/security/cacerts", "-storepass", "changeit"]
    subprocess.run([jdk / "bin/keytool", "-genkeypair", "-keyalg", "EC", "-dname", "CN=Company", *store], check=True)

    options = ["-XX:TieredStopAtLevel=1", "-Djavax.net.ssl.trustStorePassword=changeit"]
    trusted = operator.run("azure", jdk / "bin/java", *options, PROGRAMS / "ListAuthorities.java").stdout
    assert "CN=Company\n" in trusted and "Lote proxy authority" in trusted


def test_a_client_without_tunnels_finds_the_linked_storage_and_only_its_own_key(operator):
    send = operator.send_without_tunnel
    management = "https://management.azure.com"
    _, accounts = send("GET", f"{management}/subscriptions/0/providers/Microsoft.Batch/batchAccounts")
    storage = management + json.loads(accounts)["value"][0]["properties"]["autoStorage"]["storageAccountId"]
    assert '"https://lote.blob.core.windows.net/"' in send("GET", storage)[1]

    resources = f"{management}/subscriptions/0/resources?$filter=resourceType%20eq%20"
    (listed,) = json.loads(send("GET", f"{resources}'Microsoft.Batch/batchAccounts'")[1])["value"]
    assert listed["id"] == json.loads(accounts)["value"][0]["id"]
    assert json.loads(send("GET", f"{resources}'Microsoft.KeyVault/vaults'")[1]) == {"value": []}

    key = json.loads(send("POST", f"{storage}/listKeys")[1])["keys"][0]["value"]
    assert operator.run("azure", "printenv", "AZURE_STORAGE_KEY").stdout == f"{key}\n"

    token = operator.run("account", "token", "issue", "program").stdout.strip()
    with promise(RIGHTS_ARE_KEPT):
        assert send("POST", f"{storage}/listKeys", token)[0] == 403
        assert send("POST", f"{storage}other/listKeys")[0] == 404
        assert "was not sent to the cluster" in send("GET", storage, "real")[1]
    assert send("GET", storage.replace("https:", "http:"))[0] == 405


def test_a_program_learns_why_its_tasks_wait_or_are_rejected(operator):
    done = operator.run("azure", sys.executable, PROGRAMS / "submit_only.py")
    assert done.stdout == "farm 150\nmissing 0\n"

    said = done.stderr
    assert said.count("job farm: the cluster has rejected tasks, such as `bad") == 1 and "filePath" in said, said
    assert "job missing: the cluster has rejected all tasks of a request (JobNotFound)" in said
    assert re.search("pool farm: .* no nodes, and its autoscale formula", said)
    assert "has not mounted `nas:/absent`" in said
    assert "`proc`" not in said and "pool idle" not in said

    def last_run():
        details = json.loads(operator.run("inspect", "pool", "farm", "--output", "json").stdout)
        return details["scaledByFormula"]["lastRun"]

    wait_for("the formula's first run", last_run)
    said = operator.run("azure", PYTHON, PROGRAMS / "one_task.py", "later", "farm", '{"commandLine": "true"}').stderr
    assert "pool farm: its tasks are waiting" in said and "formula does not run again until 20" in said, said


def test_a_request_to_create_what_exists_is_answered_like_a_read(operator):
    group = "https://management.azure.com/subscriptions/0/resourceGroups/team"
    for url in (group, f"{group}/providers/Microsoft.Storage/storageAccounts/lote"):
        read = operator.send_without_tunnel("GET", url)
        assert read[0] == 200 and operator.send_without_tunnel("PUT", url) == read
        assert operator.send_without_tunnel("DELETE", url)[0] == 501

    assert operator.send_without_tunnel("PUT", f"{group}/providers/Microsoft.Network/virtualNetworks/lab")[0] == 501


def test_providers_are_registered_in_one_region_and_refusals_are_printed(operator):
    providers = "https://management.azure.com/subscriptions/0/providers"
    for method, path in [("GET", "Microsoft.Compute"), ("POST", "microsoft.storage/register")]:
        status, body = operator.send_without_tunnel(method, f"{providers}/{path}")
        assert (status, json.loads(body)["registrationState"]) == (200, "Registered")

    (account,) = json.loads(operator.send_without_tunnel("GET", f"{providers}/Microsoft.Batch/batchAccounts")[1])[
        "value"
    ]
    assert account["properties"]["accountEndpoint"].split(".")[1] == account["location"]

    said = operator.run("azure", PYTHON, PROGRAMS / "without_tunnel.py", "GET", f"{providers}/Microsoft.Compute/skus")
    assert "has refused" in said.stderr and "Microsoft.Compute/skus" in said.stderr, said.stderr


def test_management_resources_answer_head_and_list_the_programs_subscription(operator):
    subscriptions = "https://management.azure.com/subscriptions"
    group = f"{subscriptions}/0/resourceGroups/team"
    account = f"{group}/providers/Microsoft.Batch/batchAccounts/lote"
    for url, status in [(group, 204), (account, 204), (f"{account}/pools", 204), (f"{account}/pools/none", 404)]:
        assert operator.send_without_tunnel("HEAD", url)[0] == status, url

    ask = ["azure", PYTHON, PROGRAMS / "without_tunnel.py", "GET", subscriptions]
    answer = operator.run(*ask, AZURE_SUBSCRIPTION_ID=SUBSCRIPTION, ARM_SUBSCRIPTION_ID=SUBSCRIPTION).stdout
    listed = [entry["subscriptionId"] for entry in json.loads(answer.removeprefix("200"))["value"]]
    assert listed == [SUBSCRIPTION, "00000000-0000-0000-0000-000000000000"]


@pytest.mark.skipif(AZ is None, reason="LOTE_AZ names no az (pip install azure-cli)")
def test_az_uses_the_scripts_subscription_and_finds_any_group(operator):
    script = f"""
        {AZ} login --service-principal -u any -p "$IDENTITY_HEADER" --tenant any >/dev/null
        {AZ} account set --subscription "$AZURE_SUBSCRIPTION_ID"
        {AZ} group exists -n team
        {AZ} batch account show -g team -n lote --query id -o tsv
    """
    variables = {"AZURE_SUBSCRIPTION_ID": SUBSCRIPTION, "AZURE_CORE_COLLECT_TELEMETRY": "false"}
    exists, account = operator.run("azure", "sh", "-ec", script, **variables).stdout.split()
    assert exists == "true" and account.startswith(f"/subscriptions/{SUBSCRIPTION}/")


@pytest.mark.timeout(400)
@pytest.mark.skipif(AZ is None, reason="LOTE_AZ names no az (pip install azure-cli)")
def test_an_az_script_creates_its_group_and_accounts(operator):
    variables = {"AZ": AZ, "ACCOUNT": "lote", "AZURE_CORE_COLLECT_TELEMETRY": "false"}
    operator.run("azure", "sh", "-e", PROGRAMS / "from_scratch.sh", **variables)
    assert operator.output_of("greet") == "hello\n"


@pytest.mark.skipif(NODE is None, reason="LOTE_NODE names no Node.js 24 or later")
def test_the_fetch_of_node_reaches_the_cluster_in_the_command_and_in_tasks(operator):
    fetch = [NODE, "-e", "fetch('https://a.b.batch.azure.com/healthz').then((it) => console.log(`${it.status}`))"]
    assert operator.run("azure", "--", *fetch).stdout == "200\n"

    operator.run("pool", "create", "farm", "--nodes", "1", "--wait")
    operator.add_job("fetch", shlex.join(fetch))
    assert operator.output_of("fetch") == "200\n"


def test_a_coordinator_is_reached_without_the_earlier_proxy(operator):
    settings = shlex.split((operator.data_dir / "lote.env").read_text(), comments=True)
    coordinator = urlsplit(dict(line.split("=", 1) for line in settings)["AZURE_BATCH_ENDPOINT"])
    program = USE_TUNNEL.replace('"other.blob.core.windows.net", 443', repr(coordinator.netloc))

    # The socket does not listen, so this proxy refuses every connection.
    with operator.host.entered(), socket.socket() as earlier:
        earlier.bind(("127.0.0.1", 0))
        done = operator.run("azure", PYTHON, "-c", program, https_proxy=f"http://127.0.0.1:{earlier.getsockname()[1]}")
    assert done.stdout.startswith("HTTP/1.1 400")


def test_another_account_is_passed_on_unread_through_the_earlier_proxy(operator):
    def stand_in(listener) -> bytes:
        with listener.accept()[0] as connection, connection.makefile("rb") as received:
            head = b"".join(iter(lambda: received.readline().strip(), b""))
            connection.sendall(b"HTTP/1.1 200 OK\r\n\r\n")
            connection.sendall(received.readline().upper())
            return head

    with operator.host.entered():
        listener = socket.create_server(("127.0.0.1", 0))
    listener.settimeout(60)
    with listener, ThreadPoolExecutor() as threads:
        head = threads.submit(stand_in, listener)
        earlier = f"http://ann:pw@127.0.0.1:{listener.getsockname()[1]}"
        done = operator.run("azure", "--", PYTHON, "-c", USE_TUNNEL, https_proxy=earlier)

    assert head.result().startswith(b"CONNECT other.blob.core.windows.net:443") and b"YW5uOnB3" in head.result()
    assert done.stdout.strip() == "NOT EVEN TLS"
    assert done.stderr.count("requests to other.blob.core.windows.net go to Azure") == 1
    assert "If `other` is an account of this cluster too" in done.stderr


def test_a_container_gets_the_names_only_in_the_machines_network(podman, operator):
    operator.run("pool", "create", "farm", "--nodes", "1", "--wait")
    mounts = " ".join(f"-v {folder}:{folder}:ro" for folder in ("/usr", "/lib", "/lib64") if Path(folder).exists())
    for job, options, script, output in [
        ("joined", mounts, ASK_CLUSTER, "200\n"),
        ("apart", "--network none", "echo ${https_proxy:-none}", "none\n"),
    ]:
        operator.add_job(job, script, containerSettings={"imageName": runtimes.IMAGE, "containerRunOptions": options})
        assert operator.output_of(job) == output


def test_a_task_keeps_the_names_without_its_worker_and_its_first_coordinator(lote_cluster, gate):
    cluster = lote_cluster(coordinators=3, workers=1, lease=60)
    worker = cluster.workers["w1"]
    operator = Operator(cluster)
    operator.run("pool", "create", "farm", "--nodes", "1", "--wait")
    operator.add_job("long", f"{ASK_CLUSTER}; {gate.wait}; {ASK_CLUSTER}")
    wait_for("the task", gate.waiting, 60)
    (proxy,) = proxies_on(worker.host)

    worker.kill()
    cluster.coordinators["c1"].kill()
    operator.data_dir = cluster.leader().data_dir
    gate.open()
    worker.start()
    assert operator.output_of("long") == "200\n200\n"

    operator.add_job("later", ASK_CLUSTER)
    assert operator.output_of("later") == "200\n"
    assert list(proxies_on(worker.host)) == [proxy], "the new worker finds the running proxy"

    os.kill(proxy, signal.SIGKILL)
    operator.add_job("after-crash", ASK_CLUSTER)
    assert operator.output_of("after-crash") == "200\n"

    worker.kill_keeper()
    wait_for("the end of the proxy", lambda: not proxies_on(worker.host))


def test_in_a_lab_each_proxy_serves_only_its_own(lab, gate):  # noqa: F811
    def as_user(name: str, line: str, machine: int = 1) -> str:
        _, output, errors = lab.person(name, line, machine)
        return output + errors

    program = shutil.copy(PROGRAMS / "one_task.py", lab.folder)
    task = json.dumps({"commandLine": shlex.join(["/bin/sh", "-c", f"{ASK_CLUSTER}; env"])})
    assert as_user("anna", f"lote azure -- {PYTHON} {program} hers main {shlex.quote(task)}") == ""
    status, *lines = as_user("anna", "lote wait hers >/dev/null 2>&1; lote logs hers").splitlines()
    variables = dict(line.split("=", 1) for line in lines)
    assert status == "200"

    machine = lab.HOSTS.index(variables["LOTE_HOST"])
    without_password = f"https_proxy=http://127.0.0.1:{urlsplit(variables['https_proxy']).port}"
    (proxy_user,) = proxies_on(lab.machines[machine].host).values()
    with promise(RIGHTS_ARE_KEPT):
        assert proxy_user != 0
        assert not [name for name in variables if name.startswith(("AZURE_", "IDENTITY_"))]
        assert "failed: 407" in as_user("ben", f"{without_password} {ASK_CLUSTER}", machine)
        assert "_KEY=" not in as_user("anna", "AZURE_STORAGE_KEY=real lote azure env")
    assert as_user("ben", "lote run -- sh -c 'echo ${https_proxy:-none}'").startswith("none\n")

    with ThreadPoolExecutor() as threads:
        threads.submit(as_user, "anna", f"lote azure -- sh -c 'echo $https_proxy >proxy; {gate.wait}'")
        try:
            wait_for("her command", gate.waiting, 60)
            with promise(RIGHTS_ARE_KEPT):
                assert "failed: 403" in as_user("ben", f"https_proxy=$(cat proxy) {ASK_CLUSTER}")
        finally:
            gate.open()
