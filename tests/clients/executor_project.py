"""A Python project for the tests of `lote.Executor`, with a `lote up` of four slots."""

from __future__ import annotations

import lote
from lote_cluster import Cluster, binary
from manual import PROJECT


def cluster_for_calls():
    cluster = Cluster("calls", workers=1)
    try:
        cluster.start()
        cluster.lote("pool", "create", "calls", "--nodes", "1", "--slots", "4", "--wait")
        yield cluster
    finally:
        cluster.remove()


def enter_project(cluster, folder, monkeypatch) -> None:
    monkeypatch.chdir(folder)
    monkeypatch.setenv("LOTE_DATA_DIR", str(cluster.data_dir))
    monkeypatch.setenv("PATH", str(binary().parent), prepend=":")
    monkeypatch.setenv("PYTHONPATH", f"{PROJECT}/deploy/python:{PROJECT}/tests/clients")
    assert binary().samefile(lote.program())
