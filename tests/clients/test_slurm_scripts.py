"""Job scripts as people write them for Slurm: the right output in the right file."""

from __future__ import annotations

import pytest
from lote_cluster import wait_for
from slurm_commands import slurm_on

pytestmark = pytest.mark.once

# Name, options of sbatch, lines of the script, and what is in which file at the end; `{job}` is the job's number.
# In a script, `{poll}` waits at the test's gate.
SCRIPTS = [
    ("hello", "", "#SBATCH --job-name=hello\nhostname >/dev/null && echo hello", {"slurm-{job}.out": "hello\n"}),
    (
        "two_files",
        "",
        "#SBATCH -o logs/%x-%j.out -e logs/%x-%j.err -J two\necho good; echo bad >&2",
        {"logs/two-{job}.out": "good\n", "logs/two-{job}.err": "bad\n"},
    ),
    (
        "lines_of_a_list",
        "",
        '#SBATCH --array=1-3\nname=$(sed -n "${SLURM_ARRAY_TASK_ID}p" list.txt)\necho "fit $name"',
        {"slurm-{job}_1.out": "fit ann\n", "slurm-{job}_2.out": "fit ben\n", "slurm-{job}_3.out": "fit cat\n"},
    ),
    (
        "array_with_steps",
        "--array=0-20:10%1 --output=%x_%A_%3a.txt",
        "#SBATCH --job-name=scan\necho $((SLURM_ARRAY_TASK_ID + SLURM_ARRAY_TASK_STEP)) of $SLURM_ARRAY_TASK_MAX",
        {"scan_{job}_000.txt": "10 of 20\n", "scan_{job}_020.txt": "30 of 20\n"},
    ),
    (
        "threads",
        "",
        (
            "#SBATCH --ntasks=1\n#SBATCH --cpus-per-task=2   # threads\n#SBATCH --mem=200M\n#SBATCH --time=00:05:00\n"
            "export OMP_NUM_THREADS=${SLURM_CPUS_PER_TASK:-1}\necho $OMP_NUM_THREADS $SLURM_NTASKS $SLURM_MEM_PER_NODE"
        ),
        {"slurm-{job}.out": "2 1 200\n"},
    ),
    (
        "modules",
        "",
        "module load gcc/13\necho $LOADED",
        {"slurm-{job}.out": "gcc/13\n"},
    ),
    (
        "steps_one_by_one",
        "-n 2",
        "for step in 1 2 3; do\n  srun -n 1 echo step $step\ndone",
        {"slurm-{job}.out": "step 1\nstep 2\nstep 3\n"},
    ),
    (
        "steps_at_once",
        "--ntasks=2",
        'for part in a b; do\n  srun --exclusive -n1 -N1 -o $part.txt sh -c "echo $part" &\ndone\nwait\ncat a.txt b.txt',
        {"slurm-{job}.out": "a\nb\n"},
    ),
    (
        "ranks",
        "--ntasks=2",
        "srun --label sh -c 'echo $SLURM_PROCID of $SLURM_NTASKS' | sort",
        {"slurm-{job}.out": "0: 0 of 2\n1: 1 of 2\n"},
    ),
    (
        "own_folder",
        "",
        'work=$(mktemp -d)\ncd "$work"\necho result >out.txt\ncp out.txt "$SLURM_SUBMIT_DIR/copied-$SLURM_JOB_ID.txt"\nrm -r "$work"',
        {"copied-{job}.txt": "result\n", "slurm-{job}.out": ""},
    ),
    ("arguments", "", 'echo "$# $1|$2"', {"slurm-{job}.out": "2 a b|--mem=1\n"}),
    (
        "names_and_places",
        "--chdir=logs --comment=x",
        'echo "$SLURM_JOB_NAME $(basename "$PWD") $(basename "$SLURM_SUBMIT_DIR")"',
        {"logs/slurm-{job}.out": "names_and_places.sh logs {home}\n"},
    ),
    (
        "variables",
        "--export=NONE,COLOUR=red",
        'echo "$COLOUR ${FROM_SHELL:-none}"',
        {"slurm-{job}.out": "red none\n"},
    ),
    (
        "whole_environment",
        "",
        (
            "#SBATCH --mail-type=END,FAIL --mail-user=ann@example.org\n#SBATCH --account=lab --qos=short\n"
            'echo "$FROM_SHELL $SLURM_JOB_ACCOUNT $SLURM_JOB_QOS"'
        ),
        {"slurm-{job}.out": "a b lab short\n"},
    ),
    (
        "appended",
        "",
        "#SBATCH --output=all.log --open-mode=append\necho one more",
        {"all.log": "before\none more\n"},
    ),
    (
        "resubmits_itself",
        "",
        (
            'round=${ROUND:-1}\necho "round $round" >>rounds.txt\n'
            "[ $round -ge 3 ] || ROUND=$((round + 1)) sbatch -o /dev/null resubmits_itself.sh"
        ),
        {"rounds.txt": "round 1\nround 2\nround 3\n"},
    ),
    (
        "warned_and_restarted",
        # Warned after three seconds, with enough time left for `scontrol` on a busy machine.
        "--time=0:33",
        (
            "#SBATCH --signal=B:USR1@30 --open-mode=append\n"
            "saves() { echo saved; scontrol requeue $SLURM_JOB_ID; }\ntrap saves USR1\n"
            'if [ -n "$SLURM_RESTART_COUNT" ]; then echo "goes on"; exit; fi\necho begins\n{poll}'
        ),
        {"slurm-{job}.out": "begins\nsaved\ngoes on\n"},
    ),
]


@pytest.fixture(scope="module")
def desk(cluster, tmp_path_factory):
    """A folder as it is after a while."""
    for slurm in slurm_on(cluster, tmp_path_factory, "scripts"):
        (slurm.home / "logs").mkdir()
        (slurm.home / "list.txt").write_text("ann\nben\ncat\n")
        (slurm.home / "all.log").write_text("before\n")
        slurm.variables |= {"FROM_SHELL": "a b", "BASH_FUNC_module%%": "() { export LOADED=$2; }"}
        yield slurm


@pytest.mark.parametrize(("name", "options", "lines", "files"), SCRIPTS, ids=[script[0] for script in SCRIPTS])
def test_a_script_writes_what_it_does_on_slurm(desk, name, options, lines, files, gate):
    script = desk.script(f"{name}.sh", lines.replace("{poll}", gate.poll))
    job = desk.submit(*options.split(), script, *(["a b", "--mem=1"] if name == "arguments" else []))
    assert set(desk.ended(job).values()) == {"COMPLETED"}
    names = {"job": job, "home": desk.home.name}
    expected = {file.format(**names): text.format(**names) for file, text in files.items()}
    if name == "resubmits_itself":
        wait_for("the jobs that it submits", lambda: desk.read("rounds.txt").count("\n") == 3)
    assert {file: desk.read(file) for file in expected} == expected


def test_a_pipeline_of_three_jobs(desk):
    script = desk.script(
        "pipeline.sh",
        "set -e",
        "one=$(sbatch --parsable -o /dev/null --wrap 'echo 1 >one.txt')",
        "two=$(sbatch --parsable -d afterok:$one -o /dev/null --array=1-2 --wrap 'echo $SLURM_ARRAY_TASK_ID >two-$SLURM_ARRAY_TASK_ID.txt')",
        "sbatch --parsable --dependency=afterok:$one:$two -o /dev/null --wait <<EOF",
        "#!/bin/sh",
        "cat one.txt two-1.txt two-2.txt >all.txt",
        "EOF",
    )
    desk.run("bash", script)
    assert desk.read("all.txt") == "1\n1\n2\n"


def test_a_job_that_no_machine_could_run_is_refused(desk):
    script = desk.script("gpu.sh", "#SBATCH --gres=gpu:a100:99", "nvidia-smi")
    done = desk.call("sbatch", script)
    assert done.returncode == 1 and "Requested node configuration is not available: 99 GPUs" in done.stderr


def test_a_job_over_its_time_says_so(desk, gate):
    job = desk.submit("--time=0:01", "-o", "/dev/null", "--wrap", gate.wait)
    assert desk.ended(job) == {str(job): "TIMEOUT"}
