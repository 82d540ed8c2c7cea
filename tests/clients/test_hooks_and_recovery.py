"""Prologs, epilogs and health checks, and recovery from a worker's restart, a lost file system and a restore."""

from __future__ import annotations

import os
import signal
import subprocess
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from urllib.request import urlopen

import pytest
from harness.unix_users import new_user_id
from lote_cluster import free_ports, processes_naming, wait_for
from machine import Machine
from member_processes import Members

pytestmark = [pytest.mark.once, pytest.mark.skipif(os.getuid() != 0, reason="other users are root's to become")]


class Lab:
    """The cluster of docs/guides/lab.md, where ann and bob submit from w1. Each worker has its own mounts."""

    def __init__(self, machine: Machine, members: Members):
        self.machine = machine
        self.members = members
        self.options: dict[str, tuple[str, ...]] = {}
        self.calls = members.home / "calls"
        self.calls.touch()
        self.calls.chmod(0o666)
        members.home.chmod(0o755)
        members.found(**{name: f"127.0.0.1:{port}" for name, port in free_ports().items()})

    def add(self, *names: str, options: tuple[str, ...] = ()) -> None:
        for name in names:
            self.options[name] = options
            self.start(name, "--join", self.members.token())
            self.members.ok("host", "trust", name)
        self.members.ok("pool", "create", "main", "--machines")
        wait_for("the machines", lambda: self.machines() == ["idle"] * len(names), 60)

    def start(self, name: str, *more: str) -> None:
        host = os.uname().nodename if name == "w1" else name
        apart = [*self.machine.enter, "unshare", "--mount", "--uts", "sh", "-c", 'hostname "$0" && exec "$@"', host]
        worker = ["worker", "--data-dir", self.members.data(name), "--name", name, "--task-users", "people"]
        with (self.members.home / f"{name}.log").open("w") as log:
            command = ["setpriv", "--pdeathsig=KILL", *apart, self.machine.program, *worker, *self.options[name], *more]
            self.members.running[name] = subprocess.Popen(command, stdout=log, stderr=log)
        wait_for(f"worker {name}", lambda: "is up" in self.members.log(name), 120)

    def stop(self, name: str, how: signal.Signals = signal.SIGTERM) -> None:
        self.members.running[name].send_signal(how)
        self.members.running[name].wait(60)

    def sbatch(self, person: str, *options: str, script: str = "true", **run_options) -> str:
        done = self.machine.run(person, "slurm", "sbatch", "--parsable", *options, "--wrap", script, **run_options)
        assert done.returncode == 0, done.stderr
        return done.stdout.strip()

    def machines(self) -> list[str]:
        return self.members.ok("slurm", "sinfo", "-Nh", "-o", "%t %N").split()[::2]

    def state(self, job: str) -> str:
        return self.members.ok("slurm", "sacct", "-XnP", "-j", job, "-o", "State,Restarts").strip()

    def reason(self, job: str) -> str:
        return self.members.ok("slurm", "squeue", "-h", "-j", job, "-o", "%r").strip()

    def end_of(self, job: str) -> str:
        wait_for(f"job {job}", lambda: not self.state(job).startswith(("PENDING", "RUNNING", "COMPLETING")), 60)
        return self.state(job)

    def problems(self) -> str:
        return self.members.run("status", "--check")[1]

    def note(self, word: str) -> str:
        """A command that adds the word to `noted`."""
        return f"echo {word} >> {self.calls}"

    def noted(self) -> list[str]:
        return self.calls.read_text().split()


@pytest.fixture
def lab(members, monkeypatch):
    machine = Machine(Path(tempfile.mkdtemp(prefix="lote-machine-")), {name: new_user_id() for name in ("ann", "bob")})
    monkeypatch.setenv("LOTE_DATA_DIR", str(members.data("c1")))
    yield Lab(machine, members)
    members.end()
    machine.end()


@pytest.mark.parametrize("nodes", ["-N1", "-N2"])
def test_one_users_failing_prolog_holds_the_job_and_leaves_the_machines(lab, nodes):
    quota = lab.members.home / "over-quota-bob"
    quota.touch()
    hook = f"echo over quota; [ ! -e {lab.members.home}/over-quota-$LOTE_JOB_OWNER ]"
    lab.add("w1", "w2", "w3", options=("--prolog", hook, "--epilog", hook))
    job = lab.sbatch("bob", nodes, "--no-requeue")
    wait_for("the hold", lambda: lab.reason(job) == "JobHeldAdmin")
    assert f"job {job} is held, as the prolog failed" in lab.problems() and "over quota" in lab.problems()
    assert lab.end_of(lab.sbatch("ann", "-N3")) == "COMPLETED|0"

    quota.unlink()
    assert lab.machine.run("bob", "slurm", "scontrol", "release", job).returncode == 0
    assert lab.end_of(job) == "COMPLETED|0"
    assert lab.problems() == "OK\n"


def test_no_task_starts_before_the_health_check_and_three_passes_end_its_drain(lab, gate):
    repaired = lab.members.home / "repaired"
    lab.add("w1")
    lab.stop("w1")
    check = f"{gate.wait}; [ -e {repaired} ] && {lab.note('pass')}"
    lab.start("w1", "--health-check", check, "--health-check-seconds", "1")
    job = lab.sbatch("ann", script=lab.note("task"))
    gate.open()
    wait_for("the drain", lambda: "w1 is drained, as its health check" in lab.problems())

    repaired.touch()
    assert lab.end_of(job) == "COMPLETED|0"
    assert lab.noted()[:3] == ["pass"] * 3
    assert lab.problems() == "OK\n"


@pytest.mark.parametrize("how", [signal.SIGTERM, signal.SIGINT], ids=["restart", "stop"])
def test_a_job_that_must_not_run_twice_survives_a_restart_during_its_prolog(lab, gate, how):
    lab.add("w1", options=("--prolog", f"{lab.note('prolog')}; {gate.wait}", "--epilog", lab.note("epilog")))
    job = lab.sbatch("ann", "--no-requeue", script=lab.note("task"))
    wait_for("the prolog", gate.waiting)
    lab.stop("w1", how)
    wait_for("the prolog to end with its worker", lambda: not gate.waiting())

    gate.open()
    lab.start("w1")
    assert lab.end_of(job) == "COMPLETED|0"
    assert lab.noted() == ["prolog", "epilog", "prolog", "task", "epilog"]


def test_each_run_gets_one_epilog_through_a_power_cut_and_an_outage(lab, gate):
    lab.add("w1", options=("--epilog", lab.note("$LOTE_JOB_OWNER")))
    job = lab.sbatch("ann", script=f"{lab.note('task')}; {gate.wait}")
    wait_for("the task", lambda: gate.waiting() and lab.state(job) == "RUNNING|0")
    lab.members.kill("w1")
    for process in processes_naming(str(lab.members.data("w1") / "keeper")):
        os.kill(process, signal.SIGKILL)
    lab.start("w1")
    wait_for("the second run", lambda: lab.noted() == ["task", "ann", "task"], 60)

    lab.members.kill("c1")
    gate.open()
    wait_for("the epilog", lambda: not any((lab.members.data("w1") / "epilogs").iterdir()))
    lab.stop("w1")
    lab.members.coordinator("c1")
    lab.start("w1")
    assert lab.end_of(job) == "COMPLETED|1"
    assert lab.noted() == ["task", "ann"] * 2


@pytest.mark.parametrize("broken", ["w1", "w2"], ids=["first", "further"])
def test_multi_node_jobs_leave_a_machine_that_has_lost_the_homes(lab, broken):
    lab.add("w1", "w2", "w3")
    people = ("ann", "bob")
    for person in people:
        lab.sbatch(person, "-W", "-N3")
    jobs = [lab.sbatch(person, "-H", "-N2", script="srun true") for person in people * 2]
    for person in people:
        hide = ["mount", "-t", "tmpfs", "-o", "mode=700", "none", lab.machine.folder / person]
        subprocess.run(["nsenter", "-m", "-t", str(lab.members.running[broken].pid), *hide], check=True)

    lab.members.ok("slurm", "scontrol", "release", ",".join(jobs))
    assert [lab.end_of(job) for job in jobs] == ["COMPLETED|0"] * len(jobs)
    assert f"worker {broken}" in lab.problems()


def test_a_command_waits_for_the_local_worker(lab):
    lab.add("w1")
    lab.stop("w1")
    refused = lab.machine.run("ann", "slurm", "sbatch", "--wrap", "true")
    assert refused.returncode == 1 and "the worker of this machine" in refused.stderr, refused.stderr

    # Ann first needs a pass, and the second time only a voucher.
    for _ in range(2):
        with ThreadPoolExecutor() as threads:
            job = threads.submit(lab.sbatch, "ann", script=lab.note("$(id -un)"))
            lab.start("w1")
        assert lab.end_of(job.result()) == "COMPLETED|0"
        lab.members.kill("w1")
    assert lab.noted() == ["ann"] * 2


def test_a_restored_cluster_holds_its_jobs_and_results_until_they_are_released(lab, gate):
    members = lab.members
    lab.add("w1", "w2")
    project = lab.machine.folder / "ann/project"
    project.mkdir()
    os.chown(project, lab.machine.users["ann"], -1)
    # The result is stored while w1, which is to bring it back, is away.
    lab.stop("w2")
    in_project = {"home": "ann/project", "env": {"LOTE_BRING": "always", "HOME": str(project.parent)}}
    travels = lab.sbatch("ann", "-w", "w2", script=f"{gate.wait}; touch result", **in_project)
    waits = lab.sbatch("ann", "-w", "w1", "-H", script=lab.note("task"))
    members.ok("host", "drain", "w1")
    members.ok("slurm", "scontrol", "release", waits)
    lab.stop("w1")
    lab.start("w2")
    gate.open()
    wait_for("the stored result", lambda: lab.state(travels) == "COMPLETING|0", 60)
    with urlopen(f"{members.endpoints('c1').batch_url}/metrics", timeout=20) as metrics:
        assert b"lote_jobs_with_undelivered_results 1\n" in metrics.read()
    made = members.operate("backup", "monday")

    members.kill("c1", "w2")
    members.data("c1").rename(members.data("lost"))
    said = members.ok("restore", "monday", "--data-dir", str(members.data("c1")))
    for expected in (made["stateHash"], f"job {travels} (", f"job {waits} (", "`lote job release --restored`"):
        assert expected in said
    members.coordinator("c1")
    lab.start("w1", "--join", members.token())
    members.ok("host", "resume", "w1")
    assert lab.end_of(lab.sbatch("bob", "-w", "w1")) == "COMPLETED|0"
    assert lab.reason(waits) == "JobHeldAdmin"
    assert f"jobs {travels}, {waits} are held since the restore" in lab.problems()
    assert not (project / "result").exists()
    assert "Permissions" in lab.machine.run("ann", "job", "release", "--restored").stderr

    assert len(members.operate("job", "release", "--restored")["released"]) == 2
    assert [lab.end_of(waits), lab.end_of(travels)] == ["COMPLETED|0"] * 2
    assert lab.noted() == ["task"] and (project / "result").exists()

    later = lab.sbatch("ann", "--begin", "now+1hour")
    members.kill("c1")
    members.coordinator("c1")
    assert lab.reason(later) == "BeginTime", "only the first start holds jobs"


def test_a_person_sees_a_machine_and_cannot_reboot_it(lab):
    lab.add("w1")
    shown = lab.machine.run("ann", "host", "show", "w1").stdout
    assert "joined the cluster" in shown and "peer" not in shown
    assert "Permissions" in lab.machine.run("ann", "host", "reboot", "w1").stderr
