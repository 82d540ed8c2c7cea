"""A Slurm job while it runs: its output files, the signal before its time limit, requeueing, and `srun`."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import time

import pytest
from lote_cluster import Cluster, binary, wait_for
from typed import typed

pytestmark = pytest.mark.once


@pytest.fixture(scope="module")
def own():
    """On a machine whose workers run as who types, or as them where that is root."""
    cluster = Cluster("inside", workers=1)
    # Or users of pools could not get there, and all tasks would run as the worker.
    cluster.home.chmod(0o755)
    try:
        cluster.start()
        cluster.lote("pool", "create", "mine", "--nodes", "1", "--slots", "4", "--wait")
        subprocess.run([str(binary()), "slurm", "install", str(cluster.home / "slurm")], check=True)
        yield cluster
    finally:
        cluster.remove()


@pytest.fixture
def lote(own, tmp_path):
    return typed(own.data_dir, tmp_path)


@pytest.fixture
def sbatch(own, tmp_path):
    """Runs a script as a job for Slurm until it has ended; its exit code, and what it wrote."""
    path = f"{own.home / 'slurm'}:{os.environ['PATH']}"
    environment = {**os.environ, "PATH": path, "LOTE_DATA_DIR": str(own.data_dir)}

    def run(text: str, *options: str) -> tuple[int, str]:
        script = f"#!/bin/bash\n{text}\n"
        command = ["sbatch", "--wait", "-o", "out", *options]
        done = subprocess.run(
            command,
            input=script,
            cwd=tmp_path,
            env=environment,
            text=True,
            capture_output=True,
            timeout=100,
            check=False,
        )
        out = tmp_path / "out"
        return done.returncode, (out.read_text() if out.exists() else "") + done.stderr

    return run


def test_output_goes_to_files_of_the_user(lote, tmp_path):
    both = ["job", "submit", "--wait", "--here", "--stdout", "log", "--stderr", "log"]
    command = ["--", "sh", "-c", "echo out; echo err >&2"]
    runs = [([], "out\nerr\n"), (["--append"], "out\nerr\nout\nerr\n"), ([], "out\nerr\n")]
    for number, (more, text) in enumerate(runs):
        code, said, complained = lote(*both, *more, "--id", f"log{number}", *command)
        assert code == 0, said + complained
        assert (tmp_path / "log").read_text() == text
        assert (tmp_path / "log").stat().st_uid == os.getuid()
        lote("job", "delete", f"log{number}")
    # Each task of an array has its own file, however many there are.
    (tmp_path / "many").mkdir()
    many = ["job", "submit", "--wait", "--here", "--array", "1-101", "--stdout", "many/{}.out", "--id", "many"]
    assert lote(*many, "--", "echo", "{}")[0] == 0
    assert {path.name: path.read_text() for path in (tmp_path / "many").iterdir()} == {
        f"{number}.out": f"{number}\n" for number in range(1, 102)
    }
    code, said, complained = lote("job", "cat", "many", "7")
    assert (code, said) == (0, "") and f"its standard output goes to {tmp_path}/many/7.out" in complained


def test_a_file_that_cannot_be_opened_fails_the_task(lote, tmp_path):
    code, said, _ = lote("job", "submit", "--wait", "--here", "--stdout", "/dev/null/x", "--", "true")
    assert code == 1 and "cannot write its output to /dev/null/x" in said and "Not a directory" in said, said
    if os.getuid() == 0:
        # Tasks run as a user of their pool then, who has no files here.
        code, _, complained = lote("job", "submit", "--cwd", ".", "--stdout", "x", "--", "true")
        assert code == 1 and "Use --here to run the tasks" in complained
    assert "needs --time-limit or --preemptible" in lote("job", "submit", "--here", "--signal", "USR1", "--", "true")[2]


def test_lines_of_a_script_name_its_output(lote, tmp_path):
    script = "#SBATCH --job-name=fit --output=%x-%a.out --array=1-2\necho $SLURM_ARRAY_TASK_ID; echo no >&2\n"
    code, said, complained = lote("job", "submit", "--wait", "--here", input=script)
    assert code == 0, said + complained
    assert [(tmp_path / f"fit-{n}.out").read_text() for n in (1, 2)] == ["1\nno\n", "2\nno\n"]


def test_a_signal_comes_before_the_end(lote, tmp_path, gate):
    """To the shell alone, or to what it has started too."""
    catch = f"trap 'echo shell >> log; exit 3' USR1; echo > ready; {gate.poll}"
    limits = ["--wait", "--here", "--time-limit", "30s"]
    code, said, _ = lote("job", "submit", *limits, "--signal", "B:USR1@28", "--", "sh", "-c", catch)
    assert code == 1 and "3" in said and (tmp_path / "log").read_text() == "shell\n"
    both = f"trap 'echo shell >> log' USR1; sh -c 'trap \"echo child >> log; exit\" USR1; {gate.poll}'"
    assert lote("job", "submit", *limits, "--signal", "USR1@28", "--", "sh", "-c", f"{both}; true")[0] == 0
    assert sorted((tmp_path / "log").read_text().split()) == ["child", "shell", "shell"]


def test_a_job_runs_again_by_its_own_wish(sbatch):
    """As checkpoints do it: whatever the exit code is then."""
    text = 'echo "run ${SLURM_RESTART_COUNT:-0} of $SLURM_JOB_ID"\n[ "$SLURM_RESTART_COUNT" = 2 ] && exit 0\n'
    code, said = sbatch(text + "scontrol requeue $SLURM_JOB_ID; exit 255", "--open-mode=append")
    runs = [line.split() for line in said.splitlines()]
    assert code == 0 and [run[1] for run in runs] == ["0", "1", "2"] and len({run[3] for run in runs}) == 1, said


def test_variables_are_there_if_they_were_asked_for(sbatch, tmp_path):
    show = (
        'echo "$SLURM_JOB_NAME|$SLURM_SUBMIT_DIR|${SLURM_NTASKS-none}|${SLURM_CPUS_PER_TASK-none}|$SLURM_CPUS_ON_NODE"'
    )
    assert sbatch(show, "-J", "fit") == (0, f"fit|{tmp_path}|none|none|1\n")
    if (os.cpu_count() or 1) > 1:
        assert sbatch(show, "-J", "fit", "-n2", "-c1") == (0, f"fit|{tmp_path}|2|1|2\n")


def test_steps_have_tasks_labels_and_files(sbatch, tmp_path):
    script = """
export SLURM_OVERCOMMIT=1
srun -n2 -l sh -c 'echo $SLURM_PROCID of $SLURM_NTASKS in $SLURM_STEP_ID' | sort
srun -n2 --output %j_%t.log --export=ALL,A=1 sh -c 'echo $A $SLURM_LOCALID; echo e >&2'
echo 'echo $1 by stdin' | srun -n1 --cpu-bind=q --cpus-per-task=1 sh -s hello
for i in 1 2 3; do srun -n1 --exact sh -c "echo $i >> loop" & done; wait
srun -n3 sh -c 'exit $((SLURM_PROCID * 2))'; echo code $?
srun sh -c 'kill -TERM $$'; echo code $?
srun nothing; echo code $?
srun --mpi=other true; echo code $?
"""
    code, said = sbatch(script)
    assert code == 0 and said.startswith("0: 0 of 2 in 0\n1: 1 of 2 in 0\nhello by stdin\n"), said
    # Tasks 1 and 2 end in any order, and the highest code counts.
    ends = ["task 1: Exited with exit code 2\n", "task 2: Exited with exit code 4\n", "\ncode 4\n"]
    for expected in [*ends, "Terminated\ncode 143\n", "\ncode 2\n", "write pmi2, pmix or none"]:
        assert expected in said, said
    logs = sorted(tmp_path.glob("*_?.log"))
    assert [log.read_text() for log in logs] == ["1 0\ne\n", "1 1\ne\n"]
    assert sorted((tmp_path / "loop").read_text().split()) == ["1", "2", "3"]


def test_srun_without_a_job_makes_one(own, tmp_path):
    environment = {**os.environ, "LOTE_DATA_DIR": str(own.data_dir), "GREETING": "hello"}
    command = [str(own.home / "slurm" / "srun"), "-n2", "-l", "-J", "greet", "sh", "-c"]
    command.append("echo $GREETING from $SLURM_JOB_NAME in $PWD; exit $((SLURM_PROCID * 5))")
    done = subprocess.run(
        command, cwd=tmp_path, env=environment, text=True, capture_output=True, timeout=100, check=False
    )
    said = f"hello from greet in {tmp_path}\n"
    assert (done.returncode, sorted(done.stdout.splitlines(True))) == (5, [f"0: {said}", f"1: {said}"]), done.stderr
    assert "task 1: Exited with exit code 5" in done.stderr


def test_a_signal_for_steps_spares_the_script(sbatch, gate):
    """As submitit and Lightning have it: the program in the step writes its checkpoint, and the script goes on."""
    step = f"""srun sh -c 'trap "echo checkpoint; exit 0" USR1; {gate.poll}'; echo after $?"""
    # Five seconds, in which `srun` has to start and the step has to set its trap.
    code, said = sbatch(step, "--time=1", "--signal=USR1@55")
    assert code == 0 and said.endswith("checkpoint\nafter 0\n"), said


def test_what_a_script_sends_reaches_the_step(sbatch, gate):
    # Reading the pipe waits until the step has set its trap.
    script = f"""mkfifo ready; srun sh -c 'trap "echo got it; exit 7" USR2; echo > ready; {gate.poll}' &
read < ready; kill -USR2 $!; wait $!; echo code $?"""
    code, said = sbatch(script)
    assert code == 0 and "got it\n" in said and said.endswith("code 7\n"), said


def test_a_step_runs_where_its_session_began_outside(own, tmp_path):
    """As in `docker exec`, where the leader of the session has no number inside."""
    environment = {**os.environ, "AZ_BATCH_TASK_DIR": str(tmp_path), "AZ_BATCH_JOB_ID": "j", "LOTE_HOST": "n1"}
    inside = ["unshare", "--pid", "--fork", "--mount-proc"]
    if subprocess.run([*inside, "true"], check=False).returncode != 0:
        pytest.skip("this machine lets no process have numbers of its own")
    command = [*inside, str(own.home / "slurm" / "srun"), "sh", "-c", "echo runs; exit 3"]
    step = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)
    assert (step.returncode, step.stdout) == (3, "runs\n"), step.stderr


def test_ctrl_c_asks_once(own, tmp_path, gate):
    """In a shell of a job, which any folder of a task will do for."""
    environment = {**os.environ, "AZ_BATCH_TASK_DIR": str(tmp_path), "AZ_BATCH_JOB_ID": "j", "LOTE_HOST": "n1"}
    command = [str(own.home / "slurm" / "srun"), *gate.words]
    step = subprocess.Popen(command, cwd=tmp_path, env=environment, stderr=subprocess.PIPE, text=True)
    try:
        wait_for("the step", gate.waiting)
        step.send_signal(signal.SIGINT)
        assert "one more within 1 sec" in step.stderr.readline() and "StepId=j.0" in step.stderr.readline()
        assert step.poll() is None
        # The second one counts if it comes in time, which a busy machine may miss.
        for _ in range(20):
            step.send_signal(signal.SIGINT)
            time.sleep(0.1)
            step.send_signal(signal.SIGINT)
            with contextlib.suppress(subprocess.TimeoutExpired):
                step.wait(timeout=3)
                break
        assert step.returncode == 130 and "Interrupt" in step.stderr.read()
    finally:
        step.kill()
        step.wait()
