"""Servers that stand between Lote's commands and a coordinator."""

from __future__ import annotations

import json
import ssl
import tempfile
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path


def trusted_server(handler: type[BaseHTTPRequestHandler], data_dir: Path) -> ThreadingHTTPServer:
    """A server on a free port, which proves with the certificate in `data_dir` that it is that cluster."""
    if (data_dir / "cluster.json").exists():
        authority = json.loads((data_dir / "cluster.json").read_text())["authority"]
    else:
        authority = json.loads((data_dir / "authority.json").read_text())
    own = json.loads((data_dir / "server.json").read_text())

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    with tempfile.NamedTemporaryFile("w") as chain:
        chain.write(own["certificate"] + authority["certificate"] + own["key"])
        chain.flush()
        context.load_cert_chain(chain.name)

    server = ThreadingHTTPServer(("127.0.0.1", 0), handler)
    server.socket = context.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
    return server
