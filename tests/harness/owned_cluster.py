"""A cluster whose only worker runs the jobs of one owner, as the user of the tests."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from member_processes import Members


class OwnedCluster:
    """Offers the part of `Cluster` that a test needs while the cluster runs."""

    def __init__(self, members: Members):
        self.members, self.home, self.data_dir = members, members.home, members.data("c1")
        self.endpoints = members.found()

    def lote(self, *arguments: str) -> str:
        return self.members.ok(*arguments, "--data-dir", str(self.data_dir))


@contextmanager
def owned_cluster(user: str | None, pool: str) -> Iterator[OwnedCluster]:
    """The worker serves `user`, or else the operator."""
    members = Members()
    try:
        cluster = OwnedCluster(members)
        members.worker("w1", "--join", members.token(*(["--owner", user] if user else [])))
        cluster.lote("pool", "create", pool, "--machines", "--wait")
        yield cluster
    finally:
        members.end()
