"""Runs Python functions on a cluster of Lote, and starts clusters for tests.

with lote.Executor(gpus=1, memory="16G", time_limit="2h") as pool:
    scores = list(pool.map(train, configs))

with lote.up() as cluster:
    os.environ.update(cluster.env)  # what a program for Azure Batch and Blob storage reads
"""

import sys

# This file has to parse on old versions, which the other modules do not.
if sys.version_info < (3, 10):  # noqa: UP036
    raise ImportError(
        "the module `lote` needs Python 3.10 or later, but this is Python "
        + sys.version.split()[0]
        + "; create an environment with a newer Python, for example with `uv venv --python 3.12` or conda"
    )

from ._call import TaskError
from ._cluster import Cluster, up
from ._command import LoteError, program
from ._executor import Executor

__all__ = ["Cluster", "Executor", "LoteError", "TaskError", "program", "up"]
