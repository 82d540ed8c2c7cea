"""A stage sees what its user's shell sees, and runs again when something that its tasks have read changes."""

from __future__ import annotations

import json
import os
import re
import shlex
import shutil
import sys
import tempfile
import zipfile
from pathlib import Path

import pytest
import stored_job_user
from harness import workstation
from harness.promises import RIGHTS_ARE_KEPT, promise
from lote_cluster import wait_for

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
    ("export STEPS=200", "the variable STEPS has changed, which `fit.py` may read"),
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

    assert "config.ini`" in ann("mkdir sub; cd sub; lote make above --store r 'cat ../config.ini >r || true'", 1)

    ann("cd sub; lote make first --store a.n --store-in ./out 'echo 5 >a.n'")
    stage = "cd sub; lote make sum --store r %s 'cat out/a.n >r || true'"
    assert "--input ./FOLDER/" in ann(stage % "", 1)
    ann(stage % "--input ./out/" + " && lote storage cp lote:sum/r r && grep 5 r")


def test_a_stage_fails_if_a_task_lists_a_folder_of_which_it_got_a_part(ann):
    ann("lote up --detach; mkdir fq; touch fq/a_1 fq/a_2 fq/b_2")
    stage = "lote make mates --each 'fq/*_1' --store r %s 'cat fq/* >r'"

    assert "listed `fq`, but was not sent your file `fq/a_2` (likewise `fq/b_2`)" in ann(stage % "", 1)
    assert "0 to run" in ann(stage % "--ignore fq")
    ann(stage % "--input ./fq/")


def test_a_stage_fails_if_a_task_searches_for_the_neighbours_of_its_input(ann):
    ann("lote up --detach; mkdir fq; echo 1 | tee fq/a_R1.fq >fq/a_R2.fq")
    stage = "lote make %s --each '%s' --store '{.}.all' %s '%s >{.}.all'"

    assert "not sent your file `fq/a_R2.fq`" in ann(stage % ("mates", "fq/*_R1.fq", "", "cat {} fq/a_R*.fq"), 1)
    for name, line in [("top", "cat a_R*.fq"), ("prefix", "s=a; cat ${s}_*"), ("bare", "s=a_R; cat $s*")]:
        assert "looked for `a_R2.fq`" in ann("cd fq; " + stage % (name, "*_R1.fq", "", line), 1)

    ann("lote storage cp fq lote:reads/fq; rm -r fq")
    for name, line in [("listed", "cat fq/a_R*"), ("probed", "(cat fq/a_R2.fq || true)")]:
        assert "`lote:reads/fq/a_R2.fq`" in ann(stage % (name, "lote:reads/fq/*_R1.fq", "", line), 1)
        assert "0 to run" in ann(stage % (name, "lote:reads/fq/*_R1.fq", "--ignore lote:reads/fq", line))
    ann(stage % ("all", "lote:reads/fq/", "", "cat fq/*.fq"))


def test_a_pattern_of_the_line_needs_only_the_files_that_it_matches(ann):
    ann("lote up --detach; mkdir fq; touch fq/README; for f in {a,b}_R{1,2}; do echo $f >fq/$f.fq; done")
    stage = "lote make %s --input './fq/{}_R1.fq' --input './fq/{}_R2.fq' --store '{}.all' '%s >{}.all' ::: a b"

    ann(stage % ("pairs", "cat fq/{}_R*.fq | sort"))
    ann(stage % ("parts", "rm -f fq/{}.part*; split fq/{}_R1.fq fq/{}.part; cat fq/{}.part*"))
    assert "a task listed `fq`" in ann(stage % ("all", "cat fq/*_R1.fq"), 1)
    assert "a task listed `fq`" in ann(stage % ("program", "cat fq/{}_R*.fq; ls fq"), 1)


def test_in_a_lab_a_stage_fails_if_its_task_may_not_read_what_its_user_can(user):
    with tempfile.TemporaryDirectory() as shared:
        os.chmod(shared, 0o755)
        Path(shared, "closed").mkdir(0o700)
        Path(shared, "closed/a").touch()
        Path(shared, "private").touch(0o600)

        line = f"'cd {shared}; ls closed || test -e closed/a || test -r private || test -e closed/b || touch ~/r'"
        stage = f"make denied@@ --store r --ignore $HOME %s {line}"
        said = user(stage % "", 1)
        assert set(re.findall(rf"`{shared}/(\S+?)`", said)) == {"closed", "closed/a", "private"}, said
        assert "0 to run" in user(stage % f"--ignore {shared}")


def test_a_failed_task_names_the_file_that_it_lacked_and_is_not_skipped(ann):
    ann("lote up --detach; echo 1 >b.ini")
    line = "'test {} = a || cat {}.ini; touch {}.r' ::: a"
    stage = f"lote make fit --skip-failed --store {{}}.r {line}"

    assert "looked for `b.ini`" in ann(f"{stage} b", 1)
    assert "has skipped 1 failed input" in ann(f"{stage} c")
    job = "lote submit --wait --store r --store-in lote:out --shell 'cat b.ini >r'"
    assert "looked for `b.ini`" in ann(job, 1)


def test_an_input_replaces_a_program_that_would_be_sent_by_guess(ann):
    ann("lote up --detach; echo 'echo old' >sim; lote make build --store sim 'echo echo new >sim'")
    stage = "lote make use --input lote:build/ --store r --store-in ./out %s 'sh sim >r'"

    ann(stage % "")
    assert ann("cat out/r") == "new\n"
    assert "your local `sim`" in ann(stage % "--file sim --", 1)


def test_tasks_that_list_their_common_folder_store_its_names_once(ann):
    ann("lote up --detach; mkdir fit ~/data; cd ~/data; touch $(seq -f '%g.with-a-long-name' 300)")
    stage = "cd fit; lote make first --array 1-12 --store {}.r 'cat ~/data/{}.* >{}.r'"
    ann(stage)

    large = ann("lote storage cp lote:lote-reads lists >/dev/null 2>&1; grep -rl 300.with lists")
    assert len(large.split()) <= 4
    assert "0 to run" in ann(stage)
    assert "12 to run" in ann(f"touch ~/data/new; {stage}".replace("--store", "--dry-run --store"))


@pytest.mark.parametrize("options", ["", "--store r"])
def test_a_folder_remembers_a_variable_that_its_stages_ignore(ann, options):
    ann("lote up --detach; echo 'echo $NOISE' >fit.sh")
    stage = f"lote make fit {options} %s 'sh fit.sh >r'"
    ann(f"NOISE=1 {stage % ''}")
    assert "NOISE has changed, which `fit.sh` may read" in ann(f"NOISE=2 {stage % '--dry-run'}")

    ann("lote make --ignore '$NOISE'")
    assert "0 to run" in ann(f"NOISE=2 {stage % ''}")
    assert "1 to run" in ann(f"NOISE=2 {stage % '--env NOISE'}")


def test_a_stage_notices_edits_of_what_its_task_has_made(ann):
    ann("lote up --detach; mkdir fit")
    line = "mkdir -p ~/conf; [ -e ~/rate ] || echo 1 >~/rate; cat ~/rate ~/conf/* >r || true"
    stage = f"cd fit; lote make fit --store r --store-in ./out '{line}'"
    ann(stage)
    assert "0 to run" in ann(stage)
    assert "rate` has changed" in ann(f"echo 2 >~/rate; {stage}")
    assert "bias` has appeared" in ann(f"echo 3 >~/conf/bias; {stage}")
    assert ann("cat fit/out/r").split() == ["2", "3"]

    stage = "cd fit; lote make own --with . --store r '[ -e conf ] || echo 1 >conf; cat conf >r'"
    ann(stage)
    assert "`conf` has appeared" in ann(f"echo 2 >fit/conf; {stage}")


SQL = "/usr/bin/python3 -c 'import sqlite3, sys; print(*sqlite3.connect(sys.argv[1]).execute(sys.argv[2]))' ~/runs.db"
# Each case has a set-up, a line, and a change after which the line has to run again.
DOUBTFUL_CHANGES = {
    "an edit that keeps the size and the time": (
        "echo 1 >~/rate; touch -r ~/rate ~/time",
        "cat ~/rate",
        "echo 2 >~/rate; touch -r ~/time ~/rate",
    ),
    "a link in a #! line": (
        (
            "mkdir ~/v1 ~/v2; cp /bin/true ~/v1/run; cp /bin/echo ~/v2/run; ln -s v1 ~/now; "
            'echo "#!$HOME/now/run" >fit; chmod +x fit'
        ),
        "./fit",
        "ln -sfn v2 ~/now",
    ),
    "a file of the system that the line names": ("echo 1 >/run/data/n", "cat /run/data/n", "echo 22 >/run/data/n"),
    "a new match directly in a temporary folder": (
        "echo 1 >/dev/shm/a1.csv",
        "cat /dev/shm/a*.csv",
        "echo 2 >/dev/shm/a2.csv",
    ),
    "a commit that is only in the -wal": (
        f"{SQL} 'pragma journal_mode=wal'; {SQL} 'create table t(v)'",
        f"{SQL} 'select count(*) from t'",
        (
            "/usr/bin/python3 -c \"import os, sqlite3; db = sqlite3.connect('$HOME/runs.db'); "
            "db.execute('insert into t values(1)'); db.commit(); os._exit(0)\""
        ),
    ),
}


@pytest.mark.parametrize("options", ["", "--store r"])
def test_a_doubt_about_a_file_causes_a_run(ann, options):
    ann.as_root("mkdir -m 777 /run/data; mount -t tmpfs none /dev/shm")
    ann("lote up --detach")
    for number, (case, (set_up, line, change)) in enumerate(DOUBTFUL_CHANGES.items()):
        stage = f"lote make case{number} {options} {shlex.quote(f'{line} >r')}"
        ann(f"mkdir {number}; cd {number}; {set_up}; {stage}")
        assert "0 to run" in ann(f"cd {number}; {stage}"), case
        assert "1 to run" in ann(f"cd {number}; {change}; {stage} || true"), case


def test_force_runs_a_current_stored_stage_again(ann):
    stage = "lote make %s draw --store {} --store-in ./out 'echo $RANDOM$RANDOM >{}' ::: a b"
    first = ann(f"lote up --detach >/dev/null; {stage % ''} >/dev/null 2>&1; cat out/*").split()[-2:]

    assert "2 to run" in ann(stage % "--force")
    assert "0 to run" in ann(stage % "")
    assert not set(first) & set(ann("cat out/*").split())


def test_a_variable_that_a_script_of_a_sweep_names_counts(ann):
    ann("lote up --detach; mkdir scripts; echo 'echo $SEED' >scripts/a.sh")
    stage = "lote make seeds --each scripts/ --store r 'sh {} >r'"
    ann(f"SEED=1 {stage}")
    assert "the variable SEED has changed" in ann(f"SEED=2 {stage}")


def test_a_later_stage_notices_what_an_earlier_one_has_read(ann):
    ann("lote up --detach; echo old >~/data; lote make first --store a 'cat ~/data >a'")
    second = "lote make second --input lote:first/ --store b 'cp a b'"
    ann(second)
    assert "job `first` is outdated" in ann(f"echo new >~/data; {second}", 1)


@pytest.mark.parametrize("source", ["name.sh", "in/a"])
def test_a_later_stage_notices_a_change_of_what_an_earlier_one_was_sent(ann, source):
    ann("lote up --detach; mkdir in; echo 'cat in/*' >name.sh; echo old >in/a")
    first = "lote make first --input ./in/ --store a 'sh name.sh >a'"
    second = "lote make second --input lote:first/ --store b 'cp a b'"
    ann(f"{first}; {second}")

    said = ann(f"echo 'echo new' >{source}; {second}", 1)
    assert f"job `first` is outdated, because `{source}` has changed" in said
    ann(f"{first}; {second}")


def test_a_dry_run_names_each_earlier_stage_that_has_a_new_input(ann):
    ann("lote up --detach; mkdir -p texts scans/a other; touch texts/a scans/a/x")
    ann("lote make texts --each texts/ --store {/}.t 'touch {/}.t'")
    ann("lote make scans --each-folder scans --store {/}.s 'touch {/}.s'")
    merge = "cd other; lote make merge --dry-run --input lote:texts/ --input lote:scans/ --store r 'touch r'"
    assert "outdated" not in ann(merge)

    said = ann(f"mkdir scans/b; touch texts/b scans/b/x; {merge}")
    assert "texts/b` has appeared" in said and "scans/b` has appeared" in said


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
    for line, code in [("exit 3", 3), ("kill -TERM $$", 143), ("kill -KILL $$", 137), ("kill -PIPE $$", 141)]:
        for option in ["", "--no-observe"]:
            ann(f"lote run -n {option} --store-in lote:codes --store out --shell '{line}'", code)


THREADS = """import os, threading
threads = [threading.Thread(target=os.stat, args=["/"]) for _ in range(20)]
[thread.start() for thread in threads]
threading.Thread(target=os.execlp, args=["sh", "sh", "-c", "exit 7"]).start()
threading.Event().wait()
"""
# Each case has options, a line, its exit code, and a part of what the command prints.
BEHAVIOURS = {
    "threads": ("", f"python3 -c {shlex.quote(THREADS)}", 7, ""),
    "agent": ("", "eval $(ssh-agent); ssh-add -l || :", 0, "no identities"),
    "set-user-id": ("", "/run/bin/privileged -u", 0, "0\n"),
    "memory": ("--memory 50M", "python3 -c 'import signal; kept = b\"x\" * 2**27; signal.pause()'", 137, "50 MiB"),
    "time": ("--time-limit 1s", "tail -f /dev/null", 143, "time"),
}


@pytest.mark.parametrize("name", BEHAVIOURS)
def test_a_task_behaves_the_same_with_and_without_the_tracer(ann, name):
    options, line, code, printed = BEHAVIOURS[name]
    ann.as_root("install -m 4755 /usr/bin/id /run/bin/privileged")
    ann("lote up --detach")

    for observing in ["--store-in lote:observed", "--store-in lote:plain --no-observe"]:
        command = f"lote run -n {observing} {options} --store r"
        assert printed in ann(f"{command} --shell {shlex.quote(f'touch r; {line}')}", code)


def test_an_observed_task_is_cancelled_gracefully_and_outlives_its_worker(ann):
    line = "trap 'echo $0 >>~/stopped' TERM; echo $0 >>~/started; cat ~/data >r; cat ~/$0 & wait"
    ann("lote up --detach; echo old >~/data; mkfifo ~/first ~/second")
    submit = "lote submit -n --resume --store r --id %s --store-in lote:%s -- bash -c %s %s"
    first, second = (submit % (job, job, shlex.quote(line), job) for job in ("first", "second"))

    ann(first)
    wait_for("the first task", lambda: ann("cat ~/started 2>&- || :"))
    ann("lote cancel first")
    wait_for("its handler", lambda: ann("cat ~/stopped 2>&- || :"))

    ann(second)
    wait_for("the second task", lambda: "second" in ann("cat ~/started"))
    queue = json.loads((ann.home / workstation.QUEUE / "process.json").read_text())["id"]
    ann(f"kill -KILL {queue}; tail --pid {queue} -f /dev/null; lote up --detach; echo >~/second; lote wait second")
    assert ann("cat ~/started").split() == ["first", "second"]
    assert "0 to run" in ann(second)
    assert "data` has changed" in ann(f"echo new >~/data; {second.replace('--resume', '--resume --dry-run')}")


def test_a_killed_tracer_neither_blinds_a_stage_nor_cuts_its_result(ann):
    ann("lote up --detach; mkdir fit; echo old >~/data")
    kill_tracer = "kill -KILL $(grep TracerPid /proc/self/status | cut -f2)"
    stage = f"cd fit; lote make once --store r 'mkdir ~/killed && {kill_tracer}; cat ~/data >r'"
    assert "could not observe" not in ann(stage)
    assert "data` has changed" in ann(f"echo new >~/data; {stage}")

    kill_once = f"mkdir ~/again && {kill_tracer} && cat /dev/null"
    writer = f"(echo begun; while kill -0 $$; do :; done; {kill_once}; echo ended) >r &"
    ann(f"cd fit; lote make cut --store r --store-in ./out '{writer}'")
    assert ann("cat fit/out/r").split() == ["begun", "ended"]


BUSY = """import os, time
def work(end):
    while time.monotonic() < end:
        os.stat(os.path.expanduser("~/data"))
work(time.monotonic() + 1)
"""
# Each case has the programs that it needs, and a line in which a process traces another.
DEBUGGERS = {
    "sanitizer": ("cc", "~/sanitized"),
    "gdb": ("gdb", 'gdb -batch -nx -ex run --args cat ~/data | grep "exited normally"'),
    "strace": ("strace", "strace -f -o /dev/null cat ~/data"),
    # py-spy sometimes fails if its child ends first, so only its profile counts.
    "py-spy": (
        str(Path(sys.executable).with_name("py-spy")),
        '~/py-spy record -f raw -o profile -- python3 ~/busy.py || true; grep "work (busy.py" profile',
    ),
}


@pytest.mark.parametrize("name", DEBUGGERS)
def test_a_task_that_uses_ptrace_runs_once_and_stays_observed(ann, name):
    program, line = DEBUGGERS[name]
    if not shutil.which(program):
        pytest.skip(f"needs {program}")
    if name == "sanitizer":
        source = f'#include <unistd.h>\nint main(void) {{ return access("{ann.home}/data", R_OK); }}'
        ann(f"echo '{source}' | cc -x c -fsanitize=address -o ~/sanitized -")
    if name == "py-spy":
        shutil.copy(program, ann.home)
        (ann.home / "busy.py").write_text(BUSY)
    ann("lote up --detach; echo old >~/data")

    stage = f"lote make debugged --store r 'echo run >>~/runs; {line}; touch r'"
    said = ann(stage)
    assert ann("cat ~/runs") == "run\n"

    yama = Path("/proc/sys/kernel/yama/ptrace_scope")
    if not yama.exists() or yama.read_text() == "0\n":
        assert "could not observe" not in said
        assert "data` has changed" in ann(f"echo new >~/data; {stage}")


SIGNALLED = """import os, signal
signal.signal(signal.SIGALRM, lambda *_: None)
signal.setitimer(signal.ITIMER_REAL, 0.0005, 0.0005)
assert all(os.path.exists("/etc/passwd") for _ in range(20_000))

os.mkfifo("pipe")
signal.signal(signal.SIGALRM, lambda *_: os._exit(0))
signal.setitimer(signal.ITIMER_REAL, 0.1)
open("pipe")
"""


def test_signals_interrupt_only_the_calls_that_they_would_without_an_observer(ann):
    ann(f"lote up --detach; cat >signalled.py <<'END'\n{SIGNALLED}END")
    assert "could not observe" not in ann("lote make signalled --store r 'python3 signalled.py; touch r'")


def test_tasks_share_an_observer_that_ends_when_it_is_idle(ann):
    ann("lote up --detach")
    line = "grep TracerPid /proc/self/status >{}.r"
    ann(f"lote make few --array 1-12 --max-parallel 1 --store {{}}.r --store-in ./out '{line}'")

    assert int(ann("sort -u out/*.r | wc -l")) < 6
    wait_for("the observers' end", lambda: not ann("pgrep -x lote-observer || true"), 60)


def test_in_a_lab_an_observer_runs_as_the_user_of_its_task(user):
    observer = "/proc/$(grep TracerPid /proc/self/status | cut -f2)"
    user(f"make ids@@ --store r 'grep -hE \"^(Uid|Gid|Groups|CapEff):\" /proc/self/status {observer}/status >r'")

    lines = user.files("ids@@")["r"].splitlines()
    with promise(RIGHTS_ARE_KEPT):
        assert len(lines) == 8 and lines[:4] == lines[4:]


def test_a_machine_that_forbids_tracing_runs_its_stages_unobserved(ann):
    # A process can have only one tracer.
    ann("strace -qqf -e trace=none -o /dev/null lote up --detach >~/log 2>&1 &")
    wait_for("the queue", lambda: "lote down" in ann("cat ~/log"))

    stage = "lote make plain --with . --store r --store-in ./out 'cat settings >r'"
    assert "does not allow ptrace" in ann(f"echo 1 >settings; {stage}")
    assert "0 to run" in ann(stage)
    assert ann(f"echo 2 >settings; {stage} >&- 2>&-; cat out/r") == "2\n"


def test_parallel_tasks_of_uv_with_a_cold_cache_become_current(ann):
    uv = Path(sys.executable).with_name("uv")
    if not uv.exists():
        pytest.skip("needs uv")
    shutil.copy(uv, ann.home)
    with zipfile.ZipFile(ann.home / "units-1-py3-none-any.whl", "w") as wheel:
        wheel.writestr("units.py", "FACTOR = 3")
        wheel.writestr("units-1.dist-info/METADATA", "Metadata-Version: 2.1\nName: units\nVersion: 1\n")
        wheel.writestr("units-1.dist-info/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n")
        wheel.writestr("units-1.dist-info/RECORD", "")

    ann("lote up --detach; echo 'import units; print(units.FACTOR)' >fit.py")
    line = "~/uv run --offline --no-project --with ~/units-1-py3-none-any.whl fit.py >{}.r"
    stage = f"lote make fits --array 1-4 --store {{}}.r --store-in ./out '{line}'"
    assert "could not observe" not in ann(stage)
    assert "0 to run" in ann(stage)
    assert ann("cat out/*.r").split() == ["3"] * 4


def test_a_stage_with_an_application_stays_current_in_a_new_pool(ann):
    ann("lote up --detach; mkdir tool; echo 'cat $AZ_BATCH_NODE_SHARED_DIR/table' >tool/run")
    ann("lote app package add tool 1 tool --default")
    create = "lote pool create %s --nodes 1 --app tool --start 'echo 1 >$AZ_BATCH_NODE_SHARED_DIR/table' --wait"
    stage = "lote make looked-up --pool %s --store r 'sh $AZ_BATCH_APP_PACKAGE_tool/run >r'"

    ann(f"{create % 'first'}; {stage % 'first'}; lote pool delete first")
    assert "0 to run" in ann(f"{create % 'second'}; {stage % 'second'}")


def test_a_stage_whose_check_is_damaged_is_not_called_current(ann):
    stage = "lote make checked --store r 'touch r'"
    ann(f"lote up --detach; {stage}")
    check = ann("lote storage cp lote:lote-reads lists >/dev/null 2>&1; cd lists; echo */check-*").strip()

    def state() -> str:
        return json.loads(ann("lote show lote:checked/r --output json 2>/dev/null"))["state"]

    assert state() == "current"
    ann(f"echo damaged >check; lote storage cp check lote:lote-reads/{check}")
    assert state() == "unknown"
    assert "0 to run" in ann(stage) and state() == "current"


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


def test_in_a_lab_another_user_learns_nothing_from_the_lists_of_a_shared_stage(lab, user, tmp_path_factory):
    other = stored_job_user.User(lab, tmp_path_factory.mktemp("other"))
    user("make open@@ --share --store r 'name=/tmp/private; test -e $name-plan || touch r'")
    containers = re.findall(r"lote-reads-\w+", lab.lote("storage", "ls"))
    job = f"open{user.id}"

    with promise(RIGHTS_ARE_KEPT):
        assert containers and "lote-reads" not in other("storage ls")
        for container in containers:
            other(f"storage ls {container}", 1)
        for line in (f"show {job}", f"show {job} --output json", f"inspect task {job} 1 --output json"):
            assert "private-plan" not in other(line)


def test_each_command_that_waits_fails_if_a_task_lacked_a_file_of_the_folder(ann):
    ann("lote up --detach; mkdir fit; cd fit; echo 7 >rate; echo rate >.loteignore")
    line = "--shell 'name=ra; cat ${name}te >r || echo 1 >r'"
    job = f"cd fit; lote submit --id j --resume --with . --store r --store-in lote:out %s {line}"

    assert "looked for `rate`" in ann(f"cd fit; lote run --store r --store-in lote:once {line}", 1)
    assert "fit/rate`" in ann(job % "" + "; cd ..; lote wait j", 1)
    assert "fit/rate`" in ann("lote retry j --tasks 1 --wait", 1)
    assert "looked for `rate`" in ann(job % "--wait", 1)
    ann(job % "--wait --ignore rate" + " && lote wait j")


def test_a_library_path_into_the_project_is_passed(ann):
    ann("lote up --detach; mkdir -p project/src")
    ann("""cd project; export PERL5LIB=$PWD/src R_LIBS=/elsewhere
        lote submit --id j --wait --no-observe --with . --store r --store-in lote:out --shell 'env >r'""")

    variables = ann("lote storage cp lote:out/r . >/dev/null 2>&1; cat r")
    assert "/project/src\n" in variables and "R_LIBS" not in variables


def test_a_database_that_a_library_updates_in_a_hidden_folder_causes_no_run(ann):
    ann("lote up --detach; mkdir -p ~/.cache/tool; echo 0 >~/.cache/tool/usage")
    stage = "lote make use --store r{} 'echo {} 1<>~/.cache/tool/usage; touch r{}' ::: 1 22"
    ann(stage)
    assert "0 to run" in ann(stage)
