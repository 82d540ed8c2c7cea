"""A project runs as a stored job, with `--with`, on two machines that share no files."""

from __future__ import annotations

import itertools
import re
import subprocess
import sys

import pytest
from apart_desk import Desk, anna, key, lab, person
from harness.promises import RIGHTS_ARE_KEPT, promise
from lote_cluster import wait_for

__all__ = ["anna", "key", "lab", "person"]
pytestmark = [pytest.mark.cluster, pytest.mark.timeout(900)]

PREDICT = """
import pathlib, sys, numpy, editable, installed
from lib import features
photo = pathlib.Path(sys.argv[1])
plugins = sum(int(path.read_text()) for path in pathlib.Path("plugins").iterdir())
parts = [numpy.loadtxt(photo), numpy.loadtxt("model"), features.N, editable.N, installed.N, plugins]
photo.with_suffix(".score").write_text(f"{numpy.array(parts)} {sys.prefix}\\n")
"""
PYTHON_PROJECT = f"""
/usr/bin/python3 -m venv --without-pip .venv; mkdir lib plugins photos ~/source
printf %s '{PREDICT}' >predict.py
echo N = 1 | tee lib/features.py >~/source/editable.py; echo 1 | tee model >plugins/a
for n in 1 2 3; do echo $n >photos/$n.jpg; done; lote storage cp ./photos lote:photos
cd .venv/lib/*/site-packages; echo N = 1 >installed.py; echo ~/source >editable.pth; mkdir e.dist-info
echo '{{"url": "file://'$HOME'/source", "dir_info": {{"editable": true}}}}' >e.dist-info/direct_url.json
"""
SUBMIT = "lote submit --with . --resume --wait"
SCORES = "--id scores --each lote:photos/ --store '{.}.score' --store-in lote:scores python predict.py {}"
MERGE = "--id all --after scores --input lote:scores/ --store all --store-in lote:merged --shell 'cat *.score >all'"
LOCAL_RUN = """
rm -rf ../local; cp -r photos ../local; for photo in ../local/*; do python predict.py $photo; done
lote storage cp lote:scores ./scores; lote storage cp lote:merged ./merged; cat ../local/*.score | diff - merged/all
"""
#: What the user does, how many tasks then run, and what the resume says.
STEPS = [
    ("test -d lib/__pycache__", 0, "left out of the project: __pycache__, merged, photos, scores;"),
    ("find . ~/source -name __pycache__ -prune -exec rm -r {} +", 0, ""),
    ("date | tee run.log >nohup.out", 0, "nohup.out, run.log"),
    ("touch predict.py model", 0, ""),
    ("cp predict.py predict.py~; touch .predict.py.swp; mkdir .idea; touch .idea/x", 0, ".idea"),
    ("lote storage cp ./plugins lote:backup", 0, ""),
    ("PATH=$PATH:/opt/another-login", 0, ""),
    ("echo 4 >photos/4.jpg; lote storage cp ./photos lote:photos", 1, "new: 1"),
    ("echo N = 22 >lib/features.py", 4, "`lib/features.py` has changed"),
    ("echo 3 >model", 4, "`model` has changed"),
    ("echo 5 >plugins/b", 4, "`plugins/b` has appeared"),
    ("rm plugins/a", 4, "`plugins/a` has been removed"),
    ("echo N = 66 >~/source/editable.py", 4, "`~/source/editable.py` has changed"),
    ("echo N = 77 | tee .venv/lib/*/site-packages/installed.py", 4, "site-packages/installed.py` has changed"),
    ("echo text >README", 0, "`README` has appeared"),
    ("echo text >notes; echo /notes >>.loteignore", 0, ""),
    ("true", 0, ""),
]


def machines(anna: Desk) -> list[str]:
    """The options that choose the machine without the project, and the one with it."""
    own = anna("lote run --here --bring never printenv LOTE_HOST 2>/dev/null").strip()
    return ["--label fast", f"--host {own}"]


def test_each_resume_runs_what_has_changed_and_equals_a_local_run(anna):
    anna(PYTHON_PROJECT)
    pip = [sys.executable, "-m", "pip", "--python", anna.project / ".venv/bin/python"]
    subprocess.run([*pip, "install", "-q", "--no-compile", "numpy"], check=True)
    subprocess.run(["chown", "-Rh", f"--reference={anna.project}", anna.project], check=True)

    anna("printf '/photos\\n/scores\\n/merged\\n' >.loteignore")

    places = itertools.cycle(machines(anna))
    for change, tasks, words in [("true", None, "3 succeeded"), *STEPS]:
        submit = f"{SUBMIT} {next(places)}"
        said = anna(f". .venv/bin/activate; {change}; {submit} {SCORES}; {submit} {MERGE}; {LOCAL_RUN}")

        # The merge lists the project, so any new name there concerns it.
        expected = [] if tasks is None else [str(tasks), str(int(tasks > 0 or "README" in change))]
        assert re.findall(r"(\d+) to run", said) == expected, f"{change}: {said}"
        assert words in said and "warning" not in said, f"{change}: {said}"

    assert "0 to run" in anna(f". .venv/bin/activate; {SUBMIT} --dry-run {SCORES}")
    assert "4 to run" in anna(f"{SUBMIT} --dry-run {SCORES}")


def test_tasks_see_only_the_project_and_change_nothing_in_it(anna, folder):
    anna("mkdir lib .hidden ../more; echo one | tee lib/a gone .hidden/x >../more/b; printf 'n,m\\n1,2\\n' >rows.csv")
    script = "ls -A >$AZ_BATCH_TASK_DIR/seen; mv lib {n}; mv $AZ_BATCH_TASK_DIR/seen ../more/b {n}; rm ~/gone"
    for number, place in enumerate(machines(anna)):
        job = f"{SUBMIT} --with ../more {place} --id j{number} --table rows.csv --store-in lote:out{number}"
        job += f" --store '{{n}}/' --shell '{script}'"
        assert "warning" not in anna(f"{job}; lote storage cp lote:out{number} ../out{number}")
        assert anna(f"cd ../out{number}/1; cat a b seen").split() == ["one", "one", "gone", "lib"]
        assert "wd/gone" not in anna(f"lote job files j{number}")
    assert anna("cat lib/a gone ../more/b") == "one\n" * 3

    assert "1 to run (new: 1)" in anna(f"echo 3,4 >>rows.csv; {job}")
    assert "0 to run" in anna(f"touch lib/a; {job}")
    assert "resume-2" not in anna("lote job list --output json")
    assert "`lib/a` has changed" in anna(f"echo two >lib/a; {job} --dry-run")
    assert "state: current" in anna("lote show lote:out1/3/a")

    single = f"lote submit --wait {place} --store-in lote:single --store out"
    assert "`out` is a symbolic link" in anna(f"{single} --with . ln -s $PWD/gone out", 1)
    assert "the input `lib/a` differs" in anna(
        f"lote storage cp ./gone lote:clash/lib/a; {single} --with . --input lote:clash/ touch out", 1
    )
    for option in ["--sync .", "--bring never", "--folder lib", "--image x", "--stdout x", "--here"]:
        assert option.split()[0] in anna(f"{single} --with . {option} true", 1)
    anna(f'{single} --with lib --ignore gone --shell "test ! -e gone && mv $PWD/lib/a out"; test -e lib/a')

    leftovers = ["folders/*/stages/*", "folders/unsent/*", "overlay-work/*"]
    wait_for("the stages' removal", lambda: not any(list(folder.rglob(pattern)) for pattern in leftovers))


def test_code_outside_a_project_is_sent(person):
    person("""
        /usr/bin/python3 -m venv --without-pip .venv; mkdir ~/egg ~/listed ~/linked ~/sourced ~/logs
        touch ~/sourced/settings; echo old | tee ~/egg/code >~/logs/access.log
        echo "false && . ~/sourced/settings; cat $HOME/egg/code $HOME/logs/* >out" >run.sh
        cd .venv/lib/*/site-packages; printf '%s\\n.' ~/egg >e.egg-link; echo ~/listed >a.pth; ln -s ~/linked .
    """)
    job = f"{SUBMIT} --with ~/logs --id outside --store out --store-in lote:outside sh run.sh"
    person(job)

    assert "`~/egg/code` has changed" in person(f"echo new >~/egg/code; {job}")
    person("lote storage cp lote:outside/out ~/outside")
    assert person("cat ~/outside") == "new\nold\n"


def test_a_merge_warns_about_project_files_among_its_inputs(person):
    person("mkdir counts; touch merge.sh old.n counts/old.n; lote storage cp ./old.n lote:parts/new.n")
    merge = "lote submit --dry-run --no-observe --with . --input {}lote:parts/ sh merge.sh"
    assert "warning" not in person(merge.format(""))
    assert "of `lote:parts/`: counts/old.n;" in person(merge.format("counts="))
    assert "warning" not in person(merge.format("inputs="))

    observed = "lote make listed --with . --input counts=lote:parts/ --store all 'grep -rc x counts >all || true'"
    assert "took the project's file `counts/old.n` for an input" in person(f"! {observed}")


def test_a_project_stays_private_and_outlives_its_worker(lab, person, gate):
    script = f"echo $$ $(id -u) $AZ_BATCH_TASK_WORKING_DIR; {gate.wait}; cp secret out"
    job = f"--id private --host n2 --store out --store-in lote:private --shell '{script}'"
    assert "includes .env" in person(f"echo classified | tee .env >secret; lote submit --with . --share {job}")
    wait_for("the start", lambda: "/wd" in person("lote job cat private || true"), 60)
    process, user, scratch = person("lote job cat private 2>/dev/null").split()

    (unpacked,) = lab.folder.glob("w-n2/folders/*/layouts/*/files/secret")
    paths = f"{unpacked} {person.project}/secret {scratch}/secret /proc/{process}/cwd/secret"
    with promise(RIGHTS_ARE_KEPT):
        assert int(user) not in (0, person.machine.ids["anna"])
        for options in ["--here", "--store-in lote:bens --store x"]:
            said = "".join(lab.person("ben", f"lote run --host n2 {options} cat {paths}")[1:])
            assert said.count("Permission denied") >= 4 and "classified" not in said, said
        container = f"lote-snapshots-{person.machine.ids['anna']}"
        person(f"lote storage ls lote:{container}")
        assert lab.person("ben", f"lote storage ls lote:{container}")[0] == 1

    lab.processes.pop().kill()
    (lab.folder / "n2-worker.log").unlink()
    lab.keep(lab.machines[1], f"lote worker --data-dir {lab.folder}/w-n2 --task-users people")
    gate.open()
    person("lote job wait private")
    assert person("lote job cat private 2>/dev/null").split()[0] == process

    with promise(RIGHTS_ARE_KEPT):
        assert "only that user" in lab.person("ben", "lote retry private --tasks 1 --as-me --id copy")[2]
    assert "--id private --resume" in person("echo edited >secret; lote retry private --tasks 1 --wait")
    assert person("lote storage cp lote:private ../out; cat ../out/out").endswith("classified\n")


def test_a_file_that_a_task_only_opens_is_not_shared(lab, person, folder, gate):
    person("echo same | tee opened.db >rewritten.db; mkdir models; touch models/old")
    script = f": <>opened.db; chmod -R g+w .; echo same >rewritten.db; touch models/new; echo opened; {gate.wait}"
    store = "--store 're*.db' --store '*/new' --store-in lote:query"
    person(f"lote submit --id query --share --with . {store} --shell '{script}'")

    def check_readers() -> None:
        assert re.findall(r"wd/(\S+\.db)", person("lote job files query")) == ["opened.db", "rewritten.db"]
        assert person("lote job cat query --file wd/opened.db 2>/dev/null") == "same\n"
        with promise(RIGHTS_ARE_KEPT):
            assert re.findall(r"wd/(\S+\.db)", lab.person("ben", "lote job files query")[1]) == ["rewritten.db"]
            assert lab.person("ben", "lote job cat query --file wd/opened.db")[:2] == (1, "")

    wait_for("the query", lambda: "opened" in person("lote job cat query || true"), 60)
    check_readers()

    gate.open()
    person("lote job wait query; lote storage cp lote:query ../query")
    assert person("cd ../query; find . -type f | sort").split() == ["./models/new", "./rewritten.db"]

    history = "w-*/nodes/*/history/workitems/query/*/*"
    wait_for(
        "the list to replace the link",
        lambda: [path.name for path in folder.glob(f"{history}/project*")] == ["project-copies"],
    )
    check_readers()


def test_each_machine_unpacks_a_project_once(anna, folder):
    script = "echo $LOTE_HOST $(stat -c %i,%z code) >{}"
    anna(f"touch code; {SUBMIT} --id many --array 1-200 --store '{{}}' --store-in lote:many --shell '{script}'")

    copies = anna("lote storage cp lote:many ../many >/dev/null; sort -u ../many/*").splitlines()
    assert len({line.split()[0] for line in copies}) == len(copies) == 2, copies
    assert len(list(folder.rglob("layouts/*/files/code"))) == 2
