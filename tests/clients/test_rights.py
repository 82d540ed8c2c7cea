"""What each user of a shared cluster may do: the table of `docs/guides/security.md`, by REST and by command."""

from __future__ import annotations

import json
import os
import re
import shlex
import urllib.error
import urllib.request
import zipfile

import pytest
from harness.promises import RIGHTS_ARE_KEPT, promise
from harness.signed_in import Person, job, visit
from harness.unix_users import new_user_id
from lote_cluster import Cluster, wait_for
from raw import RawBatch

pytestmark = pytest.mark.once


@pytest.fixture(scope="module")
def with_a_pool():
    cluster = Cluster("rights", workers=1, is_shared=True)
    try:
        cluster.start()
        cluster.lote("pool", "create", "p", "--nodes", "1", "--wait")
        yield cluster
    finally:
        cluster.remove()


@pytest.fixture
def shared(with_a_pool, tmp_path):
    """A cluster with a pool, and two people who are new to it."""
    return with_a_pool, *(Person(with_a_pool, tmp_path, name, new_user_id()) for name in ("anna", "ben"))


READS = ["/tasks/t/files/stdout.txt", "/tasks/t/files", "/tasks/t/subtasksinfo"]
# What changes a job, in an order in which each can be done.
CHANGES = [
    ("PATCH", "", {"maxParallelTasks": 3}),
    ("POST", "/disable", {"disableTasks": "wait"}),
    ("POST", "/enable", None),
    ("POST", "/tasks", {"id": "more", "commandLine": "true"}),
    ("DELETE", "/tasks/t", None),
    ("POST", "/terminate", None),
    ("DELETE", "", None),
]


def test_each_cell_by_rest(shared):
    cluster, anna, ben = shared
    operator = RawBatch(cluster.endpoints)
    job(anna, "hers")
    job(ben, "his", share=True)

    # Everyone sees what there is, and only those who may read it what is in it.
    for person, name, owner, may_read in [
        (anna, "hers", "anna", True),
        (ben, "hers", "anna", False),
        (anna, "his", "ben", True),
        (operator, "hers", "anna", True),
    ]:
        shown = person.send("GET", f"/jobs/{name}").expect(200).json()
        listed = {one["id"]: one for one in person.send("GET", "/jobs").json()["value"]}[name]
        task = person.send("GET", f"/jobs/{name}/tasks/t").expect(200).json()
        (in_list,) = person.send("GET", f"/jobs/{name}/tasks").json()["value"]
        for one in (shown, listed):
            assert (one["owner"], one["executionInfo"]["poolId"]) == (owner, "p")
            with promise(RIGHTS_ARE_KEPT):
                assert ("secret" in json.dumps(one)) == may_read, one
        for one in (task, in_list):
            assert one["state"] == "completed"
            with promise(RIGHTS_ARE_KEPT):
                assert ("secret" in json.dumps(one)) == may_read, one
        assert person.send("GET", f"/jobs/{name}/taskcounts").expect(200).json()["taskCounts"]["succeeded"] == 1
        with promise(RIGHTS_ARE_KEPT):
            assert person.send("GET", f"/lote/jobs/{name}/failures").status == (200 if may_read else 403)
            for path in READS:
                answer = person.send("GET", f"/jobs/{name}{path}")
                assert answer.status == (200 if may_read else 403), path
                if not may_read:
                    assert "belongs to `anna`" in answer.message and "lote job set hers --share true" in answer.message

    # Only the owner and operators change it; a program with a token of the account does not.
    made = operator.send("POST", "/lote/access", body={"name": "ci", "rights": "all", "days": 1}).expect(200).json()
    ci = {"Authorization": f"Bearer {made['token']}"}
    with promise(RIGHTS_ARE_KEPT):
        for method, path, body in CHANGES:
            refused = anna.send(method, f"/jobs/his{path}", body).expect(403, "InsufficientAccountPermissions")
            assert "belongs to `ben`" in refused.message
            assert operator.send(method, f"/jobs/his{path}", body=body, headers=ci, sign=False).status == 403, path
    assert operator.send("GET", "/jobs/his/tasks/t/files/stdout.txt", headers=ci, sign=False).status == 200
    for method, path, body in CHANGES:
        assert ben.send(method, f"/jobs/his{path}", body).status < 300, path
        assert operator.send(method, f"/jobs/hers{path}", body=body).status < 300, path

    # No one can give a job to another person.
    named = {"id": "other", "poolInfo": {"poolId": "p"}, "owner": "ben"}
    with promise(RIGHTS_ARE_KEPT):
        assert anna.send("POST", "/jobs", named).status == 400


def test_only_operators_run_the_cluster(shared):
    cluster, anna, _ = shared
    operator = RawBatch(cluster.endpoints)
    node = operator.send("GET", "/pools/p/nodes").json()["value"][0]["id"]
    urgent = {"id": "urgent", "poolInfo": {"poolId": "p"}, "priority": 1}
    refused = [
        ("POST", "/pools", {"id": "q", "vmSize": "standard_d1_v2"}),
        ("POST", "/pools/p/resize", {"targetDedicatedNodes": 0}),
        ("DELETE", "/pools/p", None),
        ("POST", f"/pools/p/nodes/{node}/disablescheduling", None),
        ("GET", f"/pools/p/nodes/{node}/files", None),
        ("POST", "/jobs", urgent),
    ]
    with promise(RIGHTS_ARE_KEPT):
        for method, path, body in refused:
            answer = anna.send(method, path, body).expect(403, "InsufficientAccountPermissions")
            assert "are for operators" in answer.message
        for page in ("members", "accounts", "access", "account/keys", "backup/snapshot"):
            assert anna.send("GET", f"/lote/{page}").status == 403, page
    anna.send("POST", "/jobs", {**urgent, "priority": -5}).expect(201)
    with promise(RIGHTS_ARE_KEPT):
        assert anna.send("PATCH", "/jobs/urgent", {"priority": 1}).status == 403
    operator.send("PATCH", "/jobs/urgent", body={"priority": 7}).expect(200)
    # What an operator has allowed may be sent back as it was read.
    anna.send("PATCH", "/jobs/urgent", {"priority": 7}).expect(200)
    anna.send("DELETE", "/jobs/urgent").expect(202)
    assert anna.send("GET", "/pools/p").expect(200).json()["id"] == "p"


def test_a_schedule_makes_jobs_for_its_owner(shared):
    _, anna, ben = shared
    once = {"doNotRunUntil": "2020-01-01T00:00:00Z"}
    plan = {"id": "nightly", "schedule": once, "jobSpecification": {"poolInfo": {"poolId": "p"}}}
    anna.send("POST", "/jobschedules", plan).expect(201)
    jobs = wait_for("a job", lambda: anna.send("GET", "/jobschedules/nightly/jobs").json()["value"])
    assert jobs[0]["owner"] == "anna"
    with promise(RIGHTS_ARE_KEPT):
        assert ben.send("POST", "/jobschedules/nightly/disable").status == 403
    anna.send("PATCH", "/jobschedules/nightly", {"jobSpecification": plan["jobSpecification"]}).expect(200)
    assert anna.send("GET", "/jobschedules/nightly").json()["jobSpecification"]["owner"] == "anna"
    anna.send("DELETE", "/jobschedules/nightly").expect(202)


def test_a_shared_job_keeps_its_sent_folder_private(shared):
    _, anna, ben = shared
    (anna.folder / "p").mkdir()
    (anna.folder / "p/code").touch(0o644)
    (anna.folder / "p/.env").touch(0o600)
    submit = ["submit", "-n", "--pool", "p", "--share", "--wait"]
    assert anna(*submit, "--id", "open", "--folder", "p", "--", "touch", "made")[0] == 0
    assert "wd/.env" in anna("job", "files", "open")[1]

    with promise(RIGHTS_ARE_KEPT):
        listing = ben("job", "files", "open")[1]
        assert "wd/made" in listing and ".env" not in listing, listing
        assert "private file p/.env" in anna(*submit, "--file", "p", "--", "true")[2]


def test_a_job_with_a_private_file_cannot_be_shared_later(shared):
    _, anna, ben = shared
    (anna.folder / "p").mkdir()
    (anna.folder / "p/code").touch(0o644)
    (anna.folder / "p/.env").touch(0o600)
    submit = ["submit", "-n", "--pool", "p", "--wait", "--resume", "--id"]
    anna(*submit, "closed", "--file", "p", "--", "test", "-s", "p/code")
    (anna.folder / "p/code").write_text("repaired")
    assert anna("retry", "closed", "--wait")[0] == 0
    assert anna(*submit, "public", "--share", "--file", "p/code", "--", "true")[0] == 0

    with promise(RIGHTS_ARE_KEPT):
        for run in ("closed", "closed-retry-1"):
            assert "sent a private file" in anna("job", "set", run, "--share", "true")[2]
            anna.send("PATCH", f"/jobs/{run}", {"share": True}).expect(409)
            assert ben("job", "files", run)[0] == 1
        assert "sent a private file" in anna(*submit, "public", "--file", "p", "--", "ls")[2]


def test_a_schedule_with_a_private_file_cannot_share_its_jobs_later(shared):
    _, anna, _ = shared
    (anna.folder / "p").mkdir()
    (anna.folder / "p/code").touch(0o644)
    (anna.folder / "p/.env").touch(0o600)
    code, _, said = anna("schedule", "create", "weekly", "--every", "7d", "--pool", "p", "--file", "p", "--", "true")
    assert code == 0, said

    job = anna.send("GET", "/jobschedules/weekly").json()["jobSpecification"]
    anna.send("PATCH", "/jobschedules/weekly", {"jobSpecification": job}).expect(200)
    with promise(RIGHTS_ARE_KEPT):
        answer = anna.send("PATCH", "/jobschedules/weekly", {"jobSpecification": job | {"share": True}})
        assert "sent a private file" in str(answer.expect(409).json())
    anna.send("DELETE", "/jobschedules/weekly").expect(202)


def test_a_retry_sends_no_file_that_has_become_private_to_a_shared_job(shared):
    _, anna, _ = shared
    (anna.folder / "p").mkdir()
    (anna.folder / "p/key").touch(0o644)
    anna("submit", "-n", "--pool", "p", "--wait", "--share", "--id", "opened", "--file", "p", "--", "false")

    (anna.folder / "p/key").write_text("secret")
    (anna.folder / "p/key").chmod(0o600)
    with promise(RIGHTS_ARE_KEPT):
        assert "sent a private file" in anna("retry", "opened")[2]


def test_containers_belong_to_people(shared):
    _, anna, ben = shared
    assert anna.store("PUT", "/hers?restype=container").status == 201
    block = {"x-ms-blob-type": "BlockBlob"}
    assert anna.store("PUT", "/hers/file", b"secret", **block).status == 201
    for method, path, content in [
        ("GET", "/hers/file", None),
        ("GET", "/hers?restype=container&comp=list", None),
        ("PUT", "/hers/file", b"mine"),
        ("DELETE", "/hers?restype=container", None),
    ]:
        with promise(RIGHTS_ARE_KEPT):
            refused = ben.store(method, path, content, **(block if content else {}))
            assert refused.status == 403 and b"belongs to `anna`" in refused.body, (method, path, refused.body)
    assert ben.store("PUT", "/his?restype=container").status == 201
    source = {"x-ms-copy-source": f"http://{ben.storage.address.netloc}/{ben.raw.account}/hers/file"}
    with promise(RIGHTS_ARE_KEPT):
        assert ben.store("PUT", "/his/copy", **source).status in (401, 403, 404)
        assert b"<Name>hers</Name>" not in ben.store("GET", "/?comp=list").body

    # Who makes a link lets others in.
    link = anna("storage", "link", "hers/file")[1].strip()
    with urllib.request.urlopen(link, timeout=30) as answer:
        assert answer.read() == b"secret"
    for words in (["hers/file"], ["hers", "--revoke"]):
        code, _, complaint = ben("storage", "link", *words)
        with promise(RIGHTS_ARE_KEPT):
            assert code == 1 and "belongs to `anna`" in complaint, complaint
    assert anna("storage", "link", "hers", "--revoke")[0] == 0
    with promise(RIGHTS_ARE_KEPT), pytest.raises(urllib.error.HTTPError, match="403"):
        urllib.request.urlopen(link, timeout=30)

    # Sharing lets others read, and changes nothing about whose it is.
    advice = re.search(r"with this command: lote (.*')", ben("storage", "ls", "hers")[2])
    code, _, complaint = anna(*shlex.split(advice[1]))
    assert code == 0, complaint
    assert ben.store("GET", "/hers/file").body == b"secret"
    with promise(RIGHTS_ARE_KEPT):
        assert ben.store("PUT", "/hers/file", b"mine", **block).status == 403
    assert ben.store("PUT", "/his/copy", **source).status == 202
    assert b"<Name>hers</Name>" in ben.store("GET", "/?comp=list").body


def test_packages_belong_to_people(shared):
    cluster, anna, ben = shared
    with zipfile.ZipFile(anna.folder / "tool.zip", "w") as zip:
        zip.writestr("said.txt", "hers")
    (ben.folder / "tool.zip").write_bytes((anna.folder / "tool.zip").read_bytes())
    code, _, complaint = anna("app", "package", "add", "tool", "1", "tool.zip", "--default")
    assert code == 0, complaint
    for arguments in (["package", "add", "tool", "2", "tool.zip"], ["package", "delete", "tool", "1"]):
        code, _, complaint = ben("app", *arguments)
        with promise(RIGHTS_ARE_KEPT):
            assert code != 0 and "belongs to `anna`" in complaint, complaint

    def uses(person, name):
        person.send("POST", "/jobs", {"id": name, "poolInfo": {"poolId": "p"}}).expect(201)
        command = "sh -c 'cat $AZ_BATCH_APP_PACKAGE_tool/said.txt'"
        task = {"id": "t", "commandLine": command, "applicationPackageReferences": [{"applicationId": "tool"}]}
        person.send("POST", f"/jobs/{name}/tasks", task).expect(201)
        ended = lambda: (one := person.send("GET", f"/jobs/{name}/tasks/t").json())["state"] == "completed" and one
        return wait_for("the task", ended)["executionInfo"]

    assert uses(anna, "with-hers")["exitCode"] == 0
    without = uses(ben, "without")
    with promise(RIGHTS_ARE_KEPT):
        assert "belongs to another person" in json.dumps(without["failureInfo"])
    shares = {"x-ms-meta-lote_share": "true"}
    packages = f"/lote-applications-{anna.user}"
    assert anna.store("PUT", f"{packages}?restype=container&comp=metadata", **shares).status == 200
    assert uses(ben, "with-shared")["exitCode"] == 0
    cluster.lote("app", "package", "delete", "tool", "1")


def test_the_next_user_of_an_id_gets_containers_of_her_own(shared, tmp_path):
    cluster, anna, _ = shared
    cleo = Person(cluster, tmp_path, "cleo", anna.user)
    for name, person in [("earlier", anna), ("later", cleo)]:
        with zipfile.ZipFile(person.folder / "tool.zip", "w") as zip:
            zip.writestr("said.txt", name)
        for line in (f"app package add {name} 1 tool.zip", f"submit --id {name} --wait --store out -- touch out"):
            code, _, complaint = person(*line.split())
            assert code == 0, complaint

    usual = f"lote-results-{anna.user}"
    assert f"{usual}-" in complaint
    with promise(RIGHTS_ARE_KEPT):
        assert cleo("storage", "ls", usual)[0] != 0
        assert "later" not in cluster.lote("storage", "ls", usual)


def test_each_cell_by_command(shared):
    cluster, anna, ben = shared
    (anna.folder / "data.txt").write_text("hers\n")
    (ben.folder / "data.txt").write_text("hers\n")
    for person, name in ((anna, "fit"), (ben, "fit2")):
        code, _, complaint = person(
            "job", "submit", "--id", name, "--wait", "--file", "data.txt", "--", "cat", "data.txt"
        )
        assert code == 0, complaint
    assert anna("job", "cat", "fit")[1] == "hers\n"
    jobs = {one["id"]: one for one in json.loads(ben("job", "list", "--output", "json")[1])["jobs"]}
    assert jobs["fit"]["owner"] == "anna"
    for arguments in (["cat", "fit"], ["files", "fit"]):
        code, _, complaint = ben("job", *arguments)
        with promise(RIGHTS_ARE_KEPT):
            assert code != 0 and "belongs to `anna`" in complaint, (arguments, complaint)
    changes = (
        ["set", "fit", "--max-parallel", "2"],
        ["hold", "fit"],
        ["cancel", "fit"],
        ["retry", "fit", "--tasks", "1"],
        ["delete", "fit"],
    )
    for arguments in changes:
        code, _, complaint = ben("job", *arguments)
        with promise(RIGHTS_ARE_KEPT):
            assert code != 0 and "belongs to `anna`" in complaint, (arguments, complaint)
    for arguments in (["pool", "create", "q", "--nodes", "1"], ["job", "submit", "--priority", "5", "--", "true"]):
        code, _, complaint = anna(*arguments)
        with promise(RIGHTS_ARE_KEPT):
            assert code != 0 and "for operators" in complaint, (arguments, complaint)
    code, _, complaint = anna("job", "set", "fit", "--share", "true")
    assert code == 0, complaint
    assert ben("job", "cat", "fit")[1] == "hers\n"
    with promise(RIGHTS_ARE_KEPT):
        assert ben("job", "delete", "fit")[0] != 0
    cluster.lote("job", "delete", "fit")


def test_the_console_offers_what_each_may_do(shared):
    _, anna, ben = shared
    job(anna, "seen")

    hers, his = visit(anna), visit(ben)
    assert "anna" in hers("") and "seen" in his(""), "everyone sees all jobs, with their owners"
    assert "Delete …" in hers("/jobs/seen") and "owner anna" in hers("/jobs/seen")
    with promise(RIGHTS_ARE_KEPT):
        assert "Delete …" not in his("/jobs/seen") and "belongs to `anna`" in his("/jobs/seen")
        for page in ("/jobs/seen/t", "/jobs/seen?view=settings", "/file/seen/t/stdout.txt?whole=yes", "/zip/seen"):
            assert "secret" not in his(page) and "belongs to `anna`" in his(page), page
    assert "secret" in hers("/file/seen/t/stdout.txt?whole=yes")
    assert "Start task" not in hers("/pools/p")
    assert ben.send("POST", "/lote/console", {"readOnly": True}).status == 400


def test_the_audit_log_has_who_did_what(shared):
    cluster, anna, ben = shared
    job(anna, "noted")
    cluster.lote("job", "set", "noted", "--priority", "3")
    anna.send("DELETE", "/jobs/noted").expect(202)
    entries = [
        json.loads(line)
        for line in cluster.lote("events", "--audit", "--job", "noted", "--output", "json").splitlines()
    ]
    deeds = [(entry["kind"], entry["by"], entry["action"]) for entry in entries]
    assert deeds == [
        ("person", "anna", "create job"),
        ("key", None, "change job"),
        ("person", "anna", "delete job"),
    ]
    assert "anna: delete job noted" in cluster.lote("events", "--audit")
    with promise(RIGHTS_ARE_KEPT):
        assert "noted" not in ben("events", "--audit")[1], "others see what they did, and what was done to their jobs"
    assert "delete job noted" in anna("events", "--audit")[1]


def test_nodes_and_forms_keep_secrets(shared):
    cluster, anna, ben = shared
    operator = RawBatch(cluster.endpoints)
    start = {"commandLine": "true", "environmentSettings": [{"name": "KEY", "value": "secret"}]}
    operator.send("PATCH", "/pools/p", body={"startTask": start}).expect(200)
    anna.send("POST", "/jobs", {"id": "fails", "poolInfo": {"poolId": "p"}}).expect(201)
    anna.send("POST", "/jobs/fails/tasks", {"id": "t", "commandLine": "/no/private-program"}).expect(201)
    nodes = lambda person: person.send("GET", "/pools/p/nodes").expect(200).body.decode()
    wait_for("the failure", lambda: "private-program" in nodes(anna))
    assert "secret" in nodes(operator)
    assert anna("job", "submit", "--id", "sweep", "--hold", "--array", "1-200", "--", "echo", "secret")[0] == 0
    with promise(RIGHTS_ARE_KEPT):
        assert "secret" not in nodes(anna) and "private-program" not in nodes(ben)
        assert "secret" in visit(anna)("/new/job?like=sweep") and "secret" not in visit(ben)("/new/job?like=sweep")


def test_a_mistyped_job_does_not_exist(shared):
    _, anna, _ = shared
    anna.send("POST", "/jobs/nosuch/terminate").expect(404, "JobNotFound")
    anna.send("DELETE", "/jobschedules/nosuch").expect(404, "JobScheduleNotFound")
    for words in (["cat", "nosuch", "1"], ["cancel", "nosuch"], ["retry", "nosuch"]):
        code, _, complaint = anna("job", *words)
        assert code == 1 and "belongs to" not in complaint, complaint


def test_each_person_has_a_place_for_results(shared):
    _, anna, ben = shared
    store = ["job", "submit", "--wait", "--store", "out"]
    code, _, complaint = anna(*store, "--id", "stores", "--", "sh", "-c", "echo secret > out")
    assert code == 0 and f"lote:lote-results-{anna.user}" in complaint, complaint
    stored = f"/lote-results-{anna.user}/stores/1/out"
    assert anna.store("GET", stored).body == b"secret\n"
    with promise(RIGHTS_ARE_KEPT):
        assert ben.store("GET", stored).status == 403
        assert "belongs to `anna`" in ben(*store, "--store-in", f"lote-results-{anna.user}", "--", "true")[2]
        assert "people cannot create it" in ben(*store, "--store-in", "results", "--", "true")[2]
        for name in ("results", "lote-applications", f"lote-applications-{anna.user}"):
            refused = ben.store("PUT", f"/{name}?restype=container")
            assert refused.status == 403 and b"people cannot create it" in refused.body, name


def test_people_run_no_containers_in_a_pool_that_asks_for_none(shared):
    _, anna, _ = shared
    task = {"commandLine": "true", "containerSettings": {"imageName": "NO-IMAGE"}}
    for name, members in (("contained", {}), ("prepared", {"jobPreparationTask": task})):
        anna.send("POST", "/jobs", {"id": name, "poolInfo": {"poolId": "p"}, **members}).expect(201)
        anna.send("POST", f"/jobs/{name}/tasks", {"id": "t", **task}).expect(201)
    with promise(RIGHTS_ARE_KEPT):
        for path in ("/jobs/contained/tasks/t", "/jobs/prepared/jobpreparationandreleasetaskstatus"):
            wait_for("the refusal", lambda path=path: b"only in pools that have" in anna.send("GET", path).body)
    anna.send("DELETE", "/jobs/prepared").expect(202)


def test_names_are_text_in_the_commands_of_slurm(own_cluster, tmp_path):
    # On the shared cluster, the worker would identify the user of the tests as root.
    cluster = own_cluster("names", workers=1)
    cluster.start()
    anna = Person(cluster, tmp_path, "anna", new_user_id())
    cluster.lote("pool", "create", "p", "--nodes", "1")
    name = "fit\x1b[2J\nx"
    code, number, complaint = anna("slurm", "sbatch", "--parsable", "--hold", "-J", name, "--wrap", "true")
    assert code == 0, complaint
    for command in (
        ["squeue", "-ho", "%j", "-j"],
        ["sacct", "-XnP", "-o", "JobName", "-j"],
        ["scontrol", "-o", "show", "job"],
    ):
        (line,) = anna("slurm", *command, number.strip())[1].splitlines()
        assert "fit\\u{1b}[2J x" in line


def test_nobody_gets_no_login(with_a_pool):
    login = {"person": "nobody", "user": 65534, "seconds": 3600}
    with promise(RIGHTS_ARE_KEPT):
        assert "65534" in RawBatch(with_a_pool.endpoints).send("POST", "/lote/logins", body=login).expect(400).message


@pytest.mark.skipif(os.geteuid() != 0, reason="only root runs tasks as other users")
def test_a_users_file_in_a_folder_of_all_is_closed_to_other_users(shared):
    cluster, anna, ben = shared
    folder = cluster.home / "tmp"
    folder.mkdir()
    folder.chmod(0o1777)

    assert anna("run", "--pool", "p", "--shell", f"echo secret >{folder}/left")[0] == 0
    assert anna("run", "--pool", "p", "--", "cat", f"{folder}/left")[1] == "secret\n"
    with promise(RIGHTS_ARE_KEPT):
        assert "Permission denied" in ben("run", "--pool", "p", "--", "cat", f"{folder}/left")[2]
