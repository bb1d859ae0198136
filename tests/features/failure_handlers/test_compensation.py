"""@workflow(compensate=...): which functions run, in which order, with which values, and which mistakes are found."""

import asyncio
import pprint
import re
import shlex
from datetime import UTC, datetime
from functools import partial
from uuid import UUID

import pytest
from psycopg import Connection
from pydantic import BaseModel

from supervisor import (
    AsyncJob,
    Cancel,
    Ended,
    Job,
    Reject,
    SyncJob,
    answer_step,
    cancel_jobs,
    compensate_jobs,
    delete_jobs,
    handler,
    retry_jobs,
    workflow,
)
from supervisor.errors import InvalidHandler
from supervisor.testing import run
from tests.db.shared import shares_db
from tests.support.waiting import wait_until
from tests.workflows.stage import DAY, db, key, shared_dbs, stage  # noqa: F401

pytestmark = shares_db
# ruff: noqa: F811 - the fixtures

NOON = datetime(2030, 1, 1, 12, tzinfo=UTC)
CHARGE = "charge"


class Receipt(BaseModel):
    id: str
    at: datetime = NOON


class Shop:
    """Steps and compensations that record their calls on a stage."""

    def __init__(self, stage):
        self.do = stage.do
        self.keys = []

    def reserve(self) -> int:
        self.do("reserve")
        return 5

    async def charge(self, job: Job) -> Receipt:
        self.keys.append(job.step_key())
        return Receipt(id=self.do("charge"))

    def release(self, box: int, order_id: int, note: str) -> None:
        self.do("release", box, order_id, note)

    async def refund(self, job: Job, receipt: Receipt) -> None:
        self.keys.append(job.step_key())
        self.do("refund", receipt.id, receipt.at.year)

    @property
    def options(self):
        return {"declare": workflow, "compensate": {"reserve": self.release, "charge": self.refund}}


@pytest.fixture
def shop(stage):
    return Shop(stage)


def saga(shop, *, plain=False):
    async def fulfil(job: AsyncJob, order_id: int, note: str = "usual"):
        await job.step("reserve", shop.reserve)
        await job.step("charge", shop.charge, job)
        await job.step("mail", int)
        await job.wait_for("packed", timeout=7 * DAY)

    def fulfil_plainly(job: SyncJob, order_id: int, note: str = "usual"):
        job.step("reserve", shop.reserve)
        job.step("charge", shop.charge, job)
        job.wait_for("packed", timeout=7 * DAY)

    return fulfil_plainly if plain else fulfil


COMPENSATED = ["reserve", "charge", "refund charge 2030", "release 5 7 usual"]


def last(stage):
    """The latest run of the compensation job."""
    return [one for one in stage.ran if one.kind.endswith(".compensate")][-1]


@pytest.mark.parametrize("plain", [False, True])
@pytest.mark.parametrize("end", ["fails", "is cancelled", "misses its deadline"])
def test_finished_steps_are_compensated_in_reverse_order_with_typed_results(stage, shop, plain, end):
    deadline = {"finish_within": DAY} if end == "misses its deadline" else {}
    stage.start(saga(shop, plain=plain), {"order_id": 7}, queue="orders", **shop.options, **deadline)
    if end == "is cancelled":
        cancel_jobs(stage.conn, stage.id)
    stage.go(8 * DAY)
    assert stage._column("reason") == {"fails": "signal", "is cancelled": "operator"}.get(end, "deadline")
    assert stage.effects == COMPENSATED
    assert last(stage).status == "done"
    assert stage.conn.execute("select distinct queue from supervisor.jobs").fetchall() == [("orders",)]


def test_encrypted_steps_are_compensated_too(stage, shop, key):
    assert stage.play(saga(shop), {"order_id": 7}, **shop.options).effects == COMPENSATED


def test_a_workflow_that_succeeds_is_not_compensated(stage, shop):
    assert stage.start(saga(shop), {"order_id": 7}, **shop.options).signal("packed").done() == COMPENSATED[:2]


def test_a_retry_repeats_the_compensated_steps_with_new_keys(stage, shop):
    stage.play(saga(shop), {"order_id": 7}, **shop.options).signal("packed")
    assert stage.retry().done() == [*COMPENSATED, "reserve", "charge"]
    assert len(set(shop.keys)) == 3


def test_each_item_is_compensated_and_can_be_named(stage):
    def book(room: int) -> str:
        return f"booking {room}"

    def cancel(booking: str, item: UUID) -> None:
        stage.do(booking, item.int)

    def trip(job: SyncJob):
        for room in (1, 2, 3):
            job.step("book", book, room, item=UUID(int=room))
        raise Cancel("no flight")

    stage.play(trip, declare=workflow, compensate={"book": cancel})
    assert stage.effects == ["booking 3 3", "booking 2 2", "booking 1 1"]


def test_a_transaction_is_compensated_in_a_transaction(stage):
    stage.conn.execute("create table stock as select 10 as n")

    def take(conn: Connection, count: int) -> None:
        conn.execute("update stock set n = n - %s", [count])

    def give_back(job: Job, count: int) -> None:
        with job.transaction() as conn:
            stage.do(*conn.execute("update stock set n = n + %s returning n", [count]).fetchone())

    def order(job: SyncJob, count: int):
        job.step_transaction("take", take, count)
        raise Cancel("declined")

    assert stage.play(order, {"count": 3}, declare=workflow, compensate={"take": give_back}).effects == ["10"]


def test_a_compensation_that_fails_is_retried_and_holds_up_the_earlier_ones(stage, shop):
    bank = {"up": False}

    def refund(receipt: Receipt) -> None:
        if not bank["up"]:
            raise ConnectionError("the bank is down")
        stage.do("refund")

    compensate = {"reserve": shop.release, "charge": refund}
    stage.start(saga(shop), {"order_id": 7}, declare=workflow, compensate=compensate, max_attempts=1)
    for _ in range(25):
        stage.go(30 * DAY)
    assert (last(stage).status, last(stage).attempt, stage.effects) == ("dead", 20, ["reserve", "charge"])
    bank["up"] = True
    retry_jobs(stage.conn, last(stage).id)
    assert stage.go().effects == ["reserve", "charge", "refund", "release 5 7 usual"]


async def declined() -> Receipt:
    raise Cancel("declined")


async def hangs() -> Receipt:
    await asyncio.Event().wait()


def unfinished(shop, how):
    """A workflow whose charge raises, times out, or is interrupted by the timeout of the job."""

    async def fulfil(job: AsyncJob, order_id: int, note: str = "usual"):
        await job.step("reserve", shop.reserve)
        await job.step("charge", declined if how == "raises" else hangs, timeout=0.01 if how == "times out" else None)

    return fulfil, {"max_attempts": 1, "timeout": 2 if how == "is interrupted" else None}


def test_a_step_that_has_raised_is_not_compensated(stage, shop):
    function, options = unfinished(shop, "raises")
    assert stage.play(function, {"order_id": 7}, **shop.options, **options).effects == ["reserve", COMPENSATED[-1]]
    assert last(stage).status == "done"


@pytest.mark.parametrize(
    ("how", "answer", "then"),
    [("times out", {"again": True}, []), ("is interrupted", {"value": {"id": "found"}}, ["refund found 2030"])],
)
def test_an_interrupted_step_is_asked_about_after_the_others_are_compensated(stage, shop, how, answer, then):
    function, options = unfinished(shop, how)
    assert stage.play(function, {"order_id": 7}, **shop.options, **options).effects == ["reserve", COMPENSATED[-1]]
    assert (last(stage).status, last(stage).reason) == ("dead", "in_doubt")

    retry_jobs(stage.conn, last(stage).id)
    assert last(stage.go()).reason == "in_doubt", "a retry is no answer"

    job, step = shlex.split(re.search(r"supervisor jobs answer (.*) --again", last(stage).error)[1])
    answer_step(stage.conn, int(job), step, **answer)
    assert stage.go().effects[2:] == then
    assert last(stage).status == "done"


@pytest.mark.parametrize(
    ("plain", "error", "reason"), [(False, OSError, "in_doubt"), (True, OSError, "in_doubt"), (True, Reject, None)]
)
def test_a_step_that_raises_when_told_to_stop_is_asked_about_unless_it_rejects(stage, shop, plain, error, reason):
    async def charge() -> Receipt:
        try:
            return await hangs()
        except asyncio.CancelledError as cancellation:
            raise error("stopped") from cancellation

    def charge_plainly(job: Job) -> Receipt:
        wait_until(lambda: job.cancelled)
        raise error("stopped")

    async def fulfil(job: AsyncJob, order_id: int, note: str = "usual"):
        await job.step("reserve", shop.reserve)
        await job.step("charge", charge)

    def fulfil_plainly(job: SyncJob, order_id: int, note: str = "usual"):
        job.step("reserve", shop.reserve)
        job.step("charge", charge_plainly, job)

    stage.play(fulfil_plainly if plain else fulfil, {"order_id": 7}, **shop.options, max_attempts=1, timeout=2)
    assert (stage.effects, last(stage).reason) == (["reserve", COMPENSATED[-1]], reason)


def test_a_step_that_is_cancelled_while_it_waits_to_ask_find_is_asked_about(stage, shop):
    async def fulfil(job: AsyncJob):
        await job.step("charge", hangs, find=hangs, find_after=DAY)

    stage.start(fulfil, declare=workflow, compensate={"charge": shop.refund}, timeout=1).go(60)
    assert stage.events == ["failed", "snoozed"]
    cancel_jobs(stage.conn, stage.id)
    assert last(stage.go()).reason == "in_doubt"


@pytest.mark.parametrize("how", ["raises", "times out"])
def test_a_compensation_that_accepts_none_is_called_first_for_an_unfinished_step(stage, shop, how):
    def refund(receipt: Receipt | None, order_id: int) -> None:
        stage.do("refund", receipt, order_id)

    function, options = unfinished(shop, how)
    stage.play(
        function, {"order_id": 7}, declare=workflow, compensate={"reserve": shop.release, "charge": refund}, **options
    )
    assert stage.effects == ["reserve", "refund None 7", COMPENSATED[-1]]
    assert last(stage).status == "done"


def test_a_step_that_was_renamed_is_not_skipped(stage, shop):
    name = ["charge"]

    def fulfil(job: SyncJob):
        job.step(name[0], shop.charge, job)
        job.wait_for("packed")

    stage.start(fulfil, declare=workflow, compensate={"charge": shop.refund})
    name[0] = "pay"
    workflow(stage.ran[0].kind, compensate={"pay": shop.refund})(fulfil)
    stage.signal("packed").error("step")
    compensate_jobs(stage.conn, stage.id)
    stage.go()
    assert "step 'charge'" in last(stage).error
    assert "list its former name too" in last(stage).error

    workflow(stage.ran[0].kind, compensate={"pay": shop.refund, "charge": shop.refund})(fulfil)
    retry_jobs(stage.conn, last(stage).id)
    assert stage.go().effects == ["charge", "refund charge 2030"]


@pytest.mark.parametrize("retried_too_early", [False, True])
def test_a_workflow_resumes_without_a_refund_if_its_dead_compensation_job_is_deleted(stage, shop, retried_too_early):
    name, formerly = ["charge"], []

    def fulfil(job: SyncJob):
        job.step(name[0], shop.charge, job, formerly=formerly)
        job.wait_for("packed")
        job.step("ship", stage.do, "ship")

    stage.start(fulfil, declare=workflow, compensate={"charge": shop.refund})
    name[0] = "pay"
    workflow(stage.ran[0].kind, compensate={"pay": shop.refund})(fulfil)
    stage.signal("packed").error("step")
    compensate_jobs(stage.conn, stage.id)
    compensation = last(stage.go()).id

    formerly.append("charge")
    workflow(stage.ran[0].kind, compensate={"pay": shop.refund, "charge": shop.refund})(fulfil)
    if retried_too_early:
        assert stage.retry().status == "queued"
        cancel_jobs(stage.conn, stage.id)
        stage.go()
    delete_jobs(stage.conn, compensation)
    assert stage.go().retry().done() == ["charge", "ship"]


def test_a_test_finds_a_former_name_without_a_compensation(stage, shop):
    def fulfil(job: SyncJob):
        job.step("pay", shop.charge, job, formerly="charge")

    for given, lacking in (("pay", "charge"), ("charge", "pay")):
        error = run(workflow("renamed", compensate={given: shop.refund})(fulfil)).error
        assert f"record it as {lacking!r}: add that name" in error
    assert run(workflow("renamed", compensate={"pay": shop.refund, "charge": shop.refund})(fulfil)).status == "done"


def wrong_type(receipt: Receipt) -> None: ...
def ambiguous(order_id: int) -> None: ...
def by_keyword(*, order_id: int) -> None: ...
def unknown_argument(box: int, customer: str) -> None: ...
def with_connection(conn: Connection, box: int) -> None: ...
def untyped(box): ...


def reserving(job: SyncJob, order_id: int):
    job.step("reserve", int, "5")


@pytest.mark.parametrize(
    ("function", "said"), [(wrong_type, "the recorded values do not fit"), (ambiguous, "'order_id' could mean")]
)
def test_a_test_of_the_successful_path_finds_a_compensation_that_does_not_fit(stage, function, said):
    assert said in run(workflow("misfit", compensate={"reserve": function})(reserving), 7).error


@pytest.mark.parametrize(("function", "order_id"), [(ambiguous, 5), (by_keyword, 7)])
def test_a_name_of_an_argument_is_accepted_where_its_meaning_is_clear(stage, function, order_id):
    assert run(workflow("fits", compensate={"reserve": function})(reserving), order_id).status == "done"


@pytest.mark.parametrize(
    ("function", "said"),
    [
        (lambda box: None, "not a lambda"),
        (partial(wrong_type), "not a lambda, a partial"),
        ("release", "must be a function"),
        (untyped, "parameter 'box' has no type"),
        (unknown_argument, "'customer' is not an argument of the workflow"),
        (with_connection, r"open `job.transaction\(\)` in the function"),
    ],
)
def test_a_function_that_could_not_be_called_is_refused_at_import(stage, function, said):
    with pytest.raises(InvalidHandler, match=said):
        workflow("refused", compensate={"reserve": function})(reserving)


def test_compensate_and_when_dead_exclude_each_other(stage):
    def alert(ended: Ended): ...

    with pytest.raises(InvalidHandler, match="not both"):
        workflow("both", compensate={"reserve": by_keyword}, when_dead=handler("both.alert")(alert))


def in_helper(job):
    job.step("in helper", int)


def many_names(job: SyncJob, order_id: int):
    job.wait_for("signal")
    job.step(CHARGE, int)
    job.step(f"room {order_id}", int)
    job.step_transaction(name="book", function=id, formerly=["booking"])
    job.spawn("branch", in_helper, job)
    job.spawn("branch", job.step, "spawned", int)
    job.gather("children", [])


@pytest.mark.parametrize("name", ["charge", "room 7", "book", "booking", "in helper", "spawned", "children"])
def test_names_of_steps_are_found_in_the_source(stage, name):
    assert run(workflow("names", compensate={name: by_keyword})(many_names), 7).event == "waiting"


@pytest.mark.parametrize("name", ["chrage", "Charge", "room", "signal", "branch"])
def test_a_name_that_matches_no_step_fails_each_test(stage, name):
    with pytest.raises(InvalidHandler, match=f"`compensate` names '{name}', but no step"):
        run(workflow("names", compensate={name: by_keyword})(many_names), 7)


def test_no_name_is_refused_if_the_job_goes_to_code_that_cannot_be_read(stage):
    class Booking:
        def run(self, job):
            job.step("hidden", int)

    def trip(job: SyncJob, order_id: int):
        Booking().run(job)

    assert run(workflow("unread", compensate={"hidden": by_keyword})(trip), 7).status == "done"


def test_a_test_finds_a_compensation_that_expects_the_argument_of_its_step(stage):
    def reserve(sku: str) -> str:
        return "reservation 1"

    def release(sku: str) -> None: ...

    def order(job: SyncJob):
        job.step("reserve", reserve, "lamp")

    assert "'sku' could mean" in run(workflow("mirror", compensate={"reserve": release})(order)).error


def test_a_workflow_with_compensations_cannot_be_called_as_a_function_of_another(stage):
    child = workflow("child", compensate={"reserve": by_keyword})(reserving)

    def parent(job: SyncJob):
        child(job, 7)

    assert 'write job.gather("name", [reserving.new_job(...)])' in stage.play(parent, declare=workflow).error("step")


def test_no_name_is_refused_if_the_job_goes_to_a_library(stage):
    def trip(job: SyncJob, order_id: int):
        pprint.pformat(job)

    assert run(workflow("unread", compensate={"hidden": by_keyword})(trip), 7).status == "done"
