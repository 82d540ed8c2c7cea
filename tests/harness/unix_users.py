"""Unix users that belong to one test."""

from __future__ import annotations

import grp
import os
import pwd
import socket
from pathlib import Path

#: Above the ids of people on most machines, and below those that workers give to tasks.
IDS = range(40_000, 60_000)

_claims: list[socket.socket] = []


def new_user_id() -> int:
    """A user and group id that neither the machine nor another test uses, even in another test process."""
    known = {user.pw_uid for user in pwd.getpwall()} | {group.gr_gid for group in grp.getgrall()}
    for id in IDS:
        if id not in known and _claim(id):
            return id
    raise RuntimeError(f"all user ids in {IDS} are taken")


def _claim(id: int) -> bool:
    # An abstract socket has one owner, and the kernel frees its name when the owner ends.
    claim = socket.socket(socket.AF_UNIX)
    try:
        claim.bind(f"\0lote-test-user-{id}")
    except OSError:
        claim.close()
        return False
    _claims.append(claim)
    return True


def path_with_user(folder: Path, name: str, id: int) -> str:
    """A `PATH` whose `getent` knows only this user. The machine's own users stay as they are."""
    getent = folder / "directory/getent"
    getent.parent.mkdir(exist_ok=True)
    getent.write_text(f'#!/bin/sh\ntest "$3" = {name} || exit 2\necho {name}:x:{id}:{id}::/:/bin/sh\n')
    getent.chmod(0o755)
    return f"{getent.parent}:{os.environ['PATH']}"
