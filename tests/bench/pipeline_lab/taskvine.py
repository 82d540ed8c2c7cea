"""Runs a workload on TaskVine, from conda-forge's package `ndcctools`.

The manager has no project name, so it reports to no catalogue. The hosts have no route to one either.
"""

from __future__ import annotations

import argparse
import json
from dataclasses import asdict
from pathlib import Path

from lote_cluster import wait_for
from rig.network import Host
from rig.process import Process

from pipeline_lab.site import Site

PORT = 9123
PATIENCE = 900


def add_option(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--taskvine",
        type=lambda path: Path(path).resolve(),
        metavar="DIR",
        help="measures TaskVine too; install it with `micromamba create -p DIR -c conda-forge ndcctools`",
    )


class TaskVine:
    """A manager and its workers. They end with the site's network."""

    def __init__(self, site: Site, prefix: Path, host: Host, keeps_results: bool):
        """Unless it `keeps_results`, an intermediate file exists only on the worker that made it."""
        self.site = site
        self.prefix = prefix
        self.host = host
        self.keeps_results = keeps_results
        self.manager: Process | None = None

    def prepare(self, workers: list[Host], cores: int) -> None:
        """Starts the cluster, and runs the stages that are not timed."""
        workload = self.site.workload
        tasks = [
            {**asdict(task), "command": self.site.command(stage, task.name), "is_timed": stage.is_timed}
            for stage in workload.stages
            for task in stage.tasks
        ]
        plan = {
            "port": PORT,
            "workers": len(workers),
            "cores": workload.task_cores,
            "gpus": workload.task_gpus,
            "originals": workload.originals(),
            "temporary": [] if self.keeps_results else sorted(workload.intermediates()),
            "tasks": tasks,
        }
        (self.site.folder / "plan.json").write_text(json.dumps(plan))

        script = Path(__file__).with_name("taskvine_manager.py")
        self.manager = self._start(self.host, "manager", f"{self.prefix}/bin/python -I {script}")
        self._wait_for("listening")

        for host in workers:
            resources = f"--cores {cores} --gpus {workload.task_gpus} --workspace {self.site.folder / host.name}"
            self._start(host, host.name, f"{self.prefix}/bin/vine_worker {resources} {self.host.address} {PORT}")
        self._wait_for("ready")

    def run(self) -> None:
        (self.site.folder / "go").touch()
        self._wait_for("done")

    def _start(self, host: Host, name: str, command: str) -> Process:
        line = f"{self.site.machine_setup(host)} exec {command}"
        variables = {"HOME": str(self.site.folder), "CATALOG_HOST": "127.0.0.1"}
        log = self.site.folder / f"{name}.log"
        return Process(host, ["unshare", "--mount", "--uts", "sh", "-ec", line], log, variables)

    def _wait_for(self, step: str) -> None:
        def is_reached() -> bool:
            assert self.manager.is_running(), self.manager.log_tail()
            return (self.site.folder / step).exists()

        wait_for(f"TaskVine's manager to be {step}", is_reached, PATIENCE, interval=0.02)
