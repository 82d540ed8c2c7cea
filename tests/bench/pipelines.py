"""How long pipelines of stored jobs take on four machines, relative to their ideal time.

The coordinators and four workers of two cores each have a link of the same rate, and a disk in memory. Tasks sleep in
place of a computation. Every run has a new cluster, and the systems alternate. Each row gives medians. Run this as
root, with `cargo xtask bench pipelines`, or directly with the program in LOTE_BIN.
"""

from __future__ import annotations

import argparse
import functools
import os
import shlex
import statistics
import sys
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

TESTS = Path(__file__).resolve().parents[1]
sys.path += [str(TESTS), str(TESTS / "clients"), str(TESTS / "cluster")]

from harness import releases
from lote_cluster import binary, wait_for
from pipeline_lab import taskvine
from pipeline_lab.site import Site, limit_link, link_bytes, new_site
from pipeline_lab.workloads import CORES, RECIPES, WORKERS, Stage, Workload, ideal_seconds, make_workload
from rig import network
from rig.network import Host
from transfer_lab import CoordinatorLab

MIB = 1 << 20
BASELINE_RELEASE = "a077ad85"
#: The seconds after which a stage counts as failed.
PATIENCE = 900


@dataclass(frozen=True)
class Cluster:
    """A system that is ready for the timed stages."""

    coordinators: list[Host]
    workers: list[Host]
    run: Callable[[], None]


@dataclass(frozen=True)
class Figures:
    seconds: float
    #: The bytes that the coordinators received, that they sent, and that the workers received.
    traffic: list[int]
    load: float


def submit_command(site: Site, stage: Stage) -> str:
    workload = site.workload
    options = [f"--id {stage.name}", stage.options]
    if workload.task_cores > 1:
        options.append(f"--cores {workload.task_cores}")
    if workload.task_gpus:
        options.append(f"--gpus {workload.task_gpus}")
    return f"lote submit -n --wait {' '.join(options)} -- {site.command(stage, shlex.quote('{}'))}"


def start_lote(site: Site, program: Path, coordinator_count: int) -> Cluster:
    lab = CoordinatorLab(site.network, site.folder, program)
    coordinators = [lab.own] + [lab.add_coordinator(f"c{number + 1}") for number in range(1, coordinator_count)]
    workers = [site.network.add(name) for name in WORKERS]

    options = f"--cores {CORES} --gpus {site.workload.task_gpus} --task-users worker --join {lab.token}"
    for host in workers:
        identity = f"--name {host.name} --data-dir {site.folder / host.name}"
        lab.start(host, host.name, f"{site.machine_setup(host)} exec lote worker {identity} {options}")

    def have_all_joined() -> bool:
        return lab.shell("lote status --output json").count('"joined"') == len(workers)

    wait_for("the workers", have_all_joined, 60)
    lab.shell("lote pool create main --machines --wait; lote submit -n --wait --array 1-8 sleep 0.2")
    lab.shell(site.upload_command())

    def run_stages(is_timed: bool) -> None:
        for stage in site.workload.stages:
            if stage.is_timed == is_timed:
                lab.shell(f"timeout {PATIENCE} {submit_command(site, stage)}")

    run_stages(is_timed=False)
    return Cluster(coordinators, workers, lambda: run_stages(is_timed=True))


def start_taskvine(site: Site, prefix: Path, keeps_results: bool) -> Cluster:
    manager = site.network.add("manager")
    workers = [site.network.add(name) for name in WORKERS]
    baseline = taskvine.TaskVine(site, prefix, manager, keeps_results)
    baseline.prepare(workers, CORES)
    return Cluster([manager], workers, baseline.run)


def measure(workload: Workload, start: Callable[[Site], Cluster], link_rate: float) -> Figures:
    with new_site(workload) as site:
        cluster = start(site)
        for host in site.network.hosts.values():
            limit_link(host, link_rate)

        def count_bytes() -> list[int]:
            at_coordinators = [link_bytes(cluster.coordinators, direction) for direction in ["rx", "tx"]]
            return [*at_coordinators, link_bytes(cluster.workers, "rx")]

        before = count_bytes()
        started = time.monotonic()
        cluster.run()
        seconds = time.monotonic() - started

        site.computations()
        traffic = [after - earlier for after, earlier in zip(count_bytes(), before, strict=True)]
        return Figures(seconds, traffic, os.getloadavg()[0])


def describe(runs: list[Figures], ideal: float) -> str:
    seconds = statistics.median(run.seconds for run in runs)
    ratios = sorted(run.seconds / ideal for run in runs)
    traffic = [statistics.median(counts) / MIB for counts in zip(*(run.traffic for run in runs), strict=True)]
    load = statistics.median(run.load for run in runs)
    return (
        f"{seconds / ideal:.2f} x ideal ({ratios[0]:.2f} to {ratios[-1]:.2f}), {seconds:5.1f} s; "
        f"MiB to coordinators {traffic[0]:3.0f}, from them {traffic[1]:3.0f}, to workers {traffic[2]:3.0f}; "
        f"load {load:.1f}"
    )


def choose_systems(
    arguments: argparse.Namespace, baseline: Path | None, workload: Workload
) -> dict[str, Callable[[Site], Cluster]]:
    lote = functools.partial(start_lote, coordinator_count=arguments.coordinators)
    systems = {"this build": functools.partial(lote, program=binary())}
    if baseline:
        systems[Path(arguments.against).name] = functools.partial(lote, program=baseline)

    if arguments.taskvine:
        vine = functools.partial(start_taskvine, prefix=arguments.taskvine)
        systems["TaskVine"] = functools.partial(vine, keeps_results=False)
        if workload.intermediates():
            systems["TaskVine, keeping all"] = functools.partial(vine, keeps_results=True)
    return systems


def compare(key: str, arguments: argparse.Namespace, baseline: Path | None) -> bool:
    """Prints the rows of a workload, and returns whether all runs succeeded."""
    link_rate = arguments.rate * MIB
    workload = make_workload(key, arguments.seed, arguments.stretch, link_rate)
    ideal = ideal_seconds(workload, link_rate)
    print(f"{key}, {RECIPES[key].title}: ideally {ideal:.1f} s", flush=True)

    systems = choose_systems(arguments, baseline, workload)
    runs: dict[str, list[Figures]] = {name: [] for name in systems}
    for _ in range(arguments.runs):
        for name, start in systems.items():
            try:
                runs[name].append(measure(workload, start, link_rate))
            except AssertionError as error:
                print(f"  a run of {name} failed: {error}", flush=True)

    for name, figures in runs.items():
        if figures:
            print(f"  {name:22}{describe(figures, ideal)}", flush=True)
    return all(len(figures) == arguments.runs for figures in runs.values())


def find_baseline(against: str, folder: Path) -> Path | None:
    if against == "none":
        return None
    if (releases.RELEASES / against / "lote.xz").exists():
        return releases.unpack_release(against, folder)
    if Path(against).is_file():
        return Path(against).resolve()
    sys.exit(f"{against} is neither a program nor a release in {releases.RELEASES}; set LOTE_COMPAT, or --against none")


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    titles = "; ".join(f"{key}: {recipe.title}" for key, recipe in RECIPES.items())
    parser.add_argument("--workloads", default="".join(RECIPES), metavar="LETTERS", help=titles)
    parser.add_argument("--stretch", type=float, default=2.5, help="multiplies the times of tasks and files")
    parser.add_argument("--seed", type=int, default=1, help="chooses the tasks' times")
    parser.add_argument("--runs", type=int, default=3)
    parser.add_argument("--coordinators", type=int, choices=[1, 3, 5], default=1)
    parser.add_argument("--rate", type=float, default=4, help="MiB a second on each link; the files grow with it")
    parser.add_argument("--against", default=BASELINE_RELEASE, help="a release in LOTE_COMPAT, a program, or `none`")
    taskvine.add_option(parser)

    arguments = parser.parse_args()
    if unknown := set(arguments.workloads) - set(RECIPES):
        parser.error(f"there is no workload {min(unknown)}")
    if min(arguments.stretch, arguments.runs, arguments.rate) <= 0:
        parser.error("--stretch, --runs and --rate must be positive")
    return arguments


def main() -> None:
    arguments = parse_arguments()
    if lacking := network.lacking():
        sys.exit(lacking)

    options = [f"--{name} {value}" for name, value in vars(arguments).items() if value is not None]
    print(f"cargo xtask bench pipelines -- {' '.join(options)}\nthis build: {binary()}", flush=True)
    with tempfile.TemporaryDirectory() as folder:
        baseline = find_baseline(arguments.against, Path(folder))
        successes = [compare(key, arguments, baseline) for key in arguments.workloads]
    if not all(successes):
        sys.exit("some runs have failed")


if __name__ == "__main__":
    main()
