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
#: A page shows a job as a terminal does, `@3 align`. The test reads a pipe, which has the job's id.
JOB_LABEL = re.compile(r"(?<=job )@\d+ (\w+)")
END = "end-of-command"


@dataclass
class Step:
    command: str
    shown: list[str]

    def script(self) -> str:
        typed = f"{self.command}\necho {END} $?\n"
        if not self.command.endswith("# once it runs"):
            return typed
        last = shlex.quote(pattern_of(self.shown[-1]))
        return f"for _ in $(seq 150); do ({self.command}\n) 2>&1 | grep -qP {last} && break; sleep 0.2; done\n{typed}"

    def agrees_with(self, output: str, code: int) -> bool:
        lines = iter(output.splitlines())
        is_shown = all(any(re.fullmatch(pattern_of(one), line.strip()) for line in lines) for one in self.shown)
        return is_shown and code == int(self.command.endswith("# exits with 1"))


def pattern_of(shown: str) -> str:
    words = MEASURED.sub("…", JOB_LABEL.sub(r"\1…", shown)).split()
    return r"\s+".join(map(re.escape, words)).replace("…", ".*")


def steps_of(text: str) -> list[Step]:
    typed = "".join(re.findall(r"```console\n(.*?)```", text, re.DOTALL))
    parts = [part.splitlines() for part in re.split(r"(?m)^\$ ", typed)[1:]]
    return [Step(command, shown) for command, *shown in parts]


def follow(page: str, shell: Callable[[str], str]) -> None:
    """`shell` runs a line of shell in the reader's folder, and returns its standard output."""
    text = (PROJECT / page).read_text()
    files = re.findall(r"as `([\w.]+)`:\n\n```\w+\n(.*?)```", text, re.DOTALL)
    steps = steps_of(text)
    assert steps, f"{page} has no commands"
    script = "".join(f"printf %s {shlex.quote(content)} > {name}\n" for name, content in files)
    script += "".join(step.script() for step in steps)
    said = shell(f"bash -c {shlex.quote(script)} 2>&1 </dev/null")
    results = list(zip(steps, re.findall(rf"(.*?){END} (\d+)\n", said, re.DOTALL), strict=True))
    for step, (output, code) in results:
        print(f"$ {step.command}  [{code}]\n{output}", end="")
    differing = [step.command for step, (output, code) in results if not step.agrees_with(output, int(code))]
    assert not differing, f"{page} shows another result for {differing}"
