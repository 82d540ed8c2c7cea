"""Task numbers as `lote` reads and writes them: `1-5,9`."""

from __future__ import annotations

from collections.abc import Iterable


def format_ranges(numbers: Iterable[int]) -> str:
    present = set(numbers)
    firsts = sorted(number for number in present if number - 1 not in present)
    lasts = sorted(number for number in present if number + 1 not in present)
    return ",".join(f"{first}-{last}".removesuffix(f"-{first}") for first, last in zip(firsts, lasts, strict=True))


def parse_ranges(text: str) -> set[int]:
    ranges = (ends.split("-") for ends in text.split(",") if ends)
    return {number for ends in ranges for number in range(int(ends[0]), int(ends[-1]) + 1)}
