"""A running personal queue that the tests of one file share."""

from __future__ import annotations

import json
import shlex

import pytest
from lote_cluster import wait_for

from harness.workstation import Desk, new_desk


@pytest.fixture(scope="module")
def queue():
    """A running queue with two GPUs."""
    with new_desk() as desk:
        desk("lote up --detach --gpus 2; lote run true")
        yield desk


@pytest.fixture
def ann(queue):
    yield queue
    queue("lote job cancel --all")


def in_terminal(ann: Desk, line: str) -> str:
    return ann(f"script -qec {shlex.quote(f'stty cols 200; {line}')} /dev/null")


def show(ann: Desk, job: str) -> dict:
    return json.loads(ann(f"lote job show {job} --output json"))


def start(ann: Desk, job: str, options: str, command: str) -> None:
    ann(f"lote submit --id {job} {options} {command}")
    wait_for(f"{job} to run", lambda: show(ann, job)["withRetries"]["standing"] == "running")
