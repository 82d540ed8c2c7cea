"""Follows a worked page of the manual: saves its files, types its commands into one shell, and compares the output.

A block after "… as `NAME`:" is a file. In a `console` block, a line with `$ ` is a command, and the lines below it must
appear in its output, in that order. A page may leave lines out, and `…` stands for any text.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Callable
from dataclasses import dataclass

from manual import PROJECT

#: Times, sizes, numbers of cores and the placement of a task differ between runs and machines.
MEASURED = re.compile(r"\b\d[\d.]* (?:ms|s|min|[KMG]iB|cores?)\b|(?<=on node)\d|(?<=GPU )\d")
#: A page shows a job as a terminal does, `@3 align`. A test that reads a pipe finds the job's id instead.
JOB_LABEL = re.compile(r"(?<=job )@\d+ (\w+)")
END = "end-of-command"


@dataclass
class Step:
    command: str
    shown: list[str]
    in_terminal: bool = False

    def patterns(self) -> list[str]:
        return [pattern_of(line if self.in_terminal else JOB_LABEL.sub(r"\1…", line)) for line in self.shown]

    def script(self) -> str:
        typed = f"{self.command}\necho {END} $?\n"
        if not self.command.endswith("# once it runs"):
            return typed

        attempt = with_terminal(self.command) if self.in_terminal else self.command
        is_shown = " && ".join(f'grep -qP {shlex.quote(pattern)} <<<"$said"' for pattern in self.patterns())
        return f"for _ in $(seq 150); do said=$( ({attempt}\n) 2>&1); {is_shown} && break; sleep 0.2; done\n{typed}"

    def agrees_with(self, output: str, code: int) -> bool:
        lines = iter(output.splitlines())
        is_shown = all(any(re.fullmatch(pattern, line.strip()) for line in lines) for pattern in self.patterns())
        return is_shown and code == int(self.command.endswith("# exits with 1"))


def pattern_of(shown: str) -> str:
    words = MEASURED.sub("…", shown).split()
    return r"\s+".join(map(re.escape, words)).replace("…", ".*")


def with_terminal(script: str) -> str:
    """A command that runs `script` in a wide terminal, which has neither colours nor progress bars."""
    wide = shlex.quote(f"stty cols 200 rows 50\n{script}")
    return f"SHELL=/bin/bash TERM=dumb script -qec {wide} /dev/null </dev/null"


def steps_of(text: str, in_terminal: bool) -> list[Step]:
    typed = "".join(re.findall(r"```console\n(.*?)```", text, re.DOTALL))
    parts = [part.splitlines() for part in re.split(r"(?m)^\$ ", typed)[1:]]
    return [Step(command, shown, in_terminal) for command, *shown in parts]


def follow(
    page: str, shell: Callable[[str], str], *, in_terminal: bool = False, since: str = "", until: str | None = None
) -> None:
    """`shell` runs a line of shell in the reader's folder, and returns its standard output.

    The commands write to a pipe, or with `in_terminal` to a terminal. `since` and `until` are the headings at which to
    start and to stop.
    """
    text = (PROJECT / page).read_text()
    text = text[text.index(since) :]
    if until:
        text = text[: text.index(until)]

    files = re.findall(r"as\s`([\w.]+)`:\n\n```\w+\n(.*?)```", text, re.DOTALL)
    steps = steps_of(text, in_terminal)
    assert steps, f"{page} has no commands"
    script = "".join(f"printf %s {shlex.quote(content)} > {name}\n" for name, content in files)
    script += "".join(step.script() for step in steps)
    command = with_terminal(script) if in_terminal else f"bash -c {shlex.quote(script)} 2>&1 </dev/null"
    said = shell(command).replace("\r\n", "\n")

    results = list(zip(steps, re.findall(rf"(.*?){END} (\d+)\n", said, re.DOTALL), strict=True))
    for step, (output, code) in results:
        print(f"$ {step.command}  [{code}]\n{output}", end="")
    differing = [step.command for step, (output, code) in results if not step.agrees_with(output, int(code))]
    assert not differing, f"{page} shows another result for {differing}"
