"""How many tasks does one leader hand out, and what does each cost it?

Real coordinators with their logs on the disk, and hosts that speak the real protocol but start no process (`hosts/`). For each
number of coordinators and hosts it runs tasks that take no time, added one by one (a hundred in a call) and as an array. Then it
runs tasks that take long enough for half of the lower rate, and prints how long a slot waits from the end of a task to the start
of the next. Such tasks are not prefetched, so half of the higher rate would overload the leader. Last it runs a long queue of jobs
that ask for cores, in a pool of machines. `busiest thread` is the one of a coordinator that limits the rate on a machine with
enough cores.

Everything shares this machine's cores, the hosts and this client included. The baseline is from the same run: how often this
disk syncs a small write.
"""

import argparse
import json
import os
import shlex
import statistics
import subprocess
import sys
import tempfile
import time
from collections import Counter
from pathlib import Path
from unittest import mock

from harness.submissions import SUBMISSIONS, numbers, request, submission
from lote_cluster import wait_for
from member_processes import Members, voters
from raw import RawBatch

#: Slots of each node, by the number of hosts: enough of them for tasks of some length at half of the lower rate.
SLOTS = {1: 64, 100: 8, 1000: 2}
CORES = 16
#: The cores of the tasks in the pool of machines.
SIZES = [4, 8, 16]
#: Waiting jobs in that pool, by the number of hosts. One host runs so few at a time that more would take many minutes.
DEMANDS = {1: 1_500, 100: 19_990, 1000: 19_990}
TICKS = os.sysconf("SC_CLK_TCK")


def syncs_per_second(folder: Path) -> float:
    """Small writes, each synced, as a log has them."""
    with tempfile.NamedTemporaryFile(dir=folder) as file:
        begun, count = time.monotonic(), 0
        while time.monotonic() < begun + 1:
            os.write(file.fileno(), bytes(4096))
            os.fdatasync(file.fileno())
            count += 1
        return count / (time.monotonic() - begun)


class Spent:
    """The processor's time of processes so far, and of each of their threads, in microseconds."""

    def __init__(self, processes):
        self.all, self.threads = 0, Counter()
        for process in processes:
            fields = Path(f"/proc/{process.pid}/stat").read_text().rpartition(")")[2].split()
            self.all += (int(fields[11]) + int(fields[12])) / TICKS * 1e6
            for thread in Path(f"/proc/{process.pid}/task").iterdir():
                try:
                    name, spent = (thread / "comm").read_text().strip(), (thread / "schedstat").read_text()
                except (FileNotFoundError, ProcessLookupError):
                    continue  # It has ended.
                self.threads[thread, name] = int(spent.split()[0]) / 1e3


class Cluster:
    """Coordinators, and hosts that make their processes up."""

    def __init__(self, program: str, coordinators: int, hosts: int):
        self.members, self.hosts = Members(), hosts
        try:
            self.batch = RawBatch(self.members.found())
            if coordinators > 1:
                token = self.members.token("--role", "coordinator", "--uses", str(coordinators - 1))
                names = [f"c{number}" for number in range(1, coordinators + 1)]
                for name in names[1:]:
                    self.members.coordinator(name, "--join", token)
                wait_for("all votes", lambda: voters(self.members, "c1") == set(names), 60)
            self.coordinators = list(self.members.running.values())
            self.program = self.start_hosts(program)
            self.make_pool()
        except BaseException:
            self.members.end()
            raise

    def start_hosts(self, program: str):
        token = self.members.token("--role", "worker", "--uses", str(self.hosts))
        folder = self.members.home / "hosts"
        command = [program, "--join", token, "--hosts", str(self.hosts), "--cores", str(CORES), "--folder", folder]
        process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self.members.running["hosts"] = process
        assert process.stdout.readline() == "up\n", "the hosts did not come up"
        return process

    def make_pool(self):
        image = {"publisher": "canonical", "offer": "0001-com-ubuntu-server-jammy", "sku": "22_04-lts"}
        machine = {"imageReference": image, "nodeAgentSKUId": "batch.node.ubuntu 22.04"}
        pool = {"id": "bench", "vmSize": "standard_d16s_v3", "taskSlotsPerNode": SLOTS[self.hosts]}
        pool |= {"targetDedicatedNodes": self.hosts, "virtualMachineConfiguration": machine}
        self.batch.send("POST", "/pools", body=pool).expect(201)
        self.array("ready", 4 * SLOTS[self.hosts] * self.hosts, "true")

    def look(self) -> dict:
        """What the hosts have seen since the last look."""
        self.program.stdin.write("\n")
        self.program.stdin.flush()
        return json.loads(self.program.stdout.readline())

    def one_by_one(self, job: str, count: int):
        self.batch.send("POST", "/jobs", body={"id": job, "poolInfo": {"poolId": "bench"}}).expect(201)
        for first in range(0, count, 100):
            tasks = [{"id": str(n), "commandLine": "true"} for n in range(first, min(first + 100, count))]
            self.batch.send("POST", f"/jobs/{job}/addtaskcollection", body={"value": tasks}).expect(200)
        self.wait(job, count)

    def array(self, job: str, count: int, command: str = "true"):
        body = submission(job, "bench", command=shlex.split(command), tasks=numbers(count))
        self.batch.send("POST", SUBMISSIONS, body=body).expect(200)
        self.wait(job, count)

    def queue_demands(self, count: int, tasks: int):
        """Queues jobs of three sizes in a pool of machines. A limit keeps them waiting until `run_demands`."""
        pool = self.batch.send("GET", "/pools/bench").expect(200).json()
        image = pool["virtualMachineConfiguration"]
        body = {"id": "machines", "vmSize": "whole_machine", "virtualMachineConfiguration": image}
        self.batch.send("POST", "/pools", body=body).expect(201)
        self.batch.send("POST", "/lote/limits/cores", body={"each": 0}).expect(200)
        for n in range(count):
            members = {"tasks": numbers(tasks), "request": request(cores=SIZES[n % len(SIZES)]), "timeLimitS": 600}
            self.batch.send("POST", SUBMISSIONS, body=submission(f"d{n}", "machines", **members)).expect(200)

    def run_demands(self, jobs: int, count: int):
        self.batch.send("DELETE", "/lote/limits/cores").expect(200)
        # Each size runs in the order of submission.
        for number in range(jobs - len(SIZES), jobs):
            self.wait(f"d{number}", count // jobs)

    def wait(self, job: str, count: int):
        def is_done():
            counts = self.batch.send("GET", f"/jobs/{job}/taskcounts").expect(200).json()["taskCounts"]
            return counts["succeeded"] == count

        wait_for(f"the end of {count} tasks", is_done, 300, interval=0.05)

    def measure(self, run, job: str, count: int) -> tuple[float, str]:
        """Tasks a second, and what they cost, in words."""
        before, begun = Spent(self.coordinators), time.monotonic()
        run(job, count)
        rate, after = count / (time.monotonic() - begun), Spent(self.coordinators)
        (_, name), most = (after.threads - before.threads).most_common(1)[0]
        return rate, f"{rate:10.0f}{(after.all - before.all) / count:12.0f}{most / count:10.0f}  {name}"

    def waits(self, rate: float, seconds: float, repeat: int) -> str:
        """How long slots wait for their next task while so many tasks end in a second, in words."""
        length = SLOTS[self.hosts] * self.hosts / rate
        count, command = int(rate * seconds), f"sleep {length:.4f}"
        # After tasks that take no time, the first nodes would fetch the whole job ahead.
        self.array("longer", count, command)

        runs = []
        for turn in range(repeat):
            self.look()
            self.array(f"half-{turn}", count, command)
            runs.append(self.look())

        p50, p99 = (statistics.median(run[name] for run in runs) / 1e3 for name in ("p50Us", "p99Us"))
        return f"at {rate:.0f} tasks/s a free slot waits {p50:.1f} ms (p50), {p99:.1f} ms (p99)"


def measure_pool_of_machines(cluster: Cluster, jobs: int, tasks_per_job: int) -> None:
    cluster.queue_demands(jobs, tasks_per_job)
    rate, words = cluster.measure(cluster.run_demands, jobs, jobs * tasks_per_job)
    print(f"{f'  {jobs} waiting jobs in a pool of machines':47}{words}", flush=True)

    # These tasks take no time and are not sent ahead, so one host's rate measures how long each start takes.
    if cluster.hosts == 1:
        tasks_at_once = CORES / statistics.mean(SIZES)
        print(f"  a core waits {1e3 * tasks_at_once / rate:.1f} ms between two tasks (mean)", flush=True)


def measure(arguments, hosts_program: str, coordinators: int, hosts: int, rate: float | None) -> float:
    """Prints the rows of one cluster. Measures the waits at `rate` if it is given, and returns the rate that it used."""
    cluster = Cluster(hosts_program, coordinators, hosts)
    try:
        rates = []
        for name, run in [("one by one", cluster.one_by_one), ("as an array", cluster.array)]:
            reached, words = cluster.measure(run, name.replace(" ", "-"), arguments.tasks)
            rates.append(reached)
            print(f"{f'{name}; coordinators: {coordinators}, hosts: {hosts}':47}{words}", flush=True)

        rate = rate or min(rates) / 2
        print(f"  {cluster.waits(rate, arguments.seconds, arguments.repeat)}", flush=True)

        jobs = DEMANDS[hosts] if arguments.demands is None else arguments.demands
        if jobs:
            measure_pool_of_machines(cluster, jobs, arguments.tasks_of_demand)
        return rate
    finally:
        cluster.members.end()


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--tasks", type=int, default=20_000, help="in each run")
    parser.add_argument("--coordinators", type=int, nargs="+", default=[1, 3])
    parser.add_argument("--hosts", type=int, nargs="+", default=[1, 100, 1000], choices=SLOTS)
    parser.add_argument("--seconds", type=float, default=5, help="of each run at half of the lower rate")
    parser.add_argument("--repeat", type=int, default=3, help="runs at half of the lower rate; prints their medians")
    parser.add_argument("--demands", type=int, help="waiting jobs that ask for cores; tens, or 0 (default: by --hosts)")
    parser.add_argument("--tasks-of-demand", type=int, default=2, help="of each of these jobs")
    parser.add_argument("--before", metavar="PROGRAM", type=Path, help="an earlier `lote`, to compare with")
    arguments = parser.parse_args()
    program = os.environ.get("LOTE_BENCH_HOSTS") or sys.exit("run it by `cargo xtask bench leader`")
    print(
        f"{os.cpu_count()} cores; this disk syncs {syncs_per_second(Path(tempfile.gettempdir())):.0f} writes a second"
    )
    print(f"{'':47}{'tasks/s':>10}{'µs CPU/task':>12}{'busiest thread':>20}")
    # The largest clusters take the longest to come up, so they are last.
    for hosts in arguments.hosts:
        for coordinators in arguments.coordinators:
            rate = measure(arguments, program, coordinators, hosts, None)
            if arguments.before:
                print(f"before ({arguments.before}):")
                with mock.patch.dict(os.environ, LOTE_BIN=str(arguments.before)):
                    measure(arguments, program, coordinators, hosts, rate)


if __name__ == "__main__":
    main()
