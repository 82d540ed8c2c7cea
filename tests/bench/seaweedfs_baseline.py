"""SeaweedFS as a baseline for uploads of small files. It syncs each file's content, but not its record."""

from __future__ import annotations

import subprocess
from pathlib import Path

from lote_cluster import wait_for
from rig.network import Host
from rig.process import Process

FILER = "http://127.0.0.1:8888"
CONCURRENT_UPLOADS = 16


class SeaweedFs:
    """A master, a volume server and a filer on a host's loopback. They end with the host's network."""

    def __init__(self, program: Path, host: Host, folder: Path):
        self.host = host
        options = "-ip=127.0.0.1 -master.peers=none -master.telemetry=false -master.volumeSizeLimitMB=1024 -filer"
        paths = [f"-dir={folder}", f"-filer.localSocket={folder}/socket"]
        Process(host, [str(program.resolve()), "server", *options.split(), *paths], folder / "log")

        # The first uploads wait for new volumes, which can take many seconds.
        samples = list(Path(__file__).parent.glob("*.py"))
        for _ in range(2):
            wait_for("SeaweedFS", lambda: self.try_upload(samples), 120, interval=0.2)

    def upload(self, folder: Path) -> None:
        assert self.try_upload(list(folder.iterdir())), f"SeaweedFS did not store the files of {folder}"

    def try_upload(self, files: list[Path]) -> bool:
        uploads = "".join(f'upload-file "{file}"\nurl "{FILER}{file}?fsync=true"\n' for file in files)
        options = f"--silent --fail --fail-early --noproxy * --parallel --parallel-max {CONCURRENT_UPLOADS} -H Expect:"
        command = ["curl", *options.split(), "--config", "-"]
        with self.host.entered():
            return subprocess.run(command, input=uploads, text=True, capture_output=True, check=False).returncode == 0
