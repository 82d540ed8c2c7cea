"""A Debian in a folder with its own systemd: it runs in namespaces of its own and touches nothing of this machine."""

from __future__ import annotations

import os
import signal
import subprocess
import uuid
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path

from lote_cluster import wait_for

PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
#: `$0` is the folder, and `$1` a script with further mounts. systemd finds what a container has, with a hierarchy of
#: control groups of its own.
INIT = """
cd "$0"
mount --make-rprivate /
mount --bind . .
cd "$0"
mount -t proc proc proc
mount --bind -o ro proc/sys proc/sys
mount -t sysfs -o ro sysfs sys
mount -t cgroup2 cgroup2 sys/fs/cgroup
mount -t tmpfs -o mode=755 tmpfs run
mount -t tmpfs -o mode=755 tmpfs dev
for device in null zero full random urandom tty; do touch dev/$device; mount --bind /dev/$device dev/$device; done
mkdir dev/shm dev/pts
mount -t tmpfs -o mode=1777 tmpfs dev/shm
mount -t devpts -o newinstance,ptmxmode=0666 devpts dev/pts
ln -s pts/ptmx dev/ptmx
ln -s /proc/self/fd dev/fd
eval "$1"
mkdir -p .machine
pivot_root . .machine
cd /
umount -l .machine
exec env -i container=lote-test PATH="$PATH" /lib/systemd/systemd
"""


class Unusable(Exception):
    """Why this machine cannot carry another systemd."""


def _hierarchy() -> Path:
    """Where control groups without controllers of the old kind are mounted."""
    for line in Path("/proc/self/mounts").read_text().splitlines():
        _, place, kind, *_ = line.split()
        if kind == "cgroup2":
            return Path(place)
    raise Unusable("there is no cgroup2")


def _removed(group: Path) -> bool:
    """Its last processes may still be on their way out."""
    try:
        for folder, _, _ in os.walk(group, topdown=False):
            os.rmdir(folder)
    except OSError:
        return False
    return True


class Systemd:
    """One boot of a Debian. `network` is the file of a network namespace; by default it gets an empty one."""

    def __init__(self, root: Path, mounts: str = "", network: Path | None = None):
        self.group = _hierarchy() / f"lote-test-{uuid.uuid4().hex}"
        try:
            self.group.mkdir()
        except OSError as error:
            raise Unusable(f"no control group can be made: {error}") from error

        enter = ["sh", "-c", f'echo $$ > {self.group}/cgroup.procs && exec "$@"', "sh"]
        connect = ["nsenter", f"--net={network}"] if network else ["unshare", "--net"]
        apart = ["unshare", "--mount", "--pid", "--fork", "--kill-child", "--cgroup", "--uts", "--ipc"]
        command = [*enter, *connect, *apart, "sh", "-ec", INIT, str(root), mounts]
        self.log = root.with_name("systemd.log")
        with self.log.open("w") as log:
            self.process = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env={"PATH": PATH}
            )

    def wait_for_boot(self) -> None:
        def is_up() -> bool:
            if self.process.poll() is not None:
                raise Unusable(f"it ended: {self.log.read_text()[-500:]}")

            # Until systemd has started, a script would still see this machine's own files.
            first = self._first_process()
            if not first or Path(f"/proc/{first}/comm").read_text() != "systemd\n":
                return False
            return self.attempt("systemctl is-system-running").stdout.strip() in ("running", "degraded")

        wait_for("systemd", is_up, 120)

    def _first_process(self) -> str:
        """The id on this machine of the process that is or becomes systemd; empty before its start."""
        return Path(f"/proc/{self.process.pid}/task/{self.process.pid}/children").read_text().strip()

    def attempt(self, script: str, timeout: int = 100) -> subprocess.CompletedProcess[str]:
        """Runs a script there as root."""
        spaces = ["--mount", "--pid", "--cgroup", "--uts", "--ipc", "--net", "--root", "--wd"]
        inside = ["nsenter", f"--target={self._first_process()}", *spaces, "sh", "-ec", script]
        return subprocess.run(
            inside, env={"PATH": PATH}, input="", capture_output=True, text=True, timeout=timeout, check=False
        )

    def run(self, script: str) -> str:
        """Runs a script that has to succeed, and returns its standard output."""
        done = self.attempt(script)
        assert done.returncode == 0, (script, done.returncode, done.stdout[-2000:], done.stderr[-2000:])
        return done.stdout

    def close(self) -> None:
        """Kills all its processes, as a power cut does."""
        self.process.send_signal(signal.SIGKILL)
        self.process.wait()
        wait_for("the end of its control groups", lambda: _removed(self.group))


@contextmanager
def booted(root: Path) -> Iterator[Callable[[str], str]]:
    """Starts it and gives a function that runs a script there; when it ends, nothing of it is left."""
    with closing(Systemd(root)) as systemd:
        systemd.wait_for_boot()
        yield systemd.run
