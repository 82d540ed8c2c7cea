"""Records the data folder of a release: fills a `lote up`, and saves its folder and what clients read there.

Run it in this folder, with the release's own binary:

    LOTE_BIN=THE_BINARY_OF_THE_RELEASE PYTHONPATH=.. python released_data.py COMMIT

A new release gets a function in `ADDITIONS` that stores what no earlier release could. Nothing in the record may
expire, or depend on the machine. The keys in the archive belong to that cluster alone, and protect nothing.
"""

from __future__ import annotations

import hashlib
import json
import os
import shlex
import subprocess
import sys
import tarfile
import zipfile
from pathlib import Path

from blobs import Blobs
from harness.submissions import resources_of
from lote_cluster import Cluster, binary, wait_for
from raw import RawBatch

RECORDS = Path(__file__).resolve().parents[1] / "released"
ARCHIVE = "data.tar.xz"
CONTENTS = "data.json"
ARCHIVE_BYTES_MAX = 1_000_000
STAMPED_JOBS_ARCHIVE = RECORDS / "a6ab4321/stamped-jobs.tar.xz"
STAMPED_JOBS = [
    "copy --each lote:inputs --store '{.}.out' --store-in lote:out --shell 'cat {} >{.}.out'",
    "merge --after copy --input lote:out --store all --store-in lote:all --shell 'cat *.out >all'",
    "rows --app tool --env A=1 --table rows.csv --input lote:inputs/{file} --store {1}{2} sh tool/make.sh {1}{2}",
    "array --app tool --env A=1 --array 01-03 --input lote:inputs/ --store {} touch {}",
    "list --app tool --env A=1 --input lote:inputs/a --store {1}{2} touch {1}{2} ::: p q ::: 1",
]

# An archive does not keep the owners of files, so all tasks run as the worker's user.
CLUSTER_OPTIONS = {"workers": 1, "cores": 8, "variables": {"LOTE_TASK_USERS": "worker"}}
FAR_FUTURE = "2199-01-01T00:00:00Z"
MACHINE = {
    "vmSize": "standard_a1_v2",
    "virtualMachineConfiguration": {
        "imageReference": {"publisher": "canonical", "offer": "ubuntu", "sku": "22_04-lts"},
        "nodeAgentSKUId": "batch.node.ubuntu 22.04",
    },
}
# These members describe the running cluster and its addresses, and not what was stored.
TRANSIENT = {
    "allocationState",
    "allocationStateTransitionTime",
    "autoScaleRun",
    "currentDedicatedNodes",
    "nodeUrl",
    "odata.metadata",
    "taskRootDirectoryUrl",
    "url",
}
ADD_JOB_AS_ON_AZURE = """
import os, sys, urllib.request
url = os.environ["AZURE_BATCH_ENDPOINT"] + "/jobs?api-version=2024-07-01.20.0"
headers = {"Authorization": "Bearer " + os.environ["IDENTITY_HEADER"], "Content-Type": "application/json; odata=minimalmetadata"}
urllib.request.urlopen(urllib.request.Request(url, sys.argv[1].encode(), headers))
"""


class User:
    """Calls one cluster through Azure's interfaces and through the commands."""

    def __init__(self, cluster: Cluster):
        self.cluster = cluster
        self.batch = RawBatch(cluster.endpoints)
        self.storage = Blobs(cluster.endpoints).service
        self.folder = cluster.home / "project"
        self.folder.mkdir(exist_ok=True)

    def get(self, path: str):
        return self.batch.send("GET", path).expect(200).json()

    def post(self, path: str, body=None) -> None:
        answer = self.batch.send("POST", path, body=body)
        assert answer.status < 300, (path, answer)

    def lote(self, words: str, *more: str, code: int = 0) -> str:
        """Runs a command without the caller's variables, which jobs would store."""
        variables = {
            "HOME": str(self.cluster.home),
            "LOTE_DATA_DIR": str(self.cluster.data_dir),
            "PATH": os.defpath,
            "TZ": "UTC",
        }
        command = [binary(), *words.split(), *more]
        done = subprocess.run(
            command, check=False, cwd=self.folder, env=variables, input="", capture_output=True, text=True, timeout=60
        )
        assert done.returncode == code, (command, done.stdout, done.stderr)
        return done.stdout

    def sbatch(self, options: str, line: str = "true", code: int = 0) -> str:
        common = "slurm sbatch --parsable --partition lab --export NONE --chdir / --output /dev/null"
        return self.lote(f"{common} {options} --wrap", line, code=code).strip()

    def wait_until_completed(self, path: str) -> None:
        wait_for(f"the end of {path}", lambda: self.get(path)["state"] == "completed", 60)


def add_files(user: User) -> None:
    files = user.storage.create_container("files")
    files.upload_blob("words.txt", b"stored words\n", metadata={"language": "en"})
    files.upload_blob("año 1/50%.csv", b"")
    files.upload_blob("three-chunks", bytes(range(251)) * 9_000)
    files.upload_blob("appended", b"first\n", blob_type="AppendBlob").append_block(b"second\n")

    blocks = files.get_blob_client("blocks")
    for name in "ab":
        blocks.stage_block(name, name * 100)
    blocks.commit_block_list(["b", "a"])

    with zipfile.ZipFile(user.folder / "greeter.zip", "w") as package:
        package.writestr("greeting", "stored package\n")
    user.lote("app package add greeter 1 greeter.zip")
    user.lote("app set greeter --default-version 1")


def add_azure_resources(user: User) -> None:
    add_files(user)

    start = {"commandLine": "true", "waitForSuccess": True}
    user.post(
        "/pools", {"id": "slots", **MACHINE, "targetDedicatedNodes": 1, "taskSlotsPerNode": 4, "startTask": start}
    )
    formula = "$TargetDedicatedNodes = 0;"
    user.post("/pools", {"id": "empty", **MACHINE, "enableAutoScale": True, "autoScaleFormula": formula})

    in_slots = {"poolInfo": {"poolId": "slots"}}
    graph = {
        "id": "Graph",
        "usesTaskDependencies": True,
        "metadata": [{"name": "study", "value": "ñ"}],
        "commonEnvironmentSettings": [{"name": "SEED", "value": "7"}],
        "jobPreparationTask": {"commandLine": "true"},
        "jobReleaseTask": {"commandLine": "true"},
    }
    user.post("/jobs", graph | in_slots)
    for task in [
        {"id": "good", "commandLine": "true", "requiredSlots": 2},
        {"id": "bad", "commandLine": "false", "constraints": {"maxTaskRetryCount": 2}},
    ]:
        user.post("/jobs/Graph/tasks", task)
        user.wait_until_completed(f"/jobs/Graph/tasks/{task['id']}")
    user.post("/jobs/Graph/tasks", {"id": "blocked", "commandLine": "true", "dependsOn": {"taskIds": ["good", "bad"]}})

    # The test enables this job.
    user.post("/jobs", {"id": "disabled"} | in_slots)
    user.post("/jobs/disabled/disable", {"disableTasks": "wait"})
    reader = {
        "id": "reader",
        "commandLine": "sh -c 'cat words.txt $AZ_BATCH_APP_PACKAGE_greeter/greeting'",
        "resourceFiles": [{"autoStorageContainerName": "files", "blobPrefix": "words"}],
        "applicationPackageReferences": [{"applicationId": "greeter"}],
    }
    user.post("/jobs/disabled/tasks", reader)

    times = {"doNotRunUntil": FAR_FUTURE, "recurrenceInterval": "PT6H"}
    managed = {"jobManagerTask": {"id": "manager", "commandLine": "true"}} | in_slots
    user.post("/jobschedules", {"id": "often", "schedule": times, "jobSpecification": managed})
    user.lote("job submit --pool slots --id ended --array 1-2 --wait -- echo {}")
    user.lote("job submit --pool empty --id queued --array 5-15:5 --priority 3 -- echo {}")


def add_requests_and_accounts(user: User) -> None:
    user.lote("limit set licence 3")
    user.lote("account add guests --own")
    user.lote("job submit --pool slots --id sized --cores 1 --memory 300M --needs licence --wait -- true")
    user.lote("job submit --pool slots --id second --after queued:failed --time-limit 2h -- true")


def add_slurm_jobs(user: User) -> None:
    user.lote("pool create lab --machines --wait")
    user.lote("job submit --pool lab --id listed --keep --share --wait -- echo ::: x y")
    user.sbatch("--job-name failed --account physics --comment note --wait", "exit 7", code=7)
    held = user.sbatch("--job-name held --hold --time 90 --mem 200M")
    user.sbatch(f"--job-name chained --array 2-4:2 --dependency afterany:{held}")
    user.storage.get_blob_client("files", "blocks").acquire_lease()
    user.storage.get_blob_client("files", "three-chunks").set_standard_blob_tier("Cool")


def add_snapshots_and_steps(user: User) -> None:
    user.lote("pool set lab --default-time 3h --max-time 2d")
    user.lote("job submit --pool lab --id snapshot --here --bring always --hold -- ls")
    user.lote(f"job submit --pool lab --id gpu --gpus t4:1 --preemptible --begin {FAR_FUTURE} -- true")
    user.sbatch("--job-name steps --wait", '"$LOTE_PROGRAM" slurm srun --job-name only true')


def add_lending_and_tables(user: User) -> None:
    user.lote("pool set lab --lend --preemptible-qos scavenger --reclaim-idle 2h --keep-cores-per-gpu 2")
    times = f"--every 1d --start-after {FAR_FUTURE}"
    user.lote(f"schedule create nightly --pool lab {times} --gpus 1 --memory 2G --shell", "true | cat")

    (user.folder / "rows.csv").write_text("sample,depth\na b,1\nc,2\n")
    snapshot = "--here --bring always --sync *.ckpt --hold"
    user.lote(f"job submit --pool lab --id rows --name sheet {snapshot} --table rows.csv --shell", "echo {sample}")

    user.lote("job submit --pool lab --id resized --hold --cores 1 --time-limit 1h -- true")
    user.lote("job set resized --task-time-limit 3h --cores 2 --memory 1G --may-idle true")


def add_failure_limits_and_lines(user: User) -> None:
    user.lote("job submit --pool lab --id stops --array 1-4 --max-parallel 1 --max-failures 2 --wait -- false", code=1)
    user.lote("job submit --pool lab --id lines --hold :::", "echo a | cat", "echo b")


def add_systems_and_azure_names(user: User) -> None:
    (user.folder / "tool").mkdir()
    (user.folder / "tool/settings").write_text("from a folder\n")
    user.lote("app package add tool 1.0 tool --default")
    user.lote("pool create system --nodes 0 --app tool --start true --os", "ubuntu 22.04")
    user.lote("pool create scaled --app tool:1.0 --autoscale", "$TargetDedicatedNodes = 0;")
    user.lote("submit --pool system --id packaged --app greeter --input files/words.txt --store *.out -- true")

    job = json.dumps({"id": "proxied", "poolInfo": {"poolId": "empty"}})
    user.lote("azure --", sys.executable, "-c", ADD_JOB_AS_ON_AZURE, job)


def add_stored_jobs_and_quotas(user: User) -> None:
    files = "--each lote:files/*.txt --store {.}.sum --store-in lote:sums"
    user.lote(f"submit --pool slots --id stored --resume --wait {files} --shell", "cksum {} > {.}.sum")
    user.lote("submit --pool empty --id merge --after stored --input lote:sums/ --store all --shell", "ls > all")
    user.lote("limit set cores 3 --account guests")


def add_recipes(user: User) -> None:
    files = "--each lote:files/*.txt --input common=lote:sums/ --store {1.}-{2}.sum --store-in lote:pairs"
    command = "cat {1} common/* | cksum > {1.}-{2}.sum"
    user.lote(f"submit --pool slots --id pairs --resume --wait {files} --shell", command, ":::", "a", "b")


def add_stages(user: User) -> None:
    user.lote("make sizes --pool slots --each lote:files/*.txt --store {.}.size", "wc -c < {} > {.}.size")
    user.lote("make total --pool slots --input lote:sizes/ --store total", "cat *.size > total")


def add_local_stages(user: User) -> None:
    (user.folder / "texts").mkdir()
    for name in "abc":
        (user.folder / f"texts/{name}.txt").write_text(f"{name}\n")
    stage = "make local --pool slots --each texts/ --store {/.}.size"
    user.lote(stage, "wc -c < {} > {/.}.size")

    # The second run sets one result aside.
    (user.folder / "texts/c.txt").unlink()
    user.lote(stage, "wc -c < {} > {/.}.size")


def add_observed_stages(user: User) -> None:
    (user.folder / "numbers").mkdir()
    for number in "01":
        (user.folder / f"numbers/{number}").write_text(number)

    line = "n=$(cat {}); echo $((1 / n)) > {/}.inverse"
    user.lote("make inverse --pool slots --each numbers/ --skip-failed --store {/}.inverse", line)
    user.lote("make unobserved --pool slots --no-observe --store count", "echo 1 > count")


# What each release stores beyond the earlier ones, oldest first.
ADDITIONS = {
    "07d097f": add_azure_resources,
    "430dd06": add_requests_and_accounts,
    "8974e15": add_slurm_jobs,
    "7732dae": add_snapshots_and_steps,
    "5a9d32bd": add_lending_and_tables,
    "da4d1c04": add_failure_limits_and_lines,
    "c1bbbf64": add_systems_and_azure_names,
    "a6ab4321": add_stored_jobs_and_quotas,
    "d3852c45": add_recipes,
    "2086a74e": add_stages,
    "a077ad85": add_local_stages,
    "6313fcf9": add_observed_stages,
}


def releases_up_to(release: str) -> list[str]:
    releases = list(ADDITIONS)
    return releases[: releases.index(release) + 1]


def read_contents(user: User, release: str) -> dict:
    """What clients read of the things that `release` stores, by the path or the command that shows each."""
    contents = {}
    jobs = [job["id"] for job in user.get("/jobs")["value"]]
    for path in ["/applications", "/pools", "/jobschedules", "/jobs", *(f"/jobs/{job}/tasks" for job in jobs)]:
        contents |= {f"{path}/{item['id']}": item for item in user.get(path)["value"]}

    files = user.storage.get_container_client("files")
    for blob in files.list_blobs(include=["metadata"]):
        contents[f"files/{blob.name}"] = {
            "sha256": hashlib.sha256(files.download_blob(blob.name).readall()).hexdigest(),
            "modified": blob.last_modified.isoformat(),
            "lease": blob.lease.state,
            "isCool": blob.blob_tier == "Cool",
            **{name: blob[name] for name in ("blob_type", "etag", "metadata")},
        }

    if "430dd06" in releases_up_to(release):
        for command in ["limit list", "account list"]:
            contents[command] = json.loads(user.lote(f"{command} --output json"))
    if "8974e15" in releases_up_to(release):
        columns = "JobID,JobName,Account,Comment,State,ExitCode,Submit"
        for name in ["failed", "held", "chained", "steps"]:
            lines = user.lote(f"slurm sacct -anP -S 2000-01-01 -E 2100-01-01 -o {columns} --name {name}")
            contents[f"sacct {name}"] = lines.splitlines()
    if "7732dae" in releases_up_to(release):
        contents |= read_resources(user, "sized", "gpu")
        contents["sinfo"] = user.lote("slurm sinfo -h -p lab -o %l,%L")
    if "5a9d32bd" in releases_up_to(release):
        contents |= {"/lote/pools": user.get("/lote/pools")} | read_resources(user, "resized")
        for job in ["rows", "resized"]:
            overview = user.get(f"/lote/jobs/{job}/overview")
            contents[f"overview {job}"] = {name: overview[name] for name in ("name", "command", "timeLimitMs")}
    if "da4d1c04" in releases_up_to(release):
        paths = ["/lote/jobs/stops/failures", "/lote/jobs/Graph/failures"]
        contents |= {path: user.get(path) for path in paths}
    if "a6ab4321" in releases_up_to(release):
        contents |= {path: user.get(path) for path in ["/lote/jobs/stored/files", "/lote/jobs/merge/files"]}
        contents["stamp"] = user.storage.get_blob_client("sums", "words.sum").get_blob_properties().metadata
        # The cores and nodes in use depend on the machine.
        del contents["account list"]["resources"]["lote"]
    if "d3852c45" in releases_up_to(release):
        paths = ["/lote/jobs/pairs/files", "/lote/storage/provenance/pairs%2Fwords-a.sum"]
        contents |= {path: user.get(path) for path in paths}
    if "2086a74e" in releases_up_to(release):
        paths = ["/lote/jobs/sizes/files", "/lote/jobs/total/files", "/lote/storage/provenance/total%2Ftotal"]
        contents |= {path: user.get(path) for path in paths}
    if "a077ad85" in releases_up_to(release):
        paths = ["/lote/jobs/local/files", "/lote/storage/provenance/local%2Fa.size"]
        contents |= {path: user.get(path) for path in paths}
        contents["local stage"] = [blob.name for blob in user.storage.get_container_client("local").list_blobs()]
    if "6313fcf9" in releases_up_to(release):
        paths = ["/lote/jobs/inverse/files", "/lote/storage/provenance/inverse%2F1.inverse"]
        contents |= {path: user.get(path) for path in [*paths, "/lote/jobs/unobserved/files"]}
        lists = user.storage.get_container_client("lote-reads").list_blobs()
        contents["lists of reads"] = {blob.name: blob.size for blob in lists}
    return without_transient(contents)


def read_resources(user: User, *jobs: str) -> dict:
    """The records name these by a former route. It also showed the memory's growth, which none of the jobs has."""
    return {f"/lote/jobs/{job}/resources": resources_of(user.batch, job) | {"memoryGrowth": 0} for job in jobs}


def without_transient(value):
    if isinstance(value, dict):
        return {name: without_transient(member) for name, member in value.items() if name not in TRANSIENT}
    return value


def write_sources_of_stamped_jobs(user: User) -> None:
    (user.folder / "tool").mkdir()
    (user.folder / "tool/make.sh").write_text('touch "$1"')
    (user.folder / "rows.csv").write_text("name,file\nx,a\nx,b\ny,b\n")


def submit_stamped_jobs(user: User, options: str = "") -> None:
    """Submits or resumes a stored job for each source of tasks."""
    for job in STAMPED_JOBS:
        user.lote(f"submit {options} --resume --wait --pool p --id", *shlex.split(job))


def record_stamped_jobs() -> None:
    """Records the results of version 15, which have stamps but no recipes."""
    cluster = Cluster("released", **CLUSTER_OPTIONS)
    try:
        cluster.start()
        user = User(cluster)
        write_sources_of_stamped_jobs(user)
        (user.folder / "in").mkdir()
        for name in "ab":
            (user.folder / "in" / name).write_text(name)

        user.lote("pool create p --nodes 1 --slots 4 --wait")
        user.lote("storage cp in lote:inputs")
        user.lote("app package add tool 1 tool --default")
        submit_stamped_jobs(user)
        cluster.stop()
        save_data_folder(cluster, STAMPED_JOBS_ARCHIVE)
    finally:
        cluster.remove()


def save_data_folder(cluster: Cluster, path: Path) -> None:
    with tarfile.open(path, "w:xz") as archive:
        archive.add(cluster.data_dir, cluster.data_dir.name)
    assert path.stat().st_size <= ARCHIVE_BYTES_MAX


def record(release: str) -> None:
    folder = RECORDS / release
    folder.mkdir(exist_ok=True)
    cluster = Cluster("released", **CLUSTER_OPTIONS)
    try:
        cluster.start()
        for earlier in releases_up_to(release):
            ADDITIONS[earlier](User(cluster))
        cluster.stop()
        save_data_folder(cluster, folder / ARCHIVE)

        # Read after a restart, so that the record has what the release itself finds in the folder.
        cluster.start()
        contents = read_contents(User(cluster), release)
        cluster.stop()
    finally:
        cluster.remove()

    lines = [f"{json.dumps(name)}: {json.dumps(item, sort_keys=True)}" for name, item in sorted(contents.items())]
    (folder / CONTENTS).write_text("{\n" + ",\n".join(lines) + "\n}\n")


if __name__ == "__main__":
    record(sys.argv[1])
