"""Every coordinator can judge a stored job, although only two of three have a copy of its recipe."""

import pytest
from lote_cluster import wait_for
from operator_commands import lote

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(240)]


def test_a_recipe_outlives_the_coordinator_that_saved_it(lote_cluster, folder):
    cluster = lote_cluster(coordinators=3, workers=1, lease=60)
    wait_for("three voters", lambda: len(cluster.voters()) == 3, 60)
    leader, followers = cluster.leader(), cluster.followers()
    (folder / "texts").mkdir()
    for name in "abc":
        (folder / "texts" / name).write_text(name)
    lote(leader, "pool", "create", "farm", "--machines")
    lote(leader, "storage", "cp", str(folder / "texts"), "lote:texts")

    resume = ["submit", "--resume", "--wait"]
    copy = [*resume, "--id=copy", "--each=lote:texts", "--store={}.out", "--prune", "cp", "{}", "{}.out"]
    merge = [*resume, "--id=merge", "--after=copy", "--input=lote:results/copy/", "--store=all", "touch", "all"]
    assert "warning" not in lote(leader, *copy) + lote(leader, *merge)

    lote(leader, "storage", "rm", "lote:texts/c")
    leader.kill()
    for follower in followers:
        assert "--as-is copy" in lote(follower, *merge, succeeds=False)

    assert "deleted the obsolete result lote:results/copy/c.out" in lote(followers[0], *copy)
    assert "warning" not in lote(followers[1], *merge)
