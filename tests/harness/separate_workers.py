"""Workers in processes of their own, on top of the fixture `members`."""

from __future__ import annotations

import subprocess

from lote_cluster import binary, free_ports, wait_for


def pool_on(members, *workers: str) -> None:
    wait_for("the workers", lambda: all(members.members().get(name, {}).get("state") for name in workers))
    members.ok("pool", "create", "main", "--nodes", str(len(workers)), "--size", "standard_d4s_v3", "--wait")


def problems(members) -> str:
    return members.run("status", "--check")[1]


class Project:
    def __init__(self, members):
        self.members, self.path = members, members.home / "shared/proj"
        self.path.mkdir(parents=True)
        (self.path / "version").write_text("new\n")
        members.found(**{name: f"127.0.0.1:{port}" for name, port in free_ports().items()})

    def worker(self, name: str, prepare: str = "true", wrapper: str = "") -> None:
        """Starts a worker as another machine, after a line of shell in the folder above the project."""
        members = self.members
        apart = ["unshare", "--mount", "--uts", "sh", "-ec", f'hostname {name}; {prepare}; exec {wrapper} "$@"', "sh"]
        worker = [binary(), "worker", "--data-dir", members.data(name), "--name", name, "--label", name]
        worker += ["--task-users", "worker", "--join", members.token()]
        members.running[name] = subprocess.Popen(
            [*apart, *worker], env=members.environment(), cwd=self.path.parent, stdout=subprocess.DEVNULL
        )
        wait_for(name, lambda: members.members().get(name, {}).get("state"))

    def __call__(self, lines: str, code: int = 0) -> str:
        variables = self.members.environment() | {"LOTE_DATA_DIR": str(self.members.data("c1"))}
        line = f'exec 2>&1; lote() {{ {binary()} "$@"; }}; {lines}'
        done = subprocess.run(
            ["sh", "-ec", line], cwd=self.path, env=variables, input="", capture_output=True, text=True, check=False
        )
        assert done.returncode == code, done.stdout
        return done.stdout
