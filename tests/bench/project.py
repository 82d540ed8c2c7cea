"""A stored job with `--with .` and a virtualenv of about 300 MB, on a machine that lacks the project.

It compares an unchanged resume with `rsync -a`, and the rate of tasks with that of a job without `--with`.
"""

import argparse
import shutil
import sys

from folder import PACKAGES, Bench, create_virtualenv
from rig import names, network
from rig.network import Network

SUBMIT = "lote submit --label w0 --wait"


def run(bench: Bench, tasks: int) -> None:
    create_virtualenv(bench.project, "/usr/bin/python3", PACKAGES)
    bench.shell(f"mkdir ../in; cd ../in; seq {tasks} | split -a 5 -l 1; lote storage cp . lote:inputs")
    print(f"{bench.shell('find . -type f | wc -l').strip()} files, {bench.project_bytes() / 1e6:.0f} MB")

    job = "--each lote:inputs/ --store {}.out cp {} {}.out"
    resume = f"{SUBMIT} --with . --id scores --resume {job}"
    bench.row("first run", resume, bench.rsync())
    bench.row("unchanged resume", resume, bench.rsync(), 9)
    bench.row(f"{tasks} tasks, beside a job without a project", f"{SUBMIT} --with . {job}", f"{SUBMIT} {job}", 3)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--tasks", type=int, default=1000)
    arguments = parser.parse_args()
    if lacking := network.lacking() or (None if shutil.which("rsync") else "rsync is not installed"):
        sys.exit(lacking)

    folder = names.temporary_folder() / names.new_prefix()
    folder.mkdir()
    try:
        with Network() as net:
            run(Bench(net, folder, 1), arguments.tasks)
    finally:
        names.remove_folder(folder)


if __name__ == "__main__":
    main()
