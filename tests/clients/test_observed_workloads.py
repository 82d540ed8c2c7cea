"""Whatever language a stage is written in, `lote make` misses no change of a file, and ignores unrelated ones."""

from __future__ import annotations

import os
import random
import shlex
import shutil
from dataclasses import dataclass

import pytest
from harness import workstation

pytestmark = [pytest.mark.once, pytest.mark.timeout(600)]

ann = workstation.ann

SEEDS = range(20 if os.environ.get("LOTE_SLOW") == "1" else 1)
UNRELATED = ["echo more >>README.md", "echo 'x = 1' >plot.py", "touch *"]


@dataclass
class Workload:
    #: The program without which the workload is skipped.
    tool: str
    setup: str
    line: str
    #: Each of these changes the line's output.
    edits: list[str]
    #: Whether the line lists the project, so that a new file there runs it again.
    lists_project: bool = False


WORKLOADS = {
    "bash": Workload(
        "bash",
        "mkdir parts; echo a >parts/1; echo 'greet() { echo hi; }' >lib.sh; echo '. ./lib.sh; greet; cat parts/*' >go",
        "bash go",
        ["sed -i s/hi/ho/ lib.sh", "echo b >parts/2", "rm parts/1"],
    ),
    "python-glob": Workload(
        "python3",
        "mkdir ~/data; echo 'import glob, sys; print(sorted(glob.glob(sys.argv[1] + \"/*.csv\")))' >all.py",
        "python3 -B all.py ~/data",
        ["touch ~/data/a.csv", "mv ~/data/a.csv ~/data/b.csv"],
    ),
    "link": Workload(
        "cat",
        "mkdir ~/v1 ~/v2; echo 1 >~/v1/ref; echo 2 >~/v2/ref; ln -s v1 ~/latest",
        "cat ~/latest/ref",
        ["echo 3 >~/v1/ref", "ln -sfn v2 ~/latest"],
    ),
    "gcc": Workload(
        "gcc",
        "mkdir inc; echo '#define K 1' >inc/k.h; printf '#include \"k.h\"\\nK\\n' >sim.c",
        "gcc -E -P -Iinc sim.c",
        ["sed -i s/1/2/ inc/k.h", "echo '#define K 7' >k.h"],
    ),
    "make": Workload(
        "make",
        "echo 'K = 1' >settings.mk; printf 'include settings.mk\\n-include local.mk\\nall: ; @echo $(K)\\n' >Makefile",
        "make -s",
        ["echo 'K = 2' >settings.mk", "echo 'K = 3' >local.mk"],
        lists_project=True,
    ),
    "node": Workload(
        "node",
        "mkdir lib; echo 'exports.k = 1' >lib/index.js; echo 'console.log(require(\"./lib\").k)' >a.js",
        "node a.js",
        ["sed -i s/1/2/ lib/index.js", "echo 'exports.k = 5' >lib.js"],
    ),
    "sqlite3": Workload(
        "sqlite3",
        "sqlite3 ~/d.db 'create table t(x); insert into t values (1), (2)'; echo 'select sum(x) from t;' >q.sql",
        "sqlite3 ~/d.db <q.sql",
        ["sqlite3 ~/d.db 'insert into t values (4)'", "sed -i s/sum/max/ q.sql"],
    ),
    "R": Workload(
        "Rscript",
        "echo 'k <- 1' >lib.R; echo 'source(\"lib.R\"); cat(k, pi)' >m.R",
        "Rscript m.R",
        ["sed -i s/1/2/ lib.R", "echo 'options(digits=3)' >.Rprofile"],
    ),
}


def make_and_compare(ann, line: str, before: str = ":") -> str:
    """Runs the line as a stage and in a shell, and returns what Lote says."""
    stage = f"lote make work --with . --store r --store-in ./out {shlex.quote(f'{line} >r')}"
    return ann(f"{before}; {stage}; {line} | cmp - out/r")


@pytest.mark.parametrize("name", WORKLOADS)
def test_a_workload_runs_again_only_after_a_change_that_concerns_it(ann, name):
    workload = WORKLOADS[name]
    if not shutil.which(workload.tool, path="/usr/bin:/bin"):
        pytest.skip(f"needs {workload.tool}")
    ann(f"lote up --detach; {workload.setup}")
    make_and_compare(ann, workload.line)

    for edit in workload.edits:
        assert ", 1 to run" in make_and_compare(ann, workload.line, edit), edit
    for edit in [] if workload.lists_project else UNRELATED:
        assert ", 0 to run" in make_and_compare(ann, workload.line, edit), edit


@pytest.mark.parametrize("seed", SEEDS)
def test_a_stage_equals_a_fresh_run_after_any_edits(ann, seed):
    chance = random.Random(seed)
    script = "import os, sys, model; print(model.K, os.getenv('STEPS'), *map(list, map(open, sys.argv[1:])))"
    ann(f"lote up --detach; echo {shlex.quote(script)} >fit.py; echo K = 0 | tee model.py settings >~/data")

    for _ in range(6):
        # Few values, so that some edits undo earlier ones.
        value = chance.randrange(3)
        edits = [f"echo K = {value} >{path}" for path in ("model.py", "settings", "~/data", "unrelated")]
        chosen = chance.sample([*edits, f"export STEPS={value}"], 2)
        make_and_compare(ann, "python3 -B fit.py settings ~/data", "; ".join(chosen))
