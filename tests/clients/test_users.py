"""Whom tasks run as (`pools-and-nodes.md` §12, `task-execution.md` §5) on a worker that is root."""

import json
import os

import pytest

import sdk as sdk_module
from blobs import Blobs
from harness.gates import Gate
from harness.promises import RIGHTS_ARE_KEPT, promise
from harness.unix_users import new_user_id
from jobs import Job, failure_of, ready_nodes
from lote_cluster import Cluster, wait_for
from sdk import Output
from typed import typed

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="only root can run tasks as others")

#: What the machine's own users lie below.
FIRST = 0x7000_0000


def cluster_of(users):
    """A cluster whose folder other users can reach, as `/var/lib` is."""
    cluster = Cluster("users", workers=1, variables={"LOTE_TASK_USERS": users} if users else None)
    cluster.home.chmod(0o711)
    cluster.start()
    return cluster


@pytest.fixture(scope="module")
def job():
    """On a pool with accounts, by default with users of its own."""
    cluster = cluster_of(None)
    try:
        sdk = sdk_module.load(cluster.endpoints)
        accounts = [sdk.user_account("ann"), sdk.user_account("ben", ids=(new_user_id(), new_user_id()))]
        start = sdk.start_task("/bin/sh -c 'id -u; echo started > note'")
        sdk.create_pool(sdk.pool("p", nodes=1, slots=4, user_accounts=accounts, start_task=start))
        ready_nodes(sdk, "p", 1)
        assert json.loads(cluster.lote("status", "--output", "json"))["hosts"][0]["taskUsers"] == "own"
        preparation = sdk.job_preparation("/bin/sh -c 'echo prepared > note'")
        sdk.create_job(sdk.job("j", "p", job_preparation_task=preparation))
        job = Job(sdk, "j")
        job.cluster = cluster
        job.container = Blobs(cluster.endpoints)
        yield job
    finally:
        cluster.remove()


def user(job, task) -> int:
    return int(job.succeeded(task).split()[0])


def test_root_is_root_where_it_submits(job, tmp_path):
    """As with `srun` and `parallel`; what others make of the cluster stays as it was."""
    lote = typed(job.cluster.data_dir, tmp_path)
    here = ["run", "--pool", "p", "--here", "--"]
    assert lote(*here, "sh", "-c", "id -u | tee result")[:2] == (0, "0\n")
    assert (tmp_path / "result").read_text() == "0\n"
    assert lote(*here, "wc", "-c", input="x" * 300_000)[1] == "300000\n", "too long for a variable"
    assert int(lote("run", "--pool", "p", "--", "id", "-u")[1]) >= FIRST


def test_nothing_outlives_its_task_by_passing_for_another(job, gate, second_gate):
    neighbour = job.add_shell(f"echo $LOTE_ATTEMPT > $AZ_BATCH_NODE_SHARED_DIR/mark; {gate.wait}")
    job.in_state(neighbour, "running")
    wait_for("the neighbour's mark", gate.waiting)
    lie = "LOTE_ATTEMPT=$(cat $AZ_BATCH_NODE_SHARED_DIR/mark)"
    with Gate() as end:
        liar = job.add_shell(f"setsid env -i {lie} {second_gate.wait} & {end.wait}")
        wait_for("the process that lies", second_gate.waiting)
        end.open()
        job.succeeded(job.completed(liar))
    assert gate.waiting() and not second_gate.waiting()
    job.sdk.terminate_task(job.id, neighbour)
    job.completed(neighbour)


def test_what_a_task_may_do(job):
    script = """id -u; echo own > file; echo shared > $AZ_BATCH_NODE_SHARED_DIR/file; echo more >> /dev/stdout
        cat $AZ_BATCH_NODE_STARTUP_DIR/wd/note $AZ_BATCH_JOB_PREP_WORKING_DIR/note; echo $USER $HOME"""
    task = job.run_shell(script)
    printed = job.succeeded(task).split("\n")
    assert int(printed[0]) >= FIRST and printed[1:4] == ["more", "started", "prepared"]
    assert printed[4].startswith("_azbatch /") and printed[4].endswith("/wd")


def test_what_a_task_may_not_do(job):
    """Neither the cluster's own files nor those of the machine."""
    folder = job.cluster.data_dir
    for place in ("lote.env", "coordinator", "workers/0/identity", "workers/0/keeper", "workers/0/chunks", "workers/0/nodes"):
        assert (folder / place).exists(), place
        kind = "ls" if (folder / place).is_dir() else "cat"
        task = job.run_shell(f"{kind} {folder / place}")
        with promise(RIGHTS_ARE_KEPT):
            assert task.execution_info.exit_code != 0, job.stdout(task.id)
    for write in ("/etc/x", "$AZ_BATCH_NODE_ROOT_DIR/workitems/x"):
        task = job.run_shell(f"echo x >> {write}")
        with promise(RIGHTS_ARE_KEPT):
            assert task.execution_info.exit_code != 0
    # Nor does any program make more of it than it is.
    printed = job.succeeded(job.run_shell("grep NoNewPrivs /proc/self/status"))
    with promise(RIGHTS_ARE_KEPT):
        assert printed.split() == ["NoNewPrivs:", "1"]
    # The preparation ran as the pool's automatic user: another one reads what it left.
    note, ann = "$AZ_BATCH_JOB_PREP_WORKING_DIR/note", job.sdk.identity("ann")
    assert job.succeeded(job.run_shell(f"cat {note}", user_identity=ann)) == "prepared\n"
    task = job.run_shell(f"echo x >> {note}", user_identity=ann)
    with promise(RIGHTS_ARE_KEPT):
        assert task.execution_info.exit_code != 0


def test_scopes(job):
    """N12: tasks with users of their own do not see each other's files, those of one user do."""
    own, shared = job.sdk.identity(scope="task"), job.sdk.identity(scope="pool")
    outcomes = {}
    for name, identity in (("own", own), ("shared", shared)):
        first = job.run_shell("id -u; echo secret > file", user_identity=identity)
        look = f"id -u; cat $AZ_BATCH_NODE_ROOT_DIR/workitems/j/job-1/{first.id}/wd/file"
        second = job.run_shell(look, user_identity=identity)
        same = job.stdout(first.id).split()[0] == job.stdout(second.id).split()[0]
        outcomes[name] = (same, second.execution_info.exit_code)
        assert job.read(first.id, "wd/file") == b"secret\n"
    assert outcomes["shared"] == (True, 0)
    with promise(RIGHTS_ARE_KEPT):
        assert outcomes["own"][0] is False and outcomes["own"][1] != 0


def test_accounts_of_the_pool(job):
    ann = job.run_shell("id -u; echo $USER", user_identity=job.sdk.identity("ann"))
    assert job.succeeded(ann).split()[1] == "ann"
    others = {user(job, job.run_shell("id -u", user_identity=job.sdk.identity(elevation=level))) for level in ("nonadmin", "admin")}
    assert len({user(job, ann), *others}) == 3 and min(others) >= FIRST
    unknown = job.run_shell("true", user_identity=job.sdk.identity("eve"))
    failure_of(unknown, "CommandLaunchFailed")
    assert "`eve`" in unknown.execution_info.failure_info.message
    # Ids of the machine are not for everybody to take.
    ben = job.run_shell("true", user_identity=job.sdk.identity("ben"))
    with promise(RIGHTS_ARE_KEPT):
        failure_of(ben, "CommandLaunchFailed")
    assert "--task-users machine" in ben.execution_info.failure_info.message


def test_files_and_outputs_are_the_tasks(job):
    """What is laid down is its user's to change; what it cannot read is not uploaded for it."""
    with job.container.new_container("users") as container:
        container.put("input", b"from outside\n")
        url = container.blob_url("input", "r")
        files = [job.sdk.resource_file(http_url=url, file_path="data/input", file_mode="0600")]
        victim = job.run_shell("echo secret > file", user_identity=job.sdk.identity(scope="task"))
        secret = f"$AZ_BATCH_NODE_ROOT_DIR/workitems/j/job-1/{victim.id}/wd/file"
        script = f"echo changed >> data/input; mv data/input data/output; ln -s {secret} data/stolen; ls data"
        outputs = [Output("data/*", container.url(), path="out")]
        task = job.run_shell(script, resource_files=files, outputs=outputs)
        assert job.read(task.id, "wd/data/output") == b"from outside\nchanged\n"
        assert container.get("out/output") == b"from outside\nchanged\n"
        with promise(RIGHTS_ARE_KEPT):
            assert "out/stolen" not in container.names()


def test_a_task_on_several_nodes_is_one_user(job):
    """Its coordination fills the directory in which the command then works."""
    sdk = job.sdk
    sdk.create_pool(sdk.pool("several", nodes=2, slots=1, enable_inter_node_communication=True))
    ready_nodes(sdk, "several", 2)
    sdk.create_job(sdk.job("gang", "several"))
    gang = Job(sdk, "gang")
    coordination = "/bin/sh -c 'id -u > coordinated'"
    several = {"multi_instance_settings": sdk.multi_instance(2, coordination)}
    task = gang.run_shell("cat coordinated; id -u", user_identity=sdk.identity(scope="task"), **several)
    coordinated, own = gang.succeeded(task).split()
    assert coordinated == own and int(own) >= FIRST


def test_what_a_task_leaves_in_the_way_of_its_logs(job):
    """Neither a pipe nor a link keeps the node from writing them."""
    with job.container.new_container("logs") as container:
        outputs = [Output("file", container.url())]
        script = "echo x > file; mkfifo ../fileuploadout.txt; ln -s /etc/lote-test ../fileuploaderr.txt"
        task = job.run_shell(script, outputs=outputs)
        assert job.succeeded(task) == "" and container.get("file") == b"x\n"
        assert b"uploaded" in job.read(task.id, "fileuploadout.txt")
        with promise(RIGHTS_ARE_KEPT):
            assert not os.path.exists("/etc/lote-test")


def test_a_machine_that_trusts_its_pools():
    cluster = cluster_of("machine")
    try:
        sdk = sdk_module.load(cluster.endpoints)
        uid, gid = new_user_id(), new_user_id()
        accounts = [sdk.user_account("ben", ids=(uid, gid)), sdk.user_account("root-like", elevation="admin")]
        sdk.create_pool(sdk.pool("p", nodes=1, user_accounts=accounts))
        ready_nodes(sdk, "p", 1)
        sdk.create_job(sdk.job("j", "p"))
        job = Job(sdk, "j")
        run = lambda **identity: job.succeeded(job.run_shell("id -u; id -g", user_identity=sdk.identity(**identity))).split()
        assert run(account="ben") == [str(uid), str(gid)]
        assert run(account="root-like")[0] == run(elevation="admin")[0] == "0"
        assert int(run()[0]) >= FIRST
        sdk.delete_pool("p")
        wait_for("the end of the pool", lambda: sdk.is_gone(lambda: sdk.get_pool("p")))
    finally:
        cluster.remove()
