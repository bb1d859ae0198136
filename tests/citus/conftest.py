"""One cluster of three servers for all tests. Each test has a schema name of its own for its queues."""

import itertools
from collections.abc import Iterator

import pytest

from bench.tools.citus import Member, cluster, named_servers

_numbers = itertools.count(1)


@pytest.fixture(scope="session")
def members() -> Iterator[list[Member]]:
    try:
        urls = named_servers(3)[:3]
    except SystemExit as missing:
        pytest.exit(str(missing), pytest.ExitCode.USAGE_ERROR)
    with cluster(urls) as made:
        made[0].run(
            "create table held (tenant bigint not null, unique (tenant) deferrable initially deferred)",
            "select create_distributed_table('held', 'tenant', colocate_with => 'orders')",
        )
        yield made


@pytest.fixture
def coordinator(members: list[Member]) -> Member:
    return members[0]


@pytest.fixture
def node(members: list[Member]) -> Member:
    return members[1]


@pytest.fixture
def tenant(node: Member) -> int:
    """A tenant of `node` that has no rows yet."""
    node.run("delete from orders", "delete from held")
    return next(node.tenants())


@pytest.fixture
def schema(monkeypatch: pytest.MonkeyPatch) -> str:
    name = f"queue_{next(_numbers)}"
    monkeypatch.setenv("SUPERVISOR_SCHEMA", name)
    return name
