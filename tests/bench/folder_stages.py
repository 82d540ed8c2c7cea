"""A map and a merge by `lote make` in the user's folder, beside GNU make, Snakemake and an unobserved `lote submit`.

Each task counts the words of a small file, and the merge joins the counts. The sides alternate, and each row is the
median of their turns. Snakemake runs once, because it takes far longer.
"""

from __future__ import annotations

import argparse
import os
import statistics
import subprocess
import tempfile
import time
from collections import defaultdict
from pathlib import Path

from lote_cluster import binary

MAP = "wc -w < {} > out/{/}.n"
MERGE = "cat out/*.n > total"
MAKEFILE = """
total: $(patsubst in/%,out/%.n,$(wildcard in/*))
\tcat out/*.n > total
out/%.n: in/%
\twc -w < $< > $@
"""
SNAKEFILE = """
rule total:
    input: expand("out/{name}.n", name=glob_wildcards("in/{name}").name)
    output: "total"
    shell: "cat out/*.n > total"
rule count:
    input: "in/{name}"
    output: "out/{name}.n"
    shell: "wc -w < {input} > {output}"
"""
FIRST_RUN = "the first run"
#: Lote trusts the time of a file only when the file is this old.
SETTLING_SECONDS = 3


class Bench:
    def __init__(self, folder: Path):
        self.folder = folder
        self.seconds: dict[tuple[str, str], list[float]] = defaultdict(list)

    def run(self, script: str, cwd: Path) -> None:
        variables = {"PATH": f"{binary().parent}:/usr/bin:/bin", "HOME": str(self.folder), "LOTE_DISCOVER": "false"}
        variables["LOTE_DATA_DIR"] = str(self.folder / "queue")
        done = subprocess.run(
            ["sh", "-ec", script], cwd=cwd, env=variables, input=b"", capture_output=True, check=False
        )
        assert done.returncode == 0, f"{script}: {done.stdout}{done.stderr}"

    def time(self, row: str, side: str, script: str, project: Path) -> None:
        begun = time.monotonic()
        self.run(script, project)
        self.seconds[row, side].append(time.monotonic() - begun)

    def new_project(self, files: int) -> Path:
        project = Path(tempfile.mkdtemp(dir=self.folder))
        for name in ("in", "out"):
            (project / name).mkdir()
        for number in range(files):
            (project / f"in/{number}").write_text("word " * (number % 100))

        (project / "Makefile").write_text(MAKEFILE)
        (project / "Snakefile").write_text(SNAKEFILE)
        return project

    def take_turn(self, side: str, script: str, files: int, *, repeats: bool = True) -> None:
        project = self.new_project(files)
        self.time(FIRST_RUN, side, script, project)
        if not repeats:
            return

        time.sleep(SETTLING_SECONDS)
        self.run(script, project)
        self.time("nothing has changed", side, script, project)

        (project / "in/0").write_text("two words")
        self.time("one input has changed", side, script, project)
        assert (project / "total").read_text().startswith("2\n")

    def print_and_clear(self, files: int) -> None:
        for row in dict.fromkeys(row for row, _ in self.seconds):
            print(f"{files} files: {row}")
            baseline = statistics.median(self.seconds[row, "GNU make"])
            for side, turns in [(side, turns) for (other, side), turns in self.seconds.items() if other == row]:
                median = statistics.median(turns)
                each = " ".join(f"{seconds:.2f}" for seconds in turns)
                print(f"  {side:12}{median:8.2f} s {median / baseline:6.2f} of make   ({each})", flush=True)
        self.seconds.clear()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--turns", type=int, default=3)
    parser.add_argument("--files", type=int, nargs="+", default=[1_000, 10_000])
    parser.add_argument("--snakemake", type=Path, metavar="PROGRAM")
    arguments = parser.parse_args()

    stages = f"lote make count --each in/ '{MAP}'; lote make total '{MERGE}'"
    jobs = f"lote submit --wait --each in/ --shell '{MAP}'; lote submit --wait --shell '{MERGE}'"
    with tempfile.TemporaryDirectory() as folder:
        bench = Bench(Path(folder))
        bench.run("lote up --detach --batch-port 0 --blob-port 0", bench.folder)
        try:
            for files in arguments.files:
                for _ in range(arguments.turns):
                    bench.take_turn("lote make", stages, files)
                    bench.take_turn("GNU make", f"make -j{os.cpu_count()}", files)
                    bench.take_turn("lote submit", jobs, files, repeats=False)
                if arguments.snakemake:
                    bench.take_turn("Snakemake", f"{arguments.snakemake} --cores all --quiet", files)
                bench.print_and_clear(files)
        finally:
            bench.run("lote down", bench.folder)


if __name__ == "__main__":
    main()
