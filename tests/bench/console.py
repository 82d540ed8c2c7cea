"""What do the console's largest pages cost: a job of a million tasks, the list with a thousand others, and ten thousand nodes?

One `lote up` with all of them; some tasks of the large job run all the time. Printed are the time to the first paint in Chromium, the size of the page
and of an update, and the processor time of the server while nobody looks, which is the baseline, and with twenty open pages.

The timeline is measured on a second cluster: a thousand full machines that start no processes (`hosts/`), and a queue.
"""

from __future__ import annotations

import os
import shutil
import statistics
import subprocess
import threading
import time
import urllib.request

import leader
from browsing import link, sign_in
from jobs import ready_nodes
from lote_cluster import Cluster, binary, wait_for
from playwright.sync_api import sync_playwright
from sdk import load

TASKS = 1_000_000
NODES = 10_000
#: Jobs beside the large one, and the tasks of each.
JOBS = 999
TASKS_EACH = 60
MACHINES = 1_000
LOADS = 8
READERS = 20
SECONDS = 15


def cpu(pid: int) -> float:
    with open(f"/proc/{pid}/stat") as stat:
        fields = stat.read().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def share(pid: int) -> float:
    """Of one core, in percent."""
    before = cpu(pid)
    time.sleep(SECONDS)
    return (cpu(pid) - before) / SECONDS * 100


class Reader:
    """Has a page open, as a browser's tab."""

    def __init__(self, url: str, cookies: str):
        self.sizes: list[int] = []
        self.is_closed = False
        self.request = urllib.request.Request(url, headers={"Cookie": cookies, "Accept": "text/event-stream"})
        threading.Thread(target=self.read, daemon=True).start()

    def read(self) -> None:
        with urllib.request.urlopen(self.request) as stream:
            for line in stream:
                if line.startswith(b"data:"):
                    self.sizes.append(len(line))
                if self.is_closed:
                    return


def paints(page, url: str) -> str:
    """When the first load and later ones show something, and how much of that the server takes."""
    loads = []
    for _ in range(LOADS):
        page.goto(url)
        paint = page.wait_for_function("() => performance.getEntriesByName('first-contentful-paint')[0]?.startTime")
        server = page.evaluate("performance.getEntriesByType('navigation').map((n) => n.responseEnd - n.requestStart)")
        loads.append((paint.json_value(), server[0]))
        page.goto(page.base + "/help")
    later = [statistics.median(times) for times in zip(*loads[1:])]
    return f"{loads[0][0]:.0f} ms (server {loads[0][1]:.0f}), then {later[0]:.0f} ms (server {later[1]:.0f})"


def measure(pid: int, page, url: str, goal_ms: int = 150) -> None:
    cookies = "; ".join(f"{cookie['name']}={cookie['value']}" for cookie in page.context.cookies())
    paint = paints(page, url)
    page.goto("about:blank")
    with urllib.request.urlopen(urllib.request.Request(url, headers={"Cookie": cookies})) as answer:
        size = len(answer.read())
    nobody = share(pid)
    readers = [Reader(url, cookies) for _ in range(READERS)]
    time.sleep(2)
    looked_at = share(pid)
    updates = readers[0].sizes[len(readers[0].sizes) // 2 :]
    for reader in readers:
        reader.is_closed = True
    print(f"  first paint   {paint} (goal: {goal_ms})")
    print(f"  page          {size / 1000:.1f} KB (goal: 60)")
    print(f"  an update     {sum(updates) / max(len(updates), 1) / 1000:.1f} KB (goal: 100)")
    print(
        f"  processor     {nobody:.1f} % of a core with nobody, {looked_at:.1f} % with {READERS} pages open (goal: 5 more)"
    )


def submit(cluster: Cluster, job: str, tasks: int, *command: str) -> None:
    arguments = ["job", "submit", "--pool", "busy", "--id", job, "--array", f"1-{tasks}", *command]
    environment = {**os.environ, "LOTE_DATA_DIR": str(cluster.data_dir)}
    subprocess.run([str(binary()), *arguments], env=environment, check=True, stdout=subprocess.DEVNULL)


def timeline() -> None:
    cluster = leader.Cluster(os.environ["LOTE_BENCH_HOSTS"], 1, MACHINES)
    members = cluster.members
    at = ("--data-dir", str(members.data("c1")))

    def add(job: str, tasks: int, cores: int) -> None:
        options = f"--pool machines --id {job} --array 1-{tasks} --cores {cores} --time-limit 2h"
        # These hosts end a task at a random time of up to twice its `sleep`.
        members.ok("job", "submit", *at, *options.split(), "--", "sleep", "10000000")

    try:
        members.ok("pool", "create", "machines", "--machines", *at)
        # Two tasks of one size never fit together, so each machine gets one task of each job.
        for cores in (9, 4, 2, 1):
            add(f"running-{cores}", MACHINES, cores)
            counts = lambda cores=cores: cluster.batch.send("GET", f"/jobs/running-{cores}/taskcounts").json()
            wait_for("its tasks", lambda counts=counts: counts()["taskCounts"]["active"] == 0, 300, 1)
        for number in range(100):
            add(f"waiting-{number}", 10, 4 << number % 3)
        with sync_playwright() as player:
            page = player.chromium.launch(executable_path=shutil.which("chromium")).new_page()
            sign_in(page, members.operate("console", "--print")["link"])
            print(f"baseline, the empty list of schedules\n  first paint   {paints(page, page.base + '/schedules')}")
            print(f"the timeline of {MACHINES:,} machines, with {4 * MACHINES:,} running tasks and 100 waiting jobs")
            measure(cluster.coordinators[0].pid, page, page.base + "/timeline", 200)
    finally:
        members.end()


def main() -> None:
    cluster = Cluster("bench-console", cores=NODES + 2)
    try:
        cluster.start()
        sdk = load(cluster.endpoints)
        sdk.create_pool(sdk.pool("busy", nodes=2, slots=4))
        ready_nodes(sdk, "busy", 2)
        sdk.create_pool(sdk.pool("large", nodes=NODES))
        while sdk.get_pool("large").current_dedicated_nodes < NODES:
            time.sleep(1)
        submit(cluster, "big", TASKS, "--priority=1", "--", "/bin/sleep", "0.5")
        for number in range(JOBS):
            submit(cluster, f"job-{number}", TASKS_EACH, "--", "/bin/sleep", "0.5")
        with sync_playwright() as player:
            page = sign_in(player.chromium.launch(executable_path=shutil.which("chromium")).new_page(), link(cluster))
            pages = [
                (f"a job of {TASKS:,} tasks", "/jobs/big"),
                (f"the list of {JOBS + 1:,} jobs", ""),
                (f"{NODES:,} nodes", "/nodes"),
            ]
            print(f"baseline, the empty list of schedules\n  first paint   {paints(page, page.base + '/schedules')}")
            for what, path in pages:
                print(what)
                measure(cluster.pid, page, page.base + path)
    finally:
        cluster.remove()
    timeline()
    os._exit(0)


if __name__ == "__main__":
    main()
