"""What a project's tasks store and share, and the advice that Lote gives about a project's files."""

from __future__ import annotations

import os
import re

import pytest
from harness.separate_workers import Project
from lote_cluster import binary, wait_for

pytestmark = [pytest.mark.once, pytest.mark.skipif(os.geteuid() != 0, reason="mounts projects")]

SUBMIT = "lote submit -n --with . --resume --wait"
#: The files of projects that get no warning, although their names resemble those of stored files.
HEALTHY_LAYOUTS = {
    "data-science": "src/data/load.py src/models/fit.py data/.gitkeep models/.gitkeep requirements.txt",
    "package": "pyproject.toml src/tool/__init__.py src/tool/data/table.txt tests/data/sample.txt",
    "flat": "fit.py config.json requirements.txt LICENSE.txt",
    "output-folder": "run.sh out/.gitkeep",
    "settings-template": "app.py .env.example .env.sample",
    "r-package": "DESCRIPTION R/fit.R data/iris.rda inst/extdata/notes.txt",
    "cmake": "CMakeLists.txt src/main.c include/data/table.h",
    "snakemake": "workflow/Snakefile config/config.json resources/README.txt",
    "node": "package.json tsconfig.json src/models/user.js out/index.js",
    "uv-workspace": "pyproject.toml uv.lock packages/lib/pyproject.toml packages/lib/src/lib/data.py",
}


@pytest.fixture
def project(members):
    project = Project(members)
    project.worker("near")
    project("lote pool create main --machines --wait")
    project("mkdir ../data; cd ../data; echo 1 | tee a.txt b.txt >c.json; lote storage cp . lote:data")
    return project


def test_the_owner_collects_a_result_that_equals_the_projects_file(project):
    project("echo 1,2 >table.csv; touch -d 2020-01-01 table.csv; tar cf table.tar table.csv")
    unpack = "--store done --store-in lote:out --shell 'tar xf table.tar; touch done'"
    project(f"{SUBMIT} --id unpack {unpack}")

    node = project.members.data("near") / "nodes"
    wait_for("the list of copies", lambda: list(node.glob("*/history/workitems/unpack/*/*/project-copies")))
    assert project("mkdir ../got; cd ../got; lote job collect unpack table.csv >../said 2>&1; cat table.csv") == "1,2\n"


def test_results_of_a_local_run_are_stored_or_named(project):
    project("mkdir ref; touch -d 2020-01-01 ref/a ref/b; tar cf ref.tar ref")
    unpack = "--shell 'rm -r ref; tar xf ref.tar; touch ref/all'"
    project(f"{SUBMIT} --id unpack --store ref/ --store-in lote:unpacked {unpack}")
    assert project("lote storage cp lote:unpacked ../unpacked >/dev/null 2>&1; ls ../unpacked/ref") == "a\nall\nb\n"
    assert "stored 3 files" in project(f"{SUBMIT} --id wild --store '**' --store-in lote:wild {unpack}")

    build = f"{SUBMIT} --id build --store-in lote:built --shell 'test -e ref/a || touch ref/a ref/b; touch ref/c'"
    assert "only if a task writes them: ref/a, ref/b" in project(f"{build} --store '*/?' --dry-run")
    assert "only if a task writes them: ref/a, ref/b" in project(f"{build} --store ref/")
    assert "stored 3 files" in project(f"echo '/ref/*' >.loteignore; {build} --store ref/")


def test_a_merge_names_the_download_of_a_result_that_is_gone(project):
    project(f"{SUBMIT} --id count --each lote:data/ --store {{}}.n --store-in lote:counts --shell 'touch {{}}.n'")
    merge = f"{SUBMIT} --id merge --input lote:counts/ --store all --store-in lote:all --shell 'cat *.n >all'"
    assert "with those of `lote:counts/`: gone.txt.n" in project(f"touch gone.txt.n; {merge}", 1)
    script = merge.replace("cat *.n >all", "sh merge.sh")
    assert "`*.n` would mix" in project(f"echo 'cat *.n >all' >merge.sh; {script}", 1)
    assert "warning" not in project(f"echo '*.n' >.loteignore; {script}")


@pytest.mark.parametrize(
    ("download", "search"), [("gone.txt.n", 'ls | grep "[.]n$"'), ("got/a.txt.n", 'grep -rl . --include "*.n" | sort')]
)
def test_a_merge_that_searches_its_folder_fails_if_it_reads_such_a_download(project, download, search):
    project(f"{SUBMIT} --id count --each lote:data/ --store {{}}.n --store-in lote:counts --shell 'echo {{}} >{{}}.n'")
    project(f"mkdir got; echo gone >{download}; echo '{search} | xargs cat >all' >merge.sh")
    merge = "lote make merge --with . --input lote:counts/ --store all --store-in ../out 'sh merge.sh'"
    assert f"took the project's file `{download}` for an input" in project(merge, 1)

    project(f"echo {download.split('/')[0]} >.loteignore; {merge}")
    assert project("cat ../out/all").split() == ["a.txt", "b.txt", "c.json"]

    said = project(f"rm .loteignore; echo 'ls; cat ./a.txt.n {download} >all' >merge.sh; {merge}")
    assert "warning" not in said and project("cat ../out/all").split() == ["a.txt", "gone"], said


def test_an_unobserved_array_notices_the_bounds_that_a_helper_reads(project):
    project("echo 'echo $SLURM_ARRAY_TASK_COUNT' >helper.sh; echo '. ./helper.sh >$SLURM_ARRAY_TASK_ID.n' >shard.sh")
    shards = "lote make shards --no-observe --with . --store {}.n --array"
    project(f"{shards} 1-2 'sh shard.sh'")
    assert "different for 2 of its tasks" in project(f"{shards} 1-3 'sh shard.sh'", 1)


def test_healthy_projects_get_no_warning(project):
    job = "--id work --input lote:data/ --store models/ --store '*.json' --store out/n.count --store-in lote:made"
    job += " --shell 'mkdir -p models out; touch models/best.pt scores.json out/n.count'"
    assert "warning" not in project(f"{SUBMIT} {job}")

    for name, files in HEALTHY_LAYOUTS.items():
        for path in (project.path.parent / name / file for file in files.split()):
            path.parent.mkdir(parents=True, exist_ok=True)
            path.touch()
        assert "warning" not in project(f"cd ../{name}; {SUBMIT} --dry-run {job}"), name


def test_a_folder_that_the_user_may_not_enter_is_named_and_its_stored_files_stay(project):
    project("mkdir closed; echo 1 >closed/a; lote storage cp . lote:copy; chmod 0 closed")
    # Without these capabilities, file permissions apply to root too.
    lote = f"setpriv --bounding-set=-dac_override,-dac_read_search {binary()}"
    warning = r"warning: \S*closed is not sent, because you do not have permission"

    assert re.search(warning, project(f"{lote} storage cp --delete --yes . lote:copy"))
    assert project("lote storage cp lote:copy/closed/a ../a >../said 2>&1; cat ../a") == "1\n"

    job = "-n --with . --id list --wait --store names --store-in lote:lists --shell 'ls >names'"
    assert re.search(warning, project(f"{lote} submit {job}"))
    project("lote storage cp lote:lists/names ../names")
    assert project("cat ../names").split() == ["names", "version"]


def test_hidden_files_below_a_folder_are_stored(project):
    image = "--shell 'mkdir -p image/.meta; touch .cache image/0 image/.zarray image/.meta/a'"
    for job, pattern in [("tree", "image/**"), ("all", "**")]:
        said = project(f"lote submit -n --id {job} --wait --store-in lote:{job}-files {image} --store '{pattern}'")
        assert "stored 3 files" in said and "warning" not in said, said
