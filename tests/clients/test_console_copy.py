"""The console's "Run again with changes" keeps each option of `lote submit`, or names it on the form."""

from __future__ import annotations

import html
import re
import shlex
import shutil
import subprocess

import pytest
from browsing import link
from harness.console_forms import create, job_of
from lote_cluster import Cluster, binary

pytestmark = pytest.mark.once

COMMAND = r"<pre[^>]*>([^<]*)"
WARNING = r'<p class="warning"(?: role="alert")?>([^<]*)'

#: The options of one job each. The command of the job's copy has them in the same words.
KEPT = [
    ["--name fit", "--share", "--keep", "--keep-output 1h", "--no-requeue", "--if-cut-off stop", "--preemptible"],
    ["--after first", "--after second/1:any", "--after-any", "--begin 2099-01-01T00:00:00Z", "--max-failures 2"],
    ["--cores 2", "--memory 64M", "--gpus a100:2", "--retry-memory x2", "--retries 3", "--needs seats", "--exclusive"],
    ["--pool other", "--priority 7", "--slots 2", "--time-limit 1h", "--array 1-3", "--max-parallel 2", "--cwd /usr"],
    ["--env A=b", "--app tool", "--input data", "--store out.txt", "--store-in results-of-copy"],
    ["--host a,b", "--not-host c", "--label fast", "--signal B:USR1@90", "--time-limit 1h", "--shell 'echo shell'"],
]
#: Options that the copy keeps in other words, which its command has.
TRANSLATED = {
    "--each lines.txt": "::: a b",
    "--null --each values.txt": "::: a b",
    "--header --each lines.txt": "::: b",
    "--colsep , --each lines.txt": "::: a b",
    "--env-file variables.txt": "--env FROM=file",
    "--export-all": "--env EXPORTED=yes",
    "--each lote:data/ --shell 'cat {} | cat'": "--shell 'cat {} | cat'",
    "--file lines.txt": "--input lote-files-",
    "--folder tool": "reuses the script or the files",
    "--here --bring never": "--cwd /",
    "--stdin": "reuses the script or the files",
}
#: The form's warning names the first option of each, as left out or as the reason why there is no copy.
NAMED = [
    "--hold",
    "--as-is first --input lote:data/",
    "--notify true",
    "--table lines.txt --header",
    "--each-folder lote:data/",
    "--image alpine",
    "--stdout out.txt",
    "--stderr out.txt",
    "--append --stdout out.txt",
    "--bring always --here",
    "--with ../other --bring always --here",
    "--sync runs/ --bring always --here",
]
#: These steer the command, and leave nothing in the job.
OF_THE_COMMAND = (
    "--dry-run --wait --collect --prune --ignore --no-stdin --no-export-all --data-dir --output --log --log-json"
)
#: test_console_forms.py resumes a stored job under its id, test_front_ends.py one that is not observed, and
#: forms/copy.rs refuses a job with remotes.
TESTED_ELSEWHERE = "--id --resume --no-observe --remote"


def test_every_option_has_a_case():
    text = subprocess.run([binary(), "submit", "--help"], capture_output=True, text=True, check=True).stdout
    options = set(re.findall(r"^  (?:-\w,|   ) (--[\w-]+)", text, re.MULTILINE)) - {"--help", "--version"}

    cases = [*(option for job in KEPT for option in job), *TRANSLATED, *NAMED]
    assert options == {case.split()[0] for case in cases} | {*OF_THE_COMMAND.split(), *TESTED_ELSEWHERE.split()}


@pytest.fixture
def cluster(tmp_path, monkeypatch):
    """A cluster with all that the options refer to. The current folder has their files."""
    project = tmp_path / "project"
    files = {"lines.txt": "a\nb\n", "values.txt": "a\0b\0", "variables.txt": "FROM=file\n"}
    for name, content in {**files, "tool/run": "x", "../other/data": "x"}.items():
        (project / name).parent.mkdir(exist_ok=True)
        (project / name).write_text(content)
    monkeypatch.chdir(project)

    cluster = Cluster("copy", workers=1)
    try:
        cluster.start()
        cluster.lote("pool", "create", "main", "--machines")
        cluster.lote("limit", "set", "seats", "1")
        cluster.lote("app", "package", "add", "tool", "1", "tool", "--default")
        cluster.lote("storage", "cp", "lines.txt", "lote:data/sample/")
        submit(cluster, "first", "--hold")
        submit(cluster, "second", "--hold")
        yield cluster
    finally:
        cluster.remove()


def submit(cluster, job: str, options: str) -> None:
    command = [] if "--shell" in options else ["--", "echo", "{}"]
    variables = {"LOTE_DATA_DIR": str(cluster.data_dir), "EXPORTED": "yes", "PATH": "/usr/bin:/bin"}
    words = [binary(), "submit", "--id", job, *shlex.split(options), *command]
    given = "piped" if "--stdin" in options else ""
    done = subprocess.run(words, input=given, env=variables, capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == 0, (options, done.stderr)


@pytest.mark.skipif(not shutil.which("chromium"), reason="there is no Chromium")
def test_a_copy_keeps_or_names_each_option(cluster, visit):
    page = visit(link(cluster))

    def read_form(job: str, part: str) -> str:
        # Rendering each form would take most of the test's time.
        form = page.request.get(f"{page.base}/new/job?like={job}").text().split("<h1>")[1]
        return html.unescape(" ".join(re.findall(part, form))) + " "

    for number, options in enumerate(KEPT):
        submit(cluster, f"kept{number}", " ".join(options))
        assert read_form(f"kept{number}", WARNING).strip() == ""
        page.goto(f"{page.base}/new/job?like=kept{number}")
        create(page)
        # This command is made from the description of the new job.
        command = read_form(job_of(page), COMMAND)
        assert [option for option in options if f" {option} " not in command] == [], command

    for number, (options, words) in enumerate(TRANSLATED.items()):
        submit(cluster, f"translated{number}", f"{options} --begin 1h")
        assert words in read_form(f"translated{number}", COMMAND), options

    for number, options in enumerate(NAMED):
        submit(cluster, f"named{number}", f"{options} --begin 1h")
        assert options.split()[0] in read_form(f"named{number}", WARNING), options
