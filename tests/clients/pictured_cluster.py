"""The cluster that the manual's pictures show: a small studio's machines, users and jobs. It needs root."""

from __future__ import annotations

import os
import subprocess
import tempfile
import time
from pathlib import Path

from lote_cluster import wait_for
from machine import Machine
from member_processes import Members

PEOPLE = {"anna": 5101, "ben": 5102, "mia": 5103}

#: Draws a frame of a morning over hills, `frames/0042.png`, and fails where a texture is missing.
RENDER = """\
import math, struct, sys, time, zlib
from pathlib import Path

frame, shot = int(sys.argv[1]), sys.argv[2]
print(f"shot {shot}, frame {frame}: 12 objects, 640 samples", flush=True)
time.sleep(float(sys.argv[3]))
if shot == "forest-010" and 61 <= frame <= 69:
    sys.exit(f"texture not found: bark_{frame % 3:02}.exr")
if shot == "forest-010" and frame in (23, 24):
    sys.exit("license server: no free seat for denoise")
width, height, day = 480, 270, frame / 96
mix = lambda a, b, part: tuple(round(x + (y - x) * part) for x, y in zip(a, b))
light = math.sin(math.pi * min(1, 0.15 + day * 0.8))
top, low = mix((18, 24, 58), (70, 140, 215), light), mix((214, 104, 66), (206, 229, 244), light)
sun = (width * (0.12 + 0.76 * day), height * (0.72 - 0.5 * light), 15)
hills = [
    [height * (0.58 + 0.13 * n) + (26 - 5 * n) * math.sin(x / (70 - 14 * n) + n * 2 + day) for x in range(width)]
    for n in range(3)
]
greens = [mix((34, 38, 62), colour, 0.25 + 0.75 * light) for colour in ((122, 160, 158), (74, 124, 98), (36, 78, 58))]
rows = []
for y in range(height):
    sky, row = mix(top, low, y / height / 0.75 if y < height * 0.75 else 1), bytearray(b"\\0")
    near = abs(y - sun[1]) <= sun[2]
    for x in range(width):
        colour = sky
        if near and (x - sun[0]) ** 2 + (y - sun[1]) ** 2 <= sun[2] ** 2:
            colour = (255, 240, 200)
        for hill, green in zip(hills, greens):
            if y >= hill[x]:
                colour = green
        row += bytes(colour)
    rows.append(bytes(row))
chunk = lambda kind, data: struct.pack(">I", len(data)) + kind + data + struct.pack(">I", zlib.crc32(kind + data))
header = struct.pack(">IIBBBBB", width, height, 8, 2, 0, 0, 0)
png = chunk(b"IHDR", header) + chunk(b"IDAT", zlib.compress(b"".join(rows), 6)) + chunk(b"IEND", b"")
Path("frames").mkdir(exist_ok=True)
Path(f"frames/{frame:04}.png").write_bytes(b"\\x89PNG\\r\\n\\x1a\\n" + png)
print(f"saved frames/{frame:04}.png", flush=True)
"""

TRAIN = """\
for epoch in $(seq 1 400); do echo "epoch $epoch/400  loss 0.$((9000 / (epoch + 9)))  lr $1"; sleep 3; done
"""

ALIGN = """\
sleep 1; echo "sample $1: $((90 + $1 % 9)).$(($1 % 10)) % of reads aligned"
printf 'chromosome,reads\\n1,%s\\n2,%s\\n' $((81200 + $1 * 7)) $((60350 + $1 * 5)) >"counts-$1.csv"
"""


class Studio:
    """`endpoints` is where its coordinator answers, once it is open."""

    def __init__(self):
        self.program = os.environ["LOTE_BIN"]
        self.machine = Machine(Path(tempfile.mkdtemp(prefix="lote-studio-")), PEOPLE)
        os.environ["LOTE_BIN"] = str(self.machine.lote)
        self.members = Members()
        self.members.home.chmod(0o755)

    def end(self) -> None:
        self.members.end()
        self.machine.end()
        os.environ["LOTE_BIN"] = self.program

    def lote(self, *arguments: str) -> str:
        """A command of who runs the cluster."""
        return self.members.ok(*arguments, "--data-dir", str(self.members.data("c1")))

    def submit(self, person: str, job: str, numbers: str, *command: str, pool: str = "main") -> None:
        options = ["--pool", pool, "--id", job, "--array", numbers]
        done: subprocess.CompletedProcess = self.machine.run(person, "job", "submit", *options, *command)
        assert done.returncode == 0, done.stderr

    def ended(self, job: str) -> None:
        told = lambda: self.lote("show", job, "--output", "json")
        wait_for(f"the end of {job}", lambda: '"completed"' in told(), 300, 1)

    def open(self) -> None:
        """Starts the machines and makes the pools."""
        self.endpoints = self.members.found("--advertise=localhost", batch="0.0.0.0:0", blob="0.0.0.0:0")
        token = self.members.token("--uses", "10")
        for name in ("render-1", "render-2", "render-3", "render-4", "gpu-1"):
            self.members.worker(name, "--join", token)
        self.lote("host", "trust", "render-1")
        self.lote("pool", "create", "main", "--nodes", "8", "--cores", "2", "--wait")
        self.lote("pool", "create", "night", "--nodes", "2", "--cores", "1")
        for person, id in PEOPLE.items():
            for name, text in (("render.py", RENDER), ("train.sh", TRAIN), ("align.sh", ALIGN)):
                path = self.machine.folder / person / name
                path.write_text(text)
                os.chown(path, id, id)

    def work(self) -> None:
        """A morning's jobs: some have ended, with and without failures; some run, and some wait."""
        render = lambda shot, takes: ["--file", "render.py", "--", "python3", "render.py", "{}", shot, takes]
        self.submit("mia", "align-batch-12", "1-48", "--file", "align.sh", "--", "sh", "align.sh", "{}")
        self.submit("ben", "nightly-orders", "1-24", "--", "sh", "-c", "sleep 1; echo orders of hour {} loaded")
        self.submit("anna", "forest-010", "1-96", *render("forest-010", "1"))
        self.submit("anna", "forest-010-denoise", "1-96", "--after", "forest-010:ok", "--", "true")
        self.ended("forest-010")
        self.submit("ben", "train-baseline", "1-4", "--file", "train.sh", "--", "sh", "train.sh", "0.00{}")
        self.submit("anna", "forest-020", "1-960", *render("forest-020", "40"))
        self.submit("mia", "align-batch-13", "1-480", "--file", "align.sh", "--", "sh", "align.sh", "{}")


class Lab(Studio):
    """Six machines in one pool, with jobs that ask for cores and GPUs. The GPUs are only declared."""

    def open(self) -> None:
        self.endpoints = self.members.found("--advertise=localhost", batch="0.0.0.0:0", blob="0.0.0.0:0")
        token = self.members.token("--uses", "10")
        # A host name of its own makes a worker a machine of its own.
        named = self.machine.folder / "named"
        os.environ["LOTE_BIN"] = str(named)
        for name, gpus in {"cpu-1": 0, "cpu-2": 0, "cpu-3": 0, "cpu-4": 0, "gpu-1": 2, "gpu-2": 2}.items():
            inside = f'hostname {name} && exec {self.machine.lote} "$@"'
            named.write_text(f"#!/bin/sh\nexec unshare --uts sh -c '{inside}' sh \"$@\"\n")
            named.chmod(0o755)
            offer = ["--name", name, "--cores", "2", "--gpus", str(gpus), "--label", name[:3]]
            self.members.start(name, "worker", "--data-dir", str(self.members.data(name)), "--join", token, *offer)
            wait_for(f"worker {name}", lambda name=name: "is up" in self.members.log(name), 120)
        os.environ["LOTE_BIN"] = str(self.machine.lote)
        self.lote("host", "trust", "cpu-1")
        self.lote("pool", "create", "main", "--machines", "--wait")

    def work(self, pause_s: float = 20) -> None:
        """Fills the machines. The last three jobs wait, and two of them get reservations."""
        for person, job, numbers, options in [
            ("ben", "train-baseline", "1", "--cores 2 --gpus 2 --time-limit 19m --host gpu-2"),
            ("mia", "assemble", "1", "--cores 2 --time-limit 17m --label cpu"),
            ("ben", "sweep-lr", "1", "--gpus 1 --time-limit 11m"),
            ("anna", "forest-020", "1-3", "--time-limit 13m --label cpu"),
            ("mia", "align-batch-13", "1-3", "--time-limit 7m --label cpu"),
            ("anna", "denoise", "1", "--gpus 1 --time-limit 6m"),
            ("mia", "fold-proteins", "1", "--cores 2 --gpus 2 --time-limit 9m"),
            ("ben", "simulate", "1", "--cores 2 --time-limit 8m --label cpu"),
            ("anna", "forest-020-video", "1", "--after forest-020"),
        ]:
            self.submit(person, job, numbers, *options.split(), "--", "sleep", "1200")
            time.sleep(pause_s)
