"""A value of a sweep reaches its program byte for byte, or the job is refused before anything runs."""

from __future__ import annotations

import csv
import os
import random
import shlex
import subprocess
from pathlib import Path

import pytest
import stored_job_user
from lote_cluster import binary

pytestmark = pytest.mark.once

lab = stored_job_user.lab
user = stored_job_user.user

PIECES = [" ", "'", '"', "\\", "\n", "-", "$(touch ran)", "`touch ran`", "$HOME", ";", ">", "*", "#", "~", "{}", "é"]
PYTHON = "import sys; sys.stdout.write"
#: Commands that print their value. In these, no value may be refused.
ALWAYS_SAFE = [
    ["printf", "%s", "{}"],
    ["sh", "-c", 'printf %s "${1}"', "sh", "{1}"],
    ["--env", "VALUE={}", "sh", "-c", 'printf %s "$VALUE"'],
    ["--shell", "printf %s {}"],
    ["--shell", "printf %s '{}'"],
    ["--shell", 'printf %s "{}"'],
    ["--shell", "value={}; head -c -1 <<END\n$value\nEND"],
    ["--shell", "head -c -1 <<END\n{}\nEND"],
    ["--shell", "true;# don't\nprintf %s {}"],
    ["--shell", "label=$'it\\'s'; printf %s {}"],
    ["--shell", 'v="$(case x in x) printf %s. "{}";; esac)"; printf %s "${v%.}"'],
    ["--shell", 'ssh host printf %s "$(printf %q {})"'],
]
PARSED_AGAIN = [
    ["sh", "-c", "printf %s {}"],
    ["bash", "-ec", "printf %s '{}'"],
    ["sh", "-c", 'printf %s "{}"'],
    ["ssh", "-p", "22", "host", "printf", "%s", "{}"],
    ["python3", "-Sc", f"{PYTHON}('{{}}')"],
    ["awk", 'BEGIN { printf "%s", "{}" }'],
    ["--shell", 'sh -c "printf %s {}"'],
    ["--shell", f"python3 -Sc \"{PYTHON}('{{}}')\""],
    ["--shell", "ssh host \"printf %s '{}'\""],
    ["--shell", "head -c -1 <<'END'\n{}\nEND"],
]
#: Only whole numbers may stand here.
NEVER_TEXT = [["--shell", "printf %s $(({}))"]]
#: Like `ssh`, this gives a shell the words after the host as one line.
SSH = '#!/bin/bash\nwhile [ "$1" != host ]; do shift; done; shift; exec bash -c "$*"\n'


def hostile_value(chance: random.Random, count: int) -> str:
    return "".join(chance.sample(["a", *chance.sample(PIECES, count)], count + 1))


def with_source(chance: random.Random, folder: Path, command: list[str], value: str) -> list[str]:
    """Writes the value into one of the sources that can hold it, and returns the arguments of `lote submit`."""
    (folder / "null").write_text(f"{value}\0")
    (folder / "lines").write_text(f"{value}\n")
    with (folder / "table").open("w", newline="") as table:
        csv.writer(table, quoting=csv.QUOTE_ALL).writerows([["name"], [value]])

    sources = [[*command, ":::", value], ["-0", "--each", "null", *command]]
    if "\n" not in value:
        sources += [["--each", "lines", *command], [*command, "::::", "lines"]]
    if not value.startswith("#"):
        sources.append(["--table", "table", "--header=1", "--colsep", ",", *command])
    return chance.choice(sources)


@pytest.mark.parametrize("seed", range(3))
def test_a_value_arrives_unchanged_or_is_refused(tmp_path, seed):
    chance = random.Random(seed)
    (tmp_path / "ssh").write_text(SSH)
    (tmp_path / "ssh").chmod(0o755)
    variables = {**os.environ, "PATH": f"{tmp_path}:{os.environ['PATH']}"}

    def run(*words: object) -> subprocess.CompletedProcess[str]:
        options = {"cwd": tmp_path, "env": variables, "stdin": subprocess.DEVNULL}
        return subprocess.run(words, capture_output=True, text=True, check=False, **options)

    for command in ALWAYS_SAFE + PARSED_AGAIN:
        hostile = [hostile_value(chance, count) for count in (1, 1, 1, 2, 4)]
        for value in ["plain-1.txt", *hostile]:
            words = with_source(chance, tmp_path, command, value)
            planned = run(binary(), "submit", "--dry-run", *words)

            if planned.returncode == 0:
                assert run("bash", "-c", planned.stdout).stdout == value, (words, value)
                assert not (tmp_path / "ran").exists(), (words, value)
            else:
                assert command in PARSED_AGAIN and value in hostile, (words, value, planned.stderr)
                assert "the value `" in planned.stderr

    for command in NEVER_TEXT:
        planned = run(
            binary(), "submit", "--dry-run", *with_source(chance, tmp_path, command, hostile_value(chance, 2))
        )
        assert planned.returncode == 1 and "as an expression" in planned.stderr, command


@pytest.mark.parametrize("source", ["local files", "stored files", "local folders", "lists", "console"])
def test_a_value_reaches_every_place_of_a_real_task(user, source):
    chance = random.Random(source)
    names = [f"{hostile_value(chance, 2)}{piece}z" for piece in PIECES]
    if source == "console":
        names = [name.replace("\n", "") for name in names]
    suffix = "/file" if source == "local folders" else ""
    user.write({f"in/n{name}{suffix}": name for name in names})
    paths = [f"in/n{name}" for name in names]

    places = """printf '%s|' {1} '{1}' "{1}" "$(printf %s {1})" "$VALUE" """
    line = f"({places}; cat {{1}}{suffix}) >{{1}}.out"
    stage = ["make", "out@@", "--env", "VALUE={1}", "--store", "{1}.out"]
    if source in ("stored files", "lists", "console"):
        user("storage cp in lote:data@@/in")

    if source == "console":
        form = {"id": "out@@", "command": line, "variables": "VALUE={1}", "store": "{1}.out", "store_in": "lote:out@@"}
        page = user.post_job(form | {"many": "lines", "lines": "\n".join(paths), "inputs": "lote:data@@/{1}"})
        assert "<h1>New job" not in page, page
        user("wait out@@")
    else:
        selection = {
            "local files": ["--each", "in/", line],
            "stored files": ["--each", "lote:data@@/", line],
            "local folders": ["--each-folder", "in/", line],
            "lists": ["--input", "lote:data@@/{1}", line, ":::", *paths, ":::+", *names],
        }
        user(shlex.join(stage + selection[source]))

    expected = {f"{path}.out": f"{path}|" * 5 + name for path, name in zip(paths, names, strict=True)}
    assert user.files("out@@") == expected


def test_the_console_refuses_what_the_command_refuses(user):
    chance = random.Random(0)
    for command in PARSED_AGAIN + NEVER_TEXT:
        value = f"a{hostile_value(chance, 2)}z".replace("\n", "")
        is_refused = user.person("submit", "--dry-run", *command, ":::", value)[0] != 0

        typed = command[1] if command[0] == "--shell" else shlex.join(command)
        page = user.post_job({"command": typed, "many": "lines", "lines": value, "look": "command"})
        assert ('class="wrong"' in page) == is_refused, (command, value)


def test_a_selected_file_never_becomes_an_option(user):
    user.upload("texts@@", {"-n": "1"})
    stage = "make copy@@ --each lote:texts@@/ --store {}.out 'cat {} >{}.out'"

    assert "write `./{}`" in user(stage, 1)
    user(stage.replace("cat {}", "cat ./{}"))
    assert user.files("copy@@") == {"-n.out": "1"}


def test_an_input_matches_whole_parts_of_a_path(user):
    user.upload("frames@@", dict.fromkeys(["1/a", "10/a", "2", "2.bak", "3-left", "3-right"], "x"))
    user("submit --id whole@@ --wait --input frames@@/{} --shell 'find * -type f | sort; : {}' ::: 1 2 3-*")
    assert user("logs whole@@ --all").split() == ["1/a", "2", "3-left", "3-right"]


def test_a_stage_compares_the_variables_of_each_task(user):
    stage = "make seeds@@ --env RANK={#} --store {}.out 'echo $RANK >{}.out' ::: "
    user(stage + "a b")
    user(stage + "b a")
    assert user.files("seeds@@") == {"a.out": "2\n", "b.out": "1\n"}


def test_a_local_folder_that_cannot_be_read_does_not_count_as_deleted(user):
    scans = user.folder / "scans"
    (scans / "a").mkdir(parents=True)
    (scans / "a/x").write_text("1")
    stage = "make sizes@@ --prune --each-folder scans/ --store {/}.n 'cat {}/x >{/}.n'"

    (scans / "b").symlink_to(user.folder / "unplugged")
    assert "./scans/b is a link whose target cannot be read" in user(stage, 1)
    (scans / "b").unlink()
    (scans / "b").mkdir()
    assert "./scans/b/ has no files" in user(stage, 1)
