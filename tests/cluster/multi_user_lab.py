"""The cluster of `docs/guides/lab.md`, with three users. The other labs build on it."""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import uuid
from pathlib import Path

import pytest
from harness.unix_users import new_user_id
from lote_cluster import binary, wait_for
from manual import lab_set_up
from rig import cli
from rig.network import Host
from rig.process import Process

PEOPLE = ("anna", "ben", "cleo")
#: A machine of its own: its name, its id, its users, and the place where they are known to the cluster.
MACHINE = """
mount -t tmpfs tmpfs /run && mkdir /run/lote && mount --bind "$1/run" /run/lote
for file in machine-id passwd group hosts; do mount --bind "$1/$file" "/etc/$file"; done
hostname "$2" && shift 2 && exec "$@"
"""


class Machine:
    #: A command in front of the lines that `start` runs.
    wrapper = ""

    def __init__(self, host: Host, folder: Path, home: Path, ids: dict[str, int]):
        self.host, self.home, self.ids = host, home, ids
        self.etc = folder / f"{host.name}-etc"
        (self.etc / "run").mkdir(parents=True)
        (self.etc / "machine-id").write_text(f"{uuid.uuid4().hex}\n")
        for name, more in [
            ("passwd", "{name}:x:{id}:{id}::{home}:/bin/sh\n"),
            ("group", "{name}:x:{id}:\n"),
        ]:
            lines = [more.format(name=name, id=number, home=home) for name, number in ids.items()]
            (self.etc / name).write_text(Path(f"/etc/{name}").read_text() + "".join(lines))
        hosts = "".join(f"{other.address} {other.name}\n" for other in host.network.hosts.values())
        (self.etc / "hosts").write_text(f"127.0.0.1 localhost\n{hosts}")

    def _here(self, *command: str) -> list[str]:
        return ["unshare", "--mount", "--uts", "sh", "-ec", MACHINE, "sh", str(self.etc), self.host.name, *command]

    def start(self, line: str, log: Path, environment: dict[str, str]) -> Process:
        return Process(self.host, self._here("sh", "-ec", f"exec {self.wrapper} {line}"), log, environment)

    def shell(self, lines: str, user: str | None = None, environment: dict[str, str] | None = None):
        """Runs lines of shell as a user, or as root."""
        number = str(self.ids[user]) if user else "0"
        become = ["setpriv", "--reuid", number, "--regid", number, "--clear-groups"]
        variables = {"PATH": os.environ["PATH"], "HOME": str(self.home), "LANG": "C.UTF-8", **(environment or {})}
        with self.host.entered():
            return subprocess.run(
                self._here(*become, "sh", "-ec", lines),
                cwd=self.home, env=variables, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=180,
                check=False,
            )  # fmt: skip


class Lab:
    """What the page has the operator type, on both machines."""

    HOSTS = ("node1", "node2")

    def __init__(self, network, folder: Path, **variables: str):
        folder.chmod(0o755)
        self.folder, self.processes = folder, []
        (folder / "bin").mkdir()
        shutil.copy(binary(), folder / "bin/lote")
        home = folder / "home"
        home.mkdir()
        home.chmod(0o777)
        hosts = [network.add(name) for name in self.HOSTS]
        ids = {name: new_user_id() for name in PEOPLE}
        self.machines = [Machine(host, folder, home, ids) for host in hosts]
        self.operator = {"PATH": f"{folder}/bin:{os.environ['PATH']}", "LOTE_LOG": "warn", "LOTE_GPUS": "2"}
        self.operator |= variables
        token = ""
        for line in lab_set_up():
            line = line.replace("/var/lib/lote", str(folder)).replace("lote1.…", token).split(" #")[0].strip()
            line = line.replace("node1", self.HOSTS[0])
            if line.startswith("export "):
                name, value = line.removeprefix("export ").split("=")
                self.operator[name] = value
            elif line.startswith("lote coordinator"):
                self.keep(self.machines[0], line)
            elif line.startswith("lote worker"):
                for machine in self.machines:
                    self.keep(machine, line.replace("/worker ", f"/w-{machine.host.name} "))
                # A worker is up before the coordinator has heard from it, and the pool waits only for those it knows.
                wait_for("both machines", lambda: len(self.sessions()) == len(self.machines))
            elif line.startswith("lote host trust"):
                for machine in self.machines:
                    self.operate(line.replace(self.HOSTS[0], machine.host.name))
            else:
                said = self.operate(line)
                token = next(iter(re.findall(r"^lote1\.\S+", said, re.MULTILINE)), token)

    def keep(self, machine: Machine, line: str) -> None:
        log = self.folder / f"{machine.host.name}-{line.split()[1]}.log"
        process = machine.start(line, log, self.operator)
        self.processes.append(process)

        def is_up() -> bool:
            assert process.is_running(), process.log_tail()
            return " is up" in log.read_text()

        wait_for(f"`{line}`", is_up, 60)

    def operate(self, line: str) -> str:
        done = self.machines[0].shell(line, environment=self.operator)
        assert done.returncode == 0, f"{line}: {done.stdout}{done.stderr}"
        return done.stdout

    def sessions(self) -> set[str]:
        return cli.sessions(json.loads(self.operate("lote status --output json")))

    def person(self, name: str, lines: str, machine: int = 1) -> tuple[int, str, str]:
        environment = {"PATH": self.operator["PATH"]}
        done = self.machines[machine].shell(lines, name, environment)
        return done.returncode, done.stdout, done.stderr

    def reader(self, line: str) -> str:
        """The shell of a user who follows a page of the manual."""
        return self.person("anna", line)[1]

    def close(self) -> None:
        for process in reversed(self.processes):
            process.stop()


@pytest.fixture
def lab(network, folder):
    lab = Lab(network, folder)
    try:
        yield lab
    finally:
        lab.close()
