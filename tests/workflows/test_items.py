"""Steps that name their items, and the keys that are stored with steps."""

import asyncio
import random
import re
import uuid
from datetime import date
from uuid import UUID

import pytest
from structlog.testing import capture_logs

from supervisor import Cancel, Job, get_job, retry_jobs
from supervisor.errors import InvalidJob
from supervisor.testing import survives
from supervisor.workflows.journal.keys import key_of_text
from tests.db.shared import shares_db
from tests.support.failure_handling import declared
from tests.workflows.stage import DAY, db, key, shared_dbs, stage, turned  # noqa: F401

pytestmark = [pytest.mark.slow, shares_db]
# ruff: noqa: F811 - the fixtures


async def for_each(job, way, function, items):
    if way == "loop":
        for item in items:
            await function(item)
    else:
        limit = 2 if way == "pool" else None
        await job.wait_all([job.spawn("one", function, item, item=item, limit=limit) for item in items])


@pytest.mark.parametrize("way", ["loop", "spawned", "pool"])
@pytest.mark.parametrize("seed", range(4))
def test_each_item_has_its_own_steps_and_key_in_whatever_order_it_comes(stage, way, seed):
    chance, keys = random.Random(seed), set()
    failing = set(chance.sample(range(5), 2))

    async def orders(job: Job):
        left, found = chance.sample(range(5), 5), {}

        async def charge(order, _changes):
            keys.add((order, job.step_key()))
            if order in failing:
                failing.remove(order)
                raise OSError("no answer")
            return stage.do("charge", order)

        async def one(order):
            found[order] = await job.step("charge", charge, order, chance.random(), item=order)
            await job.sleep("rest", DAY, item=order)
            await job.step("ship", stage.do, "ship", order, item=order)

        await for_each(job, way, one, left)
        return [found[order] for order in range(5)]

    assert stage.play(orders).result == [f"charge {order}" for order in range(5)]
    assert sorted(stage.effects) == [f"{what} {order}" for what in ("charge", "ship") for order in range(5)]
    assert len(keys) == len({key for _, key in keys}) == 5


@pytest.mark.parametrize("item", [0, "", "a b\0\ud800", UUID(int=7), date(2030, 1, 1), ("x", 1, None)], ids=ascii)
def test_a_second_use_of_a_name_and_an_item_is_a_second_step(stage, item):
    async def order(job: Job):
        for _ in range(2):
            key = job.step_key("charge", item=item)
            assert await job.step("charge", lambda: stage.do(job.step_key()), item=item) == key
        await job.sleep("rest", DAY)

    assert len(set(stage.play(order).done())) == len(stage.effects) == 2
    assert [step.item is None for step in get_job(stage.conn, stage.id).steps] == [False, False, True]


@pytest.mark.parametrize(
    ("item", "said"), [(object(), "not object: give its id"), ("x" * 3000, "3000 characters")], ids=["object", "long"]
)
def test_an_item_that_cannot_be_stored_is_refused_before_the_call(stage, item, said):
    def order(job: Job):
        job.step("charge", stage.do, item=item)

    assert said in stage.play(order).error("step")
    assert stage.effects == []


@pytest.mark.parametrize("added", [True, False])
def test_a_deploy_that_adds_or_removes_items_repeats_nothing_and_keeps_keys(stage, added):
    keys = []

    async def order(job: Job):
        def charge(number):
            keys.append(job.step_key())
            if len(keys) == 2:
                raise OSError("no answer")
            stage.do(number)

        for number in range(3):
            await job.step("charge", charge, number, item=number if turned(job, not added, added) else None)

    assert stage.play(order).done() == ["0", "1", "2"]
    assert (keys[1] == keys[2], len(set(keys))) == (True, 3)


@pytest.mark.parametrize("items", [True, False])
@pytest.mark.parametrize("ahead", [True, False])
def test_the_operator_chooses_whether_repeated_steps_keep_their_keys(stage, items, ahead):
    runs = []

    def order(job: Job):
        runs.append({})
        for one in "ab" if job.token % 2 or not items else "ba":
            item = one if items else None
            key = job.step_key("charge", item=item) if ahead else None
            job.step("charge", lambda: runs[-1].update({one: key or job.step_key()}), item=item)  # noqa: B023
        raise Cancel("no")

    stage.play(order)
    for new_keys in (False, True, False, True):
        stage.retry(from_start=True, new_keys=new_keys).error("cancel")
    assert (runs[0], runs[2]) == (runs[1], runs[3])
    assert len({key for run in runs for key in run.values()}) == 6
    with pytest.raises(InvalidJob, match="requires from_step or from_start"):
        retry_jobs(stage.conn, stage.id, new_keys=True)


def test_nothing_readable_follows_from_an_encrypted_argument(stage, key):
    def tell(pin: str): ...

    child = declared(tell)

    async def unlock(job: Job, pin: str):
        async def check(given):
            return await job.step("check", stage.do, given)

        await job.wait_all([job.spawn("check", check, given) for given in (pin, pin * 2)])
        await job.step("open", lambda: stage.do(job.step_key()), item=pin)
        await job.gather("tell", [child.new_job(pin)])
        await job.wait_for("go")

    stage.start(unlock, {"pin": "secret"})
    for origin, identity in stage.conn.execute("select origin, identity from supervisor.step"):
        _, digest, _, branch = origin.split(" ", 3)
        assert not re.search("[0-9a-f]{8}", digest + branch)
        assert identity.keys() == {"key_id", "encrypted"}
    assert len(stage.signal("go").done()) == 3


@pytest.mark.parametrize("seed", range(3))
def test_a_gather_gives_its_results_in_the_order_that_its_jobs_have_now(stage, seed):
    def square(n: int) -> int:
        stage.do(n)
        return n * n

    child, chance = declared(square), random.Random(seed)

    async def total(job: Job):
        numbers = chance.sample([1, 2, 2, 3, 4], 5)
        squares = await job.gather("squares", [child.new_job(n) for n in numbers])
        if squares != [n * n for n in numbers]:
            raise Cancel(f"{squares} for {numbers}")
        await job.sleep("rest", DAY)

    assert sorted(stage.play(total).done()) == list("12234")


@pytest.mark.parametrize("changes", ["arguments", "jobs"])
def test_the_arguments_that_identify_calls_must_not_change(stage, changes):
    child = declared(lambda: stage.do("call"))

    async def order(job: Job):
        async def one(number):
            await job.step("call", stage.do, number, job.token)

        await (
            job.gather("all", [child.new_job()] * turned(job, 2, 0))
            if changes == "jobs"
            else job.wait_all([job.spawn("one", one, number) for number in (1, 2)])
        )
        await job.sleep("rest", DAY)

    assert (stage.play(order).status, len(stage.effects)) == ("dead", 2)


@pytest.mark.parametrize("way", ["loop", "spawned"])
@pytest.mark.parametrize("begun", ["all", "one"])
def test_orders_that_share_an_item_do_not_get_each_others_values(stage, way, begun):
    async def orders(job: Job):
        found = {}

        async def one(order):
            found[order] = await job.step("reserve", stage.do, order, item="article")

        await for_each(job, way, one, list(turned(job, "abc" if begun == "all" else "a", "cba")))
        if job.token == 1:
            raise OSError("once more")
        return found

    stage.play(orders)
    if (way, begun) == ("loop", "one"):
        assert "Give each call its own item" in stage.error("step")
    else:
        assert (stage.result, sorted(stage.effects)) == ({one: one for one in "abc"}, list("abc"))


@pytest.mark.parametrize("item", [None, 7])
def test_a_key_that_is_taken_for_a_step_of_another_branch_is_refused(stage, item):
    async def order(job: Job):
        await job.spawn("pay", job.step, "charge", stage.do, job.step_key("charge", item=item), item=7)

    assert "in the step's function" in stage.play(order).error("step")
    assert stage.effects == []


def test_a_lost_call_keeps_its_key_if_the_next_version_gives_it_an_item(stage):
    def order(job: Job):
        try:
            for name in ("charge", "ship"):
                job.step(name, lambda: stage.do(job.step_key()), item=7 if job.version >= 2 else None)
        finally:
            orders.version = 2

    def reset():
        stage.effects, orders.version = [], 1

    orders = declared(order, version=1)
    survives(stage.conn, orders.new_job(), state=lambda: len(set(stage.effects)), reset=reset)


def test_an_item_that_comes_with_other_arguments_keeps_its_value_and_is_named_in_the_log(stage):
    def order(job: Job):
        value = job.step("charge", stage.do, job.token, item=7)
        job.sleep("rest", DAY)
        return value

    with capture_logs() as lines:
        assert stage.play(order).result == "1"
    assert "step.other_arguments" in [line["event"] for line in lines]


def test_keys_are_the_uuids_of_earlier_releases():
    space = uuid.UUID("5f0d5a3e-6a55-4c0e-9a43-6d1d1f0a8b7e")
    for text in (f"{number} 1700000000.000001 chargé 1" for number in range(500)):
        assert key_of_text(text) == str(uuid.uuid5(space, text))


@pytest.mark.parametrize("second", ["card", "invoice"])
@pytest.mark.parametrize("spawned", [False, True])
def test_a_call_that_is_cut_off_before_it_begins_takes_no_later_step_of_its_item(stage, second, spawned):
    async def pay(job):
        try:
            async with job.timeout(0.001):
                await asyncio.sleep(turned(job, 0.3, 0))
                return "in time", await job.step("charge", stage.do, "card", item=7)
        except TimeoutError:
            return "late", await job.step("charge", stage.do, second, item=7)

    async def order(job: Job):
        paid = await (job.spawn("pay", pay, job, item=7) if spawned else pay(job))
        await job.sleep("rest", DAY)
        return paid

    assert stage.play(order).result == ["late", second]
    assert stage.effects == [second]


def test_a_branch_that_is_cut_off_before_its_step_does_not_take_that_of_its_parent(stage):
    async def order(job: Job):
        async def pay():
            await asyncio.sleep(turned(job, 0.3, 0))
            await job.step("charge", stage.do, "card", item=7)

        try:
            async with job.timeout(0.001):
                await job.spawn("pay", pay)
        except TimeoutError:
            await asyncio.sleep(turned(job, 0.5, 0))
            await job.step("charge", stage.do, "card", item=7)
        await job.sleep("rest", DAY)

    assert stage.play(order).done() == ["card"]
