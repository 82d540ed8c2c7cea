"""A user's container reaches only the GPUs and directories of its own job. The GPUs of each maker are stand-ins."""

from __future__ import annotations

import json
import os
import subprocess
from pathlib import Path

import pytest
import runtimes
from harness.promises import RIGHTS_ARE_KEPT, promise
from harness.signed_in import Person
from harness.unix_users import new_user_id
from lote_cluster import Cluster, wait_for
from raw import RawBatch

pytestmark = [pytest.mark.once, pytest.mark.skipif(os.geteuid() != 0, reason="it mounts folders")]

#: Runs in a mount namespace of its own. No real GPU has these device numbers.
MACHINE = r"""
mount --bind -o nosuid "$1" "$1"; cd "$1"; shift
mkdir dev; mount -t tmpfs -o mode=755 tmpfs dev; mkdir -m 1777 dev/shm; mkdir dev/dri
cp -a /dev/null /dev/zero /dev/urandom /dev/random /dev/fd dev; mount --bind dev /dev
mount -t tmpfs tmpfs /run; mount -t tmpfs tmpfs /sys/class
if [ -d cdi ]; then
    cp -r cdi /run; mknod /dev/dri/card0 c 195 201; mknod /dev/dri/card1 c 195 200
else
    mknod /dev/kfd c 1 3
    for n in 200 201; do
        node=/sys/class/kfd/kfd/topology/nodes/$n; mkdir -p $node; mknod /dev/dri/renderD$n c 226 $n
        printf 'simd_count 1\ndrm_render_minor %s\n' $n > $node/properties
        card=/sys/class/drm/renderD$n/device; mkdir -p $card; echo 0 > $card/gpu_busy_percent
    done
fi
exec "$@"
"""
SECOND_GPU = {"nvidia": "card1", "amd": "renderD201"}


class Machine(Cluster):
    def command(self) -> list[str]:
        return ["unshare", "--mount", "sh", "-ec", MACHINE, "sh", str(self.home), *super().command()]

    def add_nvidia(self) -> None:
        source = Path(__file__).parents[1] / "cluster/nvml.c"
        subprocess.run(["cc", "-shared", "-fPIC", "-o", self.home / "libnvidia-ml.so.1", source], check=True)
        self.variables |= {"LD_LIBRARY_PATH": str(self.home), "STAND_IN": str(self.home)}
        # The runtime knows the cards only by their UUIDs.
        (self.home / "named").write_text("1")
        devices = [
            {"name": f"GPU-{n}abc", "containerEdits": {"deviceNodes": [{"path": f"/dev/dri/card{n}"}]}} for n in "01"
        ]
        (self.home / "cdi").mkdir()
        described = {"cdiVersion": "0.5.0", "kind": "nvidia.com/gpu", "devices": devices}
        (self.home / "cdi/nvidia.json").write_text(json.dumps(described))


@pytest.fixture
def podman(tmp_path):
    try:
        yield from runtimes.podman(tmp_path)
    except runtimes.Unusable as reason:
        pytest.skip(f"no containers with podman: {reason}")


@pytest.fixture
def cluster(podman, maker):
    cluster = Machine("gpus", workers=1, cores=4, variables=podman.environment | {"LOTE_TASK_USERS": "people"})
    cluster.home.chmod(0o755)
    try:
        if maker == "nvidia":
            cluster.add_nvidia()
        cluster.start()
        cluster.lote("pool", "create", "model", "--machines", "--wait")
        operator = RawBatch(cluster.endpoints)
        model = operator.send("GET", "/pools/model").json()
        pool = {name: model[name] for name in ("vmSize", "virtualMachineConfiguration", "taskSlotsPerNode")}
        pool["virtualMachineConfiguration"]["containerConfiguration"] = {"type": "dockerCompatible"}
        operator.send("POST", "/pools", body=pool | {"id": "p"}).expect(201)
        yield cluster
    finally:
        cluster.remove()


def run(person, name: str, line: str, options: str = "", gpus: int = 0) -> str:
    """Returns the output of a container."""
    settings = {"imageName": runtimes.IMAGE, "containerRunOptions": options}
    task = {"id": "t", "commandLine": f"/bin/sh -c '{line}'", "containerSettings": settings}
    person.send("POST", "/jobs", {"id": name, "poolInfo": {"poolId": "p"}}).expect(201)
    if gpus:
        person.send("POST", f"/lote/jobs/{name}/needs", {"needs": {"gpus": {"count": gpus}}}).expect(200)
    person.send("POST", f"/jobs/{name}/tasks", task).expect(201)
    code, *said = person("job", "wait", name)
    assert code == 0, said
    return person("job", "cat", name, "t")[1]


@pytest.mark.parametrize("maker", SECOND_GPU)
def test_a_container_reaches_only_what_its_job_holds(cluster, maker, tmp_path, gate):
    anna, ben = (Person(cluster, tmp_path, name, new_user_id()) for name in ("anna", "ben"))
    line = f"echo secret > notes; echo $PWD $ROCR_VISIBLE_DEVICES; {gate.wait}"
    code, *said = anna("job", "submit", "--id", "hers", "--pool", "p", "--gpus", "1", "--", "sh", "-c", line)
    assert code == 0, said
    folder, *named = wait_for("her task", lambda: anna("job", "cat", "hers", "1")[1]).split()
    assert named == (["0"] if maker == "amd" else [])

    looks = f"ls /dev/dri; cat {folder}/notes; echo own > made; cat made"
    with promise(RIGHTS_ARE_KEPT):
        assert run(ben, "none", looks) == "own\n"
        assert run(ben, "one", looks, "--gpus all", gpus=1).split() == [SECOND_GPU[maker], "own"]
    left = run(anna, "contained", "echo secret > notes; pwd").strip()
    with promise(RIGHTS_ARE_KEPT):
        assert "Permission denied" in ben("run", "--pool", "p", "--", "cat", f"{left}/notes")[2]
        assert run(ben, "reads", f"cat {left}/notes; echo end") == "end\n"
