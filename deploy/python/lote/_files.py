"""The files through which a job gets its calls and returns their outcomes.

They lie in the user's folder, so they reach a task like any other file: in place, or in a snapshot.

    .lote-calls-JOB/.loteignore          keeps the files out of all snapshots but this job's
    .lote-calls-JOB/private/DIGEST       the manifest, or a large part of a call, named by its SHA-256
    .lote-calls-JOB/private/7.result     what call 7 returned, after an HMAC; or 7.error
    .lote-calls-JOB/private/warm/2-1.log the latest outcomes of the calls that attempt 1 of task 2 was given
    .lote-calls-JOB/private/warm/2-1.ran a byte for each borrowed call that it has finished, so that none runs twice

Loading a pickle runs code, and others may be able to write to the user's folder. So the task's command line has the
manifest's digest, and the manifest has the digests of all parts and the key of the HMACs. The job's record has no secret.
"""

from __future__ import annotations

import hashlib
import hmac
import mmap
import os
import pickle
import secrets
import shutil
import tempfile
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import lru_cache
from pathlib import Path
from typing import BinaryIO, NamedTuple

from ._command import LoteError
from ._pickles import Part, Pickles, part_of
from ._shared_memory import PrivateMap

PREFIX = ".lote-calls-"
#: A task exits with this code after it has written an exception. Python itself uses 1 and 2.
RAISED_EXIT_CODE = 3
_SIGNATURE_BYTES = hashlib.sha256().digest_size
_LENGTH_BYTES = 4
#: A map copies only the pages that are written, but takes a file descriptor.
_MAPPED_BYTES_MIN = 4 * 1024 * 1024

#: The pickles of a call, in which a digest stands for each large part.
StoredCall = tuple[tuple[bytes | str, ...], ...]
#: A call's number, whether it has raised, and its pickle; None if that has a file. A call without a task is negative.
Outcome = tuple[int, bool, bytes | None]

#: Keeps two executors from taking each other's calls along.
_exposure = threading.Lock()


class Manifest(NamedTuple):
    key: str
    calls: list[StoredCall]
    spares: bytes | str
    keeps_tasks_warm: bool
    has_retries: bool
    limits_memory: bool


class CallFiles:
    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.key = secrets.token_hex()
        self._private = folder / "private"
        self._warm = self._private / "warm"
        self._written_digests: set[str] = set()

    def create(self) -> None:
        # Colleagues who submit from the same folder must be able to read the ignore file.
        self.folder.mkdir(mode=0o755)
        (self.folder / ".gitignore").write_text("*\n")
        (self.folder / ".loteignore").write_text("*\n")
        self._private.mkdir(mode=0o700)

    def store_calls(self, calls: list[Pickles]) -> list[StoredCall]:
        """Writes the large parts. Equal pickles become one object, which a pickle of the list has only once."""
        distinct = {parts for pickles in calls for parts in pickles}
        stored = {parts: tuple(map(self.store_part, parts)) for parts in distinct}
        return [tuple(map(stored.__getitem__, pickles)) for pickles in calls]

    def store_part(self, part: Part) -> bytes | str:
        if isinstance(part, bytes):
            return part
        if part.digest not in self._written_digests:
            self._write(part.digest, part.content)
            self._written_digests.add(part.digest)
        return part.digest

    def fetch_call(self, call: StoredCall) -> Pickles:
        return tuple(tuple(part_of(self.read_part(part)) for part in parts) for parts in call)

    def read_part(self, part: bytes | str) -> bytes | memoryview:
        """Returns a writable copy, because an array is writable only if its buffer is."""
        if isinstance(part, bytes):
            return part

        file = _open_checked(self._private, part)
        if file.tell() < _MAPPED_BYTES_MIN:
            return memoryview(bytearray(os.pread(file.fileno(), file.tell(), 0)))
        return memoryview(PrivateMap(file.fileno(), 0, access=mmap.ACCESS_COPY))

    def write_manifest(self, manifest: Manifest) -> str:
        content = pickle.dumps(manifest)
        digest = hashlib.sha256(content).hexdigest()
        self._write(digest, content)
        return digest

    def read_manifest(self, digest: str) -> Manifest:
        """Adopts the job's key."""
        manifest: Manifest = pickle.loads(self.read_part(digest))
        self.key = manifest.key
        return manifest

    @contextmanager
    def exposed(self) -> Iterator[None]:
        """Lets a snapshot take the calls along."""
        with _exposure:
            (self.folder / ".loteignore").write_text("!*\n.*ignore\n")
            try:
                yield
            finally:
                (self.folder / ".loteignore").write_text("*\n")

    def write_outcome(self, number: int, has_raised: bool, content: bytes) -> None:
        name = _outcome_name(number, has_raised)
        self._write(name, self._signature(name, content), content)

    def read_outcome(self, number: int, has_raised: bool) -> bytes:
        path = self._private / _outcome_name(number, has_raised)
        with path.open("rb") as file:
            signature = file.read(_SIGNATURE_BYTES)
            content = file.read()

        if not hmac.compare_digest(signature, self._signature(path.name, content)):
            raise LoteError(f"refusing to load {path}: the file was modified, and is not what its task wrote")
        return content

    def has_outcome(self, number: int, has_raised: bool) -> bool:
        return (self._private / _outcome_name(number, has_raised)).exists()

    def remove_outcome(self, number: int, has_raised: bool) -> None:
        (self._private / _outcome_name(number, has_raised)).unlink(missing_ok=True)

    def earlier_exit_code(self, number: int) -> int | None:
        """Returns how a call has ended, if an earlier attempt of its task or a warm task has finished it."""
        with suppress(FileNotFoundError, LoteError):
            self.read_outcome(number, False)
            return 0

        for path in self._warm.glob("*.ran"):
            with suppress(OSError), path.open("rb", buffering=0) as file:
                if (mark := os.pread(file.fileno(), 1, number)).strip(b"\0"):
                    return int(mark)
        return None

    def open_journal(self, name: str) -> tuple[int, int]:
        """Returns the descriptors of a warm task's log and marks."""
        self._warm.mkdir(mode=0o700, exist_ok=True)
        log = os.open(self._warm / f"{name}.log", os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
        return log, os.open(self._warm / f"{name}.ran", os.O_WRONLY | os.O_CREAT, 0o600)

    def append_to_journal(self, log: int, marks: int, outcome: Outcome) -> None:
        record = pickle.dumps(outcome)
        os.write(log, len(record).to_bytes(_LENGTH_BYTES, "big") + self._signature("log", record) + record)

        number, has_raised, _ = outcome
        if number > 0:
            os.pwrite(marks, b"%d" % (RAISED_EXIT_CODE if has_raised else 0), number)

    def read_journal(self, name: str) -> Iterator[Outcome]:
        """Stops at a record that is incomplete or was modified."""
        with suppress(FileNotFoundError), (self._warm / f"{name}.log").open("rb") as log:
            while length := int.from_bytes(log.read(_LENGTH_BYTES), "big"):
                signature = log.read(_SIGNATURE_BYTES)
                record = log.read(length)
                if not hmac.compare_digest(signature, self._signature("log", record)):
                    return
                yield pickle.loads(record)

    def remove_journal(self, name: str) -> None:
        for ending in ("log", "ran"):
            (self._warm / f"{name}.{ending}").unlink(missing_ok=True)

    def remove(self) -> None:
        # The ignore file goes last.
        shutil.rmtree(self._private, ignore_errors=True)
        shutil.rmtree(self.folder, ignore_errors=True)

    def _signature(self, name: str, content: bytes) -> bytes:
        return hmac.digest(f"{self.key}/{name}".encode(), content, "sha256")

    def _write(self, name: str, *pieces: bytes) -> None:
        """The file has mode 600 and appears whole, even if two attempts of a task write it."""
        with tempfile.NamedTemporaryFile(dir=self._private, delete=False) as draft:
            draft.writelines(pieces)
        os.replace(draft.name, self._private / name)


def _outcome_name(number: int, has_raised: bool) -> str:
    return f"{number}.{'error' if has_raised else 'result'}"


@lru_cache(maxsize=32)
def _open_checked(folder: Path, digest: str) -> BinaryIO:
    """The file stays open, so a warm task checks it only once, and it cannot be replaced after the check."""
    file = (folder / digest).open("rb", buffering=0)
    found = hashlib.sha256()
    while block := file.read(1024 * 1024):
        found.update(block)

    if found.hexdigest() != digest:
        raise LoteError(f"refusing to load {file.name}: the file was modified, and is not what the executor wrote")
    return file
