"""The workflow at size: upload data and an application, create a pool, submit a job, run it, download the results.

Each task downloads a file of 20 kB with `--input`, swaps its bytes, and uploads the result with `--store`. Each row is
the median of its turns, beside its baseline, and beside another build if `--against` names one. Every turn has a new
cluster, and the builds alternate. CPU time includes the servers, the commands and the tasks.
"""

from __future__ import annotations

import argparse
import os
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from datetime import datetime
from itertools import pairwise
from pathlib import Path
from unittest import mock

from blobs import Blobs, Container
from delayed_link import delayed
from dispatch import ControlGroup
from harness import task_costs
from lote_cluster import binary, wait_for
from raw import RawBatch
from rig import names, network
from rig.cluster import LoteCluster
from rig.network import Network
from seaweedfs_baseline import SeaweedFs

FILE_BYTES = 20_000
ROUND_TRIP_MS = 50
DISTANT_TASKS = 12
#: The application is `dd`. An output that equalled its input would need no new chunk.
TASK_ARGUMENTS = ["if={}.in", "of={}.out", "conv=swab", "status=none"]
STORED_ARGUMENTS = ["if={}", "of={.}.out", "conv=swab", "status=none"]
#: Azure's limit for one request.
TASKS_PER_REQUEST = 100
PARTS = ["steps", "three-coordinators", "distant", "large", "resume", "stored", "other-clients", "costs", "make"]
#: The slots and the coordinators with which jobs without `lote:` paths run.
SMALL_CLUSTERS = [(2, 1), (8, 1), (2, 3)]
#: A node may have four slots for each of its cores.
NODE_SIZE = "standard_a2_v2"
SNAKEFILE = """
rule all:
    input: expand("{name}.out", name=glob_wildcards("{name,[0-9]+}.in").name)
rule copy:
    input: "{name}.in"
    output: "{name}.out"
    shell: "cp {input} {output}"
"""


@dataclass(frozen=True)
class Figure:
    seconds: float
    cpu_seconds: float | None = None


class Figures:
    """The measurements of one part, by step and by the name of a build or baseline."""

    def __init__(self, group: ControlGroup, builds: list[str]):
        self.group = group
        self.builds = builds
        self.steps: dict[str, dict[str, list[Figure]]] = defaultdict(lambda: defaultdict(list))

    @contextmanager
    def timing(self, step: str, name: str) -> Iterator[None]:
        cpu_before = self.group.seconds()
        started = time.monotonic()
        yield
        self.steps[step][name].append(Figure(time.monotonic() - started, self.group.seconds() - cpu_before))

    def print_and_clear(self) -> None:
        for step, sides in self.steps.items():
            print(f"  {step}")
            medians = {name: statistics.median(turn.seconds for turn in turns) for name, turns in sides.items()}
            baseline = next((seconds for name, seconds in medians.items() if name not in self.builds), None)

            for name, turns in sides.items():
                ratio = f"{baseline / medians[name]:.2f} ×" if baseline else ""
                costs = [turn.cpu_seconds for turn in turns if turn.cpu_seconds is not None]
                cpu = f"{statistics.median(costs):.2f} s CPU" if costs else ""
                each = " ".join(f"{turn.seconds:.3f}" for turn in turns)
                print(f"    {name:22}{medians[name]:8.3f} s{ratio:>9}{cpu:>14}   ({each})", flush=True)
        self.steps.clear()


class User:
    """A user of a cluster with one worker."""

    def __init__(self, cluster: LoteCluster):
        self.folder = cluster.folder
        self.coordinator = cluster.coordinators["c1"]
        self.worker = cluster.workers["w1"]
        self.batch = RawBatch(self.coordinator.endpoints())

    def lote(self, *words: str | Path) -> str:
        return run(binary(), *words, cwd=self.folder, env=self.variables())

    def variables(self) -> dict[str, str]:
        # Only observed tasks would inherit cargo's library path, and search it at each start.
        inherited = {name: value for name, value in os.environ.items() if name != "LD_LIBRARY_PATH"}
        return {**inherited, "LOTE_DATA_DIR": str(self.coordinator.data_dir), "HOME": str(self.folder)}

    def peak_mib(self, *words: str) -> int:
        """Runs `lote`, and returns the most memory that it had."""
        quiet = {"stdin": subprocess.DEVNULL, "stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
        command = subprocess.Popen([binary(), *words], cwd=self.folder, env=self.variables(), **quiet)
        _, status, usage = os.wait4(command.pid, 0)
        assert status == 0, words
        return usage.ru_maxrss // 1_024

    def get(self, path: str) -> dict:
        return self.batch.send("GET", path).expect(200).json()

    def add_application(self, archive: Path) -> None:
        self.lote("app", "package", "add", "swap", "1", archive, "--default")

    def create_pool(self, slots: int) -> Path:
        """Returns the installed application. This uses REST, because earlier builds have no `--app`."""
        image = {"publisher": "canonical", "offer": "0001-com-ubuntu-server-jammy", "sku": "22_04-lts"}
        pool = {
            "id": "bench",
            "vmSize": "standard_a1_v2",
            "virtualMachineConfiguration": {"imageReference": image, "nodeAgentSKUId": "batch.node.ubuntu 22.04"},
            "targetDedicatedNodes": 1,
            "taskSlotsPerNode": slots,
            "applicationPackageReferences": [{"applicationId": "swap"}],
        }
        self.batch.send("POST", "/pools", body=pool).expect(201)

        folder = self.lote("run", "-n", "--pool", "bench", "--", "printenv", "AZ_BATCH_APP_PACKAGE_swap")
        return Path(folder.strip()) / "dd"

    def submit(self, application: Path, count: int) -> None:
        options = f"--pool bench --id swap --array 1-{count} --input inputs/{{}}.in --store *.out".split()
        self.lote("job", "submit", *options, "--", application, *TASK_ARGUMENTS)

    def add_azure_tasks(self, count: int) -> None:
        blobs = Blobs(self.coordinator.endpoints())
        inputs = Container(blobs, blobs.service.get_container_client("inputs"))
        destination = {"container": {"containerUrl": Container(blobs, blobs.service.create_container("outputs")).url()}}

        def task(number: int) -> dict:
            output = {"filePattern": f"{number}.out", "destination": destination}
            return {
                "id": str(number),
                "commandLine": " ".join([shutil.which("dd"), *TASK_ARGUMENTS]).replace("{}", str(number)),
                "resourceFiles": [{"httpUrl": inputs.blob_url(f"{number}.in"), "filePath": f"{number}.in"}],
                "outputFiles": [output | {"uploadOptions": {"uploadCondition": "tasksuccess"}}],
            }

        self.batch.send("POST", "/jobs", body={"id": "swap", "poolInfo": {"poolId": "bench"}}).expect(201)
        for first in range(1, count + 1, TASKS_PER_REQUEST):
            numbers = range(first, min(first + TASKS_PER_REQUEST, count + 1))
            self.batch.send("POST", "/jobs/swap/addtaskcollection", body={"value": list(map(task, numbers))}).expect(
                200
            )

    def wait_for_tasks(self, count: int) -> None:
        def have_ended() -> bool:
            counts = self.get("/jobs/swap/taskcounts")["taskCounts"]
            assert counts["failed"] == 0, counts
            return counts["succeeded"] == count

        wait_for("the end of all tasks", have_ended, 600, interval=0.05)


class Bench:
    def __init__(self, folder: Path, programs: dict[str, Path], figures: Figures, turns: int, file_bytes: int):
        self.folder = folder
        self.programs = programs
        self.figures = figures
        self.turns = turns
        self.file_bytes = file_bytes

        application = self.new_folder()
        shutil.copy(shutil.which("dd"), application)
        self.archive = Path(shutil.make_archive(str(application), "zip", application))

    def new_folder(self) -> Path:
        """Small files stay until the bench ends, because ext4 creates files slowly after many were deleted."""
        return Path(tempfile.mkdtemp(dir=self.folder))

    def builds_of_turn(self, turn: int) -> list[str]:
        """Each build is first in turn, because the first one meets what the baseline has left on the disk."""
        return list(reversed(self.programs) if turn % 2 else self.programs)

    def new_inputs(self, count: int) -> Path:
        inputs = self.new_folder()
        for number in range(1, count + 1):
            (inputs / f"{number}.in").write_bytes(os.urandom(self.file_bytes))
        return inputs

    @contextmanager
    def cluster(self, build: str, coordinators: int = 1) -> Iterator[User]:
        with mock.patch.dict(os.environ, LOTE_BIN=str(self.programs[build])), Network() as hosts:
            cluster = LoteCluster(hosts, self.new_folder(), coordinators, workers=1, lease=60)
            cluster.start()
            user = User(cluster)
            wait_for("the worker", lambda: " is up" in user.worker.log.read_text(), 60, interval=0.02)

            os.sync()
            with user.coordinator.host.entered():
                yield user

    def steps(self, count: int, coordinators: int, seaweedfs: SeaweedFs | None) -> None:
        timing = self.figures.timing
        upload = f"upload {count} files"
        tasks = f"submit the job, and run its {count} tasks in two slots"
        download = "download the results"

        for turn in range(self.turns):
            inputs = self.new_inputs(count)
            results = {build: self.new_folder() for build in self.programs}
            for build in self.builds_of_turn(turn):
                with self.cluster(build, coordinators) as user:
                    with timing(upload, build):
                        user.lote("storage", "cp", inputs, "lote:inputs")
                    with timing("upload the application", build):
                        user.add_application(self.archive)
                    with timing("create the pool, and run a first task", build):
                        application = user.create_pool(slots=2)
                    with timing(tasks, build):
                        with timing("submit the job", build):
                            user.submit(application, count)
                        user.wait_for_tasks(count)
                    with timing(download, build):
                        user.lote("storage", "cp", "lote:results/swap", results[build])

            os.sync()
            if seaweedfs:
                with timing(upload, "SeaweedFS, fsync=true"):
                    seaweedfs.upload(inputs)
            numbers = "\n".join(str(number) for number in range(1, count + 1))
            with timing(tasks, "xargs -P2"):
                run("xargs", "-P2", "-I{}", shutil.which("dd"), *TASK_ARGUMENTS, cwd=inputs, input=numbers, env={})
            with timing(download, "cp -r"):
                run("cp", "-r", next(iter(results.values())), self.new_folder())

            for build, folder in results.items():
                assert outputs_in(folder) == outputs_in(inputs), f"the results of {build} are wrong"

    def distant(self) -> None:
        inputs = self.new_inputs(DISTANT_TASKS)
        sides = self.figures.steps["from the start of a task to the start of the next one in its slot"]

        for _ in range(self.turns):
            for build in self.programs:
                with self.cluster(build) as user:
                    user.lote("storage", "cp", inputs, "lote:inputs")
                    user.add_application(self.archive)
                    application = user.create_pool(slots=1)
                    with delayed(user.worker.host, ROUND_TRIP_MS):
                        user.submit(application, DISTANT_TASKS)
                        user.wait_for_tasks(DISTANT_TASKS)
                    starts = sorted(start_time(task) for task in user.get("/jobs/swap/tasks")["value"])
                sides[build].append(Figure(statistics.median(later - earlier for earlier, later in pairwise(starts))))
        sides["one round trip"].append(Figure(ROUND_TRIP_MS / 1_000))

    def resume(self, count: int, snakemake: Path | None) -> None:
        """Only this build has stored jobs. Snakemake gets a tenth of the files, because it takes far longer."""
        timing = self.figures.timing
        inputs = self.new_folder()
        for number in range(count):
            (inputs / f"{number}.in").write_text(str(number))
        options = "--pool bench --id copy --resume --wait --each lote:inputs --store {.}.out --store-in lote:outputs"
        submit = ["submit", *options.split(), "--", "cp", "{}", "{.}.out"]
        step = f"find that the results of {count} files are up to date"

        with self.cluster("this build") as user:
            user.lote("storage", "cp", inputs, "lote:inputs")
            user.lote("pool", "create", "bench", "--nodes", "1", "--slots", "4", "--wait")
            user.lote(*submit)

            for _ in range(self.turns):
                with timing(step, "lote storage ls"):
                    user.lote("storage", "ls", "inputs")
                with timing(step, "this build"):
                    user.lote(*submit)
            print(f"  the client's peak memory in a resume: {user.peak_mib(*submit)} MiB")
            self.resume_last_stage(user, count)
            self.make_last_stage(user, count)

        if snakemake:
            self.resume_snakemake(snakemake, count // 10)

    def resume_last_stage(self, user: User, count: int) -> None:
        """Adds a second stage and a merge to the job `copy`. A resume of the merge judges all three."""
        resume = "submit --pool bench --resume --wait"
        second = "--id again --after copy --each lote:outputs --store {}.2 --store-in lote:second -- cp {} {}.2"
        merge = f"{resume} --id merge --after again --input lote:second/ --store all -- touch all".split()
        user.lote(*f"{resume} {second}".split())
        user.lote(*merge)

        step = f"find that three stages of {count} files are up to date"
        for _ in range(self.turns):
            with self.figures.timing(step, "lote storage ls"):
                for container in ("inputs", "outputs", "second"):
                    user.lote("storage", "ls", container)
            with self.figures.timing(step, "this build"):
                user.lote(*merge)
        print(f"  the client's peak memory in the last stage: {user.peak_mib(*merge)} MiB")

    def make_last_stage(self, user: User, count: int) -> None:
        """Compares an unchanged `lote make` with the `lote submit` that submits the same job."""
        options = ["--pool", "bench", "--input", "lote:second/", "--store", "all"]
        make = ["make", "made", *options, "touch all"]
        resume = ["-n", "--id", "made", "--store-in", "lote:made", "--resume", "--wait"]
        submit = ["submit", *resume, *options, "--shell", "set -eo pipefail; touch all"]
        user.lote(*make)

        step = f"find with `lote make` that three stages of {count} files are up to date"
        for _ in range(self.turns):
            with self.figures.timing(step, "lote submit --resume"):
                user.lote(*submit)
            with self.figures.timing(step, "this build"):
                user.lote(*make)

    def stored_job(self, count: int, coordinators: int, is_observed: bool) -> None:
        files = ["--each", "lote:inputs/", "--store", "{.}.out", "--store-in", "lote:outputs"]
        command = [shutil.which("dd"), *STORED_ARGUMENTS]

        def submit(user: User) -> None:
            # Earlier builds lack this option, and never observe their tasks.
            has_option = not is_observed and "--no-observe" in user.lote("submit", "--help")
            options = ["--no-observe"] if has_option else []
            user.lote("submit", "-n", "--wait", "--pool", "bench", *options, *files, "--", *command)

        kind = "observed" if is_observed else "unobserved"
        step = f"run {count} {kind} tasks of a stored job in two slots (coordinators: {coordinators})"
        self.small_tasks(step, count, submit, coordinators=coordinators)

    def unstored_jobs(self, count: int, slots: int, coordinators: int) -> None:
        def through_azure(user: User) -> None:
            user.add_azure_tasks(count)
            user.wait_for_tasks(count)

        def without_paths(user: User) -> None:
            user.submit(Path(shutil.which("dd")), count)
            user.wait_for_tasks(count)

        for how, submit in [("through Azure's API", through_azure), ("without `lote:` paths", without_paths)]:
            step = f"run {count} tasks {how} in {slots} slots (coordinators: {coordinators})"
            self.small_tasks(step, count, submit, slots=slots, coordinators=coordinators)

    def small_tasks(
        self,
        step: str,
        count: int,
        run_job: Callable[[User], None],
        *,
        slots: int = 2,
        coordinators: int = 1,
    ) -> None:
        """Times a job over `lote:inputs`, beside `xargs`."""
        command = [shutil.which("dd"), *TASK_ARGUMENTS]

        for turn in range(self.turns):
            inputs = self.new_inputs(count)
            for build in self.builds_of_turn(turn):
                with self.cluster(build, coordinators) as user:
                    user.lote("storage", "cp", inputs, "lote:inputs")
                    user.lote(
                        "pool", "create", "bench", "--nodes=1", f"--size={NODE_SIZE}", f"--slots={slots}", "--wait"
                    )
                    with self.figures.timing(step, build):
                        run_job(user)

            numbers = "\n".join(str(number) for number in range(1, count + 1))
            with self.figures.timing(step, f"xargs -P{slots}"):
                run("xargs", f"-P{slots}", "-I{}", *command, cwd=inputs, input=numbers, env={})

    def print_costs(self) -> None:
        for build, program in self.programs.items():
            with mock.patch.dict(os.environ, LOTE_BIN=str(program)), task_costs.counted_queue() as queue:
                # Version 19 starts an observed task through its tracer, where strace cannot follow it.
                kinds = [kind for kind in task_costs.KINDS if kind != "observed" or build == "this build"]
                for kind in kinds:
                    counts = queue.count_calls(kind) | queue.count_wake_ups(kind)
                    counts["µs of the servers' CPU time"] = queue.measure_cpu_us(kind)
                    print(f"  {build}, {kind}: " + ", ".join(f"{count} {name}" for name, count in counts.items()))

    def local_stage(self, user: User, count: int) -> None:
        """Compares an unchanged stage over local files with one over the same stored files."""
        inputs = user.folder / "inputs"
        inputs.mkdir()
        for number in range(count):
            (inputs / f"{number}.in").write_text(str(number))
        user.lote("storage", "cp", inputs, "lote:inputs")

        stages = {"stored files": ("stored", "lote:inputs/"), "this build": ("local", "inputs/")}
        line = ["--pool", "bench", "--store", "{/.}.out", ": >{/.}.out"]
        for name, each in stages.values():
            user.lote("make", name, "--each", each, *line)

        for _ in range(self.turns):
            for side, (name, each) in stages.items():
                with self.figures.timing(f"find that a stage over {count} local files is current", side):
                    user.lote("make", name, "--each", each, *line)
        peak = user.peak_mib("make", "local", "--each", "inputs/", *line)
        print(f"  the client's peak memory with local files: {peak} MiB")

    def removal(self, user: User, count: int) -> None:
        """Removes one of two inputs, whose task has stored `count` results."""
        line = f"mkdir {{}}.d; cd {{}}.d; seq {count} | xargs touch"
        options = ["--pool", "bench", "--each", "lote:pair/", "--store", "{}.d/"]
        pruning = ["submit", "-n", "--id", "pruned", "--store-in", "lote:pruned", "--resume", "--wait", "--prune"]
        commands = {
            "lote submit --prune": [*pruning, *options, "--shell", line],
            "this build": ["make", "halved", *options, line],
        }
        pair = self.new_folder()
        for name in "ab":
            (pair / name).write_text(name)

        for _ in range(self.turns):
            user.lote("storage", "cp", pair, "lote:pair")
            for command in commands.values():
                user.lote(*command)

            user.lote("storage", "rm", "lote:pair/b")
            for side, command in commands.items():
                with self.figures.timing(f"set {count} results aside", side):
                    user.lote(*command)

    def resume_snakemake(self, snakemake: Path, count: int) -> None:
        folder = self.new_folder()
        (folder / "Snakefile").write_text(SNAKEFILE)
        for extension in ("in", "out"):
            for number in range(count):
                (folder / f"{number}.{extension}").write_text(str(number))

        for _ in range(self.turns):
            with self.figures.timing(f"find that the results of {count} files are up to date", "Snakemake"):
                run(snakemake, "--cores", "2", "--quiet", cwd=folder)

    def large(self, mib: int) -> None:
        timing = self.figures.timing
        source = self.folder / "large"
        copy = self.folder / "copy"
        run("dd", "if=/dev/urandom", f"of={source}", "bs=1M", f"count={mib}", "conv=fsync")

        for _ in range(self.turns):
            for build in self.programs:
                with self.cluster(build) as user:
                    with timing("upload", build):
                        user.lote("storage", "cp", source, "lote:inputs/large")
                    with timing("download", build):
                        user.lote("storage", "cp", "lote:inputs/large", copy)
                run("cmp", source, copy)
                copy.unlink()
                names.remove_folder(user.folder)

            for step, command in [("upload", "dd conv=fsync"), ("download", "dd")]:
                os.sync()
                with timing(step, command):
                    run(*command.split(), f"if={source}", f"of={copy}", "bs=1M")
                copy.unlink()


def run(*command: str | Path, **options) -> str:
    done = subprocess.run(command, capture_output=True, text=True, check=False, **options)
    assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
    return done.stdout


def outputs_in(folder: Path) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in folder.rglob("*.out")}


def start_time(task: dict) -> float:
    return datetime.strptime(task["executionInfo"]["startTime"], "%Y-%m-%dT%H:%M:%S.%f%z").timestamp()


def run_part(bench: Bench, part: str, arguments: argparse.Namespace) -> None:
    if part == "steps":
        print("one coordinator")
        with Network() as hosts:
            seaweedfs = arguments.seaweedfs and SeaweedFs(arguments.seaweedfs, hosts.add("weed"), bench.new_folder())
            bench.steps(arguments.tasks, 1, seaweedfs)
    elif part == "three-coordinators":
        print("three coordinators")
        bench.steps(arguments.tasks, 3, None)
    elif part == "distant":
        print(f"a worker behind a round trip of {ROUND_TRIP_MS} ms")
        bench.distant()
    elif part == "resume":
        print("a stored job that is resumed")
        bench.resume(arguments.files, arguments.snakemake)
    elif part == "stored":
        print("a stored job with an input and a result for each task")
        for coordinators, is_observed in [(1, True), (3, True), (1, False)]:
            bench.stored_job(arguments.tasks, coordinators, is_observed)
    elif part == "other-clients":
        print("the same tasks from Azure's API, and without `lote:` paths")
        for slots, coordinators in SMALL_CLUSTERS:
            bench.unstored_jobs(arguments.tasks, slots, coordinators)
    elif part == "costs":
        print("what one task costs the queue, without files and with them")
        bench.print_costs()
    elif part == "make":
        print("lote make")
        with bench.cluster("this build") as user:
            user.lote("pool", "create", "bench", "--nodes", "1", "--slots", "4", "--wait")
            bench.local_stage(user, arguments.files)
            bench.removal(user, arguments.files)
    else:
        print(f"one file of {arguments.mib} MiB")
        bench.large(arguments.mib)

    bench.figures.print_and_clear()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--parts", nargs="+", choices=PARTS, default=PARTS)
    parser.add_argument("--turns", type=int, default=3)
    parser.add_argument("--tasks", type=int, default=1_000, help="and as many inputs and results")
    parser.add_argument("--bytes", type=int, default=FILE_BYTES, help="the size of each of those files")
    parser.add_argument("--files", type=int, default=100_000, help="the inputs of the jobs that are resumed")
    parser.add_argument("--snakemake", type=Path, metavar="PROGRAM", help="the peer of the job that is resumed")
    parser.add_argument("--mib", type=int, default=1_024, help="the size of the large file")
    parser.add_argument("--against", type=Path, metavar="LOTE", help="another build to measure")
    parser.add_argument("--seaweedfs", type=Path, metavar="WEED", help="the baseline of small uploads; needs curl")
    arguments = parser.parse_args()
    if lacking := network.lacking():
        sys.exit(lacking)

    programs = {"this build": binary()}
    if arguments.against:
        programs["the other"] = arguments.against.resolve()
    for name, program in programs.items():
        print(f"{name}: {subprocess.check_output([program, '--version'], text=True).strip()}")
    print("× is the speed relative to the baseline; higher is better")

    with ExitStack() as cleanup:
        group = ControlGroup("workflow")
        cleanup.callback(group.remove)
        group.enter()

        folder = names.temporary_folder() / names.new_prefix()
        folder.mkdir()
        cleanup.callback(names.remove_folder, folder)

        bench = Bench(folder, programs, Figures(group, list(programs)), arguments.turns, arguments.bytes)
        for part in arguments.parts:
            run_part(bench, part, arguments)


if __name__ == "__main__":
    main()
