"""What observing costs a stage of `lote make`, beside another build, GNU make and Snakemake.

Each build has a personal queue with one slot for each core. A task copies a local file of 20 kB with `dd`. The builds
alternate, and each row is the median of their turns. Snakemake runs once, because it takes far longer.
"""

from __future__ import annotations

import argparse
import os
import statistics
import subprocess
import tempfile
import time
from collections import defaultdict
from contextlib import ExitStack
from pathlib import Path

from lote_cluster import binary

FILE_BYTES = 20_000
COPY = "dd if={input} of={output} status=none"
COMPUTE = "/usr/bin/python3 -c 'print(sum(range(1_000_000_000)))' >{output}"
MAKEFILE = "all: $(patsubst in/%,out/%,$(wildcard in/*))\nout/%: in/%\n\t{line}\n"
SNAKEFILE = """
rule all:
    input: expand("out/{{name}}", name=glob_wildcards("in/{{name}}").name)
rule one:
    input: "in/{{name}}"
    output: "out/{{name}}"
    shell: "{line}"
"""


class Bench:
    def __init__(self, folder: Path, programs: dict[str, Path], snakemake: Path | None):
        self.folder = folder
        self.programs = programs
        self.snakemake = snakemake
        self.seconds: dict[str, list[float]] = defaultdict(list)

    def run(self, *command: str | Path, queue: str = "", cwd: Path | None = None) -> None:
        variables = {"PATH": "/usr/bin:/bin", "LANG": "C.UTF-8", "HOME": str(self.folder), "LOTE_DISCOVER": "false"}
        variables["LOTE_DATA_DIR"] = str(self.folder / queue)
        done = subprocess.run(command, cwd=cwd, env=variables, input="", capture_output=True, text=True, check=False)
        assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"

    def time(self, side: str, project: Path, *command: str | Path) -> None:
        begun = time.monotonic()
        self.run(*command, queue=side, cwd=project)
        self.seconds[side].append(time.monotonic() - begun)

    def new_project(self, tasks: int, line: str) -> Path:
        project = Path(tempfile.mkdtemp(dir=self.folder))
        for name in ("in", "out"):
            (project / name).mkdir()
        for number in range(tasks):
            (project / f"in/{number}").write_bytes(os.urandom(FILE_BYTES))

        (project / "Makefile").write_text(MAKEFILE.format(line=line.format(input="$<", output="$@")))
        (project / "Snakefile").write_text(SNAKEFILE.format(line=line))
        return project

    def take_turn(self, turn: int, project: Path, line: str) -> None:
        stage = f"stage-{project.name.replace('_', '0')}"
        make = ["make", stage, "--each", "in/", "--store", "{/}.out", line.format(input="{}", output="{/}.out")]
        for name in reversed(self.programs) if turn % 2 else self.programs:
            self.time(name, project, self.programs[name], *make)
        self.time("GNU make", project, "make", f"-j{os.cpu_count()}")

    def time_snakemake(self, project: Path, *options: str) -> None:
        if self.snakemake:
            self.time("Snakemake", project, self.snakemake, "--cores", "all", "--quiet", *options)

    def first_runs(self, title: str, tasks: int, line: str, turns: int) -> None:
        for turn in range(turns):
            project = self.new_project(tasks, line)
            self.take_turn(turn, project, line)
        self.time_snakemake(project, "--forceall")
        self.print_and_clear(title)

    def unchanged_runs(self, tasks: int, turns: int) -> None:
        project = self.new_project(tasks, COPY)
        self.take_turn(0, project, COPY)
        self.seconds.clear()

        for turn in range(turns):
            self.take_turn(turn, project, COPY)
        self.time_snakemake(project)
        self.print_and_clear(f"an unchanged stage of {tasks} tasks")

    def print_and_clear(self, title: str) -> None:
        print(title)
        for side, turns in self.seconds.items():
            each = " ".join(f"{seconds:.2f}" for seconds in turns)
            print(f"  {side:12}{statistics.median(turns):8.2f} s   ({each})", flush=True)
        self.seconds.clear()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--turns", type=int, default=5)
    parser.add_argument("--tasks", type=int, default=1_000, help="of a stage that runs")
    parser.add_argument("--unchanged", type=int, default=10_000, help="the tasks of the stage that is current")
    parser.add_argument("--against", type=Path, metavar="LOTE", help="another build to measure")
    parser.add_argument("--snakemake", type=Path, metavar="PROGRAM")
    arguments = parser.parse_args()

    programs = {"this build": binary()} | ({"the other": arguments.against.resolve()} if arguments.against else {})
    with ExitStack() as cleanup:
        bench = Bench(Path(cleanup.enter_context(tempfile.TemporaryDirectory())), programs, arguments.snakemake)
        for name, program in programs.items():
            bench.run(program, "up", "--detach", queue=name)
            cleanup.callback(bench.run, program, "down", queue=name)

        bench.first_runs("one task that computes", 1, COMPUTE, arguments.turns)
        bench.first_runs(f"{arguments.tasks} small tasks", arguments.tasks, COPY, arguments.turns)
        bench.unchanged_runs(arguments.unchanged, arguments.turns)


if __name__ == "__main__":
    main()
