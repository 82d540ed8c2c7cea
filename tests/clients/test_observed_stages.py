"""A stage sees what its user's shell sees, and runs again when something that its tasks have read changes."""

from __future__ import annotations

import pytest
import stored_job_user
from harness import workstation

pytestmark = pytest.mark.once

ann = workstation.ann
lab = stored_job_user.lab
user = stored_job_user.user

FIT = """import configparser, os, sys
import model
try:
    from local_settings import BIAS
except ImportError:
    BIAS = 0
settings = configparser.ConfigParser()
settings.read(["config.ini", os.path.expanduser("~/.fitrc")])
rate = settings.getint("fit", "rate", fallback=1)
print(model.scale(rate), BIAS, os.environ.get("STEPS"), open(sys.argv[1]).read())
"""
# Each step has shell code, and the cause that Lote names. Without a cause, no task may run.
STEPS = [
    ("echo note >NOTES.md; echo 'x = 1' >plot.py; touch *.py; export UNRELATED=1", None),
    ("sed -i s/2/3/ model.py", "`model.py` has changed"),
    ("echo BIAS=1 >local_settings.py", "`local_settings.py` has appeared"),
    ("printf '[fit]\\nrate=9\\n' >~/.fitrc", ".fitrc` has appeared"),
    ("echo new >~/data", "data` has changed"),
    ("export STEPS=200", "the variable STEPS has changed"),
]


def test_a_stage_equals_a_local_run_after_each_change(ann):
    ann(f"lote up --detach; echo old >~/data; mkdir fit; cd fit; cat >fit.py <<'END'\n{FIT}END")
    ann("cd fit; echo 'def scale(x): return 2 * x' >model.py; printf '[fit]\\nrate=5\\n' >config.ini")
    line = "/usr/bin/python3 -B fit.py ~/data"
    stage = f"lote make fit --store r --store-in ./out '{line} >r'"
    assert "--with ." in ann(f"cd fit; {stage}", 1)

    stage = stage.replace("--store r", "--with . --store r")
    ann(f"cd fit; {stage}")
    for change, cause in STEPS:
        said = ann(f"cd fit; {change}; {stage} && {line} | cmp - out/r")
        assert (cause or "0 to run") in said, f"{change}: {said}"
    assert "last checked" in ann("lote show fit")


def test_a_stage_that_lacked_a_file_is_not_current(ann):
    ann("lote up --detach; echo mine >config.ini")
    stage = "lote make fit --store r %s 'cat config.ini >r || true'"
    assert "looked for `config.ini`" in ann(stage % "", 1)
    assert "0 to run" in ann(stage % "--ignore config.ini")


def test_a_later_stage_notices_what_an_earlier_one_has_read(ann):
    ann("lote up --detach; echo old >~/data; lote make first --store a 'cat ~/data >a'")
    second = "lote make second --input lote:first/ --store b 'cp a b'"
    ann(second)
    assert "job `first` is outdated" in ann(f"echo new >~/data; {second}", 1)


def test_array_tasks_get_their_numbers_and_run_again_if_they_read_a_changed_bound(ann):
    ann("lote up --detach")
    stage = "lote make seeds --array 1-%d --store {} --store-in ./out 'echo $SLURM_ARRAY_TASK_%s >{}'"
    ann(stage % (2, "ID"))
    assert "1 to run" in ann(stage % (3, "ID"))
    assert ann("cat out/1 out/2 out/3").split() == ["1", "2", "3"]

    ann(stage % (2, "COUNT"))
    ann(stage % (3, "COUNT"))
    assert ann("cat out/1 out/2 out/3").split() == ["3"] * 3


def test_the_tracer_changes_neither_exit_codes_nor_signals(ann):
    ann("lote up --detach")
    for line, code in [("exit 3", 3), ("kill -TERM $$", 143), ("kill -KILL $$", 137), ("yes | head -1", 141)]:
        for option in ["", "--no-observe"]:
            ann(f"lote run -n {option} --store-in lote:codes --store out --shell '{line}'", code)


def test_a_task_that_mounts_is_compared_by_what_it_was_sent(ann):
    ann("lote up --detach")
    stage = "lote make mounts --store r 'unshare -rm true; touch r'"
    assert "could not observe 1 task" in ann(stage)
    assert "0 to run" in ann(stage)


def test_in_a_lab_a_named_variable_has_to_be_passed_or_ignored(user):
    stage = "SEED=7 lote make seed@@ --store r %s 'echo ${SEED:-0} >r'"
    assert user.start_shell(stage % "").wait(120) == 1
    assert user.start_shell(stage % "--env SEED").wait(120) == 0
    assert user.files("seed@@") == {"r": "7\n"}
