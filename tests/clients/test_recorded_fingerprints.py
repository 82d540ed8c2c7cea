"""The fingerprints that releases have recorded still count, so an upgrade runs no task again."""

from __future__ import annotations

import shutil

import pytest
from harness.releases import LAST_RELEASE, release
from harness.signed_in import Person
from lote_cluster import binary, free_ports
from stored_job_user import User

pytestmark = pytest.mark.once

FILES = {
    "in/a b.txt": "1",
    "in/it's.txt": "2",
    "scans/s1/x": "3",
    "list": "x y\nz\n",
    "rows.csv": "name,file\nfirst,a b.txt\nsecond,\n",
    "tool.sh": 'touch "$1"',
}
SUBMIT = "submit --resume --wait --id"
#: Each source of inputs, each kind of input, and each way in which a value is quoted.
STAGES = [
    "make files@@ --each in/ --input ref=./list --store {/.}.n --env A=1 'wc -c \"{}\" >{/.}.n'",
    "make folders@@ --each-folder scans --store {/}.n --store-in ./out 'cat {}/x >{/}.n'",
    "make pairs@@ --each 'in/*.txt' --store {1/.}{2} 'touch $(echo {1/.}{2} | tr -d x) {1/.}{2}' ::: p q",
    "make rows@@ --table rows.csv --input .=./in/{file} --store {name} 'sh tool.sh {name}'",
    "make lines@@ --each list --store {} touch",
    "make numbers@@ --array 08-10 --input lote:files@@/ --store {}.n 'echo {} >{}.n'",
    f"{SUBMIT} words@@ --each lote:files@@/ --store {{.}}.o --store-in lote:words@@ sh tool.sh {{.}}.o",
    f"{SUBMIT} one@@ --file list --store o --store-in lote:one@@ --env 'B={{a}}' cp list o",
]


# Version 18 did not observe its tasks.
@pytest.mark.parametrize(("name", "options"), [(LAST_RELEASE, "--dry-run"), ("a077ad85", "--dry-run --no-observe")])
def test_no_stage_of_a_release_runs_again(own_cluster, tmp_path, monkeypatch, name, options):
    this_build = str(binary())
    cluster = own_cluster("recorded", workers=1, ports=free_ports(), is_shared=True)
    # The tasks' user has to reach the program, which observes them.
    monkeypatch.setenv("LOTE_BIN", release(name, cluster.home))
    cluster.start()
    cluster.lote("pool", "create", "p", "--nodes", "1", "--slots", "2", "--wait")
    user = User(cluster, tmp_path)
    user.write(FILES)
    for stage in STAGES:
        user(stage)

    monkeypatch.setenv("LOTE_BIN", this_build)
    cluster.stop()
    cluster.start()
    # A sign-in of version 18 cannot verify the cluster.
    shutil.rmtree(user.folder / "config")
    user.person = Person(cluster, tmp_path, user.folder.name, user.id)
    for stage in STAGES:
        assert " 0 to run" in user(stage.replace(" --store ", f" {options} --store ", 1)), stage
