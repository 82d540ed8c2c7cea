"""A stand-in for Docker Hub. It is also the runtime's proxy and forwards nothing, so no real registry is contacted."""

from __future__ import annotations

import base64
import json
import subprocess
import threading
from hashlib import sha256
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from registry import as_image
from system_images import Podman, busybox

LOGIN = {"username": "reader", "password": "secret"}
AUTHORIZATION = "Basic " + base64.b64encode(":".join(LOGIN.values()).encode()).decode()


class DockerHub(ThreadingHTTPServer):
    """Has one image under every name, except those of the owner `missing`. The owner `private` wants `LOGIN`."""

    def __init__(self):
        super().__init__(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.manifest, self.blobs = as_image(busybox("hub"))
        self.digest = "sha256:" + sha256(self.manifest).hexdigest()
        self.offers_login = False
        #: The registries for which requests were meant.
        self.hosts: set[str] = set()
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()

    def serve(self, podman: Podman) -> None:
        """Leaves the machine's `registries.conf` in force, but lets podman do without TLS."""
        self.offers_login = True
        with (podman.folder / "containers.conf").open("a") as settings:
            settings.write(f'env = ["http_proxy={self.url}", "https_proxy={self.url}"]\n')

        tables = [f'[[registry]]\nlocation = "{host}"\ninsecure = true\n' for host in ("docker.io", "site.invalid")]
        configure_registries(podman, "stand-in", "".join(tables))


def configure_registries(podman: Podman, name: str, text: str) -> None:
    folder = podman.home / ".config/containers/registries.conf.d"
    subprocess.run(podman.command("mkdir", "-p", str(folder)), check=True)
    (folder / f"{name}.conf").write_text(text)


class Handler(BaseHTTPRequestHandler):
    server: DockerHub

    def do_GET(self):
        hub = self.server
        hub.hosts.add(self.headers["Host"])

        wants_login = "/private/" in self.path or (hub.offers_login and self.path.endswith("/v2/"))
        if wants_login and self.headers["Authorization"] != AUTHORIZATION:
            self.answer(401, b"{}")
        elif "/missing/" in self.path:
            self.answer(404, b'{"errors": [{"code": "MANIFEST_UNKNOWN", "message": "manifest unknown"}]}')
        elif "/manifests/" in self.path:
            self.answer(200, hub.manifest, json.loads(hub.manifest)["mediaType"])
        else:
            self.answer(200, hub.blobs.get(self.path.rpartition("/")[2], b"{}"))

    def answer(self, status: int, body: bytes, content_type: str = "application/json") -> None:
        self.send_response(status)
        self.send_header("Content-Type", content_type)
        self.send_header("Content-Length", str(len(body)))
        self.send_header("WWW-Authenticate", 'Basic realm="tests"')
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass
