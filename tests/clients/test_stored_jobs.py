"""Jobs with `lote:` paths: a task for each stored file, results by name, and only what has changed runs again."""

from __future__ import annotations

import json
import os
import random
import re
import shlex
import shutil
import tempfile
from pathlib import Path

import pytest
from harness.promises import NOTHING_IS_LOST, RIGHTS_ARE_KEPT, promise
from harness.signed_in import Person
from harness.unix_users import new_user_id
from lote_cluster import Cluster, wait_for

pytestmark = pytest.mark.once

NAMES = ["a b.txt", "2025/$HOME [1]*.txt", "写真/50% #1?.txt", "it's {}.txt"]


class User:
    """A signed-in user. The names of containers and jobs end in the user's id, so tests share no name."""

    def __init__(self, cluster: Cluster, folder: Path):
        self.id = new_user_id()
        self.person = Person(cluster, folder, f"user{self.id}", self.id)
        self.folder = self.person.folder

    def __call__(self, line: str, code: int = 0) -> str:
        """Runs `lote LINE`, in which `@@` stands for the user's id, and returns all that it prints."""
        status, output, notes = self.person(*shlex.split(line.replace("@@", str(self.id))))
        assert status == code, f"{line}: {output}{notes}"
        return (output + notes).replace(str(self.id), "@@")

    def upload(self, container: str, files: dict[str, str]) -> None:
        source = Path(tempfile.mkdtemp(dir=self.folder))
        for name, text in files.items():
            (source / name).parent.mkdir(parents=True, exist_ok=True)
            (source / name).write_text(text)
        self(f"storage cp {source} lote:{container}")

    def files(self, container: str) -> dict[str, str]:
        copy = Path(tempfile.mkdtemp(dir=self.folder))
        self(f"storage cp lote:{container} {copy}")
        return {str(path.relative_to(copy)): path.read_text() for path in copy.rglob("*") if path.is_file()}

    def follow_advice(self, said: str) -> None:
        commands = re.findall(r"lote (storage rm .*)", said)
        assert commands, said
        for command in commands:
            self(f"{command} --yes")

    def delete_job(self, job: str) -> None:
        self(f"job delete {job}")
        name = job.replace("@@", str(self.id))
        wait_for("the deletion", lambda: name not in self.person("job", "list", "--output", "json")[1])


@pytest.fixture(scope="module")
def lab():
    cluster = Cluster("stored", workers=1)
    try:
        cluster.start()
        cluster.lote("pool", "create", "p", "--nodes", "1", "--slots", "4", "--wait")
        yield cluster
    finally:
        cluster.remove()


@pytest.fixture
def user(lab, tmp_path):
    return User(lab, tmp_path)


def test_real_names_and_a_second_run(user):
    user.upload("in@@", dict.fromkeys(NAMES, "x") | {"a b.txt.bak": "other"})
    shout = (
        "submit --id loud@@ --resume --each 'lote:in@@/**/*.txt' --store '{.}.out' --store-in lote:out@@ "
        "--shell 'test $(find . -type f | wc -l) = 1 && tr a-z A-Z <{} >{.}.out' --wait"
    )
    assert "4 of 4 tasks have stored 4 files (4 B) in lote:out@@/" in user(shout)
    assert user.files("out@@") == {name.replace(".txt", ".out"): "X" for name in NAMES}
    assert "4 done, 0 waiting or running, 0 to run" in user(shout)

    user.upload("in@@", {NAMES[1]: "y", "new.txt": "z"})
    planned = user(f"{shout} --dry-run")
    assert "# input changed" in planned and "new.out  # new" in planned, planned
    assert "5 succeeded, 0 failed" in user(shout)
    assert sorted(user.files("out@@").values()) == ["X", "X", "X", "Y", "Z"]
    assert "inputs: lote:in@@/**/*.txt" in user("show loud@@")

    user.delete_job("loud@@")
    assert "5 done, 0 waiting or running, 0 to run" in user(shout)
    user("submit --after loud@@ --input lote:out@@/ --wait test -f new.out")


def test_a_task_replaces_only_its_own_results(user):
    user.upload("in@@", {"a.jpg": "a", "b.jpg": "b", "twin/a.jpg": "c"})
    user.upload("out@@", {"b.png": "original"})
    each = "submit --wait --each 'lote:in@@/*.jpg' --store-in lote:out@@"
    assert "would both store `a.png`" in user("submit --each lote:in@@ --store '{/.}.png' true", 1)
    assert "mixed with the input" in user("submit --each lote:in@@ --store x/ --store-in lote:in@@/out true", 1)
    assert "no result of this job" in user(f"{each} --store '{{.}}.png' cp {{}} {{.}}.png", 1)

    # The names behind a wildcard are known only at the upload.
    assert "1 succeeded, 1 failed" in user(f"{each} --id one@@ --store '*' cp {{}} {{.}}.png", 1)
    assert "`--id one@@ --resume`" in user(f"{each} --store '*.png' cp {{}} {{.}}.png", 1)
    assert "FileUploadConflict" in user("submit --wait --store '*' --store-in lote:out@@ touch a.png", 1)
    with promise(NOTHING_IS_LOST):
        assert user.files("out@@") == {"a.png": "a", "b.png": "original"}

    assert "made no file that matches" in user("run --store x --store y --store-in lote:out@@ touch x", 1)
    user("run --store x --store-in lote:out@@ --shell 'touch x; false'", 1)
    assert "x" not in user.files("out@@")


def test_pairs_from_a_table_and_a_large_array(user):
    user.upload("in@@", {"a1": "1", "a2": "2", "b1": "3", "b2": "4", "ref/genome": "!"})
    (user.folder / "join.sh").write_text('cat "$@" ref/genome\n')
    align = (
        "submit --id pairs@@ --resume --wait --table samples.csv --input 'lote:in@@/{r1}' --input 'lote:in@@/{r2}' "
        "--input lote:in@@/ref/ --store '{sample}.bam' --shell 'sh join.sh {r1} {r2} >{sample}.bam'"
    )
    (user.folder / "samples.csv").write_text("sample,r1,r2\nA,a1,a2\nB,b1,typo\n")
    assert "`lote:in@@/typo` does not exist" in user(align, 1)
    assert "`lote:in@@/typo` does not exist" in user("logs pairs@@ --failed", 1)
    (user.folder / "samples.csv").write_text("sample,r1,r2\nB,b1,b2\nA,a1,a2\n")
    said = user(align)
    assert "1 to run" in said and "2 succeeded, 0 failed" in said, said
    assert user.files("lote-results-@@/pairs@@") == {"A.bam": "12!", "B.bam": "34!"}
    assert "is a folder" in user("submit --input lote:in@@/ref true", 1)

    frames = "submit --id many@@ --resume --wait --store 'f {}.x' --store-in lote:out@@"
    user(f"{frames} --array 1-101 touch 'f {{}}.x'")
    assert "101 done, 0 waiting or running, 1 to run" in user(f"{frames} --array 1-102 touch 'f {{}}.x'")


def test_a_running_task_is_left_alone_unless_it_is_outdated(user, gate):
    user.upload("in@@", {"a": "old"})
    copy = f"submit --id slow@@ --resume --each lote:in@@ --store '{{}}.out' --shell '{gate.wait}; cp {{}} {{}}.out'"
    user(copy)
    wait_for("the task", gate.waiting)
    wait_for("its report", lambda: json.loads(user("show slow@@ --output json"))["running"])
    assert "0 done, 1 waiting or running, 0 to run" in user(copy)

    user.upload("in@@", {"a": "new"})
    assert "lote cancel slow@@" in user(copy, 1)
    gate.open()
    user("wait slow@@")
    assert "input changed: 1" in user(f"{copy} --wait")


def test_no_user_gains_access_to_a_container(user, lab, tmp_path):
    other = User(lab, tmp_path)
    user.upload("in@@", {"secret": "s"})
    user("submit --id mine@@ --wait --each lote:in@@ --store '{}' --store-in lote:out@@ true")
    theirs = f"lote:in{user.id}"

    with promise(RIGHTS_ARE_KEPT):
        for option in ("--each {}/", "--input {}/secret", "--input {}/"):
            forbidden = other(f"submit {option.format(theirs)} true", 1)
            assert forbidden.replace(f"in{user.id}", "none") == other(f"submit {option.format('lote:none')} true", 1)
        other(f"submit --store x --store-in lote:out{user.id} touch x", 1)
        assert "stored" not in other(f"show mine{user.id}")

        request = {"job": f"mine{user.id}", "folder": {"container": f"out{user.id}", "prefix": ""}, "from": ""}
        assert other.person.send("POST", "/lote/storage/stamps", request).expect(200).json()["results"] == []
        assert "may not read" in other(f"run --after mine{user.id} --input {theirs}/secret cat secret", 1)
        assert "scratch folders" in user("submit --here --each lote:in@@ true", 1)


def test_an_ordinary_job_accounts_for_its_results(user):
    make = "--shell 'mkdir -p t/u; touch t/.meta t/u/a; test {} = 2 || touch {}.out'"
    user(f"submit --id plain@@ --wait --array 1-2 --store t --store '{{}}.out' --store-in out@@ {make}")
    assert sorted(user.files("out@@/plain@@")) == ["1/1.out", "1/t/.meta", "1/t/u/a", "2/t/.meta", "2/t/u/a"]

    user.delete_job("plain@@")
    said = user(f"submit --id plain@@ --wait --store '{{.}}.out' --store-in out@@ {make} ::: 3 2")
    assert "lote:out@@/plain@@/ already has files" in said, said
    assert "only 1 of 2 tasks has stored 1 file (0 B) in lote:out@@/plain@@/; 5 other files there are older" in said


class Pipeline:
    """Splits each text into pages, and binds all pages into a book. Every task of the resumed jobs logs its input."""

    def __init__(self, user: User, shared: Path, chance: random.Random):
        self.user = user
        self.chance = chance
        self.log = shared / "log"
        self.script = shared / "split.sh"
        self.texts = {name: self.new_text(3) for name in NAMES}
        self.word = "first"
        self.version = 0
        self.fresh_runs = 0
        self.book = None

        self.log.touch()
        self.log.chmod(0o666)
        self.change_script()
        self.change_common_input()
        self.change_package()
        user.upload("texts@@", self.texts)

    def new_text(self, lines: int) -> str:
        return "".join(f"{self.chance.random()}\n" for _ in range(lines))

    def any_name(self) -> str:
        return self.chance.choice(sorted(self.texts))

    def put(self, name: str, text: str) -> set[str]:
        self.texts[name] = text
        self.user.upload("texts@@", {name: text})
        return {name}

    def split(self, job: str) -> str:
        return (
            f"submit --id {job}@@ --resume --app mark@@ --each lote:texts@@ --input lote:common@@/suffix "
            f"--store '{{.}}/' --store-in lote:{job}@@ --shell 'sh {self.script} {{}} {{.}} {self.word}'"
        )

    def bind(self, job: str) -> str:
        merge = f'echo $AZ_BATCH_JOB_ID bind >>{self.log}; find . -name "*.page" -print0 | sort -z | xargs -0 cat >book'
        return (
            f"submit --id {job}-book@@ --after {job}@@ --resume --input lote:{job}@@/ --store book "
            f"--store-in lote:{job}-book@@ --wait --shell '{merge}'"
        )

    # Each change returns the texts whose tasks have to run.

    def add_input(self) -> set[str]:
        return self.put(f"new/{self.chance.random()}.txt", self.new_text(3))

    def change_input(self) -> set[str]:
        name = self.any_name()
        return self.put(name, self.new_text(self.texts[name].count("\n")))

    def shorten_input(self) -> set[str]:
        name = self.any_name()
        self.put(name, self.new_text(4))
        self.user(f"{self.split('pages')} --wait")
        self.put(name, self.new_text(2))

        said = self.user(f"{self.split('pages')} --wait", 1)
        assert "outdated results" in self.user(self.bind("pages"), 1)
        self.user.follow_advice(said)
        return {name}

    def delete_input(self) -> set[str]:
        name = self.any_name()
        del self.texts[name]
        self.user(f"storage rm {shlex.quote(f'lote:texts@@/{name}')}")

        said = self.user(f"{self.split('pages')} --wait")
        assert "no longer has" in self.user(self.bind("pages"))
        self.user.follow_advice(said)
        return self.add_input()

    def delete_result(self) -> set[str]:
        name = self.any_name()
        self.user(f"storage rm {shlex.quote(f'lote:pages@@/{name[:-4]}/1.page')}")
        return {name}

    def change_command(self) -> set[str]:
        self.word = str(self.chance.random())
        return set(self.texts)

    def change_script(self) -> set[str]:
        self.script.write_text(
            f'echo "$AZ_BATCH_JOB_ID $1" >>{self.log}; grep -q bad "./$1" && exit 1; mkdir "./$2"; page=0\n'
            f'while read -r line; do page=$((page + 1)); echo "$line $3 {self.chance.random()}" |\n'
            f'cat - suffix $AZ_BATCH_APP_PACKAGE_mark{self.user.id}/mark >"./$2/$page.page"; done <"./$1"\n'
        )
        return set(self.texts)

    def change_common_input(self) -> set[str]:
        self.user.upload("common@@", {"suffix": self.new_text(1)})
        return set(self.texts)

    def change_package(self) -> set[str]:
        self.version += 1
        (self.user.folder / "mark").mkdir(exist_ok=True)
        (self.user.folder / "mark/mark").write_text(self.new_text(1))
        self.user(f"app package add mark@@ {self.version} mark --default")
        return set(self.texts)

    def overwrite_package(self) -> set[str]:
        self.version -= 1
        self.change_package()
        assert "new version" in self.user(self.split("pages"), 1)
        return self.change_package()

    def fail_and_repair(self) -> set[str]:
        name = self.any_name()
        text = self.texts[name]
        self.put(name, "bad\n")
        self.user(f"{self.split('pages')} --wait", 1)
        self.user(self.bind("pages"), 1)
        return self.put(name, text)

    def fail_and_delete(self) -> set[str]:
        self.user.upload("texts@@", {"bad.txt": "bad\n"})
        self.user(f"{self.split('pages')} --wait", 1)
        self.user("storage rm lote:texts@@/bad.txt")
        return {"bad.txt"}

    def cancel(self) -> set[str]:
        changed = self.change_input()
        self.user(f"{self.split('pages')} --hold")
        self.user("cancel pages@@")
        return changed

    def delete_jobs(self) -> set[str]:
        self.user.delete_job("pages-book@@")
        self.user.delete_job("pages@@")
        return set()

    def change_nothing(self) -> set[str]:
        return set()

    def resume_and_check(self, expected: set[str]) -> None:
        said = self.user(f"{self.split('pages')} --wait") + self.user(self.bind("pages"))
        assert "warning" not in said, said
        ran = {line.split(" ", 1)[1] for line in self.log.read_text().splitlines()}

        self.fresh_runs += 1
        fresh = f"fresh{self.fresh_runs}x"
        self.user(self.split(fresh))
        self.user(self.bind(fresh))
        self.log.write_text("")

        book = self.user.files("pages-book@@")
        assert self.user.files("pages@@") == self.user.files(f"{fresh}@@")
        assert book == self.user.files(f"{fresh}-book@@")
        assert ran == expected | ({"bind"} if book != self.book else set())
        self.book = book


CHANGES = [
    Pipeline.add_input,
    Pipeline.change_input,
    Pipeline.shorten_input,
    Pipeline.delete_input,
    Pipeline.delete_result,
    Pipeline.change_command,
    Pipeline.change_script,
    Pipeline.change_common_input,
    Pipeline.change_package,
    Pipeline.overwrite_package,
    Pipeline.fail_and_repair,
    Pipeline.fail_and_delete,
    Pipeline.cancel,
    Pipeline.delete_jobs,
    Pipeline.change_nothing,
]


@pytest.mark.timeout(600)
@pytest.mark.parametrize("seed", range(10 if os.environ.get("LOTE_SLOW") == "1" else 1))
def test_a_resumed_pipeline_equals_a_fresh_one(user, seed):
    chance = random.Random(seed)
    shared = Path(tempfile.mkdtemp(prefix="lote-pipeline-"))
    try:
        shared.chmod(0o755)
        pipeline = Pipeline(user, shared, chance)
        pipeline.resume_and_check(set(NAMES))
        for change in chance.sample(CHANGES, len(CHANGES)):
            print(change.__name__)
            pipeline.resume_and_check(change(pipeline))
    finally:
        shutil.rmtree(shared)
