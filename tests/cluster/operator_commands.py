"""Types commands as the operator of a coordinator."""

import subprocess

from lote_cluster import binary


def lote(coordinator, *arguments: str, succeeds: bool = True) -> str:
    """Runs a command on the coordinator's host, and returns its standard error."""
    variables = {"LOTE_DATA_DIR": str(coordinator.data_dir), "LOTE_DISCOVER": "false"}
    with coordinator.host.entered():
        done = subprocess.run(
            [binary(), *arguments], env=variables, capture_output=True, text=True, timeout=120, check=False
        )
    assert (done.returncode == 0) == succeeds, done.stderr
    return done.stderr
