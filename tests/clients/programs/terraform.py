"""Terraform keeps its state in Lote. It needs no provider for that, and no network but loopback.

The first argument is the program. Ends with an error at the first thing that is not as it should be.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import time
from pathlib import Path

from azure.storage.blob import BlobServiceClient

CONFIGURATION = """
terraform {
  backend "azurerm" {
    storage_account_name = "lote"
    container_name       = "tfstate"
    key                  = "prod.tfstate"
  }
}
variable "text" {}
resource "terraform_data" "example" {
  input            = var.text
  triggers_replace = var.text
  provisioner "local-exec" {
    command = "touch ../$TEXT.begun; [ $TEXT = two ] || until [ -e ../gate ]; do sleep 0.05; done"
    environment = { TEXT = var.text }
  }
}
output "text" { value = terraform_data.example.output }
"""

ENVIRONMENT = {
    **os.environ,
    "CHECKPOINT_DISABLE": "1",
    "TF_CLI_CONFIG_FILE": os.devnull,
}


def start(place: str, *words: str) -> subprocess.Popen[str]:
    command = [sys.argv[1], f"-chdir={place}", *words, "-no-color"]
    output = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    return subprocess.Popen(command, env=ENVIRONMENT, text=True, **output)


def end(process: subprocess.Popen[str]) -> str:
    said = process.communicate(timeout=90)[0]
    assert process.returncode == 0, said
    return said


def apply(text: str, *words: str) -> list[str]:
    return ["apply", "-auto-approve", "-input=false", f"-var=text={text}", *words]


def main() -> None:
    # The package finds the account in the name, which begins as in Azure.
    blobs = BlobServiceClient(os.environ["AZURE_STORAGE_BLOB_ENDPOINT"], credential=os.environ["AZURE_STORAGE_KEY"])
    container = blobs.create_container("tfstate")
    Path("one").mkdir()
    Path("one/main.tf").write_text(CONFIGURATION)
    end(start("one", "init", "-input=false"))
    shutil.copytree("one", "two")
    first = start("one", *apply("one"))
    while not Path("one.begun").exists():
        assert first.poll() is None, end(first)
        time.sleep(0.05)
    second = start("two", *apply("two", "-lock-timeout=60s"))
    assert second.stdout
    waits = second.stdout.readline()
    assert "Acquiring state lock" in waits, waits
    assert not Path("two.begun").exists()
    Path("gate").touch()
    end(first)
    said = second.communicate(timeout=90)[0]
    # The second gives up if it looks while the first has cleared the lock's metadata, but still holds the lease.
    if second.returncode != 0 and '"terraformlockid" was empty' in " ".join(said.split()):
        said = end(start("two", *apply("two")))
    else:
        assert second.returncode == 0, said
    # It knows what the first has done.
    assert "1 added, 0 changed, 1 destroyed" in said, said
    end(start("one", "destroy", "-auto-approve", "-input=false", "-var=text=two"))
    (state,) = container.list_blobs()
    assert state.lease.state == "available"
    assert b"terraform_data" not in container.download_blob(state.name).readall()


if __name__ == "__main__":
    main()
