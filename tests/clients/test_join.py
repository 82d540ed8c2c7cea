"""How machines become members, and who does not: separate processes on loopback, each with its own data folder."""

import shlex
import shutil
import signal
import socket
import ssl
import time
from pathlib import Path
from urllib.parse import urlsplit
from urllib.request import urlopen

import pytest

import sdk as sdk_module
from harness.promises import NOTHING_RUNS_TWICE, RIGHTS_ARE_KEPT, promise
from jobs import Job, ready_nodes
from lote_cluster import wait_for
from member_processes import Members

pytestmark = pytest.mark.once


@pytest.fixture
def members():
    made = Members()
    try:
        yield made
    finally:
        for name in made.running:
            print(f"--- {name}\n{made.log(name)[-4000:]}")
        made.end()


def joined(members, *names):
    """Waits until these hosts have a session, and gives the members by name."""

    def look():
        seen = members.members()
        return seen if all(seen.get(name, {}).get("state") == "joined" for name in names) else None

    return wait_for(f"{names} to join", look, 60)


def test_two_workers_join_and_run_a_job(members, gate):
    endpoints = members.found()
    token = members.token("--uses", "3")
    members.worker("w1", "--join", token)
    members.worker("w2", "--join", token)
    seen = joined(members, "w1", "w2")
    assert {name: member["role"] for name, member in seen.items()} == {
        "c1": "coordinator", "w1": "worker", "w2": "worker",
    }  # fmt: skip
    assert (seen["c1"]["member"], seen["w1"]["member"], seen["w1"]["cores"]) == (1, None, 4)
    (listed,) = members.operate("token", "list")["tokens"]
    assert (listed["state"], listed["usesLeft"]) == ("valid", 1)
    with promise(RIGHTS_ARE_KEPT):
        assert token not in Path(f"/proc/{members.running['w1'].pid}/cmdline").read_text(), "tasks can read it"

    sdk = sdk_module.load(endpoints)
    sdk.create_pool(sdk.pool("p", nodes=2, slots=2))
    ready_nodes(sdk, "p", 2)
    assert [members.members()[name]["nodes"] for name in ("w1", "w2")] == [1, 1]
    sdk.create_job(sdk.job("j", "p"))
    job = Job(sdk, "j")
    for _ in range(8):
        job.add_shell("echo $AZ_BATCH_NODE_ID")
    wait_for("the tasks", lambda: sdk.task_counts("j").task_counts.completed == 8, 60)
    assert sdk.task_counts("j").task_counts.succeeded == 8

    # A worker that comes back is a member already, whatever token it is given once more, and adopts what ran meanwhile.
    slow = [job.add_shell(f"{gate.wait}; echo late", id=f"slow{n}") for n in range(4)]
    wait_for("their processes", lambda: len(gate.waiting()) == 4, 30)
    wait_for("the slow tasks to run", lambda: sdk.task_counts("j").task_counts.running == 4, 30)
    members.running["w1"].send_signal(signal.SIGKILL)
    members.running["w1"].wait()
    assert members.worker("w1", "--join", token).poll() is None, members.log("w1")
    gate.open()
    wait_for("the slow tasks", lambda: sdk.task_counts("j").task_counts.completed == 12, 60)
    with promise(NOTHING_RUNS_TWICE):
        for id in slow:
            assert (sdk.get_task("j", id).execution_info.requeue_count or 0) == 0, f"{id} ran again"

    # A removed host is cut off; its node comes back on the other one.
    members.operate("host", "remove", "w1")
    assert "w1" not in members.members()
    wait_for("the pool to fill up on the other host", lambda: members.members()["w2"]["nodes"] == 2, 60)
    ready_nodes(sdk, "p", 2)
    members.running["w1"].send_signal(signal.SIGKILL)
    members.running["w1"].wait()
    before = len(members.log("w1"))
    members.worker("w1")
    wait_for("w1 to be sent away", lambda: "does not accept this worker" in members.log("w1")[before:], 30)
    with promise(RIGHTS_ARE_KEPT):
        assert "w1" not in members.members()
    status = members.operate("status")
    assert {host["name"]: host["state"] for host in status["hosts"]} == {"w2": "joined"}
    assert {host["software"] for host in status["hosts"]} == {status["software"]}
    with urlopen(f"{endpoints.batch_url}/metrics", timeout=10) as metrics:
        counted = [line for line in metrics.read().decode().splitlines() if line.startswith("lote_hosts{")]
    assert counted == ['lote_hosts{state="joined"} 1']
    with promise(RIGHTS_ARE_KEPT):
        said = members.refused("w1-again", "--join", token)
        assert "TokenRevoked" in said, "it could come back with what is left of its token"


def test_a_machine_with_both_has_one_name_and_each_command_means_the_right_one(members):
    """Coordinators and workers have the names of their machines unless --name gives another."""
    members.found()
    folder = ["--data-dir", str(members.data("c1"))]
    members.start("w", "worker", "--data-dir", str(members.data("w")), "--name", "c1", "--join", members.token())
    listed = lambda: {member["role"]: member for member in members.operate("host", "list")["members"]}  # noqa: E731
    wait_for("the worker", lambda: listed().get("worker"), 60)
    wait_for("its session", lambda: listed()["worker"]["state"] == "joined", 60)
    assert "`lote host resume c1 --data-dir" in members.ok("host", "drain", "c1", "--wait", *folder)
    assert listed()["worker"]["state"] == "drained"
    members.ok("host", "resume", "c1", *folder)
    assert listed()["worker"]["state"] == "joined"
    # Either could be removed: it says what each is, and the command as it has to be typed.
    code, said = members.run("host", "remove", "c1", *folder)
    assert code != 0 and "  coordinator, a member since" in said, said
    command = next(line for line in said.splitlines() if "worker/c1" in line)
    members.ok(*shlex.split(command)[1:])
    assert set(listed()) == {"coordinator"}


def test_a_token_that_is_left_in_a_unit_file_does_no_harm(members):
    """A worker joined by it once, and by another one since."""
    members.found()
    first = members.operate("token", "create")
    members.worker("w1", "--join", first["token"])
    for token in (members.token(), first["token"]):
        members.kill("w1")
        assert members.worker("w1", "--join", token).poll() is None, members.log("w1")
        members.operate("token", "revoke", first["id"])


# One line when an attempt starts, and one a few times a second while it lives: seconds, the attempt's process, the host's
# node. The trap shows that it was ended with grace.
BEAT = (
    "me=$AZ_BATCH_NODE_ID.$$; say() {{ at=$(date +%s.%N) && echo $at $1 $me >> {log}; }}; bye() {{ say end; exit 143; }}; "
    "trap bye TERM; while true; do say beat; sleep 0.1; done"
)


def lives(log) -> dict[str, tuple[float, float]]:
    """When each attempt of a task was first and last seen alive, by its own log, in the order of their starts."""
    seen: dict[str, list[float]] = {}
    for line in log.read_text().splitlines():
        at, _, who = line.split()
        seen.setdefault(who, []).append(float(at))
    return dict(sorted(((who, (min(ats), max(ats))) for who, ats in seen.items()), key=lambda life: life[1]))


def never_two_at_once(log) -> list[str]:
    alive = lives(log)
    ends = [end for _, end in alive.values()]
    starts = [start for start, _ in alive.values()]
    with promise(NOTHING_RUNS_TWICE):
        assert all(end < start for end, start in zip(ends, starts[1:])), alive
    return list(alive)


@pytest.mark.parametrize("how", ["drained", "forced", "silent"])
def test_a_removed_host_never_runs_what_runs_elsewhere(how):
    """Its tasks start elsewhere once they have ended on it, or when the worker's lease expires: their own log shows it."""
    members = Members(lease="60s" if how == "drained" else "10s")
    try:
        sdk = sdk_module.load(members.found())
        token = members.token("--uses", "2")
        members.worker("w1", "--join", token)
        joined(members, "w1")
        sdk.create_pool(sdk.pool("p", nodes=1, slots=2))
        ready_nodes(sdk, "p", 1)
        sdk.create_job(sdk.job("j", "p"))
        job = Job(sdk, "j")
        logs = [members.home / f"beats-{n}" for n in range(2)]
        for n, log in enumerate(logs):
            job.add_shell(BEAT.format(log=log), id=f"t{n}")
        wait_for("the tasks to live", lambda: all(log.exists() for log in logs), 60)
        members.worker("w2", "--join", token)
        joined(members, "w2")

        if how == "silent":
            # It hears nothing and says nothing; its keeper ends the tasks when the lease is over.
            members.running["w1"].send_signal(signal.SIGSTOP)
        more = ["--force"] if how == "forced" else []
        before = time.time()
        code, said = members.run(
            "host", "remove", "w1", *more, "--data-dir", str(members.data("c1")), timeout=120
        )
        assert code == 0 and "has been removed" in said, said
        if how == "drained":
            assert time.time() - before < 45, "it did not wait for the lease"
            assert "(1 left)" in said, said
        if how == "forced":
            assert "when the worker's lease expires" in said, said
        assert "w1" not in members.members()
        wait_for("the tasks to live elsewhere", lambda: all(len(lives(log)) >= 2 for log in logs), 120)
        last = [max(end for _, end in lives(log).values()) for log in logs]
        wait_for("them to go on", lambda: all(lives(log) and max(end for _, end in lives(log).values()) > at + 1
                                              for log, at in zip(logs, last)), 60)  # fmt: skip
        for log in logs:
            first, second = never_two_at_once(log)
            assert first.split(".")[0] != second.split(".")[0], "another node"
        if how == "drained":
            assert [sdk.get_task("j", f"t{n}").execution_info.requeue_count for n in range(2)] == [1, 1]
    finally:
        for name in members.running:
            print(f"--- {name}\n{members.log(name)[-4000:]}")
        members.end()


def test_who_gets_nothing(members):
    members.found()
    # A stranger has no token; one that is none, or cut short, says so by itself.
    with promise(RIGHTS_ARE_KEPT):
        assert "--join TOKEN" in members.refused("stranger")
        assert "no join token" in members.refused("stranger", "--join", "let-me-in")
    good = members.token()
    with promise(RIGHTS_ARE_KEPT):
        assert "not copied whole" in members.refused("stranger", "--join", good[:-3])
    # For the other role.
    for_a_coordinator = members.token("--role", "coordinator")
    with promise(RIGHTS_ARE_KEPT):
        assert "for a coordinator" in members.refused("stranger", "--join", for_a_coordinator)
        code, said = members.run("coordinator", "--data-dir", str(members.data("c2")), "--join", good)
        assert code != 0 and "the token is for a worker" in said
    # Expired by the cluster's clock.
    short = members.token("--expires", "1s")
    states = lambda: {token["state"] for token in members.operate("token", "list")["tokens"]}  # noqa: E731
    wait_for("the expiry", lambda: "expired" in states(), 30)
    with promise(RIGHTS_ARE_KEPT):
        assert "TokenExpired" in members.refused("late", "--join", short)
    # Revoked.
    made = members.operate("token", "create", "--note", "for nobody")
    members.operate("token", "revoke", made["id"])
    with promise(RIGHTS_ARE_KEPT):
        assert "TokenRevoked" in members.refused("revoked", "--join", made["token"])
    # Used up, also by a copy of a folder under another identity.
    members.worker("w1", "--join", good)
    joined(members, "w1")
    with promise(RIGHTS_ARE_KEPT):
        assert "TokenUsedUp" in members.refused("second", "--join", good)
    # Another cluster's token leads to another cluster.
    other = Members()
    try:
        other.found()
        foreign = other.token()
        members.running["w1"].send_signal(signal.SIGINT)
        members.running["w1"].wait(60)
        with promise(RIGHTS_ARE_KEPT):
            said = members.refused("w1", "--join", foreign)
            assert "belongs to cluster" in said
            assert set(other.members()) == {"c1"}, "whoever is refused by its own folder was not let in"
    finally:
        other.end()
    assert set(members.members()) == {"c1", "w1"}
    code, said = members.run("host", "remove", "nobody", "--data-dir", str(members.data("c1")))
    assert code != 0 and "host list" in said
    code, said = members.run("host", "remove", "c1", "--data-dir", str(members.data("c1")))
    assert code != 0 and "LastCoordinator" in said


def test_init_says_the_next_command_and_is_not_repeated(members):
    said = members.ok("init", "--data-dir", str(members.data("c1")))
    assert f"lote coordinator --data-dir {members.data('c1')}" in said
    code, said = members.run("init", "--data-dir", str(members.data("c1")))
    assert code != 0 and "already contains a cluster" in said
    for name in ("cluster.json", "account.json"):
        assert (members.data("c1") / name).stat().st_mode & 0o077 == 0, f"{name} is readable by others"
    code, said = members.run("up", "--data-dir", str(members.data("c1")))
    assert code != 0 and "lote coordinator" in said
    code, said = members.run("coordinator", "--data-dir", str(members.home / "empty"))
    assert code != 0 and "lote init" in said
    shutil.rmtree(members.home / "empty")


def test_https_beyond_loopback(members):
    endpoints = members.found("--advertise=localhost", batch="0.0.0.0:0", blob="0.0.0.0:0")
    assert endpoints.batch_url.startswith("https://localhost:")
    assert endpoints.blob_url.startswith("https://localhost:")
    assert [member["name"] for member in members.operate("host", "list")["members"]] == ["c1"]
    # The certificate is also for the name of the machine, whatever is advertised.
    trusting = ssl.create_default_context(cafile=members.data("c1") / "ca.pem")
    with socket.create_connection(("127.0.0.1", urlsplit(endpoints.batch_url).port)) as connection:
        trusting.wrap_socket(connection, server_hostname=socket.gethostname()).close()


def test_a_pool_learns_of_every_change_in_a_burst(members):
    """Removing the worker removes all its nodes in one command, far more than an actor's mailbox holds."""
    nodes = 200
    sdk = sdk_module.load(members.found())
    offer = [f"--cores={nodes}", f"--memory={2048 * nodes}"]
    members.start("w1", "worker", f"--data-dir={members.data('w1')}", "--name=w1", *offer, "--join", members.token())
    sdk.create_pool(sdk.pool("p", nodes=nodes))

    def nodes_asking():
        return (members.operate("inspect", "pool", "p")["group"] or {}).get("nodesAsking")

    wait_for("all nodes to ask for tasks", lambda: nodes_asking() == nodes, 60)
    members.operate("host", "remove", "w1")
    wait_for("the pool's actor to forget all nodes", lambda: nodes_asking() == 0, 30)
