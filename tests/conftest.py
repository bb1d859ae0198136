"""Fixtures of all tests.

    servers (session)  ->  server  ->  db         a fresh migrated database
                                   ->  blank_db   an empty one
                                   ->  roles      the queue's database roles on db
                                   ->  service    starts `supervisor run` on db, as often as called

The published release creates the schema of `db`, and this tree migrates it. With `--new-schema`, or without git's
history, this tree creates it.

`server` is PostgreSQL 18, or what TEST_PG says. A test marked `@pytest.mark.pg("15", "16", "18")`,
or one that asks for `each_server`, runs once on each. On 16, between the oldest and the newest, only with TEST_FULL=1,
unless it is marked `differs=True`: what it tests is not the same there. A test that runs on several versions also runs
on 19, if that is installed.

An `async def` test runs on a fresh uvloop, as the service does.
"""

import asyncio
import gc
import inspect
import logging
import os
import tempfile
from collections.abc import Callable, Generator, Iterator
from pathlib import Path
from typing import Any

import pytest
import structlog
import uvloop

from supervisor.core.runtime import log, secrets
from supervisor.core.runtime.application_log import leave_root_logger
from tests.support import once, order, proc, selection
from tests.support.database import Database
from tests.support.roles import Roles
from tests.support.servers import NEWEST, VERSIONS, Server, Servers, installed, place
from tests.support.service import Service
from tests.support.sizes import FULL
from tests.upgrade import releases

pytest_plugins = ["tests.support.second_try", "tests.support.skips"]

# For the asserts in these helpers, pytest shows the values as it does in a test.
pytest.register_assert_rewrite(
    "tests.support.checked_application",
    "tests.support.cli",
    "tests.support.django_projects",
    "tests.support.plans",
    "tests.support.schedule_editing",
    "tests.db.job_states",
    "tests.django.admin_site",
    "tests.faults.outages",
    "tests.observe.rules",
    "tests.features.failure_handlers.trips",
    "tests.features.stacks.hangs",
    "tests.outbox.commands",
    "tests.unit.stories",
    "tests.workflows.gathering",
)

VERSION = os.environ.get("TEST_PG", "18")
SERVICES = pytest.StashKey[list[Service]]()


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--one-version", action="store_true", help="leave out the runs on other versions of PostgreSQL")
    parser.addoption("--new-schema", action="store_true", help="do not start from the schema of the published release")


def pytest_configure(config: pytest.Config) -> None:
    os.environ["PYDANTIC_AI_NO_VERSION_CHECK"] = "1"  # or Pydantic AI looks for a newer release on the internet
    proc.adopt_orphans()
    once.directory()
    if not config.getoption("new_schema") and releases.has_history():
        Database.before_migration = releases.create_schema
    # This destructor can fail after its asyncio server has closed, during some unrelated test.
    in_destructor = r"Exception ignored.*_SelectorTransport\.__del__"
    config.addinivalue_line("filterwarnings", f"default:{in_destructor}:pytest.PytestUnraisableExceptionWarning")


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    if "pg_version" not in metafunc.fixturenames:
        return
    marker = metafunc.definition.get_closest_marker("pg")
    if marker:
        versions = marker.args if FULL or marker.kwargs.get("differs") else _ends(marker.args)
    elif "each_server" in metafunc.fixturenames:
        versions = VERSIONS if FULL else _ends(VERSIONS)
    else:
        versions = (VERSION,)
    if len(versions) > 1 and installed(NEWEST):
        versions = (*versions, NEWEST)
    metafunc.parametrize("pg_version", versions, ids=[f"pg{version}" for version in versions])


def _ends(versions: tuple[str, ...]) -> tuple[str, ...]:
    """The oldest and the newest."""
    return tuple(dict.fromkeys((versions[0], versions[-1])))


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if config.getoption("one_version"):
        given = {item: item.callspec.params for item in items if hasattr(item, "callspec")}
        items[:] = [item for item in items if given.get(item, {}).get("pg_version", VERSION) == VERSION]
    selection.mark(items, VERSION)
    order.mix(items)


def pytest_xdist_make_scheduler(config: pytest.Config, log: Any) -> order.WholeSuite | None:
    return None if config.getoption("file_or_dir") else order.WholeSuite(config, log)


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Keep the garbage collector away from what is imported: one pass takes longer than most tests."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.enable()


@pytest.hookimpl(tryfirst=True)
def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> bool | None:
    if not inspect.iscoroutinefunction(pyfuncitem.obj):
        return None
    arguments: dict[str, Any] = {name: pyfuncitem.funcargs[name] for name in pyfuncitem._fixtureinfo.argnames}
    mark = pyfuncitem.get_closest_marker("timeout")
    limit_s = float(mark.args[0] if mark and mark.args else pyfuncitem.config.getini("timeout"))

    async def run() -> None:
        # What pytest-timeout raises in a signal handler can be lost in uvloop: the test would wait for ever.
        async with asyncio.timeout(limit_s):
            await pyfuncitem.obj(**arguments)

    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(run())
    return True


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    if report.failed:
        report.sections += [("service log", one.tail(100)) for one in item.stash.get(SERVICES, [])]
    return report


@pytest.fixture(autouse=True)
def _own_passwords() -> Iterator[None]:
    """A password that a test has used is not hidden in the texts of later tests, where it may be a plain word."""
    known = set(secrets._known)
    yield
    secrets._known.intersection_update(known)
    secrets._known.update(known)


@pytest.fixture(autouse=True)
def _own_log() -> Iterator[None]:
    """A command that a test has run in this process leaves neither its fields nor its log to later tests."""
    root = logging.getLogger()
    level = root.level
    yield
    log._process.clear()
    if log._lines is not None:
        log._lines.close()
        log._lines, log._least, log._renderer = None, logging.INFO, log._as_json
        structlog.reset_defaults()
        leave_root_logger()
        root.setLevel(level)


@pytest.fixture(scope="session")
def servers() -> Iterator[Servers]:
    found = Servers()
    yield found
    found.close()


@pytest.fixture
def server(servers: Servers, pg_version: str) -> Server:
    return servers.get(pg_version)


@pytest.fixture
def each_server(server: Server) -> Server:
    return server


@pytest.fixture
def db(server: Server) -> Iterator[Database]:
    found = Database.create(server)
    yield found
    found.drop()


@pytest.fixture
def blank_db(server: Server) -> Iterator[Database]:
    found = Database.create(server, migrated=False)
    yield found
    found.drop()


@pytest.fixture
def roles(db: Database) -> Iterator[Roles]:
    """The queue's roles on `db`, made, with logins for them."""
    found = Roles(db)
    found.make()
    yield found
    found.drop()


@pytest.fixture
def open_dir() -> Iterator[Path]:
    """An empty directory that the account of servers can pass through, in memory if there is room."""
    with tempfile.TemporaryDirectory(prefix="pgsv-", dir=place()) as made:
        os.chmod(made, 0o711)
        yield Path(made)


@pytest.fixture
def service(db: Database, request: pytest.FixtureRequest) -> Iterator[Callable[..., Service]]:
    """Start services on `db`: `service(processes=2, concurrency=5)`; all are gone when the test ends."""
    started = request.node.stash.setdefault(SERVICES, [])

    def start(**options: Any) -> Service:
        fresh = Service(db, **options)
        started.append(fresh)
        fresh.start()
        fresh.wait_ready()
        return fresh

    yield start
    for one in reversed(started):
        one.close()


@pytest.fixture
def report(capsys: pytest.CaptureFixture[str]) -> Callable[[str], None]:
    """Show a measured figure in the test's output, whatever pytest captures."""

    def show(text: str) -> None:
        with capsys.disabled():
            print(f"\n    {text}", flush=True)

    return show
