"""`lote storage cp` while copies overlap or are killed, coordinators die and bytes are flipped on the way."""

from __future__ import annotations

import http.client
import http.server
import random
import subprocess
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path
from urllib.parse import urlsplit
from urllib.request import urlopen

import pytest
from harness.promises import NOTHING_IS_LOST, promise
from harness.relays import trusted_server
from lote_cluster import binary, free_ports, wait_for
from member_processes import Members, voters

pytestmark = pytest.mark.once

MIB = 1 << 20
COORDINATORS = ("c1", "c2", "c3")
# Shorter bodies are listings and errors, which the relay leaves alone.
CONTENT_BYTES_MIN = 10_000
# The last one is uploaded in blocks.
LENGTHS = (20_000, 3 * MIB, 65 * MIB)
RANDOM_FAULTS = ("none", "flip", "cut", "kill_copy")


class FaultyRelay(http.server.BaseHTTPRequestHandler):
    """Passes requests on to `server.target`. Each file or block meets the next fault of `server.copies`."""

    def do_PUT(self) -> None:
        with suppress(OSError, http.client.HTTPException):
            self.relay()

    do_GET = do_PUT

    def relay(self) -> None:
        copies = self.server.copies
        length = int(self.headers.get("content-length", 0))
        body = self.rfile.read(length)
        if len(body) < length:
            return

        fault = copies.next_fault(body)
        connection = http.client.HTTPConnection(self.server.target, timeout=100)
        connection.request(self.command, self.path, copies.flip(body) if fault == "flip" else body, dict(self.headers))
        answer = connection.getresponse()
        content = answer.read()
        connection.close()

        fault = fault or copies.next_fault(content)
        if fault in (None, "none", "flip"):
            self.answer(answer, copies.flip(content) if fault == "flip" and not body else content)
            return

        # An upload loses its answer, and a download the second half of its content.
        if not body:
            self.answer(answer, content[: len(content) // 2])
        if fault == "kill_copy":
            copies.kill_one()
        if fault == "kill_coordinator":
            copies.members.kill(self.server.coordinator)

    def answer(self, answer: http.client.HTTPResponse, content: bytes) -> None:
        self.send_response_only(answer.status)
        for name, value in answer.getheaders():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(content)

    def log_message(self, *_) -> None:
        pass


class Copies:
    """Runs commands that reach the storage of each coordinator through a relay."""

    def __init__(self, members: Members):
        self.members = members
        self.folder = members.home / "client"
        self.random = random.Random(0)
        self.faults: list[str] = []
        self.running: list[subprocess.Popen] = []
        self.lock = threading.Lock()

    def next_fault(self, content: bytes) -> str | None:
        with self.lock:
            return self.faults.pop(0) if self.faults and len(content) >= CONTENT_BYTES_MIN else None

    def flip(self, content: bytes) -> bytes:
        flipped = bytearray(content)
        flipped[self.random.randrange(len(flipped))] ^= 1
        return bytes(flipped)

    def kill_one(self) -> None:
        self.random.choice(self.running).kill()

    def run(self, faults: list[str], pairs: list[tuple[str, str]], check: Callable[[], None]) -> list[str]:
        """Runs these copies at once, and `check` as each one succeeds. Returns what the others said."""

        def finish(process: subprocess.Popen) -> str | None:
            said = process.communicate(timeout=200)[0]
            if process.returncode != 0:
                return f"{process.returncode}: {said}"
            with promise(NOTHING_IS_LOST):
                check()
            return None

        command = [binary(), "storage", "cp", "--data-dir", "."]
        streams = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
        with self.lock:
            self.faults = faults
            self.running = [subprocess.Popen([*command, *pair], cwd=self.folder, **streams) for pair in pairs]
        with ThreadPoolExecutor(len(pairs)) as threads:
            return [failure for failure in threads.map(finish, self.running) if failure]

    def stored(self, name: str) -> bytes:
        """Reads a file without `lote storage cp` and without a relay."""
        alive = next(name for name in COORDINATORS if self.members.running[name].poll() is None)
        with urlopen(self.members.operate("storage", "link", f"box/{name}", at=alive)["link"], timeout=100) as answer:
            return answer.read()


@pytest.fixture
def copies(members):
    members.found(**{name: f"127.0.0.1:{port}" for name, port in free_ports().items()})
    token = members.token("--role", "coordinator", "--uses", "2")
    for name in COORDINATORS[1:]:
        members.coordinator(name, "--join", token)
    wait_for("three voters", lambda: len(voters(members, "c1")) == 3, 60)

    targets = {name: urlsplit(members.endpoints(name).blob_url).netloc for name in COORDINATORS}
    own_settings = members.data("c1") / "lote.env"
    wait_for("all addresses", lambda: all(target in own_settings.read_text() for target in targets.values()), 60)
    settings = own_settings.read_text()

    made = Copies(members)
    with ExitStack() as relays:
        for name, target in targets.items():
            relay = relays.enter_context(trusted_server(FaultyRelay, members.data(name)))
            relay.target, relay.coordinator, relay.copies = target, name, made
            threading.Thread(target=relay.serve_forever, args=[0.01], daemon=True).start()
            relays.callback(relay.shutdown)
            settings = settings.replace(target, f"127.0.0.1:{relay.server_port}")

        made.folder.mkdir()
        (made.folder / "lote.env").write_text(settings)
        yield made


def write_versions(copies: Copies, length: int) -> list[bytes]:
    versions = [copies.random.randbytes(length), copies.random.randbytes(length)]
    for number, content in enumerate(versions):
        (copies.folder / f"version-{number}").write_bytes(content)
    return versions


def assert_among(content: bytes, versions: list[bytes]) -> None:
    is_intact = content in versions
    assert is_intact, f"{len(content)} bytes that equal no version"


def overlap_and_resume(copies: Copies, length: int, target: Path) -> None:
    versions = write_versions(copies, length)
    name = f"file {length} #1 %20 模型"

    def some_faults() -> list[str]:
        return copies.random.choices(RANDOM_FAULTS, k=4)

    uploads = [(f"./version-{number}", f"lote:box/{name}") for number in (0, 1)]
    copies.run(some_faults(), uploads, lambda: assert_among(copies.stored(name), versions))
    assert copies.run([], uploads, lambda: assert_among(copies.stored(name), versions)) == []
    assert copies.run(["cut"], uploads[:1], lambda: assert_among(copies.stored(name), versions[:1])) == []

    def check_target() -> None:
        assert_among(target.read_bytes(), versions[:1])

    download = (f"lote:box/{name}", str(target))
    for _ in range(2):
        target.unlink(missing_ok=True)
        copies.run(some_faults(), [download] * 3, check_target)

    # One of these may find a partial file with a flipped byte, and discard it.
    target.unlink(missing_ok=True)
    failures = copies.run(["cut"], [download] * 3, check_target)
    assert len(failures) <= 1 and all("copy it again" in failure for failure in failures), failures
    assert list(target.parent.iterdir()) == [target]


@pytest.mark.timeout(600)
@pytest.mark.parametrize("seed", [1, 2])
def test_exit_code_0_means_an_intact_file(copies, seed):
    copies.random.seed(seed)
    target = copies.folder / "down" / "model"
    for length in LENGTHS:
        overlap_and_resume(copies, length, target)

    # The first coordinator leads. It dies after it has stored the file or a block, and later in a download.
    versions = write_versions(copies, LENGTHS[-seed])
    upload = ("./version-0", "lote:box/last")
    assert copies.run(["kill_coordinator"], [upload], lambda: None) == []
    copies.members.coordinator("c1")
    copies.members.ok("status", "--wait", "--data-dir", str(copies.members.data("c1")))

    download = ("lote:box/last", str(target))
    assert copies.run(["kill_coordinator"], [download], lambda: assert_among(target.read_bytes(), versions[:1])) == []
