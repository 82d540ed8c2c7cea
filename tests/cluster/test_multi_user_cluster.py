"""A multi-user cluster: three users and an operator share two machines, and do only what `docs/guides/lab.md` says."""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import uuid
from datetime import datetime
from pathlib import Path

import pytest
from harness.promises import RIGHTS_ARE_KEPT, promise
from harness.unix_users import new_user_id
from lote_cluster import binary, wait_for
from manual import lab_set_up, lines_of
from rig import cli
from rig.network import Host
from rig.process import Process
from transcript import follow

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(180)]

PEOPLE = ("anna", "ben", "cleo")
#: A machine of its own: its name, its id, its users, and the place where they are known to the cluster.
MACHINE = """
mount -t tmpfs tmpfs /run && mkdir /run/lote && mount --bind "$1/run" /run/lote
for file in machine-id passwd group hosts; do mount --bind "$1/$file" "/etc/$file"; done
hostname "$2" && shift 2 && exec "$@"
"""


class Machine:
    #: A command in front of the lines that `start` runs.
    wrapper = ""

    def __init__(self, host: Host, folder: Path, home: Path, ids: dict[str, int]):
        self.host, self.home, self.ids = host, home, ids
        self.etc = folder / f"{host.name}-etc"
        (self.etc / "run").mkdir(parents=True)
        (self.etc / "machine-id").write_text(f"{uuid.uuid4().hex}\n")
        for name, more in [
            ("passwd", "{name}:x:{id}:{id}::{home}:/bin/sh\n"),
            ("group", "{name}:x:{id}:\n"),
        ]:
            lines = [more.format(name=name, id=number, home=home) for name, number in ids.items()]
            (self.etc / name).write_text(Path(f"/etc/{name}").read_text() + "".join(lines))
        hosts = "".join(f"{other.address} {other.name}\n" for other in host.network.hosts.values())
        (self.etc / "hosts").write_text(f"127.0.0.1 localhost\n{hosts}")

    def _here(self, *command: str) -> list[str]:
        return ["unshare", "--mount", "--uts", "sh", "-ec", MACHINE, "sh", str(self.etc), self.host.name, *command]

    def start(self, line: str, log: Path, environment: dict[str, str]) -> Process:
        return Process(self.host, self._here("sh", "-ec", f"exec {self.wrapper} {line}"), log, environment)

    def shell(self, lines: str, user: str | None = None, environment: dict[str, str] | None = None):
        """Runs lines of shell as a user, or as root."""
        number = str(self.ids[user]) if user else "0"
        become = ["setpriv", "--reuid", number, "--regid", number, "--clear-groups"]
        variables = {"PATH": os.environ["PATH"], "HOME": str(self.home), "LANG": "C.UTF-8", **(environment or {})}
        with self.host.entered():
            return subprocess.run(
                self._here(*become, "sh", "-ec", lines),
                cwd=self.home, env=variables, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=180,
                check=False,
            )  # fmt: skip


class Lab:
    """What the page has the operator type, on both machines."""

    HOSTS = ("node1", "node2")

    def __init__(self, network, folder: Path, **variables: str):
        folder.chmod(0o755)
        self.folder, self.processes = folder, []
        (folder / "bin").mkdir()
        shutil.copy(binary(), folder / "bin/lote")
        home = folder / "home"
        home.mkdir()
        home.chmod(0o777)
        hosts = [network.add(name) for name in self.HOSTS]
        ids = {name: new_user_id() for name in PEOPLE}
        self.machines = [Machine(host, folder, home, ids) for host in hosts]
        self.operator = {"PATH": f"{folder}/bin:{os.environ['PATH']}", "LOTE_LOG": "warn", "LOTE_GPUS": "2"}
        self.operator |= variables
        token = ""
        for line in lab_set_up():
            line = line.replace("/var/lib/lote", str(folder)).replace("lote1.…", token).split(" #")[0].strip()
            line = line.replace("node1", self.HOSTS[0])
            if line.startswith("export "):
                name, value = line.removeprefix("export ").split("=")
                self.operator[name] = value
            elif line.startswith("lote coordinator"):
                self.keep(self.machines[0], line)
            elif line.startswith("lote worker"):
                for machine in self.machines:
                    self.keep(machine, line.replace("/worker ", f"/w-{machine.host.name} "))
                # A worker is up before the coordinator has heard from it, and the pool waits only for those it knows.
                wait_for("both machines", lambda: len(self.sessions()) == len(self.machines))
            elif line.startswith("lote host trust"):
                for machine in self.machines:
                    self.operate(line.replace(self.HOSTS[0], machine.host.name))
            else:
                said = self.operate(line)
                token = next(iter(re.findall(r"^lote1\.\S+", said, re.MULTILINE)), token)

    def keep(self, machine: Machine, line: str) -> None:
        log = self.folder / f"{machine.host.name}-{line.split()[1]}.log"
        process = machine.start(line, log, self.operator)
        self.processes.append(process)

        def is_up() -> bool:
            assert process.is_running(), process.log_tail()
            return " is up" in log.read_text()

        wait_for(f"`{line}`", is_up, 60)

    def operate(self, line: str) -> str:
        done = self.machines[0].shell(line, environment=self.operator)
        assert done.returncode == 0, f"{line}: {done.stdout}{done.stderr}"
        return done.stdout

    def sessions(self) -> set[str]:
        return cli.sessions(json.loads(self.operate("lote status --output json")))

    def person(self, name: str, lines: str, machine: int = 1) -> tuple[int, str, str]:
        environment = {"PATH": self.operator["PATH"]}
        done = self.machines[machine].shell(lines, name, environment)
        return done.returncode, done.stdout, done.stderr

    def reader(self, line: str) -> str:
        """The shell of a user who follows a page of the manual."""
        return self.person("anna", line)[1]

    def close(self) -> None:
        for process in reversed(self.processes):
            process.stop()


@pytest.fixture
def lab(network, folder):
    lab = Lab(network, folder)
    try:
        yield lab
    finally:
        lab.close()


def test_people_share_two_machines(lab):
    pools = json.loads(lab.operate("lote pool list --output json"))["pools"]
    assert [(pool["id"], pool["currentDedicatedNodes"]) for pool in pools] == [("main", 2)]

    # Each line of the page, as it stands there, on the machine without a coordinator.
    follow("docs/guides/lab.md", lab.reader)
    assert lab.reader("lote whoami").startswith("anna, by the word of this machine")

    # What is whose: the outline for all, the rest for its owner, changes for its owner and the operator.
    code, _, complained = lab.person("ben", "lote job submit --id bens --wait -- echo secret")
    assert code == 0, complained
    assert lab.person("ben", "lote job cat bens", machine=0)[1] == "secret\n"
    jobs = json.loads(lab.person("cleo", "lote job list --output json")[1])["jobs"]
    (of_ben,) = [job for job in jobs if job["id"] == "bens"]
    with promise(RIGHTS_ARE_KEPT):
        assert of_ben["owner"] == "ben" and "secret" not in json.dumps(of_ben)
    for line in ("lote job cat bens", "lote job delete bens", "lote pool create own --machines"):
        code, said, complained = lab.person("cleo", line)
        with promise(RIGHTS_ARE_KEPT):
            assert code != 0 and "secret" not in said and ("`ben`" in complained or "operators" in complained), line
    assert lab.person("ben", "lote job set bens --share true")[0] == 0
    assert lab.person("cleo", "lote job cat bens")[1] == "secret\n"
    assert "bens" in lab.operate("lote job list --owner ben")

    # Ben fills the machines and has a long queue; Cleo has used nothing yet.
    assert lab.person("ben", "lote job submit --id long --array 1-500 -- sleep 0.5")[0] == 0
    wait_for("full machines", lambda: of_job(lab, "long")["running"] > 0, 30)
    code, _, complained = lab.person("cleo", "lote job submit --id new --wait -- true")
    assert code == 0, complained
    assert of_job(lab, "long")["active"] > 400, "she did not wait for his queue"
    assert lab.person("ben", "lote job cancel --mine")[0] == 0

    # Usage is what ran.
    wait_for("the end", lambda: of_job(lab, "long")["running"] == 0, 30)
    for line in lines_of("docs/guides/lab.md", "lote usage --since"):
        assert lab.person("cleo", line)[0] == 0, line
    tasks = json.loads(lab.operate("lote job tasks long --output json"))["tasks"]
    infos = [task["executionInfo"] for task in tasks if "startTime" in task["executionInfo"]]
    took = sum((time(info["endTime"]) - time(info["startTime"])).total_seconds() for info in infos)
    by_job = json.loads(lab.operate("lote usage --by job --output json"))["usage"]
    (of_long,) = [line for line in by_job if line["job"] == "long"]
    assert (of_long["person"], of_long["tasks"]) == ("ben", len(infos))
    assert abs(of_long["coreSeconds"] - took) <= 1, "each task had a core"
    by_person = json.loads(lab.operate("lote usage --output json"))["usage"]
    for person in PEOPLE:
        (line,) = [line for line in by_person if line["person"] == person]
        assert line["tasks"] == sum(line["tasks"] for line in by_job if line["person"] == person)


def test_a_person_runs_on_two_machines(lab):
    lab.operate(f"lote slurm install {lab.folder}/bin")
    home = lab.machines[0].home
    show = "echo $(id -un) $SLURMD_NODENAME $CUDA_VISIBLE_DEVICES"
    (home / "pair.sh").write_text(f"#!/bin/sh\n{show} > script.out\nsrun sh -c '{show}' | sort\n")
    code, _, complained = lab.person("anna", "sbatch --wait -N2 --gpus=2 --mem=200M -o pair.out pair.sh")
    assert code == 0, complained
    lines = (home / "pair.out").read_text().splitlines()
    assert lines == ["anna node1 0", "anna node2 0"] and (home / "script.out").read_text().strip() in lines

    # More tasks than one machine has cores are spread over both.
    tasks = len(os.sched_getaffinity(0)) + 1
    code, said, complained = lab.person("ben", f"srun -n{tasks} hostname")
    assert code == 0 and len(said.split()) == tasks and set(said.split()) == {"node1", "node2"}, complained

    code, said, complained = lab.person("cleo", "lote host list --output json")
    workers = [member for member in json.loads(said)["members"] if member["role"] == "worker"]
    assert [("2 GPUs" in worker["machine"], "addresses" in worker) for worker in workers] == [(True, False)] * 2

    # A longer time limit needs an operator, by whichever interface.
    lab.operate("lote pool set main --max-time 1h")
    job = lab.person("cleo", "sbatch --parsable --hold -t 10 --wrap true")[1].strip()
    assert lab.person("cleo", f"scontrol update job={job} TimeLimit=50")[0] == 0
    for line in (f"scontrol update job={job} TimeLimit=70", "lote pool set main --max-time none"):
        code, _, complained = lab.person("cleo", line)
        with promise(RIGHTS_ARE_KEPT):
            assert code != 0 and "operator" in complained, line


def time(text: str) -> datetime:
    return datetime.fromisoformat(text.replace("Z", "+00:00"))


def of_job(lab: Lab, job: str) -> dict:
    return json.loads(lab.operate(f"lote inspect job {job} --output json"))


def test_a_persons_schedule_runs_as_that_person_with_a_gpu(lab):
    (lab.machines[0].home / "nightly.sh").write_text("echo $(id -un) $CUDA_VISIBLE_DEVICES; exit 3\n")
    code, _, complained = lab.person("anna", "lote schedule create nightly --every 1d --gpus 1 -- sh nightly.sh")
    assert code == 0, complained

    lab.person("anna", "lote job wait nightly:job-1")
    assert lab.person("anna", "lote job cat nightly:job-1")[1] == "anna 0\n"
    lab.person("anna", "lote job retry nightly:job-1 --wait")
    assert lab.person("anna", "lote job cat nightly-job-1-retry-1")[1] == "anna 0\n"


def test_a_retry_with_more_gpus_notifies_its_owner_again(lab):
    for bring in ("never", "always"):
        lines = f"""
            mkdir {bring}; cd {bring}
            lote job submit --id {bring} --here --bring {bring} --notify 'echo "$(id -un) $LOTE_AFTER"' --gpus 1 \\
                -- sh -c '[ $CUDA_VISIBLE_DEVICES = 0,1 ]' >&2
            lote job wait {bring}-notify >&2; lote logs {bring}-notify
            lote job retry @last --gpus 2 --wait >&2
            lote job wait {bring}-notify >&2; lote logs {bring}-notify
        """
        code, printed, complained = lab.person("anna", lines)
        assert code == 0, complained
        first, second = printed.splitlines()
        assert second.startswith(f"anna {bring}: ") and second != first, complained
