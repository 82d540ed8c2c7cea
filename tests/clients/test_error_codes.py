"""With `--output json`, errors have stable codes. The Python module decides by them."""

from __future__ import annotations

import json
import logging
import os

import pytest
from lote import LoteError
from lote._command import Command
from lote._messages import Note, read_messages
from lote_cluster import binary
from typed import typed

pytestmark = pytest.mark.once


@pytest.fixture
def lote(cluster, tmp_path):
    return typed(cluster.data_dir, tmp_path)


@pytest.fixture
def held_job(cluster, lote, unique):
    """A job that does not run in a snapshot."""
    job = unique("held")
    assert lote("job", "submit", "--id", job, "--pool", "none", "--hold", "true")[0] == 0
    yield job
    cluster.lote("job", "delete", job)


def reported_errors(complaint: str) -> list[dict]:
    return [json.loads(line)["error"] for line in complaint.splitlines() if line.startswith("{")]


def test_a_failing_command_adds_one_line_with_a_code_and_changes_nothing_else(lote, held_job):
    for words, expected in [
        (["job", "show", "missing"], "JobNotFound"),
        (["job", "tasks", "missing"], "JobNotFound"),
        (["job", "pull", "missing"], "JobNotFound"),
        (["job", "wait", "@999999"], "JobNotFound"),
        (["inspect", "pool", "missing"], "PoolNotFound"),
        (["job", "pull", held_job], "NoSnapshot"),
        (["job", "wait", held_job], "JobHeld"),
        (["job", "list", "--data-dir", "nowhere"], "ClusterNotFound"),
        (["job", "list", "--data-dir", "."], "ClusterUnreachable"),
        (["job", "list", "--no-such-option"], "InvalidArguments"),
        (
            ["submit", "--pool", "none", "--store", "x", "--store-in", "abc/def", "--shell", "true"],
            "InvalidPropertyValue",
        ),
        (["job", "set", held_job], "Failed"),
    ]:
        text_code, _, text = lote(*words)
        code, said, complaint = lote(*words, "--output", "json")

        assert (code, said) == (text_code, "") and code != 0, words
        assert reported_errors(text) == []
        (error,) = reported_errors(complaint)
        assert error["code"] == expected and error["message"] in text, (words, complaint)
        assert complaint.splitlines()[0] == text.splitlines()[0]


def test_a_command_for_several_jobs_reports_each_failure_with_its_job(lote, held_job):
    code, said, complaint = lote("job", "hold", "missing", held_job, "absent", "--output=json")

    assert code == 1 and list(json.loads(said).values()) == [[held_job]]
    errors = [(error["code"], error["job"]) for error in reported_errors(complaint)]
    assert errors == [("JobNotFound", "missing"), ("JobNotFound", "absent")]


def test_the_python_module_gets_the_codes(cluster, held_job, tmp_path, monkeypatch, caplog):
    (tmp_path / "lote").symlink_to(binary())
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    command = Command(cluster.data_dir)

    for words, expected in [
        (["show", "missing"], "JobNotFound"),
        (["cancel", "missing"], "JobNotFound"),
        (["pull", held_job], "NoSnapshot"),
    ]:
        with pytest.raises(LoteError) as raised:
            command.job(*words)
        assert raised.value.code == expected
        assert "{" not in str(raised.value)

    with caplog.at_level(logging.WARNING, "lote"):
        submitted = json.loads(command.submit(["--pool=none", "true"]))
    command.job("delete", submitted["job"])
    assert any(message.startswith("lote: there is no pool `none` yet; ") for message in caplog.messages)


def test_a_code_counts_more_than_a_sentence():
    reworded = 'lote: it is gone\n{"error":{"code":"JobNotFound","message":"it is gone"}}\n'
    assert (read_messages(reworded).error_code, read_messages(reworded).text) == ("JobNotFound", "lote: it is gone")

    misleading = 'lote: there is no job manager\n{"error":{"code":"Failed","message":"there is no job manager"}}\n'
    assert read_messages(misleading).error_code == "Failed"

    notes = 'lote: fetch them\n{"note":{"code":"ResultsNeedPull","message":"fetch them"}}\nlote: see `lote job pull`\n'
    assert read_messages(notes).notes == [Note("fetch them", "ResultsNeedPull"), Note("see `lote job pull`", None)]
