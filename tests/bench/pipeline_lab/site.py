"""The network, the folder and the task script of one run, which are the same for every system that is measured."""

from __future__ import annotations

import json
import os
import shlex
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from rig import names, network
from rig.network import Host, Network

from pipeline_lab.workloads import SLOWDOWN, Stage, Task, Workload, container_of, path_of

#: An Ethernet frame of 1514 bytes carries 1448 bytes of a TCP stream.
FRAME_OVERHEAD = 1514 / 1448

TASK_SCRIPT = """\
# task.sh STAGE NAME checks the task's inputs, and makes its results while it sleeps.
site=${0%/*}
. "$site/tasks/$1/$2"
read -r machine </proc/sys/kernel/hostname
[ "$machine" != "$slow_worker" ] || seconds=$slow_seconds
for file in $inputs; do
    [ "$(stat -Lc %s "${file%=*}")" = "${file#*=}" ] || { echo "${file%=*} is missing or incomplete" >&2; exit 1; }
done

start=$EPOCHREALTIME
{
    [ -z "$folders" ] || mkdir -p $folders
    for file in $outputs; do head -c "${file#*=}" /dev/urandom >"${file%=*}"; done
} &
sleep "$seconds"
wait
echo "$start $EPOCHREALTIME" >>"$site/marks"
"""


@dataclass(frozen=True, order=True)
class Computation:
    start: float
    end: float


class Site:
    def __init__(self, network: Network, folder: Path, workload: Workload):
        self.network = network
        self.folder = folder
        self.workload = workload
        #: Has the original files, in a folder for each container.
        self.files = folder / "files"

        (folder / "task.sh").write_text(TASK_SCRIPT)
        for stage in workload.stages:
            (folder / "tasks" / stage.name).mkdir(parents=True)
            for task in stage.tasks:
                (folder / "tasks" / stage.name / task.name).write_text(self._variables(task))

        for name in workload.originals():
            (self.files / name).parent.mkdir(parents=True, exist_ok=True)
            (self.files / name).write_bytes(os.urandom(workload.sizes[name]))

    def _variables(self, task: Task) -> str:
        def with_sizes(files: list[str]) -> str:
            return " ".join(f"{path_of(name)}={self.workload.sizes[name]}" for name in files)

        variables = {
            "inputs": with_sizes(task.inputs),
            "outputs": with_sizes(task.outputs),
            "folders": " ".join({os.path.dirname(path_of(name)) for name in task.outputs}),
            "seconds": task.seconds,
            "slow_seconds": task.seconds * SLOWDOWN,
            "slow_worker": self.workload.slow_worker,
        }
        return "".join(f"{name}={shlex.quote(str(value))}\n" for name, value in variables.items())

    def command(self, stage: Stage, task: str) -> str:
        return f"bash {self.folder}/task.sh {stage.name} {task}"

    def upload_command(self) -> str:
        """The line that stores the original files in Lote."""
        containers = sorted({container_of(name) for name in self.workload.originals()})
        return "; ".join(f"lote storage cp {self.files / name} lote:{name}" for name in containers)

    def machine_setup(self, host: Host) -> str:
        """Shell commands that give new mount and UTS namespaces the identity of a separate machine."""
        identity = self.folder / f"{host.name}.id"
        identity.write_text(os.urandom(16).hex() + "\n")
        known = self.folder / f"{host.name}.hosts"
        others = "".join(f"{other.address} {other.name}.test {other.name}\n" for other in self.network.hosts.values())
        known.write_text(f"127.0.0.1 localhost\n{others}")

        mounts = f"mount --bind {identity} /etc/machine-id; mount --bind {known} /etc/hosts"
        return f"hostname {host.name}; {mounts}; mount -t tmpfs -o mode=755 none /run;"

    def computations(self) -> list[Computation]:
        """In the order of their starts. Fails unless each task has run once."""
        lines = (self.folder / "marks").read_text().splitlines()
        assert len(lines) == len(self.workload.tasks()), f"{len(lines)} of {len(self.workload.tasks())} tasks ran"
        return sorted(Computation(*map(float, line.split())) for line in lines)


@contextmanager
def new_site(workload: Workload) -> Iterator[Site]:
    folder = names.temporary_folder() / names.new_prefix()
    folder.mkdir()
    try:
        # The disk is not the subject.
        network.run("mount", "-t", "tmpfs", "-o", "mode=755", "none", str(folder))
        with Network() as links:
            yield Site(links, folder, workload)
    finally:
        names.remove_folder(folder)


def limit_link(host: Host, bytes_per_second: float) -> None:
    """Unlike `Network.slow`, this allows hardly any burst, which would favour a transfer that finds the link idle."""
    bits_per_second = int(bytes_per_second * FRAME_OVERHEAD * 8)
    burst_bytes = int(bytes_per_second / 100) + 8192
    bucket = f"tbf rate {bits_per_second}bit burst {burst_bytes} latency 20ms".split()
    for namespace, device in [(host.namespace, "eth0"), (host.network.bridge, host.port)]:
        network.run("tc", "-n", namespace, "qdisc", "replace", "dev", device, "root", *bucket)


def link_bytes(hosts: list[Host], direction: str) -> int:
    """The bytes that hosts have received (`rx`) or sent (`tx`), with the headers of their packets."""
    links = [json.loads(host.ip("-json", "-statistics", "link", "show", "eth0"))[0] for host in hosts]
    return sum(link["stats64"][direction]["bytes"] for link in links)
