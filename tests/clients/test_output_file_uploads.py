"""Uploads of output files: every matching file arrives, or the task fails and names the missing one."""

from __future__ import annotations

import base64
import json
import random
import sys
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest
from blobs import Blobs
from jobs import failure_of, shell
from sdk import Output

pytestmark = pytest.mark.once

#: Makes a tree in the task's directory and tells the content of each of its files by the name that a blob has for it.
TREE = """
import json, os, random
rng = random.Random(int(os.environ["SEED"]))
parts = [b"a", b"b c", b"d" * 100, "größe".encode(), b"gr\\xf6\\xdfe", b"100%", b"x.csv", b"\\xe2\\x82"]
shown = lambda path: "/".join(
    "".join(c if not 0xDC80 <= ord(c) <= 0xDCFF else "%%%02X" % (ord(c) - 0xDC00) for c in os.fsdecode(part))
    for part in path.split(b"/")
)
made = {}
elsewhere = os.fsencode(os.environ["AZ_BATCH_TASK_DIR"]) + b"/elsewhere"
os.mkdir(elsewhere)
for number in range(40):
    path = b"/".join(rng.choice(parts) for _ in range(rng.choice([1, 2, 3, 20])))
    try:
        os.makedirs(b"out/" + os.path.dirname(path), exist_ok=True)
        if rng.random() < 0.2:
            target = elsewhere + b"/%d" % number
            open(target, "w").write(str(number))
            os.symlink(target, b"out/" + path)
        else:
            open(b"out/" + path, "x").write(str(number))
    except OSError:
        continue  # the name is taken, by a file or a directory
    made[shown(path)] = str(number)
print(json.dumps(made))
"""


def python(script: str) -> str:
    """A command line that runs the script, whatever is in it."""
    code = base64.b64encode(script.encode()).decode()
    return f"{sys.executable} -c \"import base64; exec(base64.b64decode('{code}'))\""


def test_what_matched_is_what_arrived(job, container):
    seeds = [random.randrange(1 << 32) for _ in range(6)]
    for seed in seeds:
        output = Output("out/**/*", container.url("rcw"), f"of-{seed}")
        task = job.run(python(TREE), id=f"t-{seed}", outputs=[output], environment={"SEED": str(seed)})
        made = json.loads(job.succeeded(task))
        names = container.names(f"of-{seed}/")
        found = {name.removeprefix(f"of-{seed}/"): container.get(name).decode() for name in names}
        assert len(made) > 10 and found == made, f"seed {seed}"


def test_a_file_that_cannot_be_named_by_a_path_is_no_success(job, container):
    """Deeper than any path: nobody could read it."""
    deep = """
import os
for _ in range(60):
    os.mkdir("d" * 100)
    os.chdir("d" * 100)
open("x.csv", "w").write("42")
"""
    task = job.run(python(deep), outputs=[Output("**/*.csv", container.url("rcw"))])
    details = failure_of(task, "FileUploadMiscError")
    assert details["FilePattern"] == "**/*.csv"
    assert "was not uploaded" in job.read(task.id, "fileuploaderr.txt").decode()


def test_no_output_is_lost_to_another(job, container):
    """A path that ends in a slash is a directory. Of two files to one name the last one stays, and the other has to be elsewhere."""
    url = container.url("rcw")
    task = job.run(
        shell("echo out; echo err >&2"), outputs=[Output(f"../std{one}.txt", url, "logs/") for one in ("out", "err")]
    )
    job.succeeded(task)
    assert container.contents() == {"logs/stdout.txt": b"out\n", "logs/stderr.txt": b"err\n"}
    task = job.run(shell("echo 1 > a; echo 2 > b"), outputs=[Output(name, url, "same") for name in ("a", "b")])
    assert failure_of(task, "FileUploadMiscError")["FilePath"].endswith("/wd/a")
    assert container.get("same") == b"2\n"
    outputs = [Output(name, url, "same") for name in ("a", "b", "*")]
    task = job.run(shell("echo 1 > a; echo 2 > b"), outputs=outputs)
    job.succeeded(task)
    assert (container.get("same"), container.get("same/a")) == (b"2\n", b"1\n")
    assert "has replaced" in job.read(task.id, "fileuploaderr.txt").decode()


def test_containers_with_folder_markers(sdk, job, container):
    """Many tools make an empty blob for each folder."""
    for name, content in {"run": b"", "run/frames": b"", "run/frames/0001.exr": b"one", "run-2": b""}.items():
        container.put(name, content)
    everything = sdk.resource_file(storage_container_url=container.url("rl"))
    task = job.run(shell("cat run/frames/0001.exr; test -f run-2"), resource_files=[everything])
    assert job.succeeded(task) == "one"


def add_with_headers(job, script: str, output: Output, headers: dict[str, str]) -> None:
    models = job.sdk.models
    file = job.sdk.output_file(output)
    file.destination.container.upload_headers = [
        models.HttpHeader(name=name, value=value) for name, value in headers.items()
    ]
    job.sdk.client.task.add(job.id, models.TaskAddParameter(id="t", command_line=shell(script), output_files=[file]))


def test_an_upload_gets_its_tags_and_ignores_unknown_headers(job, container):
    headers = {"Metadata": "true", "x-ms-tags": "stage=first%20draft&run=7", "x-ms-meta-by": "ann"}
    script = "echo a >small.bin; head -c 300000 /dev/zero >large.bin"
    add_with_headers(job, script, Output("*.bin", container.url("rcwt")), headers)

    task = job.completed("t")
    job.succeeded(task)
    assert [header.name for header in task.output_files[0].destination.container.upload_headers] == list(headers)

    for name in ("small.bin", "large.bin"):
        blob = container.client.get_blob_client(name)
        assert blob.get_blob_tags() == {"stage": "first draft", "run": "7"}
        assert blob.get_blob_properties().metadata == {"by": "ann"}


def test_small_and_large_files_get_their_properties_in_other_storage(job, own_cluster):
    headers = {"Content-Type": "text/csv", "Content-Language": "de", "Cache-Control": "no-store"}
    script = "echo a >small.csv; head -c 17M /dev/zero >large.csv"

    with Blobs(own_cluster("outside", workers=1).start()).new_container("results") as outside:
        add_with_headers(job, script, Output("*.csv", outside.url("rcw")), headers)
        job.succeeded(job.completed("t"))

        for name in ("small.csv", "large.csv"):
            stored = outside.client.get_blob_client(name).get_blob_properties().content_settings
            assert [stored.content_type, stored.content_language, stored.cache_control] == list(headers.values())


def test_an_ignored_header_is_not_sent_to_other_storage(job):
    received = {}

    class Storage(BaseHTTPRequestHandler):
        def do_PUT(self):
            self.rfile.read(int(self.headers["Content-Length"]))
            received.update((name.lower(), value) for name, value in self.headers.items())
            self.send_response(201)
            self.end_headers()

    with HTTPServer(("127.0.0.1", 0), Storage) as server:
        server.timeout = 30
        output = Output("a", f"http://127.0.0.1:{server.server_port}/account/box?sig=any", "a")
        add_with_headers(job, "echo a >a", output, {"X-Unknown": "1", "x-ms-tags": "run=7"})
        server.handle_request()

    job.succeeded(job.completed("t"))
    assert received["x-ms-tags"] == "run=7" and "x-unknown" not in received
