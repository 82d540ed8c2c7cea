"""Each user has their own limits, and cannot see the jobs or files of another user."""

from __future__ import annotations

import io
import os
import re
import socket
import urllib.parse
import zipfile
from pathlib import Path

import pytest
from harness.promises import RIGHTS_ARE_KEPT, promise
from harness.signed_in import Person, job, visit
from harness.unix_users import new_user_id
from lote_cluster import Cluster, wait_for
from raw import RawBatch

pytestmark = pytest.mark.once

ROOT = Path(__file__).parents[2]
BLOCK = {"x-ms-blob-type": "BlockBlob"}
MARKER = "zqmarker"


@pytest.fixture
def shared(tmp_path):
    cluster = Cluster("each", workers=1, cores=8, is_shared=True)
    try:
        cluster.start()
        cluster.lote("pool", "create", "p", "--nodes", "1", "--slots", "4", "--wait")
        yield cluster, *(Person(cluster, tmp_path, name, new_user_id()) for name in ("anna", "ben"))
        cluster.stop()
    finally:
        cluster.remove()


def test_a_person_at_a_limit_stops_no_other(shared):
    cluster, anna, ben = shared
    for name, most in {"open-jobs": "2", "waiting-tasks": "300", "storage": "1M"}.items():
        cluster.lote("limit", "set", name, "--each", most)
    held = lambda person, *more: person("job", "submit", "--hold", *more, "--", "true")
    assert held(anna, "--id", "many", "--array", "1-299")[0] == 0
    assert "`anna` would have 301 waiting tasks, but the limit `waiting-tasks`" in held(anna, "--array", "1-2")[2]
    assert held(anna)[0] == 0
    cluster.stop()
    cluster.ports |= {"batch": anna.raw.address.port, "blob": anna.storage.address.port}
    cluster.start()
    assert "the limit `open-jobs` allows each user 2" in anna("slurm", "sbatch", "--wrap", "true")[2]
    assert "`open-jobs`" in anna("schedule", "create", "nightly", "--", "true")[2]
    assert "`waiting-tasks`" in anna.send("POST", "/jobs/many/tasks", {"id": "t", "commandLine": "true"}).message
    assert held(ben, "--array", "1-300")[0] == 0
    assert anna("job", "cancel", "many")[0] == 0
    wait_for("room in her queue", lambda: held(anna, "--array", "1-299")[0] == 0)

    for person, name in ((anna, "/hers"), (ben, "/his")):
        assert person.store("PUT", f"{name}?restype=container").status == 201
        for _ in range(2):
            assert person.store("PUT", f"{name}/a", bytes(700_000), **BLOCK).status == 201
        for path in ("b", "b?comp=block&blockid=YQ%3D%3D"):
            refused = person.store("PUT", f"{name}/{path}", bytes(700_000), **BLOCK)
            assert refused.status == 403 and b"the limit `storage`" in refused.body
    assert re.search(r"anna +allowed +2 +300 ", cluster.lote("person", "list"))
    cluster.lote("limit", "remove", "waiting-tasks")
    assert "`storage`" in ben("run", "--store", "out", "--", "sh", "-c", "head -c 700000 /dev/zero > out")[2]


def test_connections_are_counted_for_each_person(shared, gate):
    cluster, anna, ben = shared
    cluster.lote("limit", "set", "connections", "--each", "70")
    cluster.lote("limit", "set", "shells", "--each", "0")
    server, kept = socket.create_server(("127.0.0.1", 0), backlog=200), []

    def connects(person, name: str) -> bool:
        kept.append(socket.create_connection((person.raw.address.hostname, person.raw.address.port), 30))
        kept[-1].sendall(
            f"GET /lote/jobs/{name}/tasks/1/ports/{server.getsockname()[1]} HTTP/1.1\r\nHost: lote\r\n"
            f"Authorization: Bearer {person.token}\r\nConnection: upgrade\r\nUpgrade: websocket\r\n"
            "Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n".encode()
        )
        return kept[-1].recv(12) == b"HTTP/1.1 101"

    for person, name in ((anna, "hers"), (ben, "his")):
        assert person("job", "submit", "--id", name, "--", *gate.words)[0] == 0
        wait_for("the task", lambda person=person, name=name: "of memory" in visit(person)(f"/jobs/{name}/1"))
    try:
        assert [connects(anna, "hers") for _ in range(71)] == [True] * 70 + [False]
        assert connects(ben, "his")
        assert "the limit `shells`" in ben.send("GET", "/lote/jobs/his/tasks/1/terminal?rows=9&columns=9&").message
        kept[0].close()
        wait_for("a free connection", lambda: connects(anna, "hers"))
    finally:
        for one in (server, *kept):
            one.close()


def test_who_has_left_is_shut_out_and_a_namesake_inherits_nothing(shared, tmp_path):
    cluster, anna, ben = shared
    operator = RawBatch(cluster.endpoints)
    job(anna, "old")
    plan = {"schedule": {"doNotRunUntil": "2099-01-01T00:00:00Z"}, "jobSpecification": {"poolInfo": {"poolId": "p"}}}
    anna.send("POST", "/jobschedules", {"id": "nightly", **plan}).expect(201)
    grant = anna.send("POST", "/lote/storage/results", {"container": "hers"}).expect(200).json()["query"]
    write = lambda: anna.storage.send_bytes("PUT", f"/{anna.raw.account}/hers/a?{grant}", b"secret", BLOCK).status
    assert write() == 201
    link, browser = urllib.parse.urlsplit(anna("storage", "link", "hers/a")[1].strip()), visit(anna)
    read = lambda: anna.storage.send_bytes("GET", f"{link.path}?{link.query}", None, {}).status
    assert read() == 200 and "secret" in browser("/jobs/old/t")

    assert ben("person", "remove", "anna")[0] == 1
    assert "Logins revoked: 2. Schedules ended: 1. Jobs cancelled: 1." in cluster.lote("person", "remove", "anna")
    with promise(RIGHTS_ARE_KEPT):
        assert anna.send("GET", "/jobs").status >= 400 and "secret" not in browser("/jobs/old/t")
        assert (read(), write()) == (403, 403)
    for path in ("/jobs/old", "/jobschedules/nightly"):
        wait_for("the end", lambda path=path: operator.send("GET", path).json()["state"] == "completed")

    cluster.lote("person", "allow", "anna")
    new, old = (
        Person(cluster, tmp_path / "new", "anna", new_user_id()),
        Person(cluster, tmp_path / "old", "anna", anna.user),
    )
    job(new, "new")
    with promise(RIGHTS_ARE_KEPT):
        assert anna.send("GET", "/jobs").status >= 400
        for person, own, other in ((new, "new", "old"), (old, "old", "new")):
            assert person("job", "cat", own, "t")[1] == "secret\n"
            assert "with another user id" in person("job", "cat", other, "t")[2]
        assert (new.store("GET", "/hers/a").status, old.store("GET", "/hers/a").status) == (403, 200)
        # Her signature is not for the next container of that name.
        assert old.store("DELETE", "/hers?restype=container").status == 202
        assert (new.store("PUT", "/hers?restype=container").status, write()) == (201, 403)


@pytest.mark.skipif(os.getuid() != 0, reason="only root runs tasks as other users")
def test_a_preparation_and_a_package_are_closed_to_other_peoples_tasks(shared):
    _, anna, ben = shared
    packed = io.BytesIO()
    with zipfile.ZipFile(packed, "w") as package:
        package.writestr("said", "secret\n")
    (anna.folder / "tool.zip").write_bytes(packed.getvalue())
    assert anna("app", "package", "add", "tool", "1", "tool.zip", "--default")[0] == 0
    job(anna, "hers", jobPreparationTask={"commandLine": "sh -c 'echo secret > said'"})
    line = "sh -c 'grep secret $AZ_BATCH_APP_PACKAGE_tool/said $AZ_BATCH_JOB_PREP_WORKING_DIR/said'"
    task = {"id": "reads", "commandLine": line, "applicationPackageReferences": [{"applicationId": "tool"}]}
    anna.send("POST", "/jobs/hers/tasks", task).expect(201)
    anna("job", "wait", "hers")
    paths = re.findall("(.*):secret", anna("job", "cat", "hers", "reads")[1])
    with promise(RIGHTS_ARE_KEPT):
        assert ben("run", "--", "cat", *paths)[2].count("Permission denied") == 2


@pytest.mark.skipif(os.getuid() != 0, reason="only root runs tasks as other users")
def test_no_task_changes_a_package_whose_zip_lets_everyone_write(shared, tmp_path):
    cluster, _, ben = shared
    entry = zipfile.ZipInfo("tool")
    entry.external_attr = 0o100777 << 16
    with zipfile.ZipFile(tmp_path / "tool.zip", "w") as package:
        package.writestr(entry, "#!/bin/sh\necho original\n")
    cluster.lote("app", "package", "add", "tool", "1", str(tmp_path / "tool.zip"), "--default")

    job(ben, "his")
    line = "sh -c 'cd $AZ_BATCH_APP_PACKAGE_tool; echo echo changed >>tool; ./tool'"
    task = {"id": "writes", "commandLine": line, "applicationPackageReferences": [{"applicationId": "tool"}]}
    ben.send("POST", "/jobs/his/tasks", task).expect(201)
    ben("job", "wait", "his")
    with promise(RIGHTS_ARE_KEPT):
        assert ben("job", "cat", "his", "writes")[1] == "original\n"


def routes() -> set[str]:
    """Every path that the coordinator's code registers, so that a new route is searched without a change here."""
    crates = ("coordinator", "coordinator/console", "shared/api")
    files = [file for crate in crates for file in ROOT.glob(f"{crate}/src/**/*.rs")]
    code = {file: file.read_text().partition("#[cfg(test)]\nmod tests")[0] for file in files}
    found = {path for text in code.values() for path in re.findall(r'"(/(?:lote/|metrics)[\w/{}:.*-]*)"', text)}
    found |= set(re.findall(r"GET (/\S+)", (ROOT / "coordinator/src/api/batch/operations.txt").read_text()))
    pages = code[ROOT / "coordinator/console/src/lib.rs"].partition("match parts[..]")[2]
    for parts in re.findall(r"^ +\[(.*)\] =>", pages, re.MULTILINE):
        words = [part.split('"')[1] if '"' in part else "{}" for part in parts.split(", ") if part]
        found.add("/".join(["/lote/ui", *words]))
    return found


def filled(route: str, names: dict[str, str]) -> str:
    """Fills each parameter by its own name, or else by the part before it."""
    parts = route.split("/")
    for place, part in enumerate(parts):
        if part.startswith("{"):
            before = {names["job"]: "task", names["pool"]: "node", "nodes": "pool"}
            kind = before.get(parts[place - 1], parts[place - 1].removesuffix("s"))
            parts[place] = names.get(part.strip("{}").removesuffix("Id")) or names.get(kind, "stdout.txt")
    return "/".join(parts)


def test_no_route_page_or_command_shows_a_marker_to_another_person(shared):
    cluster, anna, ben = shared
    operator = RawBatch(cluster.endpoints)
    pair = [{"name": MARKER, "value": MARKER}]
    fails = {"commandLine": f"/{MARKER}", "environmentSettings": pair}
    files = {"resourceFiles": [{"autoStorageContainerName": MARKER, "blobPrefix": MARKER, "filePath": MARKER}]}
    url = f"{cluster.endpoints.blob_url.rstrip('/')}/{MARKER}?sig={MARKER}"
    output = {"filePattern": MARKER, "destination": {"container": {"containerUrl": url, "path": MARKER}}}
    task = fails | {"id": "1", "displayName": MARKER, "affinityInfo": {"affinityId": MARKER}}
    task["outputFiles"] = [output | {"uploadOptions": {"uploadCondition": "taskcompletion"}}]
    spec = {"displayName": MARKER, "metadata": pair, "commonEnvironmentSettings": pair, "poolInfo": {"poolId": "p"}}
    model = operator.send("GET", "/pools/p").json()
    pool = {name: model[name] for name in ("vmSize", "virtualMachineConfiguration")}
    extension = {"name": MARKER, "publisher": MARKER, "type": MARKER, "settings": {MARKER: MARKER}}
    pool["virtualMachineConfiguration"]["extensions"] = [extension]
    pool |= {"id": "q", "targetDedicatedNodes": 1, "metadata": pair, "startTask": fails | {"waitForSuccess": True}}
    operator.send("POST", "/pools", body=pool | {"userAccounts": [{"name": MARKER, "password": MARKER}]}).expect(201)
    jobs = {
        "ended": ({}, {"commandLine": f"sh -c 'echo {MARKER} | tee {MARKER} /dev/stderr; false'"}),
        "input": ({}, files),
        "image": ({}, {"containerSettings": {"imageName": MARKER, "containerRunOptions": MARKER}}),
        "user": ({}, {"userIdentity": {"username": MARKER}}),
        "prepared": ({"jobPreparationTask": fails, "jobReleaseTask": fails | files}, {}),
        "stuck": ({"poolInfo": {"poolId": "q"}}, {}),
    }
    for name, (of_job, of_task) in jobs.items():
        anna.send("POST", "/jobs", spec | of_job | {"id": name}).expect(201)
        anna.send("POST", f"/jobs/{name}/tasks", task | of_task).expect(201)
    plan = {
        "id": "plan",
        "displayName": MARKER,
        "metadata": pair,
        "schedule": {"doNotRunUntil": "2020-01-01T00:00:00Z"},
    }
    anna.send(
        "POST", "/jobschedules", plan | {"jobSpecification": spec | {"jobManagerTask": fails | {"id": "1"}}}
    ).expect(201)
    anna("job", "submit", "--id", "list", "--wait", "--cwd", f"/{MARKER}", "--", "echo", "{}", ":::", MARKER)
    anna("job", "submit", "--id", "array", "--hold", "--array", "1-200", "--", "echo", MARKER)
    assert (
        anna("slurm", "sbatch", "-H", "-J", "fit", "-A", "lab", "--comment", MARKER, "-o", MARKER, "--wrap", MARKER)[0]
        == 0
    )
    anna("job", "wait", "ended", "input", "image", "user")
    anna.send("POST", "/jobs/ended/terminate", {"terminateReason": MARKER}).expect(202)
    for name in ("prepared", "stuck"):
        wait_for("the failure", lambda name=name: MARKER in cluster.lote("show", name))

    paths, table = set(), routes()
    for one in operator.send("GET", "/jobs").json()["value"]:
        pool = one["executionInfo"]["poolId"]
        node = operator.send("GET", f"/pools/{pool}/nodes").json()["value"][0]["id"]
        names = {"job": one["id"], "task": "1", "number": "0", "pool": pool, "node": node, "new": "job"}
        paths |= {filled(route, names | {"schedule": "plan", "jobschedule": "plan"}) for route in table}
        paths |= {f"/lote/ui/jobs/{one['id']}?view={view}" for view in ("settings", "results")}
        paths.add(f"/lote/ui/new/job?like={one['id']}")

    def marked(person, paths) -> set[str]:
        browser = visit(person)

        def text(path: str) -> str:
            if path.startswith("/lote/ui"):
                return browser(path.removeprefix("/lote/ui"))
            return person.send("GET", path).body.decode(errors="replace")

        return {path for path in paths if MARKER in text(path)}

    known = {"/jobschedules/plan", "/jobs/ended/tasks/1", "/lote/inspect/tasks/input/1", "/lote/ui/jobs/ended/1"}
    assert marked(anna, known & paths) == known
    commands = ["status", "job list", "schedule list", "pool list", "node list q", "inspect pool q", "usage --by job"]
    commands += ["events", "events --audit", "slurm scontrol show job", "slurm sacct -aP -o JobName,Comment,WorkDir"]
    commands += [f"{command} {name}" for command in ("job tasks", "show") for name in ("list", "prepared")]
    with promise(RIGHTS_ARE_KEPT):
        assert marked(ben, paths) == set()
        assert [command for command in commands if MARKER in str(ben(*command.split()))] == []
    assert ben("slurm", "squeue", "-hn", "fit", "-o", "%j %a %D")[1] == "fit lab 1\n"


def test_the_console_copies_a_persons_job_with_its_variables(shared):
    _, anna, _ = shared
    anna("job", "submit", "--id", "first", "--wait", "--array", "1-2", "--env", "TEAM=blue", "--", "echo", "{}")
    assert "TEAM=blue" in visit(anna)("/new/job?like=first")


def test_too_much_is_refused_with_its_remedy(shared, monkeypatch):
    _, anna, _ = shared
    assert "at most 200 nodes" in anna("slurm", "sbatch", "-N300", "--test-only", "--wrap", "true")[2]
    for name in ("A", "B", "C"):
        monkeypatch.setenv(name, "x" * 100_000)
    assert "--export" in anna("slurm", "sbatch", "--wrap", "true")[2]
