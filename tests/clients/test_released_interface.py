"""A program that was written against the last release can still read the routes below `/lote` and `--output json`.

`released_scenario.py` makes the calls, and says which it leaves out. A later build may add members to an answer. It may
not drop one, change its type, or change the status or the exit code.

The record comes from the release's binary and from no other. After adding calls, record it again in this folder:

    LOTE_BIN=THE_BINARY_OF_THE_RELEASE PYTHONPATH=.. python test_released_interface.py
"""

from __future__ import annotations

from pathlib import Path

import pytest
import released_scenario
from json_shapes import Rules, breaks, from_text, shape_of, to_text

pytestmark = pytest.mark.once

RECORD = Path(__file__).resolve().parents[1] / "released/6313fcf9"

RULES = Rules(
    enumerations=r"""\.(state|jobState|standing|allocation|allocationState|scheduling|role|rights|result|outcome|why
        |kind|code|change|by|token_type|operationName|taskState|schedulingState)""",
    maps=r"\.(offMs|people|files)",
    # These depend on the machine's container runtime, on when a task is measured, on when upkeep runs, or on whether
    # a pool's dispatcher has reported.
    unsteady=r"""\.(containers|peakMemory|peakMemoryMiB|peakMiB|cpuMs|snapshotIndex|deduplicationRatio
        |nodesAsking|proposalsInFlight|assignedByThisGeneration)""",
    # A worker reports its load at its own pace. The manual never showed the other two, which only version 18 read.
    left_out=r"\.(load|knowsSync|replacedFiles)",
)


def observe() -> dict[str, dict]:
    """The shapes of this build's answers, by the file of their record and by call."""
    calls = released_scenario.play()
    files = {"routes.txt": calls.routes, "json-output.txt": calls.commands}
    return {name: {call: shape(answers) for call, answers in made.items()} for name, made in files.items()}


def shape(answers: list[tuple[int, list]]):
    statuses = [("status", str(status)) for status, _ in answers]
    return shape_of(statuses + [one for _, values in answers for value in values for one in RULES.members(value)])


@pytest.fixture(scope="module")
def observed():
    return observe()


@pytest.mark.parametrize("name", ["routes.txt", "json-output.txt"])
def test_answers_keep_the_shapes_of_the_release(observed, name):
    recorded, found = from_text((RECORD / name).read_text()), observed[name]
    assert recorded.keys() == found.keys(), "the record and the scenario have different calls"
    broken = [f"{call}: {one}" for call in recorded for one in breaks(recorded[call], found[call])]
    assert not broken, "\n".join(broken)


@pytest.mark.parametrize(
    ("status", "jobs", "expected"),
    [
        (200, [{"number": 2, "state": "active", "note": "now filled", "added": True}], []),
        (200, [{"state": "active", "note": None}], [".jobs[].number was number and is missing"]),
        (200, [{"number": 1, "state": "active"}], [".jobs[].note was null and is missing"]),
        (200, [{"number": "1", "state": "active", "note": None}], [".jobs[].number was number and is string"]),
        (200, [{"number": None, "state": "active", "note": None}], [".jobs[].number was number and is null"]),
        (200, [{"number": 1, "state": "open", "note": None}], ['.jobs[].state was "active" and is "open"']),
        (201, [{"number": 1, "state": "active", "note": None}], ["status was 200 and is 201"]),
    ],
)
def test_the_comparison_allows_additions_and_nothing_else(status, jobs, expected):
    before = shape([(200, [{"jobs": [{"number": 1, "state": "active", "note": None}]}])])
    recorded = from_text(to_text({"call": before}))["call"]
    assert breaks(recorded, shape([(status, [{"jobs": jobs}])])) == expected


if __name__ == "__main__":
    RECORD.mkdir(exist_ok=True)
    for name, shapes in observe().items():
        (RECORD / name).write_text(to_text(shapes))
