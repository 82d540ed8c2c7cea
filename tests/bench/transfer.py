"""A virtualenv goes to machines that lack it over limited links, and results come back.

Each row is the median of its turns, beside its baseline, and beside another build if `--against` names one. Every turn
has a new cluster, and the builds alternate. "Link" is the time of the plain bytes at the link's rate.
"""

from __future__ import annotations

import argparse
import os
import shutil
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from delayed_link import delayed
from folder import PACKAGES, RUN, create_virtualenv, install, serve_rsync
from lote_cluster import binary, wait_for
from rig import names, network
from rig.network import Host, Network
from transfer_lab import TransferLab, sent

RESULT_MBIT = 100
RESULT_ROUND_TRIP_MS = 30
#: The package that is added to the virtualenv.
PACKAGE = "docutils"
PATIENCE = 600


@dataclass(frozen=True)
class Inputs:
    #: A project with a virtualenv.
    project: Path
    #: The files of `PACKAGE`.
    package: Path
    result_bytes: int


@dataclass(frozen=True)
class Figure:
    value: float
    baseline: float


@dataclass(frozen=True)
class Row:
    title: str
    unit: str
    baseline: str
    #: Rows that the link limits hardly vary, and are long.
    turns: int
    measure: Callable[[TransferLab, Inputs], Figure]


def seconds_of(lab: TransferLab, line: str) -> float:
    os.sync()
    started = time.monotonic()
    lab.shell(line)
    return time.monotonic() - started


def link_seconds(size: int, mbit: float) -> float:
    return size * 8 / (mbit * 1e6)


def copy_project(lab: TransferLab, inputs: Inputs) -> None:
    lab.shell(f"cp -a {inputs.project}/. .")


def first_run(lab: TransferLab, inputs: Inputs, mbit: float) -> Figure:
    copy_project(lab, inputs)
    lab.network.slow(lab.add_worker(), mbit)
    return Figure(seconds_of(lab, f"{RUN} true"), link_seconds(lab.project_bytes(), mbit))


def first_run_without_limit(lab: TransferLab, inputs: Inputs) -> Figure:
    copy_project(lab, inputs)
    worker = lab.add_worker()
    serve_rsync(lab, worker)
    return Figure(seconds_of(lab, f"{RUN} true"), seconds_of(lab, f"rsync -a $PWD {worker.address}::to"))


def eight_machines(lab: TransferLab, inputs: Inputs, mbit: float) -> Figure:
    """The coordinator has the snapshot already, as in `bench folder`."""
    copy_project(lab, inputs)
    workers = [lab.add_worker() for _ in range(8)]
    lab.shell("lote job submit --hold --label w0 -- true")

    for host in [lab.own, *workers]:
        lab.network.slow(host, mbit)
    seconds = seconds_of(lab, "seq 0 7 | xargs -P0 -IN lote run -n --label wN -- true")
    return Figure(seconds, link_seconds(lab.project_bytes(), mbit))


def one_more_package(lab: TransferLab, inputs: Inputs) -> Figure:
    copy_project(lab, inputs)
    worker = lab.add_worker()
    lab.shell(f"{RUN} true")
    lab.evict_chunks(worker)

    size_before = lab.project_bytes()
    lab.shell(f"cp -an {inputs.package}/. .venv/lib/python*/site-packages")
    sent_before = sent(lab.own)
    lab.shell(f"{RUN} true")
    return Figure((sent(lab.own) - sent_before) / 1e6, (lab.project_bytes() - size_before) / 1e6)


@contextmanager
def distant_task(lab: TransferLab, size: int, options: str, then: str) -> Iterator[Host]:
    """Starts a task behind a slow, long link. It writes the random file `result`, and then runs the line `then`."""
    worker = lab.add_machine()
    lab.network.slow(worker, RESULT_MBIT)
    (lab.project / "task.sh").write_text(f"head -c {size} /dev/urandom >draft; sync; mv draft result; {then}")

    # The delay comes first, because TCP and Yamux size their windows by the round trips of the last ten seconds.
    with delayed(worker, RESULT_ROUND_TRIP_MS):
        lab.join(worker)
        lab.shell(f"lote job submit --label {worker.name} {options} -- sh task.sh")
        yield worker


def seconds_until_delivered(lab: TransferLab, size: int) -> float:
    result = lab.project / "result"
    started = time.monotonic()
    wait_for("the result", lambda: result.exists() and result.stat().st_size == size, PATIENCE, interval=0.01)
    return time.monotonic() - started


def result_returns(lab: TransferLab, inputs: Inputs) -> Figure:
    """From the end of the task until its file is in the user's folder."""
    size = inputs.result_bytes
    ended = lab.folder / "ended"
    with distant_task(lab, size, "", f": >{ended}"):
        wait_for("the end of the task", ended.exists, PATIENCE, interval=0.005)
        return Figure(seconds_until_delivered(lab, size), link_seconds(size, RESULT_MBIT))


def round_returns(lab: TransferLab, inputs: Inputs) -> Figure:
    """From the round's first bytes on the link, so without its timer, until the file is in the user's folder."""
    size = inputs.result_bytes
    with distant_task(lab, size, "--sync result", f"exec sleep {PATIENCE}") as worker:
        before = sent(worker)
        wait_for("the round", lambda: sent(worker) > before + 50_000, PATIENCE, interval=0.01)
        return Figure(seconds_until_delivered(lab, size), link_seconds(size, RESULT_MBIT))


DISTANT_LINK = f"{RESULT_MBIT} Mbit/s, {RESULT_ROUND_TRIP_MS} ms"
ROWS = {
    "20mbit": Row("first run, 20 Mbit/s", "s", "link", 1, partial(first_run, mbit=20)),
    "100mbit": Row("first run, 100 Mbit/s", "s", "link", 3, partial(first_run, mbit=100)),
    "unlimited": Row("first run, no limit", "s", "rsync -a", 5, first_run_without_limit),
    "eight": Row("eight machines, 50 Mbit/s", "s", "link", 3, partial(eight_machines, mbit=50)),
    "package": Row("one more package, chunks evicted", "MB", "package", 1, one_more_package),
    "result": Row(f"a result returns, {DISTANT_LINK}", "s", "link", 3, result_returns),
    "round": Row(f"a round of --sync, {DISTANT_LINK}", "s", "link", 3, round_returns),
}


def prepare_inputs(folder: Path, packages: list[str], result_bytes: int) -> Inputs:
    """Installs into `folder` what it does not have from an earlier run."""
    inputs = Inputs(folder / "project", folder / "package", result_bytes)
    if not inputs.package.exists():
        inputs.project.mkdir(parents=True, exist_ok=True)
        create_virtualenv(inputs.project, "/usr/bin/python3", packages)
        install(inputs.project, "--no-deps", "--no-compile", "--target", str(inputs.package), PACKAGE)
    return inputs


def run_turn(row: Row, program: Path, inputs: Inputs) -> Figure:
    folder = names.temporary_folder() / names.new_prefix()
    folder.mkdir()
    try:
        with Network() as hosts:
            return row.measure(TransferLab(hosts, folder, program), inputs)
    finally:
        names.remove_folder(folder)


def run_row(row: Row, programs: dict[str, Path], inputs: Inputs, turns: int) -> None:
    figures: dict[str, list[Figure]] = {name: [] for name in programs}
    for _ in range(turns):
        for name, program in programs.items():
            figures[name].append(run_turn(row, program, inputs))

    baseline = statistics.median(figure.baseline for turns in figures.values() for figure in turns)
    print(f"{row.title}; {row.baseline}: {baseline:.2f} {row.unit}")
    for name, measured in figures.items():
        median = statistics.median(figure.value for figure in measured)
        each = " ".join(f"{figure.value:.2f}" for figure in measured)
        print(f"  {name:12}{median:8.2f} {row.unit:2}{median / baseline:8.2f} × {row.baseline:10}({each})", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rows", nargs="+", choices=ROWS, default=list(ROWS))
    parser.add_argument("--turns", type=int, help="for every row, instead of 1 to 5")
    parser.add_argument("--against", type=Path, metavar="LOTE", help="another build to measure")
    parser.add_argument("--packages", nargs="+", default=PACKAGES, help="what the virtualenv has")
    parser.add_argument("--result-mb", type=int, default=100)
    parser.add_argument("--inputs", type=Path, metavar="FOLDER", help="keeps the virtualenv here for later runs")
    arguments = parser.parse_args()
    if lacking := network.lacking() or (None if shutil.which("rsync") else "rsync is not installed"):
        sys.exit(lacking)

    programs = {"this build": binary()}
    if arguments.against:
        programs["the other"] = arguments.against.resolve()
    for name, program in programs.items():
        print(f"{name}: {subprocess.check_output([program, '--version'], text=True).strip()}")

    temporary = names.temporary_folder() / names.new_prefix()
    try:
        folder = (arguments.inputs or temporary).resolve()
        inputs = prepare_inputs(folder, arguments.packages, arguments.result_mb * 1_000_000)
        size = int(subprocess.check_output(["du", "-sb", inputs.project]).split()[0])
        print(f"the project has {size / 1e6:.0f} MB")

        for name in arguments.rows:
            run_row(ROWS[name], programs, inputs, arguments.turns or ROWS[name].turns)
    finally:
        names.remove_folder(temporary)


if __name__ == "__main__":
    main()
