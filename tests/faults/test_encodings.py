"""Other encodings than UTF-8: a database in SQL_ASCII, which the locale C gives, and connections in LATIN1."""

import asyncio
import os
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import psycopg
import pytest

from supervisor import NewJob, enqueue, enqueue_many
from supervisor.core.db.schema.migrate import migrate
from supervisor.errors import InvalidJob
from tests.support.database import EFFECTS, Database
from tests.support.packages import psycopg2
from tests.support.servers import Server
from tests.support.service import Service

pytestmark = pytest.mark.slow


@pytest.fixture
def ascii_db(server: Server, request: pytest.FixtureRequest) -> Iterator[Database]:
    name, encoding = f"t_sql_ascii_{os.getpid()}", getattr(request, "param", "SQL_ASCII")
    with psycopg.connect(server.conninfo(), autocommit=True) as conn:
        conn.execute(f"create database {name} template template0 encoding '{encoding}' locale 'C'".encode())
    found = Database(server, name)
    migrate(found.conninfo)
    found.execute(EFFECTS)
    yield found
    found.drop()


def test_a_sql_ascii_database_serves_like_any_other(ascii_db: Database) -> None:
    """The driver returns bytes for text in such a database, unless the connection names an encoding."""
    with psycopg.connect(ascii_db.conninfo, autocommit=True) as conn:
        job = enqueue(conn, "t.effect", {"note": "grüße"})
    with Service(ascii_db, processes=1) as running:
        running.wait_ready()
        ascii_db.wait_for("select count(*)::int from supervisor.history", 1)
        assert running.stop() == 0
    with psycopg.connect(ascii_db.conninfo, client_encoding="utf8") as conn:
        assert conn.execute("select job_id, note from effects").fetchall() == [(job.id, "grüße")]


@pytest.mark.parametrize("ascii_db", ["LATIN1"], indirect=True)
def test_an_error_with_a_character_that_the_database_lacks_is_stored_with_an_escape(ascii_db: Database) -> None:
    with psycopg.connect(ascii_db.conninfo, autocommit=True) as conn:
        enqueue(conn, "t.smile", max_attempts=1)
    with Service(ascii_db, processes=1):
        ascii_db.wait_for("select count(*)::int from supervisor.dead_letter", 1)
    assert ascii_db.value("select last_error from supervisor.dead_letter").startswith("ValueError: no \\U0001f642")


@pytest.mark.parametrize("ascii_db", ["LATIN1"], indirect=True)
def test_the_parent_also_escapes_the_error_of_a_run_with_a_stuck_thread(ascii_db: Database, tmp_path: Path) -> None:
    with psycopg.connect(ascii_db.conninfo, autocommit=True) as conn:
        enqueue(conn, "u.stuck", {"until": str(tmp_path / "never"), "then": "long"}, max_attempts=1)
    with Service(ascii_db, processes=1, handlers="tests.process.unfinished_handlers"):
        ascii_db.wait_for("select count(*)::int from supervisor.dead_letter", 1, 20)
    assert "\\u20ac" in ascii_db.value("select last_error from supervisor.dead_letter")


def test_a_job_with_a_byte_that_is_not_utf8_is_dead_alone(ascii_db: Database) -> None:
    """The server refuses each claim that includes this job. The jobs behind it must still run."""
    with psycopg.connect(ascii_db.conninfo, autocommit=True) as conn:
        bad = b"""select id from supervisor.enqueue('t.effect', '{"note": "gr\xfc\xdfe"}')"""
        [(dead,)] = conn.execute(bad).fetchall()
        good = [enqueue(conn, "t.effect", {"note": "grüße"}).id for _ in range(20)]
    with Service(ascii_db, processes=1) as running:
        running.wait_ready()
        ascii_db.wait_for("select count(*)::int from supervisor.job", 0, 20)
        assert running.stop() == 0
        assert [event for event in running.log if event.get("level") == "critical"] == []
    assert ascii_db.rows("select id from supervisor.history order by id") == [(one,) for one in good]
    with psycopg.connect(ascii_db.conninfo, client_encoding="utf8") as conn:
        [(found, reason, text)] = conn.execute("select id, reason, last_error from supervisor.dead_letter").fetchall()
    assert (found, reason) == (dead, "payload")
    assert "text that is not UTF-8" in text


@pytest.mark.parametrize("count", [1, 3000])
@pytest.mark.parametrize("driver", ["psycopg", "psycopg2"])
def test_a_character_that_the_connection_cannot_send_is_refused(db: Database, driver: str, count: int) -> None:
    connect = psycopg.connect if driver == "psycopg" else psycopg2().connect
    with closing(connect(db.conninfo, client_encoding="LATIN1")) as conn:
        kept = enqueue(conn, "t.effect", {"note": "grüße"})
        with pytest.raises(InvalidJob, match="client_encoding=UTF8"):
            enqueue(conn, "t.effect", {"note": "🙂"})
        with pytest.raises(InvalidJob, match=r"U\+20AC"):
            enqueue_many(conn, [NewJob("t.effect", {"note": note}) for note in "a" * count + "€"])
        conn.commit()
    assert db.rows("select id, payload ->> 'note' from supervisor.jobs") == [(kept.id, "grüße")]


@pytest.mark.parametrize("count", [1, 3000])
def test_an_async_connection_refuses_a_character_that_it_cannot_send(db: Database, count: int) -> None:
    async def add() -> None:
        async with await psycopg.AsyncConnection.connect(db.conninfo, client_encoding="LATIN1") as conn:
            await enqueue(conn, "t.effect", {"note": "grüße"})
            with pytest.raises(InvalidJob, match="client_encoding=UTF8"):
                await enqueue_many(conn, [NewJob("t.effect", {"note": note}) for note in "a" * count + "€"])

    asyncio.run(add())
    assert db.rows("select payload ->> 'note' from supervisor.jobs") == [("grüße",)]
