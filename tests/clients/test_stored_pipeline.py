"""The promise of stored jobs: a pipeline equals a fresh run if its last stage succeeds without a warning, or if
`lote make` exits with 0.
"""

from __future__ import annotations

import os
import random
import re
import shlex
import shutil
import subprocess
import tempfile
from pathlib import Path

import pytest
import stored_job_user
from harness.promises import NOTHING_IS_LOST, promise
from harness.terminals import Terminal
from lote_cluster import binary
from stored_job_user import NAMES, User

pytestmark = pytest.mark.once

lab = stored_job_user.lab
user = stored_job_user.user


class Pipeline:
    """Splits each text into pages, joins them into a chapter, and binds a book. Splitting and binding are logged."""

    def __init__(self, user: User, shared: Path, chance: random.Random):
        self.user = user
        self.chance = chance
        self.log = shared / "log"
        self.script = shared / "split.sh"
        self.texts = {name: self.new_text(3) for name in NAMES}
        self.word = "first"
        self.version = 0
        self.default_version = 0
        self.fresh_runs = 0
        self.book = None
        self.chapters = None
        self.accepted = None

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

    def write_folder(self, texts: dict[str, str]) -> Path:
        folder = Path(tempfile.mkdtemp(dir=self.user.folder))
        for name, text in texts.items():
            (folder / name).parent.mkdir(parents=True, exist_ok=True)
            (folder / name).write_text(text)
        return folder

    def mirror(self, options: str = "") -> None:
        self.user(f"storage cp --delete {options} {self.write_folder(self.texts)} lote:texts@@")

    def first_page(self, name: str) -> str:
        return f"pages@@/{name.rpartition('.')[0]}/1.page"

    def split(self, job: str, each: str = "") -> str:
        return (
            f"submit --id {job}@@ --resume --app mark@@ --each {shlex.quote(f'lote:texts@@/{each}')} "
            "--input lote:common@@/suffix "
            f"--store '{{.}}/' --store-in lote:{job}@@ --shell 'sh {self.script} {{}} {{.}} {self.word}'"
        )

    def join(self, job: str) -> str:
        """The second stage. Only the stamps of its inputs lead to the first."""
        return (
            f"submit --id {job}-joined@@ --resume --wait --each 'lote:{job}@@/**/1.page' --input 'lote:{job}@@/{{//}}/' "
            f"--store '{{//}}.chapter' --store-in lote:{job}-joined@@ --shell 'cat ./{{//}}/*.page >{{//}}.chapter'"
        )

    def bind(self, job: str) -> str:
        merge = (
            f'echo $AZ_BATCH_JOB_ID bind >>{self.log}; find . -name "*.chapter" -print0 | sort -z | xargs -0 cat >book'
        )
        return (
            f"submit --id {job}-book@@ --after {job}-joined@@ --resume --input lote:{job}-joined@@/ --store book "
            f"--store-in lote:{job}-book@@ --wait --shell '{merge}'"
        )

    def assert_refusal(self, text: str) -> None:
        said = self.user(self.bind("pages"), 1)
        assert "nothing was submitted" in said and text in said, said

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
        assert "outdated results" in self.user(f"{self.join('pages')} --after pages@@", 1)
        assert "storage rm " in said and "--prune" in said, said
        return {name}

    def rename_input(self) -> set[str]:
        name = f"renamed/{self.chance.random()}.txt"
        self.texts[name] = self.texts.pop(self.any_name())
        self.mirror()
        return {name}

    def decline_deletion(self) -> set[str]:
        copy = {f"copy/{self.chance.random()}.txt": self.texts[self.any_name()]}
        self.user(f"storage cp --delete {self.write_folder(copy)} lote:texts@@", 1)
        self.texts |= copy
        with promise(NOTHING_IS_LOST):
            assert self.user.files("texts@@") == self.texts
        return set(copy)

    def move_last_file(self) -> set[str]:
        name = f"{self.chance.random()}.txt"
        self.put(f"inbox/{name}", self.new_text(3))
        folder = self.write_folder(self.texts)
        (folder / "inbox" / name).rename(folder / name)
        self.texts[name] = self.texts.pop(f"inbox/{name}")

        assert "rmdir" in self.user(f"storage cp --delete {folder} lote:texts@@")
        self.mirror()
        return {name}

    def change_extension(self) -> set[str]:
        name = self.any_name()
        self.texts[f"{name}2"] = self.texts.pop(name)
        self.mirror()
        return {f"{name}2"}

    def resume_one_file(self) -> set[str]:
        [name] = self.change_input()
        assert "storage rm " not in self.user(f"{self.split('pages', name)} --wait --prune")
        self.assert_refusal("although their inputs exist")
        return {name}

    def edit_result(self) -> set[str]:
        name = self.any_name()
        page = self.first_page(name)
        self.user.edit(page, "corrected")
        self.assert_refusal("changed or renamed")

        self.put(name, self.new_text(self.texts[name].count("\n")))
        self.user(f"{self.split('pages')} --wait --prune", 1)
        with promise(NOTHING_IS_LOST):
            assert self.user.blob("GET", page).body == b"corrected"
        self.user.blob("DELETE", page).expect(202)
        return {name}

    def set_metadata(self) -> set[str]:
        reviewed = {"x-ms-meta-reviewed": "yes"}
        self.user.blob("PUT", self.first_page(self.any_name()), query="?comp=metadata", **reviewed).expect(200)
        return set()

    def add_own_file(self) -> set[str]:
        self.user.upload("pages-joined@@", {"notes": "mine"})
        self.user(f"{self.join('pages')} --prune")
        assert "no job made it" in self.user(f"{self.bind('pages')} --dry-run")
        with promise(NOTHING_IS_LOST):
            self.user("storage rm lote:pages-joined@@/notes")
        return set()

    def delete_input(self) -> set[str]:
        name = self.any_name()
        del self.texts[name]
        self.mirror("--yes")

        said = self.user(f"{self.split('pages')} --wait")
        self.assert_refusal("no longer has")
        self.user.follow_advice(said)
        return self.add_input()

    def delete_result(self) -> set[str]:
        name = self.any_name()
        self.user.blob("DELETE", self.first_page(name)).expect(202)
        with promise(NOTHING_IS_LOST):
            assert "--prune keeps" in self.user(f"{self.join('pages')} --as-is pages@@ --prune")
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
        return self.add_package(self.version)

    def add_package(self, version: int) -> set[str]:
        self.default_version = version
        (self.user.folder / "mark").mkdir(exist_ok=True)
        (self.user.folder / "mark/mark").write_text(self.new_text(1))
        self.user(f"app package add mark@@ {version} mark --default")
        return set(self.texts)

    def overwrite_package(self) -> set[str]:
        self.add_package(self.default_version)
        assert "new version" in self.user(self.split("pages"), 1)
        return self.change_package()

    def replace_tried_package(self) -> set[str]:
        """A version is tried, deleted, and added again with other files."""
        self.change_package()
        self.user("run --app mark@@ true")
        self.change_package()
        self.user(f"app package delete mark@@ {self.version - 1}")
        return self.add_package(self.version - 1)

    def add_package_again(self) -> set[str]:
        changed = self.replace_tried_package()
        self.user(f"{self.split('pages')} --wait")
        mark = (self.user.folder / "mark/mark").read_text()
        assert self.user.blob("GET", self.first_page(self.any_name())).body.decode().endswith(mark)
        return changed

    def switch_front_end(self) -> set[str]:
        """The console resumes the last stage, which has nothing to do."""
        form = {"id": "pages-book@@", "resume": "on", "store": "book", "store_in": "lote:pages-book@@"}
        command = shlex.join(["bash", "-c", shlex.split(self.bind("pages"))[-1]])
        page = self.user.post_resume(form | {"inputs": "lote:pages-joined@@/", "command": command})
        assert "<h1>New job" not in page, page
        self.user("wait pages-book@@")
        return set()

    def fail_and_repair(self) -> set[str]:
        name = self.any_name()
        text = self.texts[name]
        self.put(name, "bad\n")
        self.user(f"{self.split('pages')} --wait", 1)
        self.user(f"{self.join('pages')} --after pages@@", 1)
        self.assert_refusal("has failed tasks")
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
        return self.change_input()

    def change_nothing(self) -> set[str]:
        return set()

    def resume_and_check(self, expected: set[str]) -> None:
        # The last stage alone must notice a change, unless only the user's own machine knows of it.
        is_silent = self.book and "warning" not in self.user(f"{self.bind('pages')} --dry-run")
        is_same_command = self.accepted == (self.word, self.script.read_text())
        self.accepted = (self.word, self.script.read_text())

        stages = [f"{self.split('pages')} --wait", self.join("pages"), self.bind("pages")]
        said = "".join(self.user(f"{stage} --prune") for stage in stages)
        assert "warning" not in said, said
        ran = {line.split(" ", 1)[1] for line in self.log.read_text().splitlines()}

        self.fresh_runs += 1
        fresh = f"fresh{self.fresh_runs}x"
        self.user(self.split(fresh))
        self.user(f"{self.join(fresh)} --after {fresh}@@")
        self.user(self.bind(fresh))
        self.log.write_text("")

        book = self.user.files("pages-book@@")
        assert self.user.files("pages@@") == self.user.files(f"{fresh}@@")
        assert book == self.user.files(f"{fresh}-book@@")
        assert book == self.book or not (is_silent and is_same_command)

        chapters = self.user.files("pages-joined@@")
        assert chapters == self.user.files(f"{fresh}-joined@@")
        assert ran == expected | ({"bind"} if chapters != self.chapters else set())
        self.book = book
        self.chapters = chapters


class MadePipeline(Pipeline):
    """The same pipeline with `lote make`. It reads only exit codes, and compares with a computation on this machine."""

    BIND = 'find . -name "*.chapter" -print0 | LC_ALL=C sort -z | xargs -0 cat >book'

    def split(self, job: str, each: str = "", options: str = "") -> str:
        """The cluster learns of a new script or word only by this command."""
        self.accepted = (self.word, self.script.read_text())
        return f"make {job}@@ {options} {self.split_options(each)} {shlex.quote(self.split_line())}"

    def split_options(self, each: str = "") -> str:
        return (
            f"--app mark@@ --each {shlex.quote(f'lote:texts@@/{each}')} --input lote:common@@/suffix --store '{{.}}/'"
        )

    def split_line(self) -> str:
        return f"sh {self.script} {{}} {{.}} {self.word}"

    def submit_split(self, options: str) -> None:
        line = shlex.quote(f"set -eo pipefail; {self.split_line()}")
        self.user(
            f"submit --id pages@@ --store-in lote:pages@@ --resume {options} {self.split_options()} --shell {line}"
        )

    def command(self, stage: str, options: str) -> str:
        if stage == "pages":
            return self.split(stage, options=options)
        if stage == "pages-joined":
            inputs = "--each 'lote:pages@@/**/1.page' --input 'lote:pages@@/{//}/'"
            return f"make {stage}@@ {options} {inputs} --store '{{//}}.chapter' 'cat ./{{//}}/*.page >{{//}}.chapter'"
        line = f"echo $AZ_BATCH_JOB_ID bind >>{self.log}; {self.BIND}"
        return f"make {stage}@@ {options} --input lote:pages-joined@@/ --store book '{line}'"

    def make(self, stage: str, options: str = "") -> bool:
        """Returns whether the stage is said to be current, after checking that claim."""
        code, output, notes = self.user.person(
            *shlex.split(self.command(stage, options).replace("@@", str(self.user.id)))
        )
        print(f"  {stage} {options}: {code}\n{output}{notes}")
        assert code in (0, 1)
        if code == 0:
            assert self.user.files(f"{stage}@@") == self.compute()[stage]
        return code == 0

    def compute(self) -> dict[str, dict[str, str]]:
        """The results of each stage, made without Lote."""
        word, script = self.accepted
        texts = self.user.files("texts@@")
        folder = self.write_folder(texts | self.user.files("common@@"))
        variables = os.environ | {f"AZ_BATCH_APP_PACKAGE_mark{self.user.id}": str(self.user.folder / "mark")}

        pages = {}
        chapters = {}
        for name in texts:
            stem = name.rpartition(".")[0]
            unlogged = script.replace(str(self.log), os.devnull)
            subprocess.run(["sh", "-c", unlogged, "sh", name, stem, word], cwd=folder, env=variables, check=True)
            own = {f"{stem}/{page.name}": page.read_text() for page in sorted((folder / stem).glob("*.page"))}
            pages |= own
            chapters[f"{stem}.chapter"] = "".join(own.values())

        book = "".join(chapters[name] for name in sorted(chapters, key=str.encode))
        return {"pages": pages, "pages-joined": chapters, "pages-book": {"book": book}}

    def assert_not_current(self) -> None:
        for stage in self.chance.sample(STAGES, len(STAGES)):
            assert not self.make(stage), stage

    # These changes differ, because the originals read what `lote submit` prints.

    def shorten_input(self) -> set[str]:
        name = self.any_name()
        self.put(name, self.new_text(4))
        assert self.make("pages")
        self.put(name, self.new_text(2))
        assert not self.make("pages-joined")
        return {name}

    def resume_one_file(self) -> set[str]:
        [name] = self.change_input()
        self.user(self.split("pages", name, "--prune"))
        assert not self.make("pages-book") and self.make("pages")
        return {name}

    def edit_result(self) -> set[str]:
        name = self.any_name()
        page = self.first_page(name)
        self.user.edit(page, "corrected")
        self.assert_not_current()

        assert not self.make("pages", "--prune")
        with promise(NOTHING_IS_LOST):
            assert self.user.blob("GET", page).body == b"corrected"
        self.user.blob("DELETE", page).expect(202)
        return {name}

    def add_own_file(self) -> set[str]:
        self.user.upload("pages-joined@@", {"notes": "mine"})
        assert not self.make("pages-joined", "--prune") and not self.make("pages-book")
        with promise(NOTHING_IS_LOST):
            self.user("storage rm lote:pages-joined@@/notes")
        return set()

    def delete_input(self) -> set[str]:
        del self.texts[self.any_name()]
        self.mirror("--yes")
        assert not self.make("pages-book")
        return self.add_input()

    def delete_result(self) -> set[str]:
        name = self.any_name()
        self.user.blob("DELETE", self.first_page(name)).expect(202)
        assert not self.make("pages-joined", "--prune")
        with promise(NOTHING_IS_LOST):
            assert self.user.files("pages-joined@@") == self.chapters
        return {name}

    def overwrite_package(self) -> set[str]:
        self.add_package(self.default_version)
        self.assert_not_current()
        return self.change_package()

    def add_package_again(self) -> set[str]:
        changed = self.replace_tried_package()
        assert self.make("pages")
        return changed

    def switch_front_end(self) -> set[str]:
        self.submit_split("--wait")
        return set()

    def fail_and_repair(self) -> set[str]:
        name = self.any_name()
        text = self.texts[name]
        self.put(name, "bad\n")
        self.assert_not_current()
        return self.put(name, text)

    def fail_and_delete(self) -> set[str]:
        self.user.upload("texts@@", {"bad.txt": "bad\n"})
        self.assert_not_current()
        self.user("storage rm lote:texts@@/bad.txt")
        return {"bad.txt"}

    def cancel(self) -> set[str]:
        changed = self.change_input()
        self.submit_split("--hold")
        assert not self.make("pages-book")
        self.user("cancel pages@@")
        return changed

    def resume_and_check(self, expected: set[str]) -> None:
        # A careless script continues after a failure, or begins with a later stage.
        if self.chapters:
            for stage in self.chance.sample(STAGES, len(STAGES)):
                self.make(stage)
        for stage in STAGES:
            assert self.make(stage, "--prune"), stage

        ran = {line.split(" ", 1)[1] for line in self.log.read_text().splitlines()}
        self.log.write_text("")
        chapters = self.user.files("pages-joined@@")
        assert ran == expected | ({"bind"} if chapters != self.chapters else set())
        self.chapters = chapters


STAGES = ["pages", "pages-joined", "pages-book"]
CHANGES = [
    Pipeline.add_input,
    Pipeline.change_input,
    Pipeline.shorten_input,
    Pipeline.rename_input,
    Pipeline.decline_deletion,
    Pipeline.move_last_file,
    Pipeline.change_extension,
    Pipeline.resume_one_file,
    Pipeline.edit_result,
    Pipeline.set_metadata,
    Pipeline.add_own_file,
    Pipeline.delete_input,
    Pipeline.delete_result,
    Pipeline.change_command,
    Pipeline.change_script,
    Pipeline.change_common_input,
    Pipeline.change_package,
    Pipeline.overwrite_package,
    Pipeline.add_package_again,
    Pipeline.switch_front_end,
    Pipeline.fail_and_repair,
    Pipeline.fail_and_delete,
    Pipeline.cancel,
    Pipeline.delete_jobs,
    Pipeline.change_nothing,
]
SEEDS = range(20 if os.environ.get("LOTE_SLOW") == "1" else 1)


def check_all_changes(kind: type[Pipeline], user: User, seed: int) -> None:
    chance = random.Random(seed)
    shared = Path(tempfile.mkdtemp(prefix="lote-pipeline-"))
    try:
        shared.chmod(0o755)
        pipeline = kind(user, shared, chance)
        pipeline.resume_and_check(set(NAMES))
        for change in chance.sample(CHANGES, len(CHANGES)):
            print(change.__name__)
            pipeline.resume_and_check(getattr(pipeline, change.__name__)())
    finally:
        shutil.rmtree(shared)


@pytest.mark.timeout(900)
@pytest.mark.parametrize("seed", SEEDS)
def test_a_resumed_pipeline_equals_a_fresh_one(user, seed):
    check_all_changes(Pipeline, user, seed)


@pytest.mark.timeout(900)
@pytest.mark.parametrize("seed", SEEDS)
def test_make_exits_with_0_only_if_its_results_equal_a_local_computation(user, seed):
    check_all_changes(MadePipeline, user, seed)


def test_pruning_sets_aside_what_may_be_in_the_way_of_a_merged_input(user):
    job = "submit --id one@@ --resume --wait --prune --each lote:in@@/ --store {.}.*.o --store-in lote:one@@ "
    job += "--shell 'cp {} {.}.$(cat {}).o'"
    user.upload("in@@", {"b.txt": "1", "b.csv": "2"})
    user(job)

    user.upload("in@@", {"b.md": "1"})
    user("storage rm lote:in@@/b.txt lote:in@@/b.csv")
    (aside,) = re.findall(r"but moves 2 files to `(.*)`", user(job))
    assert set(user.files("one@@")) == {"b.1.o"}

    user(f"storage cp {aside} ./aside")
    assert sorted(path.name for path in (user.folder / "aside").rglob("*.o")) == ["b.1.o", "b.2.o"]


def test_pruning_runs_a_job_whose_names_do_not_collide(user):
    job = "submit --id one@@ --resume --wait --prune --each lote:in@@/ --store {.}.*.o --store-in lote:one@@ "
    job += "cp {} {}.o"
    user.upload("in@@", {"b.txt": "1", "b.csv": "2"})
    user(job)

    user.upload("in@@", {"b.md": "1"})
    user("storage rm lote:in@@/b.txt lote:in@@/b.csv")
    user(job)
    assert "b.md.o" in user.files("one@@")


def test_pruning_most_results_needs_a_yes(lab, user):
    user.upload("in@@", {name: name for name in "abc"})
    job = "submit --id few@@ --resume --wait --prune --each lote:in@@/ --store {}.o --store-in lote:few@@ cp {} {}.o"
    user(job)
    user("storage rm lote:in@@/b lote:in@@/c")
    assert "--prune keeps the obsolete results" in user(job)

    as_user = ["env", f"XDG_CONFIG_HOME={user.folder / 'config'}", binary()]
    for answer, left in [("", {"a.o", "b.o", "c.o"}), ("y", {"a.o"})]:
        with Terminal(lab, *job.replace("@@", str(user.id)).split(), program=as_user) as terminal:
            terminal.sees("had 3 results, and would keep only 1; delete the obsolete ones")
            terminal.type(f"{answer}\r")
            assert terminal.ends() == 0, terminal.shown
        assert set(user.files("few@@")) == left
