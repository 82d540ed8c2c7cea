"""`lote submit` and `lote run` take local inputs as `lote make` does."""

from __future__ import annotations

import pytest
import stored_job_user

pytestmark = pytest.mark.once

lab = stored_job_user.lab
user = stored_job_user.user

INPUTS = "--each in/ --input ./common --store {/}"
LINE = "cat {} common >{/}"
SUBMIT = f"submit --id copy@@ --store-in lote:copy@@ --wait {INPUTS} --shell 'set -eo pipefail; {LINE}'"


def test_submit_continues_a_stage_with_local_inputs(user):
    user.write({"in/a": "a", "in/b": "b", "common": "!"})
    user(f"make copy@@ {INPUTS} '{LINE}'")

    user.write({"in/b": "B"})
    assert "add --resume" in user(SUBMIT, 1)
    assert "would upload 1 file" in user(f"{SUBMIT} --resume --dry-run")
    assert "1 done, 0 waiting or running, 1 to run" in user(f"{SUBMIT} --resume")
    assert user.files("copy@@") == {"a": "a!", "b": "B!"}
    assert " 0 to run" in user(f"make copy@@ {INPUTS} '{LINE}'")


def test_run_takes_a_local_file(user):
    user.write({"data/a.txt": "hello"})
    assert "hello" in user("run --input ./data/a.txt cat data/a.txt")


def test_a_refused_job_leaves_no_copies(user, lab):
    user.write({"a.txt": "hello"})
    said = user("submit --id refused@@ --input ./a.txt --input lote:absent@@/ true", 1)
    assert "uploaded 1 file" in said and "could not delete" not in said, said
    assert "lote-inputs-refused" not in lab.lote("storage", "ls")


def test_inputs_keep_their_permission_bits(user):
    modes = {"in/private": 0o600, "ref/a": 0o644, "ref/b": 0o644, "ref/key": 0o400, "ref/tool": 0o750}
    user.write(dict.fromkeys(modes, "x"))
    for name, mode in modes.items():
        (user.folder / name).chmod(mode)
    stage = "make pack@@ --each in/ --input ./ref --store {/}.* --store-in ./out "
    line = "'stat -c %a {} ref/* | xargs >{/}.modes; cp {} {/}.copy'"

    user(stage + line)
    assert user.read("out")["private.modes"] == "600 644 644 400 750\n"
    assert (user.folder / "out/private.copy").stat().st_mode & 0o777 == 0o600

    # A private result stays private in the next stage.
    assert "600" in user("run --input lote:pack@@/private.copy stat -c %a private.copy")

    (user.folder / "ref/a").chmod(0o640)
    assert " 0 to run" in user(stage + line)
    user(stage + line.replace("xargs", "xargs echo"))
    assert user.read("out")["private.modes"] == "600 640 644 400 750\n"
