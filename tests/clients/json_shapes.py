"""Reduces JSON answers to their shapes, keeps these as text, and says where a later answer breaks a recorded one.

A shape maps the path of each member, such as `.jobs[].state`, to what was seen there: JSON types, or the values of
an enumeration. All elements of a list share one path.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from dataclasses import dataclass

Shape = dict[str, set[str]]

TYPES = {
    dict: "object",
    list: "array",
    str: "string",
    int: "number",
    float: "number",
    bool: "boolean",
    type(None): "null",
}


@dataclass(frozen=True)
class Rules:
    """Regular expressions, each of which has to match the end of a path."""

    #: Programs compare these strings, so their values count. A sentence among them may be reworded.
    enumerations: str
    #: The keys of these objects are ids or names, so they all become `*`.
    maps: str
    #: These members are always there, but what they hold differs from run to run.
    unsteady: str
    #: These members are not there in every run.
    left_out: str

    def members(self, value, path: str = "") -> Iterator[tuple[str, str]]:
        """The path and the type of `value`, and of everything in it."""

        def matches(pattern: str):
            return re.search(f"({pattern})$", path, re.VERBOSE)

        if matches(self.left_out):
            return
        if matches(self.unsteady):
            yield path, "any"
            return
        is_literal = isinstance(value, str) and value.isidentifier() and matches(self.enumerations)
        yield path or ".", json.dumps(value) if is_literal else TYPES[type(value)]
        if isinstance(value, dict):
            # A backup's `files` is a map, but a job's `files` has fixed members of several types.
            is_map = matches(self.maps) and len(set(map(type, value.values()))) == 1
            for name, member in value.items():
                yield from self.members(member, f"{path}.{'*' if is_map else name}")
        elif isinstance(value, list):
            for element in value:
                yield from self.members(element, f"{path}[]")


def shape_of(members) -> Shape:
    shape: Shape = {}
    for path, seen in members:
        shape.setdefault(path, set()).add(seen)
    return shape


def breaks(recorded: Shape, found: Shape) -> list[str]:
    """What a program that was written against `recorded` would trip over in `found`."""
    return [
        f"{path} was {_listed(before)} and is {_listed(found.get(path, {'missing'}))}"
        for path, before in recorded.items()
        if path not in found or not _fits(before, found[path])
    ]


def _fits(before: set[str], now: set[str]) -> bool:
    # A member that was only ever null has shown no type that could change.
    if before <= {"null", "any"}:
        return True
    return before - {"null"} <= now and _types(now) <= _types(before)


def _types(seen: set[str]) -> set[str]:
    return {"string" if one.startswith('"') else one for one in seen}


def _listed(seen: set[str]) -> str:
    return " | ".join(sorted(seen))


def to_text(shapes: dict[str, Shape]) -> str:
    """Each call on a line, and below it an indented line for each member."""
    lines = []
    for call, shape in sorted(shapes.items()):
        lines += [call, *(f"    {path}: {_listed(seen)}" for path, seen in sorted(shape.items()))]
    return "\n".join(lines) + "\n"


def from_text(text: str) -> dict[str, Shape]:
    shapes: dict[str, Shape] = {}
    for line in text.splitlines():
        if line.startswith(" "):
            path, seen = line.strip().split(": ", 1)
            shapes[next(reversed(shapes))][path] = set(seen.split(" | "))
        else:
            shapes[line] = {}
    return shapes
