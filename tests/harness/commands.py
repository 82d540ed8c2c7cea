"""Runs `lote` as the caller, and returns what it printed."""

from __future__ import annotations

import json
import subprocess

from lote_cluster import binary


def run(*arguments, timeout=30):
    """Runs `lote` to its end; gives the exit code and everything it said."""
    done = subprocess.run(
        [str(binary()), *arguments],
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        timeout=timeout,
        text=True,
        check=False,
    )
    assert "panicked" not in done.stdout, done.stdout
    return done.returncode, done.stdout


def said_as_json(*arguments):
    code, said = run(*arguments, "--output", "json", timeout=120)
    assert code == 0, said
    return json.loads(said)
