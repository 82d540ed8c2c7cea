"""What the manual has people type."""

from __future__ import annotations

import re
from pathlib import Path

PROJECT = Path(__file__).parents[2]
#: The manual, without the rules and the decisions: their commands are examples.
PAGES = [PROJECT / name for name in ("README.md", "deploy/README.md")] + sorted(
    [*PROJECT.glob("docs/*.md"), *PROJECT.glob("docs/*/*.md")]
)


def blocks_of(page: Path) -> list[str]:
    return re.findall(r"```sh\n(.*?)```", page.read_text(), re.DOTALL)


def lines_of(page: str, block: str) -> list[str]:
    """The commands of the block of shell in which this text stands."""
    (found,) = [one for one in blocks_of(PROJECT / page) if block in one]
    return [line for line in found.replace("\\\n", "").splitlines() if line.strip()]


def lab_set_up() -> list[str]:
    """The operator's commands that set up a cluster without systemd, in their order."""
    return [
        *lines_of("deploy/README.md", "lote init"),
        *lines_of("deploy/README.md", "lote token create"),
        *lines_of("deploy/README.md", "lote worker"),
        *lines_of("deploy/README.md", "lote host trust"),
    ]
