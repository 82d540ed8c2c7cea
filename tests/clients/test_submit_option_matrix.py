"""Every option of a job through every interface, with a key and as a person, in the first run and in a retry.

All parts that a way has go into one job, because parts that work alone have failed together.
"""

from __future__ import annotations

import json
import os
import subprocess
import urllib.parse
import urllib.request
from dataclasses import dataclass
from pathlib import Path

import pytest
from harness.owned_cluster import owned_cluster
from harness.signed_in import Person
from harness.unix_users import new_user_id
from lote_cluster import binary, wait_for
from raw import RawBatch

pytestmark = pytest.mark.once

#: The worker serves the first user who signs in under the owner's name.
USER_ID = new_user_id()
WAYS = ["run", "job submit", "schedule", "sbatch", "srun", "console"]


@dataclass(frozen=True)
class Refused:
    words: str
    reason: str


#: The way has no option for the part. The part comes by itself if its cell is an empty text.
NONE = None
NOT_SCHEDULED = "cannot be used with a schedule"
#: For each part, the line that the task prints, and how each of `WAYS` asks for the part.
TABLE = {
    "folder": ("folder {home}", "--here", "--here", "--here", "", "", NONE),
    "umask": ("umask 0027", "", "", "", "", "", NONE),
    "limits": ("files 999", NONE, NONE, NONE, "", "", NONE),
    "variable": ("variable b", *["--env A=b"] * 3, "--export=ALL,A=b", "--export=ALL,A=b", "variables=A%3Db"),
    "cores": ("cores 1", "--cores 1", "--cores 1", "--cores 1", "-c1", "-c1", "cores=1"),
    "files": ("sent along", "--file sent", "--file sent", "--file sent", NONE, NONE, NONE),
    "output": ("", "--stdout logs/out", "--stdout logs/out", "--stdout logs/out", "-o logs/out", NONE, NONE),
    "array": ("task 7", Refused("--array 7", "is for one task"), "--array 7", Refused("--array 7", NOT_SCHEDULED), "-a7", NONE, "many=numbers&numbers=7"),
    "time limit": ("", *["--time-limit 5m"] * 3, "-t5", "-t5", "time_limit=5m"),
    "store": ("", "--store result", "--store result", Refused("--store x", NOT_SCHEDULED), NONE, NONE, "store=result"),
}  # fmt: skip

PROBE = """#!/bin/sh
echo "folder $(pwd)"; echo "umask $(umask)"; echo "files $(ulimit -n)"; echo "variable $A"
echo "cores $(echo $LOTE_CORES | tr , ' ' | wc -w)"
echo "task $AZ_BATCH_TASK_ID"; cat "$AZ_BATCH_TASK_WORKING_DIR/sent"; echo "job $AZ_BATCH_JOB_ID" | tee result
exit 3
"""


@pytest.fixture(scope="module", params=[None, "ann"], ids=["key", "person"])
def person(request):
    return request.param


@pytest.fixture(scope="module")
def own(person):
    with owned_cluster(person, "all") as cluster:
        yield cluster


class User:
    """Types commands in a shell with a umask and a limit of its own."""

    def __init__(self, own, folder: Path, name: str | None):
        self.home = Person(own, folder, name, USER_ID).folder if name else folder
        self.results = f"lote-results-{USER_ID}" if name else "results"
        config = {"HOME": str(self.home), "XDG_CONFIG_HOME": str(self.home / "config")}
        self.variables = config if name else {"LOTE_DATA_DIR": str(own.data_dir)}
        (self.home / "sent").write_text("sent along\n")

    def __call__(self, *words: str, given: str = "") -> subprocess.CompletedProcess:
        command = ["bash", "-c", 'umask 027; ulimit -S -n 999; exec "$@"', "bash", str(binary()), *words]
        options = {"capture_output": True, "text": True, "timeout": 100, "cwd": self.home, "input": given}
        return subprocess.run(command, env=os.environ | self.variables, check=False, **options)

    def submit(self, way: str, name: str, options: list[str]) -> str:
        """Submits the probe as a script; returns the complaints."""
        words = " ".join(options).split()
        if way == "console":
            browser = urllib.request.build_opener(urllib.request.HTTPCookieProcessor())
            link = json.loads(self("console", "--print", "--output", "json").stdout)["link"]
            origin = link.partition("/lote/ui")[0]
            browser.open(link).close()
            fields = {"id": name, "pool": "all", "many": "one", "command": PROBE.partition("\n")[2], "store_in": name}
            form = urllib.parse.urlencode(fields | dict(urllib.parse.parse_qsl("&".join(words)))).encode()
            with browser.open(urllib.request.Request(f"{origin}/lote/ui/new/job", form, {"Origin": origin})) as page:
                return "" if "/jobs/" in page.url else page.read().decode()
        begin = {
            "run": ["run", "--id", name],
            "job submit": ["job", "submit", "--id", name],
            "schedule": ["schedule", "create", name],
            "sbatch": ["slurm", "sbatch", "-J", name],
            "srun": ["slurm", "srun", "-J", name],
        }[way]
        if way == "srun":
            return self(*begin, *words, "sh", "-c", PROBE).stderr
        return self(*begin, *words, given=PROBE).stderr


@pytest.mark.parametrize("way", WAYS)
def test_each_part_works_or_is_refused_with_its_reason(own, tmp_path, unique, way, person):
    user, name, batch = User(own, tmp_path, person), unique("cell"), RawBatch(own.endpoints)
    cells = {part: row[1 + WAYS.index(way)] for part, row in TABLE.items()}
    for part, cell in cells.items():
        if isinstance(cell, Refused):
            assert cell.reason in user.submit(way, name, [cell.words]), part
    works = {part: cell for part, cell in cells.items() if isinstance(cell, str)}
    complaints = user.submit(way, name, list(works.values()))

    def jobs() -> list[str]:
        listed = batch.send("GET", "/jobs").expect(200).json()["value"]
        return [job["id"] for job in listed if job["id"].startswith(name) or job.get("displayName") == name]

    (first,) = wait_for(f"the job ({complaints})", jobs)
    task = "7" if "array" in works else "1"
    output = user.home / "logs" / "out"

    def check(job: str) -> None:
        path = f"/jobs/{urllib.parse.quote(job)}"
        wait_for(f"the end of {job}", lambda: batch.send("GET", path).expect(200).json()["state"] == "completed")
        path += f"/tasks/{task}"
        said = output.read_text() if "output" in works else batch.send("GET", f"{path}/files/stdout.txt").body.decode()
        expected = {TABLE[part][0].format(home=user.home) for part in works} - {""} | {f"job {job}"}
        assert expected <= set(said.splitlines()), said
        assert batch.send("GET", path).expect(200).json()["constraints"]["maxWallClockTime"] == "PT5M"
        if "store" in works:
            container = name if way == "console" else user.results
            own.lote("storage", "cp", f"{container}/{first}/{task}/result", str(tmp_path / "stored"))
            assert (tmp_path / "stored").read_text() == f"job {job}\n"

    check(first)
    retried = user("job", "retry", first)
    assert retried.returncode == 0, retried.stderr
    check(f"{first.replace(':', '-')}-retry-1")
