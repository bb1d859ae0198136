"""Kinds that write by sessions with engines of their own. Each case of `engines.write` is a way to set them up."""

import json
import os
from collections.abc import Callable
from decimal import Decimal
from functools import partial
from typing import Any

import psycopg
from psycopg.conninfo import conninfo_to_dict
from sqlalchemy import Engine, NullPool, create_engine, event, select, text
from sqlalchemy.dialects.postgresql import JSONB
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, scoped_session, sessionmaker

from supervisor import Job, enqueue, handler
from supervisor.sqlalchemy import job_session

TABLES = """
create schema if not exists tenant;
create table if not exists public.payment (id bigint primary key, detail jsonb);
create table if not exists tenant.payment (like public.payment including all);
create table if not exists public.receipt (id bigint primary key);
grant usage on schema tenant to public;
grant all on public.payment, tenant.payment, public.receipt to public;
delete from public.payment; delete from tenant.payment; delete from public.receipt;
"""


class Base(DeclarativeBase):
    pass


class Payment(Base):
    __tablename__ = "payment"

    id: Mapped[int] = mapped_column(primary_key=True)
    detail: Mapped[Any] = mapped_column(JSONB, nullable=True)


class Receipt(Base):
    __tablename__ = "receipt"

    id: Mapped[int] = mapped_column(primary_key=True)


def engine(create: Callable[..., Any] = create_engine, address: dict[str, str] | None = None, **options: Any) -> Any:
    arguments = conninfo_to_dict(os.environ["EFFECTS_DATABASE_URL"], **(address or {}))
    return create(f"postgresql+psycopg:///{arguments['dbname']}", connect_args=arguments, poolclass=NullPool, **options)


def routing(to: Engine) -> type[Session]:
    return type("Routing", (Session,), {"get_bind": lambda *_, **__: to})


def with_listener(name: str, listener: Callable[..., Any]) -> Engine:
    event.listen(made := engine(), name, listener)
    return made


def _at_checkout(conn: Any, *_: object) -> None:
    conn.execute("set search_path = tenant, public")


TENANT = {"schema_translate_map": {None: "tenant"}}
IN_TENANT = {"options": "-c search_path=tenant,public"}
SESSIONS: dict[str, Callable[[], Any]] = {
    "binds": lambda: sessionmaker(binds={Base: engine()}),
    "get_bind": lambda: sessionmaker(class_=routing(engine())),
    "scoped": lambda: scoped_session(sessionmaker(engine())),
    "autocommit": lambda: sessionmaker(engine(isolation_level="AUTOCOMMIT")),
    "translated": lambda: sessionmaker(engine().execution_options(**TENANT)),
    "search_path": lambda: sessionmaker(binds={Base: engine(address=IN_TENANT)}),
    "checkout": lambda: sessionmaker(with_listener("checkout", _at_checkout)),
    "begin": lambda: sessionmaker(with_listener("begin", lambda c: c.execute(text("set local search_path = tenant")))),
    "other database": lambda: sessionmaker(engine(), binds={Payment: engine(address={"dbname": "postgres"})}),
    "sqlite": lambda: sessionmaker(create_engine("sqlite://")),
    "two paths": lambda: sessionmaker(engine(), binds={Payment: engine(address=IN_TENANT)}),
    "serializable": lambda: sessionmaker(engine(isolation_level="SERIALIZABLE")),
    "repeatable": lambda: sessionmaker(engine().execution_options(isolation_level="REPEATABLE READ")),
}


@handler("engines.write", max_attempts=2, backoff=lambda _: 0.01)
def write(job: Job, case: str, read_committed: bool = False) -> None:
    """The first attempt commits its session, and fails."""
    with job_session(job, SESSIONS[case](), read_committed=read_committed) as session:
        session.add(Payment(id=-job.id))
        session.flush()
        session.rollback()
        session.add(Payment(id=job.id))
        session.commit()
        if job.attempt == 1:
            raise ConnectionResetError


@handler("engines.write_async", max_attempts=2, backoff=lambda _: 0.01)
async def write_async(job: Job) -> None:
    sessions = async_sessionmaker(binds={Base: engine(create_async_engine, execution_options=TENANT)})
    async with job_session(job, sessions) as session:
        session.add(Payment(id=job.id))
        await session.commit()
        assert await (await session.connection()).scalar(text("select count(*) from tenant.payment")) > 0
        if job.attempt == 1:
            raise ConnectionResetError
        await enqueue(session, "engines.nothing")


@handler("engines.nothing")
def nothing() -> None: ...


@handler("engines.two", max_attempts=1)
def use_two(job: Job) -> None:
    """The second engine is first used in a savepoint."""
    with job_session(job, sessionmaker(engine(), binds={Payment: engine(execution_options=TENANT)})) as session:
        session.add(Receipt(id=1))
        with session.begin_nested() as nested:
            session.add_all([Receipt(id=2), Payment(id=2)])
            session.flush()
            nested.rollback()
        session.add(Payment(id=1))
        session.commit()
        session.add_all([Receipt(id=3), Payment(id=3)])
        session.flush()
        session.rollback()


@handler("engines.read", max_attempts=1, result_for=60)
def read_elsewhere(job: Job) -> Any:
    with job_session(job, SESSIONS["other database"]()) as session:
        job.set_result(session.scalar(text("select current_database()"), bind_arguments={"mapper": Payment}))


JSON = {
    "json_serializer": partial(json.dumps, default=float),
    "json_deserializer": partial(json.loads, parse_float=Decimal),
}


@handler("engines.json", max_attempts=1)
def write_json(job: Job) -> None:
    with job_session(job, sessionmaker(engine(**JSON))) as session:
        session.add(Payment(id=job.id, detail=[Decimal("0.1")]))
        assert session.scalar(select(Payment.detail).filter_by(id=job.id)) == [Decimal("0.1")]
        assert session.bind.connection.driver_connection.execute("select '0.1'::jsonb").fetchone() == (0.1,)


@handler("engines.json_async", max_attempts=1)
async def write_json_async(job: Job) -> None:
    async with job_session(job, async_sessionmaker(engine(create_async_engine, **JSON))) as session:
        session.add(Payment(id=job.id, detail=[Decimal("0.1")]))
        assert await session.scalar(select(Payment.detail).filter_by(id=job.id)) == [Decimal("0.1")]


def _write_receipt(payment: Payment, session: Session) -> None:
    """Adds a receipt if another connection sees the payment, and its negative if not."""
    with psycopg.connect(os.environ["EFFECTS_DATABASE_URL"]) as conn:
        seen = conn.execute("select from payment where id = %s", [payment.id]).rowcount
        conn.execute("insert into receipt values (%s)", [payment.id if seen else -payment.id])


@handler("engines.listen", max_attempts=1)
def listen(job: Job, then: str) -> None:
    sessions = sessionmaker()
    event.listen(sessions, "after_commit", partial(_write_receipt, payment := Payment(id=job.id)))
    with job_session(job, sessions) as session:
        session.add(payment)
        if then != "nothing":
            session.commit()
        if then == "fail":
            raise ConnectionResetError
        if then == "refused":
            session.execute(text("create temp table twice (n int unique deferrable initially deferred)"))
            session.execute(text("insert into twice values (1), (1)"))


@handler("engines.listen_async", max_attempts=1)
async def listen_async(job: Job) -> None:
    async with job_session(job) as session:
        event.listen(session.sync_session, "after_commit", partial(_write_receipt, payment := Payment(id=job.id)))
        session.add(payment)
        await session.commit()


@handler("engines.collect", max_attempts=1)
def collect(job: Job) -> None:
    """The usual listeners: a flush collects, a commit sends, a rollback forgets."""
    sessions, sent = sessionmaker(), list[int]()
    event.listen(sessions, "after_flush", lambda s, _: s.info.setdefault("new", []).extend(one.id for one in s.new))
    event.listen(sessions, "after_commit", lambda s: sent.extend(s.info.pop("new", [])))
    event.listen(sessions, "after_rollback", lambda s: s.info.pop("new", []))
    event.listen(sessions, "after_commit", lambda _: _write_receipts(sent))
    with job_session(job, sessions) as session:
        for number, end in enumerate((session.commit, session.rollback, session.flush), 1):
            session.add(Payment(id=number))
            session.flush()
            end()


def _write_receipts(ids: list[int]) -> None:
    with psycopg.connect(os.environ["EFFECTS_DATABASE_URL"]) as conn:
        conn.execute("insert into receipt select unnest(%s::bigint[])", [ids])
