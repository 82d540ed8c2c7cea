"""Two machines of one user, as in the manual's section on a second machine."""

from __future__ import annotations

import json
import os
import re
import shutil
from pathlib import Path

from harness.unix_users import new_user_id
from lote_cluster import binary, wait_for
from multi_user_lab import Machine
from rig.network import Network
from rig.process import Process


class Pair:
    """Two machines, and one user who types on both. `None` is root."""

    def __init__(self, network: Network, folder: Path, user: str | None):
        folder.chmod(0o755)
        self.folder, self.user, self.home = folder, user, folder / "home"
        for name in ("bin", "home", "var"):
            (folder / name).mkdir()
        shutil.copy(binary(), folder / "bin/lote")
        ids = {"anna": new_user_id()}
        self.id = ids[user] if user else 0
        os.chown(self.home, self.id, self.id)
        hosts = [network.add(name) for name in ("first", "second")]
        self.first, self.second = (Machine(host, folder, self.home, ids) for host in hosts)
        self.path = f"{folder}/bin:/usr/sbin:/usr/bin:/sbin:/bin"

    def start(self, machine: Machine, line: str, until: str) -> Process:
        """Runs a line until it prints `until`. Root's worker writes to /var/lib, so the test has its own."""
        log = self.folder / f"{len(list(self.folder.glob('*.log')))}-{machine.host.name}.log"
        become = f"setpriv --reuid {self.id} --regid {self.id} --clear-groups env -i HOME={self.home} PATH={self.path}"
        script = f"mount --bind {self.folder}/var /var/lib; cd {self.home}; exec {become} {line}"
        process = machine.start(f"sh -ec '{script}'", log, {})
        wait_for(f"`{until}`", lambda: until in log.read_text() or not process.is_running(), 60)
        assert until in log.read_text(), process.log_tail()
        return process

    def up(self, options: str = "") -> Process:
        return self.start(self.first, f"lote up {options}", "Stop it")

    def join(self, line: str) -> Process:
        return self.start(self.second, f"{line} --label far", "is up")

    def type(self, line: str) -> str:
        done = self.first.shell(line, self.user, {"PATH": self.path})
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout.strip()

    def listed(self, noun: str) -> list[dict]:
        (items,) = json.loads(self.type(f"lote {noun} list --output json")).values()
        return items

    def on_second(self, command: str) -> str:
        wait_for("the second machine", lambda: "far" in self.type("lote host list --output json"), 60)
        return self.type(f"timeout 90 lote run --label far -- {command}")

    def listening(self) -> set[str]:
        return {line.split()[3].rpartition(":")[0] for line in self.type("ss -Hltn").splitlines()}


def line_of(up: Process) -> str:
    (line,) = re.findall(r"^  (lote worker --join \S+)$", up.log.read_text(), re.MULTILINE)
    return line
