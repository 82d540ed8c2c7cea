"""Slurm's commands as programs call them, and unmodified programs from PyPI that use them."""

from __future__ import annotations

import json
import os
import re
import signal
import subprocess
from pathlib import Path

import pytest
from lote_cluster import wait_for
from slurm_commands import slurm_on

# Programs that were written for Slurm have an environment of their own (requirements/slurm.txt).
PYTHON = os.environ.get("LOTE_SLURM_PYTHON")
programs = pytest.mark.skipif(not PYTHON, reason="LOTE_SLURM_PYTHON is not set")
# On a busy machine they take a while to start alone.
PATIENCE = 500
pytestmark = pytest.mark.once


@pytest.fixture(scope="module")
def slurm(cluster, tmp_path_factory):
    yield from slurm_on(cluster, tmp_path_factory, "slurm")


def test_a_script_runs_where_it_was_submitted(slurm):
    script = slurm.script(
        "fit.sh",
        "#SBATCH --job-name=fit -c 2 --time=5",
        "#SBATCH --comment='the first' # with a note",
        'echo "$SLURM_JOB_NAME $SLURM_JOB_ID $SLURM_CPUS_PER_TASK $1 $2"; pwd; echo trouble >&2; exit 3',
    )
    job = slurm.submit(script, "a b", "{}")
    assert slurm.ended(job) == {str(job): "FAILED"}
    assert slurm.read(f"slurm-{job}.out") == f"fit {job} 2 a b {{}}\n{slurm.home}\ntrouble\n"
    fields = slurm.run("sacct", "-X", "-n", "-P", "-j", str(job), "-o", "JobName,Comment,ExitCode,Timelimit,NCPUS")
    assert fields == "fit|the first|3:0|00:05:00|2\n"
    shown = slurm.run("scontrol", "show", "job", str(job))
    assert "JobState=FAILED Reason=NonZeroExitCode" in shown and f"WorkDir={slurm.home}\n" in shown
    assert slurm.run("squeue", "-h", "-t", "all", "-o", "%i %t", "-j", str(job)) == f"{job} F\n"
    assert slurm.run("squeue", "-h", "-j", f"{job},{job}") == ""


def test_arrays_write_a_file_for_each_task(slurm):
    job = slurm.submit(
        "-a", "1-5:2%2", "-o", "part-%A_%2a.txt", "--wrap", "echo $SLURM_ARRAY_TASK_ID of $SLURM_ARRAY_TASK_COUNT"
    )
    assert slurm.ended(job) == {f"{job}_{index}": "COMPLETED" for index in (1, 3, 5)}
    assert [slurm.read(f"part-{job}_0{index}.txt") for index in (1, 3, 5)] == ["1 of 3\n", "3 of 3\n", "5 of 3\n"]


def test_what_a_template_leaves_empty_is_not_asked_for(slurm):
    empty = [f"#SBATCH --{name}=" for name in ("constraint", "nodelist", "dependency", "licenses", "reservation")]
    script = slurm.script("template.sh", "#SBATCH --partition=", "#SBATCH --exclude=", *empty, "true")
    job = slurm.submit("-o", "/dev/null", script)
    assert slurm.ended(job) == {str(job): "COMPLETED"}


def test_sbatch_says_what_programs_read(slurm):
    assert re.fullmatch(r"\d+\n", slurm.run("sbatch", "--parsable", "-o", "/dev/null", text="#!/bin/sh\ntrue\n"))
    assert slurm.run("sbatch", "--quiet", "-o", "/dev/null", "--wrap", "true") == ""
    done = slurm.call("sbatch", "--wait", "-o", "/dev/null", "--wrap", "exit 7")
    assert (done.returncode, done.stderr) == (7, "")
    for words, text, why in [
        (["no-such-file"], None, "sbatch: error: Unable to open file no-such-file\n"),
        ([], "echo", "sbatch: error: This does not look like a batch script."),
        (["--wrap", "true", "-p", "nowhere"], None, "sbatch: error: Batch job submission failed: "),
        (["--what"], None, "sbatch: unrecognized option '--what'"),
    ]:
        done = slurm.call("sbatch", *words, text=text)
        assert (done.returncode, done.stdout) == (1, "") and why in done.stderr, done.stderr


def test_jobs_wait_for_others_and_are_held(slurm):
    first = slurm.submit("-H", "-o", "/dev/null", "--wrap", "true")
    second = slurm.submit("-d", f"afterok:{first}", "-o", "second.txt", "--wrap", "echo done")
    assert slurm.run("squeue", "-h", "-o", "%i %T %r", "-j", f"{first},{second}") == (
        f"{first} PENDING JobHeldUser\n{second} PENDING Dependency\n"
    )
    assert slurm.run("scontrol", "release", str(first)) == ""
    assert slurm.ended(second) == {str(second): "COMPLETED"}
    assert slurm.read("second.txt") == "done\n"


def test_scancel_ends_jobs_and_tasks(slurm, gate, unique):
    name = unique("long")
    job = slurm.submit("-J", name, "-a", "0-1", "-o", "/dev/null", "--wrap", gate.wait)
    wait_for("the tasks", lambda: set(slurm.states(job).values()) == {"RUNNING"})
    assert slurm.run("scancel", f"{job}_1") == ""
    wait_for("the end of one", lambda: slurm.states(job)[f"{job}_1"] == "CANCELLED")
    assert slurm.states(job)[f"{job}_0"] == "RUNNING"
    assert slurm.run("scancel", "--name", name) == ""
    assert set(slurm.ended(job).values()) == {"CANCELLED"}
    assert slurm.run("scancel", str(job), "4000000") == "", "those that have ended, or never were"
    assert f"CANCELLED by {os.getuid()}" in slurm.run("sacct", "-n", "-j", str(job), "-o", "State%30")


def test_partitions_and_nodes_are_shown(slurm):
    assert slurm.pool in slurm.run("sinfo", "-h", "-o", "%R").split()
    assert slurm.run("sinfo", "--version") == "slurm 26.05.3\n"
    host = slurm.run("sinfo", "-hN", "-p", slurm.pool, "-o", "%N").split()[0]
    assert f"NodeName={host} " in slurm.run("scontrol", "show", "node", host)
    assert f"PartitionName={slurm.pool}\n" in slurm.run("scontrol", "show", "partition", slurm.pool)
    job = slurm.submit("-o", "/dev/null", "--wrap", "true")
    assert json.loads(slurm.run("squeue", "--json", "-t", "all", "-j", str(job)))["jobs"][0]["job_id"] == job


def test_what_ended_or_cannot_be_reached_has_the_words_that_programs_know(slurm):
    done = slurm.call("squeue", "-j", "4000000")
    assert (done.returncode, done.stderr) == (1, "slurm_load_jobs error: Invalid job id specified\n")
    done = slurm.call("squeue", LOTE_DATA_DIR=str(slurm.home))
    assert done.returncode == 1 and "Unable to contact slurm controller" in done.stderr


SUBMITIT = """
import os, sys, submitit

def work(x):
    print("working on", x)
    if x < 0:
        raise ValueError("too small")
    return x * x

def rest(gate):
    import fcntl
    with open(gate) as lock:
        fcntl.flock(lock, fcntl.LOCK_SH)

executor = submitit.SlurmExecutor(folder="submitit")
executor.update_parameters(time=5, partition=sys.argv[1], cpus_per_task=1, mem="100MB")
print(executor.submit(work, 7).result())
jobs = executor.map_array(work, [1, 2, 3])
print([job.result() for job in jobs])
try:
    executor.submit(work, -1).result()
except Exception as error:
    print(type(error).__name__, "too small" in str(error))
job = executor.submit(rest, sys.argv[2])
while job.state != "RUNNING":
    job.get_info(mode="force")
job.cancel(check=False)
while not job.done():
    job.get_info(mode="force")
print(job.state.split()[0])
"""


@programs
@pytest.mark.timeout(PATIENCE + 100)
def test_submitit_runs_functions(slurm, gate):
    said = slurm.run(PYTHON, "-c", SUBMITIT, slurm.pool, gate.path, limit=PATIENCE)
    assert said.splitlines() == ["49", "[1, 4, 9]", "FailedJobError True", "CANCELLED"]


HYDRA = """
import hydra, pathlib, signal

@hydra.main(version_base=None)
def main(config):
    held = b"x" * (1200 << 20 if config.end == "memory" else 1)
    while config.end != "well":
        signal.pause()
    pathlib.Path(f"hydra-{config.n}").write_bytes(held)

main()
"""


@programs
@pytest.mark.timeout(PATIENCE + 100)
def test_hydra_sweeps_and_learns_of_limits(slurm):
    (slurm.home / "sweep.py").write_text(HYDRA)
    sweep = [PYTHON, "sweep.py", "--multirun", "hydra/launcher=submitit_slurm"]
    slurm.run(*sweep, "+end=well", "+n=1,2", limit=PATIENCE)
    assert slurm.read("hydra-1") == slurm.read("hydra-2") == "x"
    for end, limit, why in [("memory", "mem_gb=1", "OUT_OF_MEMORY"), ("time", "timeout_min=1", "TIMEOUT")]:
        done = slurm.call(*sweep, f"+end={end}", f"hydra.launcher.{limit}", limit=PATIENCE)
        assert done.returncode == 1 and why in done.stderr, done.stderr[-4000:]


SNAKEFILE = """
rule all:
    input: expand("out/{n}.txt", n=range(1, 3)), "out/sum.txt"

rule part:
    output: "out/{n}.txt"
    threads: 1
    resources: mem_mb=500, runtime=5
    shell: "echo $(({wildcards.n} + {threads})) > {output}"

rule sum:
    input: expand("out/{n}.txt", n=range(1, 3))
    output: "out/sum.txt"
    shell: "awk '{{sum += $1}} END {{print sum}}' {input} > {output}"

rule endless:
    output: "out/endless.txt"
    shell: "$WAIT_AT_GATE"

rule large:
    output: "out/large.txt"
    shell: "python3 -c 'import signal; x = bytes([1]) * (900 << 20); signal.pause()'"

rule late:
    output: "out/late.txt"
    resources: runtime=1
    shell: "$WAIT_AT_GATE"

rule broken:
    output: "out/broken.txt"
    shell: "echo no luck; exit 4"
"""


def snakemake(slurm, folder: str, *words):
    """A command that runs the workflow in a folder of its own, and its variables."""
    home = slurm.home / folder
    home.mkdir()
    (home / "Snakefile").write_text(SNAKEFILE)
    program = Path(PYTHON).with_name("snakemake")
    usual = ["--executor", "slurm", "--jobs", "4", "--default-resources", f"slurm_partition={slurm.pool}", "mem_mb=500"]
    usual.append("slurm_account=lab")
    place = ["--directory", str(home), "--snakefile", str(home / "Snakefile")]
    command = [
        str(program),
        *words,
        "--seconds-between-status-checks",
        "1",
        "--slurm-init-seconds-before-status-checks",
        "1",
        *place,
        *usual,
    ]
    path = f"{program.parent}:{slurm.environment['PATH']}"
    # Snakemake looks its account up with `sacctmgr` before a job has named it.
    return home, command, {"PATH": path, "SBATCH_ACCOUNT": "lab"}


# Snakemake's plugin makes each task of an array wait for the first task's output, by default for only five seconds.
SNAKEMAKE_ARRAYS = ["--slurm-array-jobs=all", f"--latency-wait={PATIENCE}"]


@programs
@pytest.mark.timeout(PATIENCE + 100)
@pytest.mark.parametrize("more", [[], SNAKEMAKE_ARRAYS], ids=["jobs", "arrays"])
def test_snakemake_runs_a_workflow(slurm, more):
    home, command, variables = snakemake(slurm, f"flow-{len(more)}", *more)
    done = slurm.call(*command, limit=PATIENCE, **variables)
    assert done.returncode == 0, done.stderr[-4000:]
    assert (home / "out/sum.txt").read_text() == "5\n"


@programs
@pytest.mark.timeout(PATIENCE + 100)
def test_snakemake_learns_of_failures_and_cancels(slurm, gate):
    _, command, variables = snakemake(slurm, "flow-broken", "broken")
    done = slurm.call(*command, limit=PATIENCE, **variables)
    assert done.returncode == 1 and "SLURM status is: 'FAILED'" in done.stderr, done.stderr[-4000:]
    _, command, variables = snakemake(slurm, "flow-endless", "endless")
    variables["WAIT_AT_GATE"] = gate.wait
    with subprocess.Popen(command, env={**slurm.environment, **variables}, stderr=subprocess.DEVNULL) as process:
        wait_for("the job", gate.waiting, PATIENCE)
        process.send_signal(signal.SIGINT)
        process.wait(PATIENCE)
    wait_for("the end of its job", lambda: slurm.run("squeue", "-h", "-p", slurm.pool) == "")


@programs
@pytest.mark.timeout(PATIENCE + 100)
def test_snakemake_learns_of_limits(slurm, gate):
    _, command, variables = snakemake(slurm, "flow-limits", "large", "late", "--keep-going")
    done = slurm.call(*command, limit=PATIENCE, WAIT_AT_GATE=gate.wait, **variables)
    for state in ("OUT_OF_MEMORY", "TIMEOUT"):
        assert done.returncode == 1 and f"SLURM status is: '{state}'" in done.stderr, done.stderr[-4000:]


PARSL = """
import os, parsl, sys
from parsl import bash_app, python_app
from parsl.config import Config
from parsl.executors import HighThroughputExecutor
from parsl.launchers import SrunLauncher
from parsl.providers import SlurmProvider

# It starts a program of its own by name.
os.environ["PATH"] = f"{sys.prefix}/bin:{os.environ['PATH']}"
provider = SlurmProvider(
    partition=sys.argv[1], init_blocks=1, max_blocks=1, nodes_per_block=1, cores_per_node=2, exclusive=False, walltime="00:10:00",
    launcher=SrunLauncher(), worker_init=f"export PATH={sys.prefix}/bin:$PATH",
)
executor = HighThroughputExecutor(label="lote", address="127.0.0.1", max_workers_per_node=2, provider=provider)

@python_app
def square(x):
    return x * x

@python_app
def broken():
    raise ValueError("no luck")

with parsl.load(Config(executors=[executor], run_dir="parsl", strategy="none")):
    print([square(x).result() for x in range(4)])
    try:
        broken().result()
    except ValueError as error:
        print(error)
    print(provider.status(list(provider.resources))[0].state.name)
"""


@programs
@pytest.mark.timeout(PATIENCE + 100)
def test_parsl_runs_functions(slurm):
    said = slurm.run(PYTHON, "-c", PARSL, slurm.pool, limit=PATIENCE)
    assert said.splitlines() == ["[0, 1, 4, 9]", "no luck", "RUNNING"]
    # It cancels its blocks at the end.
    wait_for("the end of its job", lambda: slurm.run("squeue", "-h", "-p", slurm.pool) == "")
