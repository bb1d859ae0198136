"""The queue's server crashes in the middle of a commit that also has rows of a tenant on a node.

An open transaction on the node has the same key of a deferred unique constraint. So the commit waits there, until the
queue's server has crashed. The set-up "uncured" lacks the triggers: it shows that this crash does split a commit.
"""

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from typing import Any, NamedTuple

import psycopg
import pytest

from bench.tools.citus import Member
from bench.tools.service import BenchService
from supervisor import enqueue, inbox, publish, send, signal
from supervisor.core.db.schema.migrate import migrate
from tests.citus.handlers import WRITES
from tests.support.waiting import wait_until

Conn = psycopg.Connection[Any]
WAITING = "select pid from pg_stat_activity where datname = current_database() and wait_event = 'transactionid'"


class SetUp(NamedTuple):
    queue: Member
    node: Member
    tenant: int
    is_supported: bool

    @contextmanager
    def crashing(self) -> Iterator[None]:
        """Hold up the commit that the block causes, crash the queue's server, and wait until all is decided."""
        with psycopg.connect(self.node.url) as holder:
            holder.execute("insert into held values (%s)", [self.tenant])
            yield
            [(held_up,)] = wait_until(lambda: self.node.run(WAITING), 30, "a commit waits on the node")
            crash(self.queue)
            holder.close()
        doing = f"select 1 from pg_stat_activity where pid = {held_up}"
        wait_until(lambda: not self.node.run(doing), 30, "the node has ended its part")
        self.queue.run("select recover_prepared_transactions()", admin=True)
        wait_until(lambda: not self.node.run("select gid from pg_prepared_xacts"), 30, "nothing is prepared")

    def orders(self) -> int:
        return int(self.node.run(f"select count(*) from orders where tenant = {self.tenant}")[0][0])


def crash(server: Member) -> None:
    """Let a session kill its own process. The server then ends all others, and recovers from its log."""
    with psycopg.connect(server.admin, autocommit=True) as witness, psycopg.connect(server.admin) as conn:
        with pytest.raises(psycopg.OperationalError):
            conn.execute(f"copy (select) to program 'kill -KILL {conn.info.backend_pid}'".encode())
        with pytest.raises(psycopg.OperationalError):
            witness.execute("select pg_sleep(30)")

    def answers() -> bool:
        with suppress(psycopg.OperationalError):
            return server.run("select 1") == [(1,)]
        return False

    wait_until(answers, 60, "the server has recovered")


@pytest.fixture(params=["node", "coordinator", "uncured"])
def set_up(request: pytest.FixtureRequest, coordinator: Member, node: Member, tenant: int, schema: str) -> SetUp:
    queue = node if request.param == "node" else coordinator
    migrate(queue.url, schema)
    if request.param == "uncured":
        queue.run(f"drop function {schema}_citus.two_phase cascade")
    return SetUp(queue, node, tenant, request.param != "uncured")


def note_event(conn: Conn) -> None:
    with inbox(conn, "billing", "event-1") as is_new:
        assert is_new


CALLS: dict[str, Callable[[Conn], object]] = {
    "job": lambda conn: enqueue(conn, "mail", {}),
    "signal": lambda conn: signal(conn, "paid"),
    "message": lambda conn: send(conn, 1, "chat", "hello"),
    "outbox": lambda conn: publish(conn, "orders.placed", {}),
    "inbox": note_event,
}


@pytest.mark.parametrize("table", CALLS)
def test_a_caller_commits_neither_its_row_nor_that_of_the_queue(set_up: SetUp, schema: str, table: str) -> None:
    def commit() -> None:
        with psycopg.connect(set_up.queue.url) as conn:
            for write in WRITES:
                conn.execute(write, [set_up.tenant])
            CALLS[table](conn)

    if table == "message":
        set_up.queue.run(f"select {schema}.enqueue('chat', '{{}}')")
    with ThreadPoolExecutor(1) as pool, set_up.crashing():
        committing = pool.submit(commit)

    assert isinstance(committing.exception(), psycopg.OperationalError)
    assert set_up.queue.run(f"select count(*) from {schema}.{table}") == [(0,)]
    assert set_up.orders() == (0 if set_up.is_supported else 1)


@pytest.mark.parametrize("kind", ["in.transaction", "in.step"])
def test_a_handler_writes_once(set_up: SetUp, schema: str, kind: str) -> None:
    queue = set_up.queue
    with BenchService(queue.url, schema=schema, handlers="tests.citus.handlers", processes=1) as service:
        with set_up.crashing():
            queue.run(f"""select {schema}.enqueue('{kind}', '{{"tenant": {set_up.tenant}}}')""")
        wait_until(lambda: queue.run(f"select status from {schema}.jobs") == [("done",)], 90, "the job is done")

    assert set_up.orders() == (1 if set_up.is_supported else 2)
    assert bool(service.events("citus.one_phase")) is not set_up.is_supported
