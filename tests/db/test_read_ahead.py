"""The search for jobs behind those that a worker cannot start reads a backlog once, in bounded pieces."""

import math
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest

from supervisor.core.db.connections.link import Link
from supervisor.core.model.claims import Lane, Mark, mark_at
from supervisor.service.wire.hand_over_messages import Offer
from supervisor.service.worker.claiming import read_ahead
from supervisor.service.worker.claiming.claim_order import LaneMarks
from supervisor.service.worker.claiming.claim_route import Route
from supervisor.service.worker.claiming.read_ahead import ReadAhead
from supervisor.service.worker.state.claim_plan import ClaimPlan, HeldKinds
from supervisor.service.worker.state.offered_room import OfferedRoom
from tests.support.database import Database
from tests.support.jobs import enqueue

HELD = HeldKinds(frozenset({"render"}), urgent_below=0)
USUAL, URGENT = Lane("default", 0), Lane("default", -1)


@pytest.fixture
def marks() -> LaneMarks:
    made = LaneMarks({"*": 1})
    made.publish([(lane, Mark(mark_at(0), 0)) for lane in (USUAL, URGENT)])
    return made


@pytest.fixture(autouse=True)
def small_pieces(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(read_ahead, "_ROWS", 100)
    monkeypatch.setattr(read_ahead, "LOOKBACK_S", 0.0)
    monkeypatch.setattr(read_ahead, "_REREAD_AFTER_S", math.inf)
    monkeypatch.setattr(read_ahead, "_REWIND_EVERY_S", math.inf)


@asynccontextmanager
async def searching(db: Database, marks: LaneMarks) -> AsyncIterator[ReadAhead]:
    link = Link(db.conninfo, name="t", statement_timeout_s=15, connect_timeout_s=30)
    try:
        yield ReadAhead(link, db.schema, marks)
    finally:
        await link.close()


async def route(search, slots=5, held=HELD, **offer):
    offered = OfferedRoom({})
    offered.update_offer(Offer(**offer))
    return await search.route(ClaimPlan(slots, slots, slots, held=held, slots=slots), offered, offered.left([]))


def lane_of(found):
    [lane] = found.lanes
    return lane


async def to_the_end(search: ReadAhead) -> tuple[Route | None, int]:
    """The result of a search, and the number of its statements."""
    search.note_new_jobs()
    found, statements = None, 0
    while found is None and search.is_due(ClaimPlan(5, 5, 5, held=HELD, slots=5)):
        found, statements = await route(search), statements + 1
    return found, statements


async def test_a_backlog_is_read_once(db: Database, marks: LaneMarks) -> None:
    async with searching(db, marks) as search:
        enqueue(db, "render", count=350)
        assert await to_the_end(search) == (None, 4)
        assert await to_the_end(search) == (None, 1)
        first, *_ = enqueue(db, "mail", count=8)
        found, statements = await to_the_end(search)
        assert found is not None
        assert (lane_of(found), found.lanes[lane_of(found)].id, found.limit, found.skipped, statements) == (
            USUAL,
            first,
            5,
            {"render"},
            1,
        )


async def test_nothing_is_skipped_in_a_more_urgent_lane_except_foreign_kinds(db: Database, marks: LaneMarks) -> None:
    async with searching(db, marks) as search:
        marks.set_foreign_kinds(("theirs",))
        enqueue(db, "theirs", priority=-1)
        [job] = enqueue(db, "render", priority=-1)
        found, _ = await to_the_end(search)
        assert found is not None
        assert (lane_of(found), found.lanes[lane_of(found)].id, found.limit, found.skipped) == (URGENT, job, 1, set())


async def test_a_late_commit_is_found_once_its_notification_moves_the_mark_back(db: Database, marks: LaneMarks) -> None:
    async with searching(db, marks) as search:
        enqueue(db, "render")
        await to_the_end(search)
        [job] = enqueue(db, "mail")
        db.execute("update supervisor.job set run_at = now() - interval '1 minute'")
        assert await to_the_end(search) == (None, 1)
        marks.set_back(USUAL, mark_at(0))
        found, _ = await to_the_end(search)
        assert found is not None
        assert found.lanes[lane_of(found)].id == job


async def test_a_lane_whose_jobs_others_have_taken_does_not_hide_the_next(db: Database, marks: LaneMarks) -> None:
    async with searching(db, marks) as search:
        enqueue(db, "mail")
        search.found_nothing(URGENT)
        assert lane_of(await route(search)) == USUAL


async def test_a_queue_whose_jobs_cannot_be_claimed_does_not_hide_the_next(db: Database, marks: LaneMarks) -> None:
    marks.set_back(Lane("other", 0), mark_at(0))
    async with searching(db, marks) as search:
        for queue in ("default", "other"):
            enqueue(db, "mail", queue=queue)
        search.found_nothing(USUAL)
        assert {lane_of(await route(search)).queue for _ in range(20)} == {"other"}


async def test_a_held_job_is_passed_by_other_queues_but_not_by_less_urgent_jobs_of_its_own(db, marks):
    marks.publish([(Lane(queue, 5), Mark()) for queue in ("default", "other")])
    async with searching(db, marks) as search:
        enqueue(db, "render")
        enqueue(db, "mail", priority=5)
        for _ in range(2):  # the second search begins behind the held job
            assert await to_the_end(search) == (None, 1)
        enqueue(db, "mail", priority=5, queue="other")
        found, _ = await to_the_end(search)
        assert (lane_of(found), found.overtaken_queues) == (Lane("other", 5), ("default",))


@pytest.mark.parametrize("option", ["start_within", "finish_within"])
@pytest.mark.parametrize("priority", [0, 5])
async def test_held_jobs_start_up_to_one_that_is_about_to_expire(db, marks, option, priority):
    marks.set_back(Lane("default", 5), mark_at(0))
    async with searching(db, marks) as search:
        enqueue(db, "render", count=2, **{option: 3600})
        assert await to_the_end(search) == (None, 1)
        enqueue(db, "render", priority=priority, **{option: 1.5})
        enqueue(db, "render", priority=priority)
        found, _ = await to_the_end(search)
        assert (lane_of(found), found.limit, found.skipped, found.would_expire) == (USUAL, 3, set(), True)
        assert await route(search, 2) is None, "without pacing, it would not have had a slot either"


@pytest.mark.parametrize(("passed", "waits_for"), [(20, "_REWIND_EVERY_S"), (350, "_REREAD_AFTER_S")])
async def test_a_late_commit_is_found_without_a_notification(db, marks, monkeypatch, passed, waits_for):
    clock = SimpleNamespace(now=0.0, monotonic=lambda: clock.now)
    monkeypatch.setattr(read_ahead, "time", clock)
    monkeypatch.setattr(read_ahead, waits_for, 1.0)
    monkeypatch.setattr(read_ahead, "_REWIND_ROWS", 50)
    async with searching(db, marks) as search:
        enqueue(db, "render", count=200)
        with (late := db.connect()).transaction():
            late.execute("select supervisor.enqueue('mail')")
            enqueue(db, "render", count=passed)
            await to_the_end(search)
        assert await to_the_end(search) == (None, 1)
        clock.now = 10.0
        assert (await to_the_end(search))[0].limit == 1


@pytest.mark.parametrize("priority", [0, -1])
@pytest.mark.parametrize(("waiting", "coming", "limit"), [(2, 9, 3), (9, 1, 4), (9, 9, None), (9, 0, 5)])
async def test_a_slot_is_kept_for_each_job_whose_process_is_coming(db, marks, priority, waiting, coming, limit):
    enqueue(db, "pdf", count=waiting, priority=priority)
    enqueue(db, "mail", count=9)
    async with searching(db, marks) as search:
        found = await route(search, held=None, room={"pdf": 0}, coming={"pdf": coming})
        assert (found and found.limit) == limit


async def test_a_paused_queue_keeps_no_slots_and_its_cursor_does_not_move(db, marks):
    [job] = enqueue(db, "mail")
    db.execute("insert into supervisor.queue (name, paused_at) values ('default', now())")
    async with searching(db, marks) as search:
        assert await route(search) is None
        db.execute("delete from supervisor.queue")
        assert (await route(search)).lanes[USUAL].id == job
