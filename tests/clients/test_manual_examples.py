"""The worked pages of the manual, each on a fresh `lote up`. `tests/cluster/test_manual_examples_in_a_lab.py` runs them in a lab."""

from __future__ import annotations

import os
import shlex
import subprocess
from pathlib import Path

import pytest
from lote_cluster import Cluster, binary, wait_for
from transcript import Step, follow

pytestmark = pytest.mark.once


@pytest.fixture
def reader(tmp_path):
    cluster = Cluster("examples")

    def shell(line: str) -> str:
        variables = {"LOTE_DATA_DIR": str(cluster.data_dir), "PATH": f"{binary().parent}:{os.environ['PATH']}"}
        return subprocess.check_output(["sh", "-c", line], cwd=tmp_path, env=os.environ | variables, text=True)

    try:
        cluster.start()
        yield shell
    finally:
        cluster.remove()


def test_a_wrong_page_is_noticed():
    step = Step("lote job list", ["a  done  3  12 ms", "b …"])
    assert step.agrees_with("JOB\na done 3 1.5 s\nb failed\n", 0)
    assert not step.agrees_with("a done 3 12 ms\nb failed\n", 1)
    assert not step.agrees_with("a done 4 12 ms\nb failed\n", 0)
    assert not step.agrees_with("b failed\na done 3 12 ms\n", 0)


def test_a_page_for_a_terminal_is_not_satisfied_by_a_pipe():
    step = Step("lote wait fit", ["job @2 fit: done"], in_terminal=True)
    assert step.agrees_with("job @2 fit: done\n", 0)
    assert not step.agrees_with("job fit-1a2b3c4d: done\n", 0)


def test_a_pipeline(reader):
    follow("docs/guides/pipeline.md", reader)


def test_a_pipeline_on_stored_files(reader):
    follow("docs/guides/stored-jobs.md", reader)


def test_a_chain_of_jobs(reader):
    follow("docs/guides/dependencies-and-retries.md", reader)


def test_slurms_commands(reader):
    follow("docs/guides/coming-from-slurm.md", lambda line: reader(f"export HOME=$PWD; {line}"), until="## Dask")


def test_a_stored_file_moves_on_while_another_is_still_in_the_first_stage(reader, gate):
    reader("printf 'name\\nslow\\nquick\\n' >names.csv; mkdir raw; touch raw/slow raw/quick")
    reader("lote storage cp raw lote:raw")
    stage = "lote submit --table names.csv --store '{name}.out'"
    reader(
        f"{stage} --id first --input 'lote:raw/{{name}}' --store-in lote:first "
        f"--shell 'test {{name}} = quick || {{ {gate.wait}; }}; echo one >{{name}}.out'"
    )
    reader(
        f"{stage} --id second --after first:each --input 'in=lote:first/{{name}}.out' --store-in lote:second "
        "--shell 'sed s/one/two/ in/{name}.out >{name}.out'"
    )

    # The container appears only with its first result, and cannot be listed before that.
    wait_for("the quick file's result", lambda: "quick.out" in reader("lote storage ls lote:second || true"), 60)
    assert "slow.out" not in reader("lote storage ls lote:first")

    gate.open()
    assert reader("lote wait second >&2; lote storage cp lote:second out >&2; cat out/*") == "two\ntwo\n"
    assert "state: current" in reader("lote show lote:second/slow.out")


def test_an_autoscale_formula(reader):
    formula = """
        load = max($PendingTasks.GetSample(5 * TimeInterval_Minute, 0), 0);
        $TargetDedicatedNodes = min(20, ceil(load / $TaskSlotsPerNode));
        $NodeDeallocationOption = taskcompletion;
    """
    reader("lote submit --pool elastic --id late true")
    reader(f"lote pool create elastic --autoscale {shlex.quote(formula)} --wait")
    reader("lote wait late")


def test_files_and_rows(reader):
    follow("docs/guides/sweeps.md", reader, in_terminal=True, until="## A parameter sweep")


def test_simulating_a_cluster(tmp_path):
    """In a personal queue, with a stand-in for cargo, because xtask has built the simulator."""
    (tmp_path / "cargo").write_text("#!/bin/sh\n")
    (tmp_path / "cargo").chmod(0o755)
    path = f"{tmp_path}:{binary().parent}:{os.environ['PATH']}"
    variables = os.environ | {"PATH": path, "LOTE_BATCH_PORT": "0", "LOTE_BLOB_PORT": "0"}

    def shell(line: str) -> str:
        return subprocess.check_output(["sh", "-ec", line], cwd=tmp_path, env=variables, text=True)

    try:
        shell("lote up --detach; lote submit --array 1-48 --wait true")
        follow("docs/development/simulating.md", shell)
    finally:
        shell("lote down --force")
    assert "<svg" in (tmp_path / "report.html").read_text()


@pytest.mark.timeout(600)
def test_python_sweep(reader):
    follow("docs/guides/sweeps.md", reader, in_terminal=True)


@pytest.mark.timeout(600)
@pytest.mark.skipif("LOTE_SLURM_PYTHON" not in os.environ, reason="LOTE_SLURM_PYTHON is not set")
def test_python_tools(reader, monkeypatch):
    monkeypatch.setenv("PATH", str(Path(os.environ["LOTE_SLURM_PYTHON"]).parent), prepend=":")
    follow("docs/guides/coming-from-slurm.md", reader, until="## Snakemake")
