"""Fixtures: one `lote up` for the whole run, a pool that most tests share, and a job for each test that wants one."""

from __future__ import annotations

import itertools
import os
import secrets
import shutil
import signal
import sys
from pathlib import Path

import pytest

sys.path.insert(0, str(Path(__file__).parent))

import sdk as sdk_module  # noqa: E402
from blobs import Blobs  # noqa: E402
from browsing import sign_in  # noqa: E402
from harness.shared_cluster import settings_of  # noqa: E402
from jobs import Job, ready_nodes  # noqa: E402
from lote_cluster import Cluster, wait_for  # noqa: E402
from member_processes import Members  # noqa: E402
from raw import RawBatch  # noqa: E402

# Programs that are started in the background ignore Ctrl-C, and so do all that they start. Tests send it to some.
if signal.getsignal(signal.SIGINT) == signal.SIG_IGN:
    signal.signal(signal.SIGINT, signal.default_int_handler)

_numbers = itertools.count(1)
_clusters: list[Cluster] = []
_settings: dict[Cluster, dict] = {}


# -- which tests run ------------------------------------------------------------------------------------------------

# What these import is installed beside one generation alone, as they run once.
if sdk_module.generation() == "py14":
    collect_ignore = ["test_sign_in.py"]
else:
    collect_ignore = ["test_data_libraries.py", "test_joblib_backend.py"]


def pytest_collection_modifyitems(config, items):
    """Leaves out what is not for this run, and says so."""
    out = []
    if sdk_module.generation() != "py14":
        out += [item for item in items if item.get_closest_marker("once")]
    items[:] = [item for item in items if item not in out]
    for item in items:
        # What a file sets up is set up once. Those that carry gigabytes set up nothing, and take longest.
        if item.path.name != "test_blob_others.py":
            item.add_marker(pytest.mark.xdist_group(item.path.name))
    config.hook.pytest_deselected(items=out)


def pytest_report_header():
    return f"azure-batch generation: {sdk_module.generation()}; lote: {os.environ.get('LOTE_BIN')}"


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item, call):
    """A failure shows the end of each server's log."""
    report = yield
    if report.failed:
        for cluster in _clusters:
            report.sections.append((f"{cluster.home}", cluster.log_tail()))
    return report


# -- clusters -------------------------------------------------------------------------------------------------------


@pytest.fixture(scope="session")
def cluster():
    """The `lote up` that most tests share; at the end it has to stop cleanly and leave nothing."""
    cluster = Cluster("clients")
    _clusters.append(cluster)
    try:
        cluster.start()
        _settings[cluster] = settings_of(cluster)
        yield cluster
        cluster.stop()
    finally:
        _settings.pop(cluster, None)
        _clusters.remove(cluster)
        cluster.remove()


@pytest.fixture(scope="module", autouse=True)
def settings_stay():
    """Fails the file whose tests changed a setting of the shared cluster, rather than the tests that come after it."""
    yield
    for cluster, before in list(_settings.items()):
        _settings[cluster] = settings_of(cluster)
        assert _settings[cluster] == before, "a test of this file changed the shared cluster: give it `own_cluster`"


@pytest.fixture
def own_cluster(request):
    """Makes clusters that belong to one test: `own_cluster(name, **arguments of Cluster)`, not yet started."""
    made = []

    def make(name, **arguments):
        cluster = Cluster(name, **arguments)
        made.append(cluster)
        _clusters.append(cluster)
        return cluster

    yield make
    for cluster in made:
        _clusters.remove(cluster)
        cluster.remove()


# -- clients --------------------------------------------------------------------------------------------------------


@pytest.fixture
def members():
    """Members of a cluster of several processes, whatever a test makes of them."""
    made = Members(lease="10s")
    try:
        yield made
    finally:
        for name in made.running:
            print(f"--- {name}\n{made.log(name)[-5000:]}")
        made.end()


@pytest.fixture(scope="session")
def sdk(cluster):
    return sdk_module.load(cluster.endpoints)


@pytest.fixture(scope="session")
def raw(cluster):
    return RawBatch(cluster.endpoints)


@pytest.fixture(scope="session")
def blobs(cluster):
    return Blobs(cluster.endpoints)


@pytest.fixture(scope="module")
def browser():
    playwright = pytest.importorskip("playwright.sync_api")
    # Where everything is tested at once, a page may take seconds.
    playwright.expect.set_options(timeout=30_000)
    with playwright.sync_playwright() as player:
        browser = player.chromium.launch(executable_path=shutil.which("chromium"))
        yield browser
        browser.close()


@pytest.fixture
def visit(browser):
    """`visit(link)` signs in to the console and gives the page. The browser's developer log has to stay empty."""
    said: list[str] = []
    contexts = []

    def visit(link: str):
        context = browser.new_context(viewport={"width": 1280, "height": 860})
        contexts.append(context)
        page = context.new_page()
        page.on("console", lambda message: said.append(message.text))
        page.on("pageerror", lambda error: said.append(str(error)))
        return sign_in(page, link)

    yield visit
    for context in contexts:
        context.close()
    assert said == []


# -- things of the service ------------------------------------------------------------------------------------------


@pytest.fixture
def unique():
    """`unique("pool")` gives a new id each time."""
    return new_id


def new_id(kind: str) -> str:
    return f"{kind}-{sdk_module.generation()}-{next(_numbers)}-{secrets.token_hex(3)}"


@pytest.fixture(scope="session")
def pool(sdk):
    """A pool of two nodes with four slots each; tests share it and leave it as it is."""
    id = new_id("shared")
    sdk.create_pool(sdk.pool(id, nodes=2, slots=4))
    ready_nodes(sdk, id, 2)
    yield id
    sdk.delete_pool(id)
    wait_for("the deletion of the shared pool", lambda: sdk.is_gone(lambda: sdk.get_pool(id)))


@pytest.fixture
def make_pool(sdk):
    """`make_pool(nodes=1, …)` makes a pool for this test and gives its id; it is deleted afterwards."""
    made = []

    def make(**members):
        id = new_id("pool")
        sdk.create_pool(sdk.pool(id, **members))
        made.append(id)
        return id

    yield make
    for id in made:
        if not sdk.is_gone(lambda: sdk.get_pool(id)):
            try:
                sdk.delete_pool(id)
            except sdk.errors:
                pass  # it is being deleted already


@pytest.fixture
def make_job(sdk):
    """`make_job(pool, …)` makes a job for this test; it is deleted afterwards."""
    made = []

    def make(pool_id, **members):
        id = new_id("job")
        sdk.create_job(sdk.job(id, pool_id, **members))
        made.append(id)
        return Job(sdk, id)

    yield make
    for id in made:
        if not sdk.is_gone(lambda: sdk.get_job(id)):
            try:
                sdk.delete_job(id)
            except sdk.errors:
                pass  # it is being deleted already


@pytest.fixture
def job(make_job, pool):
    """A job on the shared pool."""
    return make_job(pool)


@pytest.fixture
def container(blobs):
    """A new container, removed afterwards."""
    with blobs.new_container(new_id("c")) as container:
        yield container
