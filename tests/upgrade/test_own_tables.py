"""On the database of compose.yaml, a program finds its tables again, under whichever release it made them."""

from collections.abc import Iterator

import pytest
import yaml
from structlog.testing import capture_logs

from supervisor.core.db import statements
from supervisor.core.db.schema.migrate import COLUMN, TABLE, migrate, version_of
from tests.support.database import Database
from tests.support.servers import ROLE, Server, Servers
from tests.support.service import ROOT

pytestmark = pytest.mark.slow

SCHEMA = ROLE  # as in compose.yaml
VERSIONS = {"0.1.0": 11, "0.2.0": 29}


@pytest.fixture(scope="module")
def composed(servers: Servers) -> Iterator[Server]:
    command = yaml.safe_load((ROOT / "compose.yaml").read_text())["services"]["db"]["command"]
    (base := servers.base / "composed").mkdir(mode=0o755)
    server = Server("18", base)
    server.arguments = [word.replace("$$", "$") for word in command if "search_path" in word]
    server.start()
    yield server
    server.stop()


def left_by(server: Server, release: str, tables: dict[str, int]) -> Database:
    """A database with the queue's tables of *release*, and with these others, each with so many rows."""
    db = Database.create(server, migrated=False)
    for text in ("create schema {schema}", TABLE, COLUMN):
        db.execute(statements.render(text, SCHEMA))
    for name, text in statements.scripts("schema/migrations")[: VERSIONS[release]]:
        db.execute(statements.render(text, SCHEMA))
        db.execute(f"insert into {SCHEMA}.migration (version, name) values (%s, %s)", [version_of(name), name])
    for table, rows in tables.items():
        db.execute(f"create table {table} as select n from generate_series(1, {rows}) as n")
    return db


@pytest.mark.parametrize(
    ("release", "tables", "said"),
    [
        ("0.1.0", {f"{SCHEMA}.orders": 3}, ["search_path.restored"]),
        ("0.1.0", {f"{SCHEMA}.orders": 3, "public.other": 1}, ["search_path.restored"]),
        ("0.2.0", {"public.orders": 3}, []),
        ("0.2.0", {f"{SCHEMA}.orders": 3, "public.orders": 0}, ["search_path.restored"]),
        ("0.2.0", {f"{SCHEMA}.old": 1, "public.orders": 3}, ["tables.at_risk"]),
        ("0.2.0", {f"{SCHEMA}.orders": 5, "public.orders": 3}, ["tables.split"]),
    ],
)
def test_create_table_if_not_exists_hides_no_rows(
    composed: Server, release: str, tables: dict[str, int], said: list[str]
) -> None:
    db = left_by(composed, release, tables)
    try:
        with capture_logs() as lines:
            migrate(db.conninfo, SCHEMA)
        assert [line["event"] for line in lines] == said
        migrate(db.conninfo, SCHEMA)
        conn = db.connect()
        conn.execute("create table if not exists orders (n integer)")
        assert conn.execute("select count(*) from orders").fetchone() == (3,)
    finally:
        db.drop()


def test_other_servers_keep_their_path(server: Server) -> None:
    db = left_by(server, "0.1.0", {f"{SCHEMA}.orders": 3})
    try:
        migrate(db.conninfo, SCHEMA)
        assert db.connect().execute("select source from pg_settings where name = 'search_path'").fetchone() == (
            "default",
        )
    finally:
        db.drop()
