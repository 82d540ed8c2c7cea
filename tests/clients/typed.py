"""`lote` as somebody types it."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import Any

from lote_cluster import binary


def typed(data_dir: Path, folder: Path) -> Callable[..., tuple[int, str, str]]:
    """`lote(…)` in a folder of one's own: exit code, what it printed, what it complained."""

    def call(*arguments: str, **options: Any) -> tuple[int, str, str]:
        environment = {**os.environ, "LOTE_DATA_DIR": str(data_dir), **options.pop("env", {})}
        options = {"cwd": folder, "stdin": subprocess.DEVNULL} | options
        if "input" in options:
            del options["stdin"]
        command = [str(binary()), *arguments]
        done = subprocess.run(
            command, env=environment, capture_output=True, text=True, timeout=100, check=False, **options
        )
        return done.returncode, done.stdout, done.stderr

    return call
