"""Opens the larger data folders of a release with this build, and compares what clients read with the release's record.

xtask runs this as `larger_folders.py FOLDER`, where FOLDER is the release's folder in `LOTE_COMPAT`:

    killed.tar.xz      `c`, the data folder of a `lote up` after `kill -9`
    stopped.tar.xz     the same after an orderly stop
    expected.json.xz   the result of `read_contents` for these two
    cluster.tar.xz     a coordinator `a`, its worker `w`, and their backup `bk`
    cluster.json.xz    the result of `read_contents` for these
"""

from __future__ import annotations

import hashlib
import json
import lzma
import os
import re
import subprocess
import sys
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import parse_qsl, urlsplit

from blobs import Blobs, Container
from harness.submissions import resources_of
from lote_cluster import Endpoints, binary, wait_for
from member_processes import Members
from raw import RawBatch

#: The recorded worker looks for its coordinator at this address.
COORDINATOR_ADDRESS = "127.0.0.1:41733"
#: These members describe the running cluster and its addresses, and not what was stored.
TRANSIENT = {
    "allocationState",
    "allocationStateTransitionTime",
    "autoScaleRun",
    "currentDedicatedNodes",
    "currentLowPriorityNodes",
    "nodeInfo",
    "odata.metadata",
    "poolStats",
    "recentTasks",
    "resizeErrors",
    "stats",
    "url",
}


class Reader:
    """Reads a running cluster as a client does."""

    def __init__(self, data_dir: Path):
        self.data_dir = data_dir
        self.endpoints = Endpoints.read(data_dir / "lote.env")
        self.batch = RawBatch(self.endpoints)

    def get(self, path: str, query: dict[str, str] | None = None):
        return self.batch.send("GET", path, query).expect(200).json()

    def items(self, path: str) -> dict[str, dict]:
        """All pages of a list, by id."""
        page = self.get(path)
        items = page["value"]
        while link := page.get("odata.nextLink"):
            page = self.get(path, dict(parse_qsl(urlsplit(link).query)))
            items += page["value"]
        return {item["id"]: item for item in items}

    def containers(self) -> list[str]:
        return [container.name for container in Blobs(self.endpoints).service.list_containers()]

    def blobs(self, name: str) -> Iterator[tuple[str, dict]]:
        """Each blob of a container, with its hash and its headers."""
        storage = Blobs(self.endpoints)
        container = Container(storage, storage.service.get_container_client(name))
        for blob in container.names():
            with urllib.request.urlopen(container.blob_url(blob), timeout=60) as answer:
                headers = {header.lower(): value for header, value in answer.headers.items()}
                yield f"{name}/{blob}", headers | {"sha256": hashlib.sha256(answer.read()).hexdigest()}

    def lote(self, line: str) -> subprocess.CompletedProcess:
        variables = os.environ | {"LOTE_DATA_DIR": str(self.data_dir), "TZ": "UTC"}
        command = [binary(), *line.split()]
        return subprocess.run(command, env=variables, input="", capture_output=True, text=True, timeout=60, check=False)

    def shown(self, line: str):
        """A command's JSON, or `None` if it fails, as it does for things that an early release could not store."""
        done = self.lote(f"{line} --output json")
        return json.loads(done.stdout) if done.returncode == 0 else None

    def sacct(self, options: str) -> list[str]:
        return self.lote(f"slurm sacct -anP -S 2026-01-01 {options}").stdout.splitlines()


def read_contents(reader: Reader) -> dict:
    """What clients read. A member `since-N` has what cluster version N was the first to store."""
    jobs = reader.items("/jobs")

    def resources(*names: str) -> dict:
        # A former route also showed the memory's growth, which none of the jobs has.
        return {name: resources_of(reader.batch, name) | {"memoryGrowth": 0} for name in names if name in jobs}

    accounting = {}
    for line in reader.sacct("-X -o JobID,JobName,Partition,State,Submit,Timelimit,Comment"):
        job, _, columns = line.partition("|")
        accounting[job.partition("[")[0]] = columns

    contents = {
        "applications": reader.items("/applications"),
        "pools": reader.items("/pools"),
        "schedules": reader.items("/jobschedules"),
        "jobs": jobs,
        "tasks": {job: reader.items(f"/jobs/{job}/tasks") for job in jobs},
        "counts": {job: reader.get(f"/jobs/{job}/taskcounts")["taskCounts"] for job in jobs},
        "blobs": dict(blob for name in reader.containers() for blob in reader.blobs(name)),
        "since-9": {
            "accounts": reader.shown("account list"),
            "failures": reader.shown("job failures fell"),
            "limits": reader.shown("limit list"),
            "tokens": reader.shown("account token list"),
        },
        "since-10": {"sacct": accounting},
        "since-11": {
            "resources": resources("typed", "by-item"),
            "steps": reader.sacct("--name steps -o JobID,JobName,State,ExitCode"),
        },
        "since-12": {
            "resources": resources("rows", "changed"),
            "rules": reader.shown("pool set main"),
            "schedule": reader.shown("schedule show on-a-gpu"),
        },
        "since-13": {"failures": reader.shown("job failures gives-up"), "resources": resources("gives-up", "lines")},
    }
    text = re.sub(r"http://127\.0\.0\.1:\d+", "http://HOST", json.dumps(contents))
    return json.loads(text, object_hook=lambda found: {name: found[name] for name in found.keys() - TRANSIENT})


def differences(recorded, found, path: str = "") -> Iterator[str]:
    """A later build may add members, so only the recorded ones are compared."""
    if isinstance(recorded, dict) and isinstance(found, dict):
        for name, member in recorded.items():
            if name in found:
                yield from differences(member, found[name], f"{path}/{name}")
            else:
                yield f"{path}/{name} is missing"
    elif recorded != found:
        yield f"{path} was {recorded!r:.120} and is {found!r:.120}"


def start(members: Members, name: str, *arguments: str) -> Reader:
    env_file = members.data(name) / "lote.env"
    env_file.unlink(missing_ok=True)
    process = members.start(name, *arguments, "--data-dir", str(members.data(name)))

    wait_for(f"{name} to start", lambda: env_file.exists() or process.poll() is not None, 120)
    assert process.poll() is None, f"the folder does not open: {members.log(name)}"
    return Reader(members.data(name))


def start_coordinator(members: Members, name: str) -> Reader:
    any_ports = [f"--{interface}-bind=127.0.0.1:0" for interface in ("batch", "blob", "join")]
    return start(members, name, "coordinator", *any_ports, f"--p2p-bind={COORDINATOR_ADDRESS}")


def open_queue(members: Members) -> dict:
    return read_contents(start(members, "c", "up", "--batch-port=0", "--blob-port=0"))


def open_cluster(members: Members) -> dict:
    reader = start_coordinator(members, "a")
    members.start("w", "worker", "--data-dir", str(members.data("w")))
    contents = read_contents(reader)

    done = reader.lote("job submit --pool work --id afterwards --wait -- true")
    assert done.returncode == 0, f"the worker runs no task: {done.stdout}{done.stderr}"
    return contents


def open_backup(members: Members) -> dict:
    members.ok("restore", "bk", "--data-dir", str(members.data("restored")))
    return read_contents(start_coordinator(members, "restored"))


#: For each check: its archive, its record, and how it opens them.
CHECKS = {
    "killed": ("killed.tar.xz", "expected.json.xz", open_queue),
    "stopped": ("stopped.tar.xz", "expected.json.xz", open_queue),
    "cluster": ("cluster.tar.xz", "cluster.json.xz", open_cluster),
    "backup": ("cluster.tar.xz", "cluster.json.xz", open_backup),
}


def main(release: Path) -> int:
    has_failed = False
    for name, (archive, record, open_folders) in CHECKS.items():
        members = Members()
        try:
            # `tar` would need the program `xz`, which a small system lacks.
            packed = lzma.decompress((release / archive).read_bytes())
            subprocess.run(["tar", "--no-same-owner", "-xpf", "-"], input=packed, cwd=members.home, check=True)
            contents = open_folders(members)
        finally:
            members.end()

        found = list(differences(json.loads(lzma.decompress((release / record).read_bytes())), contents))
        print(f"{name}: {len(found)} differences", *found[:20], sep="\n  ")
        has_failed |= bool(found)
    return int(has_failed)


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1])))
