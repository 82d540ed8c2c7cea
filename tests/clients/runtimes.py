"""Runtimes of containers for the tests: podman, and docker with a daemon of its own. Each has an image of busybox, made here,
since no registry can be reached."""

import io
import itertools
import os
import shutil
import subprocess
import tarfile
import tempfile
from dataclasses import dataclass
from pathlib import Path

from lote_cluster import wait_for

IMAGE = "localhost/lote-test:1"
PATH = "/usr/local/bin:/usr/bin:/usr/sbin:/sbin:/bin"
#: For machines that may not raise limits, as containers themselves.
PODMAN_SETTINGS = """[containers]
default_ulimits = ["nofile=1024:1024", "nproc=1024:1024"]
[engine]
cgroup_manager = "cgroupfs"
"""


class Unusable(Exception):
    """Why a runtime cannot be used here."""


@dataclass
class Runtime:
    name: str
    #: What a worker needs in its environment to find this runtime and no other.
    environment: dict[str, str]
    #: `containerRunOptions` for an image that has to be pulled from a registry without TLS.
    pull_options: str

    def call(self, *arguments: str) -> subprocess.CompletedProcess:
        environment = {"HOME": os.environ["HOME"], **self.environment}
        command = [shutil.which(self.name, path=environment["PATH"]), *arguments]
        return subprocess.run(command, env=environment, capture_output=True, text=True, timeout=60)

    def import_image(self, folder: Path) -> str | None:
        """Makes the image and tries it; what went wrong, if anything did."""
        archive = folder / "image.tar"
        archive.write_bytes(layer())
        made = self.call("import", "--change", 'CMD ["/bin/echo", "by itself"]', str(archive), IMAGE)
        tried = self.call("run", "--rm", "--network=host", IMAGE, "/bin/echo", "here")
        return None if (made.returncode, tried.stdout) == (0, "here\n") else f"{made.stderr} {tried.stderr}"


def layer() -> bytes:
    """All that is in the image, as a tar."""
    busybox = shutil.which("busybox")
    if not busybox:
        raise Unusable("there is no busybox (Debian: busybox-static)")
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w") as image:
        image.add(busybox, "bin/busybox")
        for name in ("sh", "echo", "cat", "ls", "pwd", "sleep", "env", "touch"):
            link = tarfile.TarInfo(f"bin/{name}")
            link.type, link.linkname = tarfile.SYMTYPE, "busybox"
            image.addfile(link)
        image.addfile(tarfile.TarInfo("etc/of-the-image"))
    return archive.getvalue()


def only(name: str, folder: Path) -> str:
    """A search path on which there is just this program."""
    found = shutil.which(name, path=PATH)
    if not found:
        raise Unusable(f"there is no {name}")
    (folder / "bin").mkdir(exist_ok=True)
    (folder / "bin" / name).symlink_to(found)
    return str(folder / "bin")


def podman(folder: Path):
    """Podman with the first of its helpers that works here."""
    only("podman", folder)
    wrong = "there is neither runc nor crun"
    # A store of its own keeps the machine's images out of reach. Podman refuses a `runroot` of more than 50 characters.
    with tempfile.TemporaryDirectory(prefix="lote-podman-", ignore_cleanup_errors=True) as store:
        storage = folder / "storage.conf"
        # `vfs` works everywhere, but copies a whole image for each layer.
        for driver, oci in itertools.product(("overlay", "vfs"), filter(shutil.which, ("runc", "crun"))):
            places = f'graphroot = "{store}/{driver}"\nrunroot = "{store}/{driver}-run"\n'
            storage.write_text(f'[storage]\ndriver = "{driver}"\n{places}[storage.options.overlay]\nskip_mount_home = "true"\n')
            settings = folder / f"{oci}.conf"
            settings.write_text(PODMAN_SETTINGS + f'runtime = "{oci}"\n')
            environment = {"PATH": PATH, "CONTAINERS_CONF": str(settings), "CONTAINERS_STORAGE_CONF": str(storage)}
            runtime = Runtime("podman", environment, "--tls-verify=false")
            wrong = runtime.import_image(folder)
            if not wrong:
                yield runtime
                runtime.call("rmi", "--force", "--all")
                return
    raise Unusable(wrong.strip().rpartition("\n")[2])


def docker(folder: Path, hub: str | None = None):
    """Docker with a daemon that has nothing to do with the machine's own."""
    path = only("docker", folder)
    daemon = shutil.which("dockerd", path=PATH)
    if not daemon or os.geteuid() != 0:
        raise Unusable("there is no dockerd, or not the right to start it (Debian: docker.io)")
    socket = folder / "docker.sock"
    places = [f"--data-root={folder}/data", f"--exec-root={folder}/exec", f"--pidfile={folder}/pid", f"--host=unix://{socket}"]
    without = ["--bridge=none", "--iptables=false", "--storage-driver=vfs"]
    mirror = [f"--registry-mirror={hub}"] if hub else []
    environment = {"PATH": PATH} | ({"HTTP_PROXY": hub, "HTTPS_PROXY": hub} if hub else {})
    with (folder / "dockerd.log").open("wb") as log:
        process = subprocess.Popen([daemon, *places, *without, *mirror], stdout=log, stderr=log, env=environment)
    try:
        runtime = Runtime("docker", {"PATH": path, "DOCKER_HOST": f"unix://{socket}"}, "")
        wait_for("dockerd", lambda: process.poll() is not None or runtime.call("version").returncode == 0, 30)
        if process.poll() is not None:
            raise Unusable((folder / "dockerd.log").read_text()[-1000:])
        wrong = runtime.import_image(folder)
        if wrong:
            raise Unusable(wrong)
        yield runtime
    finally:
        process.terminate()
        process.wait(30)
        # It leaves the networks of its containers mounted.
        mounts = [line.split()[1] for line in Path("/proc/self/mounts").read_text().splitlines()]
        left = [mount for mount in mounts if mount.startswith(f"{folder}/")]
        subprocess.run(["umount", "--lazy", *left], check=True) if left else None
