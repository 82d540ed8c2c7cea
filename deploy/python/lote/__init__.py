"""Runs Python functions on a cluster of Lote, and starts clusters for tests.

with lote.Executor(gpus=1, memory="16G", time_limit="2h") as pool:
    scores = list(pool.map(train, configs))

with lote.up() as cluster:
    os.environ.update(cluster.env)  # what a program for Azure Batch and Blob storage reads
"""

from ._cluster import Cluster, up
from ._command import LoteError, program
from ._executor import Executor
from ._job import TaskError

__all__ = ["Cluster", "Executor", "LoteError", "TaskError", "program", "up"]
