"""What the manual has people type is there."""

from __future__ import annotations

import functools
import re
import subprocess
from pathlib import Path

import pytest
from lote_cluster import binary
from manual import PAGES, PROJECT, blocks_of

pytestmark = pytest.mark.once
#: A line that begins with "lote is" shows the output of `lote up` or `lote down`.
COMMAND = re.compile(r"`(lote [a-z][^`]*)`|^(lote (?!is )[a-z].*)$", re.MULTILINE)


@functools.cache
def help_of(command: str) -> str:
    called = [str(binary()), *command.split(), "--help"]
    done = subprocess.run(called, capture_output=True, text=True, timeout=20, check=False)
    assert done.returncode == 0, f"{command}: {done.stderr}"
    return done.stdout


def test_every_command_with_its_options():
    lines = {"".join(found) for page in PAGES for found in COMMAND.findall(page.read_text())}
    helps: dict[str, str] = {}
    for line in sorted(lines):
        own = re.split(r" -- | #| <<|[|;&>]", line)[0]
        words = re.match(r"lote((?: [a-z]+\b(?!-))+)", own)
        assert words, line
        named = words[1].split()
        command = " ".join(named[:2])
        helps[command] = help_of(command)
        if "\nCommands:\n" in helps[command] and len(named) > 2:
            command = " ".join(named[:3])
            helps[command] = help_of(command)
        for option in re.findall(r"(?<= )--[a-z][a-z-]*", own):
            assert option in helps[command], f"`{line}`: {command} has no {option}"
    assert len(helps) > 20


def test_pages_can_be_followed_one_after_the_other():
    """A name that an earlier page has given to a job or pool would be refused."""
    given = [
        (name, page.name)
        for page in PAGES
        for name in set(re.findall(r"(?m)^(?:\$ )?lote (?:job submit .*--id|pool create) ([\w-]+)", page.read_text()))
    ]
    names = [name for name, _ in given]
    assert len(names) > 3 and len(names) == len(set(names)), given


def test_every_block_of_commands_is_run():
    """By a test that takes it out of the page with `lines_of` or `follow`. Commands that build Lote are exempt."""
    tests = "".join(path.read_text() for path in Path(__file__).parents[1].glob("*/*.py"))
    run = re.findall(r'lines_of\(\s*"([^"]+)", "([^"]+)"\s*\)', tests)
    for page in PAGES:
        name = str(page.relative_to(PROJECT))
        if page.parent.name == "guides" and "```console" in page.read_text():
            assert f'follow("{name}"' in tests, name
        for block in blocks_of(page):
            is_run = any(of == name and text in block for of, text in run)
            assert is_run or all(line.startswith(("cargo ", "podman ")) for line in block.splitlines()), (
                f"{name}: {block}"
            )


def test_messages_name_pages_that_exist():
    sources = [
        path for folder in ("cli", "coordinator", "shared", "worker") for path in PROJECT.glob(f"{folder}/**/*.rs")
    ]
    # A message or a help text may continue on the next line.
    text = re.sub(r"\\?\n\s*(?:/// )?", " ", "".join(path.read_text() for path in sources))
    named = set(re.findall(r"`lote +docs +([a-z-]+)`", text))

    assert len(named) > 10
    assert named - {page.stem for page in PAGES} == set()


def test_the_manual_can_be_read_in_an_evening():
    generated = ("commands", "errors", "scenarios", "sizes", "slurm")
    written = [
        page for page in PAGES if page.parent.name not in ("deploy", "development") and page.stem not in generated
    ]

    assert len(written) <= 24
    assert sum(len(page.read_text().split()) for page in written) <= 30_000
