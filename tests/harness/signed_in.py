"""Users who are signed in to a cluster, and what they do there. Their jobs run on the pool `p`."""

from __future__ import annotations

import base64
import http.client
import json
import os
import subprocess
from pathlib import Path

from lote_cluster import binary, wait_for
from raw import Answer, RawBatch


class Person:
    """A user of the machines, known by a login that the operator has made."""

    def __init__(self, cluster, folder: Path, name: str, user: int):
        self.raw, self.folder = RawBatch(cluster.endpoints), folder / name
        self.name, self.user = name, user
        (self.folder / "config").mkdir(parents=True)
        self.sign_in(cluster)

    def sign_in(self, cluster) -> None:
        body = {"person": self.name, "user": self.user, "seconds": 3600}
        made = self.raw.send("POST", "/lote/logins", body=body).expect(200)
        self.token = made.json()["token"]
        self.storage = RawBatch(cluster.endpoints)
        self.storage.address = self.storage.address._replace(netloc=cluster.endpoints.blob_url.split("/")[2])
        login = "lote-login." + base64.urlsafe_b64encode(made.body).decode().rstrip("=")
        code, _, complaint = self("login", given=login)
        assert code == 0, complaint

    def __call__(self, *arguments: str, given: str = "") -> tuple[int, str, str]:
        at = {"HOME": str(self.folder), "XDG_CONFIG_HOME": str(self.folder / "config")}
        command = [str(binary()), *arguments]
        done = subprocess.run(
            command,
            cwd=self.folder,
            env=os.environ | at,
            input=given,
            capture_output=True,
            text=True,
            timeout=120,
            check=False,
        )
        return done.returncode, done.stdout, done.stderr

    def send(self, method: str, path: str, body=None) -> Answer:
        return self.raw.send(method, path, body=body, headers={"Authorization": f"Bearer {self.token}"}, sign=False)

    def store(self, method: str, path: str, content: bytes | None = None, **headers: str) -> Answer:
        sent = {"Authorization": f"Bearer {self.token}", "x-ms-version": "2025-01-05", **headers}
        sent["Content-Length"] = str(len(content or b""))
        return self.storage.send_bytes(method, f"/{self.raw.account}{path}", content, sent)


def job(person, name: str, **members) -> None:
    made = {"id": name, "poolInfo": {"poolId": "p"}, "commonEnvironmentSettings": [{"name": "KEY", "value": "secret"}]}
    person.send("POST", "/jobs", {**made, **members}).expect(201)
    person.send("POST", f"/jobs/{name}/tasks", {"id": "t", "commandLine": "echo secret"}).expect(201)
    wait_for("the end of the task", lambda: person.send("GET", f"/jobs/{name}/tasks/t").json()["state"] == "completed")


def visit(person):
    path = person.send("POST", "/lote/console", {}).expect(200).json()["link"].partition("/lote/ui")[2]
    connection = http.client.HTTPConnection(person.raw.address.netloc, timeout=30)
    connection.request("GET", f"/lote/ui{path}")
    cookie = {"Cookie": connection.getresponse().getheader("set-cookie").partition(";")[0]}
    return lambda page: person.raw.send_bytes("GET", f"/lote/ui{page}", None, cookie).body.decode()


def link(person: Person) -> str:
    return json.loads(person("console", "--print", "--output", "json")[1])["link"]


def submit(person: Person, job: str, *arguments: str, code: int = 0) -> None:
    done = person("job", "submit", "--pool", "p", "--id", job, *arguments)
    assert done[0] == code, done
