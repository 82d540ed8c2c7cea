"""What do ended tasks cost a coordinator?

One real coordinator hands out tasks to the hosts of `leader.py`, which start no processes. Then it is killed and started again.
The bench prints its memory, how long it takes to be ready, and how long a page of tasks takes. The baseline is the same
coordinator before these tasks. `--scripts` submits jobs as `sbatch` does instead, and with `--sbatch` a real worker runs
jobs from the real `sbatch`.
"""

import argparse
import os
import statistics
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from leader import Cluster
from lote_cluster import binary, wait_for
from member_processes import Members
from raw import RawBatch

ROUNDS = 5
CLIENTS = 8
#: 4 KB, for each job from `sbatch`.
VARIABLES = {f"VARIABLE_{number}": "x" * 88 for number in range(40)}


def memory(process) -> int:
    status = Path(f"/proc/{process.pid}/status").read_text()
    return int(status.split("VmRSS:")[1].split()[0]) * 1024


def size(folder: Path) -> int:
    return sum(file.stat().st_blocks * 512 for file in folder.rglob("*"))


def restart(cluster: Cluster) -> float:
    """Seconds from the start of the process to its first answer."""
    cluster.members.kill("c1")
    begun = time.monotonic()
    cluster.batch = RawBatch(cluster.members.coordinator("c1"))
    cluster.batch.send("GET", "/jobs/ready/taskcounts").expect(200)
    return time.monotonic() - begun


def page_ms(batch: RawBatch, job: str, state: str, expected: int) -> float:
    times = []
    for _ in range(ROUNDS):
        begun = time.monotonic()
        page = batch.send("GET", f"/jobs/{job}/tasks", query={"$filter": f"state eq '{state}'"}).expect(200)
        times.append(time.monotonic() - begun)
        assert len(page.json()["value"]) == expected
    return statistics.median(times) * 1e3


def each(cluster: Cluster, job: str, count: int) -> None:
    lines = cluster.members.home / "lines"
    lines.write_text("".join(f"samples/{number:08}.fastq\n" for number in range(count)))
    submit = ["job", "submit", "--data-dir", str(cluster.members.data("c1")), "--pool", "bench", "--id", job]
    code, said = cluster.members.run(*submit, "--each", str(lines), "--", "true", "{}", timeout=1800)
    assert code == 0, said
    cluster.wait(job, count)


def report(count: int, what: str, empty: int, full: int, started: int) -> None:
    print(f"{count} ended {what}s; without them the coordinator has {empty / 1e6:.0f} MB")
    for when, has in [("after their end", full), ("after a restart", started)]:
        print(f"memory {when}: {has / 1e6:.0f} MB, {(has - empty) / count:.0f} bytes a {what}")


def scripts(cluster: Cluster, count: int) -> None:
    """Submits jobs with the options of one real `sbatch`, without starting the command for each."""
    members, batch = cluster.members, cluster.batch
    where = VARIABLES | {"LOTE_DATA_DIR": str(members.data("c1"))}
    subprocess.run([binary(), "slurm", "sbatch", "-Q", "--wrap", "true"], env=where, cwd=members.home, check=True)
    order = next(job["slurm"] for job in batch.send("GET", "/lote/queue/jobs").json()["jobs"] if "slurm" in job)
    process = {"folder": order["workDir"], "start": "script", "text": "#!/bin/sh\ntrue\n", "slurm": order}
    job = {"name": "wrap", "pool": "bench", "command": ["wrap"], "process": process}
    job["request"] = {"resources": {"cores": 1, "memory_mib": 0, "gpus": 0}, "memory_growth": 0, "limits": []}
    job["environment"] = [{"name": name, "value": value} for name, value in VARIABLES.items()]

    def submit(numbers: range) -> None:
        own = RawBatch(members.endpoints("c1"))
        for number in numbers:
            own.send("POST", "/lote/submissions", body=job | {"key": str(number), "id": f"wrap-{number:08}"}).expect(
                200
            )

    empty = memory(members.running["c1"])
    with ThreadPoolExecutor(CLIENTS) as threads:
        list(threads.map(submit, [range(first, count, CLIENTS) for first in range(CLIENTS)]))
    wait_for(
        "the end of the jobs",
        lambda: not subprocess.check_output([binary(), "slurm", "squeue", "-h"], env=where),
        600,
        1,
    )
    full = memory(members.running["c1"])
    ready = restart(cluster)
    report(count, "job", empty, full, memory(members.running["c1"]))
    print(f"ready {ready:.1f} s after a restart")


def sbatch_jobs(count: int) -> None:
    members = Members()
    try:
        members.found()
        members.worker("w1", "--join", members.token())
        members.ok("host", "trust", "w1", "--data-dir", str(members.data("c1")))
        members.ok("pool", "create", "main", "--machines", "--wait", "--data-dir", str(members.data("c1")))
        variables = VARIABLES | {"LOTE_DATA_DIR": str(members.data("c1")), "PATH": os.environ["PATH"]}

        def slurm(*words: str) -> bytes:
            return subprocess.check_output([binary(), "slurm", *words], env=variables, cwd=members.home)

        def run(jobs: int) -> int:
            with ThreadPoolExecutor(2) as threads:
                list(threads.map(lambda _: slurm("sbatch", "-o", "/dev/null", "--wrap", "true"), range(jobs)))
            wait_for("the end of the jobs", lambda: not slurm("squeue", "-h"), 600, 1)
            return memory(members.running["c1"])

        def files() -> int:
            return sum(len(folders) + len(names) for _, folders, names in os.walk(members.data("w1")))

        empty, full = run(10), run(count)
        loose, counts = files(), [0]

        def is_packed() -> bool:
            counts.append(files())
            return counts[-1] < loose and counts[-5:] == [counts[-1]] * 5

        wait_for("the packs", is_packed, 300, 1)
        print(f"files and directories on the worker: {loose}, and {counts[-1]} once packed")
        members.kill("c1")
        members.coordinator("c1")
        report(count, "job", empty, full, memory(members.running["c1"]))
    finally:
        members.end()


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--jobs", type=int, default=1)
    parser.add_argument("--tasks", type=int, default=1_000_000, help="of each job")
    parser.add_argument("--one-by-one", action="store_true", help="add the tasks by the Batch interface, not as arrays")
    parser.add_argument("--each", action="store_true", help="add the tasks by `lote job submit --each`")
    parser.add_argument("--scripts", type=int, metavar="JOBS")
    parser.add_argument("--sbatch", type=int, metavar="JOBS")
    arguments = parser.parse_args()
    if arguments.sbatch:
        sbatch_jobs(arguments.sbatch)
        return
    program = os.environ.get("LOTE_BENCH_HOSTS") or sys.exit("run it by `cargo xtask bench ended`")
    cluster = Cluster(program, coordinators=1, hosts=1)
    members, count = cluster.members, arguments.jobs * arguments.tasks
    try:
        if arguments.scripts:
            scripts(cluster, arguments.scripts)
            return
        empty = memory(members.running["c1"])
        for job in range(arguments.jobs):
            add = cluster.one_by_one if arguments.one_by_one else cluster.array
            (partial(each, cluster) if arguments.each else add)(f"job-{job}", arguments.tasks)
        running = memory(members.running["c1"])
        ready = restart(cluster)
        report(count, "task", empty, running, memory(members.running["c1"]))
        print(f"ready {ready:.1f} s after a restart")
        folders = {name: size(members.data("c1") / "coordinator" / name) for name in ("state", "raft")}
        print(f"disk: {folders['state'] / 1e6:.0f} MB of rows, {folders['raft'] / 1e6:.0f} MB of log and snapshot")
        begun = time.monotonic()
        usage = members.operate("usage", "--by", "job")["usage"]
        assert sum(line["tasks"] for line in usage if line["job"] != "ready") == count
        print(f"`lote usage --by job`: {(time.monotonic() - begun) * 1e3:.0f} ms")
        print(f"a page of completed tasks: {page_ms(cluster.batch, 'job-0', 'completed', 1000):.0f} ms")
        if not arguments.one_by_one:
            # Such a job has ended, and takes no further task.
            return
        cluster.batch.send("POST", "/jobs/job-0/tasks", body={"id": "last", "commandLine": "sleep 1000000"}).expect(201)
        print(f"the one task of a job that is active: {page_ms(cluster.batch, 'job-0', 'active', 1):.0f} ms")
    finally:
        members.end()


if __name__ == "__main__":
    main()
