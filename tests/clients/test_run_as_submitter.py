"""With `--task-users people`, a job submitted with `--here` runs as its submitter, and never as a claimed user."""

from __future__ import annotations

import json
import os
import shutil
import socket
import subprocess
from pathlib import Path

import pytest
from azure.storage.blob import BlobServiceClient
from harness.promises import RIGHTS_ARE_KEPT, promise
from harness.submissions import SUBMISSIONS, submission
from harness.submitter import ann, cluster, folder, lote
from harness.unix_users import new_user_id
from lote_cluster import Cluster, wait_for
from raw import RawBatch
from typed import typed

__all__ = ["ann", "cluster", "folder"]
pytestmark = [pytest.mark.once, pytest.mark.skipif(os.getuid() != 0, reason="other users are root's to become")]

SOCKETS = Path("/run/lote")


def test_who_submits_is_who_runs(cluster, folder, ann):
    team = new_user_id()
    count = ["sh", "-c", "id; wc -l < data.txt | tee result.txt"]
    ran = lote(cluster, folder, ann, "run", "--here", "--", *count, groups=[team])
    assert ran.returncode == 0, ran.stderr
    # Groups of the system are the machine's to give, and its list has her in none.
    groups = [group.split("(")[0] for group in ran.stdout.split("groups=")[1].split()[0].split(",")]
    with promise(RIGHTS_ARE_KEPT):
        assert f"uid={ann}" in ran.stdout and str(team) in groups and "27" not in groups, ran.stdout
    result = folder / "result.txt"
    assert (result.read_text().strip(), result.stat().st_uid) == ("2", ann)
    bound = lote(cluster, folder, ann, "run", "--here", "--", "grep", "NoNewPrivs", "/proc/self/status")
    with promise(RIGHTS_ARE_KEPT):
        assert bound.stdout.split() == ["NoNewPrivs:", "1"], "no set-user-ID program makes her task root"
    # By standard input, for each number, and with variables: none of it goes by files that others could change.
    script = "#!/usr/bin/env python3\nimport os\nprint(os.getuid(), os.environ['A'], 'LOTE_TEXT' in os.environ)\n"
    assert lote(cluster, folder, ann, "run", "--here", "--env", "A=b", input=script).stdout == f"{ann} b False\n"
    many = ["job", "submit", "--here", "--id", "many", "--array", "1-300", "--wait"]
    done = lote(cluster, folder, ann, *many, "--", "sh", "-c", "touch $LOTE_ARRAY_INDEX")
    assert "300 succeeded" in done.stdout, done.stderr
    assert {path.stat().st_uid for path in folder.glob("[0-9]*")} == {ann}


def test_a_colleagues_data_folder_is_used_only_by_name(cluster, folder, ann):
    theirs = folder / ".lote"
    theirs.mkdir(mode=0o755)
    shutil.copy(cluster.data_dir / "lote.env", theirs)
    (theirs / "lote.env").chmod(0o644)
    os.chown(theirs, new_user_id(), ann)

    def pools(*options: str, user: int = ann) -> subprocess.CompletedProcess:
        program = folder.with_name(folder.name + "-bin") / "lote"
        # Her commands could otherwise sign in through the worker of any cluster on this machine.
        hidden = ["unshare", "--mount", "sh", "-c", f'mount -t tmpfs none {SOCKETS} && exec "$@"', "sh"]
        command = [*hidden, "setpriv", f"--reuid={user}", program, "pool", "list", *options]
        variables = {"PATH": os.environ["PATH"], "HOME": str(folder)}
        return subprocess.run(command, cwd=folder, env=variables, capture_output=True, text=True, check=False)

    skipped = pools()
    with promise(RIGHTS_ARE_KEPT):
        assert skipped.returncode != 0 and skipped.stdout == ""
    assert skipped.stderr.count("belongs to another user") == 1
    for used in (pools("--data-dir", ".lote"), pools(user=0)):
        assert "mine" in used.stdout and used.stderr == ""


def test_her_schedule_runs_as_her_and_no_key_changes_its_command(cluster, folder, ann):
    options = ["--here", "--start-after", "1d", "--env", "A=b", "--file", "data.txt", "--stdout", "log"]
    made = lote(cluster, folder, ann, "schedule", "create", "hers", *options, input="echo $(id -u) $A")
    assert made.returncode == 0, made.stderr

    batch = RawBatch(cluster.endpoints)
    job = batch.send("GET", "/jobschedules/hers").json()["jobSpecification"]
    put = lambda job: batch.send("PUT", "/jobschedules/hers", body={"schedule": {}, "jobSpecification": job})
    with promise(RIGHTS_ARE_KEPT):
        assert put(job | {"jobManagerTask": job["jobManagerTask"] | {"commandLine": "id"}}).status == 400
        assert put(job | {"commonEnvironmentSettings": [{"name": "B", "value": "c"}]}).status == 400
    put(job).expect(200)

    cluster.lote("job", "wait", "hers:job-1")
    assert (folder / "log").read_text() == f"{ann} b\n"


def test_set_user_id_programs_work_in_her_folder_on_a_worker_with_nosuid(folder, ann):
    """Rootless podman needs `newuidmap`."""
    cluster = Cluster("nosuid", workers=1, variables={"LOTE_TASK_USERS": "people"})
    cluster.home.chmod(0o755)
    if subprocess.run(["mount", "--bind", "-o", "nosuid", cluster.home, cluster.home], check=False).returncode:
        cluster.remove()
        pytest.skip("this machine allows no mounts")
    try:
        cluster.start()
        cluster.lote("pool", "create", "mine", "--nodes", "1", "--wait")
        show = ["--", "grep", "NoNewPrivs", "/proc/self/status"]
        assert lote(cluster, folder, ann, "run", "--here", *show).stdout.split() == ["NoNewPrivs:", "0"]
        with promise(RIGHTS_ARE_KEPT):
            sent = lote(cluster, folder, ann, "run", "--here", "--file", "data.txt", *show)
            assert sent.stdout.split() == ["NoNewPrivs:", "1"]
        cluster.stop()
    finally:
        subprocess.run(["umount", "--lazy", cluster.home], check=True)
        cluster.remove()


def test_files_go_along_and_nobody_changes_them_on_the_way(cluster, folder, ann):
    (folder / "sent.txt").write_text("mine\n")
    show = ["--", "sh", "-c", 'id -u; cat "$AZ_BATCH_TASK_WORKING_DIR/sent.txt"']
    sent = lote(cluster, folder, ann, "run", "--here", "--file", "sent.txt", *show)
    assert sent.stdout == f"{ann}\nmine\n", sent.stderr
    # This one waits for its pool, and another holder of the key uses the time.
    submit = ["job", "submit", "--here", "--id", "changed", "--pool", "later", "--file", "sent.txt"]
    assert lote(cluster, folder, ann, *submit, *show).returncode == 0
    job = RawBatch(cluster.endpoints).send("GET", "/jobs/changed").json()
    (container,) = [item["value"] for item in job["metadata"] if item["name"] == "lote-files"]
    storage = BlobServiceClient.from_connection_string(cluster.endpoints.connection_string)
    storage.get_blob_client(container, "sent.txt").upload_blob("theirs\n", overwrite=True)
    cluster.lote("pool", "create", "later", "--nodes", "1")
    task = lambda: RawBatch(cluster.endpoints).send("GET", "/jobs/changed/tasks/1").json()
    ended = wait_for("the task", lambda: (one := task())["state"] == "completed" and one, timeout=60)
    with promise(RIGHTS_ARE_KEPT):
        assert ended["executionInfo"]["exitCode"] == 126
    said = RawBatch(cluster.endpoints).send("GET", "/jobs/changed/tasks/1/files/stderr.txt")
    assert b"changed on their way: sent.txt" in said.body
    cluster.lote("pool", "delete", "later")
    wait_for("its end", lambda: RawBatch(cluster.endpoints).send("GET", "/pools/later").status == 404)


def test_without_here_it_is_a_user_of_the_pool(cluster, tmp_path, ann):
    code, said, complained = typed(cluster.data_dir, tmp_path)("run", "--", "id", "-u")
    assert code == 0 and int(said) not in (0, ann), complained


def test_what_others_wrote_runs_as_who_retries_only_on_demand(cluster, folder, ann):
    """Whoever has the account's key can lay out a job and have it fail."""
    bob = new_user_id()
    folder.chmod(0o755)
    run = ["run", "--here", "--id", "theirs", "--", "sh", "-c", "id -u; exit 1"]
    assert lote(cluster, folder, ann, *run).returncode == 1
    retry = ["job", "retry", "theirs", "--wait"]
    asked = lote(cluster, folder, bob, *retry)
    with promise(RIGHTS_ARE_KEPT):
        assert asked.returncode == 1 and "id -u; exit 1" in asked.stderr and "--as-me" in asked.stderr
        assert "theirs-retry" not in cluster.lote("job", "list")
    for number, (user, more) in enumerate([(bob, ["--as-me"]), (ann, [])], 1):
        lote(cluster, folder, user, *retry, *more)
        assert cluster.lote("job", "cat", f"theirs-retry-{number}") == f"{user}\n"


def test_nobody_is_believed_who_only_says_who_they_are(cluster, folder, ann):
    """A voucher is good for the request and the person that it was given for."""
    batch = RawBatch(cluster.endpoints)
    peers = [host["peer"] for host in json.loads(cluster.lote("status", "--output", "json"))["hosts"]]
    (own,) = [SOCKETS / peer for peer in peers if (SOCKETS / peer).exists()]
    batch.send("POST", "/jobs", body={"id": "vouched", "poolInfo": {"poolId": "mine"}}).expect(201)
    with socket.socket(socket.AF_UNIX) as stream:
        stream.connect(str(own))
        stream.sendall(bytes(32))
        given = json.loads(b"".join(iter(lambda: stream.recv(65536), b"")))
    assert given["person"]["user"] == 0, "we are root here, whom nothing runs as"
    request = json.dumps(submission("forged", "mine", "id -u"))
    forged = {**given["person"], "user": ann, "name": "ann"}
    for voucher in (given, {**given, "person": forged}):
        refused = batch.send("POST", SUBMISSIONS, body={"request": request, "voucher": voucher})
        with promise(RIGHTS_ARE_KEPT):
            assert refused.status == 403 and b"not signed" in refused.body
    # A name in a request is that of an account of the pool.
    named = {"id": "2", "commandLine": "id -u", "userIdentity": {"username": "ann"}}
    batch.send("POST", "/jobs/vouched/tasks", body=named).expect(201)
    failed = lambda: json.loads(cluster.lote("job", "failures", "vouched", "--output", "json"))["groups"]
    (group,) = wait_for("the refusal", failed)
    assert "no user account `ann`" in group["said"]


def test_a_worker_of_somebody_else_is_named(folder, ann):
    """Whoever types `--here` means themselves, and not whose worker it is."""
    data = folder / "own"
    up = [str(folder.with_name(folder.name + "-bin") / "lote"), "up", "--data-dir", str(data)]
    ports = ["--batch-port=0", "--blob-port=0", "--ready-file", str(folder / "ready"), "--workers=1"]
    process = subprocess.Popen([*up, *ports], user=ann, group=ann, extra_groups=[], cwd=folder)
    try:
        wait_for("the cluster", (folder / "ready").exists)
        lote = typed(data, folder)
        assert lote("pool", "create", "mine", "--nodes", "1", "--wait")[0] == 0
        code, _, complained = lote("run", "--here", "--", "true")
        assert code == 1 and f"run tasks as {ann}, not as you" in complained
    finally:
        process.terminate()
        process.wait()
