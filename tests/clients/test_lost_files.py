"""A lost chunk costs only its own file, which every command names."""

from __future__ import annotations

import json
import os
import random
import shutil
from pathlib import Path

import pytest
from blobs import Blobs
from harness.commands import run
from harness.promises import NOTHING_IS_LOST, promise
from lote_cluster import Cluster, wait_for

pytestmark = pytest.mark.once

#: The last two have a list of chunks.
SIZES = {"a": 1_000, "b": 200_000, "c": 1_100_000, "d": 2_200_000}
CONTENTS = {name: random.Random(name).randbytes(size) for name, size in SIZES.items()}


@pytest.fixture
def stocked(own_cluster, tmp_path):
    (tmp_path / "files").mkdir()
    for name, content in CONTENTS.items():
        (tmp_path / "files" / name).write_bytes(content)

    cluster = own_cluster("lost", workers=1)
    cluster.start()
    cluster.lote("storage", "cp", str(tmp_path / "files"), "lote:box")
    return cluster


def attempt(cluster: Cluster, *arguments: str | Path) -> tuple[int, str]:
    return run(*map(str, arguments), "--data-dir", str(cluster.data_dir), timeout=120)


def chunks(folder: Path) -> list[Path]:
    return sorted(folder.glob("**/chunks/??/*"))


def damage(file: Path, dice: random.Random) -> None:
    content = bytearray(file.read_bytes())
    content[dice.randrange(len(content))] ^= 0xFF
    file.write_bytes(content)


def lost_in(report: str) -> list[str]:
    return [file["name"] for file in json.loads(report)["lostFiles"]]


def lost_now(cluster: Cluster) -> list[str]:
    return lost_in(cluster.lote("storage", "status", "--output", "json"))


def restore_all_but_one_file(backup: Path, fresh: Cluster) -> None:
    code, said = attempt(fresh, "restore", backup)
    (name,) = lost_in(fresh.lote("restore", str(backup), "--allow-lost-files", "--output", "json"))
    assert code == 1
    assert f"box/{name}" in said
    assert "--allow-lost-files" in said

    fresh.start()
    box = Blobs(fresh.endpoints).service.get_container_client("box")
    with promise(NOTHING_IS_LOST):
        assert all(box.download_blob(other).readall() == CONTENTS[other] for other in CONTENTS if other != name)
    wait_for("the name in the status", lambda: lost_now(fresh) == [name])


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("place", ["backup", "cluster"])
def test_a_random_chunk_costs_one_file(stocked, own_cluster, tmp_path, place, seed):
    dice = random.Random(f"{place} {seed}")
    backup = tmp_path / "backup"
    if place == "cluster":
        damage(dice.choice(chunks(stocked.data_dir / "coordinator")), dice)
        assert attempt(stocked, "backup", backup)[0] == 1
    else:
        stocked.lote("backup", str(backup))
        damage(dice.choice(chunks(backup)), dice)

    restore_all_but_one_file(backup, own_cluster("fresh", workers=1))


def test_damage_to_another_file_of_a_backup_is_refused_by_name(stocked, tmp_path):
    stocked.lote("backup", str(tmp_path / "backup"))
    for name in ("backup.json", "account.json", "state.snapshot"):
        copy = shutil.copytree(tmp_path / "backup", tmp_path / "copy", dirs_exist_ok=True)
        damage(copy / name, random.Random(name))
        code, said = run("restore", str(copy), "--data-dir", str(tmp_path / "new"), "--allow-lost-files")
        assert (code, name in said, "damaged" in said) == (1, True, True), said


def test_a_lost_file_is_named_until_it_is_uploaded_again(stocked, own_cluster, tmp_path):
    series = tmp_path / "series"
    nightly = ["backup", series, "--keep", "1", "--every", "1d"]
    assert attempt(stocked, *nightly)[0] == 0

    # The smallest chunk is the list of `c`. A copy in the last backup would complete the next one.
    for folder in (stocked.data_dir / "coordinator", series):
        damage(min(chunks(folder), key=os.path.getsize), random.Random(0))
    code, said = attempt(stocked, "storage", "verify")
    assert (code, "box/c" in said, "blocks garbage collection" in said) == (1, True, True), said

    for _ in range(2):
        code, said = attempt(stocked, *nightly)
        assert (code, "box/c" in said) == (1, True), said
    complete, incomplete = sorted(series.glob("lote-*"))
    assert complete.name.startswith("lote-000001")
    assert incomplete.name.endswith("-incomplete")
    assert json.loads((incomplete / "backup.json").read_text())["format"] == 2
    assert "backup" in json.loads(attempt(stocked, "status", "--output", "json")[1])["health"]["kinds"]
    restore_all_but_one_file(incomplete, own_cluster("fresh", workers=1))

    assert "1 file copied" in attempt(stocked, "storage", "cp", tmp_path / "files", "lote:box")[1]
    wait_for("the repair", lambda: not lost_now(stocked))
    assert attempt(stocked, *nightly)[0] == 0
    assert len(list(series.glob("lote-*"))) == 1


def test_verify_fails_while_the_storage_cannot_be_read_and_loses_nothing(stocked):
    store = stocked.data_dir / "coordinator/chunks"
    empty = next(folder for folder in store.glob("chunks/??") if not any(folder.iterdir()))
    chunk = min(chunks(store), key=os.path.getsize)

    for path, lost in ((empty, []), (chunk, ["c"])):
        # Not even root can read a link to itself.
        saved = path.rename(store / "saved")
        path.symlink_to(path.name)
        code, said = attempt(stocked, "storage", "verify")
        assert code == 1 and "could not verify" in said, said
        assert lost_now(stocked) == lost

        path.unlink()
        saved.rename(path)
        wait_for("the recovery", lambda: not lost_now(stocked), 90)

    # This is where version 15 left a chunk after a read error.
    chunk.rename(store / "damaged" / chunk.name)
    assert attempt(stocked, "storage", "repair")[0] == 1
    with promise(NOTHING_IS_LOST):
        assert attempt(stocked, "storage", "verify")[0] == 0
        assert chunk.exists() and not any((store / "damaged").iterdir())


def test_a_mirror_reports_an_unreadable_file_and_uploads_it_under_its_new_name(stocked, tmp_path):
    for chunk in chunks(stocked.data_dir / "coordinator"):
        damage(chunk, random.Random(0))
    (tmp_path / "files/b").rename(tmp_path / "files/renamed")

    mirror = ("storage", "cp", "--delete", str(tmp_path / "files"), "lote:box")
    _, said = attempt(stocked, *mirror, "--dry-run")
    assert "warning: could not compare `lote:box/b` with its copy" in said

    stocked.lote(*mirror)
    box = Blobs(stocked.endpoints).service.get_container_client("box")
    with promise(NOTHING_IS_LOST):
        assert box.download_blob("renamed").readall() == CONTENTS["b"]
    assert list(box.list_blob_names()) == ["a", "c", "d", "renamed"]
