"""The service's transactions release their locks in time, whatever happens to their process."""

import asyncio
import time
from functools import partial

import pytest
from psycopg.conninfo import make_conninfo

from supervisor.core.db.connections import link, shared_links
from supervisor.core.db.queries import sessions as sessions_sql
from supervisor.core.db.queries import worker as worker_sql
from supervisor.errors import DatabaseUnavailable
from tests.support.database import Database
from tests.support.queue import reap
from tests.support.waiting import wait_until_async

NOBODY = "host=127.0.0.1 port=1"


async def test_a_recovery_that_is_cut_off_in_the_middle_does_not_keep_its_session_locked(
    db: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The reaper skips locked sessions, so the jobs of that worker would stay running as long as the lock is held."""
    monkeypatch.setattr(link, "IDLE_MS", 300)
    one = link.Link(db.conninfo, name="cut off", statement_timeout_s=60, connect_timeout_s=5)
    await one.call(
        lambda conn: sessions_sql.open_session(conn, "supervisor", session=7, parent=1, name="w", lease_s=0.01)
    )
    silent = asyncio.Event()

    async def stops(conn: worker_sql.Connection) -> None:
        await conn.execute("select from supervisor.session where id = 7 for update")
        silent.set()
        await asyncio.Event().wait()

    stopped = asyncio.ensure_future(one.call(lambda conn: link.in_transaction(conn, stops)))
    await silent.wait()
    reaper = db.connect()
    await wait_until_async(lambda: len(reap(reaper)) == 1, 10, "it is reaped")
    stopped.cancel()
    with pytest.raises((asyncio.CancelledError, DatabaseUnavailable)):
        await stopped
    await one.close()


def connections(db: Database, name: str) -> int:
    found = db.value(
        "select count(*)::int from pg_stat_activity where datname = current_database() and application_name = %s",
        [name],
    )
    assert isinstance(found, int)
    return found


def shared(db: Database, name: str, *, most: int = 3, kept_s: float = 0.0) -> shared_links.SharedLinks:
    return shared_links.SharedLinks(
        lambda: link.Link(db.conninfo, name=name, statement_timeout_s=15, connect_timeout_s=5),
        max_links=most, kept_s=kept_s,
    )  # fmt: skip


async def sleep(conn: worker_sql.Connection, seconds: float = 0.2) -> None:
    await conn.execute("select pg_sleep(%s)", (seconds,))


async def test_callers_share_as_many_connections_as_are_in_use_and_one_when_it_is_quiet(db: Database) -> None:
    few = shared(db, "few")
    await asyncio.gather(*(few.call(sleep) for _ in range(8)))
    assert 1 <= connections(db, "few") <= 3
    for _ in range(3):
        await few.call(lambda conn: sleep(conn, 0))
    await wait_until_async(lambda: connections(db, "few") == 1, 10, "one is left")
    await few.close()
    await wait_until_async(lambda: connections(db, "few") == 0, 10, "none is left")


async def test_on_a_slow_event_loop_the_wait_for_a_free_connection_is_still_a_moment(db: Database) -> None:
    """The renewal of leases begins with this wait."""
    few = shared(db, "slow")
    await few.call(lambda conn: sleep(conn, 0))
    busy = asyncio.ensure_future(few.call(lambda _: asyncio.Event().wait()))
    await wait_until_async(lambda: few.free() is None, 10)
    waiting, turns = asyncio.ensure_future(few.wait_for_free_link()), 0
    while not waiting.done():
        time.sleep(0.1)
        turns += 1
        await asyncio.sleep(0)
    assert turns <= 6
    busy.cancel()
    await asyncio.gather(busy, return_exceptions=True)
    await few.close()


async def test_where_no_further_connection_is_to_be_had_callers_take_turns(db: Database) -> None:
    """When the server accepts no more connections, the open ones are still used."""
    addresses = [db.conninfo, NOBODY, NOBODY]

    def make() -> link.Link:
        return link.Link(addresses.pop(0), name="turns", statement_timeout_s=15, connect_timeout_s=1)

    few = shared_links.SharedLinks(make, max_links=3)
    await few.call(lambda conn: sleep(conn, 0))
    await asyncio.gather(*(few.call(sleep) for _ in range(4)))
    assert len(addresses) < 2  # another one was tried
    assert connections(db, "turns") == 1
    await few.close()


async def test_a_priority_link_never_waits_for_a_busy_shared_connection(db: Database) -> None:
    few = shared(db, "others", most=1)
    own = link.Link(db.conninfo, name="rider", statement_timeout_s=15, connect_timeout_s=5)
    rider = shared_links.PriorityLink(own, few, max_wait_s=5, kept_s=0.0)
    await few.call(lambda conn: sleep(conn, 0))
    await rider.call(lambda conn: sleep(conn, 0))
    assert connections(db, "rider") == 0
    held = asyncio.ensure_future(few.call(lambda conn: sleep(conn, 60)))
    await asyncio.sleep(0)
    await rider.call(lambda conn: sleep(conn, 0))
    assert connections(db, "rider") == 1
    held.cancel()
    await asyncio.wait({held})
    await few.call(lambda conn: sleep(conn, 0))
    await rider.call(lambda conn: sleep(conn, 0))
    await wait_until_async(lambda: connections(db, "rider") == 0, 10, "its own is closed")
    await few.close()


async def test_a_priority_link_applies_its_own_timeout_to_a_shared_connection(db: Database) -> None:
    few = shared(db, "silent", most=1)
    own = link.Link(db.conninfo, name="patient", statement_timeout_s=15, connect_timeout_s=5)
    rider = shared_links.PriorityLink(own, few, max_wait_s=0.2)
    await few.call(lambda conn: sleep(conn, 0))
    with pytest.raises(DatabaseUnavailable, match=r"no answer within 0\.2 s"):
        await rider.call(lambda conn: sleep(conn, 30))
    await rider.call(lambda conn: sleep(conn, 0))
    await rider.close()
    await few.close()


async def test_callers_take_turns_in_their_order_even_if_some_are_cancelled(db: Database) -> None:
    one = link.Link(db.conninfo, name="turns", statement_timeout_s=15, connect_timeout_s=5)
    served: list[int] = []

    async def work(number: int, conn: worker_sql.Connection) -> None:
        served.append(number)
        await conn.execute("select")
        served.append(number)

    async def first() -> None:
        await one.call(partial(work, 0))
        calls[2].cancel()  # its turn has just come

    calls = [asyncio.create_task(first()), *(asyncio.create_task(one.call(partial(work, n))) for n in range(1, 5))]
    await asyncio.sleep(0)
    calls[1].cancel()
    await asyncio.wait([*calls, asyncio.create_task(one.close())], timeout=30)
    assert served == [0, 0, 3, 3, 4, 4]
    assert [call.cancelled() for call in calls] == [False, True, True, False, False]
    assert not one.busy
    assert not one.open


@pytest.mark.parametrize("cancelled", [False, True])
async def test_a_missed_deadline_is_an_outage_unless_the_caller_was_cancelled_too(
    db: Database, cancelled: bool
) -> None:
    one = link.Link(db.conninfo, name="late", statement_timeout_s=15, connect_timeout_s=5)

    async def work(conn: worker_sql.Connection) -> None:
        try:
            await asyncio.Event().wait()
        finally:
            if cancelled:
                calling.cancel()

    calling = asyncio.create_task(one.call(work, max_wait_s=0.01))
    with pytest.raises(asyncio.CancelledError if cancelled else DatabaseUnavailable):
        await calling
    assert calling.cancelling() == cancelled
    assert not one.open


async def test_an_urgent_call_whose_login_is_refused_waits_briefly_for_a_shared_connection(db: Database) -> None:
    """Otherwise a busy parent cannot renew its leases after a password change, and interrupts its jobs."""
    few, release = shared(db, "last", most=1), asyncio.Event()
    outdated = make_conninfo(db.conninfo, password="outdated")
    own = link.Link(outdated, name="refused", statement_timeout_s=15, connect_timeout_s=30)
    await few.call(lambda conn: sleep(conn, 0))
    held = asyncio.create_task(few.call(lambda _: release.wait()))
    urgent = asyncio.create_task(shared_links.PriorityLink(own, few, max_wait_s=60).call(lambda conn: sleep(conn, 0)))
    await wait_until_async(lambda: own.fault, 30, "the login is refused")
    with pytest.raises(DatabaseUnavailable, match="refuses the password"):
        await shared_links.PriorityLink(own, few, max_wait_s=0.05).call(sleep)
    assert few.open_count == 1
    release.set()
    await asyncio.gather(held, urgent)
    await few.close()
