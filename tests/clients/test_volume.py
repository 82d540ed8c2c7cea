"""More data than one disk holds: workers remove copies of stored files, and results spread over the coordinators."""

from __future__ import annotations

import os
import shutil
import subprocess
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from blobs import Blobs
from harness.promises import NOTHING_IS_LOST, promise
from jobs import Job
from lote_cluster import free_ports, wait_for
from manual import lines_of
from member_processes import Members, voters
from sdk import Output
from sdk import load as load_sdk

pytestmark = pytest.mark.once

MIB = 1 << 20
COORDINATORS = ("c1", "c2", "c3")


@pytest.fixture
def mount(members) -> Iterator[Callable[[Path, int], Path]]:
    """Mounts a disk of so many MiB at a folder."""
    if os.geteuid() != 0:
        pytest.skip("small disks need root")
    mounted = []

    def mount_at(folder: Path, mib: int) -> Path:
        folder.mkdir(parents=True)
        subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={mib}m", "tmpfs", folder], check=True)
        mounted.append(folder)
        return folder

    yield mount_at
    for folder in mounted:
        subprocess.run(["umount", "--lazy", folder], check=False)


def lote(members: Members, *words: str, at: str = "c1") -> str:
    return members.ok(*words, "--data-dir", str(members.data(at)))


def add_workers(members: Members, *names: str) -> None:
    for name in names:
        members.worker(name, "--join", members.token())
    wait_for("the workers", lambda: len(members.operate("status")["hosts"]) == len(names))
    members.operate("pool", "create", "p", "--nodes", str(len(names)), "--wait")


def start_three_coordinators(members: Members) -> None:
    members.found(**{name: f"127.0.0.1:{port}" for name, port in free_ports().items()})
    for name in COORDINATORS[1:]:
        members.coordinator(name, "--join", members.token("--role", "coordinator"))
    wait_for("three voters", lambda: voters(members, "c1") == set(COORDINATORS), 60)


def chunks_dir(members: Members, name: str) -> Path:
    return members.data(name) / "coordinator/chunks"


def large_chunks(members: Members, name: str) -> list[str]:
    return [chunk.name for chunk in chunks_dir(members, name).glob("chunks/*/*") if chunk.stat().st_size > MIB // 4]


def store_results(members: Members, job: str, count: int, *options: str) -> None:
    script = "head -c 500k /dev/urandom >frame"
    lote(members, "submit", "--id", job, "--array", f"1-{count}", "--store", "frame", "--shell", script, *options)


def download(members: Members, source: str, folder: str, at: str) -> dict[Path, bytes]:
    lote(members, "storage", "cp", source, folder, at=at)
    root = members.home / folder
    return {path.relative_to(root): path.read_bytes() for path in root.rglob("frame")}


def test_a_job_larger_than_the_workers_disk_finishes_and_loses_nothing(members, mount):
    members.found()
    disk = mount(members.data("w"), 48)
    add_workers(members, "w")
    scene = os.urandom(4 * MIB)
    (members.home / "scene").write_bytes(scene)
    lote(members, "storage", "cp", "scene", "lote:scenes/")

    # The first task changes its input, and its output is deleted from the storage.
    first = "head -c 1M /dev/urandom >'a frame'; touch -r scene time; echo x | dd of=scene conv=notrunc; touch -r time scene"
    options = ["--input", "scenes", "--store", "a frame", "--wait", "--shell"]
    lote(members, "submit", "--id", "first", *options, first)
    lote(members, "storage", "rm", "--yes", "results/first")
    lote(members, "submit", "--id", "frames", "--array", "1-16", *options, "(echo {}; head -c 1M scene) >'a frame'")

    with promise(NOTHING_IS_LOST):
        assert [path.read_bytes() for path in disk.glob("**/first/*/*/wd/scene")] == [b"x\n" + scene[2:]]
        assert len(list(disk.glob("**/first/*/*/wd/a frame"))) == 1
    assert not list(disk.glob("**/frames/*/1/wd/*"))

    lote(members, "job", "collect", "frames", "*frame", "--to", "collected")
    with promise(NOTHING_IS_LOST):
        for task in range(1, 17):
            assert (members.home / f"collected/{task}/a frame").read_bytes() == b"%d\n" % task + scene[:MIB]

    lote(members, "storage", "rm", "--yes", "scenes/scene")
    code, said = members.run("job", "collect", "frames", "scene", "--to", "lost", "--data-dir", str(members.data("c1")))
    assert code == 1 and "scenes/scene" in said, said


def test_a_merge_reads_all_parts_or_fails_and_its_job_may_exceed_the_disk(members, mount):
    endpoints = members.found()
    disk = mount(members.data("w"), 24)
    members.worker("w", "--join", members.token())
    sdk = load_sdk(endpoints)
    sdk.create_pool(sdk.pool("p", nodes=1, slots=1))
    sdk.create_job(sdk.job("j", "p", uses_task_dependencies=True))
    job = Job(sdk, "j")

    with Blobs(endpoints).new_container("parts") as container:
        scene = os.urandom(MIB)
        container.put("scene", scene)
        inputs = [sdk.resource_file(http_url=container.blob_url("scene"), file_path="scene")]

        def render_and_merge(first: int, last: int):
            for id in map(str, range(first, last + 1)):
                outputs = [Output("part", container.url("rcw"), path=id)]
                job.add_shell("cp scene part", id, resource_files=inputs, outputs=outputs)
            merge = "cat ../../*/wd/part >/dev/null && cat ../../*/wd/part | wc -c"
            return job.run_shell(merge, timeout=180, depends_on=sdk.depends_on(ranges=[(first, last)]))

        # These parts fit once their inputs are gone.
        with promise(NOTHING_IS_LOST):
            assert int(job.succeeded(render_and_merge(1, 12))) == 12 * MIB

        # Five times the disk.
        merge = render_and_merge(13, 60)
        assert len(container.names()) == 61
        with promise(NOTHING_IS_LOST):
            assert merge.execution_info.exit_code == 1
            assert job.read("1", "wd/part") == scene
        assert "may still read them" in members.log("w")

        parts = [sdk.resource_file(http_url=container.blob_url(id), file_path=id) for id in ("1", "60")]
        assert int(job.succeeded(job.run_shell("cat 1 60 | wc -c", resource_files=parts))) == 2 * MIB

        def has_freed_space() -> bool:
            lote(members, "submit", "--pool", "p", "--input", "parts/scene", "--wait", "--shell", "true")
            return len(list(disk.glob("**/workitems/j/*/*/wd/part*"))) < 60

        sdk.terminate_job("j")
        wait_for("a removal that leaves no link", has_freed_space, 60)


def test_a_backup_is_restored_onto_a_mounted_disk_once_that_has_room(members, mount):
    members.found()
    frame = os.urandom(3 * MIB)
    (members.home / "frame").write_bytes(frame)
    lote(members, "storage", "cp", "frame", "lote:box/")
    lote(members, "backup", "backup")
    members.kill("c1")
    shutil.rmtree(members.data("c1"))

    disk = mount(chunks_dir(members, "c1"), 2)
    code, said = members.run("restore", "backup", "--data-dir", str(members.data("c1")))
    assert code == 1 and "mount a larger" in said, said

    subprocess.run(["mount", "-o", "remount,size=64m", disk], check=True)
    lote(members, "restore", "backup")
    members.coordinator("c1")
    with promise(NOTHING_IS_LOST):
        assert download(members, "lote:box/", "restored", at="c1") == {Path("frame"): frame}


def test_results_have_two_copies_and_survive_the_loss_of_coordinators(members):
    start_three_coordinators(members)
    add_workers(members, "w")
    store_results(members, "frames", 18, "--wait")
    frames = download(members, "lote:results/frames/", "before", at="c1")
    assert len(frames) == 18

    for name in COORDINATORS:
        lote(members, "backup", f"backup-{name}", at=name)
    held = [large_chunks(members, name) for name in COORDINATORS]
    assert list(Counter(chunk for chunks in held for chunk in chunks).values()) == [2] * 18
    assert all(held), "every coordinator has some"
    assert members.operate("storage", "status")["bytes"] > 2 * 18 * 500_000

    # The coordinator that has the least remains in the end.
    last, second, first = sorted(COORDINATORS, key=lambda name: len(large_chunks(members, name)))
    members.kill(first)
    wait_for("a leader", lambda: members.run("storage", "ls", "--data-dir", str(members.data(last)))[0] == 0, 60)
    with promise(NOTHING_IS_LOST):
        assert download(members, "lote:results/frames/", "after-one", at=last) == frames

    members.kill(second, last)
    (copy,) = lines_of("docs/guides/cluster.md", "/content/chunks")
    copy = copy.replace("/backups/monday", f"backup-{first}").replace("/var/lib/lote/coordinator", last)
    subprocess.run(copy, shell=True, cwd=members.home, check=False)
    assert "lacks" not in lote(members, "recover", "--force-single", at=last)
    members.coordinator(last)
    with promise(NOTHING_IS_LOST):
        assert download(members, "lote:results/frames/", "after-two", at=last) == frames


def test_a_full_coordinator_is_skipped_and_a_task_waits_for_full_storage(members, mount):
    start_three_coordinators(members)
    for name in COORDINATORS:
        members.kill(name)
        folder = chunks_dir(members, name)
        folder.rename(members.home / f"{name}-chunks")
        shutil.copytree(members.home / f"{name}-chunks", mount(folder, 64), dirs_exist_ok=True)
        members.coordinator(name)
    lote(members, "status", "--wait", "--time-limit", "50s")
    add_workers(members, "w")

    def leave_spare(name: str, spare: int) -> None:
        # Uploads leave 12 MiB free.
        with (chunks_dir(members, name) / "filler").open("w") as filler:
            os.posix_fallocate(filler.fileno(), 0, shutil.disk_usage(filler.name).free - 12 * MIB - spare)

    leader = next(name for name in COORDINATORS if members.operate("status", at=name)["leadership"]["isOurs"])
    leave_spare(leader, 0)
    store_results(members, "skips", 6, "--wait")
    assert not large_chunks(members, leader)

    other = next(name for name in COORDINATORS if name != leader)
    leave_spare(other, 2 * MIB)
    lote(members, "submit", "--id", "waits", "--store", "frame", "--shell", "head -c 4M /dev/urandom >frame")
    wait_for("the job's note", lambda: "waits to store its results" in lote(members, "show", "waits"), 60)
    assert "uploads are refused" in lote(members, "status")
    assert members.operate("storage", "status")["roomBytes"] < 4 * MIB

    for name in (leader, other):
        (chunks_dir(members, name) / "filler").unlink()
    lote(members, "wait", "waits")
    assert "refused" not in lote(members, "status")

    leave_spare(leader, 0)
    wait_for("the next measurement", lambda: "refused" in lote(members, "status", at=leader))
    assert "will not fit" in lote(members, "host", "remove", other, at=leader)


def test_the_next_stage_runs_where_its_input_was_made(members):
    members.found()
    add_workers(members, "w1", "w2", "w3")
    # A worker may carry several nodes, which share its cache.
    worker = '"${AZ_BATCH_NODE_ROOT_DIR%/nodes/*}"'
    script = f"(echo {worker}; head -c 1M /dev/urandom) >frame"
    lote(members, "submit", "--id", "make", "--array", "1-3", "--store", "frame", "--wait", "--shell", script)

    for task in (3, 1, 2):
        is_local = f'[ "$(head -1 make/*/frame)" = {worker} ]'
        lote(members, "submit", "--input", f"results/make/{task}/", "--wait", "--shell", is_local)


def test_a_coordinator_does_not_start_without_the_disk_of_its_files(members):
    members.found()
    members.kill("c1")
    shutil.rmtree(chunks_dir(members, "c1"))
    chunks_dir(members, "c1").mkdir()

    code, said = members.run("coordinator", "--data-dir", str(members.data("c1")), *members.binds["c1"])
    assert code != 0 and "mount its disk" in said, said
    assert not list(chunks_dir(members, "c1").iterdir())

    Path(said.split("delete `")[1].split("`")[0]).unlink()
    members.coordinator("c1")
