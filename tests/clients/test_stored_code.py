"""A stored job's results pass for current only if its tasks ran the code, and had the share, that a fresh run would."""

from __future__ import annotations

import re

import pytest
import stored_job_user
from harness.terminals import Terminal
from lote_cluster import binary

pytestmark = pytest.mark.once

lab = stored_job_user.lab
user = stored_job_user.user
program = stored_job_user.program

MERGE = (
    "submit --id merge@@ --resume --wait --input lote:out@@/ --store all --store-in lote:all@@ --shell 'sort * >all'"
)


def test_an_unobserved_retry_with_a_changed_program_is_not_current(lab, user, program):
    user.upload("in@@", {"a": "good", "b": "odd"})
    program.write_text('#!/bin/sh\ngrep -q good "$1" && echo old >"$1.out"\n')
    job = "submit --id work@@ --no-observe --resume --wait --each lote:in@@/ --store {}.out --store-in lote:out@@"
    job += f" {program} {{}}"

    as_user = ["env", f"XDG_CONFIG_HOME={user.folder / 'config'}", binary()]
    with Terminal(lab, *job.replace("@@", str(user.id)).split(), program=as_user, size=(24, 200)) as terminal:
        terminal.sees("repeat this command")
        assert terminal.ends() == 1
    assert f"cannot check whether <code>{program}" in user.open_page("/jobs/work@@")

    program.write_text('#!/bin/sh\necho new >"$1.out"\n')
    assert f"warning: `{program}` has changed" in user("retry work@@ --wait")
    assert "--as-is" in user(MERGE, 1)

    assert "warning" not in user(job) + user(MERGE)
    assert user.files("all@@") == {"all": "new\nnew\n"}


def test_an_unobserved_stage_is_not_current_if_its_program_changes_while_it_runs(user, program):
    newer = program.with_name("newer")
    newer.write_text('#!/bin/sh\necho new >"$1.out"\n')
    newer.chmod(0o755)
    program.write_text(f'#!/bin/sh\necho old >"$1.out"; mv {newer} {program}\n')
    program.parent.chmod(0o777)

    stage = f"make work@@ --no-observe --array 1-2 --max-parallel 1 --store {{}}.out '{program} {{}}'"
    assert f"`{program}` has changed while" in user(stage, 1)
    user(stage)
    assert user.files("work@@") == {"1.out": "new\n", "2.out": "new\n"}


def test_an_unobserved_stage_is_not_current_if_its_program_is_deleted_while_it_runs(user, program):
    program.write_text(f"#!/bin/sh\necho old >out; rm {program}\n")
    program.parent.chmod(0o777)
    assert f"`{program}` has changed while" in user(f"make work@@ --no-observe --store out {program}", 1)


def test_the_retry_of_a_flaky_task_is_silent(user, program):
    user.upload("in@@", {"a": "bad"})
    program.write_text('#!/bin/sh\ngrep good "$1" >"$1.out"\n')
    user(
        f"submit --id work@@ --resume --wait --each lote:in@@/ --store {{}}.out --store-in lote:out@@ {program} {{}}", 1
    )

    user.upload("in@@", {"a": "good"})
    said = user("retry work@@ --wait") + user(MERGE)
    assert "warning" not in said and str(program) not in said, said


def write_script(user, line: str) -> None:
    script = user.folder / "shard.sh"
    script.write_text(f"#!/bin/sh\n{line}\n")
    script.chmod(0o755)


def test_a_wider_array_runs_the_old_shards_again(user):
    user.upload("in@@", {"numbers": "1\n2\n3\n4\n"})
    job = "submit --id shards@@ --resume --wait --input lote:in@@/ --store {}.part --store-in lote:out@@"

    write_script(user, 'awk "NR % $SLURM_ARRAY_TASK_COUNT == $SLURM_ARRAY_TASK_ID" numbers >$SLURM_ARRAY_TASK_ID.part')
    user(f"{job} --array 0-1 ./shard.sh")
    said = user(f"{job} --array 0-3 ./shard.sh")
    assert "4 to run" in said and "SLURM_ARRAY_TASK_COUNT has changed" in said, said
    assert "warning" not in said + user(MERGE)
    assert user.files("all@@") == {"all": "1\n2\n3\n4\n"}


SHARD = "echo $SLURM_ARRAY_TASK_COUNT >$SLURM_ARRAY_TASK_ID.part"


@pytest.mark.parametrize("command", ["./shard.sh", "--shell 'true; ./shard.sh'", f"--shell '{SHARD}'"])
def test_a_trial_with_another_variable_does_not_hide_the_old_shards(user, command):
    write_script(user, SHARD)
    job = "submit --id shards@@ --no-observe --resume --wait --store {}.part --store-in lote:out@@"
    user(f"{job} --array 0-1 {command}")
    user(f"{job} --array 0 --env DEBUG=1 {command}")
    assert "different for 1 of its tasks" in user(f"{job} --array 0-3 {command}")


def test_a_list_warns_if_its_numbers_are_not_its_positions(user):
    write_script(user, "echo $SLURM_ARRAY_TASK_ID >$1.out")
    job = "submit --id rows@@ --resume --wait --each lote:in@@/ --store {}.out --store-in lote:out@@"
    for name in "bc":
        user.upload("in@@", {name: name})
        assert "warning" not in user(f"{job} ./shard.sh {{}}")

    user.upload("in@@", {"a": "a"})
    said = user(f"{job} ./shard.sh {{}}")
    assert "for 3 of its tasks" in said and "`lote job delete rows@@`" in said, said

    user.delete_job("rows@@")
    advice = re.search("`(--env LOTE_DIVISION=.*?)`", said)[1]
    assert "warning" not in user(f"{job} {advice} ./shard.sh {{}}")
    assert user.files("out@@") == {"a.out": "1\n", "b.out": "2\n", "c.out": "3\n"}


def test_a_version_that_was_added_again_reaches_stored_tasks(user):
    (user.folder / "tool").mkdir()
    read = f"cat $AZ_BATCH_APP_PACKAGE_tool{user.id}_1/text"

    (user.folder / "tool/text").write_text("deleted text")
    user("app package add tool@@ 1 tool")
    assert "deleted text" in user(f"run --app tool@@:1 --shell '{read}'")
    user("app package delete tool@@ 1")

    (user.folder / "tool/text").write_text("new text")
    user("app package add tool@@ 1 tool")
    job = f"submit --id real@@ --resume --wait --app tool@@:1 --store out --store-in lote:out@@ --shell '{read} >out'"
    assert "warning" not in user(job)
    assert user.files("out@@") == {"out": "new text"}
    assert "0 to run" in user(job)
    assert "deleted text" in user(f"run --app tool@@:1 --shell '{read}'")
