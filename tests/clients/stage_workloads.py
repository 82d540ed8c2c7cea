"""Real programs as stages, each with edits that change its result. Data outside the project is in `~/data`."""

from __future__ import annotations

from dataclasses import dataclass, field


@dataclass
class Workload:
    #: Shell code that fails if the machine lacks the workload's programs.
    probe: str
    line: str
    files: dict[str, str]
    #: Each of these changes the line's output. An `export` lasts until the end of the test.
    edits: list[str]
    setup: str = ":"
    #: The unrelated changes after which the stage may run again all the same.
    needless: set[str] = field(default_factory=set)


#: An environment that also has the system's packages.
ENVIRONMENT = (
    "/usr/bin/python3 -m venv --without-pip --system-site-packages ~/env; ln -s ~/env/lib/*/site-packages ~/site"
)

FIT = """import configparser, os, statistics
from models import linear
try:
    from overrides import OFFSET
except ImportError:
    OFFSET = 0
settings = configparser.ConfigParser()
settings.read(["fit.ini", os.path.expanduser("~/.fitrc")])
print(linear.predict(settings.getint("fit", "gain")), OFFSET, os.getenv("ROUNDS"), statistics.median([1, 2, 6]))
"""
TOTAL = """import importlib.util, sys, numpy, units
print(numpy.loadtxt(sys.argv[1]).sum() * units.FACTOR, bool(importlib.util.find_spec("speedups")))
"""
PLOT = """import hashlib, io, matplotlib.pyplot as pyplot
picture = io.BytesIO()
pyplot.plot([2, 1, 4])
pyplot.savefig(picture, format="raw")
print(hashlib.sha256(picture.getvalue()).hexdigest())
"""
INDEX = """import pathlib, sys
for folder in pathlib.Path(__file__).resolve().parent, pathlib.Path(sys.argv[1]):
    print(folder.exists() and folder.is_dir() and sorted(path.name for path in folder.glob("*.tsv")))
"""
POOL = """import multiprocessing, os
def step(number):
    import kernel
    return kernel.apply(number)
if __name__ == "__main__":
    with multiprocessing.get_context("spawn").Pool(2) as pool:
        print(pool.map(step, range(3)), [os.getenv(f"SIM_{name.upper()}") for name in ("gain", "width")])
"""
SIMULATION = """#include <stdio.h>
#include <stdlib.h>
#include "size.h"
int main(void) { printf("%d %s\\n", SIZE, getenv("ROUNDS") ? getenv("ROUNDS") : ""); }
"""
REPORT = """public class Report {
    public static void main(String[] arguments) throws Exception {
        var settings = new java.util.Properties();
        settings.load(new java.io.FileReader("report.properties"));
        System.out.println(settings);
        System.out.println(System.getenv("DETAIL"));
    }
}
"""
GENOMES = """cd ~/data; mkdir old new; ln -s old latest
bases=$(python3 -c 'import random; print("".join(random.Random(5).choices("ACGT", k=2000)))')
printf '>one\\n%s\\n' $bases >old/genome.fa; printf '>one\\nTT%s\\n' $bases >new/genome.fa
bwa index old/genome.fa; bwa index new/genome.fa
printf '@first\\n%s\\n+\\n%s\\n' ${bases:200:70} ${bases:200:70} >~/project/reads.fq"""
FFMPEG = "ffmpeg -nostdin -v error"
CLIPS = f"""echo "file '$HOME/data/testsrc.y4m'" >clips.txt
for clip in testsrc smptebars; do {FFMPEG} -f lavfi -i $clip=d=0.2:s=48x48 -pix_fmt yuv420p ~/data/$clip.y4m; done"""

WORKLOADS = {
    "python": Workload(
        "python3 -V",
        "python3 fit.py",
        {"fit.py": FIT, "models/linear.py": "def predict(x): return 2 * x", "fit.ini": "[fit]\ngain = 5"},
        [
            "sed -i s/2/3/ models/linear.py",
            "sed -i s/5/6/ fit.ini",
            "echo OFFSET = 1 >overrides.py",
            "export ROUNDS=9",
            "printf '[fit]\\ngain = 8\\n' >~/.fitrc",
            "echo median = max >statistics.py",
        ],
    ),
    "numpy": Workload(
        "python3 -c 'import numpy'",
        "python total.py ~/data/values",
        {"total.py": TOTAL},
        [
            "echo 7 >>~/data/values",
            "echo FACTOR = 30 >~/site/units.py",
            "touch ~/site/speedups.py",
            "sed -i s/sum/max/ total.py",
        ],
        f"{ENVIRONMENT}; seq 5 >~/data/values; echo FACTOR = 2 >~/site/units.py",
        needless={"new package", "other variables"},
    ),
    "matplotlib": Workload(
        "python3 -c 'import matplotlib'",
        "python figure.py",
        {"figure.py": PLOT},
        [
            "echo 'axes.grid: True' >~/.config/matplotlib/matplotlibrc",
            "export MATPLOTLIBRC=~/data/style",
            "echo 'lines.linewidth: 6' >matplotlibrc",
        ],
        f"{ENVIRONMENT}; echo 'lines.marker: x' >~/data/style",
        needless={"emptied cache", "new package", "new script", "other variables"},
    ),
    "python-glob": Workload(
        "python3 -V",
        "python3 index.py ~/data",
        {"index.py": INDEX, "a.tsv": "1", "b.tsv": "2"},
        ["touch c.tsv", "rm b.tsv", "touch ~/data/first.tsv"],
        needless={"new notes", "new script"},
    ),
    "multiprocessing": Workload(
        "python3 -V",
        "python3 pool.py",
        {"pool.py": POOL, "kernel.py": "def apply(x): return x + 1"},
        ["sed -i s/1/2/ kernel.py", "export SIM_GAIN=2"],
    ),
    "R": Workload(
        "Rscript --version",
        "Rscript summary.R",
        {
            "summary.R": 'source("tools.R"); cat(centre(read.csv("sizes.csv")$size), Sys.getenv("ALPHA"), pi)',
            "tools.R": "centre <- mean",
            "sizes.csv": "size\n1\n4",
        },
        ["sed -i s/mean/max/ tools.R", "echo 8 >>sizes.csv", "echo 'options(digits=3)' >.Rprofile", "export ALPHA=1"],
    ),
    "bash": Workload(
        "true",
        "bash report.sh",
        {
            "report.sh": ". ./tools.sh; greet; stamp; date -d @0; printf ü | wc -m; cat parts/*",
            "tools.sh": "greet() { echo hello; }",
            "parts/1": "a",
        },
        [
            "sed -i s/hello/welcome/ tools.sh",
            "sed -i s/old/new/ ~/bin/stamp",
            "export TZ=JST-9",
            "export LC_ALL=C",
            "export PATH=~/data:$PATH",
            "echo b >parts/2",
        ],
        "echo echo old >~/bin/stamp; echo echo other >~/data/stamp; chmod +x ~/bin/stamp ~/data/stamp",
    ),
    "awk": Workload(
        "gawk --version",
        "seq 4 | gawk -f total.awk",
        {
            "total.awk": '@include "scale.awk"\n{ total += scale($1) } END { print total, ENVIRON["UNIT"] }',
            "scale.awk": "function scale(x) { return 2 * x }",
        },
        ["sed -i s/2/3/ scale.awk", "sed -i s/+=/-=/ total.awk", "export UNIT=mm"],
    ),
    "gcc-make": Workload(
        "gcc --version; make --version",
        "make -s; ./simulate",
        {
            "Makefile": "simulate: simulate.c\n\t$(CC) $(CFLAGS) -Iinclude -o $@ $<",
            "simulate.c": SIMULATION,
            "include/size.h": "#ifndef SIZE\n#define SIZE 1\n#endif",
        },
        [
            "sed -i s/1/2/ include/size.h",
            "export CFLAGS=-DSIZE=4",
            "printf '#undef SIZE\\n#define SIZE 7\\n' >size.h",
            "export ROUNDS=9",
        ],
        needless={"new notes", "new script", "other variables"},
    ),
    "bwa-samtools": Workload(
        "command -v bwa; samtools --version",
        "bwa mem ~/data/latest/genome.fa reads.fq 2>/dev/null | samtools sort -O sam | grep -v ^@PG",
        {},
        ["ln -sfn new ~/data/latest", "cp ~/data/old/genome.fa.* ~/data/new", "sed -i s/first/second/ reads.fq"],
        GENOMES,
    ),
    "ffmpeg": Workload(
        "ffmpeg -version",
        f"{FFMPEG} -f concat -safe 0 -i clips.txt -filter_script:v filter.txt -q:v ${{QUALITY:-4}} -bitexact "
        "-f avi - | sha256sum",
        {"filter.txt": "hflip"},
        ["echo vflip >filter.txt", "cp ~/data/smptebars.y4m ~/data/testsrc.y4m", "export QUALITY=20"],
        CLIPS,
        needless={"other variables"},
    ),
    "sqlite3": Workload(
        "sqlite3 --version",
        "sqlite3 ~/data/runs.db <query.sql",
        {
            "query.sql": ".read views.sql\nselect * from total;",
            "views.sql": "create temp view total as select sum(size) from runs;",
        },
        ["sqlite3 ~/data/runs.db 'insert into runs values (4)'", "sed -i s/sum/max/ views.sql"],
        "sqlite3 ~/data/runs.db 'pragma journal_mode=wal; create table runs(size); insert into runs values (1), (2)'",
        needless={"other variables"},
    ),
    "node": Workload(
        "node --version",
        "node main.js",
        {
            "main.js": 'console.log(require("./tools").size, require("./settings.json").gain, process.env.VARIANT)',
            "tools/index.js": "exports.size = 1",
            "settings.json": '{"gain": 1}',
        },
        [
            "sed -i s/1/2/ tools/index.js",
            "echo exports.size = 5 >tools.js",
            "sed -i s/1/2/ settings.json",
            "export VARIANT=quick",
        ],
        needless={"other variables"},
    ),
    "java": Workload(
        "javac -version",
        "java -cp ~/data/report.jar Report",
        {"Report.java": REPORT, "report.properties": "size=1"},
        ["echo size=2 >report.properties", "export DETAIL=3"],
        "javac -d ~/data Report.java; cd ~/data; jar cf report.jar Report.class",
    ),
}
