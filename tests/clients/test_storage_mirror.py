"""`lote storage cp --delete` and `--dry-run`, copies within the cluster, and commands that meet missing files."""

from __future__ import annotations

import json
import os
import re
import shlex
import subprocess
import tempfile
from pathlib import Path

import pytest
from harness.promises import NOTHING_IS_LOST, promise
from harness.signed_in import Person
from harness.terminals import Terminal
from harness.unix_users import new_user_id
from lote_cluster import Cluster, binary, wait_for

pytestmark = pytest.mark.once

MIRROR = "storage cp --delete data lote:BOX/in"


class User:
    """A signed-in user with the local folder `data`. In commands and their output, `BOX` is the user's container."""

    def __init__(self, cluster: Cluster, folder: Path):
        number = new_user_id()
        self.person = Person(cluster, folder, f"user{number}", number)
        self.box = f"box{number}"
        self.data = self.person.folder / "data"

    def __call__(self, line: str, code: int = 0) -> str:
        status, output, notes = self.person(*shlex.split(line.replace("BOX", self.box)))
        assert status == code, f"{line}: {output}{notes}"
        return (output + notes).replace(self.box, "BOX")

    def write(self, files: dict[str, str]) -> None:
        for name, text in files.items():
            (self.data / name).parent.mkdir(parents=True, exist_ok=True)
            (self.data / name).write_text(text)

    def upload(self, files: dict[str, str]) -> str:
        self.write(files)
        return self("storage cp data lote:BOX/in")

    def stored(self, folder: str = "in") -> dict[str, str]:
        copy = Path(tempfile.mkdtemp(dir=self.person.folder))
        self(f"storage cp lote:BOX/{folder} {copy}")
        return {str(path.relative_to(copy)): path.read_text() for path in copy.rglob("*") if path.is_file()}


@pytest.fixture(scope="module")
def lab():
    cluster = Cluster("mirror", workers=1, is_shared=True)
    try:
        cluster.start()
        cluster.lote("pool", "create", "p", "--nodes", "1", "--slots", "4", "--wait")
        yield cluster
    finally:
        cluster.remove()


@pytest.fixture
def user(lab, tmp_path):
    return User(lab, tmp_path)


def test_a_renamed_file_goes_unasked_only_if_no_other_file_needs_consent(user):
    assert "--delete" not in user.upload({"a 50%": "1", "b": "2"})
    user("storage cp data/b lote:BOX/input")
    (user.data / "a 50%").rename(user.data / "c")
    (user.data / "b").unlink()
    assert "2 files (`lote:BOX/in/a 50%`, …) that the source lacks; --delete" in user.upload({})

    said = user(MIRROR, 1)
    assert "  lote:BOX/in/a 50%\n  lote:BOX/in/b\n" in said and "--yes" in said
    with promise(NOTHING_IS_LOST):
        assert user.stored() == {"a 50%": "1", "b": "2", "c": "1"}

    deleted = json.loads(user(f"{MIRROR} --yes --output json"))["deleted"]
    assert deleted == ["lote:BOX/in/a 50%", "lote:BOX/in/b"]
    (user.data / "c").rename(user.data / "d")
    assert "deleted lote:BOX/in/c\n" in user(MIRROR)
    assert user.stored("") == {"in/d": "1", "input": "2"}


def test_a_declined_question_deletes_nothing(lab, user):
    january = {"settings": "equal", "field": "january"}
    user.write(january)
    user("storage cp data lote:BOX/in/january")
    user.write({"field": "february"})

    with Terminal(lab, *MIRROR.replace("BOX", user.box).split(), folder=user.person.folder) as terminal:
        terminal.sees(r"delete 2 files\?")
        terminal.type("n\r")
        assert terminal.ends() == 1
    with promise(NOTHING_IS_LOST):
        assert user.stored("in/january") == january


def test_a_mirror_fails_if_another_command_deletes_its_copies(lab, user):
    user.upload({"a": "1", "b": "2"})
    (user.data / "b").unlink()
    with Terminal(lab, *MIRROR.replace("BOX", user.box).split(), folder=user.person.folder) as terminal:
        terminal.sees(r"delete 1 file\?")
        user("storage rm BOX/in/a")
        terminal.type("y\r")
        assert terminal.ends() == 1 and "the destination lacks 1 file" in terminal.shown

    user(MIRROR)
    assert user.stored() == {"a": "1"}


def test_a_mirror_warns_if_the_last_file_of_a_folder_has_moved(user):
    user.upload({"in box/new/a": "1", "b": "2"})
    (user.data / "in box/new/a").rename(user.data / "a")

    said = user(f"{MIRROR} --yes")
    assert "left out 1 empty folder (`data/in box/new`)" in said
    subprocess.run(re.search(r"`(rmdir .*?)`", said)[1], shell=True, cwd=user.person.folder, check=True)
    user(MIRROR)
    assert user.stored() == {"a": "1", "b": "2"}


def test_a_download_names_the_files_that_the_source_lacks(user):
    user.upload({"a": "1", "deep/b": "2"})
    assert "lote: " not in user("storage cp lote:BOX/in ./out") + user("storage cp lote:BOX/in out/")

    user("storage rm BOX/in/deep/b")
    assert "1 file (`out/deep/b`) that the source lacks" in user("storage cp lote:BOX/in out")
    assert (user.person.folder / "out/deep/b").exists()
    assert "lote: " not in user("storage cp lote:BOX/in .")


def test_a_dry_run_changes_nothing(user):
    user.write({"a": "1", "b": "2"})
    assert "2 files would be copied" in user(f"{MIRROR} --dry-run")
    assert "BOX" not in user("storage ls")

    user.upload({})
    (user.data / "a").rename(user.data / "c")
    (user.data / "b").unlink()
    assert user(f"{MIRROR} --dry-run").splitlines()[:3] == [
        "would copy to lote:BOX/in/c",
        "would ask before deleting lote:BOX/in/a",
        "would ask before deleting lote:BOX/in/b",
    ]
    assert "would delete lote:BOX/in/b" in user(f"{MIRROR} --dry-run --yes")
    assert "would copy to lote:BOX/copy/a" in user("storage cp --dry-run lote:BOX/in lote:BOX/copy")
    assert "would copy to data/a" in user("storage cp --dry-run lote:BOX/in data")
    assert (user.stored(""), os.listdir(user.data)) == ({"in/a": "1", "in/b": "2"}, ["c"])


def test_even_yes_spares_results_skipped_paths_and_mount_points(user):
    files = {"a": "1", "disk/b": "2", "pipe": "3", "keys/c": "4"}
    user.upload(files)
    user("run -n --store made --store-in lote:BOX/in/ touch made")
    assert "lote: " not in user.upload({}), "a result is no extra file"

    (user.data / "disk/b").unlink()
    (user.data / "pipe").unlink()
    os.mkfifo(user.data / "pipe")
    user.write({"keys/lote.env": ""})
    said = user(f"{MIRROR} --yes")
    with promise(NOTHING_IS_LOST):
        assert user.stored() == files | {"made": ""}
    assert "warning: kept 2 files" in said and "mount point" in said


def test_a_refused_or_failed_copy_deletes_nothing(user):
    user.upload({"a": "1"})
    (user.data / "a").rename(user.data / "b")
    assert "begins with `lote:`" in user("storage cp --delete ./data BOX/in", 1)
    assert "needs a local folder" in user("storage cp --delete data/b lote:BOX/in/", 1)

    too_long = "/".join(["x" * 250] * 5)
    user.write({too_long: "2"})
    assert "could not copy" in user(f"{MIRROR} --yes", 1)
    with promise(NOTHING_IS_LOST):
        assert user.stored()["a"] == "1"


def test_a_file_that_changes_during_the_question_stays(lab, user):
    user.upload({"a": "1", "b": "2", "c": "3"})
    (user.data / "b").unlink()
    (user.data / "c").unlink()
    with Terminal(lab, *MIRROR.replace("BOX", user.box).split(), folder=user.person.folder) as terminal:
        terminal.sees(r"delete 2 files\?")
        user("storage cp data/a lote:BOX/in/b")
        terminal.type("y\r")
        assert terminal.ends() == 1 and "has changed since the copy began" in terminal.shown
    with promise(NOTHING_IS_LOST):
        assert user.stored() == {"a": "1", "b": "1"}


def test_a_copy_into_its_own_source_loses_nothing(user):
    files = {f"{'v/' * depth}{name}": f"{name}{depth}" for depth in range(3) for name in "abcxyz"}
    user.upload(files)
    user("storage cp lote:BOX/in lote:BOX/in/v")
    with promise(NOTHING_IS_LOST):
        assert user.stored("in/v") == files
        user("storage cp lote:BOX/in/v lote:BOX/in")
        assert user.stored().items() >= files.items()


def test_copying_a_backup_back_keeps_results_current(user):
    job = "submit --id BOX --resume --store made --store-in lote:BOX/out/ --wait --shell 'echo 1 >made'"
    user(job)
    user("storage cp lote:BOX/out lote:BOX/backup")
    assert json.loads(user("storage cp lote:BOX/backup lote:BOX/out --output json"))["same"] == 1
    assert "0 to run" in user(job)


def test_a_copy_of_a_result_is_an_ordinary_file(user):
    user("run -n --store made --store-in lote:BOX/out/ --shell 'printf 1 >made'")
    for _ in range(2):
        assert json.loads(user("storage cp lote:BOX/out lote:BOX/in --output json"))["files"] == 1

    user.write({"renamed": "1"})
    user(MIRROR)
    assert user.stored() == {"renamed": "1"}


def test_a_checksum_that_an_sdk_has_carried_over_is_not_trusted(user):
    def blob(method: str, path: str, **headers: str):
        return user.person.store(method, f"/{user.box}/{path}", None, **headers).expect(200)

    user("run -n --store made --store-in lote:BOX/out/ --shell 'printf 1 >made'")
    user.upload({"a": "1", "b": "2"})
    checksum = blob("HEAD", "in/a").headers["content-md5"]
    blob("PUT", "in/b?comp=properties", **{"x-ms-blob-content-md5": checksum})

    (user.data / "b").unlink()
    with promise(NOTHING_IS_LOST):
        assert "may have no other copy" in user(MIRROR, 1)
    for target in ("in/a", "out/made"):
        assert json.loads(user(f"storage cp lote:BOX/in/b lote:BOX/{target} --output json"))["files"] == 1


def test_rm_continues_past_missing_files(user):
    user.upload({"a": "1", "b": "2"})
    said = user("storage rm BOX/in/gone BOX-none BOX/in/a 'BOX/in/*'", 1)
    assert "nothing at `BOX/in/gone`" in said and "does not support wildcards" in said
    assert user.stored() == {"b": "2"}
    assert user("storage rm BOX/x BOX/y --output json", 1).count('"code"') == 1


def test_a_hint_with_control_characters_can_be_pasted(lab, user):
    user.upload({"a": "1", "Icon\r": "2", "\x1b[31m\u202e'": "3"})
    job = "submit --id BOX --resume --each lote:BOX/in/ --store {}.out --store-in lote:BOX/out/ --wait cp {} {}.out"
    user(job)
    for path in user.data.glob("[!a]*"):
        path.unlink()
    user(f"{MIRROR} --yes")

    hint = re.search(r"lote (storage rm .*)", user(job))[1].replace("BOX", user.box)
    subprocess.run(["bash", "-c", f"{binary()} {hint} --data-dir {lab.data_dir}"], check=True)
    assert user.stored("out") == {"in/a.out": "1"}


def test_ls_has_times(user):
    user.upload({"a": "1"})
    assert re.fullmatch(r"20[\d-]+T[\d:]+Z", json.loads(user("storage ls BOX --output json"))[0]["modified"])
    assert re.search(r"MODIFIED\s+in/ +1 byte +1  20\d\d-\d\d-\d\d \d\d:\d\d", user("storage ls BOX"))


def test_collect_continues_past_a_task_without_files(user):
    send = user.person.send
    send("POST", "/jobs", {"id": user.box, "poolInfo": {"poolId": "p"}, "usesTaskDependencies": True}).expect(201)
    tasks = f"/jobs/{user.box}/tasks"
    send("POST", tasks, {"id": "a", "commandLine": "true", "dependsOn": {"taskIds": ["none"]}}).expect(201)
    send("POST", tasks, {"id": "b", "commandLine": "touch made"}).expect(201)
    wait_for("the task", lambda: send("GET", f"{tasks}/b").json()["state"] == "completed")

    said = user("job collect BOX made --to data", 1)
    assert "1 file downloaded" in said and "files of task a" in said
    assert (user.data / "b/made").exists()
