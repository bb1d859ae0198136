"""Each function for callers on each kind of connection: the same answers and errors, in the caller's transaction."""

import asyncio
import json
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime
from typing import Any

import pytest
from django.db import transaction
from sqlalchemy import Engine, text
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

from supervisor import (
    StreamEnd,
    answer_step,
    cancel_jobs,
    correct_job,
    delete_jobs,
    enqueue,
    enqueue_batch,
    enqueue_many,
    forecast,
    get_job,
    inbox,
    list_jobs,
    publish,
    publish_many,
    release_order,
    reschedule_jobs,
    result_of,
    retry_jobs,
    send,
    signal,
    stream_of,
    summarize_workflows,
)  # fmt: skip
from supervisor.core.model.new_event import NewEvent
from supervisor.core.model.new_job import NewJob
from supervisor.errors import (
    CannotWait,
    InvalidEvent,
    InvalidJob,
    InvalidQueue,
    InvalidSchedule,
    JobCancelled,
    MessageRefused,
    SchemaMissing,
    UniqueConflict,
)  # fmt: skip
from supervisor.kinds import end_quarantine, pause_kind, paused_kinds, resume_kind
from supervisor.limits import set_key_limit
from supervisor.needs import close_need, needs, open_need
from supervisor.queues import pause_queue, queue_settings, resume_queue, set_queue, unset_queue
from supervisor.schedules import (
    add_schedule,
    backfill_schedule,
    pause_schedule,
    remove_schedule,
    resume_schedule,
    run_schedule,
    schedules,
    set_schedule,
    unset_schedule,
)  # fmt: skip
from supervisor.testing import assert_enqueued
from tests.db.shared import shares_db
from tests.support.database import Database
from tests.support.every_connection import AUTOCOMMIT, CONNECTIONS, Run, Script, Write, enter, leave
from tests.support.libraries import Async

pytestmark = [pytest.mark.slow, shares_db]

ENTRY = {
    "name": "nightly", "kind": "nightly", "cron": "0 3 * * *", "tz": "Europe/Paris", "missed": 1, "payload": {},
    "queue": "default", "priority": 0, "max_attempts": 20, "max_crashes": 3, "options": {},
}  # fmt: skip


@pytest.fixture(params=CONNECTIONS.values(), ids=CONNECTIONS.keys())
def run(request: pytest.FixtureRequest) -> Run:
    found: Run = request.param
    return found


def queues(conn: Any, _: Write) -> Script:
    assert (yield pause_queue(conn, "q", by="ann")) is True
    assert (yield pause_queue(conn, "q")) is False
    assert (yield set_queue(conn, "q", max_running=4, rate_limit=10, rate_period=60)) is None
    [one] = yield queue_settings(conn)
    assert (one.name, one.paused_by, one.max_running, one.rate_limit, one.rate_period_s) == ("q", "ann", 4, 10, 60.0)
    assert isinstance(one.paused_at, datetime)
    assert one.paused_at.tzinfo is not None
    assert (yield resume_queue(conn, "q")) is True
    assert (yield unset_queue(conn, "q", what="rate")) is True
    with pytest.raises(InvalidQueue, match="max_running"):
        yield set_queue(conn, "q", max_running=0)


def entries(conn: Any, _: Write) -> Script:
    assert (yield pause_schedule(conn, "nightly", by="ann")) is True
    assert (yield set_schedule(conn, "nightly", cron="0 4 * * *", missed="skip")) is None
    [one] = yield schedules(conn)
    assert (one.name, one.state, one.cron, one.tz, one.missed) == ("nightly", "paused", "0 4 * * *", "Europe/Paris", 0)
    assert one.now.tzinfo is not None
    assert (yield resume_schedule(conn, "nightly")) is True
    assert (yield unset_schedule(conn, "nightly")) is True
    assert (yield run_schedule(conn, "nightly")).created
    assert [run.job is None for run in (yield backfill_schedule(conn, "nightly", "2026-02-01", dry_run=True)).runs] == [
        True
    ]
    assert len({run.job for run in (yield backfill_schedule(conn, "nightly", "2026-02", by="ann")).new_runs}) == 28
    with pytest.raises(InvalidSchedule, match="cron"):
        yield set_schedule(conn, "nightly", cron="never")
    given = {"cron": "0 8 * * *", "tz": "Asia/Tokyo", "ordering_key": "a,b"}
    assert (yield add_schedule(conn, "for:42", "k", {"customer": 42}, **given)) is True
    assert (yield add_schedule(conn, "for:42", "k", {"customer": 42}, **given)) is False
    assert [one.name for one in (yield schedules(conn, prefix="for:"))] == ["for:42"]
    assert (yield remove_schedule(conn, "for:42")) is True


def commands(conn: Any, _: Write) -> Script:
    jobs = yield enqueue_many(conn, [NewJob("k", {"n": n}, unique_key=str(n)) for n in range(5)])
    assert (yield cancel_jobs(conn, kind="k", dry_run=True)) == (5, 0)
    assert (yield reschedule_jobs(conn, payload_contains={"n": 3}, in_=60)) == (1, 0)
    assert [(one.id, one.payload) for one in (yield list_jobs(conn, status="scheduled"))] == [(jobs[3].id, {"n": 3})]
    assert (yield summarize_workflows(conn)) == []
    assert [one.queued for one in (yield summarize_workflows(conn, "k"))] == [5]
    assert (yield cancel_jobs(conn, jobs[0])) == (1, 0)
    assert (yield cancel_jobs(conn, kind="k", older_than=0)) == (4, 0)
    yield enqueue(conn, "k", unique_key="1")
    yield enqueue(conn, "k", unique_key="4")
    assert (yield retry_jobs(conn, kind="k", status="cancelled", dry_run=True)) == (5, 0)
    assert (yield retry_jobs(conn, kind="k", status="cancelled")) == (3, 2)
    assert (yield retry_jobs(conn, [999])) == (0, 0)
    assert (yield release_order(conn, jobs)) == 0
    assert (yield delete_jobs(conn, status="cancelled")) == (2, 0)
    with pytest.raises(InvalidJob, match="jobs"):
        yield cancel_jobs(conn, [None])


def steps(conn: Any, write: Write) -> Script:
    assert (yield signal(conn, "approval:7", {"by": "änn"})) is True
    assert (yield signal(conn, "approval:7")) is False
    first, second = yield enqueue_many(conn, [NewJob("k"), NewJob("k")])
    assert (yield send(conn, first, "100% änn", {"by": "änn \\"})) is None
    with pytest.raises(MessageRefused, match="unknown"):
        yield send(conn, 2**40, "t")
    assert (yield answer_step(conn, first, "pay", 1)) is False, "it is not dead"
    with pytest.raises(InvalidJob, match="does not exist"):
        yield correct_job(conn, 2**40, priority=1)
    assert (yield correct_job(conn, first, {"to": "ü"}, remove=["none"], priority=3)).changed
    assert (yield cancel_jobs(conn, [first, second])) == (2, 0)
    for number, job in enumerate((first, second, first, second), 1):
        yield write(
            "insert into supervisor.step (job_id, name, number, place, kind, state)"
            f" values ({job.id}, 'pay', {(number + 1) // 2}, {number}, 'step', 'begun')"
        )
    with pytest.raises(InvalidJob, match=rf"step: job {first.id} has no step 'ship' in doubt, only pay, pay#2$"):
        yield answer_step(conn, first, "ship", again=True)
    with pytest.raises(InvalidJob, match=f"job {second.id} has no step 'ship', only pay, pay#2"):
        yield retry_jobs(conn, second, from_step="ship")
    assert (yield answer_step(conn, first, "pay#2", {"id": "ü"})) is True
    read = yield get_job(conn, first)
    assert (read.steps[1].name, read.steps[1].value, read.created_at.tzinfo is None) == ("pay#2", {"id": "ü"}, False)
    assert (yield retry_jobs(conn, [second, 999], from_step="pay#2")) == (1, 0)
    assert (yield cancel_jobs(conn, [first, second])) == (2, 0)
    assert (yield answer_step(conn, first, "pay", again=True)) is True
    assert (yield retry_jobs(conn, second.id, from_start=True)) == (1, 0)
    with pytest.raises(InvalidJob, match="value"):
        yield answer_step(conn, first, "pay")


def adding(conn: Any, _: Write) -> Script:
    assert (yield enqueue_batch(conn, [NewJob("part")] * 3, NewJob("then"))).then.created
    assert (yield publish(conn, "t", {"n": 1}, key="k")).id
    assert len((yield publish_many(conn, [NewEvent("t")] * 3))) == 3
    assert (yield publish_many(conn, [])) == []
    assert (yield enqueue_many(conn, [])) == []


def providers(conn: Any, _: Write) -> Script:
    assert (yield pause_kind(conn, "mail")) is True
    assert [(one.kind, one.waiting) for one in (yield paused_kinds(conn))] == [("mail", 0)]
    assert (yield resume_kind(conn, "mail")) is True
    assert (yield end_quarantine(conn, "mail")) is False
    assert (yield close_need(conn, "stripe", by="ann")) is True
    assert [one.name for one in (yield needs(conn))] == ["stripe"]
    assert (yield open_need(conn, "stripe")) is True
    job = yield enqueue(conn, "k", {"text": "100% 'änn' \\"})
    assert (yield forecast(conn, job)).start is None, "no service runs"
    yield enqueue(conn, "k", concurrency_key="shop", concurrency_limit=1, rate_key="shop", rate_limit=1, rate_period=1)
    assert (yield set_key_limit(conn, "shop", concurrency_limit=2)) == (1, 1, 0)
    assert (yield set_key_limit(conn, "shop", rate_limit=2, rate_period=60)) == (1, 1, 0)
    [found] = yield assert_enqueued(conn, "k", {"text": "100% 'änn' \\"})
    assert found.id == job.id


SCRIPTS = {
    providers: ("select array_agg(payload ->> 'text' order by id) from supervisor.job", (["100% 'änn' \\", None],)),
    queues: ("select paused_at is null, max_running, rate_limit from supervisor.queue", (True, 4, None)),
    entries: ("select count(*)::int from supervisor.job", (29,)),
    commands: ("select count(*)::int, count(distinct unique_key)::int from supervisor.job", (5, 5)),
    steps: (
        "select g.value ->> 'by', s.name || s.number || s.state, s.value ->> 'id', m.topic, m.value ->> 'by'"
        " from supervisor.step s, supervisor.signal g, supervisor.message m",
        ("änn", "pay2done", "ü", "100% änn", "änn \\"),
    ),
    adding: ("select (select count(*) from supervisor.job)::int, count(*)::int from supervisor.outbox", (4, 4)),
}


@pytest.mark.parametrize("script", SCRIPTS, ids=lambda script: script.__name__)
def test_every_function_takes_every_connection(shop: Database, run: Run, script: Any) -> None:
    shop.rows("select supervisor.declare_schedules('{nightly}', %s::jsonb, 60)", [json.dumps([ENTRY])])
    run(shop, script)
    asked, found = SCRIPTS[script]
    assert shop.rows(asked) == [found]


def test_a_stream_that_has_ended_is_read_on_every_connection(shop: Database, run: Run) -> None:
    def script(conn: Any, write: Write) -> Script:
        [job] = yield enqueue_many(conn, [NewJob("k")])
        yield write(f"insert into supervisor.stream_event values ({job.id}, 1, 1, 'main', 'chunk', '\"änn\"')")
        yield cancel_jobs(conn, job)
        events = stream_of(conn, job)
        next_of: Any = anext if hasattr(events, "__anext__") else next
        assert (yield next_of(events)).value == "änn"
        assert (yield next_of(events)) == StreamEnd(1, "cancelled")
        assert (yield next_of(events, None)) is None

    run(shop, script)


def test_the_inbox_entry_commits_with_the_writes_of_its_block(shop: Database, run: Run) -> None:
    seen: list[bool] = []

    def script(conn: Any, write: Write) -> Script:
        for number, error in enumerate((RuntimeError("of the block"), None, None)):
            block = inbox(conn, "billing", "e1")
            seen.append((yield enter(block)))
            if seen[-1]:
                yield write(f"insert into business values ({number})")
            assert not (yield leave(block, error))

    run(shop, script)
    assert seen == [True, True, False]
    assert shop.rows("select id from business") == [(1,)]
    assert shop.value("select count(*)::int from supervisor.inbox") == 1


def test_an_error_is_the_same_whatever_sent_the_statement(shop: Database, run: Run) -> None:
    def unmigrated(conn: Any, _: Write) -> Script:
        with pytest.raises(SchemaMissing):
            yield queue_settings(conn, schema="nowhere")

    def unknown(conn: Any, _: Write) -> Script:
        with pytest.raises(InvalidSchedule) as refused:
            yield pause_schedule(conn, "nobody")
        assert str(refused.value) == "schedule refused: name: no schedule is called 'nobody'"

    for script in (unmigrated, unknown):
        run(shop, _undone(script))


def _undone(script: Any) -> Any:
    """Run *script* in a block that rolls back, so that the outer transaction can commit."""

    def steps(conn: Any, write: Write) -> Script:
        block = inbox(conn, "c", "e")
        yield enter(block)
        yield from script(conn, write)
        yield leave(block, RuntimeError())

    return steps


@pytest.mark.parametrize("conn", [None, "postgresql://", {}])
def test_every_function_refuses_a_non_connection_alike(conn: Any) -> None:
    for call, error in {
        lambda: enqueue(conn, "k"): InvalidJob,
        lambda: cancel_jobs(conn, 1): InvalidJob,
        lambda: answer_step(conn, 1, "pay", 1): InvalidJob,
        lambda: signal(conn, "s"): InvalidJob,
        lambda: publish(conn, "t"): InvalidEvent,
        lambda: inbox(conn, "c", "e"): InvalidEvent,
        lambda: pause_queue(conn, "q"): InvalidQueue,
        lambda: schedules(conn): InvalidSchedule,
    }.items():
        with pytest.raises(error, match="conn: must be a psycopg Connection or AsyncConnection, an asyncpg"):
            call()


@pytest.mark.parametrize("name", [name for name in CONNECTIONS if "session" not in name and name != "asyncpg"])
def test_every_connection_can_wait_for_a_job_to_end(shop: Database, name: str) -> None:
    """The end must arrive by notification: a waiter polls after 5 s at the earliest."""
    job = enqueue(shop.connect(), "k")

    def cancel() -> None:
        shop.wait_for("select count(*)::int from supervisor.awaited", 1)
        cancel_jobs(shop.connect(), job)

    def script(conn: Any, write: Write) -> Script:
        with pytest.raises(JobCancelled):
            yield result_of(conn, job, timeout=4.9)
        yield write("insert into business values (1)")
        if name not in AUTOCOMMIT:
            assert shop.value("select count(*)::int from business") == 0, "it commits by itself now"

    with ThreadPoolExecutor(1) as other:
        cancelled = other.submit(cancel)
        CONNECTIONS[name](shop, script)
        cancelled.result()
    assert shop.value("select count(*)::int from business") == 1


async def test_a_transaction_cannot_wait(open_async: Async) -> None:
    async with open_async.asyncpg() as conn, conn.transaction():
        with pytest.raises(CannotWait, match=r"in a transaction.*wait after the commit"):
            await result_of(conn, 1)


def test_a_session_cannot_wait(engine: Engine) -> None:
    with Session(engine) as session, pytest.raises(CannotWait, match="a Session cannot be listened on"):
        result_of(session, 1)


class Base(DeclarativeBase):
    pass


class Business(Base):
    __tablename__ = "business"
    id: Mapped[int] = mapped_column(primary_key=True)


def test_unflushed_session_changes_belong_to_the_block(engine: Engine, shop: Database) -> None:
    with Session(engine) as session:
        with pytest.raises(RuntimeError), inbox(session, "c", "e"):
            session.add(Business(id=1))
            raise RuntimeError
        with inbox(session, "c", "e") as fresh:
            assert fresh
            session.add(Business(id=2))
        session.commit()
    assert shop.rows("select id from business") == [(2,)]


def test_a_block_may_hold_transactions_of_the_library(django_conn: Any, engine: Engine, shop: Database) -> None:
    """If the caller has no transaction, the block opens one through the library."""
    with inbox(django_conn, "c", "1"):
        with transaction.atomic(), django_conn.cursor() as cursor:
            cursor.execute("insert into business values (1)")
        with pytest.raises(RuntimeError), transaction.atomic(), django_conn.cursor() as cursor:
            cursor.execute("insert into business values (2)")
            raise RuntimeError
    with engine.connect() as conn:
        with inbox(conn, "c", "2"), conn.begin_nested():
            conn.execute(text("insert into business values (3)"))
        conn.commit()

    async def of_asyncpg() -> None:
        async with Async(shop).asyncpg() as conn, inbox(conn, "c", "3"), conn.transaction():
            await conn.execute("insert into business values (4)")

    asyncio.run(of_asyncpg())
    assert shop.rows("select id from business order by 1") == [(1,), (3,), (4,)]


def test_a_bulk_enqueue_with_unique_keys_in_several_statements_is_atomic(run: Run, shop: Database) -> None:
    numbers = list(range(30, 0, -1))
    jobs = [NewJob("k", {"n": n, "text": "x" * 100_000}, unique_key="k:{n}", fair_key="f") for n in numbers]

    def script(conn: Any, _: Write) -> Script:
        with pytest.raises(UniqueConflict, match="'k:30'"):
            yield enqueue_many(conn, [*jobs, jobs[0]], on_conflict="raise")
        assert all(one.created for one in (yield enqueue_many(conn, jobs)))

    run(shop, script)
    assert shop.value("select array_agg((payload ->> 'n')::int order by run_at, id) from supervisor.job") == numbers
