"""A site that is reached only with ssh, and the workstations of its user. Its sshd is real.

```text
   workstation                        login (sshd)                      further nodes
   ana, /home/ana  ── ssh uni ──────> ab123, /home/ab123  <───────────  ab123, the same /home
                      key and password
                   ── ssh gpu1 ─────> the same host and user
                      key only
```

The two sides have different users, ids and `/home`, and each machine has its own `/var/tmp`. The sshd forwards no
ports. The nodes cannot reach a workstation. All machines still share `/tmp`, and with it the gates of a test.
"""

from __future__ import annotations

import json
import os
import pty
import select
import shutil
import socket
import subprocess
import uuid
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from harness.unix_users import new_user_id
from lote_cluster import binary, wait_for

from rig.network import Host, Network, run
from rig.process import Process

SYSTEM_PATH = "/usr/local/bin:/usr/bin:/bin"
PASSWORD = "314159"
PASSWORD_HASH = "$5$lote$r00BchR66JjiejDA2qeZO9zG6Q2lZwvCA0WirsaBXuC"
PASSWORD_PROMPT = b"password: "
KEY_ONLY_PORT = 2222
COMMAND_TIMEOUT = 180

#: A `.bash_profile` with what sites give to a login: a scratch folder, and modules.
SITE_PROFILE = """
echo Welcome
export SCRATCH=/home/$USER/scratch
module() { export LOADED=$2; }
export -f module
"""

#: A job script for that site. Its argument names the file that it writes.
SITE_SCRIPT = """#!/bin/bash -e
module load blast
mkdir -p "$SCRATCH"
echo "$USER has loaded $LOADED" >"$SCRATCH/$1"
"""

#: Gives a command a machine's own files and name. Arguments: the machine's folder, its `/home`, its name.
ENTER_MACHINE = """
for file in machine-id passwd group shadow hosts; do mount --bind "$1/$file" "/etc/$file"; done
mount --bind "$1/run" /run
mount --bind "$2" /home
mount --bind "$1/tmp" /var/tmp
hostname "$3"
shift 3
exec "$@"
"""


@dataclass(frozen=True)
class User:
    name: str
    id: int
    #: The home folder as the test sees it. The user sees it as `/home/NAME`.
    home: Path
    shell: str = "/bin/bash"

    @staticmethod
    def create(name: str, homes: Path, shell: str = "/bin/bash") -> User:
        user = User(name, new_user_id(), homes / name, shell)
        user.home.mkdir(mode=0o700, parents=True)
        os.chown(user.home, user.id, user.id)
        return user

    def write(self, path: str, text: str) -> Path:
        """Creates a file of this user below the home folder."""
        file = self.home / path
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)

        for created in [Path(path), *Path(path).parents]:
            os.chown(self.home / created, self.id, self.id)
        return file


class Machine:
    """A host with its own name, machine id, user and `/var/tmp`."""

    def __init__(self, host: Host, folder: Path, user: User, path: str):
        self.host = host
        self.user = user
        #: The variables of the commands that `run` starts.
        self.variables = {"PATH": path, "HOME": f"/home/{user.name}", "USER": user.name, "LANG": "C.UTF-8"}
        self._folder = folder / host.name
        self._log = folder / f"{host.name}.log"
        #: The machine's `/var/tmp`, where temporary workers keep their data.
        self.var_tmp = self._folder / "tmp"

        (self._folder / "run/sshd").mkdir(parents=True)
        self.var_tmp.mkdir()
        self.var_tmp.chmod(0o1777)
        (self._folder / "machine-id").write_text(f"{uuid.uuid4().hex}\n")
        (self._folder / "shadow").write_text(f"{user.name}:{PASSWORD_HASH}:19000:0:99999:7:::\n")

        entries = {
            "passwd": f"{user.name}:x:{user.id}:{user.id}::/home/{user.name}:{user.shell}\n",
            "group": f"{user.name}:x:{user.id}:\n",
        }
        for name, entry in entries.items():
            (self._folder / name).write_text(Path(f"/etc/{name}").read_text() + entry)

    def know_hosts(self, hosts: list[Host]) -> None:
        lines = [f"{host.address} {host.name}\n" for host in hosts]
        (self._folder / "hosts").write_text("".join(["127.0.0.1 localhost\n", *lines]))

    def start_as_root(self, command: list[str]) -> Process:
        return Process(self.host, self._inside(command), self._log)

    def start(self, lines: str, log: Path) -> Process:
        """Like `run`, in the background."""
        variables = [f"{name}={value}" for name, value in self.variables.items()]
        return Process(self.host, ["env", "-i", *variables, *self._as_user(lines)], log)

    def run(self, lines: str, check: bool = True) -> subprocess.CompletedProcess[str]:
        """Runs lines of shell as the user, in the home folder and without a terminal."""
        with self.host.entered():
            done = subprocess.run(
                self._as_user(lines),
                env=self.variables,
                stdin=subprocess.DEVNULL,
                capture_output=True,
                text=True,
                timeout=COMMAND_TIMEOUT,
                start_new_session=True,
                check=False,
            )
        assert done.returncode == 0 or not check, f"`{lines}` ended with {done.returncode}\n{done.stdout}{done.stderr}"
        return done

    def processes(self, containing: str = "") -> list[int]:
        """The user's processes on this machine with this text in their command line."""
        found = []
        for pid in self.host.pids():
            with suppress(OSError):
                status = Path(f"/proc/{pid}/status").read_text()
                command = Path(f"/proc/{pid}/cmdline").read_text(errors="replace").replace("\0", " ")
                if f"\nUid:\t{self.user.id}\t" in status and containing in command:
                    found.append(pid)
        return found

    def _inside(self, command: list[str]) -> list[str]:
        arguments = [str(self._folder), str(self.user.home.parent), self.host.name, *command]
        return ["unshare", "--mount", "--uts", "sh", "-ec", ENTER_MACHINE, "sh", *arguments]

    def _as_user(self, lines: str) -> list[str]:
        become = ["setpriv", "--reuid", str(self.user.id), "--regid", str(self.user.id), "--clear-groups"]
        return self._inside([*become, "sh", "-ec", f"cd\n{lines}"])


@dataclass(frozen=True)
class Typed:
    """The outcome of a command in a terminal."""

    exit_code: int
    output: str
    prompts: int


class Workstation(Machine):
    """The machine with `lote`. Its queue is not started yet."""

    def __init__(self, host: Host, folder: Path, user: User):
        super().__init__(host, folder, user, f"/home/bin:{SYSTEM_PATH}")
        self.variables["LOTE_DISCOVER"] = "false"

        #: The workstation's `lote`, as the test sees it.
        self.program = user.home.parent / "bin/lote"
        self.program.parent.mkdir()
        try:
            os.link(binary(), self.program)
        except OSError:
            shutil.copy(binary(), self.program)

    def type(self, lines: str, check: bool = True) -> Typed:
        """Runs lines of shell in a terminal, answers each password prompt, and closes the terminal afterwards."""
        keyboard, terminal = pty.openpty()
        with self.host.entered():
            command = ["setsid", "--ctty", "--wait", *self._as_user(lines)]
            shell = subprocess.Popen(command, env=self.variables, stdin=terminal, stdout=terminal, stderr=terminal)

        screen = bytearray()

        def has_ended() -> bool:
            exit_code = shell.poll()
            while select.select([keyboard], [], [], 0)[0]:
                screen.extend(os.read(keyboard, 65536))
                if screen.endswith(PASSWORD_PROMPT):
                    os.write(keyboard, f"{PASSWORD}\n".encode())
            return exit_code is not None

        try:
            wait_for(f"the end of `{lines}`", has_ended, COMMAND_TIMEOUT, interval=0.02)
        except AssertionError as error:
            raise AssertionError(f"{error}\n{screen.decode(errors='replace')}") from None
        finally:
            os.close(keyboard)
            os.close(terminal)

        output = screen.decode(errors="replace").replace("\r", "")
        assert shell.returncode == 0 or not check, f"`{lines}` ended with {shell.returncode}\n{output}"
        return Typed(shell.returncode, output, screen.count(PASSWORD_PROMPT))

    def json(self, line: str) -> dict:
        return json.loads(self.run(f"{line} --output json").stdout)

    def remote(self, name: str) -> dict:
        """What `lote remote list` says about a remote."""
        (remote,) = [remote for remote in self.json("lote remote list")["remotes"] if remote["name"] == name]
        return remote


class RemoteSite:
    """`path` is the PATH of the site's user, and `shell` the login shell."""

    def __init__(self, network: Network, folder: Path, path: str = SYSTEM_PATH, shell: str = "/bin/bash"):
        folder.chmod(0o755)
        self.network = network
        self.user = User.create("ab123", folder / "site-home", shell)
        self.nodes: list[Machine] = []
        self.workstations: list[Workstation] = []
        self._folder = folder
        self._path = path
        self._host_key = _new_key(folder / "host-key")
        self._user_key = _new_key(folder / "user-key")

        self.login = Machine(network.add("login"), folder, self.user, path)
        self._introduce()
        self.user.write(".ssh/authorized_keys", self._user_key.with_suffix(".pub").read_text())
        self._start_sshd()

    def add_node(self, name: str) -> Machine:
        """A further machine of the site, such as a compute node."""
        node = Machine(self.network.add(name), self._folder, self.user, self._path)
        self.nodes.append(node)
        self._introduce()
        return node

    def add_workstation(self, name: str = "workstation") -> Workstation:
        user = User.create("ana", self._folder / f"{name}-home")
        host_key = self._host_key.with_suffix(".pub").read_text()
        user.write(".ssh/known_hosts", f"login,[login]:{KEY_ONLY_PORT} {host_key}")
        user.write(".ssh/id_ed25519", self._user_key.read_text()).chmod(0o600)
        user.write(".ssh/config", f"HostName login\nUser {self.user.name}\nHost gpu1\nPort {KEY_ONLY_PORT}\n")

        workstation = Workstation(self.network.add(name), self._folder, user)
        self.workstations.append(workstation)
        self._introduce()
        return workstation

    def start_as_root(self, host: Host, command: list[str]) -> Process:
        """Starts a daemon on the login node or on another node."""
        (machine,) = [machine for machine in [self.login, *self.nodes] if machine.host is host]
        return machine.start_as_root(command)

    def remote_folders(self) -> list[Path]:
        """The folders of remotes in their default place."""
        return sorted(self.user.home.glob(".cache/lote/remotes/*"))

    def _introduce(self) -> None:
        site = [self.login, *self.nodes]
        for machine in site:
            machine.know_hosts([other.host for other in site])

        for workstation in self.workstations:
            workstation.know_hosts([workstation.host, self.login.host])
            for node in self.nodes:
                self.network.cut(workstation.host, node.host)

    def _start_sshd(self) -> None:
        settings = [
            "Port 22",
            f"Port {KEY_ONLY_PORT}",
            f"HostKey {self._host_key}",
            "PidFile none",
            "DisableForwarding yes",
            f"SetEnv PATH={self._path}",
            "AuthenticationMethods publickey,password",
            f"Match LocalPort {KEY_ONLY_PORT}",
            "AuthenticationMethods publickey",
        ]
        configuration = self._folder / "sshd_config"
        configuration.write_text("\n".join(settings) + "\n")

        self.login.start_as_root(["/usr/sbin/sshd", "-D", "-e", "-f", str(configuration)])
        wait_for("sshd", self._is_listening)

    def _is_listening(self) -> bool:
        with self.login.host.entered(), socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", 22)) == 0


def _new_key(file: Path) -> Path:
    run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", str(file))
    return file
