"""Bodies for `/lote/submissions`, and a job's resources as the queue shows them."""

from __future__ import annotations

import json

SUBMISSIONS = "/lote/submissions"


def submission(job: str, pool: str, line: str = "true", **members) -> dict:
    return {"key": job, "id": job, "pool": pool, "command": ["/bin/sh", "-c", line], **members}


def numbers(last: int, step: int = 1) -> dict:
    return {"numbers": {"ranges": [{"first": 1, "last": last, "step": step}], "width": 0}}


def request(cores: int = 0, gpus: int = 0) -> dict:
    return {"resources": {"cores": cores, "memory_mib": 0, "gpus": gpus}, "memory_growth": 0, "limits": []}


def queue_entry(batch, **conditions) -> dict:
    """The only job that matches these members of the queue's filter."""
    query = {"query": json.dumps({"filter": conditions, "tasks": "counts"})}
    (job,) = batch.send("GET", "/lote/queue/jobs", query).expect(200).json()["jobs"]
    return job


def resources_of(batch, job: str) -> dict:
    entry = queue_entry(batch, ids=[job])
    return {name: entry[name] for name in ("cores", "memoryMiB", "gpus", "limits")}
