"""This build opens the data folder of every release, and finds all that it held. `released_data.py` records them."""

from __future__ import annotations

import json
import lzma
import shutil
import subprocess

import pytest
import released_data
from harness.promises import NOTHING_IS_LOST, promise
from released_data import ADDITIONS, ARCHIVE, CLUSTER_OPTIONS, CONTENTS, RECORDS, User, read_contents

pytestmark = pytest.mark.once


def without_new_members(found, recorded):
    """Drops the members that the release did not show, because a later build may add some."""
    if isinstance(found, dict) and isinstance(recorded, dict):
        return {name: without_new_members(found[name], recorded[name]) for name in found if name in recorded}
    if isinstance(found, list) and isinstance(recorded, list) and len(found) == len(recorded):
        return list(map(without_new_members, found, recorded))
    return found


def unpack(path, cluster):
    # `tar` would need the program `xz`, which a small system lacks.
    archive = lzma.decompress(path.read_bytes())
    subprocess.run(["tar", "--no-same-owner", "-xpf", "-"], input=archive, cwd=cluster.home, check=True)


@pytest.mark.parametrize("release", ADDITIONS)
def test_the_folder_of_a_release_opens_whole(own_cluster, release):
    recorded = json.loads((RECORDS / release / CONTENTS).read_text())
    cluster = own_cluster("released", **CLUSTER_OPTIONS)
    unpack(RECORDS / release / ARCHIVE, cluster)

    # The second start reads what this build has made of the folder, and the third one has only the log.
    for has_state in (True, True, False):
        cluster.stop()
        if not has_state:
            shutil.rmtree(cluster.data_dir / "coordinator/state")
        cluster.start()
        user = User(cluster)
        found = read_contents(user, release)
        with promise(NOTHING_IS_LOST):
            assert found.keys() == recorded.keys()
            for name, item in recorded.items():
                assert without_new_members(found[name], item) == item, name

    # A task no longer starts once it is 180 days old, so run a copy of the stored one.
    stored = found["/jobs/disabled/tasks/reader"]
    copy = {name: stored[name] for name in ("commandLine", "resourceFiles", "applicationPackageReferences")}
    user.post("/jobs/disabled/tasks", {"id": "copy", **copy})
    user.post("/jobs/disabled/enable")
    user.wait_until_completed("/jobs/disabled/tasks/copy")
    assert user.lote("job cat disabled copy") == "stored words\nstored package\n"
    cluster.stop()


def test_an_unchanged_resume_runs_nothing_in_a_folder_of_version_15(own_cluster):
    cluster = own_cluster("released", **CLUSTER_OPTIONS)
    unpack(released_data.STAMPED_JOBS_ARCHIVE, cluster)
    cluster.start()
    user = User(cluster)
    released_data.write_sources_of_stamped_jobs(user)

    def attempts():
        jobs = [job["id"] for job in user.get("/jobs")["value"]]
        return {(job, task["id"], task["eTag"]) for job in jobs for task in user.get(f"/jobs/{job}/tasks")["value"]}

    recorded = attempts()
    assert len(recorded) == 11
    released_data.submit_stamped_jobs(user, "--no-observe")
    assert attempts() == recorded
    assert json.loads(user.lote("show lote:all/all --output json"))["state"] == "current"
