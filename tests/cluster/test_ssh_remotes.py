"""`lote remote` with a plain host: a real sshd, another user, no port forwarding and no shared home folder."""

from __future__ import annotations

import shlex
import signal
import stat

import pytest
from harness.gates import Gate
from harness.promises import NOTHING_IS_LOST, NOTHING_RUNS_TWICE, promise
from harness.releases import LAST_RELEASE, unpack_release
from lote_cluster import wait_for
from manual import lines_of
from remote_workers import WORKER, kill, wait_for_worker
from rig import names
from rig.remote_site import SITE_PROFILE, SITE_SCRIPT, RemoteSite, Workstation

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(300)]

GATEWAY = "remote gateway"
CONNECTION = "remote connection"


@pytest.fixture
def site(network, folder) -> RemoteSite:
    site = RemoteSite(network, folder)
    site.user.write(".bashrc", "echo Welcome; echo 'Mind your quota' >&2; printf 'no newline'\n")
    return site


@pytest.fixture
def workstation(site: RemoteSite) -> Workstation:
    workstation = site.add_workstation()
    workstation.user.write("project/input", "from the workstation\n")
    return workstation


def wait_for_connection(workstation: Workstation, name: str, state: str) -> None:
    def is_in_state() -> bool:
        report = workstation.remote(name)["report"]
        return report is not None and report["connection"] == state

    wait_for(f"the connection to be {state}", is_in_state, 60)


def start_job(workstation: Workstation, remote: str, job: str, gate: Gate) -> None:
    """Starts a task that waits at the gate. Each start adds a line to the file `JOB.starts` on the remote."""
    script = f"echo >>/var/tmp/{job}.starts; {gate.wait}; cat input >{job}.result; id -un; hostname"
    workstation.run(f"cd project; lote submit --remote {remote} --id {job} -- sh -c {shlex.quote(script)}")
    wait_for("the task to start", gate.waiting, 60)


def finish_job(site: RemoteSite, workstation: Workstation, job: str, gate: Gate, starts: int = 1) -> None:
    gate.open()
    workstation.run(f"cd project; lote wait {job}")

    with promise(NOTHING_IS_LOST):
        assert (workstation.user.home / f"project/{job}.result").read_text() == "from the workstation\n"
    with promise(NOTHING_RUNS_TWICE):
        assert (site.login.var_tmp / f"{job}.starts").read_text() == "\n" * starts


def wait_until_nothing_runs(site: RemoteSite, workstation: Workstation) -> None:
    wait_for("the end of all processes on the remote", lambda: not site.login.processes())
    wait_for("the end of the connection", lambda: not workstation.processes(CONNECTION) + workstation.processes("ssh "))


def test_a_host_behind_a_second_factor(site, workstation, gate):
    too_early = workstation.type("lote remote add uni", check=False)
    assert (too_early.exit_code, too_early.prompts) == (1, 0)
    assert "lote up --detach" in too_early.output

    workstation.run("lote up --detach")
    added = workstation.type("lote remote add uni")
    assert added.prompts == 1
    assert "Copying Lote to uni" in added.output
    assert workstation.type("lote remote add uni").prompts == 0

    (folder,) = site.remote_folders()
    assert stat.S_IMODE(folder.stat().st_mode) == 0o700
    assert stat.S_IMODE((folder / "token").stat().st_mode) == 0o600
    listening = site.login.run("ss --no-header --listening --tcp --numeric '( sport > :2222 )'").stdout
    assert {line.split()[3].rpartition(":")[0] for line in listening.splitlines()} == {"127.0.0.1"}
    assert workstation.run("lote run -- hostname").stdout == "workstation\n"

    # The task continues while only the user can restore the connection.
    start_job(workstation, "uni", "train", gate)
    worker = wait_for_worker(workstation, "uni")
    kill(workstation, "ssh -T")
    wait_for_connection(workstation, "uni", "needsLogin")
    assert "lote remote add uni" in workstation.run("lote status", check=False).stdout

    reconnected = workstation.type("lote remote add uni")
    assert reconnected.prompts == 1
    assert "Copying" not in reconnected.output
    assert wait_for_worker(workstation, "uni") == worker
    finish_job(site, workstation, "train", gate)

    rescued = site.user.write(f"{folder.relative_to(site.user.home)}/rescued/job1/model", "the only copy")
    neighbour = site.user.write(".cache/lote/remotes/other/token", "of another queue")
    removed = workstation.type("lote remote remove uni")
    assert removed.prompts == 0
    assert f"{folder.name}/rescued" in removed.output
    with promise(NOTHING_IS_LOST):
        assert [path for path in folder.parent.rglob("*") if path.is_file() and path != neighbour] == [rescued]
        assert neighbour.exists()

    wait_until_nothing_runs(site, workstation)
    assert not list(site.login.var_tmp.glob("lote*"))
    assert workstation.json("lote remote list") == {"remotes": []}
    assert workstation.run("lote logs train").stdout == "ab123\nlogin\n"


def test_a_dangling_link_leads_to_data_on_the_remote(site, workstation):
    (site.login.var_tmp / "imagenet").write_text("pictures\n")
    (link,) = lines_of("docs/guides/remotes.md", "ln -s")
    workstation.user.write("program", f'#!/bin/sh\nexec {workstation.program} "$@"\n')
    workstation.run("lote up --detach; lote remote add gpu1 --program program")

    workstation.run(f"cd project; {link.replace('/scratch', '/var/tmp')}; test ! -e data")
    assert workstation.run("cd project; lote run -n --remote gpu1 cat data").stdout == "pictures\n"


def test_the_program_of_the_last_release_still_serves_a_remote(site, workstation, gate):
    released = unpack_release(LAST_RELEASE, workstation.program.parent)
    workstation.user.write("program", f'#!/bin/sh\nexec {released} "$@"\n')
    workstation.run("lote up --detach; lote remote add gpu1 --program program")
    start_job(workstation, "gpu1", "old", gate)

    # The task starts again only once the worker's end is reported, which first asks for its parcel.
    kill(site.login, WORKER)
    wait_for("the second start", lambda: (site.login.var_tmp / "old.starts").read_text() == "\n\n", 60)
    finish_job(site, workstation, "old", gate, starts=2)


def test_a_host_that_needs_no_input_is_reconnected(site, workstation, gate, second_gate):
    cache = "it's $HOME/a b"
    # A script is copied much faster than a debug build.
    workstation.user.write("program", f'#!/bin/sh\nexec {workstation.program} "$@"\n')
    workstation.run("lote up --detach")
    workstation.run(f"lote remote add gpu1 --name gpu --program program --cache {shlex.quote(cache)}")
    (folder,) = (site.user.home / cache).iterdir()
    old_program = site.user.write(f"{cache}/{folder.name}/lote-0123456789abcdef", "an earlier build")
    worker = wait_for_worker(workstation, "gpu")
    start_job(workstation, "gpu", "steady", gate)

    for machine, command in [(workstation, "ssh -T"), (site.login, GATEWAY)]:
        gateways = site.login.processes(GATEWAY)
        kill(machine, command)
        wait_for("a new gateway", lambda before=gateways: site.login.processes(GATEWAY) not in ([], before), 60)
        wait_for_connection(workstation, "gpu", "connected")

    # A restart of the coordinator needs no new login.
    logins = workstation.processes("ssh -T")
    kill(workstation, "--background")
    workstation.run("lote up --detach")
    assert wait_for_worker(workstation, "gpu") == worker
    assert workstation.processes("ssh -T") == logins
    finish_job(site, workstation, "steady", gate)

    # A worker that has gone is replaced, and its task does not wait for it.
    start_job(workstation, "gpu", "restarted", second_gate)
    kill(site.login, WORKER)
    worker = wait_for_worker(workstation, "gpu", other_than=worker)
    wait_for("the second start", lambda: (site.login.var_tmp / "restarted.starts").read_text() == "\n\n", 60)
    finish_job(site, workstation, "restarted", second_gate, starts=2)
    assert not old_program.exists()

    workstation.run("lote down")
    wait_until_nothing_runs(site, workstation)
    conversion = workstation.run("lote init --data-dir .local/state/lote/queue-*", check=False)
    assert "`lote remote remove gpu` first" in conversion.stderr

    workstation.run("lote up --detach")
    wait_for_worker(workstation, "gpu", other_than=worker)

    # Without a connection process, `remove` logs in for itself.
    kill(workstation, CONNECTION)
    workstation.run("lote remote remove gpu")
    wait_until_nothing_runs(site, workstation)
    assert not list((site.user.home / cache).iterdir())


def test_the_work_of_a_worker_that_ended_during_an_outage_counts(site, workstation, gate, second_gate):
    site.user.write(".bashrc", "export LOTE_CORES=2\n")
    site.user.write(".bash_profile", SITE_PROFILE)
    workstation.user.write("program", f'#!/bin/sh\nexec {workstation.program} "$@"\n')
    workstation.user.write("project/job.sh", f"{SITE_SCRIPT}command -v scancel\n")
    workstation.user.write("project/train.sh", f"echo step >>checkpoint; {second_gate.wait}\n")
    project = workstation.user.home / "project"
    workstation.type("lote up --detach; lote remote add uni --program program")

    workstation.run("cd project; lote slurm sbatch --wait -M uni --output job.out job.sh out")
    assert (site.user.home / "scratch/out").read_text() == "ab123 has loaded blast\n"
    assert (project / "job.out").read_text().endswith("/slurm-commands/scancel\n")

    workstation.run("cd project; lote submit --remote uni --id training sh train.sh")
    start_job(workstation, "uni", "finished", gate)
    wait_for("the training", second_gate.waiting, 60)
    (folder,) = site.remote_folders()
    wait_for("the outbox", (folder / "outbox").exists)

    kill(workstation, "ssh -T")
    wait_for_connection(workstation, "uni", "needsLogin")
    gate.open()
    wait_for("the task's end", lambda: not site.login.processes("finished.result"))
    waiting = workstation.run("cd project; lote submit --remote uni true")
    assert "`lote remote add uni` to sign in again" in waiting.stderr

    (worker,) = site.login.processes(WORKER)
    names.send_signal(worker, signal.SIGTERM)
    wait_for("the worker's exit", lambda: not site.login.processes(), 60)
    (parcel,) = (folder / "outbox").iterdir()
    assert [stat.S_IMODE(path.stat().st_mode) for path in (parcel, parcel / "identity")] == [0o700, 0o600]

    second_gate.open()
    workstation.type("lote remote add uni")
    finish_job(site, workstation, "finished", gate)
    workstation.run("lote wait training")
    with promise(NOTHING_IS_LOST):
        assert workstation.run("lote logs finished").stdout == "ab123\nlogin\n"
        assert (project / "checkpoint").read_text() == "step\nstep\n"
    wait_for("an empty outbox", lambda: not list((folder / "outbox").iterdir()))


def test_a_remote_that_cannot_work_is_explained_and_leaves_nothing(site, workstation):
    workstation.run("lote up --detach")
    workstation.user.write("for-arm", "\x7fELF\x02\x01\x01\0\0\0\0\0\0\0\0\0\x02\0\x28\0")

    for arguments, explanation in [
        ("gpu1 --program for-arm", "does not run on gpu1"),
        ("gpu1 --cache /usr/lote", "Choose another folder with --cache"),
        ("uni", "ssh could not log in"),
        ("-oProxyCommand=true --name dash", "unexpected argument"),
    ]:
        refused = workstation.run(f"lote remote add {arguments}", check=False)
        assert refused.returncode != 0
        assert explanation in refused.stderr

        wait_until_nothing_runs(site, workstation)
        assert site.remote_folders() == []
        assert workstation.json("lote remote list") == {"remotes": []}
