"""Commands name what would otherwise go unnoticed: a hidden queue, a stale stage, a failure without a group."""

from __future__ import annotations

import os
import re

import pytest
from harness.personal_queue import ann, in_terminal, queue, show, start
from harness.workstation import QUEUE, new_desk
from lote_cluster import wait_for

__all__ = ["ann", "queue"]
pytestmark = [pytest.mark.once, pytest.mark.skipif(os.geteuid() != 0, reason="makes a machine out of namespaces")]


def test_a_hidden_queue_is_pointed_out():
    with new_desk() as ann:
        remedy = f"LOTE_DATA_DIR={ann.home / QUEUE}"
        assert remedy not in ann("lote up --detach; lote submit --id mine true; lote queue")

        ann("lote up --detach --data-dir $PWD/.lote")
        for command in ("queue", "status", "up --detach", "show mine"):
            assert ann(f"lote {command} >/dev/null || true").count(remedy) == 1, command
        assert remedy in in_terminal(ann, "lote pool list")
        assert remedy not in ann(f"lote pool list; lote queue --data-dir .lote; {remedy} lote queue")
        assert ann("lote show mine --output json", 1).splitlines()[-1].startswith('{"error"')

        ann(f"{remedy} lote down --force")
        assert remedy not in ann("lote queue")


def test_a_retry_names_the_stale_stages(ann):
    ann("""
        lote submit --id render --array 1-2 --notify true true
        lote submit --id compose --array 1-2 --after render:each true
        lote submit --id film --after compose --wait true
    """)
    said = ann("lote retry render --tasks 2 --wait")
    assert re.findall(r"stale; .*`lote retry (.*)`", said) == ["compose --tasks 2", "film --tasks 1"], said
    assert "stale" not in ann("lote retry film --tasks 1")


def test_a_failure_during_a_restart_is_in_the_table(gate):
    with new_desk() as ann:
        ann("lote up --detach")
        start(ann, "fit", "--shell", f"'{gate.wait}; exit 4'")
        wait_for("the task", gate.waiting)
        ann(f"kill -9 $(cat ~/{QUEUE}/lote.pid)")
        gate.open()
        wait_for("the task's end", lambda: not gate.waiting())

        wait_for("the queue", lambda: "lote is up" in ann("lote up --detach || true"))
        assert re.search(r"(?m)^1 +\S+ +1 +4 ", ann("lote wait fit", 1))


def test_a_job_on_a_silent_machine_names_it(gate):
    with new_desk() as ann:
        ann("lote up --detach --allow-join --advertise 127.0.0.1; lote run true")
        ann("cd; lote worker --data-dir w --name spare --join $(lote token create) >log 2>&1 & echo $! >pid")
        wait_for("the worker", lambda: ann("lote host list").count("joined") == 2)
        ann(f"lote submit --id far --cwd / --host spare {gate.wait}; lote wait far >waited 2>&1 &")
        wait_for("the task", gate.waiting)
        ann("kill -9 $(cat ~/pid)")

        sentence = re.compile(r"spare has not responded for .* `lote retry @\d+ --lost spare`")
        wait_for("the note", lambda: sentence.search(ann("cat waited")), 60)
        assert sentence.search(ann("lote show far")) and sentence.search(in_terminal(ann, "lote show far"))
        assert "spare not responding" in in_terminal(ann, "lote queue")

        assert "restarting 1 of its tasks" in ann("lote retry far --lost spare")
        assert "no task of job" in ann("lote retry far --lost spare 2>&1 || true")


def test_an_input_that_is_an_executable_file_is_run(ann):
    ann("echo 'echo ran' | tee 'my tool' plain.sh; chmod +x 'my tool' plain.sh")
    ann("lote submit --id tools --wait ::: './my tool' plain.sh 'echo a line'")
    assert ann("lote logs tools --all") == "ran\nran\na line\n"
    ann("lote pool create scratch --nodes 1; lote submit --pool scratch --wait ::: './my tool'")


def test_a_job_that_fits_no_machine_is_accepted_from_an_unreadable_folder(ann):
    submit = "cd ~/closed; lote submit --cores 9999"
    ann("mkdir ~/closed; echo text >~/closed/file; chmod 0 ~/closed/file")
    assert "tasks will fail on any machine that does not have" in ann(f"{submit} true")
    assert "Permission denied" in ann(f"{submit} --bring always true", 1)


def test_slurm_commands_in_a_script(ann):
    sbatch = "lote slurm sbatch --hold --mail-type=END --mail-user=ann@example.org --wrap true"
    assert re.fullmatch(r"Submitted batch job \d+\n", ann(sbatch))
    assert ("sendmail" in in_terminal(ann, sbatch)) != os.path.exists("/usr/sbin/sendmail")
    assert set(ann("lote slurm sacct -XnP -o GID").split()) == {str(ann.user)}


def test_completion_offers_numbers_and_names(ann):
    ann("lote submit --name align --hold true")
    number = show(ann, "@last")["number"]
    assert ann("lote names -- logs ali") == "align\n"
    assert ann("lote names -- cancel ali") == ""
    assert ann(f"lote names -- cancel @ {number}") == f"@{number}\n"
    assert ann("lote job wait align", 1).count("\n") == 1


def test_a_corrected_command_is_shown(ann):
    ann("lote submit --id typo --wait ehco hello", 1)
    ann("lote submit --id typo --wait --resume echo hello")
    assert show(ann, "typo")["overview"]["command"] == "echo hello"


def test_a_child_that_was_not_waited_for_counts_as_used_time(ann, gate):
    busy = "ulimit -t 1; while :; do :; done"
    start(ann, "parent", "--shell", f"'({busy}) & echo $! >child; exec {gate.wait}'")
    wait_for("the zombie", lambda: ") Z " in ann("cat /proc/$(cat child)/stat || true"))
    used_ms = re.search(r'"cpu_?[mM]s": (\d+)', ann("lote inspect task parent 1 --output json"))[1]
    child_ticks = sum(map(int, ann("cut -d' ' -f14,15 /proc/$(cat child)/stat").split()))
    assert int(used_ms) >= child_ticks * 10 > 100


def test_a_sites_partition_is_ignored(ann):
    said = ann("lote slurm sbatch --wait -p long -o /dev/null --wrap true")
    assert "--partition=long is ignored" in said


def test_mistaken_options_get_fitting_advice(ann):
    assert "the file is JSON" in ann("""echo '[{"a": 1, "b": 2}]' >rows; lote submit --table rows echo {a}""", 1)
    assert "--gpus replaces" in ann("lote submit --hold --gpus 1 --env CUDA_VISIBLE_DEVICES=6 true")


def test_oversized_input_is_refused_with_its_limit(ann):
    assert "larger than 16 MiB" in ann("truncate -s 900M ~/env; lote submit --env-file ~/env true", 1)
    assert "larger than 256 MiB" in ann("ulimit -d 750000; lote submit --stdin cat </dev/zero", 1)
    assert "128 MiB of commands" in ann(f"lote make big --array 1-200000 --store {{}} 'touch {{}} #{'x' * 30_000}'", 1)
    line = f"'echo {'{} ' * 10_000}'"
    for command in (f"submit --shell {line} ::: $(seq 3000)", f"make wide --array 1-3000 {line}"):
        assert "may have at most 3433" in ann(f"lote {command}", 1)

    (ann.home / "small").mkdir()
    ann.as_root(f"mount -t tmpfs -o size=8m,mode=777 none {ann.home}/small")
    assert "set TMPDIR" in ann("TMPDIR=~/small lote storage cp /dev/zero lote:box/zeros", 1)


def test_cancelled_tasks_are_not_listed_as_failed(ann):
    ann("lote submit --id mixed --hold --array 1-3 false; lote cancel mixed 1 2; lote job release mixed")
    ann("lote wait mixed", 1)

    shown = ann("lote show mixed")
    assert re.search(r"(?m)^cancelled +2$", shown) and re.search(r"FAILED.*\n1 .*\n", shown), shown
    assert "TaskEnded" not in shown


def test_a_deletion_names_the_jobs_that_will_not_run(ann):
    ann("""
        lote submit --id fetch --hold true
        lote submit --id convert --after fetch true
        lote submit --id tidy --after fetch:any true
    """)
    said = ann("lote job delete fetch")
    assert re.search(r"waiting tasks of job .*convert will not run without job .*fetch", said) and "tidy" not in said


def test_a_changed_local_input_is_named(ann):
    stage = "lote make scaled --input ./factor --input ./unit --store out 'cat factor unit >out'"
    ann(f"echo 1 >factor; echo m >unit; {stage}")
    assert "newer than their results: `./factor`\n" in ann(f"echo 2 >factor; {stage}")


def test_unusual_surroundings_and_arguments(ann):
    assert "machine" in ann("env -u HOME lote pool list")

    nightly = "lote schedule create nightly --replace --every 1d --start-after 2099-07-01T00:30Z true"
    assert "daylight" in ann(f"TZ=CET-1CEST,M3.5.0,M10.5.0/3 {nightly}")
    assert "daylight" not in ann(f"TZ=UTC0 {nightly}")

    for option in ("--table", "--needs", "--pool", "--hold"):
        assert "\x1b[5m" not in in_terminal(ann, f"lote submit {option} '\x1b[5m' true || true"), option


def test_failures_explain_themselves(ann, gate):
    said = ann("lote submit --id check --wait --shell 'echo collected; echo assert {} == 9; exit 1' ::: 1 2", 1)
    assert re.search("task [12] ends with: assert [12] == 9", said), said
    ann("lote submit --id fine --wait true; lote retry fine --group 1")
    assert "has no failure group 2; `lote job failures check` describes its groups: 1" in ann(
        "lote retry check --group 2", 1
    )

    ann("lote submit --id mute --wait --retries 1 false", 1)
    assert "(no message found)" in in_terminal(ann, "lote job failures mute")
    assert len(re.findall(r"machine of attempt [12]: \S", ann("lote inspect task mute 1"))) == 2

    advice = "which --retries does not cover; run them again with a longer --time-limit"
    printed = ann(f"lote submit --id hung --wait --retries 2 --time-limit 1s {gate.wait}", 1)
    assert advice in printed and "`lote retry hung --time-limit TIME` runs them again" in printed
    assert advice in ann("lote job failures hung") and advice in in_terminal(ann, "lote show hung")
    advice = "--retries does not cover that, but `lote retry"
    assert advice in ann(f"lote run --retries 2 --time-limit 1s {gate.wait}", 143)


def test_a_wrapped_command_is_shown(ann):
    ann("lote slurm sbatch --hold -J wrapped --wrap 'echo a b'")
    assert re.search(r"(?m)^command +echo a b\s*$", in_terminal(ann, "lote show wrapped"))


def test_values_that_are_read_in_an_unexpected_way_get_a_warning(ann):
    said = ann("""echo 'SCRATCH=$HOME/tmp' >settings; lote run --env-file settings printenv SCRATCH""")
    assert said.count("does not expand $HOME in the value of SCRATCH") == 1 and "$HOME/tmp" in said, said

    submit = "lote submit --hold --begin 2099-01-31T22:00"
    warning = "is read as UTC, which is 2099-01-31 23:00 +01:00 here"
    assert ann(f"TZ=CET-1 {submit} true").count(warning) == 1
    assert "warning" not in ann(f"TZ=UTC {submit} true; TZ=CET-1 {submit}Z true; TZ=CET-1 {submit}+01:00 true")
