"""supervisor.testing.survives: it catches a handler with a fault, and passes a correct one."""

import asyncio
from collections.abc import Callable
from contextlib import AsyncExitStack
from datetime import timedelta
from typing import Any

import psycopg
import pytest

from supervisor import Ended, Job, NewJob, handler
from supervisor.testing import survives
from tests.db.shared import shares_db
from tests.support.database import Database

pytestmark = [pytest.mark.slow, shares_db]


class Bank:
    """Charges by their keys. It does not refuse to charge twice."""

    def __init__(self) -> None:
        self.charges: list[str] = []

    async def charge(self, key: str) -> str:
        self.charges.append(key)
        return "paid"

    async def find(self, key: str) -> str | None:
        return "paid" if key in self.charges else None

    @property
    def count(self) -> int:
        return len(self.charges)


@pytest.fixture
def bank() -> Bank:
    return Bank()


@pytest.fixture
def conn(shop: Database) -> psycopg.Connection[Any]:
    return shop.connect(autocommit=False)


@handler("v.mail")
async def mail() -> None: ...


def declare(bank: Bank, fault: str = "") -> Callable[[], NewJob]:
    """A correct order, or one with a fault."""

    @handler("v.child", max_attempts=1)
    async def child(number: int) -> int:
        return number

    @handler("v.order", result_for=60)
    async def order(job: Job) -> list[int]:
        if fault == "outside":
            await bank.charge("outside")
        find = None if fault == "no find" else bank.find
        await job.step("charge", bank.charge, job.step_key("charge"), find=find)
        answer = await job.wait_for("approval", timeout=timedelta(days=7))
        assert answer == {"by": "ann"}
        numbers: list[int] = await job.gather("children", [child.new_job(number) for number in range(2)])
        if fault == "after":
            await bank.charge("after")
        if fault == "result":
            return [*numbers, job.token]
        return numbers

    return order.new_job


ORDER = [
    "after the start of 'charge' is stored",
    "after the call of 'charge', before that is stored",
    "after 'charge' is stored",
    "after the start of the wait 'approval'",
    "after the end of the wait 'approval'",
    "after the start of the wait 'children'",
    "after the end of the wait 'children'",
    "after 'children' is stored",
    "after the end of the handler, before that is stored",
    "after the end of the handler, before that is stored, in the child job v.child",
]


def test_a_correct_handler_survives_each_death(conn: psycopg.Connection[Any], bank: Bank, shop: Database) -> None:
    order = declare(bank)
    deaths = survives(
        conn, order(), signals={"approval": {"by": "ann"}}, reset=bank.charges.clear, state=lambda: bank.count
    )
    assert deaths == ORDER
    assert bank.count == 1
    assert conn.execute("select count(*) from supervisor.jobs").fetchone() == (0,)
    assert conn.execute("select count(*) from supervisor.signal").fetchone() == (0,)


@pytest.mark.parametrize(
    ("fault", "death", "difference"),
    [
        ("no find", "after the call of 'charge', before that is stored", "state: 2, without the crash: 1"),
        ("outside", "after the start of 'charge' is stored", "state: 5, without the crash: 4"),
        ("after", "after the end of the handler, before that is stored", "state: 3, without the crash: 2"),
        ("result", "after the start of 'charge' is stored", "result: [0, 1, 4], without the crash: [0, 1, 3]"),
    ],
)
def test_a_fault_is_named_with_its_death(
    conn: psycopg.Connection[Any], bank: Bank, fault: str, death: str, difference: str
) -> None:
    order = declare(bank, fault)
    with pytest.raises(AssertionError) as failed:
        survives(conn, order(), signals={"approval": {"by": "ann"}}, reset=bank.charges.clear, state=lambda: bank.count)
    assert str(failed.value).startswith(f"v.order ends differently if its process dies {death}\n")
    assert difference in str(failed.value)


def test_an_object_that_changes_later_is_compared_as_it_was(conn: psycopg.Connection[Any], bank: Bank) -> None:
    @handler("v.charges")
    def charges(job: Job) -> None:
        job.step("charge", bank.charge, "key")

    with pytest.raises(AssertionError, match=r"state: \['key', 'key'\], without the crash: \['key'\]"):
        survives(conn, charges.new_job(), reset=bank.charges.clear, state=lambda: bank.charges)
    with pytest.raises(AssertionError, match=r"two runs of v.charges without a crash end differently"):
        survives(conn, charges.new_job(), state=lambda: bank.charges)


def test_jobs_are_counted_and_a_transaction_is_exactly_once(conn: psycopg.Connection[Any]) -> None:
    @handler("v.enqueues")
    def enqueues(job: Job, outside: bool) -> None:

        def reserve(mine: psycopg.Connection[Any]) -> None:
            mine.execute("insert into business select coalesce(max(id), 0) + 1 from business")
            mail.at(in_=timedelta(days=30)).enqueue(mine)

        job.step_transaction("reserve", reserve)
        job.sleep("cool", timedelta(days=1))
        if outside:
            mail.enqueue(conn)

    def rows() -> Any:
        return conn.execute("select id from business order by id").fetchall()

    assert survives(conn, enqueues.new_job(outside=False), state=rows) == [
        "before the commit of the transaction 'reserve'",
        "after the commit of the transaction 'reserve'",
        "after the start of the wait 'cool'",
        "after the end of the wait 'cool'",
        "after the end of the handler, before that is stored",
    ]
    with pytest.raises(AssertionError, match=r"jobs: {'v.mail': 3}, without the crash: {'v.mail': 2}"):
        survives(conn, enqueues.new_job(outside=True), state=rows)
    assert rows() == []


def test_the_jobs_own_transaction(conn: psycopg.Connection[Any]) -> None:
    @handler("v.finishes")
    def finishes(job: Job) -> None:
        job.step("one", int, "1")
        with job.transaction() as mine:
            mine.execute("insert into business select coalesce(max(id), 0) + 1 from business")

    deaths = survives(conn, finishes.new_job(), state=lambda: conn.execute("select count(*) from business").fetchall())
    assert deaths[-1] == "before the commit of the job's transaction"


@pytest.mark.parametrize("is_async", [True, False])
async def test_branches(shop: Database, bank: Bank, is_async: bool) -> None:
    """What runs beside the step that dies has ended before the next run begins."""

    @handler("v.branches")
    async def branches(job: Job) -> None:
        async def charge(number: int) -> str:
            await asyncio.sleep(0.02 * number)
            return await bank.charge(f"{number}")

        async def find(number: int) -> str | None:
            return await bank.find(f"{number}")

        async def reserve(mine: psycopg.AsyncConnection[Any]) -> None:
            for number in range(5):
                await mine.execute("insert into business values (%s)", [number])
                await asyncio.sleep(0.01)

        async def pay(number: int) -> None:
            await job.step(f"charge {number}", charge, number, find=find)

        reserving = job.spawn("reserve", job.step_transaction, "reserve", reserve)
        await job.wait_all([reserving, *(job.spawn("pay", pay, number) for number in range(3))])

    if not is_async:
        sync = shop.connect(autocommit=False)
        deaths = survives(
            sync,
            branches.new_job(),
            reset=bank.charges.clear,
            state=lambda: (bank.count, sync.execute("select id from business order by id").fetchall()),
        )
        assert len(deaths) == 12
        return
    async with await shop.aconnect(autocommit=False) as conn:

        async def rows() -> Any:
            return bank.count, await (await conn.execute("select id from business order by id")).fetchall()

        deaths = await survives(conn, branches.new_job(), reset=bank.charges.clear, state=rows)
        assert len(deaths) == 12
        await conn.rollback()


def test_values_that_cannot_be_compared_are_reported(conn: psycopg.Connection[Any]) -> None:
    @handler("v.fails", max_attempts=2)
    def fails(job: Job) -> None:
        raise ValueError("always")

    @handler("v.waits")
    def waits(job: Job) -> None:
        job.wait_for("approval")

    with pytest.raises(AssertionError, match=r"v.fails fails even without a crash: dead, ValueError: always"):
        survives(conn, fails.new_job())
    with pytest.raises(AssertionError, match=r"v.waits never ends: it waits for 'approval'"):
        survives(conn, waits.new_job())
    assert conn.execute("select count(*) from supervisor.jobs").fetchone() == (0,), "the connection can be used"


def test_an_autocommit_connection(shop: Database, bank: Bank) -> None:
    """Each write is committed, so other connections of the handler see it."""
    order = declare(bank)
    deaths = survives(
        shop.connect(),
        order(),
        signals={"approval": {"by": "ann"}},
        reset=bank.charges.clear,
        state=lambda: bank.count,
    )
    assert deaths == ORDER


def test_survives_takes_a_handler_and_its_arguments(conn: psycopg.Connection[Any], bank: Bank) -> None:
    @handler("v.pay")
    async def pay(job: Job, key: str) -> None:
        await job.step("charge", bank.charge, key)
        await job.sleep("a day", 86400)

    with pytest.raises(AssertionError, match="after the call of 'charge'"):
        survives(conn, pay, key="k", reset=bank.charges.clear, state=lambda: bank.count)
    assert bank.charges == ["k", "k"]
    with pytest.raises(TypeError, match="key, but the job already has its arguments"):
        survives(conn, pay.new_job("k"), key="k")


@pytest.mark.parametrize("where", ["except", "when_dead"])
@pytest.mark.parametrize("keyed", [True, False])
def test_a_refund_is_compared_when_the_job_ends_dead(conn, where, keyed):
    refunds = []

    def refund(job: Job) -> None:
        if not keyed or job.step_key() not in refunds:
            refunds.append(job.step_key())

    @handler("v.undo")
    def undo(job: Job, ended: Ended) -> None:
        job.sleep("patience", 60)
        job.undo(ended.steps[0], refund, job)

    @handler("v.saga", max_attempts=1, when_dead=undo if where == "when_dead" else None)
    def saga(job: Job) -> None:
        job.step("charge", int)
        try:
            job.step("ship", int, "no carrier")
        except ValueError:
            if where == "except":
                job.step("refund", refund, job)
            raise

    point = "after the call of 'refund', before that is stored"
    if where == "when_dead":
        point = "after the call of 'undo charge', before that is stored, in its failure handler"
    if keyed:
        assert point in survives(conn, saga, reset=refunds.clear, state=lambda: len(refunds))
        assert len(refunds) == 1
    else:
        with pytest.raises(AssertionError, match=f"dies {point}\n  state: 2, without the crash: 1"):
            survives(conn, saga, reset=refunds.clear, state=lambda: len(refunds))


def test_the_failure_handler_runs_after_a_missed_deadline(conn):
    reasons = []

    @handler("v.tell")
    def tell(ended: Ended) -> None:
        reasons.append(ended.reason)

    @handler("v.late", when_dead=tell, finish_within=3600)
    def late(job: Job) -> None:
        job.wait_for("never")

    assert survives(conn, late, reset=reasons.clear)[-1].endswith("in its failure handler")
    assert set(reasons) == {"deadline"}


def test_a_step_that_is_used_wrongly_is_no_outcome(conn):
    @handler("v.wrong")
    def wrong(job: Job) -> None:
        job.step("fine", int)
        job.step("charge", "not a function")

    with pytest.raises(AssertionError, match="fails even without a crash"):
        survives(conn, wrong)


@pytest.mark.parametrize("library", ["asyncpg", "sqlalchemy"])
async def test_on_asyncpg_steps_work_and_a_transaction_says_what_to_do(shop, open_async, library):
    async def book(conn) -> None:
        await conn.execute("select 1")

    @handler("v.asyncpg")
    async def order(job: Job, writes: bool) -> None:
        await job.step("charge", int)
        await job.sleep("rest", 60)
        if writes:
            await job.step_transaction("book", book)

    async with AsyncExitStack() as stack:
        if library == "asyncpg":
            conn = await stack.enter_async_context(open_async.asyncpg())
        else:
            engine = await stack.enter_async_context(open_async.engine("asyncpg"))
            conn = await stack.enter_async_context(engine.connect())
        assert "after 'charge' is stored" in await survives(conn, order, writes=False)
        with pytest.raises(AssertionError, match=r"uses asyncpg\. .*psycopg\.AsyncConnection\.connect"):
            await survives(conn, order, writes=True)
    async with await psycopg.AsyncConnection.connect(shop.conninfo, autocommit=True) as advised:
        await advised.execute("select supervisor.cancel_job(array(select id from supervisor.job))")
        assert "after the commit of the transaction 'book'" in await survives(advised, order, writes=True)
