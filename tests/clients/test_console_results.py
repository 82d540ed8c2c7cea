"""What jobs make, as the console shows it: pictures, tables and text, and all of it as one zip."""

from __future__ import annotations

import http.client
import shutil
import struct
import zipfile
import zlib
from urllib.parse import urlsplit

import pytest
from blobs import Blobs
from browsing import faults, link, settled, sign_in, submit
from jobs import ready_nodes, shell
from lote_cluster import Cluster, wait_for
from sdk import Output
from sdk import load as load_sdk

playwright = pytest.importorskip("playwright.sync_api")
pytestmark = [pytest.mark.once, pytest.mark.skipif(not shutil.which("chromium"), reason="there is no Chromium")]


def png(width: int = 8, height: int = 5) -> bytes:
    def chunk(kind: bytes, data: bytes) -> bytes:
        return struct.pack(">I", len(data)) + kind + data + struct.pack(">I", zlib.crc32(kind + data))

    rows = (b"\0" + b"\x30\x60\x90" * width) * height
    header = struct.pack(">IIBBBBB", width, height, 8, 2, 0, 0, 0)
    return b"\x89PNG\r\n\x1a\n" + chunk(b"IHDR", header) + chunk(b"IDAT", zlib.compress(rows)) + chunk(b"IEND", b"")


def ended(cluster, job: str):
    wait_for(f"the end of {job}", lambda: '"completed"' in cluster.lote("show", job, "--output", "json"), 60)


@pytest.fixture(scope="module")
def farm(tmp_path_factory):
    """A cluster whose tasks have rendered frames, one of them in vain."""
    cluster = Cluster("results", workers=2)
    frame = tmp_path_factory.mktemp("frames") / "frame"
    frame.write_bytes(png())
    given = frame.with_name("given.txt")
    given.write_text("input")
    try:
        cluster.start()
        cluster.frame = frame
        cluster.sdk = load_sdk(cluster.endpoints)
        cluster.sdk.create_pool(cluster.sdk.pool("farm", nodes=2, slots=4))
        ready_nodes(cluster.sdk, "farm", 2)
        script = (
            f"n=$AZ_BATCH_TASK_ID; [ $n != 3 ] || exit 1; mkdir out; cp {frame} out/$n.dat; "
            'printf \'frame,note\\n%s,"<b>low, sun</b>"\\n\' $n >times.csv; echo "<script>alert(1)</script>" >page.html'
        )
        # What they were given is no result.
        submit(cluster, "frames", "1-12", f"test -s given.txt; {script}", "--file", str(given))
        ended(cluster, "frames")
        yield cluster
    finally:
        cluster.remove()


def test_pictures_are_a_sheet_with_gaps(farm, visit):
    page = visit(link(farm))
    settled(page, "/jobs/frames")
    page.get_by_role("link", name="Results").click()
    pictures = page.locator(".sheet img")
    playwright.expect(pictures).to_have_count(11)
    # They are known by what is in them, and in the order of the tasks.
    assert page.locator(".sheet figcaption").all_inner_texts() == [
        "3" if n == 3 else f"out/{n}.dat" for n in range(1, 13)
    ]
    playwright.expect(page.locator(".sheet .gap")).to_have_text("failed")
    pictures.last.scroll_into_view_if_needed()
    page.wait_for_function("() => [...document.querySelectorAll('.sheet img')].at(-1).naturalWidth === 8")
    shown = page.request.get(pictures.first.evaluate("image => image.src"))
    assert (shown.headers["content-type"], shown.headers["x-content-type-options"]) == ("image/png", "nosniff")
    assert "sandbox" in shown.headers["content-security-policy"]
    assert not faults(page)
    pictures.first.click()
    playwright.expect(page.locator("#file img")).to_be_visible()
    settled(page, "/jobs/frames?view=results")
    page.get_by_role("link", name="times.csv").first.click()
    playwright.expect(page.locator("#file td")).to_have_text(["1", "<b>low, sun</b>"])
    page.get_by_role("link", name="wd/page.html").click()
    playwright.expect(page.locator("#file pre")).to_have_text("<script>alert(1)</script>")
    html = page.request.get(f"{page.base}/file/frames/1/wd/page.html?show=yes")
    assert html.headers["content-type"] == "text/plain; charset=utf-8"


def test_a_preview_reads_a_table_as_a_sweep_does(farm, visit, tmp_path):
    (tmp_path / "quoted.tsv").write_text('id\tname\r\n1\t"Hi" she said\r\n2\t5" disk\r\n')
    (tmp_path / "stray.tsv").write_text('id\tname\tsize\n1\t"big\t7\n2\tsmall\t8\n3\t5" disk\t9\n')
    (tmp_path / "noted.csv").write_text("# made by tool; seed 3\nid,name\n1,a\n")
    submit(farm, "tables", "1-1", f"cp {tmp_path}/*sv .")
    ended(farm, "tables")
    page = visit(link(farm))

    def preview(name: str):
        settled(page, "/jobs/tables?view=results").get_by_role("link", name=name).first.click()
        return page.locator("#file")

    playwright.expect(preview("quoted.tsv").locator("td")).to_have_text(["1", '"Hi" she said', "2", '5" disk'])
    playwright.expect(preview("noted.csv").locator("td")).to_have_text(["id", "name", "1", "a"])
    playwright.expect(preview("stray.tsv")).to_contain_text("line 2 has a quote that is not closed on that line")
    playwright.expect(page.locator("#file pre")).to_contain_text("2\tsmall\t8")


def test_a_long_error_name_is_not_broken_in_the_table_of_failures(farm, visit, tmp_path):
    inputs = tmp_path / "inputs"
    inputs.write_text("".join(f"samples/experiment-{number}/{'x' * 40}.fastq.gz\n" for number in range(4)))
    line = "echo 'FileNotFoundError: no such file' >&2; false {}"
    farm.lote("submit", "--pool", "farm", "--id", "unfound", "--each", str(inputs), "--shell", line)
    ended(farm, "unfound")

    reason = settled(visit(link(farm)), "/jobs/unfound").locator("#failures td.line a")
    playwright.expect(reason).to_contain_text("FileNotFoundError")
    assert reason.evaluate("(link) => link.getClientRects().length") == 1


def test_everything_is_one_zip(farm, visit):
    page = visit(link(farm))
    settled(page, "/jobs/frames?view=results")
    with page.expect_download() as download:
        page.get_by_role("link", name="Download all as a zip").click()
    assert download.value.suggested_filename == "frames.zip"
    with zipfile.ZipFile(download.value.path()) as zipped:
        assert zipped.testzip() is None
        assert len(zipped.namelist()) == 33 and zipped.read("12/out/12.dat") == png()


def test_what_output_files_stored_is_shown_without_the_node(farm, visit):
    sdk, blobs = farm.sdk, Blobs(farm.endpoints)
    with blobs.new_container("kept") as container:
        sdk.create_pool(sdk.pool("brief", nodes=1, slots=2))
        ready_nodes(sdk, "brief", 1)
        sdk.create_job(sdk.job("stored", "brief"))
        for name in ("a", "b"):
            script = f"cp {farm.frame} {name}.png; echo {name} >same.txt"
            outputs = [
                Output("same.txt", container.url(), f"notes/{name}.txt"),
                Output("*.png", container.url(), "frames"),
            ]
            sdk.create_task("stored", sdk.task(name, shell(script), outputs=outputs))
        sdk.create_task("stored", sdk.task("c", shell("echo lost >lost.txt")))
        wait_for("their end", lambda: all(task.state == "completed" for task in sdk.list_tasks("stored")), 60)
        sdk.delete_pool("brief")
        wait_for("the end of the pool", lambda: sdk.is_gone(lambda: sdk.get_pool("brief")), 60)
        page = visit(link(farm, "--read-only"))
        settled(page, "/jobs/stored?view=results")
        assert "Files of 1 of these tasks are missing" in page.inner_text("#results")
        # Who made which picture is not known, as both stored theirs in one folder.
        playwright.expect(page.get_by_role("heading", name="Stored by several tasks in")).to_be_visible()
        playwright.expect(page.locator(".sheet img")).to_have_count(2)
        page.wait_for_function("() => document.querySelector('.sheet img').naturalWidth === 8")
        playwright.expect(page.get_by_role("link", name="notes/b.txt")).to_be_visible()
        page.get_by_role("link", name="Download all as a zip").click()
        # What is missing is named first.
        playwright.expect(page.locator("main li")).to_contain_text("c: ")
        with page.expect_download() as download:
            page.get_by_role("link", name="Download the other 4 files").click()
        with zipfile.ZipFile(download.value.path()) as zipped:
            assert sorted(name.rsplit("/", 1)[1] for name in zipped.namelist()) == ["a.png", "a.txt", "b.png", "b.txt"]


def test_a_zip_that_breaks_off_is_no_zip(members, browser):
    """The worker is lost while its file is on the way."""
    members.found()
    members.worker("w1", "--join", members.token())
    sdk = load_sdk(members.endpoints("c1"))
    sdk.create_pool(sdk.pool("farm", nodes=1, slots=1))
    ready_nodes(sdk, "farm", 1)
    sdk.create_job(sdk.job("large", "farm"))
    sdk.create_task("large", sdk.task("t", shell("head -c 300000000 /dev/urandom >noise")))
    wait_for("its end", lambda: sdk.get_task("large", "t").state == "completed", 60)
    page = sign_in(browser.new_context().new_page(), members.operate("console", "--print")["link"])
    cookies = "; ".join(f"{cookie['name']}={cookie['value']}" for cookie in page.context.cookies())
    page.context.close()
    place = urlsplit(page.base)
    connection = http.client.HTTPConnection(place.netloc, timeout=60)
    connection.request("GET", f"{place.path}/zip/large", headers={"cookie": cookies})
    answer = connection.getresponse()
    assert answer.status == 200 and answer.read(1_000_000).startswith(b"PK")
    members.kill("w1")
    with pytest.raises((http.client.HTTPException, OSError)):
        answer.read()


def test_a_retried_job_is_one_job(farm, visit, gate):
    script = (
        f'case "$AZ_BATCH_TASK_ID $AZ_BATCH_JOB_ID" in "2 repaired") touch broken; exit 1;; "2 "*) {gate.wait};; esac'
    )
    submit(farm, "repaired", "1-3", f"{script}; echo $AZ_BATCH_JOB_ID >run.txt")
    ended(farm, "repaired")
    submit(farm, "newer", "1-1", "true")
    ended(farm, "newer")
    farm.lote("retry", "repaired")
    wait_for("the retry", gate.waiting)

    page = settled(visit(link(farm)), "")
    titles = page.locator("#jobs tbody a.title")
    playwright.expect(titles.first).to_have_text("repaired")
    playwright.expect(titles.filter(has_text="repaired")).to_have_count(1)
    assert farm.lote("status").count("repaired") == 1
    assert "repaired-retry-1" in farm.lote("status", "--output", "json")

    gate.open()
    ended(farm, "repaired-retry-1")
    settled(page, "/jobs/repaired?view=results")
    playwright.expect(page.locator("#results li a")).to_have_text(["run.txt"] * 3)
    with page.expect_download() as download:
        page.get_by_role("link", name="Download all as a zip").click()
    with zipfile.ZipFile(download.value.path()) as zipped:
        runs = {name: zipped.read(name).decode().strip() for name in zipped.namelist()}
    assert runs == {"1/run.txt": "repaired", "2/run.txt": "repaired-retry-1", "3/run.txt": "repaired"}


def test_a_stored_folder_is_one_zip(farm, visit):
    files = {"my 写真/a #1 100%.txt": b"a", "my 写真/deep/b.txt": b"b", "my 写真.txt": b"beside"}
    with Blobs(farm.endpoints).new_container("folders") as container:
        for name, content in files.items():
            container.put(name, content)
        page = settled(visit(link(farm, "--read-only")), f"/storage?container={container.name}")

        with page.expect_download() as download:
            page.get_by_role("link", name="Download my 写真/ as a zip").click()
        with zipfile.ZipFile(download.value.path()) as zipped:
            assert {name: zipped.read(name) for name in zipped.namelist()} == {
                "a #1 100%.txt": b"a",
                "deep/b.txt": b"b",
            }

        container.put("my 写真/deep\\b.txt", b"another")
        assert "no name of its own" in page.request.get(f"{page.base}/storage-zip/{container.name}").text()


def test_a_pool_shows_its_jobs_and_why_it_is_short(farm, visit):
    farm.lote("pool", "create", "vast", "--nodes", "5", "--size", "standard_d16s_v3")
    page = settled(visit(link(farm)), "/pools/vast")
    playwright.expect(page.locator("#head .warning")).to_contain_text("no worker has room for a 16-core node")
    playwright.expect(page.locator("#jobs")).to_contain_text("None.")
    farm.lote("pool", "delete", "vast")

    settled(page, "/pools/farm")
    playwright.expect(page.locator("#jobs tbody a.title", has_text="frames")).to_have_count(1)
    playwright.expect(page.locator("#nodes tbody tr")).to_contain_text(["0 of 4", "0 of 4"])
    assert not faults(page)


def test_an_input_that_a_task_has_changed_is_a_result(farm, visit, tmp_path):
    for name in ("h.txt", "edited.txt", "same.txt"):
        (tmp_path / name).write_text("hello")
    farm.lote("storage", "cp", str(tmp_path), "lote:inbox")
    script = "printf H 1<>edited.txt; tr a-z A-Z <h.txt >t && mv t h.txt"
    submit(farm, "upper", "1-1", script, "--input", "inbox", "--wait")

    page = settled(visit(link(farm)), "/jobs/upper?view=results")
    playwright.expect(page.locator("#results")).to_contain_text("h.txt")
    playwright.expect(page.locator("#results")).to_contain_text("edited.txt")
    assert "same.txt" not in page.inner_text("#results")
