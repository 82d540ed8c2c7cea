"""What short tasks cost: `true` on two slots, with the key and as people of a lab, beside `xargs -P2` in the same run.

Prints the medians of tasks per second and of the processor's time for each task, of everything that takes part: server,
worker, keeper, client or command, and the processes of the tasks. Each side has a control group of its own for that, so
it needs root. Runs take turns; the machine is to be idle otherwise.

It runs on the file system of the temporary folder (`TMPDIR`). On ext4 a freshly freed inode is not handed out again for
half a minute, and looking past many of them takes longer than the rest of a task: after a large deletion the figures
speak of the disk. Tasks in snapshots delete many files, so they run last.
"""

import argparse
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from unittest import mock

import sdk as sdk_module
from harness.unix_users import new_user_id
from jobs import ready_nodes
from lote_cluster import Cluster, binary, free_ports, wait_for
from machine import Machine
from member_processes import Members, voters
from raw import RawBatch

SWEEP = "job submit --wait --array 1-{}"
GROUPS = Path("/sys/fs/cgroup")


class ControlGroup:
    """Counts the processor's time of whatever runs in it, and of what has."""

    def __init__(self, name):
        above = next((GROUPS / old for old in ["cpuacct", "cpu,cpuacct"] if (GROUPS / old).is_dir()), GROUPS)
        self.path = above / f"lote-bench-{name}-{os.getpid()}"
        try:
            self.path.mkdir()
        except OSError as error:
            sys.exit(f"cannot make the control group {self.path} ({error.strerror}): run this bench as root")

    def enter(self):
        """This process, and all that it starts from here on."""
        (self.path / "cgroup.procs").write_text(str(os.getpid()))

    def with_command(self, *command):
        """The command, as one that enters the group first."""
        return ["sh", "-c", 'echo $$ > "$0" && exec "$@"', str(self.path / "cgroup.procs"), *command]

    def seconds(self) -> float:
        if (usage := self.path / "cpuacct.usage").exists():
            return int(usage.read_text()) / 1e9
        fields = (self.path / "cpu.stat").read_text().split()
        return int(fields[fields.index("usage_usec") + 1]) / 1e6

    def remove(self):
        """Whoever is still in it goes back to where all begin."""
        for process in (self.path / "cgroup.procs").read_text().split():
            (self.path.parent / "cgroup.procs").write_text(process)
        self.path.rmdir()


class Xargs:
    name, task = "xargs -P2", ("true",)

    def __init__(self):
        self.group = ControlGroup(type(self).__name__.lower())

    def run(self, count, _turn):
        numbers = "\n".join(str(n) for n in range(count))
        command = self.group.with_command("xargs", "-P2", "-n1", *self.task)
        subprocess.run(command, input=numbers, text=True, check=True)

    def close(self):
        self.group.remove()


class XargsWithShell(Xargs):
    """The baseline of `sbatch`, whose tasks are scripts."""

    name, task = "xargs -P2, with a shell", ("sh", "-c", "/bin/true")


class HyperQueue:
    """A server and a worker of two cores, as its Python package starts them: without a journal."""

    name = "HyperQueue"
    #: Its client checks for the end only once a second, so a short turn would understate its rate.
    tasks_min = 5_000

    def __init__(self, python):
        self.group = ControlGroup("hyperqueue")
        script = Path(__file__).with_name("hyperqueue_baseline.py")
        self.folder = tempfile.TemporaryDirectory()
        self.process = subprocess.Popen(
            self.group.with_command(python, str(script)),
            cwd=self.folder.name,
            env={**os.environ, "TQDM_DISABLE": "1"},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        self.run(200, "warm-up")

    def run(self, count, _turn):
        self.process.stdin.write(f"{count}\n")
        self.process.stdin.flush()
        # It tells about its server as well.
        assert "done\n" in iter(self.process.stdout.readline, ""), "HyperQueue's baseline has ended"

    def close(self):
        self.process.stdin.close()
        self.process.wait(timeout=60)
        self.group.remove()
        self.folder.cleanup()


class Lote:
    """A cluster with a node of two slots."""

    def __init__(self, name, program=None):
        self.program = program or binary()
        self.group = ControlGroup(name)
        self.group.enter()
        endpoints = self.start()
        self.client, self.raw = sdk_module.load(endpoints), RawBatch(endpoints)
        self.client.create_pool(self.client.pool("bench", nodes=1, slots=2))
        ready_nodes(self.client, "bench", 1)

    def close(self):
        self.end()
        self.group.remove()


class Embedded(Lote):
    """`lote up`."""

    def start(self):
        current = os.environ["LOTE_BIN"]
        os.environ["LOTE_BIN"] = str(self.program)
        self.cluster = Cluster("bench", workers=1)
        # Tasks are users of their own, as where a service runs Lote.
        self.cluster.home.chmod(0o755)
        self.data_dir = self.cluster.data_dir
        endpoints = self.cluster.start()
        os.environ["LOTE_BIN"] = current
        return endpoints

    def end(self):
        self.cluster.stop()
        self.cluster.remove()


class Three(Lote):
    """Three coordinators and a worker, each a process with a folder of its own, all on this disk."""

    def start(self):
        self.members = Members()
        self.members.home.chmod(0o755)
        endpoints = self.members.found()
        token = self.members.token("--role", "coordinator", "--uses", "2")
        for name in ["c2", "c3"]:
            self.members.coordinator(name, "--join", token)
        wait_for("three voters", lambda: len(voters(self.members, "c1")) == 3, 60)
        self.members.worker("w1", "--join", self.members.token())
        self.data_dir = self.members.data("c1")
        return endpoints

    def end(self):
        self.members.end()


class ByRest:
    name = "lote, by REST"

    def __init__(self, lote):
        self.lote, self.group = lote, lote.group
        self.run(200, "warm-up")

    def create_job(self, turn):
        job = f"rest-{turn}"
        self.lote.client.create_job(self.lote.client.job(job, "bench"))
        return job

    def run(self, count, turn):
        # The client is this very process.
        self.group.enter()
        job, raw = self.create_job(turn), self.lote.raw
        for first in range(0, count, 100):
            tasks = [{"id": f"t{n}", "commandLine": "true"} for n in range(first, min(first + 100, count))]
            raw.send("POST", f"/jobs/{job}/addtaskcollection", body={"value": tasks}).expect(200)

        def done():
            counts = raw.send("GET", f"/jobs/{job}/taskcounts").expect(200).json()["taskCounts"]
            assert counts["failed"] == 0, counts
            return counts["succeeded"] == count

        wait_for("the end of all tasks", done, timeout=600, interval=0.02)

    def close(self):
        pass


class ByAzureName(ByRest):
    """The tasks get their worker's proxy, as those of `lote azure` do."""

    name = "lote, by REST, Azure's names"

    def create_job(self, turn):
        job = {"id": f"azure-{turn}", "poolInfo": {"poolId": "bench"}}
        self.lote.raw.send("POST", "/jobs", body=job, headers={"Host": "lote.lote.batch.azure.com"}).expect(201)
        return job["id"]


class ByCommand:
    def __init__(self, lote, name, pool="bench"):
        self.lote, self.group, self.name, self.pool = lote, lote.group, name, pool
        self.run(200, "warm-up")

    def words(self, count, turn):
        pool = ["--pool", self.pool] if self.pool else []
        return ["job", "submit", *pool, "--id", f"{self.pool}-{turn}", "--wait", "--array", f"1-{count}", "--", "true"]

    def run(self, count, turn):
        command = self.group.with_command(str(self.lote.program), *self.words(count, turn))
        environment = {**os.environ, "LOTE_DATA_DIR": str(self.lote.data_dir)}
        subprocess.run(command, check=True, stdout=subprocess.DEVNULL, env=environment, cwd=self.lote.data_dir.parent)

    def close(self):
        pass


class Fresh(Embedded):
    """A fresh `lote up`: the first command makes the pool."""

    def __init__(self, name, program=None):
        self.program, self.group = program or binary(), ControlGroup(name)
        self.group.enter()
        self.start()


class Lab:
    """The cluster of `docs/guides/lab.md` on one machine, with two people."""

    def __init__(self, name, program):
        self.group = ControlGroup(name)
        self.group.enter()
        with mock.patch.dict(os.environ, LOTE_BIN=str(program)):
            self.machine = Machine(Path(tempfile.mkdtemp()), {"ann": new_user_id(), "bob": new_user_id()})
        for person, user in self.machine.users.items():
            (self.machine.folder / person / "project").mkdir()
            os.chown(self.machine.folder / person / "project", user, user)

        self.members = members = Members()
        members.home.chmod(0o755)
        with mock.patch.dict(os.environ, LOTE_BIN=str(self.machine.lote)):
            members.found(**{name: f"127.0.0.1:{port}" for name, port in free_ports().items()})
            options = ["--name=w1", "--cores=2", "--task-users=people", "--join", members.token()]
            members.start("w1", "worker", "--data-dir", str(members.data("w1")), *options)
            wait_for("the worker", lambda: "is up" in members.log("w1"))
            members.operate("host", "trust", "w1")
            members.operate("pool", "create", "main", "--machines", "--here", "--wait")

    def submit(self, person, line):
        variables = {"HOME": str(self.machine.folder / person), "PATH": "/usr/bin:/bin"}
        done = self.machine.run(person, *line.split(), home=f"{person}/project", env=variables)
        assert done.returncode == 0, done.stderr

    def close(self):
        self.members.end()
        self.machine.end()
        self.group.remove()


class ByPeople:
    """People who each submit their part of the tasks at the same time. `{}` in the line is the size of a part."""

    def __init__(self, lab, name, line, people=("ann",)):
        self.lab, self.group, self.name, self.line, self.people = lab, lab.group, name, line, people
        self.run(100, "warm-up")

    def run(self, count, _turn):
        self.group.enter()
        line = self.line.format(count // len(self.people))
        with ThreadPoolExecutor() as threads:
            list(threads.map(lambda person: self.lab.submit(person, line), self.people))

    def close(self):
        pass


def everyday(fresh, lab, suffix=""):
    """The ways in which people submit."""
    return [
        ByCommand(fresh, f"on a fresh lote up{suffix}", None),
        ByPeople(lab, f"a person{suffix}", f"{SWEEP} -- true"),
        ByPeople(lab, f"with --memory{suffix}", f"{SWEEP} --memory 100M -- true"),
        ByPeople(lab, f"two people at once{suffix}", f"{SWEEP} -- true", ("ann", "bob")),
        ByPeople(lab, f"sbatch --array{suffix}", "slurm sbatch -W -a 1-{} -o /dev/null --wrap /bin/true"),
    ]


def measure(arguments):
    folder = tempfile.gettempdir()
    kind = subprocess.run(["stat", "-f", "-c", "%T", folder], capture_output=True, text=True, check=True)
    sides = [Xargs(), XargsWithShell()]
    if arguments.hyperqueue:
        sides.append(HyperQueue(arguments.hyperqueue))

    clusters = embedded, three = [Embedded("lote"), Three("three")]
    sides += [ByRest(embedded), ByAzureName(embedded), ByCommand(three, "three coordinators")]
    builds = {"": binary()} | ({", before": arguments.before} if arguments.before else {})
    labs = {}
    for number, (suffix, program) in enumerate(builds.items()):
        fresh, lab = Fresh(f"fresh-{number}", program), Lab(f"lab-{number}", program)
        clusters += [fresh, lab]
        sides += everyday(fresh, lab, suffix)
        labs[suffix] = lab

    rates, costs = defaultdict(list), defaultdict(list)

    def take_turns(sides):
        for turn in range(arguments.repeat):
            for side in sides:
                count = max(arguments.tasks, getattr(side, "tasks_min", 0))
                before, begun = side.group.seconds(), time.monotonic()
                side.run(count, turn)
                rates[side.name].append(count / (time.monotonic() - begun))
                costs[side.name].append((side.group.seconds() - before) / count * 1e6)

    try:
        take_turns(sides)
        line = f"{SWEEP} --bring always -- true"
        take_turns([ByPeople(lab, f"in a snapshot{suffix}", line) for suffix, lab in labs.items()])
    finally:
        for side in [*sides, *clusters]:
            side.close()

    print(f"{arguments.tasks} × true, {kind.stdout.strip()}, {os.cpu_count()} cores")
    print(f"{'':32}{'tasks/s':>10}{'of xargs':>10}{'µs CPU/task':>14}")
    baseline = statistics.median(rates[Xargs.name])
    for name, of in rates.items():
        rate = statistics.median(of)
        print(f"{name:32}{rate:10.0f}{rate / baseline:10.2f}{statistics.median(costs[name]):14.0f}", flush=True)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--tasks", type=int, default=5000)
    parser.add_argument("--repeat", type=int, default=5)
    parser.add_argument(
        "--hyperqueue", metavar="PYTHON", help="a Python that has the package `hyperqueue`, as baseline"
    )
    parser.add_argument("--before", metavar="PROGRAM", type=Path, help="an earlier `lote`, to compare with")
    measure(parser.parse_args())


if __name__ == "__main__":
    main()
