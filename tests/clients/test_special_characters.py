"""Byte order marks in requests, and special characters in the names of files and folders."""

from __future__ import annotations

import re
import subprocess
from urllib.parse import urlsplit

import pytest
from lote_cluster import binary, wait_for

pytestmark = pytest.mark.once


def test_text_as_notepad_saves_it(raw, job):
    marked = b'\xef\xbb\xbf{"id": "from-notepad", "commandLine": "/bin/true"}\r\n'
    raw.send("POST", f"/jobs/{job.id}/tasks", body=marked).expect(201)
    wide = '{"id": "wide", "commandLine": "/bin/true"}'.encode("utf-16")
    refused = raw.send("POST", f"/jobs/{job.id}/tasks", body=wide)
    assert refused.status == 400 and "UTF-8" in refused.body.decode()


@pytest.mark.parametrize("name", ["a\\b.txt", "a b%20c.txt", "é?#&.txt", "+.txt"])
def test_a_file_that_is_listed_is_found_by_its_url(raw, job, name):
    task = job.run_shell(f'echo there > "{name}"')
    files = raw.send("GET", f"/jobs/{job.id}/tasks/{task.id}/files", {"recursive": "true"}).json()["value"]
    (file,) = [file for file in files if file["name"] == f"wd/{name}"]
    assert raw.send("GET", urlsplit(file["url"]).path).expect(200).body == b"there\n"


def test_the_line_to_paste_works_whatever_the_folder_is_called(own_cluster, tmp_path):
    cluster = own_cluster("paste", workers=1)
    cluster.data_dir = cluster.home / "Our 'own' $FARM"
    cluster.start()
    # Its settings are there a moment before it says so.
    said = re.compile(r"^Point a client at it with:(.*)$", re.MULTILINE)
    (line,) = wait_for("the line to paste", lambda: said.findall(cluster.log.read_text()))
    # From any other folder, `lote` finds the cluster as other clients do.
    script = f"{line}; {binary()} job list"
    done = subprocess.run(["bash", "-c", script], capture_output=True, text=True, cwd=tmp_path, check=False)
    assert done.returncode == 0 and done.stdout == "no jobs\n", done.stderr
