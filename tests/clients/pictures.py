"""Takes the manual's pictures of the console, from a cluster that is filled for them: `pictures.py FOLDER`.

It takes root, Chromium, and the fonts that have to be the same on each machine: Debian's `fonts-inter` and `fonts-jetbrains-mono`.
"""

from __future__ import annotations

import base64
import os
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from browsing import link, settled, sign_in
from lote_cluster import binary
from manual import PROJECT
from pictured_cluster import Lab, Studio
from playwright.sync_api import sync_playwright
from transcript import steps_of

BYTES_MAX = 150_000

#: The system's fonts are these.
FONTS = """<?xml version="1.0"?><!DOCTYPE fontconfig SYSTEM "urn:fontconfig:fonts.dtd">
<fontconfig>
  <include>/etc/fonts/fonts.conf</include>
  <match><test name="family"><string>monospace</string></test>
    <edit name="family" mode="prepend" binding="strong"><string>JetBrains Mono</string></edit></match>
  <match><test name="family"><string>sans-serif</string></test>
    <edit name="family" mode="prepend" binding="strong"><string>Inter</string></edit></match>
  <match><test name="family"><string>system-ui</string></test>
    <edit name="family" mode="prepend" binding="strong"><string>Inter</string></edit></match>
</fontconfig>
"""

#: The pictures of each cluster, with their addresses and heights.
PAGES = {
    Lab: {"cluster": ("/timeline", 860)},
    Studio: {"jobs": ("", 720), "job": ("/jobs/forest-010", 800), "results": ("/jobs/forest-010?view=results", 800)},
}


def take(page, path: Path) -> None:
    """As WebP, which is a quarter of a PNG."""
    session = page.context.new_cdp_session(page)
    shot = session.send("Page.captureScreenshot", {"format": "webp", "quality": 90})
    path.write_bytes(base64.b64decode(shot["data"]))
    size = path.stat().st_size
    assert size <= BYTES_MAX, f"{path} has {size} bytes"
    print(f"{path}: {size} bytes")


def shoot(studio: Studio, folder: Path) -> None:
    settings = Path(tempfile.mkdtemp()) / "fonts.conf"
    settings.write_text(FONTS)
    with sync_playwright() as player:
        environment = {**os.environ, "FONTCONFIG_FILE": str(settings)}
        browser = player.chromium.launch(executable_path=shutil.which("chromium"), env=environment)
        page = browser.new_context(ignore_https_errors=True).new_page()
        page.set_default_timeout(120_000)
        sign_in(page, link(studio))
        for name, (path, height) in PAGES[type(studio)].items():
            page.set_viewport_size({"width": 1280, "height": height})
            settled(page, path)
            page.wait_for_timeout(3000)
            take(page, folder / f"{name}.webp")
    shutil.rmtree(settings.parent)


def shoot_simulation(folder: Path) -> None:
    """The report that the commands of `docs/development/simulating.md` write."""
    text = (PROJECT / "docs/development/simulating.md").read_text()
    (scenario,) = re.findall(r"```toml\n(.*?)```", text, re.DOTALL)
    commands = [step.command for step in steps_of(text, in_terminal=False) if "formula" in step.command]
    variables = os.environ | {"PATH": f"{binary().parent}:{os.environ['PATH']}"}

    with tempfile.TemporaryDirectory() as work, sync_playwright() as player:
        Path(work, "farm.toml").write_text(scenario)
        subprocess.run(["sh", "-ec", "\n".join(commands)], cwd=work, env=variables, check=True)

        browser = player.chromium.launch(executable_path=shutil.which("chromium"))
        page = browser.new_page(viewport={"width": 1120, "height": 640})
        page.goto(Path(work, "report.html").as_uri())
        take(page, folder / "simulation.webp")


def main(folder: Path) -> None:
    for font in ("Inter", "JetBrains Mono"):
        found = subprocess.run(["fc-list", font], capture_output=True, text=True, check=True).stdout
        assert found, f"there is no font {font}"
    for kind in PAGES:
        studio = kind()
        try:
            studio.open()
            studio.work()
            shoot(studio, folder)
        finally:
            studio.end()
    shoot_simulation(folder)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
