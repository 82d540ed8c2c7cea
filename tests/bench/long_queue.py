"""What do `squeue --me` and `scancel --me` cost behind the long queues of two other people?

The cluster has no pool, so every job waits. The baseline is the same commands before the others submit.
"""

import argparse
import os
import statistics
import subprocess
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from harness.signed_in import Person
from harness.submissions import SUBMISSIONS, numbers, submission
from harness.unix_users import new_user_id
from lote_cluster import Cluster, binary, wait_for

ROUNDS = 9


def run(person: Person, *words: str) -> tuple[str, float, float]:
    """What the command printed, its milliseconds, and its peak memory in MiB."""
    home = {"HOME": str(person.folder), "XDG_CONFIG_HOME": str(person.folder / "config")}
    # The peak of a child of this process would include the memory of Python.
    command = ["/usr/bin/time", "-f", "%M", binary(), "slurm", *words]
    begun = time.perf_counter()
    done = subprocess.run(command, env=os.environ | home, capture_output=True, text=True, check=True)
    return done.stdout, (time.perf_counter() - begun) * 1e3, int(done.stderr) / 1024


def measure(person: Person, title: str) -> None:
    figures = {"squeue": [], "scancel": []}
    for turn in range(ROUNDS):
        person.send("POST", SUBMISSIONS, submission(f"mine-{time.time_ns()}-{turn}", "p")).expect(200)
        said, *cost = run(person, "squeue", "--me", "-h")
        assert len(said.splitlines()) == 1, said
        figures["squeue"].append(cost)
        figures["scancel"].append(run(person, "scancel", "--me")[1:])
        wait_for("the end of the job", lambda: not run(person, "squeue", "--me", "-h")[0])
    for name, costs in figures.items():
        ms, mib = map(statistics.median, zip(*costs, strict=True))
        print(f"{name + ' --me':14}{title:40}{ms:6.0f} ms{mib:6.0f} MiB", flush=True)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--jobs", type=int, default=15_000, help="of one person")
    parser.add_argument("--tasks", type=int, default=1_000_000, help="in one array of another")
    arguments = parser.parse_args()
    cluster = Cluster("long-queue", workers=1, is_shared=True)
    try:
        cluster.start()
        with tempfile.TemporaryDirectory() as folder:
            anna, ben, cleo = (Person(cluster, Path(folder), name, new_user_id()) for name in ("anna", "ben", "cleo"))
            measure(cleo, "alone")

            def add(number: int):
                anna.send("POST", SUBMISSIONS, submission(f"j{number}", "p")).expect(200)

            with ThreadPoolExecutor(16) as threads:
                list(threads.map(add, range(arguments.jobs)))
            ben.send("POST", SUBMISSIONS, submission("array", "p", tasks=numbers(arguments.tasks))).expect(200)
            wait_for("the tasks", lambda: not ben.send("GET", "/lote/jobs/array/array").json()["tasksToCome"], 120)
            measure(cleo, f"behind {arguments.jobs} jobs, {arguments.tasks} tasks")
    finally:
        cluster.remove()


if __name__ == "__main__":
    main()
