"""MPI, steps, signals and the ends of jobs, for an ordinary user on two machines."""

from __future__ import annotations

import re
import shutil
import subprocess

import pytest
from harness.promises import RIGHTS_ARE_KEPT, promise
from lote_cluster import wait_for
from slurm_lab import FILES, SlurmLab

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(300)]

TAKE_MEMORY = "/usr/bin/python3 -c 'import signal; x = b\"x\" * (400 << 20); signal.pause()'"


@pytest.fixture
def lab(network, folder):
    lab = SlurmLab(network, folder)
    try:
        yield lab
    finally:
        lab.close()


@pytest.mark.parametrize("mpi", ["openmpi", "mpich"])
def test_srun_and_mpirun_start_mpi(lab, mpi):
    if not shutil.which(f"mpicc.{mpi}"):
        pytest.skip(f"this machine has no {mpi}")
    subprocess.run([f"mpicc.{mpi}", "-o", lab.home / "allreduce", FILES / "allreduce.c"], check=True)
    expected = {
        "srun ./allreduce": "4 6 2",
        "srun -n3 -m cyclic --mpi=pmix ./allreduce": "3 3 2",
        "srun -n1 --mpi=pmi2 ./allreduce": "1 0 1",
        "srun ./allreduce abort >&2 || echo $?": "7",
        "srun ./allreduce crash >&2 || echo $?": "9",
        f"mpirun.{mpi} ./allreduce": "4 6 2",
    }
    # The machines have fewer cores than they say.
    job = lab.submit("-N2 -n4 --export=ALL,OMPI_MCA_hwloc_base_binding_policy=none", "\n".join(expected))
    lab.ended(job)
    assert lab.read(f"{job}.out").splitlines() == list(expected.values()), lab.read(f"{job}.err")
    assert lab.anna("srun -n2 ./allreduce") == "2 1 2\n"
    assert lab.anna(f"srun -c2 mpirun.{mpi} --bind-to none -n 1 ./allreduce") == "1 0 1\n"


def test_steps_have_their_own_gpus_and_are_cancelled_alone(lab, gate):
    step = f"srun -n1 --gpus=1 -J fit sh -c 'echo $(hostname):$CUDA_VISIBLE_DEVICES; {gate.wait}'"
    job = lab.submit("-N2 -n4 --gpus=4", f"for _ in 1 2 3 4 5; do {step} & done; wait")
    lab.sees(job, ":", 4)
    assert sorted(lab.read(f"{job}.out").split()) == ["n1:0", "n1:1", "n2:0", "n2:1"]
    assert lab.anna(f"squeue -hs -j {job} -o %i").split() == [f"{job}.{step}" for step in (0, 1, 2, 3, "batch")]
    assert re.fullmatch(r"\d+K\|n\[1-2\]\n", lab.anna(f"sstat -nP -j {job} -o maxrss,nodelist"))
    lab.anna(f"scancel {job}.1")
    lab.sees(job, ":", 5)
    assert "Invalid job id" in lab.person("anna", f"scancel {job}.1")[2]
    gate.open()
    assert lab.ended(job, "jobname,exitcode")[2:] == ["fit|0:0", "fit|0:9", "fit|0:0", "fit|0:0", "fit|0:0"]
    assert "CPU Efficiency" in lab.anna(f"seff {job}")
    assert "fit" not in lab.person("ben", f"sacct -j {job}; lote inspect task $(lote job last) 1 --output json")[1]


def test_steps_start_without_a_coordinator_and_are_reported_later(lab, gate):
    job = lab.submit("-N2", f"echo up; {gate.wait}; srun -J late hostname; echo done")
    lab.sees(job, "up")
    lab.processes[0].freeze()
    try:
        gate.open()
        lab.sees(job, "done")
    finally:
        lab.processes[0].thaw()
    assert lab.ended(job, "jobname,nodelist,state")[2:] == ["late|n[1-2]|COMPLETED"]


def test_hundreds_of_steps_all_have_their_line(lab):
    job = lab.submit("-n4", "seq 250 | xargs -P20 -n1 srun --mpi=none -n1 true")
    assert lab.ended(job) == ["COMPLETED|0:0"] * 252


@promise(RIGHTS_ARE_KEPT)
def test_only_its_owner_enters_a_job_and_is_inside_its_limits(lab):
    lab.operate("lote pool set main --private-tmp")
    look = "echo $(id -un) $(hostname) $CUDA_VISIBLE_DEVICES $(cat /tmp/mark /proc/self/cgroup) up"
    job = lab.submit("-w n1 --gpus=1 --mem=200M", f"echo inside > /tmp/mark; mkfifo gate; {look}; cat gate")
    lab.sees(job, " up")
    enter = f"srun --jobid={job} --overlap"
    assert lab.anna(f"{enter} sh -c '{look}'") == lab.read(f"{job}.out")
    code, said, _ = lab.person("anna", f"echo 'tty; exit 4' | script -qec '{enter} --pty bash --norc' /dev/null")
    assert code == 4 and "/dev/pts/" in said, said

    for line in (f"{enter} touch entered", f"scancel -f -s USR1 {job}", f"scontrol write batch_script {job} -"):
        assert lab.person("ben", line)[:2] == (1, ""), line
    assert "Only that user" in lab.operate(f"! {enter} touch entered 2>&1")
    assert not (lab.home / "entered").exists()

    assert lab.person("anna", f"{enter} {TAKE_MEMORY}")[0] == 137
    # A step from outside ends with its job.
    lab.anna(f"({enter} sh -c 'echo guest; exec tail -f /dev/null' || echo code $?) >> {job}.out 2>&1 &")
    lab.sees(job, "guest")
    lab.anna(": > gate")
    lab.sees(job, "code 143")
    assert lab.ended(job)[0] == "OUT_OF_MEMORY|0:125"


def test_a_shell_of_salloc_has_two_machines(lab):
    said = lab.anna("echo 'srun hostname | sort | xargs; exit' | script -qec 'salloc -N2 bash --norc' /dev/null")
    assert "n1 n2" in said, said


def test_signals_reach_the_processes_that_they_are_for(lab, gate):
    step = f"srun bash -c 'trap \"echo task\" USR1; echo up; {gate.poll}' &"
    job = lab.submit("-N2", f"trap 'echo script' USR1; {step} until wait; do :; done")
    lab.sees(job, "up", 2)
    for line, tasks, script in [
        (f"scancel -s USR1 {job}", 2, 0),
        (f"scancel -b -s SIGUSR1 {job}", 2, 1),
        (f"scancel -f -s 10 {job}", 4, 2),
        ("lote job signal $(lote job last) USR1 --main", 4, 3),
    ]:
        lab.anna(line)
        lab.sees(job, "task", tasks)
        lab.sees(job, "script", script)
    gate.open()
    assert lab.ended(job) == ["COMPLETED|0:0"] * 3


def test_an_ended_job_says_why_and_its_wrapper_writes_the_exit_code(lab, gate):
    wrapper = "trap 'echo code $?' EXIT; trap 'exit 143' TERM; echo up; {} & wait $!"
    over_memory = lab.submit("--mem=100M", wrapper.format(TAKE_MEMORY))
    elsewhere = lab.submit("--mem=100M -N2", wrapper.format(f"srun -N1 -n1 -r1 {TAKE_MEMORY}"))
    over_time = lab.submit("-t 0:05", wrapper.format(gate.wait))
    cancelled = lab.submit("", wrapper.format(gate.wait))
    lab.sees(cancelled, "up")
    lab.anna(f"scancel {cancelled}")
    for job, state, code, line in [
        (over_memory, r"OUT_OF_MEMORY\|0:125", 137, r"used \d+ MiB, and its limit is 100 MiB"),
        (over_time, r"TIMEOUT\|0:0", 143, r"DUE TO TIME LIMIT .* its limit is 5"),
        (cancelled, r"CANCELLED by \d+\|0:0", 143, rf"JOB {cancelled} ON n. CANCELLED"),
        (elsewhere, r"OUT_OF_MEMORY\|0:125", 137, r"its limit is 100 MiB"),
    ]:
        assert re.fullmatch(state, lab.ended(job)[0]), lab.read(f"{job}.err")
        assert lab.read(f"{job}.out") == f"up\ncode {code}\n"
        assert re.search(line, lab.read(f"{job}.err").splitlines()[-1])
    assert int(lab.ended(over_memory, "maxrss")[1].removesuffix("K")) > 90 << 10


def test_mail_is_sent_as_the_user_without_the_name_in_its_header(lab):
    to = "--mail-user=anna@example.org"
    job = lab.submit(f"{to} --mail-type=ALL -J 'fit\nBcc: other@example.org'", "exit 3")
    lab.ended(lab.submit(f"{to} --mail-type=FAIL", "true"))
    lab.submit(f"{to} --mail-type=END --array=0-2", "exit $SLURM_ARRAY_TASK_ID")
    assert "no mail is sent" in lab.anna("sbatch -W --mail-type=ALL --mail-user=-X/tmp/log --wrap true 2>&1")
    wait_for("the mails", lambda: not lab.anna("squeue -h") and len(list(lab.home.glob("*.mail"))) == 3)
    summary, begin, end = sorted(path.read_text().split("\n\n", 1) for path in lab.home.glob("*.mail"))
    for header, _ in (summary, begin, end):
        assert header.startswith("anna\n-i -- anna@example.org\nTo: anna@example.org\n") and "Bcc" not in header
    assert f"Job_id={job} Began" in begin[0] and "ExitCode 3" in end[0] and "Name: fit" in end[1]
    assert "1 succeeded, 2 failed" in summary[1]


def test_reports_and_updates_show_what_lote_knows(lab, gate):
    running = lab.submit("-A lab -c4", f"echo up; {gate.wait}")
    lab.sees(running, "up")
    refusal = lab.person("anna", f"scontrol update JobId={running} MinMemoryNode=1G")[2]
    assert re.search("the job has (not )?started", refusal), refusal
    assert lab.person("anna", f"scontrol update JobId={running} Nice=-5")[0] == 1
    assert lab.anna("sacctmgr -nP show assoc user=anna format=account,user,grptres") == "lab|anna|cpu=64\n"
    assert lab.anna("sshare -nP -o user,rawshares") == "anna|1\n"
    assert (lab.anna("squeue -h --notme"), lab.person("ben", "squeue -h --notme -o %u")[1]) == ("", "anna\n")

    drain = "scontrol update 'NodeName=n[1-2]' State=DRAIN Reason=fans"
    assert lab.person("anna", drain)[0] == 1
    lab.operate(drain)
    assert lab.anna("sinfo -hR -N -S -N -o '%N %E'") == "n2 fans\nn1 fans\n"
    waiting = lab.submit("--nice=7 -c8", "echo $SLURM_CPUS_PER_TASK $LOTE_CORES")
    assert lab.anna("sprio -h -o '%i %Y %N'") == f"{waiting} 993 7\n"
    assert lab.ended(lab.submit("--deadline=now+3", "true"), "state,start") == ["TIMEOUT|None"]
    lab.anna(f"scontrol update JobId={waiting} CPUsPerTask=2")
    lab.operate("scontrol update NodeName=n1,n2 State=RESUME")
    lab.ended(waiting)
    assert re.fullmatch(r"2 \d,\d\n", lab.read(f"{waiting}.out"))


def test_a_job_is_eligible_once_it_waits_only_for_machines(lab, gate):
    def times(job: str) -> list[str]:
        return lab.anna(f"sacct -XnP -j {job} -o Submit,Eligible,Start,End").strip().split("|")

    first = lab.submit("--begin now+3", gate.wait)
    second = lab.submit(f"-d afterok:{first}", "true")
    assert times(second)[1] == "Unknown"

    gate.open()
    lab.ended(second)
    submit, eligible, start, end = times(first)
    assert submit < eligible <= start
    assert end <= times(second)[1] <= times(second)[2]
