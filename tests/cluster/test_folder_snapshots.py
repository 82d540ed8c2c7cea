"""Tasks run in a snapshot of the submitter's folder on a machine that lacks it, for a person and with a key."""

from __future__ import annotations

import os
import shlex
import subprocess
import sys
from pathlib import Path

import pytest
from apart_desk import anna, key, lab, person
from harness.promises import NOTHING_IS_LOST, RIGHTS_ARE_KEPT, promise
from lote_cluster import wait_for

__all__ = ["anna", "key", "lab", "person"]
pytestmark = [pytest.mark.cluster, pytest.mark.timeout(400)]

FILES = (
    "mkdir -p a/b/c gone kept/x same; for f in a/1 a/b/2 a/b/c/3 gone/4 kept/x/5 same/6 old log; do echo $f >$f; done"
)
CHANGES = """
mv a moved; echo new >moved/b/2; mv moved/b/c c; rm -r gone; echo file >gone; rm old; mkdir old empty; echo x >old/y
mv kept/x x; rm -r kept; mkdir kept; mv x kept/x; echo more >>log; chmod 751 log; ln -s ../nowhere link; : >>same/6
echo odd >"$(printf 'a\\nb \\377')"
"""
LISTING = "(find . -printf '%p %y %m %l %u\\n'; find . -type f -exec md5sum {} +) | sort | cat -v"
FIT = """import sys
from sklearn import datasets, svm
data = datasets.load_iris(return_X_y=True)
print(svm.SVC(C=float(sys.argv[1])).fit(*data).score(*data), file=open(sys.argv[2], "w"))
"""


def test_commands_give_the_same_files_as_on_a_shared_folder(anna):
    anna(f"{FILES}; cp -a . ../local; cd ../local; {CHANGES}")
    said = anna(f"run -- sh -ec {shlex.quote(CHANGES)}")
    assert "~/work/proj is not on" in said and "brought back" in said, said
    assert anna(LISTING) == anna(f"cd ../local; {LISTING}")
    assert "nothing new" in anna("run -- true; run -- true")

    # The worker's own copies of the files are hidden from the task.
    assert anna("""run -- sh -c 'ls -A "${AZ_BATCH_TASK_DIR%/nodes/*}/folders"' 2>/dev/null""") == ""

    anna(
        "mkdir in out; for n in $(seq 12); do echo good $n >in/$n.jpg; done; for n in 2 5 9; do echo bad >in/$n.jpg; done"
    )
    said = anna("""submit --id pictures --wait -- sh -c 'grep good "$0" >"$1"' {} out/{/} ::: in/*.jpg""", 1)
    assert "9 succeeded, 3 failed" in said and "brought back 12 files in out/" in said, said
    said = anna("for n in 2 5 9; do echo good $n >in/$n.jpg; done; lote job retry pictures --wait; diff -r in out")
    assert "brought back 3 files in out/" in said, said

    anna("submit --id waits --hold -- sh -c 'cp log seen; echo task >log; rm gone; echo x >~/note'")
    said = anna("echo user | tee log >gone; lote job release waits; lote job wait waits", 1)
    assert (anna.read("seen"), anna.read("log"), anna.read("gone")) == ("log\nmore\n", "user\n", "user\n")
    assert anna.read("lote-conflicts/waits/1/log") == "task\n" and "see lote-conflicts/waits/1/log" in said, said
    assert anna.read("lote-conflicts/waits/1/home/note") == "x\n"
    assert anna("lote job pull waits --to ../again >/dev/null; cat ../again/log") == "task\n"

    anna(
        "mkdir -p s/.git s/.ssh s/.aws s/.gnupg s/data; touch s/.netrc s/sent s/data/x lote.env; echo data/ >.loteignore"
    )
    with promise(RIGHTS_ARE_KEPT):
        assert anna("run -- sh -c 'ls -A s; test ! -e lote.env' 2>/dev/null") == "sent\n"
        assert "change to a project's folder" in anna("cd; run --bring always -- true", 1)
    assert "cannot submit another job from that folder" in anna("LOTE_SNAPSHOT=1 run -- true", 1)
    assert not [name for name in os.listdir(anna.far_home) if not name.startswith(".")]


def test_batch_jobs_need_no_waiting_client(anna, gate, second_gate):
    script = f"echo run >>checkpoint; echo step $(wc -l <checkpoint); {gate.wait}; echo done"
    first = anna(f"sbatch --parsable --open-mode=append -o logs/a.out --wrap '{script}'").strip()
    second = anna(f"sbatch --parsable -d afterok:{first} --wrap 'wc -l <checkpoint >count'").strip()
    third = anna(f"sbatch --parsable -d afterok:{second} -o last.out --wrap 'cat count checkpoint'").strip()
    wait_for("the first line", lambda: anna.read("logs/a.out") == "step 1\n", 60)
    with (anna.project / "logs/a.out").open() as followed:
        anna(f"scontrol requeue {first}")
        wait_for("the second run", lambda: "step 2" in anna.read("logs/a.out"), 90)
        gate.open()
        anna.ended(third)
        assert followed.read().endswith("step 2\ndone\n")
    assert anna.read("last.out") == "2\nrun\nrun\n"

    job = anna(f"sbatch --parsable -o cut.out --wrap 'echo half >part; echo begun; {second_gate.wait}'").strip()
    wait_for("the start", lambda: anna.read("cut.out"), 60)
    anna(f"scancel {job}")
    anna.ended(job)
    assert anna.read("part") == "half\n" and "CANCELLED" in anna.read("cut.out")

    anna(
        "submit --id one --hold --array 1-3 -- sh -c 'echo {} >{}.a'; submit --id two --after one:each --array 1-3 -- cp {}.a {}.b"
    )
    assert anna("(lote job release one; lote job wait two) >/dev/null 2>&1; cat ?.b") == "1\n2\n3\n"
    anna("unset SBATCH_CONSTRAINT; sbatch -W -N2 --wrap \"srun sh -c 'cp part rank\\$SLURM_PROCID'\"; cat rank0 rank1")
    assert anna("srun -C fast cp part by-srun; cat by-srun").endswith("half\n")
    assert not (anna.project / "lote-conflicts").exists()


def test_results_wait_for_their_machine_and_belong_to_their_owner(lab, person):
    job = person("sbatch --parsable -H --wrap 'echo kept >result'").strip()
    name = person("lote job last").strip()
    person(f"lote job set {name} --share true")
    lab.processes.pop().stop()
    lab.operate(f"scontrol release {job}")
    wait_for("the end", lambda: "COMPLETING" in lab.operate("squeue -h -o %T"), 60)
    with promise(RIGHTS_ARE_KEPT):
        assert lab.person("ben", f"lote job pull {name} --to stolen", 0)[0] == 1
        assert lab.person("ben", f"lote job retry {name} --tasks 1 --as-me", 0)[0] == 1
        assert "results" not in lab.operate("lote storage ls")
    assert lab.operate(f"lote job pull {name} --to copy; cat copy/result").endswith("kept\n")
    assert not person.read("result")
    (lab.folder / "n2-worker.log").unlink()
    lab.keep(lab.machines[1], f"lote worker --data-dir {lab.folder}/w-n2 --task-users people")
    person.ended(job)
    assert person("cat result; stat -c %U result") == "kept\nanna\n"
    with promise(RIGHTS_ARE_KEPT):
        assert "NoNewPrivs:\t1" in person("run -- cat /proc/self/status")
    assert "Read-only file system" in person("run -- touch ../../../beside", 1)
    lab.operate("lote limit set storage --each 1M")
    assert "could not be copied back" in person("run --id full -- sh -c 'seq 900000 >big'", 1)
    assert person("lote job cat full --file unsaved/big | tail -1") == "900000\n"
    assert "runs only on n2" in person("truncate -s 3G large; lote run --here -- true")
    assert "mostly in large (3.0 GiB)" in person("run -- true", 1)


def test_a_result_that_a_second_machine_cannot_store_is_reported(lab, person):
    lab.operate("lote limit set storage --each 1M")
    ranks = "if [ $SLURM_PROCID = 0 ]; then echo kept >small; else seq 900000 >big; fi"
    with promise(NOTHING_IS_LOST):
        said = person(f"echo '{ranks}' >r.sh; unset SBATCH_CONSTRAINT; sbatch -W -N2 --wrap 'srun sh r.sh'", 1)
        kept = Path(said.split("they remain on n2 in ")[1].split("): ")[0])
        assert (kept / "big").read_text().endswith("900000\n") and person.read("small") == "kept\n"
    name = person("lote job last").strip()
    assert person("sacct -nXP -o state") == "FAILED\n"
    assert "are missing" in person(f"lote job wait {name}", 1)
    lab.operate("lote limit set storage --each 1G")
    assert person(f"lote job retry {name} --tasks 1 && lote job wait {name} && tail -1 big").endswith("900000\n")


def test_a_virtualenv_comes_along_with_its_editable_package(anna):
    anna(
        "/usr/bin/python3 -m venv --without-pip .venv; mkdir ~/lib ~/extra; echo 'x = 7' >~/lib/mine.py; echo 8 >~/extra/n"
    )
    origin = """{\\"url\\": \\"file://$HOME/lib\\", \\"dir_info\\": {\\"editable\\": true}}"""
    anna(
        f"""cd .venv/lib/*/site-packages; echo ~/lib >mine.pth; mkdir m.dist-info; echo "{origin}" >m.dist-info/direct_url.json"""
    )
    command = """sh -c 'python -c "import mine; print(mine.x)" | cat - ~/extra/n >out; echo x | tee .venv/lib/new >.venv/result'"""
    said = anna(f". .venv/bin/activate; run --with ~/extra -- {command}")
    assert "~/lib (editable)" in said and "does not copy back changes" in said, said
    assert (anna.read("out"), anna.read(".venv/lib/new")) == ("7\n8\n", "")
    assert [path.read_text() for path in anna.project.glob("lote-conflicts/**/.venv/*")] == ["x\n"]


def test_a_virtualenv_runs_without_the_packages_of_its_base_python(anna):
    library = Path(anna("/usr/bin/python3 -c 'import os; print(os.__file__)'").strip()).parent
    packages = f"~/python/lib/{library.name}/site-packages"
    anna(f"""mkdir -p ~/python/bin {packages}; touch {packages}/heavy.py
        cp /usr/bin/python3 ~/python/bin; cp -r {library} ~/python/lib
        ~/python/bin/python3 -m venv --without-pip .venv""")
    # A script that names the packages' folder would bring the packages along.
    script = 'python -c "import os; print(os.__file__)"; cd; find python -name heavy.py -printf %f'
    sbatch = f". .venv/bin/activate; sbatch -W -o out --wrap '{script}'"
    module = f"{anna.variables['HOME']}/python/lib/{library.name}/os.py"

    anna(sbatch)
    assert anna.read("out").split() == [module]

    anna(f"PATH=$PATH:~/python/bin; {sbatch}")
    assert anna.read("out").split() == [module, "heavy.py"]


@pytest.mark.slow
def test_a_sweep_with_scikit_learn(anna):
    anna(f"/usr/bin/python3 -m venv --without-pip .venv; mkdir far near; echo '{FIT}' >fit.py")
    pip = [sys.executable, "-m", "pip", "--python", anna.project / ".venv/bin/python"]
    subprocess.run([*pip, "install", "-q", "scikit-learn"], check=True)
    sweep = (
        "submit --wait -- python fit.py {} far/{} ::: 0.1 1 10; for c in 0.1 1 10; do python fit.py $c near/$c; done"
    )
    assert "brought back 3 files in far/" in anna(f". .venv/bin/activate; {sweep}; diff -r near far")
