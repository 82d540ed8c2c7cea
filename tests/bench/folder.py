"""A project with a virtualenv comes along to machines that lack it, beside `rsync -a` to each of them.

The virtualenv has scikit-learn, from PyPI. With `--python`, its base Python travels too.
"""

import argparse
import os
import shutil
import statistics
import subprocess
import sys
import time
from pathlib import Path

from lote_cluster import binary
from rig import names, network
from rig.network import Host, Network
from rig.process import Process
from transfer_lab import TransferLab, sent

PACKAGES = ["scikit-learn", "pip", "setuptools"]
RUN = "lote run -n --label w0 --"
HEAVY = "for _ in $(seq 300); do dd if=/dev/zero of=heavy bs=1M count=100 conv=notrunc status=none; sleep 1; done"


def install(project: Path, *arguments: str) -> None:
    pip = [sys.executable, "-m", "pip", "--python", project / ".venv/bin/python"]
    subprocess.run([*pip, "install", "-q", *arguments], check=True)


def create_virtualenv(project: Path, python: str, packages: list[str]) -> None:
    subprocess.run([python, "-m", "venv", "--without-pip", project / ".venv"], check=True)
    install(project, *packages)


def serve_rsync(lab: TransferLab, host: Host) -> None:
    """Lets `rsync` copy to `ADDRESS::to`."""
    target = lab.folder / f"rsync-{host.name}"
    target.mkdir()
    settings = lab.folder / f"{host.name}.conf"
    settings.write_text(f"reverse lookup=no\n[to]\npath={target}\nread only=no\nuid=0\ngid=0\n")
    Process(host, ["rsync", "--daemon", "--no-detach", f"--config={settings}"], lab.folder / "rsync.log")


class Bench(TransferLab):
    def __init__(self, net: Network, folder: Path, count: int):
        super().__init__(net, folder, binary())
        (folder / "shared").mkdir()
        for _ in range(count):
            serve_rsync(self, self.add_worker())

    def measure(self, line: str, times: int = 1) -> tuple[float, float]:
        """The median seconds of a line, and the megabytes that leave the submitting machine for each run."""
        os.sync()
        before, seconds = sent(self.own), []
        for _ in range(times):
            begun = time.monotonic()
            self.shell(line)
            seconds.append(time.monotonic() - begun)
        return statistics.median(seconds), (sent(self.own) - before) / times / 1e6

    def row(self, title: str, line: str, baseline: str, times: int = 1) -> None:
        print(title)
        for command in (line, baseline):
            seconds, megabytes = self.measure(command, times)
            print(f"  {seconds:8.3f} s {megabytes:8.2f} MB  {command[:130]}", flush=True)

    def run_with_environment(self, python: str) -> None:
        create_virtualenv(self.project, python, PACKAGES)
        self.shell("echo 'import sklearn' >x.py")
        print(f"{self.shell('find . -type f | wc -l').strip()} files, {self.project_bytes() / 1e6:.0f} MB")
        rsync, edit = self.rsync(), "echo pass >>x.py;"
        self.row("first run", f"{RUN} true", rsync)
        self.row("nothing changed", f"{RUN} true", rsync, 5)
        self.row("one line changed", f"{edit} {RUN} true", f"{edit} {rsync}", 5)
        self.row("the first run of Python, beside a local one", f"{edit} {RUN} python x.py", "python x.py")
        self.row("the same with Python, beside a local run", f"{edit} {RUN} python x.py", "python x.py", 5)

    def rsync(self) -> str:
        return f"rsync -a $PWD {self.workers[0].address}::to"

    def run_at_scale(self, mbit: float) -> None:
        first, *others = self.workers
        size, rsync = self.project_bytes(), self.rsync()
        many, shared = "lote job submit --label w0 --wait --array 1-1000 -- true", f"cd {self.folder}/shared;"
        self.row("1 000 tasks, beside a shared folder", many, f"{shared} {many}", 3)
        writing = "lote job submit --label w0 --wait --array 1-1000 -- sh -c 'echo {} >{}.out'; rm *.out"
        self.row("1 000 tasks that each write a file", writing, f"{shared} {writing}")
        self.shell(f"lote job submit --id heavy --label w0 -- sh -c '{HEAVY}'")
        self.row("1 000 tasks beside one that writes heavily", many, f"{shared} {many}")
        self.shell("lote job cancel heavy; lote job wait heavy || true; rm -f heavy")
        held = f"{shared} lote job submit --hold"
        self.row(
            "submission on a shared folder, beside asking no host", f"{held} -- true", f"{held} --cwd . -- true", 21
        )
        for count in (2_000, 20_000):
            self.shell(f"mkdir ../{count}; cd ../{count}; head -c {count * 4}K /dev/urandom | split -a 5 -b 4K")
            self.row(f"{count} files of 4 KiB", f"cd ../{count}; {RUN} true", f"cd ../{count}; {rsync}")
        unpacking, _ = self.measure("mkdir ../unpacked; tar c . | tar x -C ../unpacked")
        self.shell(f"lote host drain {first.name}")
        self.network.unplug(first)
        for host in [self.own, *others]:
            self.network.slow(host, mbit)
        self.row(
            f"{len(others)} machines at {mbit:g} Mbit/s (floor {size * 8 / mbit / 1e6:.1f} s, one tar {unpacking:.1f} s)",
            f"seq {len(others)} | xargs -P0 -IN lote run -n --label wN -- true",
            f"printf '%s::to\\n' {' '.join(host.address for host in others)} | xargs -P0 -n1 rsync -a $PWD",
        )


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--hosts", type=int, default=8, help="with 0, the bench measures only single runs")
    parser.add_argument("--mbit", type=float, default=200.0)
    parser.add_argument("--python", default="/usr/bin/python3", help="the base of the virtualenv")
    arguments = parser.parse_args()
    if lacking := network.lacking() or (None if shutil.which("rsync") else "rsync is not installed"):
        sys.exit(lacking)
    folder = names.temporary_folder() / names.new_prefix()
    folder.mkdir()
    try:
        with Network() as net:
            bench = Bench(net, folder, arguments.hosts + 1)
            bench.run_with_environment(arguments.python)
            if arguments.hosts:
                bench.run_at_scale(arguments.mbit)
    finally:
        names.remove_folder(folder)


if __name__ == "__main__":
    main()
