"""Pins the values that scripts read, for each state of a job: exit codes, JSON, and the text that is meant for scripts.

`tests/released/transcript.txt` is what the last release printed. `transcript_changes.txt` has the commands whose result
has changed on purpose, with their present result. JSON may gain members. To record a release, run this file's test with
`LOTE_BIN` set to its binary and `UPDATE_EXPECT=1`, and empty the list of changes.
"""

from __future__ import annotations

import json
import os
import re
import shlex
from pathlib import Path

import pytest
from lote_cluster import wait_for
from typed import typed

pytestmark = pytest.mark.once

RECORDED = Path(__file__).parent.parent / "released/transcript.txt"
CHANGES = RECORDED.with_name("transcript_changes.txt")

ENDED = ("done", "failed", "retried", "skipped", "cancelled", "stopped", "limited")
OPEN = ("held", "running", "paused", "waiting", "follower", "delayed")
VIEWS = ("show {}", "job tasks {}", "job failures {}")
#: The commands whose text the manual describes for scripts. Any other text may be reworded.
TEXT_FOR_SCRIPTS = ("queue", "logs ", "job last", "job tasks ", "slurm ")

#: Text that differs from run to run, with its replacement.
VARYING_TEXT = {
    r"20[0-8]\d-\d\d-\d\dT[\d:.]+Z": "TIME",
    r"tvm-\w+-\w+": "NODE",
    r"[^ ]*/lote-gate-\w+": "GATE",
    r"(\b\d[\d.]* (ms|s|min|h|d)\b ?)+(ago)?|just now": "SPAN ",
    r"(?m)^(asked for .*; )?used .*\n": "",
    r"CANCELLED by \d+": "CANCELLED by UID",
    r"[ ]+": " ",
    r"(?m) $": "",
}
#: Members that depend on the machine or on timing.
VARYING_MEMBER = re.compile(
    r".*([uU]rl|Ms)|eTag|use|usage.*|folder|environmentSettings|userIdentity|previousState.*|queue"
)


def is_array_variable(value) -> bool:
    """The last release gives these to an array only if its command names them."""
    return isinstance(value, dict) and str(value.get("name")).startswith("SLURM_ARRAY_")


def steady(value):
    """Removes what differs from run to run."""
    if isinstance(value, dict):
        return {name: steady(member) for name, member in value.items() if not VARYING_MEMBER.fullmatch(name)}
    if isinstance(value, list):
        return [steady(element) for element in value if not is_array_variable(element)]
    if isinstance(value, str):
        for pattern, replacement in VARYING_TEXT.items():
            value = re.sub(pattern, replacement, value)
    return value


def without_new_members(value, recorded):
    if isinstance(value, dict) and isinstance(recorded, dict):
        return {name: without_new_members(value[name], recorded[name]) for name in recorded if name in value}
    if isinstance(value, list) and isinstance(recorded, list) and len(value) == len(recorded):
        return list(map(without_new_members, value, recorded))
    return value


def parse(lines: list[str]) -> list:
    return [json.loads(line) if line.startswith("{") else line for line in lines]


def read(path: Path) -> dict[str, list]:
    blocks = re.sub(r"(?m)^#.*\n", "", path.read_text()).split("$ lote ")[1:]
    return {command: parse(lines) for command, *lines in (block.strip().splitlines() for block in blocks)}


class Script:
    def __init__(self, lote, gate):
        self.lote = lote
        self.gate = gate
        self.results: dict[str, list[str]] = {}

    def __call__(self, line: str) -> None:
        code, printed, complaint = self.lote(*shlex.split(line.replace("GATE", self.gate.wait)))
        if printed.startswith("{"):
            lines = [json.dumps(steady(json.loads(printed)))]
        else:
            lines = steady(printed).splitlines() if line.startswith(TEXT_FOR_SCRIPTS) else []
        errors = [json.loads(error)["error"] for error in complaint.splitlines() if error.startswith('{"error"')]

        assert line not in self.results
        self.results[line] = [*lines, *(f"error {error['code']}" for error in errors), f"exit {code}"]

    def in_both_formats(self, line: str) -> None:
        self(line)
        self(f"{line} --output json")

    def until(self, job: str, **expected) -> None:
        def is_reached() -> bool:
            summary = json.loads(self.lote("show", job, "--output", "json")[1])["withRetries"]
            return expected.items() <= summary.items()

        wait_for(f"{job} to have {expected}", is_reached)


def make_jobs(script: Script) -> None:
    script("pool create main --nodes 1 --slots 4 --wait")
    script("submit --id done --name prep --wait echo result")
    script("submit --id failed --hold --array 1-2 sh -c 'echo why >&2; exit $(({} * 3 - 3))'")
    script("submit --id skipped --after failed true")
    script("job release failed")
    script("run --id retried sh -c 'echo out; exit 4'")
    script.until("retried", state="completed")
    script("retry retried --wait")
    script("submit --id limited --array 1-3 --max-parallel 1 --max-failures 1 --output json false")
    script("submit --id cancelled --hold true")
    script("submit --id stopped GATE")
    script.until("stopped", running=1)
    wait_for("the task's process", script.gate.waiting)
    script("cancel cancelled stopped")
    for job in ENDED:
        script.until(job, state="completed")

    script("submit --id held --hold true")
    script("submit --id running GATE")
    script("submit --id paused --array 1-2 --max-parallel 1 GATE")
    script("submit --id waiting --pool absent true")
    script("submit --id follower --after running true")
    script("submit --id delayed --begin 2099-01-01T00:00:00Z true")
    for job in ("running", "paused"):
        script.until(job, running=1)
    wait_for("the tasks' processes", lambda: len(script.gate.waiting()) == 2)
    script("job hold paused")


def read_jobs(script: Script) -> None:
    for job in (*ENDED, "held", "absent"):
        script.in_both_formats(f"wait {job}")
    for job in (*ENDED, *OPEN, "absent"):
        for view in VIEWS:
            script.in_both_formats(view.format(job))
        script(f"logs {job}")

    script.in_both_formats("queue")
    script("job last")
    script("slurm squeue -h -t all -S i -o '%i %j %T %r'")
    script("slurm sacct -aXnP -o JobID,JobName,State,ExitCode")
    for command in ("wait", "job wait", "show", "job show", "cancel"):
        script(f"{command} prep --output json")
    script("logs prep")
    script("submit --id next --after prep true")


def test_scripts_read_what_they_read_in_the_last_release(own_cluster, tmp_path, gate):
    cluster = own_cluster("transcript", workers=1)
    cluster.start()
    script = Script(typed(cluster.data_dir, tmp_path), gate)
    make_jobs(script)
    read_jobs(script)

    if os.environ.get("UPDATE_EXPECT"):
        blocks = ("\n".join([f"$ lote {command}", *lines, ""]) for command, lines in script.results.items())
        RECORDED.write_text("\n".join(blocks))
        return

    expected = read(RECORDED) | read(CHANGES)
    assert script.results.keys() == expected.keys()
    differences = [
        "\n".join([f"$ lote {command}", *lines])
        for command, lines in script.results.items()
        if without_new_members(parse(lines), expected[command]) != expected[command]
    ]
    assert not differences, "\n\n".join(differences)
