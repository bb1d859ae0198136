"""The success of the blamed jobs ends a quarantine, unless the kind has had another kill within the period."""

import pytest

from supervisor.core.db.queries import isolation as isolation_sql
from tests.support.jobs import enqueue

pytestmark = pytest.mark.anyio

GONE = 10**9
BACKDATE = """
update supervisor.quarantine
   set expires_at = expires_at - %(by)s::interval, blamed_until = blamed_until - %(by)s::interval
"""


async def kill(db, *blamed):
    async with await db.aconnect() as conn:
        await isolation_sql.quarantine_kind(
            conn, "supervisor", kind="feed", cause="crash", period_s=600, left_s=600, blamed=blamed
        )


async def acquits(db):
    async with await db.aconnect() as conn:
        await isolation_sql.acquit_kinds(conn, "supervisor")
        [row] = await isolation_sql.quarantines(conn, "supervisor")
    assert row.is_acquitted == (row.left_s < 0 and row.has_run)
    return row.is_acquitted


async def test_an_unfinished_or_cancelled_job_acquits_nobody(db):
    [job_id] = enqueue(db, "feed")
    await kill(db, GONE, job_id)
    assert not await acquits(db)
    db.execute("select supervisor.cancel_job(%s::bigint[])", [[job_id]])
    assert not await acquits(db)


@pytest.mark.parametrize(("first", "second"), [([], [GONE]), ([GONE], []), ([GONE], [GONE])])
async def test_two_kills_are_evidence(db, first, second):
    await kill(db, *first)
    await kill(db, *second)
    assert not await acquits(db)


@pytest.mark.parametrize(("later", "is_acquitted"), [("300 s", False), ("601 s", True)])
async def test_an_acquitted_kill_counts_for_its_whole_period(db, later, is_acquitted):
    await kill(db, GONE)
    assert await acquits(db)
    db.execute(BACKDATE, {"by": later})

    await kill(db, GONE)

    assert await acquits(db) == is_acquitted


async def test_a_kill_that_the_last_release_has_stored_counts(db):
    await kill(db, GONE)
    db.execute("update supervisor.quarantine set expires_at = expires_at + interval '1 microsecond', has_run = false")
    assert not await acquits(db)
