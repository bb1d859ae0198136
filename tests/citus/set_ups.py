"""What `migrate`, the service, the doctor and `node_of` do in each set-up of Citus."""

import asyncio
import json
import os
import subprocess
import sys
from collections.abc import Callable
from functools import partial

import asyncpg
import psycopg
import pytest
from psycopg.conninfo import conninfo_to_dict, make_conninfo
from psycopg_pool import AsyncConnectionPool

from bench.tools.citus import Member
from supervisor import CitusNode, enqueue, node_connection, node_of
from supervisor.core.db.schema import roles
from supervisor.core.db.schema.citus import drop_queue_sql
from supervisor.core.db.schema.migrate import migrate
from supervisor.core.db.schema.script import script
from supervisor.core.runtime import exit_codes
from supervisor.errors import CitusUnsupported, NodeUnknown, SchemaMissing
from tests.support.service import ROOT

EAGER = "-c citus.enable_schema_based_sharding=on -c citus.use_citus_managed_tables=on"
PREPARED = "select exists (select from pg_dist_transaction where xmin = '{}')"


def command(server: Member, *words: str) -> subprocess.CompletedProcess[str]:
    env = {**os.environ, "SUPERVISOR_DATABASE_URL": server.url, "SUPERVISOR_HEALTH_PORT": "0"}
    line = [sys.executable, "-m", "supervisor", *words]
    return subprocess.run(line, cwd=ROOT, env=env, capture_output=True, text=True, timeout=60, check=False)


def doctor(server: Member) -> list[str]:
    findings = json.loads(command(server, "doctor", "--json").stdout)["findings"]
    return [f"{one['level']}: {one['what']} -> {one['remedy']}" for one in findings if one["check"] == "citus"]


def owner(server: Member) -> str:
    return str(conninfo_to_dict(server.url)["user"])


def has_schema(server: Member, schema: str) -> bool:
    return server.run(f"select 1 from pg_namespace where nspname = '{schema}'") != []


def is_two_phase(coordinator: Member, tenant: int, *statements: str) -> bool:
    """Whether Citus has prepared the node's part of a transaction that also writes an order."""
    with psycopg.connect(coordinator.url) as conn:
        conn.execute("insert into orders values (%s, '')", [tenant])
        for statement in statements:
            conn.execute(statement.encode())
        [(xid,)] = conn.execute("select pg_current_xact_id()::xid").fetchall()
    return coordinator.run(PREPARED.format(xid), admin=True) == [(True,)]


def by_command(server: Member, schema: str) -> None:
    migrate(server.url, schema, role_prefix=f"{owner(server)}_{schema}")


def by_sql(server: Member, schema: str) -> None:
    server.run(script(schema, role_prefix=f"{owner(server)}_{schema}"))


def by_printed_roles(server: Member, schema: str) -> None:
    migrate(server.url, schema)
    server.run(roles.script(schema, f"{owner(server)}_{schema}"))


def django(server: Member, *words: str) -> None:
    given = conninfo_to_dict(server.url)
    database = {key.upper(): given.get(key, "") for key in ("host", "port", "user", "password")}
    database |= {"ENGINE": "django.db.backends.postgresql", "NAME": given["dbname"]}
    program = (
        "import django, django.conf, django.core.management as management\n"
        f"django.conf.settings.configure(DATABASES={{'default': {database!r}}}, INSTALLED_APPS=['supervisor.django'])\n"
        f"django.setup(); management.call_command(*{words!r})"
    )
    subprocess.run([sys.executable, "-c", program], cwd=ROOT, check=True, timeout=60)


@pytest.mark.parametrize("install", [by_command, by_sql, by_printed_roles])
def test_each_server_gets_a_queue_of_its_own(
    members: list[Member], tenant: int, schema: str, install: Callable[[Member, str], None]
) -> None:
    for number, server in enumerate(members):
        assert not has_schema(server, schema)
        install(Member(server.admin, make_conninfo(server.url, options=EAGER)), schema)
        server.run(f"select {schema}.enqueue('kind{number}', '{{}}')")

    assert [one.run(f"select kind from {schema}.job") for one in members] == [[("kind0",)], [("kind1",)], [("kind2",)]]
    assert is_two_phase(members[0], tenant, f"select {schema}.enqueue('mail', '{{}}')")


def test_django_installs_and_removes_only_the_queue_of_its_server(
    coordinator: Member, node: Member, tenant: int, schema: str
) -> None:
    django(coordinator, "migrate")
    assert not has_schema(node, schema)
    assert is_two_phase(coordinator, tenant, f"delete from {schema}.job")
    migrate(node.url, schema)

    django(coordinator, "migrate", "supervisor", "zero")

    assert [has_schema(coordinator, schema), has_schema(node, f"{schema}_citus")] == [False, False]
    assert has_schema(node, schema)


def test_tables_after_the_sql_are_distributed_as_before(coordinator: Member, node: Member, schema: str) -> None:
    """Alembic runs all of an application's migrations in one transaction."""
    coordinator.run("begin", script(schema), "alter table orders add column later int default 7", "commit")
    assert node.run("select later from orders limit 0") == []
    coordinator.run("alter table orders drop column later")


def test_a_write_to_any_table_of_the_queue_commits_in_two_phases(coordinator: Member, tenant: int, schema: str) -> None:
    migrate(coordinator.url, schema)
    tables = coordinator.run(
        f"select relname from pg_class where relnamespace = '{schema}'::regnamespace and relkind in ('r', 'p') "
        "and not relispartition and relname <> 'migration'"
    )
    assert not is_two_phase(coordinator, tenant)
    assert [one for (one,) in tables if not is_two_phase(coordinator, tenant, f"delete from {schema}.{one}")] == []
    add = f"select {schema}.enqueue('mail', '{{}}')"
    assert is_two_phase(coordinator, tenant, "savepoint s", add, "rollback to s", add)
    assert is_two_phase(coordinator, tenant, "select count(*) from orders", add, "update orders set note = ''")


def test_a_producer_needs_no_right_for_two_phases(coordinator: Member, tenant: int, schema: str) -> None:
    by_command(coordinator, schema)
    login = f"{owner(coordinator)}_shop"
    coordinator.run(f"create role {login} login", f"grant insert on orders to {login}", admin=True)
    coordinator.run(f"grant {owner(coordinator)}_{schema}_producer to {login}", admin=True)
    shop = Member(coordinator.admin, make_conninfo(coordinator.url, user=login))
    assert is_two_phase(shop, tenant, f"select {schema}.enqueue('mail', '{{}}')")


def test_the_doctor_names_the_traps_of_a_coordinator(coordinator: Member, node: Member, schema: str) -> None:
    migrate(coordinator.url, schema)
    [limit] = doctor(coordinator)
    assert limit.startswith("warning: the queue is on a Citus coordinator")

    coordinator.run(f"alter table {schema}.signal disable trigger two_phase")
    assert doctor(coordinator)[0].startswith("problem: this Citus coordinator commits a node's rows before")
    migrate(coordinator.url, schema)
    assert doctor(coordinator) == [limit]

    coordinator.run(f"create table notes (job bigint references {schema}.job)")
    remedy = doctor(coordinator)[0].split("`")[1]
    coordinator.run(remedy)
    assert doctor(coordinator) == [limit]

    assert doctor(node)[0].startswith("problem: this Citus node has no queue")
    with psycopg.connect(node.url) as conn, pytest.raises(SchemaMissing):
        enqueue(conn, "mail", {})


def test_the_doctor_sees_a_producer_on_the_wrong_node(members: list[Member], tenant: int, schema: str) -> None:
    _, node, other = members
    migrate(node.url, schema)
    with psycopg.connect(node.url, application_name="shop") as conn:

        def order(tenant: int) -> None:
            conn.execute("insert into orders values (%s, '')", [tenant])
            enqueue(conn, "mail", {})
            conn.commit()

        order(tenant)
        assert doctor(node) == ["ok: the queue is local to this Citus node -> "]
        order(next(other.tenants()))
        [found] = doctor(node)
    assert found.startswith("warning: sessions of this node have used rows on {}:{} (1 of shop)".format(*other.place))


def test_tables_that_citus_manages_are_refused(coordinator: Member, schema: str) -> None:
    migrate(coordinator.url, schema)
    coordinator.run(f"select citus_add_local_table_to_metadata('{schema}.signal')")
    cause = f"Citus manages these tables of schema {schema}: signal"

    for words in (["run", "--handlers", "tests.citus.handlers"], ["migrate"]):
        done = command(coordinator, *words)
        assert done.returncode == exit_codes.CONFIG
        assert cause in " ".join(done.stderr.split())
    [found] = doctor(coordinator)
    assert found.startswith(f"problem: {cause} -> The queue needs ordinary tables")


def test_a_distributed_schema_is_refused(coordinator: Member, schema: str) -> None:
    coordinator.run("set citus.enable_schema_based_sharding = on", f"create schema {schema}")
    with pytest.raises(CitusUnsupported, match="is a distributed schema"):
        migrate(coordinator.url, schema)


def test_a_node_refuses_a_schema_with_copied_functions(coordinator: Member, node: Member, schema: str) -> None:
    coordinator.run(f"create schema {schema}", f"create function {schema}.wake() returns int return 1")
    with pytest.raises(CitusUnsupported, match="holds copies of the functions"):
        migrate(node.url, schema)
    assert "only holds copies" in doctor(node)[0]


def test_a_schema_from_the_coordinator_holds_separate_queues(coordinator: Member, node: Member, schema: str) -> None:
    coordinator.run(f"create schema {schema}")
    migrate(coordinator.url, schema)
    migrate(node.url, schema)
    coordinator.run(drop_queue_sql(schema))
    assert not has_schema(coordinator, schema)
    assert node.run(f"select count(*) from {schema}.job") == [(0,)]


def test_the_node_of_a_tenant_has_its_rows(members: list[Member]) -> None:
    coordinator, *nodes = members
    coordinator.run("delete from orders", "insert into orders select n, '' from generate_series(1, 12) n")
    shards = coordinator.run("select shard_name, nodeport from citus_shards where table_name = 'orders'::regclass")
    for name, port in shards:
        [holder] = [one for one in nodes if one.place[1] == port]
        for (tenant,) in holder.run("set citus.enable_manual_changes_to_shards = on", f"select tenant from {name}"):
            for asked in members:
                with psycopg.connect(asked.url) as conn:
                    assert node_of(conn, "orders", tenant) == CitusNode(*holder.place, asked is holder)


def test_node_connection_puts_each_job_beside_its_row(members: list[Member], schema: str) -> None:
    coordinator, *workers = members
    nodes = {one.place: partial(psycopg.connect, one.url) for one in workers}
    coordinator.run("delete from orders")
    with psycopg.connect(coordinator.url, autocommit=True) as asked:
        for one in workers:
            migrate(one.url, schema, database_name=f"node{one.place[1]}")
            tenant = next(one.tenants())
            with node_connection(asked, nodes, "orders", tenant) as conn:
                conn.execute("insert into orders values (%s, '')", [tenant])
                added = enqueue(conn, "k", schema=schema)
            assert one.run(f"select id from {schema}.job") == [(added.id,)]
            assert one.run(f"select count(*) from orders where tenant = {tenant}") == [(1,)]


def test_node_connection_rejects_a_missing_or_wrong_entry(members: list[Member], node: Member, tenant: int) -> None:
    wrong = [{node.place: partial(psycopg.connect, one.url)} for one in members if one is not node]
    with psycopg.connect(node.url, autocommit=True) as asked:
        for nodes in ({}, *wrong):
            cause = "leads to another server" if nodes else "Add this key"
            with pytest.raises(NodeUnknown, match=cause), node_connection(asked, nodes, "orders", tenant):
                pytest.fail("the block ran")


async def test_node_connection_takes_async_pools(coordinator: Member, node: Member, tenant: int) -> None:
    async with (
        AsyncConnectionPool(node.url, open=False) as right,
        AsyncConnectionPool(coordinator.url, open=False) as wrong,
        wrong.connection() as asked,
    ):
        async with node_connection(asked, {node.place: right.connection}, "orders", tenant) as conn:
            assert conn.info.port == node.place[1]
        with pytest.raises(NodeUnknown, match="leads to another server"):
            async with node_connection(asked, {node.place: wrong.connection}, "orders", tenant):
                pytest.fail("the block ran")


def test_node_of_takes_async_connections(node: Member, tenant: int) -> None:
    async def ask() -> CitusNode:
        host, port = node.place
        conn = await asyncpg.connect(host=host, port=port, user=owner(node), database=owner(node))
        try:
            return await node_of(conn, "orders", tenant)
        finally:
            await conn.close()

    assert asyncio.run(ask()) == CitusNode(*node.place, True)


def test_node_of_finds_a_distributed_schema_and_refuses_other_tables(members: list[Member]) -> None:
    members[0].run("create table plans (id int)", "select create_reference_table('plans')", "create table own (id int)")
    members[0].run("set citus.enable_schema_based_sharding = on", "create schema acme", "create table acme.t (id int)")
    [place] = members[0].run("select nodename, nodeport from citus_shards where table_name = 'acme.t'::regclass")
    with psycopg.connect(members[0].url) as conn:
        assert node_of(conn, "acme.t") == CitusNode(*place, False)
        for table, tenant, reason in [
            ("orders", None, "distributed by a column"),
            ("acme.t", 1, "no distribution column"),
            ("plans", 1, "3 servers have a copy"),
            ("own", 1, "no distributed table"),
            ("nothing", 1, "no distributed table"),
        ]:
            with pytest.raises(NodeUnknown, match=reason):
                node_of(conn, table, tenant)
