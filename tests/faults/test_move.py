"""A database moves to a newer server by logical replication, as docs/postgresql.md describes."""

import asyncio
import subprocess

import pytest
from psycopg import sql

from supervisor.tools.doctor import Level
from tests.doctor.conftest import Patient
from tests.support import logins
from tests.support.arrivals import ground
from tests.support.brokers import Nats
from tests.support.database import Database
from tests.support.logical import db, logical_servers  # noqa: F401
from tests.support.pages import examples
from tests.support.service import Service
from tests.support.waiting import wait_until

RELATIONS = "select relname, relfilenode from pg_class where relnamespace = 'supervisor'::regnamespace order by 1"
ORDERS = """
select supervisor.enqueue('order', jsonb_build_object('n', n, 'customer', n %% 20, 'topic', 'shipped'))
  from generate_series(%s::int, %s::int) n"""
EFFECTS = "select count(*) from ledger where effect like %s"
EXPIRED = (
    "select (select count(*) from supervisor.history_20200101) + (select count(*) from supervisor.outbox_sent_20200101)"
)


@pytest.fixture
def broker_url(tmp_path):
    broker = Nats(tmp_path)
    broker.start()
    asyncio.run(ground(broker, "shipped").open())
    yield broker.url
    broker.stop()


def dump_into(old, new, *options):
    dump = subprocess.check_output([new.server.program("pg_dump"), *options, old.server.superuser_conninfo(old.name)])
    psql = [new.server.program("psql"), "-Xq", "-v", "ON_ERROR_STOP=1", new.server.superuser_conninfo(new.name)]
    subprocess.run(psql, input=dump, check=True, stdout=subprocess.DEVNULL)


def begin_a_day_without_partitions(old):
    """Leave only expired partitions, as if the days of all others had passed."""
    for (name,) in old.rows("select relname from pg_class where relname ~ '^(history|outbox_sent)_[0-9]+$'"):
        old.execute(f"drop table supervisor.{name}")
    for table in ("history", "outbox_sent"):
        day = f"supervisor.{table}_20200101"
        old.execute(
            f"create table {day} partition of supervisor.{table} for values from ('2020-01-01Z') to ('2020-01-02Z')"
        )
        old.execute(f"alter table {day} replica identity full")


@pytest.mark.timeout(300)
@pytest.mark.pg("15", "18")
@pytest.mark.parametrize("via_root", [False, pytest.param(True, marks=pytest.mark.slow)])
def test_a_move_loses_no_effect_and_repeats_none(db, logical_servers, broker_url, via_root):  # noqa: F811
    def supervisor(database, **settings):
        return Service(
            database, handlers="tests.faults.move_handlers", processes=1, roles=logins.OWNER, keep_payload=True,
            outbox_url=broker_url, consume_url=broker_url, consume="shipped=invoice", consumer="billing", **settings,
        )  # fmt: skip

    old, new = db, Database.create(logical_servers.get(max("18", db.server.version)), migrated=False)
    new.execute("drop table if exists effects")
    old.execute("create table ledger (id uuid primary key default gen_random_uuid(), effect text)")
    begin_a_day_without_partitions(old)
    relations = old.rows(RELATIONS)
    dump_into(old, new, "--schema-only", "--no-acl")
    new.execute("alter table supervisor.history add primary key (id, finished_at)")
    old.server.execute(
        f"create publication move for all tables with (publish_via_partition_root = {via_root})", old.name
    )
    Patient(old).finds("ddl", Level.WARNING, "primary key")
    Patient(old).sees_nothing("ddl", Level.WARNING, runtime_ddl=False)
    old.server.execute("select pg_create_logical_replication_slot('move', 'pgoutput')", old.name)
    source = sql.quote(old.server.superuser_conninfo(old.name))
    new.server.execute("alter system set wal_retrieve_retry_interval = '100ms'")
    new.server.reload()
    new.server.execute(
        f"create subscription move connection {source} publication move with (create_slot = false)", new.name
    )
    try:
        with supervisor(old, runtime_ddl=False) as first:
            first.wait_ready()
            old.execute(ORDERS, [0, 59])
            old.wait_for(EFFECTS, 54, 90, ["invoiced%"])
            new.wait_for("select bool_and(srsubstate = 'r') from pg_subscription_rel", True, 120)
        old.execute("update supervisor.history set finished_at = '2020-01-01 12:00Z'")
        old.execute("update supervisor.outbox_sent set sent_at = '2020-01-01 12:00Z'")
        assert old.value(EXPIRED) >= 150
        with supervisor(old, runtime_ddl=False):
            old.wait_for(EXPIRED, 0, 90)
            old.execute(ORDERS, [60, 119])
            wait_until(lambda: old.value(EFFECTS, ["shipped%"]) > 60, 60)
        assert old.rows(RELATIONS) == relations
        old.execute(
            """select supervisor.publish('shipped', '{"n": -1}'); insert into ledger (effect) values ('last')"""
        )
        new.wait_for(EFFECTS, 1, 60, ["last"])
        assert new.value("select apply_error_count + sync_error_count from pg_stat_subscription_stats") == 0
        assert new.value(EXPIRED) == 0
    finally:
        new.server.execute("drop subscription move", new.name)

    new.execute("alter table supervisor.history drop constraint history_pkey")
    Patient(new).is_cured_of("sequences", Level.PROBLEM, "job_id_seq")
    [copy_sequences] = examples("postgresql.md", __file__)
    for (statement,) in old.rows(copy_sequences.code):
        new.execute(statement)
    Patient(new).finds("sequences", Level.OK)
    ticks = new.value(EFFECTS, ["tick%"])
    with supervisor(new) as moved:
        moved.wait_ready()
        new.execute("select supervisor.signal('moved')")
        new.execute(ORDERS, [120, 139])
        new.wait_for(EFFECTS, 141, 120, ["invoiced%"])
        wait_until(lambda: new.value(EFFECTS, ["tick%"]) > ticks > 0, 60)
    assert [new.value(EFFECTS, [effect]) for effect in ("reserved%", "shipped%")] == [140, 140]
    assert new.rows("select effect from ledger group by 1 having count(*) > 1") == []
    new.drop()
