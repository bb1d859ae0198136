"""What a session of SQLAlchemy writes in a handler commits with the end of the job, or not at all."""

import subprocess
import sys
from contextlib import nullcontext, suppress

import psycopg
import pytest
from flask import Flask
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy import Engine, create_engine, text
from sqlalchemy.ext.asyncio import AsyncSession, async_sessionmaker
from sqlalchemy.orm import Session, scoped_session, sessionmaker

from supervisor import Batch, Job, handler
from supervisor.core.patches.sql_text import ends_transaction, may_modify_data
from supervisor.errors import InvalidStep
from supervisor.sqlalchemy import job_session
from supervisor.testing import drain
from tests.support import session_handlers as kinds
from tests.support.database import Database
from tests.support.libraries import url

NOTES = "select note from effects order by note"


class OwnSession(Session):
    pass


class OwnAsyncSession(AsyncSession):
    pass


@handler("session.own")
def use_own(job: Job) -> None:
    with job_session(job, sessionmaker(class_=OwnSession, expire_on_commit=False)) as session:
        assert isinstance(session, OwnSession)
        assert not session.expire_on_commit


@handler("session.own_async")
async def use_own_async(job: Job) -> None:
    async with job_session(job, async_sessionmaker(class_=OwnAsyncSession)) as session:
        assert isinstance(session, OwnAsyncSession)


@pytest.mark.parametrize("write", [kinds.write, kinds.write_async], ids=["sync", "async"])
def test_a_session_writes_with_the_end_of_its_job_or_nothing(db: Database, write) -> None:
    with psycopg.connect(db.conninfo) as conn:
        write.enqueue(conn)
        write.enqueue(conn, fails=True)
        done, failed = drain(conn)

        assert (done.status, failed.status) == ("done", "queued")
        assert "after a write" in failed.error
        assert [job for (job,) in conn.execute("select job_id from effects")] == [done.id]


def test_a_session_that_commits_and_rolls_back_itself_ends_savepoints(db: Database) -> None:
    with psycopg.connect(db.conninfo) as conn:
        kinds.end_itself.enqueue(conn)
        assert [ran.kind for ran in drain(conn)] == ["session.ends", "session.sync"]
        assert conn.execute(NOTES).fetchall() == [("",), ("committed",)]
        conn.rollback()
        assert conn.execute(NOTES).fetchall() == []
        assert not conn._notice_handlers, "a lent connection goes back as it came"


def test_a_sessionmaker_gives_its_class_and_options(db: Database) -> None:
    with psycopg.connect(db.conninfo) as conn:
        use_own.enqueue(conn)
        use_own_async.enqueue(conn)
        assert [(ran.status, ran.error) for ran in drain(conn)] == [("done", None)] * 2


def test_an_engine_stands_for_the_connection_of_a_test_and_leaves_no_setting(db: Database) -> None:
    away = sessionmaker(create_engine("postgresql+psycopg://nobody@/away?host=/nowhere"))
    here = sessionmaker(create_engine(url(db, "psycopg"), connect_args={"options": "-c timezone=Asia/Tokyo"}))
    zones = []

    @handler("session.zones")
    def read_zone(job: Job, of_here: bool) -> None:
        with job_session(job, here if of_here else away) as session:
            zones.append(session.scalar(text("show timezone")))

    with psycopg.connect(db.conninfo, options="-c timezone=Europe/Paris") as conn:
        for of_here in (True, False):
            read_zone.enqueue(conn, of_here=of_here)
        assert [ran.error for ran in drain(conn)] == [None, None]
    here.kw["bind"].dispose()
    assert zones == ["Asia/Tokyo", "Europe/Paris"]


def test_a_scoped_session_is_the_jobs_in_the_block_and_its_own_afterwards(db: Database, engine: Engine) -> None:
    scoped = scoped_session(sessionmaker(engine))

    @handler("session.scoped")
    def write(job: Job, reads_first: bool) -> None:
        if reads_first:
            scoped.execute(text("select"))
        with job_session(job, scoped):
            scoped.add(kinds.Effect(**kinds.effect(job)))
        assert scoped.get_bind() is scoped.bind is engine

    with psycopg.connect(db.conninfo) as conn:
        for reads_first in (False, True):
            write.enqueue(conn, reads_first=reads_first)
        done, refused = drain(conn)
        scoped.remove()
        assert done.error is None
        assert "in a transaction of its own already" in refused.error
        assert (len(conn.execute(NOTES).fetchall()), db.rows(NOTES)) == (1, [])


PROGRAM = """
import sys
{before}
import psycopg
from supervisor import Job, handler
from supervisor.sqlalchemy import job_session
from supervisor.testing import drain

@handler("plain")
def plain(job: Job) -> None:
    with job_session(job) as session:
        print(type(session).__module__)
{more}
with psycopg.connect(sys.argv[1]) as conn:
    plain.enqueue(conn)
    assert [ran.error for ran in drain(conn) if ran.error] == []
    conn.rollback()
"""
OF_SQLMODEL = """
    later.enqueue(conn)

class Business(sqlmodel.SQLModel, table=True):
    id: int = sqlmodel.Field(primary_key=True)

@handler("later")
async def later(job: Job) -> None:
    async with job_session(job) as session:
        session.add(Business(id=7))
        print((await session.exec(sqlmodel.select(Business))).one().id)
"""


@pytest.mark.parametrize(
    ("before", "more", "printed"),
    [
        ("sys.modules['greenlet'] = None", "", ["sqlalchemy.orm.session"]),
        ("import sqlmodel", OF_SQLMODEL, ["sqlmodel.orm.session", "7"]),
    ],
    ids=["without greenlet", "sqlmodel"],
)
def test_a_program_gets_the_session_of_its_libraries(shop: Database, before, more, printed) -> None:
    words = [sys.executable, "-c", PROGRAM.format(before=before, more=more), shop.conninfo]
    done = subprocess.run(words, capture_output=True, text=True, timeout=60)
    assert (done.stderr, done.stdout.split()) == ("", printed)


@pytest.mark.parametrize(
    ("statement", "expected"),
    [
        ("SELECT \"update\", '; delete' FROM t /* into */ FOR NO KEY UPDATE;", False),
        ("(select 1) union (select 2)", False),
        ("-- why\nSAVEPOINT s", False),
        ("with gone as (delete from t returning id) select * from gone", True),
        ("select 1; truncate t", True),
        ("select * into copy from t", True),
        ("copy (select $q$ delete me $q$) to stdout", False),
        ("copy t from stdin", True),
        ("/* select */ call pay()", True),
    ],
)
def test_which_statements_write(statement: str, expected: bool) -> None:
    assert may_modify_data(statement) is expected


INSERT = "insert into effects values (0, '', 0, 0, now(), 'step')"
STEPS = "select count(*) from supervisor.step where state = 'done'"


def _catch(session: Session) -> None:
    with suppress(InvalidStep):
        session.execute(text(INSERT))


IN_STEP = {
    "read": lambda job, session: session.query(kinds.Effect).count(),
    "add": lambda job, session: session.add(kinds.Effect(**kinds.effect(job))),
    "flush": lambda job, session: (session.add(kinds.Effect(**kinds.effect(job) | {"job_id": 0})), session.flush()),
    "change": lambda job, session: setattr(next(iter(session.new)), "note", "changed"),
    "catch": lambda job, session: _catch(session),
    "other cursor": lambda job, session: psycopg.ClientCursor(
        session.connection().connection.driver_connection
    ).execute(INSERT),
    "enqueue": lambda job, session: use_own.enqueue(session).id,
}


@handler("session.step")
def step_in_session(job: Job, does: str) -> None:
    with job_session(job) as session:
        session.add(kinds.Effect(**kinds.effect(job)))
        job.step("inside", lambda: bool(IN_STEP[does](job, session)))


@handler("session.step_async")
async def step_in_async_block(job: Job, of_session: bool) -> None:
    async with job_session(job) if of_session else job.transaction() as block:

        async def write() -> None:
            await block.execute(text(INSERT) if of_session else INSERT)

        await job.step("inside", write)


def test_a_step_may_read_in_the_block_around_it_but_not_write(db: Database) -> None:
    with psycopg.connect(db.conninfo) as conn:
        for does in IN_STEP:
            step_in_session.enqueue(conn, does=does)
        for of_session in (True, False):
            step_in_async_block.enqueue(conn, of_session=of_session)
        read, *refused = drain(conn)
        assert (read.status, read.error) == ("done", None)
        assert [(ran.status, "move the step out" in (ran.error or "")) for ran in refused] == [("dead", True)] * 8
        assert conn.execute("select job_id from effects").fetchall() == [(read.id,)]
        assert conn.execute(f"{STEPS} and job_id <> {read.id}").fetchone() == (0,)
        assert (conn.cursor_factory, "wait" in vars(conn)) == (psycopg.Cursor, False)


@handler("session.commit_text")
def commit_by_text(job: Job) -> None:
    with job_session(job) as session:
        session.execute(text(INSERT))
        session.execute(text("commit"))


def test_a_commit_as_text_is_refused_before_it_is_sent(db: Database) -> None:
    with psycopg.connect(db.conninfo) as conn:
        commit_by_text.enqueue(conn)
        [ran] = drain(conn)
        assert "would end the job's transaction" in ran.error
        assert conn.execute(NOTES).fetchall() == []


def test_which_statements_end_a_transaction() -> None:
    ending = ["/* now */ COMMIT", "select 1; end;", "rollback and chain", "abort", "prepare transaction 'a'"]
    ending += ["/* a /* b */ c */ commit", "select '/*'; commit; -- */", "/* /* */ it's */ commit; select ''"]
    ending += ["create procedure p() begin atomic end; commit"]
    others = [
        "select 1 /* /* a */ ; commit; */",
        "select 1 /* /* a */ /* /* b */ */ ; end */, '; abort'",
        "ROLLBACK TO SAVEPOINT a",
        "rollback work to a",
        "select case when true then '; commit' end, e'\\'; end'",
        "do $a$ begin perform 1; end $a$",
        "create function f() returns int begin atomic select 1; end",
        "create function f() returns int begin /* a */ atomic select case when true then 1 end; -- why\n end",
    ]
    assert [one for one in ending + others if ends_transaction(one)] == ending


def test_a_further_session_of_flask_in_the_block_may_only_read(db: Database) -> None:
    app = Flask("shop")
    app.config["SQLALCHEMY_DATABASE_URI"] = url(db, "psycopg")
    orm = SQLAlchemy(app)

    @handler("session.further", max_attempts=1)
    def write(job: Job, nested: bool, then: str) -> None:
        with app.app_context(), job_session(job, orm.session):
            if not nested:
                orm.session.remove()
            with app.app_context() if nested else nullcontext():
                orm.session.execute(text("select"))
                if then != "read":
                    orm.session.add(kinds.Effect(**kinds.effect(job)))
                if then == "commit":
                    orm.session.commit()

    cases = [(True, "read"), (False, "read"), (True, "commit"), (False, "commit"), (False, "add")]
    with psycopg.connect(db.conninfo) as conn:
        for nested, then in cases:
            write.enqueue(conn, nested=nested, then=then)
        errors = [ran.error and "has made a new session" in ran.error for ran in drain(conn)]
    with app.app_context():
        orm.engine.dispose()
    assert (errors, db.rows(NOTES)) == ([None, None, True, True, True], [])


@handler("session.twice")
def two_transactions(job: Job) -> None:
    for _ in range(2):
        with job.transaction() as conn:
            conn.execute(INSERT)


def test_a_second_transaction_of_a_job_is_refused_with_the_cause(db: Database) -> None:
    with psycopg.connect(db.conninfo) as conn:
        two_transactions.enqueue(conn)
        [ran] = drain(conn)
        assert (ran.reason, conn.execute("select count(*) from effects").fetchone()) == ("committed", (1,))
        assert "was already finished by an earlier transaction" in str(ran.exception)


@handler("session.raw")
def with_raw_cursors(job: Job) -> None:
    with job.transaction() as conn:
        conn.cursor_factory = psycopg.RawCursor
        conn.execute("select $1::int", [7])


def test_a_drain_ends_a_job_whose_handler_has_chosen_another_class_of_cursors(db: Database) -> None:
    with psycopg.connect(db.conninfo) as conn:
        with_raw_cursors.enqueue(conn)
        assert [(ran.status, ran.error) for ran in drain(conn)] == [("done", None)]


@pytest.mark.parametrize("served", [True, False], ids=["service", "drain"])
def test_the_session_of_a_batch_commits_with_all_of_its_jobs_or_with_none(db, service, served):
    conn, both = db.connect(), (kinds.write_batch, kinds.write_batch_async)
    written, failed = (
        [kind.enqueue(conn, {"fails": fails}).id for kind in both for _ in range(3)] for fails in ("after", "inside")
    )
    if served:
        service(handlers="tests.support.session_handlers", processes=1)
        db.wait_for("select count(*) from supervisor.dead_letter", len(written + failed), 60)
    else:
        drain(conn)

    reasons = dict(db.rows("select id, reason from supervisor.jobs"))
    assert reasons == dict.fromkeys(written, "committed") | dict.fromkeys(failed, "attempts")
    assert db.value("select array_agg(job_id order by job_id) from effects") == written


def test_a_batch_without_jobs_has_no_session():
    with pytest.raises(RuntimeError, match="not in a worker"):
        job_session(Batch([{}]))


def test_a_failing_after_commit_listener_makes_the_job_dead(db, service):
    for kind in (kinds.with_failing_listener, kinds.with_failing_listener_async):
        kind.enqueue(db.connect())
    service(handlers="tests.support.session_handlers", processes=1)

    db.wait_for("select count(*) from supervisor.dead_letter", 2, 30)

    ends = db.rows("select distinct reason, split_part(last_error, ':', 1) from supervisor.jobs")
    assert ends == [("committed", "ZeroDivisionError")]
    assert db.rows(NOTES) == [("written",)] * 2
