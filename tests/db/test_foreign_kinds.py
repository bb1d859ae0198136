"""Kinds that other supervisors run: their jobs are left alone, and cost a claim nothing."""

import json
from types import SimpleNamespace
from typing import Any, cast

import pytest

from supervisor.core.db.arrays import numbers, quoted
from supervisor.core.db.connections.link import Link
from supervisor.core.db.queries.parent import find_leased_runs, sweep_ended_sessions
from supervisor.core.db.statements import statement
from supervisor.core.model.claims import Lane, Mark, epoch_us
from supervisor.service.parent.dispatch.own_marks import OwnMarks
from supervisor.service.worker.claiming.claim_order import LaneMarks
from tests.db.shared import own_db, shares_db
from tests.support.database import Database
from tests.support.queue import Holder, close_session, stored
from tests.support.queues import limit

pytestmark = shares_db

DEFAULT, SUSPECTS = Lane("default", 0), Lane("default", 1000)
THEIRS = ("theirs",)
BACKLOG = 100_000


@pytest.fixture
def link(db: Database) -> Link:
    """A connection that goes with the test's loop and its database."""
    return Link(db.conninfo, name="test", statement_timeout_s=30, connect_timeout_s=5)


def add(db: Database, *kinds: str, ago: str = "1 min", queue: str = "default", priority: int = 0) -> list[int]:
    """Jobs of these kinds, a millisecond apart."""
    rows = db.rows(
        "insert into supervisor.job (kind, queue, priority, run_at)"
        " select kind, %s, %s, clock_timestamp() - %s::interval + n * interval '1 ms'"
        " from unnest(%s::text[]) with ordinality as k (kind, n) order by n returning id",
        [queue, priority, ago, list(kinds)],
    )
    return [row[0] for row in rows]


def low_water(db: Database, lane: Lane = DEFAULT, foreign: tuple[str, ...] = THEIRS) -> tuple[bool, float | None, int]:
    """Whether a job is due, seconds to the next later one, and the id at the mark (0: there is none)."""
    [row] = db.connect().execute(
        statement("low_water", "supervisor"),
        {
            "queues": quoted([lane.queue]), "priorities": numbers([lane.priority]), "mark_at": quoted([Mark().at]),
            "mark_id": numbers([0]), "lookback_s": 1.0, "foreign": quoted(foreign),
        },
    ).fetchall()  # fmt: skip
    return row[3], row[4], row[2]


def claim(worker: Holder, marks: LaneMarks) -> list[int]:
    """Claim up to ten jobs as a worker with these marks does."""
    lanes, where, lookback_s = marks.plan()
    found = worker.claim(
        10, lanes=lanes, marks=dict(zip(lanes, where, strict=True)), lookback_s=lookback_s, foreign=marks.foreign
    )
    marks.update_from_reply(lanes, found.answer(lanes), lookback_s)
    return found.ids


def test_a_claim_takes_its_own_jobs_and_those_of_kinds_that_nobody_runs(db: Database) -> None:
    theirs, own, nobodys, more = add(db, "theirs", "own", "nobodys", "theirs")
    worker = Holder(db)
    found = worker.claim(10, foreign=THEIRS)
    assert found.ids == [own, nobodys]
    assert (found.marks[DEFAULT].id, found.short, found.next_s) == (own, True, None)
    assert [(stored(db, job)["claims"], stored(db, job)["errors"]) for job in (theirs, more)] == [(0, [])] * 2
    assert worker.claim(10).ids == [theirs, more], "once nobody else runs them"


def test_foreign_suspects_are_not_run_alone_here(db: Database) -> None:
    theirs, own = add(db, "theirs", "own", priority=1000)
    assert low_water(db, SUSPECTS)[0]
    assert Holder(db).claim(5, lanes=[SUSPECTS], foreign=THEIRS).ids == [own]
    assert not low_water(db, SUSPECTS)[0]
    assert low_water(db, SUSPECTS, ())[::2] == (True, theirs)


@pytest.mark.parametrize("free", [1, 0])
def test_foreign_jobs_of_a_limited_queue_need_no_place(db: Database, free: int) -> None:
    """Neither is one held for them, nor is it looked again and again for one."""
    add(db, "own", "theirs", queue="q")
    limit(db, 1 + free)
    worker = Holder(db)
    assert len(worker.claim(5, lanes=[Lane("q", 0)], foreign=THEIRS).jobs) == 1
    found = worker.claim(5, lanes=[Lane("q", 0)], foreign=THEIRS)
    assert (found.jobs, found.blocked, found.left, found.next_s) == ([], False, False, None)
    assert len(worker.claim(5, lanes=[Lane("q", 0)]).jobs) == free, "once nobody else runs them"


def test_only_jobs_of_its_own_make_a_lane_due(db: Database) -> None:
    [theirs] = add(db, "theirs")
    assert low_water(db) == (False, None, 0)
    assert low_water(db, foreign=()) == (True, None, theirs), "what is published is everybody's"
    [own] = add(db, "own")
    assert low_water(db) == (True, None, own)


def test_the_next_due_time_is_that_of_a_job_of_its_own(db: Database) -> None:
    worker = Holder(db)
    add(db, "theirs", ago="-100 s")
    assert (worker.claim(1, foreign=THEIRS).next_s, low_water(db)[1]) == (None, None)
    add(db, "own", ago="-200 s")
    for next_s in (worker.claim(1, foreign=THEIRS).next_s, low_water(db)[1]):
        assert next_s is not None
        assert 150 < next_s <= 201


def test_many_scheduled_foreign_jobs_give_an_early_next_check(db: Database) -> None:
    """No claim reads through all that is scheduled."""
    add(db, *["theirs"] * 500, ago="-100 s")
    add(db, "own", ago="-200 s")
    for next_s in (Holder(db).claim(1, foreign=THEIRS).next_s, low_water(db)[1]):
        assert next_s is not None
        assert 50 < next_s <= 101


@own_db
@pytest.mark.timeout(120)
async def test_a_foreign_backlog_is_read_once_and_not_by_each_claim(db: Database, link: Link) -> None:
    """The backlog of another service lies ahead of our jobs. The test counts the rows that claims fetch."""
    read = "select coalesce(idx_tup_fetch, 0)::int from pg_stat_user_tables where relid = 'supervisor.job'::regclass"
    add(db, *["theirs"] * BACKLOG, ago="1 h")
    worker, marks = Holder(db), LaneMarks({"*": 1})
    marks.set_foreign_kinds(THEIRS)
    marks.publish([(DEFAULT, Mark())])
    own_marks = OwnMarks(link, db.schema, kinds=cast("Any", SimpleNamespace(skipped=THEIRS)))
    own_marks.published = {DEFAULT: Mark()}

    def claimed() -> tuple[list[int], int]:
        before = fetched()
        return claim(worker, marks), fetched() - before

    def fetched() -> int:
        worker.conn.execute("select pg_stat_force_next_flush()")
        return int(db.value(read))

    first, rows = claimed()
    assert (first, rows >= BACKLOG) == ([], True)
    await own_marks.refresh()
    marks.publish(own_marks.for_workers().items())
    for _ in range(20):
        own = add(db, "own", ago="5 ms")
        marks.restart()
        found, rows = claimed()
        assert found == own
        assert rows < 1000


async def test_an_old_job_that_appears_among_foreign_ones_is_found(db: Database, link: Link) -> None:
    """A long transaction commits the job, without a notification."""
    add(db, *["theirs"] * BACKLOG, ago="1 h")
    worker, marks = Holder(db), LaneMarks({"*": 1})
    marks.set_foreign_kinds(THEIRS)
    own_marks = OwnMarks(link, db.schema, kinds=cast("Any", SimpleNamespace(skipped=THEIRS)))
    own_marks.published = {DEFAULT: Mark()}
    await own_marks.refresh()
    marks.publish(own_marks.for_workers().items())
    assert claim(worker, marks) == []
    late = add(db, "own", ago="59 min")
    assert claim(worker, marks) == []
    own_marks.forget()
    await own_marks.refresh()
    marks.publish(own_marks.for_workers().items())
    assert claim(worker, marks) == late


def test_a_kind_that_nobody_else_runs_any_more_is_seen_behind_the_marks(db: Database) -> None:
    worker, marks = Holder(db), LaneMarks({"*": 1})
    marks.set_foreign_kinds(THEIRS)
    marks.publish([(DEFAULT, Mark())])
    theirs = add(db, "theirs", ago="1 h")
    assert claim(worker, marks) == []
    assert epoch_us(marks.plan()[1][0].at) / 1e6 > db.value("select extract(epoch from now())::float8") - 60
    marks.set_foreign_kinds(())
    assert claim(worker, marks) == theirs


async def test_jobs_of_lost_claims_are_found_behind_a_foreign_backlog(db: Database, link: Link) -> None:
    """A worker steps over foreign jobs: what it has claimed last lies behind them, not at the front of its lane."""
    add(db, *["theirs"] * 10_000, ago="1 h")
    own = add(db, "own", "own")
    db.rows("select supervisor.discover()")
    worker = Holder(db)
    assert worker.claim(5, foreign=THEIRS).ids == own
    held = await link.call(lambda conn: find_leased_runs(conn, db.schema, [worker.session], foreign=THEIRS))
    assert sorted(job for job, _ in held) == own
    close_session(worker.conn, worker.session)
    found = await link.call(
        lambda conn: sweep_ended_sessions(
            conn, db.schema, [(DEFAULT, Mark())], parent=1, scan_limit=5000, since=None, foreign=THEIRS
        )
    )
    assert (found.held, found.released) == (2, 2)


def test_a_notification_names_the_kind_where_there_is_one(db: Database) -> None:
    """So supervisors that leave the job to others wake no worker."""
    db.execute("insert into supervisor.waiting values (1)")
    listener = db.connect()
    listener.execute("listen supervisor")
    add(db, "theirs", "theirs")
    add(db, "theirs", "own")
    told = [json.loads(notice.payload) for notice in listener.notifies(timeout=10, stop_after=2)]
    assert [one["kind"] for one in told] == ["theirs", None]


def test_jobs_of_an_unknown_kind_are_due_as_soon_as_a_handler_appears(db: Database) -> None:
    """They were put off for minutes. What is scheduled, or of another kind, keeps its time."""
    conn = db.connect()
    known, strange, *_ = add(db, "new", "strange", "new", ago="-200 s")
    db.execute("update supervisor.job set unknown_since = now() where id = any(%s)", [[known, strange]])
    db.rows("select supervisor.discover()")
    call_back = statement("call_back", "supervisor")
    assert conn.execute(call_back, {"kinds": ["new", "other"]}).fetchall() == [(1,)]
    assert Holder(db).claim(10).ids == [known]
    assert conn.execute(call_back, {"kinds": ["new"]}).fetchall() == [(0,)]
    assert db.value("select unknown_since is null from supervisor.job where id = %s", [known])
    assert db.value("select count(*)::int from supervisor.job where run_at > now() + interval '100 s'") == 2


def test_a_job_keeps_its_earlier_history_while_its_kind_is_unknown(db: Database) -> None:
    """Its last ten entries are kept: a service without its handler may put it back hundreds of times."""
    worker = Holder(db)
    [job] = add(db, "k")
    for event in ["failed", *["unknown"] * 12, "failed", "unknown"]:
        db.execute("update supervisor.job set run_at = now() where id = %s", [job])
        worker.settle(worker.claim().jobs, event, error=event)
    assert [entry["event"] for entry in stored(db, job)["errors"]] == ["failed", "unknown", "failed", "unknown"]
