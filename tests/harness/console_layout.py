"""Scripts that look for faults in the layout of a page."""

from __future__ import annotations

from pathlib import Path

CUT_OFF = """[...document.querySelectorAll('table:not(.data)')]
    .filter((table) => table.scrollWidth > table.clientWidth + 1).map((table) => table.innerText.slice(0, 60))"""
FAINT = Path(__file__).with_name("faint.js").read_text()
