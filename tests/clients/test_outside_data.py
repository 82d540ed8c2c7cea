"""The manual's recipes for rclone, typed against a web server and an S3 bucket on this machine."""

from __future__ import annotations

import http.server
import os
import shutil
import subprocess
import sys
import threading
from pathlib import Path
from urllib.parse import urlsplit

import pytest
from lote_cluster import binary
from manual import lines_of

pytestmark = [pytest.mark.once, pytest.mark.skipif(not shutil.which("rclone"), reason="rclone is not installed")]

FROM_WEB = lines_of("docs/guides/stored-jobs.md", ":http:")
FROM_S3 = lines_of("docs/guides/stored-jobs.md", ":s3:")
ANSWERS = {
    "/scans/": '<a href="a.txt">a.txt</a>',
    "/scans/a.txt": "web",
    "/bucket": "<ListBucketResult><IsTruncated>false</IsTruncated><Contents><Key>b.txt</Key><Size>2</Size>"
    "<LastModified>2026-01-01T00:00:00Z</LastModified></Contents></ListBucketResult>",
    "/bucket/b.txt": "s3",
}


class Source(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        path = urlsplit(self.path).path
        body = ANSWERS.get(path, "").encode()
        self.send_response(200 if body else 404)
        self.send_header("Content-Type", "text/html" if path.endswith("/") else "text/plain")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        if self.command == "GET":
            self.wfile.write(body)

    def do_HEAD(self):
        self.do_GET()


@pytest.fixture
def source():
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Source) as server:
        threading.Thread(target=server.serve_forever).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()


@pytest.mark.parametrize(("block", "expected"), [(FROM_WEB, {"a.txt": "web"}), (FROM_S3, {"b.txt": "s3"})])
def test_rclone_copies_into_the_storage(cluster, source, unique, tmp_path, block, expected):
    box = unique("outside")
    settings = f"set -a; . {cluster.data_dir}/lote.env"
    script = "\n".join([settings, *block]).replace("https://example.org", source)
    script = script.replace("lote:scans", f"lote:{box}").replace("CONTAINER", box).replace("python3", sys.executable)
    environment = {
        "PATH": f"{Path(binary()).parent}:{os.environ['PATH']}",
        "HOME": str(tmp_path),
        "LOTE_DATA_DIR": str(cluster.data_dir),
        "AWS_EC2_METADATA_DISABLED": "true",
    }
    subprocess.run(["sh", "-ec", script], cwd=tmp_path, env=environment, check=True, timeout=100)

    cluster.lote("storage", "cp", f"lote:{box}", str(tmp_path / "back"))
    assert {path.name: path.read_text() for path in (tmp_path / "back").iterdir()} == expected
