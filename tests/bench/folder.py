"""A project with a virtualenv comes along to machines that lack it, beside `rsync -a` to each of them.

The user submits on the coordinator's host. Each worker is a network namespace that sees an empty folder in place of
the user's home. The virtualenv has scikit-learn, from PyPI. With `--python`, its base Python travels too.
"""

import argparse
import os
import shutil
import statistics
import subprocess
import sys
import time
from pathlib import Path

from distribute import sent
from lote_cluster import binary, wait_for
from rig import names, network
from rig.network import Network
from rig.process import Process

RUN = "lote run -n --label w0 --"
HEAVY = "for _ in $(seq 300); do dd if=/dev/zero of=heavy bs=1M count=100 conv=notrunc status=none; sleep 1; done"


class Bench:
    def __init__(self, net: Network, folder: Path, count: int):
        self.net, self.folder, self.home = net, folder, folder / "home"
        self.own, self.hosts = net.add("own"), [net.add(f"w{number}") for number in range(count)]
        for name in ("home/proj", "bin", "shared"):
            (folder / name).mkdir(parents=True)
        (folder / "bin/lote").symlink_to(binary())
        path = f"{self.home}/proj/.venv/bin:{folder}/bin:/usr/sbin:/usr/bin:/sbin:/bin"
        self.variables = {"PATH": path, "HOME": str(self.home), "LOTE_DATA_DIR": str(folder / "c")}
        self.shell("lote init")
        self.start(
            self.own,
            f"lote coordinator --advertise {self.own.address} --batch-bind 0.0.0.0:11000 --blob-bind 0.0.0.0:11001",
        )
        token = self.shell(f"lote token create --uses {count + 1}").split()[0]
        for host in [self.own, *self.hosts]:
            apart = "" if host is self.own else f"hostname {host.name}; mount -t tmpfs none {self.home};"
            options = f"--name {host.name} --label {host.name} --task-users worker --join {token}"
            self.start(host, f"{apart} lote worker --data-dir {folder / host.name} {options}")
        wait_for("the workers", lambda: self.shell("lote status --output json").count('"joined"') > count)
        self.shell("lote pool create main --machines --here --wait")
        for host in self.hosts:
            (folder / f"rsync-{host.name}").mkdir()
            settings = folder / f"{host.name}.conf"
            settings.write_text(
                f"reverse lookup=no\n[to]\npath={folder}/rsync-{host.name}\nread only=no\nuid=0\ngid=0\n"
            )
            Process(host, ["rsync", "--daemon", "--no-detach", f"--config={settings}"], folder / "rsync.log")

    def start(self, host, line: str) -> None:
        log = self.folder / f"{len(list(self.folder.glob('*.log')))}.log"
        process = Process(host, ["unshare", "--mount", "--uts", "sh", "-ec", line], log, self.variables)
        wait_for(line, lambda: "is up" in log.read_text() or not process.is_running(), 60)
        assert process.is_running(), process.log_tail()

    def shell(self, line: str) -> str:
        with self.own.entered():
            done = subprocess.run(
                ["sh", "-ec", line],
                cwd=self.home / "proj",
                env=self.variables,
                capture_output=True,
                text=True,
                check=False,
            )
        assert done.returncode == 0, f"{line}: {done.stdout}{done.stderr}"
        return done.stdout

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
        self.shell(f"{python} -m venv --without-pip .venv; echo 'import sklearn' >x.py")
        pip = [sys.executable, "-m", "pip", "--python", self.home / "proj/.venv/bin/python"]
        subprocess.run([*pip, "install", "-q", "scikit-learn", "pip", "setuptools"], check=True)
        print(f"{self.shell('find . -type f | wc -l').strip()} files, {self.size() / 1e6:.0f} MB")
        rsync, edit = self.rsync(), "echo pass >>x.py;"
        self.row("first run", f"{RUN} true", rsync)
        self.row("nothing changed", f"{RUN} true", rsync, 5)
        self.row("one line changed", f"{edit} {RUN} true", f"{edit} {rsync}", 5)
        self.row("the first run of Python, beside a local one", f"{edit} {RUN} python x.py", "python x.py")
        self.row("the same with Python, beside a local run", f"{edit} {RUN} python x.py", "python x.py", 5)

    def size(self) -> int:
        return int(self.shell("du -sb .").split()[0])

    def rsync(self) -> str:
        return f"rsync -a $PWD {self.hosts[0].address}::to"

    def run_at_scale(self, mbit: float) -> None:
        first, *others = self.hosts
        size, rsync = self.size(), self.rsync()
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
        self.net.unplug(first)
        for host in [self.own, *others]:
            self.net.slow(host, mbit)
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
