"""What an undo leaves and repeats, and what waits for the work that an ended job leaves."""

import asyncio
import random
from datetime import UTC, datetime

import pytest
from structlog.testing import capture_logs

from supervisor import Cancel, Ended, Job, cancel_jobs, enqueue_many, get_job, list_jobs, retry_jobs
from supervisor.core.control.story import tell
from supervisor.core.db.queries import operator
from tests.db.shared import shares_db
from tests.support.failure_handling import declared, undoing
from tests.support.upkeep import remove_dead_jobs
from tests.workflows.stage import DAY, db, key, shared_dbs, stage, turned  # noqa: F401

pytestmark = shares_db
# ruff: noqa: F811 - the fixtures


@pytest.mark.parametrize("way", ["loop", "branches", "two at a time", "pool", "branches without items"])
@pytest.mark.parametrize("seed", range(4))
def test_a_retry_repeats_only_the_items_that_were_compensated(stage, way, seed, request):
    if seed % 2:
        request.getfixturevalue("key")
    undone, keys = random.Random(seed).sample("abcd", 2), {}

    async def undo(job: Job, ended: Ended):
        for item in undone:
            step = next(step for step in ended.steps if step.value == f"charge {item}")
            assert step.item == (None if "without" in way else item)
            await job.undo(step, stage.do, "undo")

    async def order(job: Job):
        left = list("abcd")

        async def call(*words):
            keys.setdefault(words, []).append(job.step_key())
            return stage.do(*words)

        async def one(item):
            for name in ("charge", "mail"):
                await job.step(name, call, name, item, item=None if "without" in way else item)

        async def worker():
            while left:
                await one(left.pop(0))

        if way == "loop":
            await worker()
        elif way == "pool":
            await job.wait_all([job.spawn("worker", worker) for _ in range(2)])
        elif way == "branches":
            await job.wait_all([job.spawn("one", one, item, item=item) for item in left])
        else:
            await job.wait_all([job.spawn("one", one, item, limit=2) for item in left])
        await job.step("total", call, "total", "")
        if "undo" not in stage.effects:
            raise Cancel("no")
        await job.sleep("rest", DAY)

    stage.play(order, when_dead=declared(undo)).retry().done()
    assert {words: len(set(used)) for words, used in keys.items() if len(used) > 1} == {
        **{("charge", item): 2 for item in undone}, **{("mail", item): 1 for item in undone}, ("total", ""): 1,
    }  # fmt: skip
    assert max(map(len, keys.values())) == 2


def test_a_later_step_of_another_branch_is_not_repeated(stage):
    async def trip(job: Job):
        async def hotel():
            await job.step("hotel", stage.do, "hotel")

        async def mail():
            await job.sleep("patience", DAY)
            await job.step("mail", stage.do, "mail")

        await job.wait_all([job.spawn("hotel", hotel), job.spawn("mail", mail)])
        if "undo" not in stage.effects:
            raise Cancel("no")

    assert stage.play(trip, when_dead=undoing(stage, "hotel")).retry(dependent="keep").done() == [
        "hotel",
        "mail",
        "undo",
        "hotel",
    ]


def reserve_box(stage):
    return stage.do("box", str(1 + stage.effects.count("undo")))


@pytest.mark.parametrize("item", [None, 7])
@pytest.mark.parametrize("ends", ["after", "during", "by its failure"])
def test_a_gather_that_gets_other_jobs_after_a_compensation_runs_them_once(stage, item, ends):
    async def label(job: Job, box: str) -> str:
        if box == "box 1" and ends == "by its failure":
            raise Cancel("no")
        if box == "box 1" and ends == "during":
            await job.wait_for("never")
        return stage.do("label of", box)

    async def order(job: Job):
        box = await job.step("reserve", lambda: reserve_box(stage), item=item)
        labels = await job.gather("labels", [child.new_job(box)], item=item)
        await job.wait_for("packed")
        await job.sleep("rest", DAY)
        await job.step("ship", stage.do, "ship", box, *labels)

    child = declared(label)
    stage.start(order, when_dead=undoing(stage, "reserve"), max_attempts=1)
    cancel_jobs(stage.conn, stage.id)
    effects = stage.signal("packed").retry(dependent="keep").done()
    assert effects[effects.index("undo") :] == ["undo", "box 2", "label of box 2", "ship box 2 label of box 2"]


def test_a_gather_of_another_item_is_not_repeated_whatever_its_jobs_are(stage):
    def pay(who: str, token: int) -> str:
        return stage.do("pay", who)

    async def order(job: Job):
        await job.step("reserve", stage.do, "reserve", item="ann")
        await job.gather("pay", [child.new_job("bob", job.token)], item="bob")
        if "undo" not in stage.effects:
            raise Cancel("no")

    child = declared(pay)
    assert stage.play(order, when_dead=undoing(stage, "reserve")).retry(dependent="keep").done().count("pay bob") == 1


def test_a_step_that_got_the_compensated_value_from_another_branch_is_repeated_with_its_key(stage):
    keys, listed = [], []

    async def undo(job: Job, ended: Ended):
        listed.append([step.value for step in ended.steps if step.name == "label"])
        await job.undo(next(step for step in ended.steps if step.name == "reserve"), stage.do, "undo")

    async def order(job: Job):
        def write(box):
            keys.append(job.step_key())
            return stage.do("label of", box)

        async def reserve():
            await job.sleep("stock", DAY)
            return await job.step("reserve", lambda: reserve_box(stage))

        async def label():
            await job.step("address", stage.do, "address")
            return await job.step("label", write, await box)

        box = job.spawn("reserve", reserve)
        text = await job.spawn("label", label)
        if stage.effects.count("undo") < 2:
            raise Cancel("no")
        await job.sleep("rest", DAY)
        await job.step("ship", stage.do, "ship", text)

    assert stage.play(order, when_dead=declared(undo)).retry(dependent="keep").retry(dependent="keep").done() == [
        "address", "box 1", "label of box 1", "undo", "box 2", "label of box 2", "undo", "box 3", "label of box 3",
        "ship label of box 3",
    ]  # fmt: skip
    assert len(set(keys)) == 1
    assert (listed[0], listed[-1]) == (["label of box 1"], ["label of box 2"])


def test_a_step_in_a_branch_keeps_its_key_when_a_compensation_has_changed_its_arguments(stage):
    keys = []

    async def order(job: Job):
        box = await job.step("reserve", lambda: reserve_box(stage))

        async def pay():
            await job.step("charge", lambda box: keys.append(job.step_key()), box)

        await job.wait_all([job.spawn("pay", pay), job.spawn("note", job.step, "note", int)])
        if "undo" not in stage.effects:
            raise Cancel("no")

    stage.play(order, when_dead=undoing(stage, "reserve")).retry().done()
    assert (len(keys), len(set(keys))) == (2, 1)


def test_no_branch_is_retried_after_the_handler_has_compensated_their_errors(stage):
    async def book(item):
        stage.do("book", item)
        raise ConnectionError(item)

    async def trip(job: Job):
        async def one(item):
            await job.sleep("offer", DAY, item=item)
            await job.step("book", book, item, item=item)

        try:
            await job.wait_all([job.spawn("one", one, item, item=item, limit=2) for item in "abcd"])
        except ConnectionError:
            await job.sleep("patience", 60)
            await job.step("refund", stage.do, "refund")
            raise

    effects = stage.play(trip, max_attempts=6).effects
    assert (effects.count("refund"), len(set(effects))) == (1, len(effects))
    assert set(stage.events) == {"waiting", "dead"}


@pytest.mark.parametrize("undone", "abc")
def test_a_compensated_step_does_not_take_that_of_a_later_branch_whose_arguments_look_alike(stage, undone):
    class Customer:
        def __init__(self, name):
            self._name = name

    async def undo(job: Job, ended: Ended):
        await job.undo(next(one for one in ended.steps if one.value == undone), stage.do, "undo")

    async def order(job: Job):
        async def one(customer):
            return await job.step("charge", lambda who: stage.do(who._name), customer)

        paid = await job.wait_all([job.spawn("one", one, Customer(name), limit=1) for name in "abc"])
        if "undo" not in stage.effects:
            raise Cancel("no")
        return paid

    assert stage.play(order, when_dead=declared(undo)).retry().result == [*"abc"]
    assert stage.effects == [*"abc", "undo", undone]


def test_an_error_stays_caught_if_the_attempt_ends_while_its_branch_answers_it(stage):
    charge, book = stage.failing(1), stage.failing(1)

    async def trip(job: Job):
        caught = asyncio.Event()

        async def pay():
            try:
                await job.step("charge", charge, "charge")
            except ValueError:
                caught.set()
                await asyncio.sleep(turned(job, 60, 0))
                await job.step("invoice", stage.do, "invoice")

        async def later():
            await turned(job, caught.wait, lambda: asyncio.sleep(0))()
            return await book("book")

        await job.wait_all([job.spawn("pay", pay), job.spawn("book", job.step, "book", later)])

    assert sorted(stage.play(trip).done()) == ["book", "book failed", "charge failed", "invoice"]


def test_the_event_history_keeps_compensated_steps_also_when_the_job_is_done(stage):
    async def order(job: Job):
        for name in ("charge", "mail"):
            await job.step(name, int, job.token)
        if job.token == 1:
            raise Cancel("no")

    def steps():
        return [(one.name, one.state, one.value) for one in get_job(stage.conn, stage.id).steps]

    stage.play(order, when_dead=undoing(stage, "charge"))
    assert steps() == (past := [("charge", "undone", 1), ("mail", "superseded", 1)])
    stage.retry().done()
    assert steps() == [*past, ("charge", "done", 2), ("mail", "done", 2)]
    where = stage.conn, "supervisor", stage.id
    story = tell({**operator.show_job(*where), "steps": operator.job_steps(*where)}, datetime.now(UTC))
    assert f"step charge was compensated by job {stage.id + 1}" in [one.text for one in story.steps]
    assert not stage.conn.execute("select from supervisor.past_step").rowcount


@pytest.mark.parametrize("gather_too", [False, True])
def test_a_failure_handler_sees_child_jobs_and_a_retry_repeats_them_only_if_they_were_compensated(stage, gather_too):
    def pay() -> str:
        return stage.do("pay")

    async def undo(job: Job, ended: Ended):
        assert [(one.kind, one.status, one.result) for one in ended.jobs] == [(child.kind, "done", "pay")]
        for step in ended.steps + ended.gathers * gather_too:
            await job.undo(step, int)

    async def order(job: Job):
        await job.step("reserve", stage.do, "reserve")
        await job.gather("pay", [child.new_job()])
        await job.wait_for("packed")

    child = declared(pay)
    cancel_jobs(stage.conn, stage.start(order, when_dead=declared(undo), tags=["ann"]).id)
    assert stage.signal("packed").retry(dependent="keep").done() == ["reserve", "pay", "reserve", *["pay"] * gather_too]
    assert len(list_jobs(stage.conn, tags="ann")) == 3 + gather_too


@pytest.mark.parametrize("depth", [0, 1])
@pytest.mark.parametrize("followed", [True, False])
def test_a_failure_handler_and_the_next_of_a_key_wait_until_child_jobs_have_stopped(stage, depth, followed):
    async def part(job: Job, depth: int):
        await (job.gather("parts", [parts.new_job(depth - 1)]) if depth else job.wait_for("never"))

    def undo(ended: Ended):
        stage.do(*(one.status for one in ended.jobs))

    parts, conn = declared(part), stage.conn
    stage.start(part, {"depth": depth + 1}, when_dead=declared(undo) if followed else None, ordering_key="k")
    [(last,)] = conn.execute("update supervisor.job set lease = 7 where payload = '{\"depth\": 0}' returning id")
    declared(lambda: stage.do("next"), ordering_key="k").enqueue(conn)
    cancel_jobs(conn, stage.id)
    assert stage.go().effects == []
    conn.execute("select supervisor.bury(%s, 'cancelled', 'operator')", [last])
    assert stage.go().effects == [*["cancelled"] * followed, "next"]


@pytest.mark.parametrize(("option", "others"), [("ordering_key", 0), ("unique_key", 0), ("unique_key", 30)])
def test_the_next_job_of_a_key_waits_for_the_failure_handler(stage, option, others):
    async def undo(job: Job, ended: Ended):
        await job.wait_for("refunded")
        stage.do("undo")

    stage.start(lambda: 1 / 0, when_dead=declared(undo), max_attempts=1, **{option: "k"})
    other = declared(lambda: None)
    jobs = [declared(lambda: stage.do("next"), **{option: "k"}).new_job()]
    enqueue_many(stage.conn, jobs + [other.at(unique_key=str(n)).new_job() for n in range(others)])
    assert stage.go().effects == []
    remove_dead_jobs(stage.conn, stage.ran[0].kind)
    assert stage.go().effects == []
    assert stage.signal("refunded").effects == ["undo", "next"]
    assert not stage.conn.execute("select from supervisor.key_hold").rowcount


@pytest.mark.parametrize("option", ["ordering_key", "unique_key"])
def test_a_failure_handler_may_gather_a_job_with_the_key_that_it_holds(stage, option):
    async def undo(job: Job, ended: Ended):
        stage.do(*await job.gather("refund", [refund.new_job()]))

    refund = declared(lambda: "refunded", **{option: "k"})
    assert stage.start(lambda: 1 / 0, when_dead=declared(undo), max_attempts=1, **{option: "k"}).effects == ["refunded"]


@pytest.mark.parametrize("option", ["ordering_key", "unique_key"])
def test_a_job_that_is_retried_after_its_failure_handler_leaves_no_link(stage, option):
    charge = stage.failing(1)

    def undo(ended: Ended):
        stage.do("undo")

    stage.start(lambda: charge("charge"), when_dead=declared(undo), max_attempts=1, **{option: "k"})
    assert stage.retry().done() == ["charge failed", "undo", "charge"]
    assert stage.conn.execute("select * from supervisor.job_after").fetchall() == []


def test_a_retry_waits_for_a_dead_failure_handler_that_may_undo_an_unfinished_step(stage):
    charge, refund = stage.failing(1), stage.failing(1)

    async def undo(job: Job, ended: Ended):
        await job.undo(ended.unfinished[0], refund, "refund")

    async def order(job: Job):
        await job.step("charge", charge, "charge")

    assert stage.play(order, when_dead=declared(undo, max_attempts=1), max_attempts=1).retry().status == "queued"
    retry_jobs(stage.conn, stage.id + 1)
    assert stage.go().done() == ["charge failed", "refund failed", "refund", "charge"]


def test_a_cancel_by_filter_spares_a_failure_handler_and_its_jobs_unless_it_names_their_kind(stage):
    async def undo(job: Job, ended: Ended):
        await job.gather("refund", [refund.at(in_=DAY).new_job()])

    refund, follows, conn = declared(lambda: None), declared(undo), stage.conn
    stage.start(lambda: 1 / 0, when_dead=follows, max_attempts=1, tags=["ann"])
    cancel_jobs(conn, tags="ann")
    conn.execute("select supervisor.cancel_jobs(queue => 'default')")
    assert len(list_jobs(conn, status="queued", tags="ann")) == 2
    cancel_jobs(conn, kind=follows.kind)
    assert len(list_jobs(conn, status="queued")) == 0


def test_an_error_that_another_branch_has_answered_is_not_tried_again(stage):
    ship = stage.failing(1)

    async def order(job: Job):
        shipping = job.spawn("ship", job.step, "ship", ship, "ship")

        async def clerk():
            try:
                await shipping
            except ValueError:
                await job.step("refund", stage.do, "refund")

        await job.spawn("clerk", clerk)
        await shipping

    stage.play(order).error("handled")
    assert stage.effects == ["ship failed", "refund"]


def test_changed_code_does_not_try_a_step_that_the_job_has_given_up(stage):
    ship = stage.failing(1)

    async def order(job: Job):
        for _ in range(turned(job, 1, 2)):
            try:
                return await job.step("ship", ship, "ship")
            except ValueError:
                continue
        await job.step("refund", stage.do, "refund")
        return await job.wait_for("told")

    stage.start(order).conn.execute(
        "update supervisor.step set origin = regexp_replace(origin, '[^ ]+ $', 's1.other ')"
    )
    assert "recorded this step next, but the code now calls 'ship'" in stage.signal("told").error("step")
    assert stage.effects == ["ship failed", "refund"]


@pytest.mark.parametrize(
    ("undone", "again"), [(0, ["charge 7", "line 7 a", "line 7 b", "sum 7"]), (1, ["line 7 a", "sum 7"])]
)
def test_compensation_treats_an_item_and_its_sub_items_as_dependent(stage, undone, again):
    def undo(job: Job, ended: Ended):
        job.undo(ended.steps[undone], stage.effects.clear)

    def orders(job: Job):
        for order in (7, 70):
            job.step("charge", stage.do, "charge", order, item=order)
            for line in "ab":
                job.step("line", stage.do, "line", order, line, item=(order, line))
            job.step("sum", stage.do, "sum", order, item=order)
        if job.token == 1:
            raise Cancel("no")

    assert stage.play(orders, when_dead=declared(undo)).retry(dependent="keep").done() == again


@pytest.mark.parametrize("own", [{}, {"concurrency_key": "k", "concurrency_limit": 1}])
def test_a_failure_handler_gets_the_permit_of_its_job_before_those_in_line(stage, own):
    async def undo(job: Job, ended: Ended):
        await job.step("undo", stage.do, "undo")
        await job.gather("refund", [other.new_job("refund")])

    def work(word: str):
        stage.do(word)

    permit = {"concurrency_key": "k", "concurrency_limit": 1}
    other = declared(work, **permit)
    fails = declared(lambda: 1 / 0, when_dead=declared(undo, priority=9, **own), max_attempts=1, **permit)
    enqueue_many(stage.conn, [fails.new_job(), other.new_job("next")])
    assert stage.go().effects == ["undo", "next", "refund"]


@pytest.mark.parametrize("undone_too", [False, True])
def test_a_transaction_that_followed_keeps_its_key_and_warns_unless_it_is_compensated_too(stage, undone_too):
    def book(conn, job):
        conn.execute("insert into booking values (%s) on conflict do nothing", [job.step_key()])

    def undo(job: Job, ended: Ended):
        for step in ended.steps[: 1 + undone_too]:
            job.undo(step, int)

    def order(job: Job):
        job.step("charge", int)
        job.step_transaction("book", book, job)
        if job.token == 1:
            raise Cancel("no")

    stage.conn.execute("create table booking (key text primary key)")
    with capture_logs() as lines:
        stage.play(order, when_dead=declared(undo)).retry().done()
    assert stage.conn.execute("select from booking").rowcount == 1 + undone_too
    assert ("step.writes_again" in [line["event"] for line in lines]) != undone_too
