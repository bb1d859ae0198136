"""The key of a forgotten step goes to the call that repeats it, unless it was undone, and to no other call."""

import asyncio
import json
import random
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import count

import pytest

from supervisor import Cancel, Ended, Job, retry_jobs
from supervisor.model.steps import FORGOTTEN_HEADER, MAX_FORGOTTEN
from tests.db.shared import shares_db
from tests.durable.stage import db, shared_dbs, stage, turned  # noqa: F401
from tests.durable.test_follow_ups import declared
from tests.support.sizes import FULL

pytestmark = shares_db
# ruff: noqa: F811 - the fixtures


class Bank:
    """Honours idempotency keys, also those of charges that it has refunded."""

    def __init__(self):
        self.known, self.charged, self.calls = {}, {}, []

    def charge(self, key, what):
        self.calls.append((key, what))
        if key not in self.known:
            self.known[key] = self.charged[key] = what
        return key

    def refund(self, key):
        del self.charged[key]


def answer(stage, step, value=None):
    stage.conn.execute("select supervisor.answer_step(%s, %s, %s, %s)", [stage.id, step, value, value is None])
    return stage.go().finish()


def header(stage):
    return stage.conn.execute(
        "select headers -> %s from supervisor.dead_letter where id = %s", [FORGOTTEN_HEADER, stage.id]
    ).fetchone()[0]


@pytest.mark.parametrize("seed", range(8 if FULL else 2))
@pytest.mark.parametrize("passed", ["argument", "closure", "partial", "with key"])
@pytest.mark.parametrize("shape", ["loop", "gather", "tasks", "pool", "threads"])
def test_each_item_has_one_effect_whatever_is_listed_undone_and_retried(stage, shape, passed, seed):
    bank, dice, listed = Bank(), random.Random(f"{shape} {passed} {seed}"), []

    async def undo(job: Job, ended: Ended):
        for step in dice.sample(ended.steps, len(ended.steps)):
            if step.name != "list" and dice.random() < 0.15:
                await job.undo(step, bank.refund, step.value)

    def choose():
        listed[:] = dice.sample("abcdefg", dice.randint(2, 5))
        return listed

    def book(job, what, item, key=None):
        return bank.charge(key or job.step_key(), f"{what} {item}")

    def ask(job, what, item):
        if passed == "closure":
            return job.step(what, lambda: book(job, what, item))
        if passed == "partial":
            return job.step(what, partial(book, job, what, item))
        return job.step(what, book, job, what, item, *([job.step_key(what)] if passed == "with key" else []))

    async def order(job: Job):
        async def one(item):
            for what in ("reserve", "charge"):
                await asyncio.sleep(0.004 * dice.randrange(2))
                await ask(job, what, item)

        async def worker():
            while items:
                await one(items.pop())

        items = await job.step("list", choose)
        if shape == "loop":
            await worker()
        elif shape == "gather":
            for what in ("reserve", "charge"):
                await asyncio.gather(*[ask(job, what, item) for item in items])
        else:
            await asyncio.gather(*(map(one, items) if shape == "tasks" else [worker(), worker()]))
        end()

    def in_threads(job: Job):
        def one(item):
            for what in ("reserve", "charge"):
                ask(job, what, item)

        items = job.step("list", choose)
        with ThreadPoolExecutor(2) as pool:
            list(pool.map(one, items))
        end()

    def end():
        charged = list(bank.charged.values())
        missing = {f"{what} {item}" for item in listed for what in ("reserve", "charge")} - set(charged)
        raise Cancel(f"missing {missing or None}, twice {len(charged) - len(set(charged))}")

    stage.play(in_threads if shape == "threads" else order, when_dead=declared(undo))
    for _ in range(3):
        stage.retry(**dice.choice([{}, {"from_start": True}, {"from_step": "list"}]))
        assert "missing None, twice 0" in stage.error("cancel")
    assert [(key, what) for key, what in bank.calls if bank.known[key] != what] == []


def test_an_item_that_was_undone_and_repeated_elsewhere_keeps_its_new_key_in_its_old_place(stage):
    bank = Bank()

    async def undo(job: Job, ended: Ended):
        if len(bank.calls) == 2:
            await job.undo(ended.steps[1], bank.refund, ended.steps[1].value)

    async def order(job: Job):
        for item in await job.step("list", lambda: "ba" if job.token == 2 else "ab"):
            await job.step("charge", lambda item: bank.charge(job.step_key(), item), item)
        raise Cancel("no")

    stage.play(order, when_dead=declared(undo)).retry(from_start=True).retry(from_start=True).error("cancel")
    assert (len(bank.calls), list(bank.charged.values())) == (6, ["b", "a"])


def test_a_single_step_keeps_its_key_if_its_arguments_are_corrected(stage):
    bank = Bank()

    async def order(job: Job):
        amount = await job.step("price", lambda: job.token)
        await job.step("charge", lambda amount: bank.charge(job.step_key(), amount), amount)
        raise Cancel("no")

    stage.play(order).retry(from_step="price").retry(from_start=True)
    assert ([what for _, what in bank.calls], len(bank.charged)) == ([1, 2, 3], 1)


@pytest.mark.parametrize("together", [False, True])
def test_arguments_may_differ_on_each_run_while_other_steps_return_the_same(stage, together):
    bank, clock = Bank(), count(1000)

    async def order(job: Job):
        def charge(item, _now):
            return bank.charge(job.step_key(), item)

        items = await job.step("list", lambda: ["é", "b"])
        if together:
            await asyncio.gather(*[job.step("charge", charge, item, next(clock)) for item in items])
        for item in () if together else items:
            await job.step("charge", charge, item, next(clock))
        raise Cancel("no")

    stage.play(order).retry(from_start=True).retry(from_step="charge#2").error("cancel")
    assert (len(bank.calls), sorted(bank.charged.values())) == (5, ["b", "é"])


class Opaque:
    def __init__(self, item):
        self._item = item

    def __str__(self):
        return self._item


@pytest.mark.parametrize("key_is", ["taken inside", "an argument", "not used"])
@pytest.mark.parametrize("wrap", [Opaque, lambda item: {"item": item}], ids=["opaque", "dict"])
def test_a_call_that_may_be_corrected_or_new_gets_no_key_until_a_person_answers(stage, wrap, key_is):
    bank, calls = Bank(), count()

    async def order(job: Job):
        def charge(item, key=None):
            return bank.charge(next(calls) if key_is == "not used" else key or job.step_key(), str(item))

        for item in map(wrap, await job.step("list", lambda: turned(job, "abc", "def"))):
            await job.step("charge", charge, item, *([job.step_key("charge")] if key_is == "an argument" else []))
        if job.token == 1:
            raise Cancel("no")

    stage.play(order).retry(from_step="list")
    if key_is != "not used":
        assert f"jobs answer {stage.id} 'charge' --again" in stage.retry().error("step")
        assert "'charge#2' --again" in answer(stage, "charge", '"paid"').error("step")
        assert len(bank.calls) == 3
        answer(stage, "charge#2")
    stage.done()
    assert list(bank.charged.values()) == [str(wrap(item)) for item in ("abcdef" if key_is == "not used" else "abcef")]


def test_the_only_item_of_a_loop_is_not_taken_for_another_one_that_looks_the_same(stage):
    async def order(job: Job):
        for item in map(Opaque, await job.step("list", lambda: turned(job, "a", "b"))):
            await job.step("charge", lambda _: job.step_key(), item)
        raise Cancel("no")

    assert "its step_key is unknown" in stage.play(order).retry(from_start=True).error("step")


def test_an_object_that_a_closure_has_bound_does_not_get_the_key_of_another_one(stage):
    bank = Bank()

    async def order(job: Job, customer: int):
        for line in await job.step("list", lambda: [{"item": item} for item in turned(job, "ab", "bc")]):
            await job.step("charge", lambda line=line: bank.charge(job.step_key(), (customer, line["item"])))
        raise Cancel("no")

    stage.play(order, {"customer": 7}).retry(from_step="list").error("cancel")
    assert list(bank.charged.values()) == [(7, "a"), (7, "b"), (7, "c")]


def test_the_key_of_a_transaction_goes_with_its_item(stage):
    bank = Bank()

    async def order(job: Job):
        for item in await job.step("list", lambda: turned(job, "ab", "bac")):
            async with job.step_transaction("book"):
                bank.charge(job.step_key(), item)
        raise Cancel("no")

    stage.play(order).retry(from_start=True).error("cancel")
    assert [bank.known[key] for key, _ in bank.calls] == list("abbac")


def test_steps_of_0_2_0_keep_their_keys(stage):
    bank = Bank()

    async def order(job: Job):
        for item in "ab":
            await job.step("charge", lambda item, _: bank.charge(job.step_key(), item), item, job.token)
        raise Cancel("no")

    stage.play(order).conn.execute("update supervisor.step set origin = null, seen = null")
    stage.retry(from_start=True).retry(from_start=True).error("cancel")
    assert (len(bank.calls), list(bank.charged.values())) == (6, ["a", "b"])


def test_the_header_does_not_grow_with_retries_and_ends_with_a_restart(stage):
    async def order(job: Job, again: bool = False):
        for item in "abc":
            await job.step("charge", str, item)
        assert job.headers == ({"supervisor-round": 1} if again else {})
        if job.token == 5:
            job.restart(again=True)
        raise Cancel("no")

    stage.play(order)
    assert len({len(json.dumps(header(stage.retry(from_start=True)))) for _ in range(3)}) == 1
    assert header(stage.retry()) is None
    stage.error("cancel")


def test_a_job_that_forgets_too_many_steps_keeps_no_keys_and_says_so(stage):
    bank = Bank()

    async def order(job: Job):
        for name in "ab":
            await job.step(name, lambda: bank.charge(job.step_key(), "it"))
        raise Cancel("no")

    stage.play(order).conn.execute(
        "insert into supervisor.step (job_id, name, number, place, kind, state)"
        " select %s, 'more', n, 10 + n, 'transaction', 'done' from generate_series(1, %s) as n",
        [stage.id, MAX_FORGOTTEN - 1],
    )
    retry_jobs(stage.conn, stage.id, from_start=True)
    assert f"more than {MAX_FORGOTTEN} steps" in stage.go().error("step")
    assert (header(stage), len(bank.calls)) == ({"count": 1, "steps": None}, 2)
    answer(stage, "a").error("cancel")
    assert len(bank.charged) == 4
