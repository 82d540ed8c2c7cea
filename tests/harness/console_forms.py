"""A cluster for the console's forms, and the steps that follow filling one in."""

from __future__ import annotations

import re

import pytest
from jobs import ready_nodes
from lote_cluster import Cluster, wait_for
from sdk import load as load_sdk


@pytest.fixture(scope="module")
def farm():
    """A cluster with a pool."""
    cluster = Cluster("forms", workers=1)
    try:
        cluster.start()
        sdk = load_sdk(cluster.endpoints)
        sdk.create_pool(sdk.pool("farm", nodes=1, slots=4))
        ready_nodes(sdk, "farm", 1)
        cluster.sdk = sdk
        yield cluster
    finally:
        cluster.remove()


def create(page) -> None:
    page.get_by_role("button", name="Create", exact=True).click()


def job_of(page) -> str:
    """The job whose page comes next."""
    page.wait_for_url(re.compile("/lote/ui/jobs/"))
    return page.url.rsplit("/", 1)[1].split("?")[0]


def written(farm, job: str, task: str) -> str:
    wait_for(f"the end of {job}", lambda: farm.sdk.get_job(job).state == "completed", 30)
    return farm.lote("job", "cat", job, task)
