"""The files through which a job gets its calls and returns their outcomes.

They lie in the user's folder, so they reach a task like any other file: in place, or in a snapshot.

    .lote-calls-JOB/.loteignore       keeps the files out of all snapshots but this job's
    .lote-calls-JOB/private/DIGEST    the manifest, or a part of a call, named by its SHA-256
    .lote-calls-JOB/private/7.result  what call 7 returned, after an HMAC; or 7.error

Loading a pickle runs code, and others may be able to write to the user's folder. So the task's command line has the
manifest's digest, and the manifest has the digests of all parts and the key of the HMACs. The job's record has no secret.
"""

from __future__ import annotations

import hashlib
import hmac
import json
import os
import secrets
import shutil
import sys
import tempfile
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from ._command import LoteError
from ._pickles import Part, part_of

PREFIX = ".lote-calls-"

#: Keeps two executors from taking each other's calls along.
_exposure = threading.Lock()


class CallFiles:
    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self._private = folder / "private"
        self._key = secrets.token_hex()

    def create(self, calls: list[list[list[Part]]]) -> str:
        """Writes the pickles of each call, and returns the digest of the manifest."""
        # Colleagues who submit from the same folder must be able to read the ignore file.
        self.folder.mkdir(mode=0o755)
        (self.folder / ".gitignore").write_text("*\n")
        (self.folder / ".loteignore").write_text("*\n")
        self._private.mkdir(mode=0o700)

        digests = [[[part.digest for part in parts] for parts in call] for call in calls]
        manifest = part_of(json.dumps({"key": self._key, "path": list(map(str, sys.path)), "calls": digests}).encode())
        distinct = {part.digest: part for call in calls for parts in call for part in parts}
        for part in (manifest, *distinct.values()):
            self._write(part.digest, part.content)
        return manifest.digest

    @contextmanager
    def exposed(self) -> Iterator[None]:
        """Lets a snapshot take the calls along."""
        with _exposure:
            (self.folder / ".loteignore").write_text("!*\n.*ignore\n")
            try:
                yield
            finally:
                (self.folder / ".loteignore").write_text("*\n")

    def read_call(self, manifest_digest: str, task: str) -> tuple[list[str], list[list[bytearray]]]:
        """Returns the caller's `sys.path` and the parts of each pickle of a task. Adopts the job's key."""
        manifest = json.loads(self._read_part(manifest_digest))
        self._key = manifest["key"]
        call = manifest["calls"][int(task) - 1]
        return manifest["path"], [[self._read_part(digest) for digest in digests] for digests in call]

    def write_outcome(self, name: str, content: bytes) -> None:
        self._write(name, self._signature(name, content), content)

    def take_outcome(self, name: str) -> bytes:
        """Reads an outcome, checks it, and removes its file."""
        path = self._private / name
        with path.open("rb") as file:
            signature = file.read(hashlib.sha256().digest_size)
            content = file.read()
        path.unlink()

        if not hmac.compare_digest(signature, self._signature(name, content)):
            raise LoteError(f"refusing to load {path}: the file was modified, and is not what its task wrote")
        return content

    def remove(self) -> None:
        # The ignore file goes last.
        shutil.rmtree(self._private, ignore_errors=True)
        shutil.rmtree(self.folder, ignore_errors=True)

    def _signature(self, name: str, content: bytes) -> bytes:
        return hmac.digest(f"{self._key}/{name}".encode(), content, "sha256")

    def _read_part(self, digest: str) -> bytearray:
        path = self._private / digest
        # An array is writable only if its buffer is.
        content = bytearray(path.stat().st_size)
        with path.open("rb") as file:
            file.readinto(content)

        if hashlib.sha256(content).hexdigest() != digest:
            raise LoteError(f"refusing to load {path}: the file was modified, and is not what the executor wrote")
        return content

    def _write(self, name: str, *pieces: bytes) -> None:
        """The file has mode 600 and appears whole, even if two attempts of a task write it."""
        with tempfile.NamedTemporaryFile(dir=self._private, delete=False) as draft:
            draft.writelines(pieces)
        os.replace(draft.name, self._private / name)
