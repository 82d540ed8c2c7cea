"""A cluster for as long as a test needs one."""

from __future__ import annotations

import shlex
import subprocess
import tempfile
from types import TracebackType
from typing import TYPE_CHECKING

from ._command import LoteError, program

if TYPE_CHECKING:
    from typing_extensions import Self

#: Runs beside the cluster: tells its settings, and ends with its input, that is with this process at the latest.
_COMMAND = 'cat "$LOTE_DATA_DIR/lote.env" && echo && exec cat'


class Cluster:
    """A running cluster. What it stores is in a temporary folder and goes with it."""

    #: Endpoints and keys, by the names that programs for Azure read.
    env: dict[str, str]

    def __init__(self, *options: str) -> None:
        self._errors = tempfile.TemporaryFile()  # noqa: SIM115, as it is closed with the cluster
        self._process = subprocess.Popen(
            [program(), "up", *options, "--", "/bin/sh", "-c", _COMMAND],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=self._errors,
            # Ctrl-C is for this process, which may want to clean up on the cluster first.
            start_new_session=True,
        )
        assert self._process.stdout is not None
        self.env = {}
        for line in self._process.stdout:
            if line == b"\n":
                return
            (pair,) = shlex.split(line.decode())
            name, value = pair.split("=", 1)
            self.env[name] = value
        self.close()
        raise LoteError("`lote up` exited before the cluster was ready")

    def close(self) -> None:
        """Ends the cluster and removes what it has stored."""
        self._process.communicate()
        with self._errors as errors:
            if self._process.returncode:
                errors.seek(0)
                said = errors.read().decode(errors="replace").strip()
                raise LoteError(f"`lote up` exited with code {self._process.returncode}: {said}")

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()


def up(*options: str) -> Cluster:
    """Starts a cluster on free ports and waits until it answers; `options` are those of `lote up`."""
    return Cluster(*options)
