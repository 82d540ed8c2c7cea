"""A coordinator keeps its stored files on a hard NFS mount, whose server stops answering. Runs in a virtual machine."""

from __future__ import annotations

import shutil
from contextlib import closing

import guest
import pytest
from harness.promises import NOTHING_IS_LOST, promise
from lote_cluster import binary, wait_for

pytestmark = [pytest.mark.once, pytest.mark.timeout(1500)]

SET_UP = """
mkdir /srv/nas
echo '/srv/nas 127.0.0.1(rw,sync,no_root_squash,no_subtree_check)' >/etc/exports
systemctl restart nfs-server
lote init --name first
mkdir -p /data/coordinator/chunks
cp -a /data/coordinator/chunks/. /srv/nas
mount -t nfs -o hard,vers=4.2 127.0.0.1:/srv/nas /data/coordinator/chunks
systemd-run --unit coordinator --setenv LOTE_DISCOVER=false lote coordinator --data-dir /data
head -c 3M /dev/urandom >/before
head -c 3M /dev/urandom >/after
"""


class NfsMachine(guest.Guest):
    def run(self, script: str) -> str:
        return super().run(f"export HOME=/root LOTE_DATA_DIR=/data\n{script}")

    def wait_for_status(self, text: str) -> None:
        wait_for(text, lambda: text in self.run("timeout 60 lote status --check || true"), 300, interval=2)


@pytest.fixture
def machine(tmp_path):
    if not guest.is_possible():
        pytest.skip("needs x86-64, root, qemu-system-x86, mmdebstrap and e2fsprogs")
    root = tmp_path / "root"
    guest.install_debian(root)
    shutil.copy(binary(), root / "usr/bin/lote")
    with closing(NfsMachine(root, tmp_path)) as machine:
        machine.wait_for_boot()
        yield machine


def test_a_coordinator_answers_while_its_share_hangs(machine):
    machine.run(SET_UP)
    machine.wait_for_status("OK")
    machine.run("lote storage cp /before files/before")

    machine.run(
        "systemctl stop nfs-server; systemd-run --setenv LOTE_DATA_DIR=/data lote storage cp /after files/during"
    )
    machine.wait_for_status("the storage disk of the coordinator does not respond")
    machine.run("timeout 60 lote pool create p --nodes 0; timeout 60 lote job list")

    machine.run("systemctl start nfs-server")
    machine.wait_for_status("OK")
    machine.run("lote storage cp /after files/after")
    with promise(NOTHING_IS_LOST):
        for name in ("before", "after"):
            machine.run(f"lote storage cp files/{name} /{name}.copy; cmp /{name} /{name}.copy")
        machine.run("lote storage verify")
