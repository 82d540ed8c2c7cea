"""A pytest plugin for the client tests of 07d097f and 430dd06, which `xtask/src/released.rs` runs against the current build."""

import importlib
import os
import time

import pytest


@pytest.hookimpl(trylast=True)
def pytest_configure():
    # The folders of these tests are closed to other users, and a worker that is root no longer runs tasks as root unasked.
    os.environ["LOTE_TASK_USERS"] = "worker"


@pytest.fixture(autouse=True)
def idle_before_its_folder_is_deleted(request, monkeypatch):
    """Makes one test of 430dd06 wait until the log is idle before it deletes the data folder.

    A coordinator syncs its log 0.1 s after the last write, and stops if the file is gone. Without the wait, it may stop before the request.
    """
    if request.node.name != "test_nothing_is_acknowledged_into_a_deleted_folder":
        return
    from lote_cluster import Cluster, wait_for

    # Import the SDK first. That takes seconds on a busy machine, and the log stays idle for only five.
    importlib.import_module("sdk_py14")
    start = Cluster.start

    def start_and_rest(cluster):
        endpoints = start(cluster)
        (log,) = cluster.data_dir.glob("coordinator/raft/log/*.log")
        wait_for("an idle log", lambda: time.time() - log.stat().st_mtime > 0.7)
        return endpoints

    monkeypatch.setattr(Cluster, "start", start_and_rest)
