"""Unix users that belong to one test."""

from __future__ import annotations

import grp
import pwd
import socket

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
