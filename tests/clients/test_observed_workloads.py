"""Whatever language a stage is written in, `lote make` misses no change of a file, and ignores unrelated ones."""

from __future__ import annotations

import os
import random
import shlex

import pytest
from harness import workstation
from lote_cluster import wait_for
from stage_workloads import WORKLOADS

pytestmark = [pytest.mark.once, pytest.mark.timeout(600)]

ann = workstation.ann

SEEDS = range(20 if os.environ.get("LOTE_SLOW") == "1" else 1)
IN_CI = ["bash", "gcc-make", "python"]

SESSION = "LANG=C.UTF-8 TERM=xterm-256color SHELL=/bin/bash DISPLAY=:0 EDITOR=vi SSH_AUTH_SOCK=/tmp/a XDG_SESSION_ID=3"
COMMON_FILES = {"README.md": "Notes", "run.sh": "# lote make", "best.py": "best = 1"}
GIT = "git -c user.name=Ann -c user.email=ann@localhost"
REPOSITORY = (
    f"git init -qb empty; {GIT} commit -qm 0 --allow-empty; git checkout -qb main; git add .; {GIT} commit -qm 1"
)
UNRELATED = {
    "edited notes": "echo more >>README.md",
    "edited pipeline": "echo '# more' >>run.sh",
    "edited script": "echo 'best = 2' >>best.py",
    "commit": f"{GIT} commit -qam 2",
    "checkout": "git checkout -q empty; git checkout -q main",
    "touch": "find . ~/data -type f -exec touch {} +",
    "new script": "echo 'x = 1' >chart.py",
    "new notes": "echo new >NOTES.md; mkdir pictures; echo 1 >pictures/a.png",
    "new package": "mkdir -p ~/site/unused-1.dist-info; touch ~/site/unused.py ~/site/unused-1.dist-info/METADATA",
    "emptied cache": "rm -rf ~/.cache/matplotlib ~/.cache/fontconfig",
    "new terminal": "export TERM=tmux TMUX=/tmp/t TMUX_PANE=%1 XDG_SESSION_ID=9 SSH_CONNECTION=a KITTY_PID=4 WINDOWID=5",
    "cron": "unset LANG TERM DISPLAY EDITOR SSH_AUTH_SOCK XDG_SESSION_ID; SHELL=/bin/sh",
    "other variables": "export SEED=7 EPOCHS=3 SAMPLE=b REGION=eu",
}


def stage(line: str, options: str = "") -> str:
    return f"lote make work {options} --with . --store r --store-in ./out {shlex.quote(f'{{ {line}; }} >r')}"


def make_and_compare(ann, line: str, before: str) -> str:
    """Runs the line as a stage, and in a copy of the project. Returns what Lote says."""
    locally = f"rm -rf ~/copy; cp -a . ~/copy; cd ~/copy; {{ {line}; }} | cmp - out/r"
    return ann(f"{before}; {stage(line)}; {locally}")


def check_workload(ann, name: str) -> None:
    workload = WORKLOADS[name]
    if "lacking" in ann(f"bash -ec {shlex.quote(workload.probe)} >/dev/null 2>&1 || echo lacking"):
        pytest.skip(f"needs `{workload.probe}`")

    for path, text in (COMMON_FILES | workload.files).items():
        ann(f"mkdir -p $(dirname {path}); echo {shlex.quote(text)} >{path}")
    ann(f"lote up --detach; mkdir ~/bin ~/data; ({workload.setup}); {REPOSITORY}")
    session = f"export {SESSION} PATH=~/env/bin:~/bin:$PATH"
    make_and_compare(ann, workload.line, session)

    # Lote does not trust the hash of a file that may still change within the same second.
    wait_for("older data", lambda: not ann("find ~/data -newerct '3 seconds ago'"), interval=0.5)
    needless = {}
    for change, edit in UNRELATED.items():
        said = ann(f"{session}; {edit}; {stage(workload.line, '--dry-run')}")
        if ", 0 to run" not in said:
            needless[change] = said
            make_and_compare(ann, workload.line, session)

    for edit in workload.edits:
        result = ann("cat out/r")
        assert ", 1 to run" in make_and_compare(ann, workload.line, f"{session}; {edit}"), edit
        assert ann("cat out/r") != result, edit
        if edit.startswith("export"):
            session += f"; {edit}"
    assert set(needless) <= workload.needless, needless


@pytest.mark.parametrize("name", IN_CI)
def test_a_common_workload_runs_again_only_after_a_change_that_concerns_it(ann, name):
    check_workload(ann, name)


@pytest.mark.parametrize("name", sorted(set(WORKLOADS) - set(IN_CI)))
def test_the_other_workloads(ann, name):
    check_workload(ann, name)


def test_few_runs_are_needless():
    assert sum(len(workload.needless) for workload in WORKLOADS.values()) <= 15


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
