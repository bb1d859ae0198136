"""One database and one running service for the tests of a file that are marked `@shares_service`.

The start of a service costs far more than a short test. So the next marked test that asks for the same settings gets
the same service, with its tables emptied. The service must exit with 0 when its last test has ended.

Always true: a test that fails, or that leaves a job in the queue, passes nothing on. With TEST_FULL=1 each test gets a
database and a service of its own.

Do not mark a test that stops the service, starts a second one, or reads statistics. The log has the events of earlier
tests too.
"""

from collections.abc import Callable, Iterator
from typing import Any

import pytest

from supervisor.core.runtime import exit_codes
from tests.conftest import SERVICES
from tests.support.database import Database
from tests.support.servers import Server
from tests.support.service import Service
from tests.support.sizes import FULL

shares_service = pytest.mark.usefixtures("shared")

_ENDED = ("history", "dead_letter", "result", "step", "signal")
_EMPTY = "; ".join(["delete from effects", *(f"delete from supervisor.{table}" for table in _ENDED)])


class Shared:
    """What one marked test passes on to the next."""

    def __init__(self) -> None:
        self._db: Database | None = None
        self._service: Service | None = None
        self._options: dict[str, Any] = {}

    def db(self, server: Server) -> Database:
        if self._db and self._db.server is server and not self._db.value("select count(*) from supervisor.job"):
            self._db.execute(_EMPTY)
        else:
            self.close()
            self._db = Database.create(server)
        return self._db

    def service(self, options: dict[str, Any]) -> Service:
        assert self._db is not None
        if self._service is None or options != self._options:
            self._stop(check=True)
            self._service, self._options = Service(self._db, **options), options
            self._service.start()
            self._service.wait_ready()
        return self._service

    def close(self, *, check: bool = True) -> None:
        try:
            self._stop(check=check)
        finally:
            db, self._db = self._db, None
            if db:
                db.drop()

    def _stop(self, *, check: bool) -> None:
        one, self._service = self._service, None
        if one:
            try:
                assert not check or one.stop() == exit_codes.OK, one.tail()
            finally:
                one.close()


@pytest.fixture(scope="module")
def shared_in_file() -> Iterator[Shared]:
    found = Shared()
    yield found
    found.close()


@pytest.fixture
def shared(shared_in_file: Shared, request: pytest.FixtureRequest) -> Iterator[Shared]:
    failures = request.session.testsfailed
    yield shared_in_file
    failed = request.session.testsfailed > failures
    if failed or FULL:
        shared_in_file.close(check=not failed)


@pytest.fixture
def db(server: Server, request: pytest.FixtureRequest) -> Database:
    """The shared database for a marked test; for all others the usual fresh one."""
    marked = "shared" in request.fixturenames
    found: Database = request.getfixturevalue("shared").db(server) if marked else request.getfixturevalue("db")
    return found


@pytest.fixture
def service(db: Database, request: pytest.FixtureRequest) -> Callable[..., Service]:
    """The shared service for a marked test; for all others the usual fixture."""

    def start(**options: Any) -> Service:
        one: Service = request.getfixturevalue("shared").service(options)
        request.node.stash[SERVICES] = [one]  # a failure shows its log
        return one

    return start if "shared" in request.fixturenames else request.getfixturevalue("service")
