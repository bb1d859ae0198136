"""A Citus cluster in a new database, on servers that run already. The bench of shards and tests/citus use it.

The servers must trust each other and this machine, and reach each other under the given addresses.
deploy/compose/citus.yaml has such servers.
"""

import os
import secrets
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from itertools import count
from typing import Any, Final

import psycopg
from psycopg.conninfo import conninfo_to_dict, make_conninfo

from supervisor import node_of

SETTING: Final = "TEST_CITUS_URLS"
LOCAL: Final = "set citus.enable_ddl_propagation = off"


@dataclass(frozen=True, slots=True)
class Member:
    """One server: the addresses of the cluster's database for a superuser, and for the ordinary role that owns it."""

    admin: str
    url: str

    @property
    def place(self) -> tuple[str, int]:
        """The host and the port."""
        given = conninfo_to_dict(self.url)
        return str(given["host"]), int(given.get("port") or 5432)

    def run(self, *statements: str, admin: bool = False) -> list[tuple[Any, ...]]:
        """Send the statements in one session, each in its own transaction. Return the rows of the last."""
        with psycopg.connect(self.admin if admin else self.url, autocommit=True) as conn:
            done = [conn.execute(statement.encode()) for statement in statements][-1]
            return done.fetchall() if done.description else []

    def tenants(self) -> Iterator[int]:
        """The tenants whose orders are on this server."""
        with psycopg.connect(self.url, autocommit=True) as conn:
            yield from (tenant for tenant in count(1) if node_of(conn, "orders", tenant).is_here)


def named_servers(least: int) -> list[str]:
    """The addresses in the setting. Raises SystemExit if there are fewer than *least*."""
    urls = os.environ.get(SETTING, "").split()
    if len(urls) < least:
        raise SystemExit(
            f"{SETTING} has {len(urls)} addresses. It needs those of {least} Citus servers for a superuser, with "
            "spaces between them. deploy/compose/citus.yaml starts such servers"
        )
    return urls


@contextmanager
def cluster(urls: Sequence[str]) -> Iterator[list[Member]]:
    """Yield the coordinator and its nodes. They have the distributed table `orders (tenant, note)`.

    The database and its owner have one name. At the end they are dropped, with all roles whose names begin with it.
    """
    name = f"shards_{secrets.token_hex(4)}"
    members = [Member(make_conninfo(url, dbname=name), make_conninfo(url, dbname=name, user=name)) for url in urls]
    with ExitStack() as made:
        for url, member in zip(urls, members, strict=True):
            server = Member(url, url)
            server.run(LOCAL, f"create role {name} login createrole")
            made.callback(_drop, server, name)
            server.run(LOCAL, f"create database {name} owner {name}")
            member.run("create extension citus", admin=True)
        coordinator, *nodes = members
        coordinator.run(
            "select citus_set_coordinator_host('{}', {})".format(*coordinator.place),
            *("select citus_add_node('{}', {})".format(*node.place) for node in nodes),
            admin=True,
        )
        coordinator.run(
            "create table orders (tenant bigint not null, note text not null)",
            "select create_distributed_table('orders', 'tenant', shard_count => 6)",
        )
        yield members


def _drop(server: Member, name: str) -> None:
    for (prepared,) in server.run(f"select gid from pg_prepared_xacts where database = '{name}'"):
        Member(make_conninfo(server.admin, dbname=name), "").run(f"rollback prepared '{prepared}'", admin=True)
    server.run(LOCAL, f"drop database if exists {name} with (force)")
    for (role,) in server.run(f"select rolname from pg_roles where starts_with(rolname, '{name}')"):
        server.run(LOCAL, f"drop role {role}")
