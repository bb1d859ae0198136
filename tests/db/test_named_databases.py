"""A database with a name has its own job ids, so a look-up on another database finds nothing."""

from collections.abc import Iterator

import psycopg
import pytest

import supervisor
from supervisor.core.db.schema import naming
from supervisor.core.db.schema.migrate import known_version, migrate
from supervisor.core.db.schema.script import script
from supervisor.core.runtime.id_ranges import id_range_of
from supervisor.errors import DatabaseUnavailable, InvalidJob, JobUnknown, MessageRefused, SettingsInvalid
from tests.support.database import Database
from tests.support.servers import Server


@pytest.fixture
def other(server: Server) -> Iterator[Database]:
    made = Database.create(server)
    yield made
    made.drop()


def add(db: Database, *after: int) -> int:
    with db.connect() as conn:
        return supervisor.enqueue(conn, "mail", after=list(after)).id


def test_no_look_up_finds_the_job_of_another_database(db: Database, other: Database) -> None:
    for one, name in ((db, "eu"), (other, "us")):
        assert migrate(one.conninfo, database_name=name).named == name
    eu, us = add(db), add(other)
    assert (eu, us) == (id_range_of("eu")[1], id_range_of("us")[1])
    for wrong, job_id in ((other, eu), (db, us)):  # one id is below the other range, and one above
        conn = wrong.connect()
        assert supervisor.get_job(conn, job_id) is None
        with pytest.raises(JobUnknown):
            supervisor.result_of(conn, job_id, timeout=5)
        with pytest.raises(JobUnknown):
            list(supervisor.stream_of(conn, job_id))
        with pytest.raises(MessageRefused, match="is unknown"):
            supervisor.send(conn, job_id, "topic")
        with pytest.raises(InvalidJob, match=f"no job has the id {job_id}"):
            add(wrong, job_id)
        with pytest.raises(InvalidJob, match=f"no job has the id {job_id}"):
            supervisor.enqueue_many(conn, [supervisor.NewJob("mail", after=[job_id])] * 300)
        with pytest.raises(psycopg.Error, match=f"no job has the id {job_id}"):
            conn.execute("select supervisor.enqueue('mail', after => array[%s::bigint])", [job_id])
        supervisor.cancel_jobs(conn, [job_id])
        assert wrong.statuses() == {"queued": 1}


def test_jobs_keep_the_ids_that_they_had_before_the_name(db: Database) -> None:
    gone, waiting = add(db), add(db)
    db.execute("delete from supervisor.job where id = %s", [gone])
    migrate(db.conninfo, database_name="eu")
    assert add(db, gone, waiting) in id_range_of("eu")
    assert supervisor.get_job(db.connect(), waiting) is not None
    with pytest.raises(InvalidJob, match="no job has the id 3"):
        add(db, waiting + 1)


@pytest.mark.parametrize("name", [None, "default"])
@pytest.mark.parametrize("before", [0, 1, 2])
def test_without_a_name_and_as_default_the_ids_go_on_from_1(db: Database, name: str | None, before: int) -> None:
    ids = [add(db) for _ in range(before)]
    migrate(db.conninfo, database_name=name)
    assert [*ids, add(db)] == list(range(1, before + 2))


def test_a_name_is_given_once_and_another_is_refused(db: Database) -> None:
    migrate(db.conninfo, database_name="eu")
    first = add(db)
    assert [migrate(db.conninfo, database_name=name).named for name in ("eu", None)] == [None, None]
    with pytest.raises(SettingsInvalid, match="the database at the URL of us is named eu"):
        migrate(db.conninfo, database_name="us")
    assert add(db) == first + 1


def test_ids_never_go_down(db: Database) -> None:
    db.execute("select setval('supervisor.job_id_seq', %s)", [id_range_of("eu").stop])
    with pytest.raises(SettingsInvalid, match="Choose another name"):
        migrate(db.conninfo, database_name="eu")
    db.execute("select setval('supervisor.job_id_seq', %s)", [id_range_of("eu")[70]])
    migrate(db.conninfo, database_name="eu")
    assert add(db) == id_range_of("eu")[71]


def test_naming_waits_for_a_transaction_that_has_taken_an_id(db: Database) -> None:
    with db.connect(autocommit=False) as conn:
        supervisor.enqueue(conn, "mail")
        with pytest.raises(DatabaseUnavailable, match="Nothing was changed"):
            migrate(db.conninfo, database_name="eu", lock_timeout_s=0.1)
    assert naming.identity(db.connect(), "supervisor").name is None


def test_the_schema_as_sql_names_the_database_too(db: Database) -> None:
    db.execute(script("supervisor", known_version(), None, "eu"))
    assert add(db) in id_range_of("eu")
    with pytest.raises(psycopg.Error, match="is named eu"):
        db.execute(script("supervisor", known_version(), None, "us"))
