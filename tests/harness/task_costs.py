"""Counts what one task costs a queue's own processes: system calls, and wake-ups of threads.

The tasks run one after the other, so that nothing is batched. Each figure is the lower quartile of the intervals between
two starts, because timers and a busy machine can only add to an interval.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from itertools import pairwise
from pathlib import Path

from lote_cluster import Cluster, binary, wait_for

TASKS = 32
FILE_BYTES = 20_000
#: An observed task is a task with files, and with default settings.
KINDS = ("plain", "files", "observed")

FILES_MADE = "files and folders made"
PATH_CALLS = "calls with a path"
SYNCS = "syncs"
MESSAGES = "messages on sockets"
THREAD_KINDS = "kinds of thread woken"
WAKE_UPS = "wake-ups"

#: With a process id, this makes the clock that `clock_getcpuclockid` returns.
PROCESS_CPU_CLOCK = 2
SYNC_CALLS = {"fsync", "fdatasync", "syncfs"}
SEND_CALLS = {"sendto", "sendmsg", "writev"}
#: With one job that has no `lote:` paths, and one that has, both run this program.
PROGRAM = shutil.which("dd")
CALL = re.compile(r'(?P<thread>\d+) +(?P<name>\w+)\((?:(?:AT_FDCWD|\d+), )?(?:"(?P<path>[^"]+)")?(?P<rest>.*)')
#: These threads wake for their timers, and not for a task.
TIMER_THREADS = ("sled-io", "lote-store", "lote-flush", "disk-", "futures-timer", "warden", "directory", "setups")


class CountedQueue:
    """A running queue with one worker, and the inputs of its tasks."""

    def __init__(self, cluster: Cluster):
        self.cluster = cluster
        self.jobs = 0
        # The bench also counts releases that observe no task.
        self.unobserved = ["--no-observe"] if "--no-observe" in cluster.lote("submit", "--help") else []
        inputs = cluster.home / "inputs"
        inputs.mkdir()
        for number in range(TASKS):
            (inputs / str(number)).write_bytes(os.urandom(FILE_BYTES))

        cluster.lote("storage", "cp", str(inputs), "lote:inputs")
        cluster.lote("pool", "create", "counted", "--nodes", "1", "--wait")
        keepers = [pid for pid, command in cluster.processes().items() if " keeper" in command]
        self.processes = [cluster.pid, *keepers]

    def run_job(self, kind: str, first_step: str = "") -> None:
        """`first_step` is shell code that each task runs before its program."""
        self.jobs += 1
        job = f"counted-{self.jobs}"
        if kind == "plain":
            options = ["--array", f"1-{TASKS}"]
            command = [PROGRAM, "if=/dev/null", "status=none"]
        else:
            options = ["--each", "lote:inputs/", "--store", "{}.out", "--store-in", f"lote:results-{self.jobs}"]
            options += [] if kind == "observed" else self.unobserved
            # The job's number makes its results new to the storage.
            command = [PROGRAM, "if={}", "of={}.out", f"skip={self.jobs}", "status=none"]

        shell = ["sh", "-c", f'{first_step}; exec "$@"', "sh"] if first_step else []
        submit = [binary(), "submit", f"--data-dir={self.cluster.data_dir}", "-n", f"--id={job}", "--pool=counted"]
        words = [*submit, "--max-parallel=1", *options, "--", *shell, *command]
        # A task inherits these variables, and a locale or a library path would add to its calls.
        variables = {"PATH": os.defpath, "HOME": str(self.cluster.home)}
        done = subprocess.run(words, capture_output=True, text=True, check=False, env=variables)
        assert done.returncode == 0, done.stderr

        # `lote wait` follows the last tasks closely, and its requests would count as their cost.
        def has_ended() -> bool:
            return json.loads(self.cluster.lote("show", job, "--output=json"))["state"] == "completed"

        wait_for("the end of the job", has_ended, timeout=100, interval=1)
        self.cluster.lote("wait", job)

    def count_calls(self, kind: str) -> dict[str, int]:
        trace = self.cluster.home / "trace"
        # A task can have only one tracer, so strace leaves it to its observer.
        calls = ",".join(["%file", *SYNC_CALLS, *SEND_CALLS])
        with traced(self.processes, trace, f"--trace={calls}", "--detach-on=execve"):
            self.run_job(kind)

        intervals = split_trace(trace.read_text(errors="replace"))
        assert len(intervals) == TASKS - 1, f"{len(intervals) + 1} starts were traced"
        names = (FILES_MADE, PATH_CALLS, SYNCS, MESSAGES)
        return {name: lower_quartile([interval[name] for interval in intervals]) for name in names}

    def count_observer_calls(self) -> int:
        """All system calls of the observers for one task."""
        # The first job starts the observers, which then wait for further tasks.
        self.run_job("observed")
        observers = find_observers(self.processes)

        trace = self.cluster.home / "observer-trace"
        with traced(observers, trace):
            self.run_job("observed")

        # An observer begins each task with `recvmsg`.
        counts: dict[str, list[int]] = {}
        for call in filter(None, map(CALL.match, trace.read_text(errors="replace").splitlines())):
            tasks = counts.setdefault(call["thread"], [])
            if call["name"] == "recvmsg" or not tasks:
                tasks.append(0)
            tasks[-1] += 1

        whole_tasks = [count for tasks in counts.values() for count in tasks[:-1]]
        assert len(whole_tasks) > TASKS // 2, f"only {len(whole_tasks)} tasks were observed"
        return lower_quartile(whole_tasks)

    def measure_cpu_us(self, kind: str) -> int:
        """The mean CPU time of the servers for one task, with the job's own costs."""

        def used_ns() -> int:
            # Unlike the sum of its threads, a process's clock includes the threads that have ended.
            return sum(time.clock_gettime_ns((~pid << 3) | PROCESS_CPU_CLOCK) for pid in self.processes)

        before = used_ns()
        self.run_job(kind)
        return (used_ns() - before) // 1_000 // TASKS

    def count_wake_ups(self, kind: str) -> dict[str, int]:
        record = self.cluster.home / f"threads-{self.jobs}"
        statuses = " ".join(f"/proc/{pid}/task/*/status" for pid in self.processes)
        self.run_job(kind, f"(echo START; cat {statuses} || true) >>{record}")

        samples = [read_threads(text) for text in record.read_text().split("START\n")[1:]]
        intervals = [wake_ups_between(before, after) for before, after in pairwise(samples)]
        return {
            THREAD_KINDS: lower_quartile([len(interval) for interval in intervals]),
            WAKE_UPS: lower_quartile([interval.total() for interval in intervals]),
        }


@contextmanager
def counted_queue() -> Iterator[CountedQueue]:
    cluster = Cluster("costs", workers=1)
    try:
        cluster.start()
        yield CountedQueue(cluster)
    finally:
        cluster.remove()


def find_observers(parents: list[int]) -> list[int]:
    observers = []
    for status in Path("/proc").glob("[0-9]*/status"):
        with suppress(OSError):
            fields = dict(re.findall(r"^(\w+):\t(.*)", status.read_text(errors="replace"), re.MULTILINE))
            if fields["Name"] == "lote-observer" and int(fields["PPid"]) in parents:
                observers.append(int(fields["Pid"]))
    return observers


@contextmanager
def traced(processes: list[int], trace: Path, *options: str) -> Iterator[None]:
    targets = [f"--attach={pid}" for pid in processes]
    command = ["strace", "--follow-forks", "--quiet", "--string-limit=0", *options, f"--output={trace}"]

    def is_attached() -> bool:
        statuses = [status for pid in processes for status in Path(f"/proc/{pid}/task").glob("*/status")]
        try:
            return all("TracerPid:\t0\n" not in status.read_text() for status in statuses)
        except OSError:
            return False

    with subprocess.Popen([*command, *targets]) as strace:
        try:
            wait_for("strace", is_attached)
            yield
        finally:
            strace.terminate()


def split_trace(trace: str) -> list[Counter[str]]:
    """Counts the calls between the starts of tasks, without those of the tasks' program."""
    intervals: list[Counter[str]] = []
    tasks = set()
    for call in filter(None, map(CALL.match, trace.splitlines())):
        if call["name"] == "execve" and call["path"] == PROGRAM:
            tasks.add(call["thread"])
            intervals.append(Counter())
        elif intervals and call["thread"] not in tasks:
            intervals[-1].update(classify(call))
    return intervals[:-1]


def classify(call: re.Match[str]) -> list[str]:
    name = call["name"]
    if name in SYNC_CALLS:
        return [SYNCS]
    if name in SEND_CALLS:
        return [MESSAGES]

    # Only some machines give tasks control groups, and a timer measures the free space.
    if not call["path"] or call["path"].startswith("/sys/") or name == "statfs":
        return []
    is_creation = name.startswith("mkdir") or "O_CREAT" in call["rest"]
    return [PATH_CALLS, FILES_MADE] if is_creation else [PATH_CALLS]


def read_threads(statuses: str) -> dict[str, tuple[str, int]]:
    """The kind of each thread, and how often it has slept, by its id."""
    threads = {}
    for status in statuses.split("Name:\t")[1:]:
        name, *lines = status.splitlines()
        fields = dict(line.split(":\t", 1) for line in lines if ":\t" in line)
        if not name.startswith(TIMER_THREADS):
            # A thread without a name of its own has that of its process.
            role = "main" if fields["Pid"] == fields["Tgid"] else name
            threads[fields["Pid"]] = (f"{fields['Tgid']}/{role}", int(fields["voluntary_ctxt_switches"]))
    return threads


def wake_ups_between(before: dict[str, tuple[str, int]], after: dict[str, tuple[str, int]]) -> Counter[str]:
    wake_ups: Counter[str] = Counter()
    for thread, (kind, sleeps) in after.items():
        _, earlier_sleeps = before.get(thread, (kind, 0))
        wake_ups += Counter({kind: sleeps - earlier_sleeps})
    return wake_ups


def lower_quartile(values: list[int]) -> int:
    return sorted(values)[len(values) // 4]
