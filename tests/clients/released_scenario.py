"""Fills a cluster, and calls the routes below `/lote` and every command with `--output json` of the last release.

These are pinned only in part:

- The two WebSockets up to their handshake. `test_shell_and_forward.py` tests what they carry.
- The two routes below `/lote/backup` by their status, because they answer with bytes.

These are not pinned:

- `lote azure` prints only what its program does.
- `lote run`, `lote shell` and `lote node cat` accept `--output json`, but print what a task wrote.
- `lote sim run` and `lote sim sweep` are those of another program, `lote-sim`.
- `lote logout --everywhere` and `lote login --token` without `--person` need a worker that is root.
- The routes of a snapshot's results and `lote job pull`, a task's `/guest`, and `/use` need mounts or measurements.
- The routes and commands of a single remote need an SSH server. Only the empty list of remotes is pinned.
- `lote sim replay` needs no cluster.
- `lote doctor` reports on the machine that it runs on, and `lote host reboot` needs a worker that may reboot it.
- `/lote/join` is on a port of its own, for members and not for programs.
"""

from __future__ import annotations

import os
import socket
import zipfile
from contextlib import contextmanager
from unittest import mock

from harness.gates import Gate
from harness.unix_users import path_with_user
from lote_cluster import wait_for
from member_processes import Members
from released_calls import Calls

#: The record calls its user `nobody`, but the machine's user of that name cannot sign in.
USER_ID = 60_000


def play() -> Calls:
    members = Members()
    try:
        members.found()
        calls = Calls(members)
        with Gate() as gate:
            calls.names["gate"] = gate.wait
            for part in PARTS:
                part(calls)
        return calls
    finally:
        members.end()


def hosts(c: Calls):
    c.names["token"] = c.lote("token create --role worker --note spare")["id"]
    c.lote("token revoke {token}")
    wanted = {"role": "worker", "uses": 5, "expiresSeconds": 3600, "note": "for workers"}
    c.names["token"] = c.route("POST /lote/tokens", wanted)["id"]
    c.route("DELETE /lote/tokens/{token}")
    # These come and go before there is a pool, so that they have no nodes to wait for.
    for name in ("w2", "w3"):
        c.members.worker(name, "--join", c.members.token("--role", "worker", "--uses", "2"))
    c.until("/lote/status", lambda status: [host["state"] for host in status["hosts"]] == ["joined"] * 2)
    c.names["peer"] = c.members.members()["w2"]["peer"]
    c.route("POST /lote/members/{peer}/trust", {"isTrusted": True})
    c.route("POST /lote/members/{peer}/maintenance", {"begins": True})
    c.route("DELETE /lote/members/{peer}?force=true")
    for verb in ("trust", "distrust", "drain --wait", "resume", "remove --force"):
        c.lote(f"host {verb} w3")
    options = ["--memory=4096", "--label=fast", "--task-users=worker"]
    c.members.worker("w1", "--join", c.members.token("--role", "worker"), *options)
    c.until("/lote/status", lambda status: ("w1", "joined") in [(one["name"], one["state"]) for one in status["hosts"]])
    c.route("GET /lote/tokens")
    c.lote("token list")


def pools(c: Calls):
    c.lote("pool create main --nodes 1 --slots 4 --wait")
    c.lote("pool create spare --nodes 0")
    c.lote("pool resize spare --nodes 1 --wait")
    c.names["node"] = c.look("/lote/inspect/pools/spare")["nodes"][0]["node"]
    c.route("POST /lote/nodes/reimage", {"isAllowed": True})
    c.lote("node allow-reimage no")
    c.until("/lote/inspect/nodes/spare/{node}", lambda node: node["state"] == "idle")
    c.route("POST /lote/nodes/spare/{node}", {"change": "disable", "tasks": "requeue"})
    c.route("POST /lote/nodes/spare/{node}", {"change": "enable"})
    ends = {"disable": "offline", "enable": "idle", "reboot": "idle", "reimage": "idle", "deallocate": "deallocated"}
    for verb, state in {**ends, "start": "idle"}.items():
        c.lote(f"node {verb} spare {{node}}")
        c.until("/lote/inspect/nodes/spare/{node}", lambda node, state=state: node["state"] == state)
    c.lote("pool delete spare")
    c.until("/lote/status", lambda status: len(status["pools"]) == 1)
    c.names["node"] = c.look("/lote/inspect/pools/main")["nodes"][0]["node"]


def limits(c: Calls):
    c.route("POST /lote/limits/licence", {"most": 2, "each": 1})
    c.route("POST /lote/limits/spare", {"most": 1, "each": "all"})
    c.route("DELETE /lote/limits/spare")
    c.lote("limit set spare 3 --each 2")
    c.lote("limit remove spare")
    c.route("POST /lote/turns", {"halfLifeHours": 12, "gpuCores": 8})
    c.lote("fairshare set --half-life 7d --gpu-cores 4")
    c.route("POST /lote/retention", {"keepMs": 86_400_000})
    c.lote("job retention 30d")


def storage(c: Calls):
    # Only a large file counts as the `input` of a task.
    (c.folder / "in.txt").write_text("some input\n" * 400_000)
    c.lote("storage cp in.txt lote:files/in.txt")
    c.lote("storage cp in.txt lote:files/deep/spare.txt")
    c.lote("storage cp lote:files/in.txt ./back.txt")
    c.lote("storage ls")
    c.lote("storage ls files")
    c.lote("storage rm files/deep/spare.txt")
    c.route("POST /lote/storage/links", {"container": "files", "blob": "in.txt", "expiresInSeconds": 3600})
    c.route("DELETE /lote/storage/links/files")
    c.lote("storage link files/in.txt")
    c.lote("storage link files --revoke")
    # The commands wait for their passes, so afterwards each kind of pass has its times.
    for verb in ("repair", "verify", "free", "status", "copies 1"):
        c.lote(f"storage {verb}")
    c.route("GET /lote/storage")
    for verb in ("verify", "repair", "free"):
        c.route(f"POST /lote/storage/{verb}", {})
    c.route("POST /lote/storage/copies", {"copies": 1})


def applications(c: Calls):
    with zipfile.ZipFile(c.folder / "app.zip", "w") as package:
        package.writestr("tool", "true")
    for name in ("tool 1", "tool 2", "tool 3", "spare 1"):
        c.lote(f"app package add {name} app.zip")
    c.route("POST /lote/applications/tool/versions/1", {"isDefault": True})
    c.route("POST /lote/applications/tool", {"defaultVersion": "1", "allowUpdates": True, "displayName": None})
    c.lote("app set tool --display-name Tool")
    c.route("GET /lote/applications")
    c.lote("app list")
    c.route("DELETE /lote/applications/tool/versions/2")
    c.lote("app package delete tool 3")
    c.lote("app package delete tool 1")
    c.lote("app package delete spare 1")
    c.route("DELETE /lote/applications/tool")
    c.lote("app delete spare")


def jobs_that_end(c: Calls):
    c.lote("job submit --id done --wait -- sh -c 'echo result > out.txt'")
    c.lote("job submit --id failed --wait --array 1-2 --retries 1 -- sh -c 'echo why >&2; exit 3'", fails=True)
    c.lote("job retry failed --id again")
    c.lote("job wait again", fails=True)
    c.lote("job wait done failed", fails=True)
    c.lote("job wait done")
    c.lote("job files done 1")
    c.lote("job collect done out.txt --to collected")
    c.lote("job last")
    c.lote("job delete again")
    c.lote("job submit --id cancelled --pool absent --array 1-2 -- true")
    c.lote("job cancel cancelled 1")
    c.lote("job cancel cancelled")
    c.until("/lote/inspect/jobs", lambda found: [job["state"] for job in found["jobs"]] == ["completed"] * 3)


@contextmanager
def shared_worker(c: Calls):
    """Adds a worker that serves all owners for a while, because `w1` serves only the operator."""
    c.members.home.chmod(0o755)
    name = f"shared{len(c.members.running)}"
    # A pool of machines gives only one worker of this machine a node.
    c.plain("host drain w1")
    c.members.worker(name, "--join", c.members.token(), "--task-users=own")
    c.until("/lote/status", lambda status: (name, "joined") in [(one["name"], one["state"]) for one in status["hosts"]])
    yield
    c.plain(f"host remove --force {name}")
    c.plain("host resume w1")


def job_of_a_person(c: Calls):
    """Without this job, every `owner`, `person` and `by` would be null."""
    login = c.route("POST /lote/logins", {"person": "nobody", "user": USER_ID, "account": None, "seconds": 3600})
    as_person = {"Authorization": f"Bearer {login['token']}"}
    c.route("GET /lote/whoami", headers=as_person)
    with shared_worker(c):
        c.plain("pool create lab --machines --wait")
        job = {"key": "owned", "id": "owned", "pool": "lab", "command": ["true"]}
        c.route("POST /lote/submissions", job, as_person)
        c.until("/lote/inspect/jobs/owned", lambda job: job["state"] == "completed")
        c.plain("pool delete lab")


def jobs_that_stay(c: Calls):
    c.lote("job submit --id running --array 1-3 --max-parallel 1 --needs licence --time-limit 1h -- {gate}")
    c.lote("job set running --priority 5 --max-parallel 1 --keep true")
    c.lote("job submit --id held --pool absent --input files -- true")
    c.lote("job submit --id later --after running -- true")
    c.lote("job hold held")
    c.lote("job release held")
    c.lote("job hold held")
    c.lote("job submit --id few --pool absent -- true")
    c.lote("job submit --id many --pool absent --after few --cores 1 --memory 100M --needs licence --array 1-3 -- true")
    c.route("GET /lote/jobs/many/array")
    c.plain("slurm sbatch --job-name=slurm --begin=now+1hour --time=10 --constraint=fast --wrap=true")
    c.until("/lote/inspect/tasks/running/1", lambda task: task["state"] == "running")


def broken_pool(c: Calls):
    c.lote("pool create broken --nodes 1 --start false")
    c.until("/lote/inspect/pools/broken", lambda pool: [one["state"] for one in pool["nodes"]] == ["starttaskfailed"])


def views(c: Calls):
    for path in (
        "status",
        "members",
        "partitions",
        "limits",
        "turns",
        "retention",
        "retention?keepMs=1",
        "usage?by=job",
        "audit?most=1000",
        "audit?most=100&job=held",
        "events?wait=0",
        "events?wait=0&job=failed",
        "inspect/jobs?most=50",
        "inspect/jobs?most=50&standing=failed",
        "inspect/jobs/running",
        "inspect/jobs/many",
        "inspect/tasks/done/1",
        "inspect/tasks/failed/1",
        "inspect/tasks/running/1",
        "inspect/tasks/running/2",
        "inspect/tasks/held/1",
        "inspect/pools/main",
        "inspect/pools/broken",
        "inspect/nodes/main/{node}",
    ):
        c.route(f"GET /lote/{path}")
    c.names["group"] = c.route("GET /lote/jobs/failed/failures")["groups"][0]["group"]
    c.route("GET /lote/jobs/failed/failures/{group}?after=0")
    c.route("GET /lote/inspect/jobs/absent", refused=True)
    c.route("GET /lote/jobs/absent/array", refused=True)
    for command in (
        "status",
        "host list",
        "pool list",
        "node list main",
        "limit list",
        "usage",
        "usage --by job",
        "events",
        "events --audit",
        "job list",
        "job tasks failed",
        "job tasks running",
        "job failures failed",
        "job retention",
        "show running",
        "show many",
        "inspect task done 1",
        "inspect task failed 1",
        "inspect task running 2",
        "inspect task held 1",
        "inspect pool main",
        "inspect pool broken",
        "inspect node main {node}",
        "disk show",
    ):
        c.lote(command)


def web_sockets(c: Calls):
    upgrade = {
        "Connection": "Upgrade",
        "Upgrade": "websocket",
        "Sec-WebSocket-Version": "13",
        "Sec-WebSocket-Key": "dGhlIHNhbXBsZSBub25jZQ==",
    }
    terminal = {"rows": 24, "columns": 80, "term": "xterm"}
    shell = {"key": "shell", "id": "shell", "pool": "main", "command": ["sh", "-c", c.names["gate"]]}
    c.route("POST /lote/submissions", shell | {"terminal": terminal})
    c.until("/lote/inspect/tasks/shell/1", lambda task: task["state"] == "running")
    c.route("GET /lote/jobs/shell/tasks/1/terminal?rows=24&columns=80", headers=upgrade)
    with socket.create_server(("127.0.0.1", 0)) as server:
        c.names["port"] = server.getsockname()[1]
        c.route("GET /lote/jobs/running/tasks/1/ports/{port}", headers=upgrade)


def schedules(c: Calls):
    c.lote("schedule create distant --every 1d --start-after 2099-01-01T00:00:00Z --pool absent -- true")
    # The answer to this one is not kept, because its first job may or may not be in it.
    c.plain("schedule create nightly --every 1d --pool absent -- true")
    c.until("/jobschedules/nightly", lambda schedule: "recentJob" in schedule.get("executionInfo", {}))
    c.lote("schedule list")
    for verb in ("show", "change --every 2d", "disable", "enable", "end", "delete"):
        c.lote(f"schedule {verb} nightly")


def accounts(c: Calls):
    with shared_worker(c):
        c.route("POST /lote/accounts/second", {})
        c.lote("account add third --to third")
        c.plain("account add team")
    c.route("POST /lote/accounts/second/users/nobody", {})
    c.lote("account allow third nobody")
    c.route("GET /lote/accounts")
    c.lote("account list")
    c.route("DELETE /lote/accounts/second/users/nobody")
    c.route("DELETE /lote/accounts/second")
    c.lote("account disallow third nobody")
    c.lote("account remove third")


def keys(c: Calls):
    def use(key: str):
        c.raw.key = key
        # The coordinator writes the newest key into `lote.env` a moment later, and commands sign with that.
        wait_for("the key in lote.env", lambda: c.members.endpoints("c1").batch_key == key)

    c.names["key"] = c.route("GET /lote/account/keys")["keys"][0]["id"]
    second = c.route("POST /lote/account/keys", {})
    use(second["key"])
    c.route("DELETE /lote/account/keys/{key}")
    c.names["key"] = second["id"]
    use(c.lote("account key add")["key"])
    c.lote("account key list")
    c.lote("account key remove {key}")


def access(c: Calls):
    secret = c.route("POST /lote/access", {"name": "reader", "rights": "read", "days": 1})["token"]
    c.route("POST /lote/access", {"name": "brief", "rights": "job", "job": "running", "seconds": 3600})
    c.route("GET /lote/identity/token?resource=batch&client_id=lote", headers={"X-IDENTITY-HEADER": secret})
    c.route("GET /lote/identity/token", refused=True)
    c.lote("account token issue watcher --job running")
    c.route("GET /lote/access")
    c.lote("account token list")
    c.route("DELETE /lote/access/reader")
    c.lote("account token revoke watcher")
    c.route("GET /lote/whoami")
    c.lote("whoami")
    c.route("POST /lote/console", {"readOnly": True})
    c.lote("console --print")
    with mock.patch.dict(os.environ, PATH=path_with_user(c.folder, "nobody", USER_ID)):
        c.lote("login", input=c.lote("login --token --person nobody")["login"])
    c.lote("logout")


def upkeep(c: Calls):
    c.route("POST /lote/upgrade/hold", {})
    c.route("POST /lote/upgrade/release", {})
    for verb in ("hold", "status", "release"):
        c.lote(f"upgrade {verb}")
    c.lote("backup saved")
    c.route("GET /lote/backup/snapshot")
    c.names["chunk"] = next(file.name for file in (c.folder / "saved" / "content").rglob("*") if file.is_file())
    c.route("GET /lote/backup/chunks/{chunk}")
    c.lote("restore saved --data-dir restored")
    c.lote("recover --data-dir restored --force-single")
    c.lote("init --data-dir founded")


def job_control(c: Calls):
    c.route("POST /lote/submissions", {"key": "once", "id": "posted", "pool": "absent", "command": ["true"]})
    c.route("POST /lote/jobs/posted/start", {"hold": []})
    c.route("POST /lote/queue/cancel", {"filter": {"ids": ["posted"]}})
    c.route("POST /lote/jobs/failed/retry", {"job": "failed", "dryRun": True})
    c.route("POST /lote/jobs/running/tasks/1/signal", {"signal": 18, "to": "main"})
    c.route("POST /lote/folders/look", {"pool": "main"})
    for path in ("queue/jobs", "jobs/failed/runs", "jobs/failed/resume", "jobs/failed/table"):
        c.route(f"GET /lote/{path}")
    c.names["slurm"] = next(job["id"] for job in c.look("/lote/queue/jobs")["jobs"] if job["name"] == "slurm")
    c.route("POST /lote/jobs/{slurm}/label", {"comment": "a note"})
    c.route("GET /lote/jobs/{slurm}/script")
    c.route("GET /lote/jobs/done/folder")
    for command in ("job show failed", "job show later", "queue", "cancel few", "job signal running CONT"):
        c.lote(command)


def leases_and_users(c: Calls):
    c.route("POST /lote/lease", {"leaseMs": 60_000})
    c.route("POST /lote/clock", {})
    c.route("POST /lote/pools/main/rules", {})
    for verb in ("remove", "allow"):
        c.route(f"POST /lote/people/nobody/{verb}", {})
        c.lote(f"person {verb} nobody")
    for path in ("machines", "lease", "clock", "pools", "people"):
        c.route(f"GET /lote/{path}")
    for command in ("person list", "host lease", "host clock", "fairshare list", "pool set main --default"):
        c.lote(command)


def resized_jobs(c: Calls):
    c.lote("submit --id sized --name fit --hold --cores 1 --time-limit 1h --shell 'true | cat'")
    c.lote("submit --dry-run -- echo ::: a b")
    c.route("POST /lote/jobs/sized/needs", {"needs": {"timeLimitS": 7_200, "memoryMiB": 200}})
    c.route("POST /lote/jobs/sized/may-idle", True)
    c.lote("job set sized --task-time-limit 3h --may-idle false")
    for job in ("sized", "failed", "running"):
        c.route(f"GET /lote/jobs/{job}/overview")

    job = {"key": "nightly", "pool": "absent", "command": ["true"]}
    c.route("POST /lote/schedules", {"id": "daily", "times": {"everyS": 86_400}, "job": job})


def machines(c: Calls):
    worker = c.members.members()["w1"]
    c.names["peer"] = worker["peer"]
    c.route("GET /lote/machines/{peer}")
    c.lote("host show w1")
    c.route("POST /lote/members/{peer}/reboot", {"reason": "a new kernel"}, refused=True)
    c.route("POST /lote/backup/taken", {})
    c.route("POST /lote/restored/release", {})
    c.lote("job release --restored")
    c.lote("backup rotated --keep 2")


def job_histories(c: Calls):
    c.lote("submit --id twice --name flaky --retries 1 --max-failures 1 --wait -- false", fails=True)
    c.route("GET /lote/jobs/twice/history")
    c.route("GET /lote/jobs/twice/tasks/1/attempts")
    c.lote("queue --search flaky")

    (job,) = c.route("GET /lote/job-names?word=flaky")["byName"]
    c.route("POST /lote/clean-jobs", {"jobs": [job["number"]], "dryRun": True})
    c.lote("job clean --name flaky --yes")


def backup_schedules(c: Calls):
    c.lote("backup daily --every 1d")
    c.route("POST /lote/backup/schedule", {"coordinator": c.members.members()["c1"]["peer"], "event": "forget"})
    c.route("GET /lote/remotes")
    c.lote("remote list")


def pools_with_packages(c: Calls):
    (c.folder / "unpacked").mkdir()
    (c.folder / "unpacked/tool").write_text("true")
    c.lote("app package add unpacked 1.0 unpacked --default")
    c.lote("pool create system --nodes 0 --os 'ubuntu 22.04' --app unpacked")
    c.lote("pool set system --app unpacked:1.0 --start true")
    c.lote("pool create scaled --autoscale '$TargetDedicatedNodes = 0'")
    c.lote("submit --id packaged --pool system --app unpacked -- true")


def stored_jobs(c: Calls):
    files = "--each lote:files/*.txt --store {{.}}.sum --store-in lote:sums"
    command = "cksum {{}} > {{.}}.sum"
    submit = f"submit --id stored --resume --pool main {files} --shell '{command}'"
    c.lote(f"{submit} --wait")
    c.lote(f"{submit} --dry-run")
    c.lote("show stored")
    c.route("GET /lote/jobs/stored/files")

    folder = {"container": "sums", "prefix": ""}
    c.route("POST /lote/storage/stamps", {"job": "stored", "folder": folder, "from": ""})
    submission = {"key": "compared", "id": "stored", "pool": "main", "command": ["true"]}
    c.route("POST /lote/submissions/fingerprints", submission | {"stored": {"command": ["true"]}})


def teams(c: Calls):
    c.lote("limit set cores 3 --account team")
    c.lote("limit list --account team")
    c.lote("usage --by account")
    c.lote("limit remove cores --account team")


def recipes(c: Calls):
    files = "--each lote:files/*.txt --store {{1.}}-{{2}}.sum --store-in lote:pairs"
    submit = f"submit --id pairs --resume --pool main {files}"
    command = "cp {{1}} {{1.}}-{{2}}.sum"
    c.lote(f"{submit} --prune --wait -- {command} ::: a b")
    c.lote(f"{submit} --dry-run -- {command} ::: a")
    c.names["result"] = c.lote("storage ls lote:pairs")[0]["name"]
    c.lote("show lote:pairs/{result}")
    c.route("GET /lote/storage/provenance/pairs%2F{result}")

    submission = {"key": "planned", "id": "planned", "pool": "main", "command": ["true"]}
    c.route("POST /lote/submissions/plan", {"submission": submission | {"stored": {"command": ["true"]}}})

    (c.folder / "mirrored").mkdir()
    (c.folder / "mirrored/kept.txt").write_text("kept")
    c.lote("storage cp --delete mirrored lote:mirror")


def stages(c: Calls):
    first = "make sizes --pool main --each lote:files/*.txt --store {{.}}.size"
    c.lote(f"{first} -- 'wc -c <{{{{}}}} >{{{{.}}}}.size'")
    c.lote("make total --pool main --input lote:sizes/ --store total -- 'cat *.size >total'")

    # A changed input makes both stages outdated.
    (c.folder / "changed.txt").write_text("changed")
    c.lote("storage cp changed.txt lote:files/in.txt")
    c.lote("show total")
    c.route("GET /lote/jobs/total/files")
    c.route("GET /lote/status?ticket=new")


PARTS = (
    hosts,
    pools,
    limits,
    storage,
    applications,
    jobs_that_end,
    job_of_a_person,
    jobs_that_stay,
    broken_pool,
    views,
    web_sockets,
    schedules,
    accounts,
    keys,
    access,
    upkeep,
    job_control,
    leases_and_users,
    resized_jobs,
    machines,
    job_histories,
    backup_schedules,
    pools_with_packages,
    stored_jobs,
    teams,
    recipes,
    stages,
)
