"""A workstation that cannot mount snapshots, as an ordinary user on Ubuntu 24.04, still uses a remote."""

from __future__ import annotations

import pytest
from lote_cluster import wait_for
from rig.remote_site import RemoteSite

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(300)]

#: Starts the queue in a user namespace that allows no further one.
START_QUEUE = (
    "unshare --map-current-user --keep-caps sh -ec 'echo 0 >/proc/sys/user/max_user_namespaces; "
    "exec setpriv --inh-caps=-all --ambient-caps=-all lote up --detach'"
)


def test_jobs_run_on_the_remote_and_notifications_in_the_folder(network, folder):
    workstation = RemoteSite(network, folder).add_workstation()
    project = workstation.user.write("project/input", "").parent
    workstation.run(f"{START_QUEUE}; lote remote add gpu1")
    assert "namespaces are disabled" in workstation.run("lote host list").stdout

    done = workstation.run("cd project; lote run --remote gpu1,local --notify 'hostname >notified' hostname")
    assert done.stdout == "login\n"
    assert "none of your own machines can mount a snapshot" in done.stderr

    notified = project / "notified"
    wait_for("the notification", lambda: notified.exists() and notified.read_text() == "workstation\n", 60)

    stored = "cd project; lote run --with . --store out --store-in lote:copies"
    assert "instead of --with" in workstation.run(f"{stored} cp input out", check=False).stderr
    workstation.run(f"{stored} --remote gpu1,local cp input out")


def test_the_refusal_of_a_snapshot_names_apparmors_setting(network, folder):
    workstation = RemoteSite(network, folder).add_workstation()
    workstation.user.write("project/input", "")

    # Only Ubuntu's kernels have this setting, so the queue sees a stand-in for its folder.
    workstation.user.write("kernel/apparmor_restrict_unprivileged_userns", "1\n")
    workstation.run("mkdir kernel/random; cat /proc/sys/kernel/random/boot_id >kernel/random/boot_id")
    workstation.run(START_QUEUE.replace("sh -ec '", "--mount sh -ec 'mount --bind kernel /proc/sys/kernel; "))

    done = workstation.run("cd project; lote run --bring always true", check=False)
    assert done.returncode != 0
    assert "kernel.apparmor_restrict_unprivileged_userns is 1" in done.stderr
