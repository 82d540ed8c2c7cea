"""A blob container that is mounted for the nodes of a pool."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from contextlib import contextmanager

import pytest
from azure.batch import models
from lote_cluster import wait_for
from manual import lines_of


def node_in_state(sdk, pool: str, state: str):
    return wait_for(state, lambda: next((node for node in sdk.list_nodes(pool) if node.state == state), None))


@contextmanager
def mounted_by_rclone(container, place):
    """Mounts the container with the commands of the manual, and yields the pool's setting for it."""
    if not (shutil.which("rclone") and shutil.which("fusermount3") and os.path.exists("/dev/fuse")):
        pytest.skip("needs rclone and FUSE")

    place.mkdir()
    *signing, mount = lines_of("docs/guides/node-systems.md", "rclone mount")
    script = "\n".join([*signing, f"exec {mount}"]).replace("python3", sys.executable)
    script = script.replace("ACCOUNT", "lote").replace("CONTAINER", container.name).replace("/srv/data", str(place))
    environment = {
        "PATH": os.environ["PATH"],
        "RCLONE_CONFIG": "",
        "AZURE_STORAGE_KEY": container.blobs.endpoints.storage_key,
        "AZURE_STORAGE_BLOB_ENDPOINT": container.blobs.endpoints.blob_url,
    }
    with subprocess.Popen(["sh", "-ec", script], env=environment) as rclone:
        try:
            wait_for("the mount", place.is_mount)
            settings = models.AzureBlobFileSystemConfiguration(
                account_name="lote", container_name=container.name, sas_key="unused", relative_mount_path="data"
            )
            yield [models.MountConfiguration(azure_blob_file_system_configuration=settings)]
        finally:
            subprocess.run(["umount", "--lazy", place], check=False)
            rclone.kill()
