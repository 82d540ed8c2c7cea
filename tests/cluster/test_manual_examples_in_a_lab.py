"""The worked pages of the manual, followed by an ordinary user on the cluster of `docs/guides/lab.md`."""

from __future__ import annotations

import shlex
import shutil
from contextlib import closing

import pytest
import runtimes
from gpu_lab import GpuLab
from manual import lines_of
from multi_user_lab import Lab
from transcript import follow

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(300)]


class NosuidLab(Lab):
    """Mounts each worker's folder as its systemd service does."""

    def keep(self, machine, line: str) -> None:
        if line.startswith("lote worker"):
            data = self.folder / f"w-{machine.host.name}"
            data.mkdir()
            line = "env sh -ec " + shlex.quote(f"mount --bind -o nosuid {data} {data}; exec {line}")
        super().keep(machine, line)


@pytest.fixture
def podman(tmp_path):
    try:
        yield from runtimes.podman(tmp_path)
    except runtimes.Unusable as reason:
        pytest.skip(f"no containers with podman: {reason}")


def test_gpus_and_pipelines(network, folder):
    with closing(GpuLab(network, folder)) as lab:
        follow("docs/guides/resources.md", lab.reader, in_terminal=True, until="## Docker")
        follow("docs/guides/pipeline.md", lab.reader)
        follow("docs/guides/stored-jobs.md", lab.reader)


@pytest.mark.skipif(not shutil.which("mpicc"), reason="there is no MPI")
def test_mpi(network, folder):
    with closing(Lab(network, folder)) as lab:
        follow("docs/guides/coming-from-slurm.md", lab.reader, since="## MPI", until="## Training")


@pytest.mark.skipif(not shutil.which("torchrun"), reason="PyTorch's torchrun is not on the PATH")
def test_training(network, folder):
    with closing(Lab(network, folder)) as lab:
        follow("docs/guides/coming-from-slurm.md", lab.reader, since="## Training")


def test_containers(podman, network, folder):
    # The machines reach no registry, so the tests' own image of busybox gets the page's name.
    podman.call("tag", runtimes.IMAGE, "docker.io/library/busybox").check_returncode()
    variables = podman.environment | {"PATH": f"{folder}/bin:{runtimes.PATH}"}
    with closing(NosuidLab(network, folder, **variables)) as lab:
        lab.operate(*lines_of("docs/guides/resources.md", "--allow-images"))
        follow("docs/guides/resources.md", lab.reader, since="## Docker")
