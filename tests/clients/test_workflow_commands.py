"""Packages, pools and stored files with `lote` alone, in the personal queue of an ordinary user."""

from __future__ import annotations

import json
import os
import re

import pytest
from harness.promises import RIGHTS_ARE_KEPT, promise
from harness.workstation import ann
from lote_cluster import wait_for
from transcript import follow

__all__ = ["ann"]
pytestmark = [pytest.mark.once, pytest.mark.skipif(os.geteuid() != 0, reason="makes a machine out of namespaces")]


def test_the_page_of_the_workflow(ann):
    follow("docs/guides/workflow.md", ann, in_terminal=True)


def test_a_folder_is_a_package_for_jobs_and_pools(ann):
    ann("lote up --detach; mkdir -p tool/bin; touch tool/lote.env")
    assert "has no files" in ann("lote app package add tool 1 tool", 1)
    ann("printf '#!/bin/sh\\necho one' >tool/bin/say; chmod +x tool/bin/say")
    assert "lote.env" in ann("lote app package add tool 1 tool --default")
    assert "keep the old" in ann("lote app package add tool 1 tool")

    ann("lote app set tool --allow-updates false; echo ' more' >>tool/bin/say")
    assert "cannot be replaced" in ann("lote app package add tool 1 tool", 1)
    ann("lote run --app tool:1 --shell '$AZ_BATCH_APP_PACKAGE_tool_1/bin/say >said'")
    assert ann("cat said") == "one\n"
    assert "no version `2`" in ann("lote submit --app tool:2 true", 1)

    ann("lote pool set machine --app tool")
    with promise(RIGHTS_ARE_KEPT):
        assert ann("lote run --shell 'ls $AZ_BATCH_APP_PACKAGE_tool' 2>/dev/null") == "bin\n"
    ann("lote app set tool --allow-updates true; lote app package add tool 2 tool")
    assert "warning" not in ann("lote app package delete tool 2")
    assert "the pool `machine` uses tool:1" in ann("lote app package delete tool 1")
    ann("lote pool set machine --app none; lote run --shell 'test -z $AZ_BATCH_APP_PACKAGE_tool'")

    ann("sed -i 's/$/\\r/' tool/bin/say")
    assert "tool/bin/say has Windows line endings" in ann("lote app package add tool 3 tool")


def test_trying_a_pool_does_no_harm(ann):
    ann("lote up --detach --cores 1; lote pool create first --nodes 1 --wait")
    assert "scratch folder of the pool `first`" in ann("lote submit --wait touch lost")
    assert "scratch" not in ann("lote run --here touch kept; lote run --pool first true")

    ann("lote pool delete first; lote run true; lote pool create trial --nodes 1 --wait")
    assert "scratch" not in ann("lote submit --wait touch later")
    assert ann("ls").split() == ["kept", "later"]
    assert "no other machine can join" in ann("lote pool create large --nodes 2 --wait", 1)
    assert "pool large: no worker has room for a 1-core node" in ann("lote pool list")
    assert "still being resized" in ann("lote pool set large --autoscale '$TargetDedicatedNodes = 0'", 1)


def test_a_large_pool_gets_one_node_and_its_program_learns_what_is_wrong(ann):
    start = "--start 'mkdir $AZ_BATCH_NODE_SHARED_DIR/bin'"
    ann(f"lote up --detach --cores 1; lote pool create large --size standard_d8s_v3 --low-priority 4 {start}")
    ann("lote submit --id earlier --wait false", 1)
    ann("lote down; lote up --detach --cores 1")

    program = "lote submit --id later --wait false 2>/dev/null; exit 7"
    ann(f"(lote azure -- sh -c '{program}' || echo code $?) >said 2>&1 &")
    remedy = wait_for("the remedy", lambda: re.search("`(lote node reimage .*?)`", ann("cat said")), 60)
    ann(remedy[1])

    wait_for("the end of the program", lambda: "code 7" in ann("cat said"), 60)
    said = ann("cat said")
    assert said.count("--cores N") == 1 and said.count("lote node reimage") == 1, said
    assert "job later: 1 of its tasks failed" in said and "job earlier" not in said, said


def test_files_that_match_nothing_are_reported(ann):
    ann("lote up --detach; mkdir in; touch in/01.txt in/02.txt; lote storage cp in texts")
    said = ann("lote submit --array 01-03 --input 'texts/{}.txt' --store '*.out' --wait true", 1)
    assert "`texts/03.txt`" in said and "02.txt" not in said and "2 succeeded, 1 failed" in said, said
    assert "warning" not in ann("lote submit --input 'texts/{}' --store '*.out' --wait cp {} a.out ::: 01.txt")

    said = ann("lote submit --input text --wait true", 1)
    assert "no storage container `text`" in said and "`text` does not exist" in said, said


def test_a_task_gets_a_home_that_it_can_enter(ann):
    ann("lote up --detach; mkdir gone")
    show = "lote run --file gone --shell 'echo $HOME' 2>/dev/null"
    assert ann(show) == f"{ann.home}\n"

    elsewhere = "XDG_STATE_HOME=~/.local/state XDG_CACHE_HOME=~/.cache HOME=/missing"
    assert ann(f"{elsewhere} {show}").endswith("/wd\n")
    assert ann(f"{elsewhere} {show} --env HOME") == "/missing\n"


def test_a_job_says_that_it_waits_for_a_formula(ann):
    ann("lote up --detach; lote pool create empty --autoscale '$TargetDedicatedNodes = 0'")
    assert "its autoscale formula runs within" in ann("lote submit --pool empty true; lote show @last")


def test_a_formula_wakes_for_a_job_whose_logs_outlive_the_nodes(ann):
    formula = "$TargetDedicatedNodes = min(1, $PendingTasks.GetSample(1))"
    ann(f"lote up --detach --cores 1; lote pool create auto --autoscale '{formula}' --wait")
    # The formula's next regular run is five minutes away, which is longer than a command may take here.
    ann("lote submit --pool auto --id early --array 1-2 --wait --shell 'seq 50000; echo end of {} >&2; test {} = 1'", 1)
    whole = ann("lote logs early 1")
    ann("lote pool set auto --autoscale none; lote pool resize auto --nodes 0 --wait; lote pool delete auto")
    wait_for("the end of the pool", lambda: "auto" not in ann("lote pool list"))

    assert ann("lote logs early 1") == ann("lote logs early 2") == whole
    assert ann("lote logs early 1 --stderr --tail 1") == "end of 1\n"


def test_a_formula_is_corrected_and_turned_off(ann):
    ann("lote up --detach")
    broken = "$TargetDedicatedNodes = avg($CPUPercent.GetSample(TimeInterval_Hour))"
    assert "formula failed" in ann(f"lote pool create auto --autoscale '{broken}' --wait", 1)
    assert "auto: its autoscale formula failed" in ann("lote pool list")
    assert "--autoscale none" in ann("lote pool resize auto --nodes 1", 1)

    ann("lote pool set auto --autoscale '$TargetDedicatedNodes = 1'")
    assert "once in 30 seconds" in ann("lote pool set auto --autoscale '$TargetDedicatedNodes = 2'", 1)
    wait_for("a node", lambda: json.loads(ann("lote pool list --output json"))["pools"][0]["currentDedicatedNodes"], 60)
    ann("lote pool set auto --autoscale none; lote pool resize auto --nodes 0 --wait")


def test_a_formula_without_a_target_and_a_start_task_are_undone(ann):
    ann("lote up --detach; mkdir tool; touch tool/a; lote app package add tool 1 tool")
    assert "sets neither" in ann("lote pool create typo --autoscale '$TargetDedicatedNode = 2'")

    def fetch_pool() -> dict:
        return next(pool for pool in json.loads(ann("lote pool list --output json"))["pools"] if pool["id"] == "p")

    assert "exit code 1" in ann("lote pool create p --nodes 1 --here --app tool:1 --start false --wait", 1)
    before = fetch_pool()
    assert "rebooting without a start task" in ann("lote pool set p --start none")
    ann("lote run --pool p true")
    after = fetch_pool()
    assert "startTask" in before and "startTask" not in after
    assert all(after[kept] == before[kept] for kept in ("metadata", "applicationPackageReferences"))

    assert "changed only --app" in ann("lote pool set p --app none --default-time 2h --max-time 1h", 1)


def test_a_package_beyond_the_limit_leaves_no_file(ann):
    ann("lote up --detach; mkdir tool; touch tool/a; for n in $(seq 40); do lote app package add tool $n tool; done")
    containers = ann("lote storage ls").split()
    stored = ann(f"lote storage ls {containers[0]} --output json")
    assert "has 40 packages" in ann("lote app package add tool 41 tool", 1)
    assert len(containers) == 1 and ann(f"lote storage ls {containers[0]} --output json") == stored
    assert "lote app package delete tool VERSION" in ann("lote app delete tool", 1)
