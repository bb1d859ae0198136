"""Databases on servers with `wal_level = logical`. Import the fixtures `logical_servers` and `db` to use them."""

from collections.abc import Iterator

import pytest

from tests.support.database import Database
from tests.support.servers import Servers


@pytest.fixture(scope="module")
def logical_servers() -> Iterator[Servers]:
    """Servers of their own: a slot would keep the log of all other tests."""
    found = Servers()
    yield found
    found.close()


@pytest.fixture
def db(logical_servers: Servers, pg_version: str) -> Iterator[Database]:
    server = logical_servers.get(pg_version)
    if server.execute("show wal_level") != [("logical",)]:
        server.execute("alter system set wal_level = logical")
        with (server.dir / "data/pg_hba.conf").open("a") as rules:
            rules.write("host all all 127.0.0.1/32 scram-sha-256\n")
        server.restart()
    found = Database.create(server)
    yield found
    found.wait_for("select count(*)::int from pg_replication_slots where active", 0, 30)
    found.drop()
