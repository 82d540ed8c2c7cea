"""`lote storage ls`, `cp`, `rm` and `link`: files on the cluster without a package."""

from __future__ import annotations

import http.client
import http.server
import json
import os
import subprocess
import threading
import urllib.error
import urllib.request
from pathlib import Path
from unittest.mock import ANY
from urllib.parse import urlsplit

import pytest
from azure.storage.blob import BlobServiceClient
from harness.promises import RIGHTS_ARE_KEPT, promise
from harness.relays import trusted_server
from lote_cluster import Endpoints, binary

pytestmark = pytest.mark.once

MIB = 1 << 20


@pytest.fixture
def storage(cluster, tmp_path):
    """Runs a command in a folder of its own; gives its answer as JSON, or what it says if it fails."""

    def run(*words: str, code: int = 0):
        command = [binary(), "storage", *words, "--output", "json", "--data-dir", str(cluster.data_dir)]
        done = subprocess.run(
            command, cwd=tmp_path, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=100, check=False
        )
        assert done.returncode == code, done.stderr
        return json.loads(done.stdout) if code == 0 else done.stderr

    run.folder = tmp_path
    return run


def files(folder: Path) -> dict[str, bytes]:
    return {str(path.relative_to(folder)): path.read_bytes() for path in folder.rglob("*") if path.is_file()}


def test_a_folder_goes_up_and_down(storage, unique):
    box = unique("folder-up")
    up = storage.folder / "up"
    (up / "sub").mkdir(parents=True)
    (up / "a").write_text("a")
    (up / "sub/ü b").write_text("b")
    assert storage("cp", "up", f"{box}/in") == {"files": 2, "bytes": 2, "same": 0}
    (up / "a").write_text("changed")
    assert storage("cp", "./up", f"{box}/in") == {"files": 1, "bytes": 7, "same": 1}
    assert storage("ls", f"{box}/in") == [
        {"name": "a", "bytes": 7, "files": 1, "modified": ANY},
        {"name": "sub/", "bytes": 1, "files": 1, "modified": ANY},
    ]
    assert storage("cp", f"{box}/in", "./down")["files"] == 2
    assert files(storage.folder / "down") == files(up)
    assert storage("cp", f"{box}/in", "./down")["same"] == 2
    # A file that is replaced keeps its mode, without the set-user-ID bit, and a link to it stays.
    private, link = storage.folder / "private", storage.folder / "link"
    private.touch()
    private.chmod(0o4600)
    link.symlink_to(private)
    storage("cp", f"{box}/in/a", "./link")
    assert (link.is_symlink(), private.read_text(), private.stat().st_mode & 0o7777) == (True, "changed", 0o600)
    assert storage("cp", f"{box}/in/sub", f"lote:{box}/again")["files"] == 1
    for words, said in [
        (("cp", f"{box}/in", "down"), "`down` could be here or on the cluster"),
        (("cp", "nothing", box), "there is no `nothing`"),
        (("cp", "lote:nothing", f"lote:{box}"), "there is no `nothing`"),
        (("ls", f"{box}/nothing"), "there is nothing at"),
        (("rm", f"{box}/nothing"), "there is nothing at"),
    ]:
        assert said in storage(*words, code=1)
    for path, kind in [(f"{box}/in", "folder"), (f"{box}/", "container")]:
        assert f"--yes to delete the whole {kind}" in storage("rm", f"{box}/in/a", path, code=1)
    storage("rm", f"{box}/in/a")
    storage("rm", "--yes", f"{box}/in")
    assert [one["name"] for one in storage("ls", box)] == ["again/"]
    storage("rm", "--yes", f"{box}/again")
    assert "has no files" in storage("cp", f"lote:{box}/", "./down", code=1)
    storage("rm", "--yes", box)
    assert {"name": box} not in storage("ls")


def test_a_large_file_continues_where_it_broke_off(storage, unique):
    box = unique("large-files")
    large, down = storage.folder / "large", storage.folder / "down"
    with large.open("wb") as file:
        file.write(b"begin")
        file.truncate(65 * MIB)
        file.seek(40 * MIB)
        file.write(b"middle")
    assert storage("cp", "large", f"{box}/")["bytes"] == 65 * MIB
    assert storage("cp", "large", f"{box}/")["same"] == 1
    # What an earlier try has left: the rest alone is fetched, and the sum of the whole is checked.
    part = storage.folder / "down.lote-part"
    part.write_bytes(large.read_bytes()[: 30 * MIB])
    storage("cp", f"{box}/large", "./down")
    subprocess.run(["cmp", large, down], check=True)
    assert not part.exists()
    down.unlink()
    part.write_bytes(b"of another file")
    assert "copy it again" in storage("cp", f"{box}/large", "./down", code=1)
    storage("cp", f"{box}/large", "./down")
    subprocess.run(["cmp", large, down], check=True)
    storage("rm", "--yes", box)


def test_a_path_on_the_cluster_makes_the_other_one_local(storage, unique):
    box = unique("same-name")
    (storage.folder / box).mkdir()
    (storage.folder / box / "a").write_text("a")
    storage("cp", box, box)
    assert storage("cp", box, f"lote:{box}")["same"] == 1
    storage("cp", f"lote:{box}", "down")
    assert files(storage.folder / "down") == {"a": b"a"}


def test_odd_names_and_pipes_can_be_read_back(cluster, storage, unique):
    box = unique("odd-names")
    (storage.folder / "d").mkdir()
    (storage.folder / "d/a").write_text("a")
    (storage.folder / "empty").touch()

    def warnings(source: str, target: str, piped: bytes = b"") -> str:
        command = [binary(), "storage", "cp", source, target, "--data-dir", str(cluster.data_dir)]
        done = subprocess.run(command, cwd=storage.folder, input=piped, capture_output=True, timeout=100, check=False)
        assert done.returncode == 0, done.stderr
        return done.stderr.decode()

    assert warnings("./d", f"{box}/in") == warnings("./d/a", f"{box}/.") == ""
    assert f"you may have meant `{box}/y`" in warnings("./d", f"{box}//y")
    assert warnings("/dev/stdin", f"{box}/piped", b"p" * 3 * MIB) == ""
    BlobServiceClient.from_connection_string(cluster.endpoints.connection_string).get_blob_client(
        box, "out/sub/"
    ).upload_blob(b"")
    storage("cp", box, "./down")
    assert files(storage.folder / "down") == {"a": b"a", "in/a": b"a", "y/a": b"a", "piped": b"p" * 3 * MIB}
    assert "not standard output" in warnings(f"lote:{box}/a", "-")

    assert warnings("./empty", f"lote:{box}/in") == warnings(f"lote:{box}/piped", f"lote:{box}/in") == ""
    assert [one["name"] for one in storage("ls", f"{box}/in")] == ["a", "empty", "piped"]

    assert "both a file and a folder" in warnings("./d", f"lote:{box}/a/deep")
    assert f"write `{box}/a/`" in warnings(f"lote:{box}/a", "./one")
    assert "has the same path as a folder" in storage("cp", box, "./again", code=1)

    os.truncate(storage.folder / "empty", 900 << 30)
    assert "at most 781" in storage("cp", "./empty", f"{box}/", code=1)
    (storage.folder / "empty").unlink()


def test_a_file_that_changes_during_its_upload_is_not_stored(storage, unique):
    box = unique("changing")
    (storage.folder / "quiet").write_text("quiet")
    is_over = threading.Event()

    def keep_writing(file) -> None:
        while not is_over.wait(0.001):
            file.write(b"more")

    with (storage.folder / "busy").open("wb", buffering=0) as file:
        file.truncate(65 * MIB)
        writer = threading.Thread(target=keep_writing, args=[file])
        writer.start()
        try:
            assert "busy changed during the upload" in storage("cp", ".", box, code=1)
        finally:
            is_over.set()
            writer.join()
    assert [one["name"] for one in storage("ls", box)] == ["quiet"]


class DamagingRelay(http.server.BaseHTTPRequestHandler):
    """Passes requests on to `server.target`, and changes the first byte of each body."""

    def do_PUT(self) -> None:
        body = self.rfile.read(int(self.headers.get("content-length", 0)))
        connection = http.client.HTTPConnection(self.server.target)
        connection.request(self.command, self.path, body and b"!" + body[1:], dict(self.headers))
        answer = connection.getresponse()
        content = answer.read()

        self.send_response(answer.status)
        self.send_header("content-length", str(len(content)))
        self.send_header("x-ms-error-code", answer.getheader("x-ms-error-code", ""))
        self.end_headers()
        self.wfile.write(content)
        connection.close()

    do_GET = do_PUT


@pytest.mark.parametrize("length", [20_000, 2 * MIB, 65 * MIB])
def test_bytes_that_are_damaged_on_their_way_are_not_stored(cluster, storage, unique, length):
    box = unique("damaged")
    with (storage.folder / "file").open("wb") as file:
        file.truncate(length)

    with trusted_server(DamagingRelay, cluster.data_dir) as relay:
        settings = cluster.data_dir / "lote.env"
        relay.target = urlsplit(Endpoints.read(settings).blob_url).netloc
        relayed = settings.read_text().replace(relay.target, f"127.0.0.1:{relay.server_port}")
        (storage.folder / "lote.env").write_text(relayed)

        threading.Thread(target=relay.serve_forever, args=[0.01], daemon=True).start()
        command = [binary(), "storage", "cp", "file", f"lote:{box}/", "--data-dir", "."]
        done = subprocess.run(command, cwd=storage.folder, capture_output=True, text=True, timeout=100, check=False)
        relay.shutdown()

    assert done.returncode == 1
    assert "CRC64" in done.stderr
    assert "there is nothing at" in storage("ls", f"{box}/file", code=1)


def test_a_link_opens_one_file_until_it_is_revoked(storage, unique):
    box = unique("links-of")
    (storage.folder / "ü b.txt").write_text("hello")
    (storage.folder / "other").write_text("other")
    storage("cp", "ü b.txt", f"{box}/")
    storage("cp", "other", f"{box}/")
    link = storage("link", f"{box}/ü b.txt", "--expires", "1h")["link"]

    def read(link: str) -> str:
        with urllib.request.urlopen(link, timeout=30) as answer:
            return answer.read().decode()

    assert read(link) == "hello"
    path, query = link.split("?")
    with promise(RIGHTS_ARE_KEPT), pytest.raises(urllib.error.HTTPError, match="403"):
        read(f"{path.rpartition('/')[0]}/other?{query}")
    storage("link", box, "--revoke")
    with promise(RIGHTS_ARE_KEPT), pytest.raises(urllib.error.HTTPError, match="403"):
        read(link)
    assert "no file" in storage("link", f"{box}/none", code=1)
