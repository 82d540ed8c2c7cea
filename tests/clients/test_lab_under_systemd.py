"""What a lab's services rely on systemd for, on a machine with a real one."""

from __future__ import annotations

import pytest
from lote_cluster import wait_for
from systemd_lab import systemd_lab  # noqa: F401

pytestmark = [pytest.mark.once, pytest.mark.timeout(900)]


def test_the_daily_backup_is_watched_and_an_inhibitor_prevents_a_reboot(systemd_lab):  # noqa: F811
    node = systemd_lab.add_machine("node1", 1)
    node.root("lote service install")
    assert 'LOTE_BACKUP_EVERY="1d"' in node.root("cat /etc/default/lote-backup")

    node.root("chmod 0 /var/backups/lote")
    finding = "the daily backup cannot write to /var/backups/lote"
    wait_for("the worker's finding", lambda: finding in node.root("lote status"), 90, 1)
    assert finding in node.anna("lote doctor --only people", code=1)

    node.root("! systemctl start lote-backup.service")
    assert "the last scheduled backup on node1 failed" in node.root("lote status --check", code=1)
    node.root("chmod 700 /var/backups/lote; systemctl start lote-backup.service")
    wait_for("a healthy status", lambda: node.root("lote status --check", code=None) == "OK")

    node.root("systemd-run systemd-inhibit --what=shutdown --who=APT --why=upgrade tail -f /dev/null")
    wait_for("the inhibitor", lambda: "APT" in node.root("systemd-inhibit --list"), 60)
    node.root("lote host reboot node1")
    wait_for("the reason", lambda: "APT (process" in node.root("lote status"), 120, 1)
    assert node.root("systemctl is-system-running", code=None) != "stopping"
