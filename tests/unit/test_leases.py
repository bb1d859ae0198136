"""Renewing and fencing, in virtual time: a worker never relies on a lease for longer than the database grants it."""

import asyncio
import time
from dataclasses import dataclass, field
from types import SimpleNamespace

import psycopg
import pytest

from supervisor.core.db.queries import sessions as sessions_sql
from supervisor.core.model.transitions import JobEvent
from supervisor.errors import DatabaseUnavailable
from supervisor.service.parent.workers.processes.worker_process import WorkerProcess
from supervisor.service.parent.workers.recovery import leases
from supervisor.service.wire.scoreboard import Scoreboard
from supervisor.service.worker.lifecycle.vitals import WorkerStatusPublisher
from supervisor.service.worker.state.session import Session, keep_alive
from supervisor.settings import Settings
from tests.support.virtual_time import in_virtual_time, running, stand_still

LEASE_S = 100.0  # so that a time is also a percentage of the lease


class FakeDatabase:
    """A link to the table of sessions. A statement takes effect at once, and its reply takes `reply_s`."""

    def __init__(self):
        self.expires = {}
        self.closed = set()
        self.reply_s = 0.0
        self.trouble = None
        self.suspended_s = 0.0
        """How long the supervisor's machine was suspended, which its monotonic clock has missed."""

    async def call(self, work):
        if self.trouble == "silent":
            await asyncio.Event().wait()
        if self.trouble == "unreachable":
            raise DatabaseUnavailable("connection refused", unsure=False)
        if self.trouble == "rejecting":
            raise psycopg.errors.DiskFull("no space left")
        answer = await work(None)
        await asyncio.sleep(self.reply_s)
        if self.trouble == "losing replies":
            raise DatabaseUnavailable("connection reset", unsure=True)
        return answer

    async def renew(self, conn, schema, *, sessions, lease_s):
        renewed = set(sessions) - self.closed
        self.expires |= dict.fromkeys(renewed, time.monotonic() + self.suspended_s + lease_s)
        return renewed

    async def open_session(self, conn, schema, *, session, lease_s, **_):
        await self.renew(conn, schema, sessions=[session], lease_s=lease_s)

    async def move_session(self, conn, schema, *, new, lease_s, held, **_):
        await self.renew(conn, schema, sessions=[new], lease_s=lease_s)
        return {job_id for job_id, _ in held}

    def total_s(self):
        return self.suspended_s

    def left_s(self, session):
        return self.expires[session] - self.suspended_s - time.monotonic()


@pytest.fixture
def database(monkeypatch):
    made = FakeDatabase()
    for name in ("renew", "open_session", "move_session"):
        monkeypatch.setattr(sessions_sql, name, getattr(made, name))
    monkeypatch.setattr(leases, "Suspensions", lambda: made)
    return made


@dataclass
class Worker:
    """Notes what the parent does to it, with the seconds since it was made."""

    ids: tuple[int, ...] = (1,)
    must_be_fenced: bool = True
    runs_at_most_once: bool = False
    until: float = 0.0
    fenced: list[float] = field(default_factory=list)
    killed: list[float] = field(default_factory=list)
    closed: list[int] = field(default_factory=list)

    def __post_init__(self):
        self.born = time.monotonic()

    def sessions(self):
        return list(self.ids)

    def renewed(self, until):
        self.until = until

    def fence(self):
        self.fenced.append(round(time.monotonic() - self.born, 1))

    def kill(self, reason):
        assert reason == "fence", "any other reason could count as a crash of its jobs"
        self.killed.append(round(time.monotonic() - self.born, 1))
        self.must_be_fenced = False

    @property
    def left_s(self):
        return self.until - time.monotonic()


def parent(database, *workers, on_fenced=lambda fenced: None, **settings):
    """Renew the leases of *workers* during a block."""
    made = leases.Leases(
        database,
        Settings(lease_s=LEASE_S, **settings),
        holders=lambda: workers,
        on_closed=lambda worker, session: worker.closed.append(session),
        on_fenced=on_fenced,
    )
    return running(made.run())


@in_virtual_time
async def test_all_sessions_are_renewed_three_times_per_lease_and_no_job_is_stopped(database):
    workers = [Worker((1,)), Worker((2,), must_be_fenced=False), Worker((3, 4))]
    async with parent(database, *workers):
        for _ in range(50):
            await asyncio.sleep(7)
            assert min(database.left_s(session) for session in (1, 2, 3, 4)) > 66
            assert min(worker.left_s for worker in workers) > 66
    assert [worker.fenced + worker.killed + worker.closed for worker in workers] == [[], [], []]


@in_virtual_time
async def test_the_lease_of_a_worker_is_counted_from_the_request_and_not_from_the_reply(database):
    worker, database.reply_s = Worker(), 10
    async with parent(database, worker):
        await asyncio.sleep(11)
        assert 88 < worker.left_s <= database.left_s(1)
        database.trouble = "unreachable"
        await asyncio.sleep(LEASE_S)
    assert worker.fenced == [70]


@pytest.mark.parametrize("trouble", ["silent", "unreachable", "rejecting", "losing replies"])
@in_virtual_time
async def test_without_a_renewal_jobs_are_interrupted_at_70_percent_and_killed_at_90(database, trouble):
    deaf, obedient, idle = Worker((1,)), Worker((2,)), Worker((3,), must_be_fenced=False)
    async with parent(database, deaf, obedient, idle):
        await asyncio.sleep(1)
        database.trouble = trouble
        await asyncio.sleep(85)
        obedient.must_be_fenced = False
        await asyncio.sleep(LEASE_S)
    assert (deaf.fenced, obedient.fenced, idle.fenced) == ([70], [70], [])
    [killed_at] = deaf.killed
    assert 90 <= killed_at <= 95
    assert obedient.killed == idle.killed == []
    assert deaf.until - deaf.born == pytest.approx(LEASE_S, abs=0.1), "a renewal that failed extends nothing"


@in_virtual_time
async def test_a_worker_with_a_task_that_runs_at_most_once_is_not_killed(database):
    worker, database.trouble = Worker(runs_at_most_once=True), "unreachable"
    async with parent(database, worker):
        await asyncio.sleep(2 * LEASE_S)
    assert (worker.fenced[0], worker.killed) == (70, [])
    assert worker.fenced[-1] > LEASE_S, "the jobs that it has started since must stop too"


def process_with(board):
    """A real worker as the parent sees it, which only notes what the parent does to it."""
    process, noted = object.__new__(WorkerProcess), Worker()
    process.board, process.fence, process.kill = board, noted.fence, noted.kill
    board.set_header(session=1)
    return process, noted


def start_run(board, *, at_most_once, ticked=True):
    entry = board.claim(7, 1, "kind")
    if at_most_once:
        board.protect(entry, at_most_once=True, unrepeatable=False)
    board.start(entry)
    if ticked:
        jobs = SimpleNamespace(running={7: SimpleNamespace(at_most_once=at_most_once)})
        WorkerStatusPublisher.publish_counts_and_rss(
            SimpleNamespace(_board=board, _jobs=jobs, _claim_loop=SimpleNamespace(jobs_done=0))
        )
    return entry


@pytest.mark.parametrize("state", ["only waits for its threads", "has started since the last tick"])
@in_virtual_time
async def test_a_worker_is_fenced_for_a_run_that(database, board, state):
    (process, noted), database.trouble = process_with(board), "unreachable"
    entry = start_run(board, at_most_once=False, ticked="threads" in state)
    if "threads" in state:
        board.note_returned(entry, JobEvent.DONE)
    async with parent(database, process):
        await asyncio.sleep(2 * LEASE_S)
    assert noted.fenced == [70]
    assert noted.killed


@pytest.mark.parametrize("ends_at", [60, 150])
@in_virtual_time
async def test_a_worker_is_not_stopped_for_a_task_that_ran_at_most_once_at_its_last_tick(database, board, ends_at):
    (process, noted), database.trouble = process_with(board), "unreachable"
    entry = start_run(board, at_most_once=True)
    async with parent(database, process):
        await asyncio.sleep(ends_at)
        board.note_returned(entry, JobEvent.DONE)
        await asyncio.sleep(LEASE_S)
    assert noted.fenced == noted.killed == []


@in_virtual_time
async def test_fencing_can_be_turned_off(database):
    worker, database.trouble = Worker(), "unreachable"
    async with parent(database, worker, fence=False):
        await asyncio.sleep(2 * LEASE_S)
    assert worker.fenced == worker.killed == []


@in_virtual_time
async def test_an_outage_that_ends_before_70_percent_stops_no_job(database):
    """It ends between two regular renewals, so a failed renewal must be repeated sooner than those."""
    worker = Worker()
    async with parent(database, worker, renew_every_s=30):
        await asyncio.sleep(1)
        database.trouble = "unreachable"
        await asyncio.sleep(63)
        database.trouble = None
        await asyncio.sleep(LEASE_S)
    assert worker.fenced == worker.killed == []


@in_virtual_time
async def test_each_outage_is_fenced_and_a_renewal_in_time_prevents_the_kill(database):
    worker, told = Worker(), []
    async with parent(database, worker, on_fenced=told.append):
        for outages in (1, 2):
            database.trouble = "unreachable"
            await asyncio.sleep(75)
            assert len(worker.fenced) == outages
            database.trouble = None
            await asyncio.sleep(5)
    assert (told, worker.killed) == ([True, False, True, False], [])


@in_virtual_time
async def test_a_closed_session_is_reported_and_its_lease_is_not_extended(database):
    reaped, other = Worker((1,)), Worker((2,))
    database.closed.add(1)
    async with parent(database, reaped, other):
        await asyncio.sleep(1)
    assert (reaped.closed, reaped.until) == ([1], 0)
    assert other.closed == []
    assert other.left_s > 0


@pytest.mark.parametrize("trouble", [None, "silent"])
@in_virtual_time
async def test_a_parent_that_was_stopped_asks_the_database_once_before_it_fences(database, trouble):
    worker = Worker()
    async with parent(database, worker):
        await asyncio.sleep(1)
        stand_still(2 * LEASE_S)
        database.reply_s, database.trouble = 5, trouble
        await asyncio.sleep(LEASE_S / 2)
    assert (len(worker.fenced), len(worker.killed)) == ((1, 1) if trouble else (0, 0))


@pytest.mark.parametrize("at_s", [1, 10], ids=["during_a_renewal", "between_renewals"])
@in_virtual_time
async def test_the_time_for_which_the_machine_was_suspended_is_taken_off_the_lease(database, at_s):
    worker, database.reply_s = Worker(), 3
    async with parent(database, worker):
        await asyncio.sleep(at_s)
        database.suspended_s = 15
        await asyncio.sleep(6)
        assert 0 < worker.left_s <= database.left_s(1) + 0.001


# ---- the leases that a worker obtains by itself


@pytest.fixture
def board():
    made = Scoreboard.create(16)
    yield made
    made.close()


@pytest.fixture
def session(database, board):
    return Session(database, "supervisor", parent=1, name="w", lease_s=LEASE_S, board=board)


@in_virtual_time
async def test_the_lease_of_a_new_session_is_counted_from_the_request(database, session):
    database.reply_s = 10
    await session.open()
    assert 89 < session.lease_until() - time.monotonic() <= database.left_s(session.id)
    await session.move([])
    assert 89 < session.lease_until() - time.monotonic() <= database.left_s(session.id)


@in_virtual_time
async def test_the_parent_reads_the_sessions_from_the_scoreboard_and_the_worker_its_lease(session, board):
    await session.open()
    board.set_header(next_session=7)
    process, until = SimpleNamespace(board=board), time.monotonic() + 2 * LEASE_S
    assert WorkerProcess.sessions(process) == [session.id, 7]
    WorkerProcess.renewed(process, until)
    assert session.lease_until() == pytest.approx(until, abs=0.001)


@pytest.mark.parametrize("statement", ["open", "move"])
@in_virtual_time
async def test_a_session_whose_reply_was_lost_is_on_the_scoreboard_and_is_the_one_that_is_used(
    database, session, board, statement
):
    """Otherwise nobody would renew or close it, and its jobs would be charged with a crash."""
    if statement == "move":
        await session.open()
    send = session.open if statement == "open" else lambda: session.move([])
    before, until, database.trouble = set(database.expires), session.lease_until(), "losing replies"
    with pytest.raises(DatabaseUnavailable):
        await send()
    [new] = set(database.expires) - before
    header = board.read_header()
    assert {header.session, header.next_session} - {0} == {*before, new}
    assert session.lease_until() == until
    database.trouble = None
    await send()
    header = board.read_header()
    assert (session.id, header.session, header.next_session) == (new, new, 0)


@pytest.mark.parametrize("ending", ["closed", "unreachable"])
@in_virtual_time
async def test_a_worker_without_a_parent_renews_its_lease_for_as_long_as_the_database_agrees(database, session, ending):
    await session.open()
    database.reply_s = 10
    async with running(keep_alive(database, session, Settings(lease_s=LEASE_S))):
        for second in range(300):
            database.trouble = "unreachable" if 40 < second < 50 else None
            await asyncio.sleep(1)
            assert 30 < session.lease_until() - time.monotonic() <= database.left_s(session.id)
        if ending == "closed":
            database.closed.add(session.id)
        else:
            database.trouble = ending
        await asyncio.sleep(LEASE_S)
        assert session.lease_until() < time.monotonic()
