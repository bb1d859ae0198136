"""Unchanged kinds and schedules are neither sent nor locked again, and one renewal restores whatever is missing."""

import json
from contextlib import asynccontextmanager
from unittest.mock import Mock

import psycopg
import pytest

from supervisor.core.db.connections.link import Link
from supervisor.core.features.cron.parent import CronRunner
from supervisor.service.parent.kinds import Kinds
from supervisor.settings import Settings
from tests.support.schedules import entry

TABLES = ("handler", "handler_parameters", "follow_up", "schedule")


@asynccontextmanager
async def declaring(db):
    """Yield a function that makes one renewal of a supervisor whose handlers name a queue."""
    link = Link(db.conninfo, name="test declare", statement_timeout_s=15, connect_timeout_s=5)
    settings = Settings.load(database_url=db.conninfo)
    kinds = Kinds(link, settings, periodic=Mock())
    cron = CronRunner(link, settings, periodic=Mock(), idle=Mock(), kinds_stored=kinds.stored)

    async def renew(queue="shop", schedules=3):
        names = [f"shop.task{number}" for number in range(50)]
        options = {"queue": queue, "parameters": {"id": {}}, "when_dead": {"version": 2}}
        kinds.declare(dict.fromkeys(names, json.dumps(options)))
        cron.declare(names, [entry(f"shop.{n}", names[n // 2], queue=queue) for n in range(schedules)])
        await kinds._store()
        await cron._declare()

    try:
        yield renew
    finally:
        await link.close()


def declared_queues(db):
    queues = "select options ->> 'queue' from supervisor.handler union all select queue from supervisor.schedule"
    return dict(db.rows(f"select queue, count(*) from ({queues} where retired_at is null) q (queue) group by 1"))


@pytest.mark.pg("15", "18")
@pytest.mark.parametrize("schedules", [0, 3])
async def test_a_renewal_sends_no_declaration_and_locks_none(db, schedules, monkeypatch):
    versions = " union all ".join(f"select xmin::text, xmax::text from supervisor.{table}" for table in TABLES)
    expiries = " union all ".join(f"select expires_at from supervisor.{of}_version" for of in ("handler", "schedule"))
    sent, execute = [], psycopg.AsyncCursor.execute

    def recorded(cursor, query, parameters=None, **options):
        sent.append(str(parameters))
        return execute(cursor, query, parameters, **options)

    async with declaring(db) as renew:
        await renew(schedules=schedules)
        before, last_expiry = db.rows(versions), max(db.rows(expiries))
        monkeypatch.setattr(psycopg.AsyncCursor, "execute", recorded)
        await renew(schedules=schedules)
    assert len(before) == 150 + schedules
    assert db.rows(versions) == before
    assert min(db.rows(expiries)) > last_expiry
    assert ["shop" in parameters for parameters in sent] == [False, False]


@pytest.mark.parametrize(
    "lost",
    [TABLES, (*TABLES, "handler_version", "schedule_version"), ("schedule_version where kind = 'shop.task1'",)],
    ids=["derived rows", "everything", "one kind's schedules"],
)
async def test_one_renewal_restores_what_the_database_has_lost(db, lost):
    async with declaring(db) as renew:
        await renew()
        for rows in lost:
            db.execute(f"delete from supervisor.{rows}")
        await renew()
    assert [db.value(f"select count(*) from supervisor.{table}") for table in TABLES] == [50, 50, 50, 3]
    assert declared_queues(db) == {"shop": 53}


async def test_one_renewal_takes_over_when_a_newer_declaration_has_ended(db):
    async with declaring(db) as renew, declaring(db) as renew_newer:
        await renew()
        await renew_newer("newer", schedules=2)
        await renew()
        assert declared_queues(db) == {"newer": 52}
        for table in ("handler_version", "schedule_version"):
            db.execute(f"update supervisor.{table} set expires_at = now()")
        await renew()
    assert declared_queues(db) == {"shop": 53}


async def test_a_changed_declaration_is_sent(db):
    async with declaring(db) as renew:
        await renew()
        await renew("changed")
    assert declared_queues(db) == {"changed": 53}
