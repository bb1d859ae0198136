"""Errors of steps: what the handler has caught it sees again, and what has ended an attempt is tried again."""

import asyncio
import threading
from contextlib import suppress

import psycopg
import pytest
from psycopg_pool import PoolTimeout

from supervisor import InDoubt, Job, Snooze, Unavailable, answer_step
from supervisor.errors import SignalTimeout
from supervisor.service.inline import job_services
from tests.db.shared import shares_db
from tests.support.blocks import EMPTY_WRITE
from tests.workflows.stage import DAY, db, shared_dbs, stage  # noqa: F401

pytestmark = shares_db
# ruff: noqa: F811 - the fixtures


class NoCourier(Exception):
    def __init__(self, why, *, code=7):
        super().__init__(why)
        self.code = code


@pytest.mark.parametrize("error", [NoCourier, Unavailable, SystemExit])
def test_a_caught_error_is_raised_again(stage, error):
    ship = stage.failing(1, error)

    async def order(job: Job):
        try:
            await job.step("ship", ship, "ship")
        except error as caught:
            await job.step("refund", stage.do, "refund")
            await job.sleep("rest", DAY)
            return repr(caught)
        return "shipped"

    assert stage.play(order).result == repr(error("not now"))
    assert stage.effects == ["ship failed", "refund"]


@pytest.mark.parametrize("how", ["plainly", "as another", "without a chain", "snooze"])
def test_an_error_that_ends_the_attempt_is_tried_again(stage, how):
    ship = stage.failing(2)

    async def order(job: Job):
        try:
            return await job.step("ship", ship, "ship")
        except ValueError as error:
            if how == "plainly":
                raise
            if how == "as another":
                raise RuntimeError("no") from error
        raise Snooze(60) if how == "snooze" else RuntimeError("no")

    assert stage.play(order).result == "ship"
    assert stage.effects == ["ship failed"] * 2 + ["ship"]


@pytest.mark.parametrize("where", ["here", "in a branch", "in one of several", "finally"])
def test_a_handler_that_compensates_and_raises_never_takes_the_success_path(stage, where):
    ship = stage.failing(1)

    async def order(job: Job):
        try:
            if where == "in one of several":
                await job.wait_all([job.spawn("ship", job.step, "ship", ship, "ship"), job.spawn("idle", int)])
            elif where == "in a branch":
                await job.spawn("ship", job.step, "ship", ship, "ship")
            else:
                await job.step("ship", ship, "ship")
        except Exception:
            if where != "finally":
                await job.step("refund", stage.do, "refund")
            raise
        finally:
            if where == "finally":
                await job.step("refund", stage.do, "refund")

    assert "acted on the error of step 'ship'" in stage.play(order).error("handled")
    assert f"supervisor jobs retry {stage.id} --dry-run --from 'ship'" in stage.retry().error("handled")
    assert stage.effects == ["ship failed", "refund"]


@pytest.mark.parametrize("reason", ["signal", "message"])
def test_a_timeout_that_was_followed_by_a_step_says_how_to_wait_again(stage, reason):
    async def order(job: Job):
        try:
            await (job.wait_for if reason == "signal" else job.receive)("go", timeout=DAY)
        finally:
            await job.step("clean", stage.do, "clean")

    error = stage.play(order).error(reason)

    assert f"supervisor jobs retry {stage.id} --dry-run --from 'go'" in error


def test_a_compensation_that_fails_is_tried_again(stage):
    ship, refund = stage.failing(1), stage.failing(2, OSError)

    async def order(job: Job):
        try:
            await job.wait_all([job.spawn("ship", job.step, "ship", ship, "ship")])
        except ValueError:
            return await job.step("refund", refund, "refund")

    assert stage.play(order).result == "refund"
    assert stage.effects == ["ship failed", "refund failed", "refund failed", "refund"]


@pytest.mark.parametrize("how", ["raised", "collected", "limited"])
def test_one_failed_branch_is_tried_again_and_the_others_are_not(stage, how):
    flaky = stage.failing(1)

    async def slow(name):
        await asyncio.sleep(0.03)
        return stage.do(name)

    async def order(job: Job):
        async def one(name, function):
            await job.step("first", function, name, item=name)
            await job.step("second", stage.do, name, "again", item=name)

        limit, work = 1 if how == "limited" else None, [("a", flaky), ("b", slow), ("c", slow)]
        all_ = [job.spawn("one", one, name, function, item=name, limit=limit) for name, function in work]
        for result in await job.wait_all(all_, return_exceptions=how != "raised"):
            if result is not None:
                raise result

    assert stage.play(order).events == ["failed", "done"]
    assert sorted(stage.effects) == ["a", "a again", "a failed", "b", "b again", "c", "c again"]


def test_many_branches_that_fail_together_cost_one_attempt(stage):
    flaky = stage.failing(20)

    async def order(job: Job):
        await job.wait_all(job.spawn("send", job.step, "send", flaky, number) for number in range(20))

    assert stage.play(order).events == ["failed", "done"]
    assert len(stage.effects) == 40


def test_an_error_that_a_branch_has_caught_stays_when_another_branch_fails_the_attempt(stage):
    notify, charge = stage.failing(1), stage.failing(1, OSError)

    async def order(job: Job):
        async def tell():
            try:
                return await job.step("notify", notify, "notify")
            except ValueError:
                return "untold"

        told = job.spawn("tell", tell)

        async def pay():
            await told
            await job.step("charge", charge, "charge")

        await job.spawn("pay", pay)
        return await told

    assert stage.play(order).result == "untold"
    assert stage.effects == ["notify failed", "charge failed", "charge"]


def test_one_retry_tries_all_steps_whose_errors_wait_all_has_kept(stage):
    calls = [stage.failing(1) for _ in range(3)]

    async def order(job: Job):
        async def one(index):
            await job.step("send", calls[index], index)

        for end in await job.wait_all([job.spawn("one", one, index) for index in range(3)], return_exceptions=True):
            if end is not None:
                raise end

    assert stage.play(order).events == ["failed", "done"]


def test_one_retry_tries_the_steps_of_all_threads_whose_errors_nobody_has_read(stage):
    calls = [stage.failing(1) for _ in range(3)]

    def order(job: Job):
        job.wait_all([job.spawn("send", job.step, "send", calls[index], index) for index in range(3)])

    assert stage.play(order).events == ["failed", "done"]


def test_a_timeout_that_was_handled_stays_after_a_retry(stage):
    broken = [True]

    async def order(job: Job):
        try:
            return await job.wait_for("approval", timeout=DAY)
        except SignalTimeout:
            await job.step("refund", stage.do, "refund")
        if broken:
            raise RuntimeError("a bug")
        return "refunded"

    stage.play(order).error("attempts")
    broken.clear()
    assert stage.signal("approval", "yes").retry().result == "refunded"


def test_a_timeout_that_ends_the_attempt_begins_again(stage):
    async def order(job: Job):
        async with job.timeout(0.05 if job.token < 3 else 60):
            await job.step("slow", asyncio.sleep, 60 if job.token < 3 else 0, item=1)

    assert stage.play(order).events == ["failed", "failed", "done"]


def test_a_cancelled_step_that_ends_in_its_thread_is_not_called_again(stage):
    began, given_up = threading.Event(), threading.Event()

    def slow():
        began.set()
        assert given_up.wait(30)
        return stage.do("slow")

    async def order(job: Job):
        step = job.spawn("slow", job.step, "slow", slow)
        await asyncio.to_thread(began.wait, 30)
        try:
            async with job.timeout(0.001 if job.token == 1 else 60):
                return await step
        finally:
            given_up.set()

    assert (stage.start(order).events, stage.effects) == (["failed"], ["slow"]), "the run waits for the thread"
    assert (stage.finish().result, stage.effects) == ("slow", ["slow"])


# -- transactions ------------------------------------------------------------------------------------


def test_a_loop_that_tries_a_transaction_again_commits_once(stage):
    stage.conn.execute("create table debit (amount int)")

    def debit(conn):
        conn.execute("insert into debit values (100)")
        if stage.do("try") and len(stage.effects) == 1:
            conn.execute("do $$ begin raise serialization_failure; end $$")

    def transfer(job: Job):
        for _ in range(3):
            with suppress(psycopg.errors.SerializationFailure):
                job.step_transaction("debit", debit)
                break
        job.sleep("clearing", DAY)

    assert stage.play(transfer).done() == ["try", "try"]
    assert stage.conn.execute("select count(*) from debit").fetchone() == (1,)


def test_a_transaction_that_is_rolled_back_on_purpose_does_not_run_again(stage):
    def maybe(job):
        with job.transaction() as conn:
            conn.execute("select")
            stage.do("block")
            raise psycopg.Rollback

    def order(job: Job):
        job.step("maybe", maybe, job)
        job.sleep("rest", DAY)

    assert (stage.play(order).status, stage.effects) == ("done", ["block"])


def test_a_value_of_a_transaction_reaches_replays(stage):
    async def book(conn):
        return (await (await conn.execute("select 7")).fetchone())[0]

    async def order(job: Job):
        number = await job.step_transaction("book", book)
        await job.sleep("rest", DAY)
        return number

    assert stage.play(order).result == 7


def test_the_jobs_own_transaction_commits_after_a_branch_that_was_awaited(stage):
    async def slow():
        await asyncio.sleep(0.05)
        stage.do("slow")

    async def order(job: Job):
        branch = job.spawn("slow", job.step, "slow", slow)
        await job.step("quick", stage.do, "quick")
        await branch
        async with job.transaction() as conn:
            await conn.execute(EMPTY_WRITE)
            stage.do("commit")

    assert (stage.play(order).status, stage.effects) == ("done", ["quick", "slow", "commit"])


def test_a_transaction_that_is_cancelled_in_a_statement_leaves_the_connection_of_the_test_open(stage, db):
    async def book(conn):
        await conn.execute("select pg_sleep(60)")

    async def order(job: Job):
        booking = job.spawn("book", job.step_transaction, "book", book)
        sleeps = "select wait_event = 'PgSleep' from pg_stat_activity where pid = %s"
        await asyncio.to_thread(db.wait_for, sleeps, True, params=[stage.conn.info.backend_pid])
        booking.cancel()
        await job.wait_all([booking], return_exceptions=True)
        await job.step("tell", stage.do, "not booked")

    assert stage.play(order).done() == ["not booked"]


def test_a_transaction_that_gets_no_connection_fails_the_attempt_and_is_no_error_to_act_on(stage, monkeypatch):
    errors, connection = [PoolTimeout("all are in use")], job_services.ConnectionStore.connection

    def scarce(of):
        if errors:
            raise errors.pop()
        return connection(of)

    async def book(conn):
        stage.do("book")

    async def order(job: Job):
        try:
            await job.step_transaction("book", book)
        except Exception:
            await job.step("refund", stage.do, "refund")

    monkeypatch.setattr(job_services.ConnectionStore, "connection", scarce)
    assert (stage.play(order).done(), stage.events) == (["book"], ["failed", "done"])


# -- what is not the handler's to catch ----------------------------------------------------------------


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
@pytest.mark.parametrize("how", ["last", "before another", "kept"])
def test_a_missing_await_stops_the_job(stage, how):
    async def order(job: Job):
        if how == "kept":
            order.kept = job.step("ship", stage.do, "ship")
        else:
            job.sleep("ship", DAY)
        if how == "before another":
            await job.step("invoice", stage.do, "invoice")

    assert "step 'ship'" in stage.play(order).error("step")
    assert stage.effects == []


def test_a_step_whose_value_cannot_be_stored_has_run_and_can_be_answered(stage):
    async def order(job: Job):
        try:
            return await job.step("charge", lambda: stage.do("charge") and object())
        except Exception:
            await job.step("refund", stage.do, "refund")

    assert "jobs answer" in stage.play(order).error("step")
    assert "jobs answer" in stage.retry().error("step")
    answer_step(stage.conn, stage.id, "charge", "paid")
    assert (stage.go().result, stage.effects) == ("paid", ["charge"])


def test_a_step_in_doubt_is_not_an_error_to_compensate(stage):
    def find(_):
        raise InDoubt

    async def order(job: Job):
        try:
            await job.step("charge", charge, "charge", find=find, attempts=2, backoff=lambda _: 0)
        except Exception:
            await job.step("refund", stage.do, "refund")

    charge = stage.failing(1)
    stage.play(order).error("in_doubt")
    assert stage.effects == ["charge failed"]


def test_find_is_asked_only_after_a_call_that_timed_out_has_had_its_time(stage):
    charge = stage.failing(1, TimeoutError)

    async def order(job: Job):
        return await job.step("charge", charge, "charge", find=lambda _: stage.do("find"), find_after=3600)

    stage.start(order).go(60)
    assert (stage.events, stage.effects) == (["failed", "snoozed"], ["charge failed"])
    assert stage.ran[-1].due_in_s > 3000
    assert stage.finish().result == "find"


def test_a_run_that_must_stop_while_the_start_of_its_step_is_stored_ends(stage, monkeypatch):
    store = job_services.ConnectionStore.store

    async def slowly(of, run, notes):
        await store(of, run, notes)
        run.deadline = 0.0 if run.job.token == 1 else run.deadline

    def order(job: Job):
        job.step("charge", stage.do, "charge", find=lambda _: None, find_after=0)

    monkeypatch.setattr(job_services.ConnectionStore, "store", slowly)
    assert stage.play(order).done() == ["charge"]


# -- long loops ----------------------------------------------------------------------------------------


@pytest.mark.parametrize("is_async", [True, False])
def test_a_job_starts_afresh_with_new_arguments_and_keys(stage, is_async):
    async def follow(job: Job, turn: int = 0):
        await job.step("read", lambda: stage.do(job.step_key()))
        await job.sleep("pause", 60)
        return turn if turn == 2 else job.restart(turn=turn + 1)

    def plain(job: Job, turn: int = 0):
        job.step("read", lambda: stage.do(job.step_key()))
        job.sleep("pause", 60)
        return turn if turn == 2 else job.restart(turn=turn + 1)

    assert stage.play(follow if is_async else plain).result == 2
    assert len(set(stage.effects)) == len(stage.effects) == 3
    assert {ran.id for ran in stage.ran} == {stage.id}
    assert stage.conn.execute("select json_array_length(steps) from supervisor.history").fetchone() == (2,)


def test_a_restart_with_wrong_arguments_is_refused(stage):
    async def follow(job: Job, turn: int = 0):
        job.restart(tern=1)

    assert "tern" in stage.play(follow).error("step")


@pytest.mark.parametrize("is_recorded", [False, True])
def test_a_job_has_a_limit_of_new_branches(stage, monkeypatch, is_recorded):
    async def spawns(job: Job):
        for _ in range(8):
            await job.spawn("empty", int)
        await job.wait_for("go")

    monkeypatch.setattr("supervisor.workflows.calls.spawn.MAX_STEPS", 8 if is_recorded else 5)
    stage.start(spawns)
    monkeypatch.setattr("supervisor.workflows.calls.spawn.MAX_STEPS", 5)
    stage.signal("go")
    stage.go()
    assert stage.done if is_recorded else "limit of 5 branches" in stage.error("step")


def test_a_job_has_a_limit_of_steps(stage, monkeypatch):
    monkeypatch.setattr("supervisor.workflows.branches.conductor.WARN_STEPS", 2)
    monkeypatch.setattr("supervisor.workflows.branches.conductor.MAX_STEPS", 5)

    async def endless(job: Job):
        while True:
            await job.step("again", stage.do)

    assert "job.restart" in stage.play(endless).error("step")
    assert len(stage.effects) == 5
