"""A compensation waits for a call that may still take effect, for 60 seconds or for `compensate_after`."""

import asyncio
import json
import time
from contextlib import suppress

import pytest
from cryptography.fernet import Fernet
from structlog.testing import capture_logs

from supervisor import (
    AsyncJob,
    Cancel,
    ChildJob,
    Reject,
    Retry,
    SyncJob,
    cancel_jobs,
    get_job,
    handler,
    reschedule_jobs,
    retry_jobs,
    workflow,
)
from supervisor.core.runtime import encryption
from supervisor.errors import InvalidHandler, JobsFailed
from supervisor.service.inline.job_services import ConnectionStore
from supervisor.testing import drain, survives
from tests.dashboard.conftest import dashboard  # noqa: F401
from tests.support.checked_application import shop  # noqa: F401
from tests.support.cli import cli  # noqa: F401
from tests.support.registry import own_registry  # noqa: F401

# ruff: noqa: F811 - the fixtures

WAIT_S = 600
FORMS = ["sync step", "async step", "sync child", "async child"]


class Declined(Reject):
    pass


class Order:
    """A saga that reserves and then charges. Each attempt of the charge meets the next of *fates*."""

    def __init__(self, db, form, *fates, children=1, **options):
        self.db, self.conn, self.undone, fates = db, db.connect(), [], list(fates)

        async def charge() -> str:
            fate = fates.pop(0) if len(fates) > 1 else fates[0]
            if fate == "hangs":
                await asyncio.Event().wait()
            if fate != "succeeds":
                raise {"rejected": Declined("no"), "raises": Cancel("broken"), "retries": Retry(after=5)}[fate]
            return "payment"

        def reserve() -> str:
            return "box"

        def release(box: str) -> None:
            self.undone.append(box)

        def refund(payment: str | None, child: ChildJob | None) -> None:
            self.undone.append(payment)

        limit = {"timeout": 0.05} if "hangs" in fates else {}
        pay = handler("lost.pay", max_attempts=len(fates), **limit)(charge)

        def call(job):
            if "child" in form:
                return job.gather("charge", [pay.new_job() for _ in range(children)])
            return job.step("charge", charge, **limit)

        def plain(job: SyncJob) -> None:
            job.step("reserve", reserve)
            call(job)
            raise Cancel("out of stock")

        async def awaited(job: AsyncJob) -> None:
            await job.step("reserve", reserve)
            await call(job)
            raise Cancel("out of stock")

        self.saga = workflow(
            "lost.order", compensate={"reserve": release, "charge": refund}, max_attempts=len(fates), **options
        )(awaited if "async" in form else plain)

    def start(self):
        self.id = self.saga.enqueue(self.conn).id
        return drain(self.conn)

    @property
    def compensation(self):
        return self.db.value("select max(id) from supervisor.jobs where kind = 'lost.order.compensate'")


@pytest.mark.parametrize("fate", ["hangs", "raises"])
@pytest.mark.parametrize("form", FORMS)
def test_a_compensation_that_gets_none_waits_and_so_do_those_behind_it(db, form, fate):
    order = Order(db, form, fate, compensate_after=WAIT_S)
    last = order.start()[-1]
    assert (last.kind, last.status, order.undone) == ("lost.order.compensate", "queued", [])
    assert drain(order.conn, ahead=WAIT_S / 2) == []

    assert [(ran.status, ran.attempt) for ran in drain(order.conn, ahead=WAIT_S)] == [("done", 1)]
    assert order.undone == [None, "box"]


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize(("fate", "result"), [("succeeds", "payment"), ("rejected", None)])
def test_a_call_that_has_a_result_or_was_rejected_needs_no_wait(db, form, fate, result, monkeypatch):
    monkeypatch.setattr(encryption, "_keyring", encryption.Keyring(Fernet.generate_key().decode()))
    monkeypatch.setattr(encryption, "_is_read", True)
    order = Order(db, form, fate, compensate_after=WAIT_S)
    assert (order.start()[-1].status, order.undone) == ("done", [result, "box"])


@pytest.mark.parametrize("form", ["sync step", "async child"])
def test_a_rejection_says_nothing_about_an_earlier_attempt(db, form):
    order = Order(db, form, "retries", "rejected", compensate_after=WAIT_S)
    order.start()
    assert "rejected" in [ran.reason for ran in drain(order.conn, ahead=60)]
    assert order.undone == []
    drain(order.conn, ahead=WAIT_S)
    assert order.undone == [None, "box"]


@pytest.mark.parametrize("form", ["sync step", "async child"])
def test_even_a_short_wait_releases_the_worker(db, form):
    order = Order(db, form, "raises", compensate_after=4.5)
    assert (order.start()[-1].event, order.undone) == ("snoozed", [])


@pytest.mark.parametrize("form", ["sync step", "async child"])
@pytest.mark.parametrize(("ago_s", "undone"), [(WAIT_S, [None, "box"]), (WAIT_S - 100, [])])
def test_the_time_counts_from_the_end_of_the_call_by_the_clock_of_the_database(db, form, ago_s, undone, monkeypatch):
    order = Order(db, form, "retries", "retries", compensate_after=WAIT_S)
    order.start()
    if "child" in form:
        cancel_jobs(order.conn, db.value("select id from supervisor.job where kind = 'lost.pay'"))
    db.execute(f"update supervisor.dead_letter set finished_at = finished_at - interval '{ago_s} s'")
    db.execute(f"update supervisor.step set ended_at = ended_at - interval '{ago_s} s'")
    monkeypatch.setattr(time, "time", lambda real=time.time: real() + 3600)
    cancel_jobs(order.conn, order.id)
    drain(order.conn)
    assert order.undone == undone
    drain(order.conn, ahead=100)
    assert order.undone == [None, "box"]


def test_the_children_of_a_gather_share_one_wait(db):
    order = Order(db, "sync child", "hangs", children=3, compensate_after=WAIT_S)
    order.start()
    assert len(drain(order.conn, ahead=WAIT_S)) == 1
    assert order.undone == [None, None, None, "box"]


def test_a_call_whose_end_an_earlier_release_did_not_record_waits_once_for_the_whole_time(db):
    order = Order(db, "sync child", "retries", "retries", children=2, compensate_after=WAIT_S)
    order.start()
    cancel_jobs(order.conn, order.id)
    db.execute("update supervisor.job set payload = replace(payload::text, 'stopped_s', 'other')::jsonb")
    drain(order.conn, ahead=WAIT_S - 100)
    assert order.undone == []
    drain(order.conn, ahead=WAIT_S)
    assert order.undone == [None, None, "box"]


def test_only_rescheduling_ends_the_wait_early(db):
    order = Order(db, "sync step", "hangs", compensate_after=WAIT_S)
    order.start()
    cancel_jobs(order.conn, order.compensation)
    retry_jobs(order.conn, order.compensation)
    retry_jobs(order.conn, order.id)
    assert ([ran.event for ran in drain(order.conn)], order.undone) == (["snoozed"], [])
    reschedule_jobs(order.conn, order.compensation)
    drain(order.conn)
    assert order.undone == [None, "box"]


def test_the_compensation_of_a_workflow_waits_behind_that_of_its_child(db):
    order = Order(db, "sync step", "retries", "retries", compensate_after=WAIT_S)

    def close_account(*, account: str = "account") -> None:
        order.undone.append(account)

    @workflow("lost.account", compensate={"open": close_account})
    def account(job: SyncJob) -> None:
        job.step("open", int)
        with suppress(JobsFailed):
            job.gather("order", [order.saga.new_job()])

    account_id = account.enqueue(order.conn).id
    drain(order.conn)
    cancel_jobs(order.conn, account_id)
    drain(order.conn, ahead=10)
    assert order.undone == []
    drain(order.conn, ahead=WAIT_S)
    assert order.undone == [None, "box", "account"]


@pytest.mark.parametrize("form", ["sync step", "async step"])
def test_survives_passes_the_wait(db, form):
    order = Order(db, form, "raises", compensate_after=WAIT_S)
    conn = db.connect(autocommit=False)
    survives(conn, order.saga.new_job(), reset=order.undone.clear, state=lambda: set(order.undone))
    assert set(order.undone) == {None, "box"}


@pytest.mark.parametrize(("form", "subject"), [("sync step", "step"), ("async child", "child job")])
def test_the_wait_is_explained_for_both_jobs_and_is_no_failure(db, cli, dashboard, form, subject):
    order, page = Order(db, form, "hangs", compensate_after=WAIT_S), dashboard()

    def texts():
        ids = (order.id, order.compensation)
        return [
            *(cli("jobs", "show", str(id_), COLUMNS="300").out for id_ in ids),
            *(page.get(f"/jobs/{id_}").text for id_ in ids),
        ]

    order.start()
    for text in texts():
        assert f"a call that may still take effect (compensate_after): {subject} " in text
        assert "is failing" not in text
    drain(order.conn, ahead=WAIT_S)
    assert not [text for text in texts() if "compensate_after" in text]


def test_nobody_is_asked_about_a_step_whose_compensation_waits(db, cli, dashboard):
    """An answer would resume the cancelled order."""
    order = Order(db, "sync step", "hangs", compensate_after=WAIT_S)
    order.start()
    db.execute(
        "update supervisor.step set state = 'begun', last_error = null where job_id = %s and name = 'charge'",
        [order.id],
    )

    def is_asked():
        shown, page = cli("jobs", "show", str(order.id)).out, dashboard().get(f"/jobs/{order.id}").text
        return "to resolve step" in shown, "Mark as done" in page

    assert is_asked() == (False, False)
    cancel_jobs(order.conn, order.compensation)
    assert is_asked() == (True, True)


@pytest.fixture
def as_in_a_worker(monkeypatch):
    monkeypatch.setattr(ConnectionStore, "skips_time", False)


@pytest.mark.usefixtures("as_in_a_worker")
@pytest.mark.parametrize("fate", ["hangs", "raises"])
@pytest.mark.parametrize("form", FORMS)
def test_by_default_a_compensation_waits_for_a_minute(db, form, fate):
    order = Order(db, form, fate)
    last = order.start()[-1]
    assert (last.kind, last.status, order.undone) == ("lost.order.compensate", "queued", [])
    assert 30 < last.due_in_s <= 60
    drain(order.conn, ahead=60)
    assert order.undone == [None, "box"]


@pytest.mark.usefixtures("as_in_a_worker")
@pytest.mark.parametrize(
    ("fate", "options", "result"),
    [("succeeds", {}, "payment"), ("rejected", {}, None), ("hangs", {"compensate_after": 0}, None)],
)
def test_other_compensations_do_not_wait(db, fate, options, result):
    order = Order(db, "sync step", fate, **options)
    assert (order.start()[-1].status, order.undone) == ("done", [result, "box"])


@pytest.mark.parametrize("form", FORMS)
def test_drain_skips_the_default_wait(db, form):
    order = Order(db, form, "hangs")
    ran = [ran.status for ran in order.start() if ran.kind == "lost.order.compensate"]
    assert (ran, order.undone) == (["done"], [None, "box"])


@pytest.mark.parametrize("errors", [[], [ValueError("the bank said 503")]])
def test_the_wait_is_not_an_error_of_the_step(db, cli, errors):
    async def charge() -> str:
        await asyncio.Event().wait()

    def refund(payment: str | None) -> None:
        if remaining:
            raise remaining.pop()

    @workflow("lost.order", compensate={"charge": refund}, max_attempts=1, compensate_after=WAIT_S)
    async def order(job: AsyncJob) -> None:
        await job.step("charge", charge, timeout=0.05)

    conn, remaining = db.connect(), list(errors)
    order.enqueue(conn)
    with capture_logs() as logs:
        compensation = drain(conn)[-1].id
        drain(conn, ahead=WAIT_S)
        drain(conn, ahead=20)
    assert [line["event"] for line in logs].count("compensation.delayed") == 1
    step = get_job(conn, compensation).steps[0]
    shown = json.loads(cli("jobs", "show", str(compensation), "--json").out)["steps"][0]
    assert step.last_error == shown["last_error"]
    assert "the bank said 503" in step.last_error if errors else step.last_error is None


def test_a_rejection_says_nothing_about_the_other_calls_of_a_task_group(db):
    async def redeem() -> None:
        raise Declined("the voucher has expired")

    async def charge() -> str:
        async with asyncio.TaskGroup() as group:
            group.create_task(asyncio.Event().wait())
            group.create_task(redeem())

    def refund(payment: str | None) -> None:
        undone.append(payment)

    @workflow("lost.order", compensate={"charge": refund}, compensate_after=WAIT_S)
    async def order(job: AsyncJob) -> None:
        await job.step("charge", charge)

    conn, undone = db.connect(), []
    order.enqueue(conn)
    assert (drain(conn)[-1].event, undone) == ("snoozed", [])


@pytest.mark.parametrize("value", [-1, float("inf"), float("nan"), "30", True])
def test_an_invalid_time_is_refused(value):
    with pytest.raises(InvalidHandler, match="compensate_after must be"):
        workflow("lost.invalid", compensate={"charge": print}, compensate_after=value)


def test_the_option_needs_compensations():
    with pytest.raises(InvalidHandler, match="`compensate`, which is missing"):
        workflow("lost.invalid", compensate_after=30)
