"""Calls routes and commands of one cluster, and keeps every answer under the text of its call."""

from __future__ import annotations

import json
import re
import shlex
from collections import defaultdict
from urllib.parse import parse_qsl

from lote_cluster import wait_for
from member_processes import Members
from raw import RawBatch
from typed import typed


class Calls:
    """A call says `{name}` for what differs from run to run, and `names` has the value."""

    def __init__(self, members: Members):
        self.members = members
        self.raw = RawBatch(members.endpoints("c1"))
        self.folder = members.home / "work"
        self.folder.mkdir()
        self.names: dict[str, str] = {}
        #: For each call, the status or exit code and the JSON values of each time that it was made.
        self.routes: dict[str, list[tuple[int, list]]] = defaultdict(list)
        self.commands: dict[str, list[tuple[int, list]]] = defaultdict(list)

    def route(self, call: str, body=None, headers=None, refused=False):
        """`route("GET /lote/usage?by=job")` gives the JSON of the answer, if it has any."""
        answer = self._send(call, body, headers)
        assert (answer.status >= 400) == refused, f"{call}: {answer.status} {answer.body[:600]!r}"
        values = [answer.json()] if "json" in answer.headers.get("content-type", "") else []
        self.routes[call].append((answer.status, values))
        return values[0] if values else None

    def lote(self, call: str, fails=False, **options):
        """`lote("job list")` adds `--output json`, and gives the first value that the command prints."""
        words = shlex.split(call.format_map(self.names))
        end = words.index("--") if "--" in words else len(words)
        code, printed, complaint = self._run(*words[:end], "--output", "json", *words[end:], **options)
        assert (code != 0) == fails, f"lote {call}: {code} {printed} {complaint}"
        # Some commands print several values. Each begins a line, and what is inside of one is indented.
        values = [json.loads(text) for text in re.split(r"\n(?=[{\[])", printed) if text]
        self.commands[f"lote {call}"].append((code, values))
        return values[0] if values else None

    def plain(self, call: str) -> None:
        """Runs a command and keeps nothing."""
        code, _, complaint = self._run(*call.split())
        assert code == 0, f"lote {call}: {complaint}"

    def look(self, path: str):
        """Reads a route and keeps nothing."""
        return self._send(f"GET {path}").expect(200).json()

    def until(self, path: str, condition) -> None:
        wait_for(f"a condition of {path}", lambda: condition(self.look(path)), interval=0.02)

    def _run(self, *words: str, **options) -> tuple[int, str, str]:
        # Recording runs without pytest's own home folder, and must not store a login in the developer's.
        own = dict.fromkeys(("HOME", "XDG_CONFIG_HOME", "XDG_RUNTIME_DIR"), str(self.members.home))
        return typed(self.members.data("c1"), self.folder)(*words, env=own, **options)

    def _send(self, call: str, body=None, headers=None):
        method, target = call.format_map(self.names).split()
        path, _, query = target.partition("?")
        return self.raw.send(
            method, path, dict(parse_qsl(query)), body, headers, sign="Authorization" not in (headers or {})
        )
