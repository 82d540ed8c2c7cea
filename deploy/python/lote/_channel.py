"""The connection between an executor and a warm task.

Every user of the task's machine can reach its port. So both sides derive a key from the job's key and a fresh number of
each, prove that they have it, and sign every message with it and with a counter.
"""

from __future__ import annotations

import hmac
import os
import pickle
import socket
from typing import Any

_NONCE_BYTES = _SIGNATURE_BYTES = 32
_LENGTH_BYTES = 4
_BLOCK_BYTES = 64 * 1024

#: Stands in place of a report, when a task needs the current spares of the script.
SPARES_WANTED = "spares"
#: A task's *set-up* is the time until its own call has ended, and counts as at most this long.
SET_UP_MAX_S = 60


class Channel:
    """Raises `OSError` if the connection breaks or the other side is not genuine. A timeout loses no bytes."""

    def __init__(self, stream: socket.socket) -> None:
        self.stream = stream
        self._unread = bytearray()
        self._sending_key = self._receiving_key = b""
        self._sent_count = self._received_count = 0

    def authenticate(self, job_key: str, port: int, *, is_task: bool) -> None:
        own_nonce = os.urandom(_NONCE_BYTES)
        self.stream.sendall(own_nonce)
        other_nonce = self.read(_NONCE_BYTES)

        nonces = own_nonce + other_nonce if is_task else other_nonce + own_nonce
        keys = [hmac.digest(f"{job_key}/{side}/{port}".encode(), nonces, "sha256") for side in ("executor", "task")]
        self._sending_key, self._receiving_key = keys[is_task], keys[not is_task]

        self.stream.sendall(_signature(self._sending_key, 0, b""))
        self._check(self.read(_SIGNATURE_BYTES), b"")

    def send(self, message: object) -> None:
        content = pickle.dumps(message)
        self._sent_count += 1
        signature = _signature(self._sending_key, self._sent_count, content)
        self.stream.sendall(len(content).to_bytes(_LENGTH_BYTES, "big") + signature + content)

    def receive(self) -> Any:
        self._fill(_LENGTH_BYTES)
        length = int.from_bytes(self._unread[:_LENGTH_BYTES], "big")
        frame = self.read(_LENGTH_BYTES + _SIGNATURE_BYTES + length)[_LENGTH_BYTES:]

        content = frame[_SIGNATURE_BYTES:]
        self._check(frame[:_SIGNATURE_BYTES], content)
        return pickle.loads(content)

    def read(self, length: int) -> bytes:
        self._fill(length)
        content = bytes(self._unread[:length])
        del self._unread[:length]
        return content

    def _fill(self, length: int) -> None:
        while len(self._unread) < length:
            if not (block := self.stream.recv(_BLOCK_BYTES)):
                raise ConnectionError("the connection has ended")
            self._unread += block

    def _check(self, signature: bytes, content: bytes) -> None:
        if not hmac.compare_digest(signature, _signature(self._receiving_key, self._received_count, content)):
            raise ConnectionError("the other side does not have the job's key")
        self._received_count += 1


def _signature(key: bytes, count: int, content: bytes) -> bytes:
    return hmac.digest(key + count.to_bytes(8, "big"), content, "sha256")
