"""Images for nodes with a system of their own, and podman for root or an ordinary user. No registry is contacted."""

from __future__ import annotations

import io
import os
import shutil
import signal
import subprocess
import tarfile
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from hashlib import sha256
from pathlib import Path

import pytest
import runtimes
from harness.unix_users import new_user_id
from lote_cluster import processes_naming

REPOSITORY = Path(__file__).parents[2]
NODE_SOURCES = REPOSITORY / "deploy/node"
FIRST_SUBORDINATE_ID = 500_000_000
#: Runs in a mount namespace of its own, so that the machine gets no new user. It hides the sockets of other tests'
#: labs, which the user's commands would prefer to a personal queue.
ACCOUNTS = """
for file in passwd subuid subgid; do mount --bind "$0/$file" /etc/$file; done
mkdir -p /run/lote
mount -t tmpfs -o mode=755 none /run/lote
exec "$@"
"""


class Podman:
    """Podman with a store of its own. `user` is 0, or the id of a user who exists only for `command`."""

    def __init__(self, folder: Path, user: int):
        self.folder = folder
        self.user = user
        self.home = folder / "home"
        folder.chmod(0o755)
        for private in (self.home, folder / "run", folder / "store"):
            private.mkdir(0o700)
            os.chown(private, user, user)

        entry = f"ann:x:{user}:{user}::{self.home}:/bin/sh\n" if user else ""
        (folder / "passwd").write_text(Path("/etc/passwd").read_text() + entry)
        for name in ("subuid", "subgid"):
            (folder / name).write_text(f"ann:{FIRST_SUBORDINATE_ID}:65536\n")

        runtime = "runc" if shutil.which("runc", path=runtimes.PATH) else "crun"
        engine = f'runtime = "{runtime}"\nevents_logger = "none"\n'
        engine += f'lock_type = "file"\ntmp_dir = "{folder}/run/libpod/tmp"\n'
        (folder / "containers.conf").write_text(runtimes.PODMAN_SETTINGS + engine)
        (folder / "storage.conf").write_text(
            f'[storage]\ndriver = "overlay"\nrunroot = "{folder}/run/containers"\n'
            f'graphroot = "{folder}/store"\nrootless_storage_path = "{folder}/store"\n'
            '[storage.options.overlay]\nskip_mount_home = "true"\n'
        )
        self.environment = {
            "PATH": runtimes.PATH,
            "HOME": str(self.home),
            "XDG_RUNTIME_DIR": str(folder / "run"),
            "CONTAINERS_CONF": str(folder / "containers.conf"),
            "CONTAINERS_STORAGE_CONF": str(folder / "storage.conf"),
        }

    def command(self, *words: str) -> list[str]:
        """The command that runs `words` as the user. It needs `environment`."""
        if not self.user:
            return list(words)
        become = ["setpriv", f"--reuid={self.user}", f"--regid={self.user}", "--clear-groups", "--pdeathsig=keep"]
        return ["unshare", "--mount", "sh", "-ec", ACCOUNTS, str(self.folder), *become, *words]

    def call(self, *arguments: str, stdin: bytes = b"") -> str:
        command = self.command("podman", *arguments)
        done = subprocess.run(command, env=self.environment, cwd="/", input=stdin, capture_output=True, check=False)
        assert done.returncode == 0, (arguments, done.stdout, done.stderr)
        return done.stdout.decode()

    def add_image(self, name: str, files: bytes, *instructions: str) -> None:
        changes = [f"--change={instruction}" for instruction in instructions]
        self.call("import", "--quiet", *changes, "-", f"localhost/{name}", stdin=files)

    def mount_everywhere(self, folder: Path) -> None:
        """Later containers see this folder, such as a gate's."""
        settings = self.folder / "containers.conf"
        settings.write_text(settings.read_text().replace("[engine]", f'volumes = ["{folder}:{folder}"]\n[engine]'))

    def containers(self) -> list[str]:
        return self.call("ps", "--all", "--quiet").split()

    def first_processes(self) -> list[int]:
        """The living first process of each container."""
        rows = map(str.split, self.call("ps", "--sync", "--format={{.Pid}} {{.Names}}").splitlines())
        return [int(pid) for pid, name in rows if int(pid) in processes_naming(name)]

    def kill_all(self) -> None:
        """Kills podman's monitors, and then the containers."""
        first = self.first_processes()
        for pid in [*processes_naming(f"{self.folder}/store/"), *first]:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)

    def lose_power(self) -> None:
        """Leaves only what is on the disk."""
        containers = self.call("ps", "--all", "--quiet", "--no-trunc").split()
        self.kill_all()
        self._end_user_namespace()

        mounts = [line.split()[1] for line in Path("/proc/self/mounts").read_text().splitlines()]
        for mount in mounts:
            if mount.startswith(f"{self.folder}/store/"):
                subprocess.run(["umount", "--lazy", mount], check=True)
        states = [state for container in containers for state in Path("/run").glob(f"*run*/{container}")]
        for state in [*states, *self.folder.glob("run/*")]:
            shutil.rmtree(state)

    def close(self) -> None:
        if self.containers():
            self.lose_power()
            self.call("rm", "--all", "--force")
        self._end_user_namespace()

    def _end_user_namespace(self) -> None:
        for pause in self.folder.glob("run/libpod/tmp/pause.pid"):
            os.kill(int(pause.read_text()), signal.SIGKILL)
            pause.unlink()


@contextmanager
def podman_of(who: str) -> Iterator[Podman]:
    """`who` is "root" or "user"."""
    if os.geteuid() != 0 or not all(map(shutil.which, ("podman", "newuidmap", "busybox"))):
        pytest.skip("needs root, podman, uidmap and busybox-static")

    with tempfile.TemporaryDirectory(prefix="lote-os-", ignore_cleanup_errors=True) as folder:
        podman = Podman(Path(folder), 0 if who == "root" else new_user_id())
        try:
            yield podman
        finally:
            podman.close()


def busybox(name: str, scripts: dict[str, str] | None = None) -> bytes:
    """The files of a tiny system, which has `name` in `/etc/system`, and `scripts` in `/bin`."""
    program = shutil.which("busybox")
    applets = subprocess.run([program, "--list"], capture_output=True, text=True, check=True).stdout.split()

    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w") as image:

        def add(path: str, content: bytes = b"", **properties) -> None:
            entry = tarfile.TarInfo(path)
            for key, value in {"size": len(content), **properties}.items():
                setattr(entry, key, value)
            image.addfile(entry, io.BytesIO(content))

        for folder, mode in {".": 0o755, "bin": 0o755, "etc": 0o755, "tmp": 0o1777}.items():
            add(folder, type=tarfile.DIRTYPE, mode=mode)
        add("bin/busybox", Path(program).read_bytes(), mode=0o755)
        for applet in set(applets) - {"busybox"}:
            add(f"bin/{applet}", type=tarfile.SYMTYPE, linkname="busybox")
        for script, text in (scripts or {}).items():
            add(f"bin/{script}", f"#!/bin/sh\n{text}\n".encode(), mode=0o755)
        add("etc/system", f"{name}\n".encode())
        add("etc/passwd", b"root:x:0:0::/:/bin/sh\n_azbatch:x:1000:1000::/:/bin/sh\n")
    return archive.getvalue()


def debian_base() -> bytes:
    """The files of a minimal Debian 12."""
    if not shutil.which("mmdebstrap"):
        pytest.skip("needs mmdebstrap")

    bootstrap = ["mmdebstrap", "--quiet", "--variant=apt", "--skip=output/dev", "bookworm", "-"]
    return subprocess.run(bootstrap, stdout=subprocess.PIPE, check=True).stdout


def debian() -> bytes:
    """The files of `deploy/node/Containerfile` on Debian. The first call after a change there takes minutes."""
    sources = b"".join(path.read_bytes() for path in sorted(NODE_SOURCES.rglob("*")) if path.is_file())
    cached = REPOSITORY / f"target/clients/node-system-{sha256(sources).hexdigest()[:12]}.tar"
    if cached.exists():
        return cached.read_bytes()

    with podman_of("root") as podman:
        podman.add_image("debian", debian_base())
        options = ["--pull-never", "--network=host", "--build-arg=BASE=localhost/debian", "--tag=node"]
        podman.call("build", *options, str(NODE_SOURCES))

        cached.parent.mkdir(parents=True, exist_ok=True)
        draft = cached.with_suffix(f".{os.getpid()}")
        podman.call("export", f"--output={draft}", podman.call("create", "localhost/node", "true").strip())
        draft.rename(cached)
    return cached.read_bytes()
