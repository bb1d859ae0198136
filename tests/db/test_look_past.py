"""The search for jobs behind those that a worker cannot start reads a backlog once, in bounded pieces."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest

from supervisor.db.connections.link import Link
from supervisor.model.claims import Lane, Mark, mark_at
from supervisor.worker.claiming import skipping
from supervisor.worker.claiming.claim_order import LaneMarks
from supervisor.worker.claiming.skipping import Detour, Skipping
from supervisor.worker.pacing import Avoided
from tests.support.database import Database
from tests.support.jobs import enqueue

AVOIDED = Avoided(frozenset({"render"}), urgent_below=0)
USUAL, URGENT = Lane("default", 0), Lane("default", -1)


@pytest.fixture
def marks() -> LaneMarks:
    made = LaneMarks({"*": 1})
    made.publish([(lane, Mark(mark_at(0), 0)) for lane in (USUAL, URGENT)])
    return made


@pytest.fixture(autouse=True)
def small_pieces(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(skipping, "_ROWS", 100)
    monkeypatch.setattr(skipping, "LOOKBACK_S", 0.0)


@asynccontextmanager
async def searching(db: Database, marks: LaneMarks) -> AsyncIterator[Skipping]:
    link = Link(db.conninfo, name="t", statement_timeout_s=15, connect_timeout_s=30)
    try:
        yield Skipping(link, db.schema, marks)
    finally:
        await link.close()


async def to_the_end(search: Skipping) -> tuple[Detour | None, int]:
    """The result of a search, and the number of its statements."""
    search.again()
    found, statements = None, 0
    while found is None and search.is_due(AVOIDED):
        found, statements = await search.search(AVOIDED, 5), statements + 1
    return found, statements


async def test_a_backlog_is_read_once(db: Database, marks: LaneMarks) -> None:
    async with searching(db, marks) as search:
        enqueue(db, "render", count=350)
        assert await to_the_end(search) == (None, 4)
        assert await to_the_end(search) == (None, 1)
        first, *_ = enqueue(db, "mail", count=8)
        found, statements = await to_the_end(search)
        assert found is not None
        assert (found.lane, found.mark.id, found.limit, found.skipped, statements) == (USUAL, first, 5, ("render",), 1)


async def test_nothing_is_skipped_in_a_more_urgent_lane_except_foreign_kinds(db: Database, marks: LaneMarks) -> None:
    async with searching(db, marks) as search:
        marks.leave_to_others(("theirs",))
        enqueue(db, "theirs", priority=-1)
        [job] = enqueue(db, "render", priority=-1)
        found, _ = await to_the_end(search)
        assert found is not None
        assert (found.lane, found.mark.id, found.limit, found.skipped) == (URGENT, job, 1, ("theirs",))


async def test_a_late_commit_is_found_once_its_notification_moves_the_mark_back(db: Database, marks: LaneMarks) -> None:
    async with searching(db, marks) as search:
        await to_the_end(search)
        [job] = enqueue(db, "mail")
        db.execute("update supervisor.job set run_at = now() - interval '1 minute'")
        assert await to_the_end(search) == (None, 1)
        marks.set_back(USUAL, mark_at(0))
        found, _ = await to_the_end(search)
        assert found is not None
        assert found.mark.id == job


async def test_a_lane_whose_jobs_cannot_be_claimed_does_not_hide_the_next(db: Database, marks: LaneMarks) -> None:
    async with searching(db, marks) as search:
        for priority in (-1, 0):
            enqueue(db, "mail", priority=priority)
        search.found_nothing(URGENT)
        found = await search.search(AVOIDED, 5)
        assert found is not None
        assert found.lane == USUAL
