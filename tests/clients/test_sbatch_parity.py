"""A script gives the same results by `sbatch` and by `lote job submit`, or `lote job submit` says why not.

`docs/reference/slurm.md` lists the defaults in which the two commands differ.
"""

from __future__ import annotations

import json
import re

import pytest
from lote_cluster import Cluster, binary
from slurm_commands import Slurm

pytestmark = pytest.mark.once

# A program behind the script prints Slurm's variables, so that their names are not in the script's text.
SHOW = 'for name; do printenv "SLURM_$name" || echo -; done | xargs'

# The directives, the commands, and the lines that all tasks print.
SAME = {
    "array": ("--array=1-3", "show ARRAY_TASK_ID", ["1", "2", "3"]),
    "array-steps": ("-a 0-8:8", "show ARRAY_TASK_{ID,MIN,MAX,STEP,COUNT}", ["0 0 8 8 2", "8 0 8 8 2"]),
    "array-overlaps": ("--array=[2,1-2]", "echo $SLURM_ARRAY_TASK_ID", ["1", "2"]),
    "array-in-turn": ("--array=1-2%1", "mkdir turn && show ARRAY_TASK_ID && rmdir turn", ["1", "2"]),
    "array-job-ids": ("--array=1-2", "mkdir job-$(show JOB_ID) && echo own", ["own", "own"]),
    "nothing-asked": ("-N1", "show ARRAY_TASK_ID NTASKS CPUS_PER_TASK NNODES PROCID", ["- - - 1 0"]),
    "name": ("-J 'first fit' # a comment", "show JOB_NAME", ["first fit"]),
    "last-wins": ("-J one\n#SBATCH --job=two", "show JOB_NAME", ["two"]),
    "late-line": ("-J early\ntrue\n#SBATCH -J late", "show JOB_NAME", ["early"]),
    "cores": ("-c2", "show CPUS_PER_TASK CPUS_ON_NODE JOB_CPUS_PER_NODE", ["2 2 2"]),
    "tasks": ("-n2", "show NTASKS NPROCS TASKS_PER_NODE", ["2 2 2"]),
    "tasks-per-node": ("--tasks-per-node=2", "show NTASKS NTASKS_PER_NODE", ["2 2"]),
    "ranks": ("--ntasks=2", "srun show PROCID NTASKS", ["0 2", "1 2"]),
    "fewer-ranks": ("--ntasks=2", "srun -n1 show PROCID NTASKS", ["0 1"]),
    "threads-of-a-rank": ("--cpus-per-task 2", "srun show PROCID CPUS_PER_TASK", ["0 2"]),
    "ranks-in-an-array": ("-n2 -a 7", "srun show ARRAY_TASK_ID PROCID", ["7 0", "7 1"]),
    "overcommit": ("-n3 -O", "srun show PROCID", ["0", "1", "2"]),
    "memory": ("--mem=300M", "show MEM_PER_{NODE,CPU}", ["300 -"]),
    "memory-per-core": ("-c2 --mem-per-cpu=150", "show MEM_PER_{NODE,CPU}", ["- 150"]),
    "all-memory": ("--mem=0 --gpus=0", "show MEM_PER_NODE GPUS_ON_NODE", ["- -"]),
    "exclusive": ("--exclusive --time=1-0 --no-requeue", "show JOB_NUM_NODES", ["1"]),
    "folder": ("--requeue", "test $(show SUBMIT_DIR) -ef . && echo here", ["here"]),
    "empty-lists": ("--dependency= --licenses= --partition=", "echo ran", ["ran"]),
    "export-all": ("--export=ALL,A=1", "echo $OUTER $A $(show NTASKS)", ["outer 1 -"]),
    "export-none": ("--export=NONE", "echo ${OUTER-unset}", ["unset"]),
    "export-names": ("--export=OUTER,NOT_SET", "echo $OUTER ${NOT_SET-unset}", ["outer unset"]),
    "export-commas": ("--export=\"A='x,y',B=2\"", "echo $A $B", ["x,y 2"]),
    "export-quotes": (r"""--export='A={"lr":1}',B=t==\'x\'""", "echo $A $B", ["""{"lr":1} t=='x'"""]),
    "carriage-return": ("-N1", "printf 'a\\r\\nb\\r\\n' | tr -d '\r'", ["a", "b"]),
    "windows": ("-a 4\r", "show ARRAY_TASK_ID\r", ["4"]),
    "errors-too": ("-N1", "echo good; echo bad >&2", ["bad", "good"]),
    "errors-apart": ("--error=/dev/null", "echo good; echo bad >&2", ["good"]),
}
REFUSED_BY_BOTH = {
    "--time=10m": "is not a valid time limit",
    "--array=1-x": "`x` is not a number",
    "--mem=much": "write it like 4G",
    "--dependency=after:1+5": "the delay in `1+5`",
    "hetjob": "submit a job for each part",
}
ONLY_FOR_SBATCH = {
    "--nodes=1-2": "lote slurm sbatch",
    "--input=/dev/null": "lote slurm sbatch",
    "--dependency=singleton": "lote slurm sbatch",
    "--begin=now": "lote submit --begin",
}
POOLS = {"slots": ["--nodes", "1", "--slots", "4"], "machines": ["--machines"]}


@pytest.fixture(scope="module", params=POOLS)
def slurm(request, tmp_path_factory):
    cluster = Cluster("parity", workers=1)
    try:
        cluster.start()
        cluster.lote("pool", "create", request.param, *POOLS[request.param], "--wait")
        slurm = Slurm(cluster, tmp_path_factory.mktemp(request.param), request.param)
        (slurm.home / slurm.script("bin/show", SHOW)).chmod(0o755)
        # The commands are typed in another job, whose variables must not reach the new one.
        slurm.variables |= {"OUTER": "outer", "SLURM_NTASKS": "9", "SLURM_ARRAY_TASK_ID": "9"}
        yield slurm
        cluster.stop()
    finally:
        cluster.remove()


def sbatch(slurm: Slurm, script: str):
    return slurm.call("sbatch", "--wait", text=f"#!/bin/bash\n{script}\n")


def job_submit(slurm: Slurm, script: str, *options: str):
    return slurm.call(binary(), "job", "submit", "--here", "--wait", *options, text=f"#!/bin/bash\n{script}\n")


def printed(slurm: Slurm, folder: str) -> list[str]:
    return sorted(line for file in (slurm.home / folder).iterdir() for line in file.read_text().splitlines())


@pytest.mark.parametrize("case", SAME)
def test_both_commands_give_the_same_result(slurm, case):
    directives, commands, expected = SAME[case]
    for submit in sbatch, job_submit:
        folder = f"{case}-{submit.__name__}"
        done = submit(slurm, f"#SBATCH --output={folder}/%j\n#SBATCH {directives}\n{commands}")
        assert done.returncode == 0, done
        assert printed(slurm, folder) == expected, done


def test_a_refusal_gives_its_reason(slurm):
    for directive, reason in (REFUSED_BY_BOTH | ONLY_FOR_SBATCH).items():
        script = f"#SBATCH {directive}\ntrue"
        done = job_submit(slurm, script)
        assert done.returncode == 1 and reason in done.stderr, done

        done = sbatch(slurm, script)
        if directive in REFUSED_BY_BOTH:
            assert done.returncode == 1 and reason in done.stderr, done
        else:
            assert done.returncode == 0, done


def test_job_submit_keeps_its_own_defaults(slurm):
    directives = "#SBATCH -o defaults/%j -p elsewhere -w nowhere --mincpus=9000 --mem=200M --mem-per-cpu=1T"
    commands = "echo ${OUTER-unset} $(show JOB_ID JOB_NAME JOBID CPUS_ON_NODE MEM_PER_NODE) $SLURM_NODELIST"
    done = job_submit(slurm, f"{directives}\n{commands}", "--output", "json")

    job = json.loads(done.stdout)["job"]
    assert printed(slurm, "defaults") == [f"outer {job} {job} - - 200"]
    assert re.search("are ignored: --partition=elsewhere .* --nodelist=nowhere .* --mincpus=9000", done.stderr)
    assert "not set here: SLURM_NODELIST" in done.stderr
    assert job_submit(slurm, f"#SBATCH -d afterok:{job}\ntrue").returncode == 0
    assert "has not failed" in job_submit(slurm, f"#SBATCH -d afternotok:{job}\ntrue").stderr


def test_a_script_without_directives_gets_only_the_array_variables(slurm):
    job_submit(slurm, ": $SLURM_JOB_ID; env | grep ^SLURM", "--array", "5", "--stdout", "plain/{}")
    variables = printed(slurm, "plain")
    assert {"SLURM_ARRAY_TASK_ID=5", "SLURM_ARRAY_TASK_COUNT=1"} <= set(variables)
    # The other one is a variable of the submitter.
    assert [variable for variable in variables if not variable.startswith("SLURM_ARRAY_")] == ["SLURM_NTASKS=9"]

    job_submit(slurm, "echo $SLURM_ARRAY_TASK_ID", "--export-all", "--array", "5", "--stdout", "nested/{}")
    assert printed(slurm, "nested") == ["5"]


def test_wrap_is_run_as_it_was_typed(slurm):
    slurm.run("sbatch", "--wait", "--output=wrapped", "--wrap", "printf 'a\r\nb\r'")
    assert (slurm.home / "wrapped").read_bytes() == b"a\r\nb\r"
