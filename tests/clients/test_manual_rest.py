"""The manual's requests with `curl` and its copy of a cluster's settings, in one shell as they stand there."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import pytest
from lote_cluster import Cluster, binary
from manual import lines_of

pytestmark = pytest.mark.once


@pytest.fixture
def cluster():
    cluster = Cluster("manual")
    try:
        cluster.start()
        yield cluster
    finally:
        cluster.remove()


def typed(folder: Path, cluster: Cluster, lines: list[str]) -> str:
    """What a shell prints for these lines; the first one that fails ends it."""
    settings = f"export LOTE_DATA_DIR={cluster.data_dir}; set -a; . {cluster.data_dir}/lote.env; set +a"
    environment = {**os.environ, "PATH": f"{binary().parent}:{os.environ['PATH']}"}
    done = subprocess.run(
        ["bash", "-ec", "\n".join([settings, *lines])],
        cwd=folder, env=environment, capture_output=True, text=True, timeout=100, check=False,
    )  # fmt: skip
    assert done.returncode == 0, f"{done.stdout}{done.stderr}"
    return done.stdout


def test_both_interfaces_by_curl(cluster, tmp_path):
    functions = lines_of("docs/guides/azure.md", "lote account token issue curl")
    requests = lines_of("docs/guides/azure.md", "blob letters/hello.txt")
    further_requests = Path(__file__).parent / "programs/rest_requests.sh"
    said = typed(tmp_path, cluster, [*functions, *requests, further_requests.read_text()])

    assert said.startswith("hello\n{") and said.endswith("done 3\n")
    assert '"state":"completed"' in said and said.count("hello\n") == 3 and "<Name>hello.txt</Name>" in said, said


def test_a_copy_of_the_settings_is_enough(cluster, tmp_path):
    """On this machine: `scp` copies from here, and HTTP has no certificates."""
    (cluster.data_dir / "ca.pem").touch()
    (cluster.data_dir / "trust.pem").touch()
    lines = [
        line.replace("scp node1:", "cp ").replace("/var/lib/lote/coordinator", str(cluster.data_dir))
        for line in lines_of("docs/guides/lab.md", "scp ")
    ]  # fmt: skip
    assert typed(tmp_path, cluster, [*lines, 'echo "$LOTE_DATA_DIR"']).startswith("OK\n")
    assert f"LOTE_DATA_DIR='{tmp_path}/lab'" in (tmp_path / "lab/lote.env").read_text()
