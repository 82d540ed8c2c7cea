"""Reads what `lote … --output json` writes to standard error: text for people, and lines of JSON with codes."""

from __future__ import annotations

import json
from dataclasses import dataclass

JOB_BLOCKED_BY_WAITER = "JobBlockedByWaiter"
JOB_NOT_FOUND = "JobNotFound"
RESULTS_NEED_PULL = "ResultsNeedPull"


@dataclass(frozen=True)
class Note:
    text: str
    code: str | None


@dataclass(frozen=True)
class Messages:
    #: Standard error without the lines of JSON.
    text: str
    #: The same text, line by line.
    notes: list[Note]
    #: The code of the last error. It has a meaning only if the command has failed.
    error_code: str | None


def read_messages(stderr: str) -> Messages:
    lines = []
    error_code = None
    note_codes = {}
    for line in stderr.strip().splitlines():
        match _parse_report(line):
            case {"error": {"code": str(code)}}:
                error_code = code
            case {"note": {"code": str(code), "message": str(message)}}:
                note_codes[message] = code
            case _:
                lines.append(line)

    notes = []
    for line in lines:
        note = line.removeprefix("lote: ")
        notes.append(Note(note, note_codes.get(note)))

    text = "\n".join(lines).strip()
    return Messages(text, notes, error_code)


def _parse_report(line: str) -> object:
    """Returns None for a line that is not JSON."""
    try:
        return json.loads(line)
    except ValueError:
        return None
