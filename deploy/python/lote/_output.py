"""What a call prints, warns or logs. It goes to the task's log at once, and to the program with the call's outcome.

Only what passes through Python's streams is copied. A pipe in front of the descriptors would also catch other processes
and compiled libraries, but it would keep their last words from the log when the task crashes.
"""

from __future__ import annotations

import io
import logging
import os
import pickle
import sys
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

_BYTES_MAX = 4 * 1024 * 1024
#: Begins an outcome that has output. No pickle begins with it.
_MARK = b"\0"
_LENGTH_BYTES = 4
#: The kinds of entries besides `stdout` and `stderr`.
_RECORD = "record"
_CUT = "cut"
_PLAIN_TYPES = (str, int, float, bool, type(None))
_FORMATTER = logging.Formatter("%(levelname)s:%(name)s:%(message)s")


class _Copy:
    """The output of the current call, in its order."""

    def __init__(self) -> None:
        self.is_open = False
        self.entries: list[tuple[str, bytearray]] = []
        self.size = 0

    def add(self, kind: str, content: bytes | memoryview) -> None:
        room = _BYTES_MAX - self.size
        if not self.is_open or room < 0:
            return

        self.size += len(content)
        if kind != _RECORD and self.entries and self.entries[-1][0] == kind:
            self.entries[-1][1].extend(content[:room])
        elif kind != _RECORD or len(content) <= room:
            self.entries.append((kind, bytearray(content[:room])))
        if len(content) > room:
            self.entries.append((_CUT, bytearray()))


_copy = _Copy()
#: The handlers that stand for those of the program, by the names of their loggers.
_forwarders: dict[str, _Forwarder] = {}


class _CopiedFile(io.FileIO):
    def __init__(self, descriptor: int, stream_name: str) -> None:
        super().__init__(descriptor, "w", closefd=False)
        self.name = f"<{stream_name}>"
        self._stream_name = stream_name

    def write(self, content: Any, /) -> int:
        written = super().write(content)
        _copy.add(self._stream_name, memoryview(content).cast("B")[: written or 0])
        return written


class _Forwarder(logging.Handler):
    def __init__(self, logger: logging.Logger) -> None:
        super().__init__()
        self._logger = logger

    def emit(self, record: logging.LogRecord) -> None:
        try:
            line = _FORMATTER.format(record)
            # A record may pass the forwarders of several loggers.
            if not vars(record).get("_is_in_task_log"):
                vars(record)["_is_in_task_log"] = True
                os.write(2, f"{line}\n".encode(errors="backslashreplace"))

            fields = {
                name: value if type(value) in _PLAIN_TYPES else str(value) for name, value in vars(record).items()
            }
            fields.update(msg=record.message, args=None, exc_info=None)
            del fields["message"], fields["_is_in_task_log"]
            own_handlers = list(map(describe, self._logger.handlers))
            _copy.add(_RECORD, pickle.dumps((self._logger.name, fields, own_handlers)))
        except Exception:  # noqa: BLE001, as logging never raises
            self.handleError(record)


def describe(handler: logging.Handler) -> str:
    """Tells handlers apart by their class, target, level and format, also across processes."""
    return f"{handler!r} {getattr(handler.formatter, '_fmt', '')}"


def replace_streams() -> None:
    """Prepares this task for copying."""
    for descriptor, name in ((1, "stdout"), (2, "stderr")):
        plain = getattr(sys, name)
        stream = io.TextIOWrapper(_CopiedFile(descriptor, name), plain.encoding, plain.errors, write_through=True)
        vars(stream)["mode"] = "w"
        vars(sys).update({name: stream, f"__{name}__": stream})


def forward_records(wanted: Mapping[str, Mapping[str, int]]) -> None:
    """Sends records to those handlers of the program that no import has added in this task too.

    `wanted` has the level of each handler, by its logger's name and its description.
    """
    for name in wanted.keys() | _forwarders.keys():
        logger = logging.getLogger(name)
        levels = wanted.get(name, {})
        if name not in _forwarders:
            _forwarders[name] = _Forwarder(logger)
            # The script has replaced these, or has kept an import's `basicConfig` from adding them.
            logger.handlers = [handler for handler in logger.handlers if describe(handler) in levels]

        forwarder = _forwarders[name]
        logger.removeHandler(forwarder)
        if missing := levels.keys() - set(map(describe, logger.handlers)):
            forwarder.setLevel(min(levels[handler] for handler in missing))
            logger.addHandler(forwarder)


class Copying:
    """Copies the output during a `with` block."""

    def __enter__(self) -> None:
        _copy.is_open = True

    def __exit__(self, *_error: object) -> None:
        _copy.is_open = False


def attach(outcome: bytes) -> bytes:
    """Puts the output that has been copied since the last outcome in front of this one."""
    if not _copy.entries:
        return outcome

    output = pickle.dumps(_copy.entries)
    _copy.entries = []
    _copy.size = 0
    return b"".join((_MARK, len(output).to_bytes(_LENGTH_BYTES, "big"), output, outcome))


def replay(content: bytes, job: str, task: int) -> bytes | memoryview:
    """Passes the output in front of an outcome to the program's streams and handlers, and returns the outcome."""
    if not content.startswith(_MARK):
        return content

    start = len(_MARK) + _LENGTH_BYTES
    end = start + int.from_bytes(content[len(_MARK) : start], "big")
    for kind, entry in pickle.loads(content[start:end]):
        # A closed stream or a broken handler must not cost the result.
        with suppress(Exception):
            if kind == _RECORD:
                _handle(*pickle.loads(entry))
            elif kind == _CUT:
                logging.getLogger("lote").warning(
                    "lote: a call's output was cut after %d MiB; run `lote logs %s %d` to see all of it",
                    *(_BYTES_MAX >> 20, job, task),
                )
            else:
                _write(getattr(sys, kind), entry)
    return memoryview(content)[end:]


def _handle(logger_name: str, fields: dict[str, Any], task_handlers: list[str]) -> None:
    record = logging.makeLogRecord(fields)
    if logging.getLogger(record.name).filter(record):
        for handler in logging.getLogger(logger_name).handlers:
            if record.levelno >= handler.level and describe(handler) not in task_handlers:
                handler.handle(record)


def _write(stream: Any, content: bytearray) -> None:
    try:
        stream.write(content.decode())
    except UnicodeError:
        if hasattr(stream, "buffer"):
            stream.flush()
            stream.buffer.write(content)
        else:
            stream.write(content.decode(errors="replace"))
    stream.flush()
