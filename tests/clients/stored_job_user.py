"""A signed-in user who runs stored jobs, and a lab for the tests of one file."""

from __future__ import annotations

import html
import json
import os
import re
import shlex
import subprocess
import tempfile
import urllib.request
from pathlib import Path
from urllib.parse import quote, urlencode

import pytest
from harness.signed_in import Person, link
from harness.unix_users import new_user_id
from lote_cluster import Cluster, binary, wait_for

NAMES = ["a b.txt", "2025/$HOME [1]*.txt", "写真/50% #1?.txt", "it's {}.txt"]


class User:
    """A signed-in user. The names of containers and jobs end in the user's id, so tests share no name."""

    def __init__(self, cluster: Cluster, folder: Path):
        self.id = new_user_id()
        self.person = Person(cluster, folder, f"user{self.id}", self.id)
        self.folder = self.person.folder

    def __call__(self, line: str, code: int = 0) -> str:
        """Runs `lote LINE`, in which `@@` stands for the user's id, and returns all that it prints."""
        status, output, notes = self.person(*shlex.split(line.replace("@@", str(self.id))))
        assert status == code, f"{line}: {output}{notes}"
        return (output + notes).replace(str(self.id), "@@")

    def open_page(self, path: str, form: dict[str, str] | None = None) -> str:
        """Opens a page of the console, or posts a form to it, and returns the page that a browser ends on."""
        address = link(self.person)
        origin = address.partition("/lote/ui")[0]
        browser = urllib.request.build_opener(urllib.request.HTTPCookieProcessor())
        browser.open(address).close()

        fields = {name: value.replace("@@", str(self.id)) for name, value in (form or {}).items()}
        url = f"{origin}/lote/ui{path}".replace("@@", str(self.id))
        with browser.open(urllib.request.Request(url, urlencode(fields).encode() or None, {"Origin": origin})) as page:
            return html.unescape(page.read().decode()).replace(str(self.id), "@@")

    def post_job(self, form: dict[str, str]) -> str:
        return self.open_page("/new/job", {"pool": "p", "many": "one"} | form)

    def post_resume(self, form: dict[str, str]) -> str:
        """Like `post_job`, but also if no task has to run, unless the form has other warnings."""
        page = self.post_job(form)
        if "no task would run" not in page or page.count('<p class="warning">') > 1:
            return page
        return self.post_job(form | {"accepted": re.search(r'name="accepted" value="(.*?)"', page)[1]})

    def upload(self, container: str, files: dict[str, str]) -> None:
        source = Path(tempfile.mkdtemp(dir=self.folder))
        for name, text in files.items():
            (source / name).parent.mkdir(parents=True, exist_ok=True)
            (source / name).write_text(text)
        self(f"storage cp {source} lote:{container}")

    def files(self, container: str) -> dict[str, str]:
        copy = Path(tempfile.mkdtemp(dir=self.folder))
        self(f"storage cp lote:{container} {copy}")
        return self.read(copy)

    def write(self, files: dict[str, str]) -> None:
        """Writes files below the user's current folder."""
        for name, text in files.items():
            (self.folder / name).parent.mkdir(parents=True, exist_ok=True)
            (self.folder / name).write_text(text)

    def read(self, folder: str | Path) -> dict[str, str]:
        root = self.folder / folder
        return {str(path.relative_to(root)): path.read_text() for path in root.rglob("*") if path.is_file()}

    def start_shell(self, line: str) -> subprocess.Popen:
        """Starts a line of shell as this user."""
        own = {"HOME": str(self.folder), "XDG_CONFIG_HOME": str(self.folder / "config")}
        variables = os.environ | own | {"PATH": f"{binary().parent}:{os.environ['PATH']}"}
        command = ["bash", "-c", line.replace("@@", str(self.id))]
        return subprocess.Popen(command, cwd=self.folder, env=variables, stdin=subprocess.DEVNULL)

    def paste_remedy(self, said: str) -> None:
        """Runs the last line of a failed `lote make`."""
        last_line = said.splitlines()[-1]
        assert last_line.startswith("  "), said
        assert self.start_shell(last_line).wait(120) == 0, last_line

    def show(self, subject: str) -> dict:
        """What `lote show` says about a job or a file."""
        _, output, notes = self.person("show", subject.replace("@@", str(self.id)), "--output", "json")
        assert output, notes
        return json.loads(output)

    def blob(self, method: str, path: str, content: bytes | None = None, query: str = "", **headers: str):
        return self.person.store(method, f"/{quote(path.replace('@@', str(self.id)))}{query}", content, **headers)

    def edit(self, path: str, text: str) -> None:
        """Replaces a result and keeps its metadata, as an SDK can."""
        stamp = "x-ms-meta-lote_result"
        headers = {stamp: self.blob("HEAD", path).expect(200).headers[stamp], "x-ms-blob-type": "BlockBlob"}
        self.blob("PUT", path, text.encode(), **headers).expect(201)

    def follow_advice(self, said: str) -> None:
        commands = re.findall(r"^  lote (storage rm .*)", said, re.MULTILINE)
        assert commands, said
        for command in set(commands):
            self(f"{command} --yes")

    def delete_job(self, job: str) -> None:
        self(f"job delete {job}")
        name = job.replace("@@", str(self.id))
        wait_for("the deletion", lambda: name not in self.person("job", "list", "--output", "json")[1])


@pytest.fixture(scope="module")
def lab():
    cluster = Cluster("stored", workers=1, is_shared=True)
    try:
        cluster.start()
        cluster.lote("pool", "create", "p", "--nodes", "1", "--slots", "4", "--wait")
        yield cluster
    finally:
        cluster.remove()


@pytest.fixture
def user(lab, tmp_path):
    return User(lab, tmp_path)


@pytest.fixture
def program():
    """The path of a program that tasks can run in place."""
    with tempfile.TemporaryDirectory(prefix="lote-program-") as folder:
        Path(folder).chmod(0o755)
        path = Path(folder, "tool")
        path.touch()
        path.chmod(0o755)
        yield path
