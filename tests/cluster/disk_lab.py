"""A cluster whose members have disks that a test can break, and a user who stores files and runs jobs on it."""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
from pathlib import Path

import requests
from azure.core.exceptions import AzureError
from azure.storage.blob import ContainerClient
from lote_cluster import binary, wait_for
from rig import cli
from rig.cluster import LoteCluster

TIMEOUT_S = 120
#: A file of one chunk, and one with a list of chunks.
FILE_SIZES = {"small": 5_000, "large": 2_500_000}


class DiskLab:
    def __init__(self, cluster: LoteCluster):
        self.cluster = cluster
        #: The content of every file whose upload was acknowledged.
        self.files: dict[str, bytes] = {}

        # The user has copies of `lote.env`, because the originals are on the disks that fail.
        for name, coordinator in cluster.coordinators.items():
            self._settings(name).mkdir()
            shutil.copy(cli.env_file(coordinator.data_dir), self._settings(name))

        with cluster.client.entered():
            self._container("c1", retries=3).create_container()
        for name in cluster.coordinators:
            for kind, size in FILE_SIZES.items():
                self.store(name, f"{name}-{kind}", size)
        self.wait_until_healthy()

    def run(self, at: str, *arguments: str) -> subprocess.CompletedProcess:
        environment = {**os.environ, "LOTE_DATA_DIR": str(self._settings(at))}
        with self.cluster.client.entered():
            return subprocess.run(
                [binary(), *arguments], env=environment, capture_output=True, text=True, timeout=TIMEOUT_S, check=False
            )

    def lote(self, at: str, *arguments: str) -> str:
        done = self.run(at, *arguments)
        assert done.returncode == 0, f"{arguments}: {done.stdout}{done.stderr}"
        return done.stdout

    def problems(self, at: str) -> list[tuple[str, str]]:
        """The kind and the text of each problem. The kind is `down` if the coordinator does not answer."""
        done = self.run(at, "status", "--output=json")
        if done.returncode != 0:
            return [("down", done.stderr)]
        health = json.loads(done.stdout)["health"]
        return list(zip(health["kinds"], health["problems"], strict=True))

    def wait_until_healthy(self) -> None:
        for name in self.cluster.coordinators:
            wait_for(f"{name} to report no problem", lambda name=name: not self.problems(name), TIMEOUT_S, 0.5)

    def storage(self, at: str) -> dict:
        return json.loads(self.lote(at, "storage", "status", "--output=json"))

    def repaired_chunks(self, at: str) -> int:
        return sum(member["storage"]["repaired"] for member in self.storage(at)["coordinators"] if member["storage"])

    def page(self, at: str, path: str) -> requests.Response:
        with self.cluster.client.entered():
            return requests.get(cli.endpoints(self._settings(at)).batch_url + path, timeout=30)

    def disk_state(self, at: str, disk: str) -> str:
        pattern = rf'^lote_disk_state{{disk="{disk}",state="(\w+)"}} 1$'
        (state,) = re.findall(pattern, self.page(at, "/metrics").text, re.MULTILINE)
        return state

    def upload(self, at: str, name: str, size: int = FILE_SIZES["small"]) -> int | None:
        """Tries once, and returns the HTTP status; None without an answer."""
        content = os.urandom(size)
        try:
            with self.cluster.client.entered():
                self._container(at).upload_blob(name, content, overwrite=True)
        except AzureError as error:
            return getattr(error, "status_code", None)

        self.files[name] = content
        return 201

    def store(self, at: str, name: str, size: int = FILE_SIZES["small"]) -> None:
        wait_for(f"{at} to store {name}", lambda: self.upload(at, name, size) == 201, TIMEOUT_S, 0.5)

    def download(self, at: str, name: str, retries: int = 3) -> bytes:
        with self.cluster.client.entered():
            return self._container(at, retries).download_blob(name).readall()

    def differing_files(self, at: str) -> list[str]:
        return [name for name, content in self.files.items() if self.download(at, name) != content]

    def submit_copy(self, at: str, job: str, first_command: str = "true") -> None:
        """The job's task downloads a stored file, and stores a changed copy."""
        script = f"echo {job} >> {self._starts}; {first_command}; (echo {job}; cat c1-large) > {job}"
        options = [f"--id={job}", "--input=lote:files/c1-large", f"--store={job}", "--store-in=lote:files/out"]
        self.lote(at, "submit", *options, "--shell", script)

    def wait_for_copy(self, at: str, job: str) -> None:
        self.lote(at, "wait", job)
        self.files[f"out/{job}"] = f"{job}\n".encode() + self.files["c1-large"]

    def started_jobs(self) -> list[str]:
        return self._starts.read_text().split()

    @property
    def _starts(self) -> Path:
        return self.cluster.folder / "starts"

    def _settings(self, name: str) -> Path:
        return self.cluster.folder / f"settings-{name}"

    def _container(self, at: str, retries: int = 0) -> ContainerClient:
        connection = cli.endpoints(self._settings(at)).connection_string
        return ContainerClient.from_connection_string(connection, "files", retry_total=retries, read_timeout=60)
