"""A job as web applications have them: many short queries through SQLAlchemy's ORM, with a little work in between."""

import os
from functools import cache
from typing import Final

import psycopg
from sqlalchemy import Engine, create_engine, func, select
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

QUERIES: Final = 30


class _Base(DeclarativeBase):
    pass


class Account(_Base):
    """A row of the table that the bench has filled."""

    __tablename__ = "account"
    id: Mapped[int] = mapped_column(primary_key=True)
    name: Mapped[str]


@cache
def _engine() -> Engine:
    url = os.environ["BENCH_DATABASE"]
    return create_engine("postgresql+psycopg://", creator=lambda: psycopg.connect(url), pool_size=0)


def read_accounts(ms: int) -> None:
    """Load accounts one by one. The server needs *ms* for all of the queries."""
    with Session(_engine()) as session:
        for number in range(1, QUERIES + 1):
            session.execute(select(Account, func.pg_sleep(ms / 1000 / QUERIES)).where(Account.id == number)).one()
