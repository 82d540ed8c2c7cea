"""Terraform keeps and locks its state in Lote, and its provider `azurerm` manages a pool."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from lote_cluster import binary
from manual import lines_of

DOMAIN = "core.lote.example"
TERRAFORM = shutil.which("terraform")
#: Where conda-forge's `terraform-provider-azurerm` is, if it is installed beside Terraform.
PLUGINS = Path(TERRAFORM or "/bin/terraform").parents[1] / "plugins"

pytestmark = [
    pytest.mark.once,
    pytest.mark.skipif(TERRAFORM is None, reason="there is no terraform"),
    pytest.mark.skipif(os.getuid() != 0, reason="only root can give it a network of its own"),
]

# What it does not find there, it would ask of Microsoft's hosts.
ALONE = 'ip link set lo up && mount --bind hosts /etc/hosts && exec "$@"'


def test_terraform_keeps_its_state(tmp_path):
    (tmp_path / "hosts").write_text(f"127.0.0.1 localhost lote.blob.{DOMAIN} lote.batch.{DOMAIN}\n")
    program = Path(__file__).parent / "programs/terraform.py"
    command = [str(binary()), "up", "--tls", "--domain", DOMAIN, "--task-users=worker", "--data-dir", "data", "--"]
    variables, start = lines_of("docs/guides/azure.md", "terraform init")
    assert start == "terraform init"
    command += ["sh", "-c", f'{variables}\nexec "$@"', "sh", sys.executable, str(program), str(TERRAFORM)]
    apart = ["unshare", "--net", "--mount", "sh", "-c", ALONE, "sh"]
    done = subprocess.run([*apart, *command], cwd=tmp_path, capture_output=True, text=True, timeout=100, check=False)
    assert done.returncode == 0, done.stderr


PROVIDER_STEPS = """
terraform init -plugin-dir="$PLUGINS"
for nodes in 1 2; do
    terraform apply -auto-approve -var nodes=$nodes
    lote pool list --output json > $nodes.json
done
terraform plan -detailed-exitcode -var nodes=2
terraform destroy -auto-approve -var nodes=2
lote pool list --output json > destroyed.json
"""


@pytest.mark.timeout(400)
@pytest.mark.skipif(not any(PLUGINS.glob("*/hashicorp/azurerm")), reason="there is no terraform-provider-azurerm")
def test_the_provider_creates_resizes_and_destroys_a_pool(tmp_path):
    (tmp_path / "hosts").write_text("127.0.0.1 localhost\n")
    shutil.copy(Path(__file__).parent / "programs/pool.tf", tmp_path)
    *variables, last = lines_of("docs/guides/azure.md", "ARM_RESOURCE_PROVIDER_REGISTRATIONS")
    assert last == "terraform apply"

    command = ["unshare", "--net", "--mount", "sh", "-c", ALONE, "sh"]
    command += [binary(), "up", "--tls", "--", "sh", "-ec", "\n".join([*variables, PROVIDER_STEPS])]
    environment = os.environ | {
        "CHECKPOINT_DISABLE": "1",
        "PATH": f"{binary().parent}:{os.environ['PATH']}",
        "PLUGINS": str(PLUGINS),
    }
    subprocess.run(command, cwd=tmp_path, env=environment, stdin=subprocess.DEVNULL, timeout=380, check=True)

    for step, targets in [("1", [1]), ("2", [2]), ("destroyed", [])]:
        pools = json.loads((tmp_path / f"{step}.json").read_text())["pools"]
        assert [pool["targetDedicatedNodes"] for pool in pools] == targets
