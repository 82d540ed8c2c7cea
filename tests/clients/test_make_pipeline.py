"""A pipeline of `lote make` follows any sequence of changes without a remedy, and loses no bytes of its user."""

from __future__ import annotations

import os
import random
import re
import time

import pytest
import stored_job_user
from harness.promises import NOTHING_IS_LOST, promise
from stored_job_user import User

pytestmark = pytest.mark.once

lab = stored_job_user.lab
user = stored_job_user.user

SEEDS = range(20 if os.environ.get("LOTE_SLOW") == "1" else 1)


class Pipeline:
    """Splits texts into words, draws numbers, and binds both into a book. The folders are local or stored."""

    def __init__(self, user: User, chance: random.Random, is_local: bool):
        self.user = user
        self.chance = chance
        self.is_local = is_local
        self.texts = {f"{name}.txt": self.new_text(3) for name in ("a", "b c", "d")}
        self.numbers = 3
        #: The user's own files in the local folder of the words.
        self.own_files = {}

    def new_text(self, words: int) -> str:
        return " ".join(f"w{self.chance.getrandbits(40)}" for _ in range(words))

    def any_name(self) -> str:
        return self.chance.choice(sorted(self.texts))

    def commands(self) -> list[str]:
        each, words, book = ("texts/", "./words", "./out") if self.is_local else ("lote:texts@@/", "", "")
        words, book = (f"--store-in {folder}" if folder else "" for folder in (words, book))
        inputs = "--input lote:words@@/ --input lote:numbers@@/"
        return [
            f"make words@@ --each {each} {words} --store '*.word' 'for w in $(cat {{}}); do echo $w >$w.word; done'",
            f"make numbers@@ --array 1-{self.numbers} --store '{{}}.n' 'echo {{}} >{{}}.n'",
            f"make book@@ {inputs} {book} --store book 'cat *.word *.n | LC_ALL=C sort >book'",
        ]

    def save_texts(self) -> None:
        for name in self.user.read("texts").keys() - self.texts.keys():
            (self.user.folder / "texts" / name).unlink()
        self.user.write({f"texts/{name}": text for name, text in self.texts.items()})
        if not self.is_local:
            self.user("storage cp --delete --yes ./texts lote:texts@@")

    def run_and_check(self) -> int:
        """Returns the number of tasks that ran in the first two stages, if those existed."""
        self.save_texts()
        said = [self.user(command) for command in self.commands()]

        words = {f"{word}.word": f"{word}\n" for text in self.texts.values() for word in text.split()}
        numbers = {f"{number}.n": f"{number}\n" for number in range(1, self.numbers + 1)}
        book = {"book": "".join(sorted([*words.values(), *numbers.values()]))}
        assert [self.user.files(f"{stage}@@") for stage in ("words", "numbers", "book")] == [words, numbers, book]
        if self.is_local:
            with promise(NOTHING_IS_LOST):
                assert [self.delivered("words"), self.delivered("out")] == [words | self.own_files, book]
        return sum(int(count) for count in re.findall(r"(\d+) to run", said[0] + said[1]))

    def delivered(self, folder: str) -> dict[str, str]:
        files = self.user.read(folder).items()
        return {name: text for name, text in files if not name.startswith((".lote-stage", ".lote-removed/"))}

    # Each change returns the number of tasks that have to run, if that is known.

    def add_input(self) -> int:
        self.texts[f"{self.new_text(1)}.txt"] = self.new_text(2)
        return 1

    def edit_input(self) -> int:
        self.texts[self.any_name()] = self.new_text(self.chance.randint(1, 4))
        return 1

    def rename_input(self) -> int:
        self.texts[f"{self.new_text(1)}.md"] = self.texts.pop(self.any_name())
        return 1

    def move_word(self) -> int:
        """The taker runs twice, because the giver's old results have the names that it needs."""
        giver, taker = self.chance.sample(sorted(self.texts), 2)
        self.texts[taker] += f" {self.texts[giver]}"
        self.texts[giver] = self.new_text(1)
        return 3

    def remove_input(self) -> int:
        del self.texts[self.any_name()]
        return 0

    def remove_and_go_back(self) -> int:
        before = dict(self.texts), self.numbers
        self.remove_input()
        self.numbers = 1
        assert self.run_and_check() == 0
        self.texts, self.numbers = before
        return 0

    def widen_array(self) -> int:
        self.numbers += 2
        return 2

    def damage_input(self) -> int:
        name = self.any_name()
        self.texts[name] = "no/such/folder"
        self.save_texts()
        words, _, book = self.commands()
        self.user(words, 1)
        self.user(book, 1)
        self.texts[name] = self.new_text(2)
        return 1

    def edit_delivered_result(self) -> int:
        if self.is_local:
            name = f"{self.texts[self.any_name()].split()[0]}.word"
            self.user.write({f"words/{name}": "corrected"})
            self.user.paste_remedy(self.user(self.commands()[0], 1))
            self.own_files[f"{name}.edited-1"] = "corrected"
        return 0

    def kill_command(self) -> None:
        self.rename_input()
        self.edit_input()
        self.save_texts()
        for command in self.commands()[:1] * 2:
            process = self.user.start_shell(f"exec lote {command}")
            time.sleep(self.chance.uniform(0, 0.5))
            process.kill()
            process.wait()


CHANGES = [
    Pipeline.add_input,
    Pipeline.edit_input,
    Pipeline.rename_input,
    Pipeline.move_word,
    Pipeline.remove_input,
    Pipeline.remove_and_go_back,
    Pipeline.widen_array,
    Pipeline.damage_input,
    Pipeline.edit_delivered_result,
    Pipeline.kill_command,
]


@pytest.mark.timeout(600)
@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("folders", ["stored", "local"])
def test_a_pipeline_follows_its_changes(user, folders, seed):
    chance = random.Random(seed)
    pipeline = Pipeline(user, chance, is_local=folders == "local")
    pipeline.run_and_check()

    for change in chance.sample(CHANGES, len(CHANGES)):
        print(change.__name__)
        expected = change(pipeline)
        assert expected in (pipeline.run_and_check(), None)
