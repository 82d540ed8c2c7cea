"""The cluster of `docs/guides/lab.md` for tests of results. The coordinator and the folders are on n1; n2 and n3 lack the folders."""

from __future__ import annotations

import json
import os
import shlex
import shutil
import signal
import ssl
import uuid
from contextlib import suppress
from pathlib import Path
from urllib.parse import urlsplit
from urllib.request import HTTPCookieProcessor, HTTPSHandler, ProxyHandler, build_opener

from harness.unix_users import new_user_id
from lote_cluster import binary, wait_for
from multi_user_lab import Lab
from rig import cli
from rig.network import run
from rig.process import Process, crash_host, freeze_host
from slurm_lab import FILES

PATIENCE = 120
#: Shell for a user's lines. `$ON` is the machine of the tasks.
HELPERS = """
run() { lote run --here --host $ON -- sh -c "$1"; }
submit() { id=$1; shift; lote job submit --here --host $ON --id $PREFIX$id "$@"; }
finish() { lote job release $PREFIX$1; lote job wait $PREFIX$1; }
batch() { sbatch --parsable -w $ON "$@"; }
await() { for _ in $(seq 600); do "$@" && return; sleep 0.1; done; return 1; }
ended() { [ -z "$(squeue -h -j $1)" ]; }
"""
#: Saves a checkpoint of 10 MB and an event for each step, up to the step that the file `goal` names.
TRAINING = """
import os, sys, time
from pathlib import Path

marks, pause = Path(sys.argv[1]), float(sys.argv[2])
saved = sorted(int(path.stem) for path in Path().glob("*.ckpt"))
step = saved[-1] if saved else 0
assert not step or Path(f"{step}.ckpt").read_bytes() == bytes([step]) * 10_000_000
print("from", step, flush=True)
print(step, file=open(marks / "starts", "a"))

if not step:
    Path("settings").write_text("new")
os.makedirs("runs", exist_ok=True)
events = open(f"runs/events.{step}", "a", buffering=1)
while (goal := (marks / "goal").read_text()) != "end":
    time.sleep(pause)
    if step < int(goal or 0):
        step += 1
        with open("draft", "wb", buffering=0) as draft:
            draft.write(bytes([step]) * 10_000_000)
            os.fsync(draft.fileno())
        os.rename("draft", f"{step}.ckpt")
        Path(f"{step - 1}.ckpt").unlink(missing_ok=True)
        os.fsync(os.open(".", os.O_RDONLY))
        print(step, file=events)
        print(step, file=open(marks / "steps", "a"))
"""


class ResultsLab(Lab):
    HOSTS = ("n1", "n2", "n3")

    def __init__(self, network, folder: Path, disk_mib: int = 0, program: Path | None = None):
        """With `disk_mib`, n2 has a disk of its own, which loses unsynced writes in a power cut."""
        self.network = network
        self.disk_mib = disk_mib
        self.first_program = program
        self.members: dict[str, Process] = {}
        run("cc", "-shared", "-fPIC", "-o", f"{folder}/eight.so", f"{FILES}/eight.c")
        super().__init__(network, folder, LD_PRELOAD=f"{folder}/eight.so", LOTE_LOG="info")
        self.operate(f"lote slurm install {folder}/bin")

        self.home = folder / "home"
        self.project = self.home / "anna/project"
        self.marks = folder / "marks"
        groups = f"lab:x:{new_user_id()}:anna,ben\nstudy:x:{new_user_id()}:anna\n"
        for machine in self.machines:
            with (machine.etc / "group").open("a") as file:
                file.write(groups)
        self.operate(f"mkdir -m 777 {self.marks}; install -d -o anna anna {self.project}; install -d -o ben ben")

    def operate(self, line: str) -> str:
        if line.startswith("lote init"):
            line += " --lease 10s"
            if self.first_program:
                self.install(self.first_program)
        return super().operate(line)

    def install(self, program: Path) -> None:
        (self.folder / "bin/lote").unlink()
        shutil.copy(program, self.folder / "bin/lote")

    def keep(self, machine, line: str) -> None:
        name = machine.host.name if line.startswith("lote worker") else "coordinator"
        mounts = []
        if name in ("n2", "n3"):
            self.new_boot(name)
            mounts.append(f"mount --bind {self.folder}/{name}.boot /proc/sys/kernel/random/boot_id")
            mounts.append(f"mount -t tmpfs -o mode=755 none {machine.home}")
        if name == "n2" and self.disk_mib:
            run("mkfs.ext4", "-q", "-m0", f"{self.folder}/n2.disk", f"{self.disk_mib}M")
            mounts.append(f"mount --mkdir -o loop,nosuid {self.folder}/n2.disk {self.folder}/w-n2")
            mounts.append(f"rm -rf {self.folder}/w-n2/lost+found")

        script = shlex.quote("; ".join([*mounts, f"exec {line}"]))
        self.members[name] = machine.start(f"sh -ec {script}", self.folder / f"{name}.log", self.operator)
        self.await_start(name, 0)

    def new_boot(self, name: str) -> None:
        (self.folder / f"{name}.boot").write_text(f"{uuid.uuid4()}\n")

    def await_start(self, name: str, starts_before: int) -> None:
        member = self.members[name]
        wait_for(name, lambda: member.log.read_text().count(" is up") > starts_before or not member.is_running(), 60)
        assert member.is_running(), member.log_tail()

    def start_again(self, name: str) -> None:
        before = self.members[name]
        starts = before.log.read_text().count(" is up")
        self.members[name] = Process(before.host, before.command, before.log, self.operator)
        self.await_start(name, starts)

    def upgrade(self) -> None:
        self.install(binary())
        for name, member in list(self.members.items()):
            member.stop()
            self.start_again(name)

    def cut_power(self) -> None:
        """Stops n2, and keeps of its disk only what has reached the device."""
        host = self.network.hosts["n2"]
        disk = self.folder / "n2.disk"
        freeze_host(host)

        def copy_is_of_one_moment() -> bool:
            before = disk.stat().st_mtime_ns
            run("cp", "--sparse=always", str(disk), f"{disk}.copy")
            return disk.stat().st_mtime_ns == before

        wait_for("a copy of the disk", copy_is_of_one_moment)
        crash_host(host)
        Path(f"{disk}.copy").replace(disk)
        self.new_boot("n2")

    def shut_down(self) -> None:
        host = self.network.hosts["n2"]
        with open(f"/proc/{self.members['n2'].pid}/ns/mnt"):
            for process in [*cli.keepers(host), self.members["n2"].pid]:
                with suppress(ProcessLookupError):
                    os.kill(process, signal.SIGTERM)
            wait_for("the end of n2", lambda: not self.members["n2"].is_running() and not host.pids(), PATIENCE)
        self.cut_power()

    def attempt(self, user: str, lines: str, folder: Path | None = None, **variables: str) -> tuple[int, str]:
        script = shlex.quote(f"exec 2>&1; cd {folder or self.project}; {HELPERS}\n{lines}")
        variables = {"ON": "n2", "MARKS": str(self.marks), "HOME": str(self.home / user), **variables}
        variables["PATH"] = f"{self.folder}/bin:/usr/bin:/bin"
        become = f"setpriv --reuid {user} --regid {user} --init-groups"
        done = self.machines[0].shell(f"exec {become} sh -ec {script}", None, variables)
        return done.returncode, done.stdout + done.stderr

    def anna(self, lines: str, code: int = 0) -> str:
        found, said = self.attempt("anna", lines)
        assert found == code, f"{lines}\n{said}"
        return said

    def console_page(self, path: str) -> str:
        """A page as anna sees it."""
        link = urlsplit(json.loads(self.anna("lote console --print --output json"))["link"])
        address = f"https://127.0.0.1:{link.port}"
        trust = ssl.create_default_context(cafile=self.folder / "coordinator/ca.pem")
        browser = build_opener(HTTPSHandler(context=trust), HTTPCookieProcessor(), ProxyHandler({}))
        with self.network.hosts["n1"].entered():
            browser.open(f"{address}{link.path}?{link.query}").close()
            with browser.open(f"{address}/lote/ui/{path}") as page:
                return page.read().decode()

    def read(self, name: str) -> str:
        with suppress(FileNotFoundError):
            return (self.project / name).read_text()
        return ""

    def numbers(self, mark: str) -> list[int]:
        path = self.marks / mark
        return [int(word) for word in path.read_text().split()] if path.exists() else []

    def start_training(self, sync: str = "", options: str = "", pause: float = 0.1) -> str:
        """Starts it on n2; n3 can take it later."""
        (self.project / "train.py").write_text(TRAINING)
        (self.marks / "goal").write_text("0")
        self.operate("lote host drain n3")
        command = f"exec python3 train.py {self.marks} {pause}"
        job = self.anna(f"LOTE_SYNC='{sync}' sbatch --parsable -x n1 -o train.out {options} --wrap '{command}'")
        return job.split()[-1]

    def train_to(self, step: int) -> None:
        (self.marks / "goal").write_text(str(step))
        wait_for(f"step {step}", lambda: self.numbers("steps")[-1:] == [step], PATIENCE)

    def second_start(self) -> int:
        """The step from which the second run goes on."""
        wait_for("the second run", lambda: len(self.numbers("starts")) > 1, PATIENCE)
        return self.numbers("starts")[1]

    def end_training(self, job: str) -> None:
        (self.marks / "goal").write_text("end")
        self.anna(f"await ended {job}")

    def checkpoints(self) -> list[str]:
        return sorted(path.name for path in self.project.glob("*.ckpt"))
