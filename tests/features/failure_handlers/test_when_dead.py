"""What a `when_dead` job learns, what it may be, and what its undoing means for a retry."""

import asyncio
import json
from uuid import UUID, uuid5

import pytest
from cryptography.fernet import Fernet

from supervisor import (
    Batch,
    Cancel,
    Ended,
    EndedStep,
    Job,
    cancel_jobs,
    delete_jobs,
    enqueue,
    get_job,
    retry_jobs,
)
from supervisor.core.runtime import encryption
from supervisor.errors import InvalidHandler, SupervisorError
from supervisor.testing import run
from tests.db.shared import shares_db
from tests.support.failure_handling import declared, undoing
from tests.workflows.stage import DAY, db, shared_dbs, stage  # noqa: F401

pytestmark = shares_db
# ruff: noqa: F811 - the fixtures


@pytest.fixture
def told(stage):
    """A `when_dead` job that keeps what it is told, with its job."""

    def tell(job: Job, ended: Ended):
        follows.got.append(ended)
        follows.jobs.append(job)

    follows = declared(tell, queue="later", max_attempts=7, tags=["undo"])
    follows.got, follows.jobs = [], []
    return follows


@pytest.fixture
def keys():
    yield encryption.use
    encryption.use(None)


def shop(stage, *, plain=False, refund=None):
    """An order that reserves, charges, tells and ships, and a `when_dead` job that undoes the first two."""
    refund = refund or (lambda payment: stage.do("refund", payment))
    undoing = {"reserve": lambda _: stage.do("release"), "charge": refund}
    shop.keys = []

    async def undo(job: Job, ended: Ended):
        for step in reversed(ended.steps):
            if step.name in undoing:
                await job.undo(step, undoing[step.name], step.value)

    def undo_plainly(job: Job, ended: Ended):
        for step in reversed(ended.steps):
            if step.name in undoing:
                job.undo(step, undoing[step.name], step.value)

    async def order(job: Job):
        def charge():
            shop.keys.append(job.step_key())
            return stage.do("charge", len(shop.keys))

        await job.step("check", stage.do, "check")
        await job.step("reserve", stage.do, "reserve")
        await job.step("charge", charge)
        await job.wait_for("packed")
        await job.step("ship", stage.do, "ship")

    return stage.start(order, when_dead=declared(undo_plainly if plain else undo, max_attempts=1))


ORDERED = ["check", "reserve", "charge 1"]
UNDONE = [*ORDERED, "refund charge 1", "release"]


@pytest.mark.parametrize("key", [None, Fernet.generate_key().decode()], ids=["plain", "encrypted"])
def test_a_failure_handler_gets_the_id_reason_error_arguments_and_steps(stage, told, keys, key):
    keys(key)

    async def order(job: Job, number: int, note: str):
        await job.step("read", lambda: {"b": "\0 é", "a": [1.5, None]})
        await job.sleep("rest", 0)
        for _ in range(2):
            await job.step("item", int)
        with pytest.raises(ValueError, match="not now"):
            await job.step("tell", stage.failing(1))
        raise Cancel("no stock")

    stage.play(order, {"number": 7, "note": "secret"}, when_dead=told)
    [ended] = told.got
    assert (ended.id, ended.status, ended.reason, ended.error) == (stage.id, "dead", "cancel", stage.error("cancel"))
    assert (ended.kind, ended.payload) == (stage.ran[0].kind, {"number": 7, "note": "secret"})
    assert [(one.label, one.value) for one in ended.steps] == [
        ("read", {"b": "\0 é", "a": [1.5, None]}), ("item", 0), ("item#2", 0),
    ]  # fmt: skip
    assert (list(ended.steps[0].value), ended.unfinished) == (["b", "a"], [EndedStep(name="tell")])
    [(stored,)] = stage.conn.execute("select payload::text from supervisor.jobs where id = %s", [told.jobs[0].id])
    assert ("secret" in stored, "1.5" in stored) == (key is None, key is None)
    if key is not None:  # a change of the key finds each value
        ring = encryption.Keyring(f"{Fernet.generate_key().decode()},{key}")
        assert ring.reencrypt(stored).count(ring.ids[0]) == 4


def test_a_failure_handler_has_its_own_options_and_the_headers_of_the_application(stage, told):
    source = declared(lambda: None, when_dead=told)
    added = source.at(in_=DAY, headers={"tenant": 3, "supervisor-round": 2}, tags=["order"]).enqueue(stage.conn)
    cancel_jobs(stage.conn, added.id)  # before the first drain
    stage.go().go()
    [job], [ended] = told.jobs, told.got
    assert (job.queue, job.max_attempts, job.headers) == ("later", 7, {"tenant": 3, "supervisor-follows": added.id})
    assert list(get_job(stage.conn, job.id).tags) == ["order", "undo"]
    assert (ended.status, ended.reason, ended.error, ended.steps) == ("cancelled", "operator", None, [])


def test_only_failure_or_cancellation_adds_a_failure_handler_and_only_one(stage, told):
    async def work(job: Job, act: str):
        if act == "fails":
            raise OSError("no")
        if act == "gathers":
            await job.gather("parts", [source.at(in_=DAY).new_job("done")])

    conn, source = stage.conn, declared(work, when_dead=told, max_attempts=1, aliases=["follows.former"])
    stage.go()
    ids = {act: source.enqueue(conn, act).id for act in ("done", "fails", "gathers")}
    ids["by alias"] = enqueue(conn, "follows.former", {"act": "fails"}, max_attempts=1).id
    ids["payload"] = enqueue(conn, source.kind, {"act": 5}).id
    ids["child"] = source.at(after=[ids["fails"]], after_failed="cancel").enqueue(conn, "done").id
    ids["expired"] = source.at(start_within=1e-6).enqueue(conn, "done").id
    ids["deadline"] = source.at(finish_within=1e-6).enqueue(conn, "done").id
    ids["deleted"] = source.at(in_=DAY).enqueue(conn, "done").id
    ids["replaced"] = source.at(in_=DAY, unique_key="u").enqueue(conn, "fails").id
    source.at(unique_key="u", on_conflict="replace").enqueue(conn, "done")
    stage.go()
    [(ids["gathered"],)] = conn.execute("select parent from supervisor.job_after where child = %s", [ids["gathers"]])
    cancel_jobs(conn, ids["gathers"])
    delete_jobs(conn, ids["deleted"])
    stage.go()
    names = {job_id: name for name, job_id in ids.items()}
    assert sorted((names[one.id], one.reason) for one in told.got) == [
        ("by alias", "attempts"), ("child", "parent"), ("deadline", "deadline"), ("deleted", "operator"),
        ("expired", "expired"), ("fails", "attempts"), ("gathered", "operator"), ("gathers", "operator"),
        ("payload", "payload"),
    ]  # fmt: skip


def test_a_cancel_that_is_rolled_back_leaves_no_failure_handler(stage, told):
    added = declared(lambda: None, when_dead=told).at(in_=DAY).enqueue(stage.conn)
    stage.go()
    with stage.conn.transaction(force_rollback=True):
        cancel_jobs(stage.conn, added.id)
    stage.go()
    assert told.got == []


@pytest.mark.parametrize("plain", [False, True])
def test_steps_are_compensated_in_reverse_and_a_retry_does_them_again_with_new_keys(stage, plain):
    shop(stage, plain=plain)
    cancel_jobs(stage.conn, stage.id)
    assert stage.go().effects == UNDONE
    assert stage.signal("packed").retry().done() == [*UNDONE, "reserve", "charge 2", "ship"]
    assert len(set(shop.keys)) == 2


def test_a_step_that_has_timed_out_can_be_compensated_and_then_gets_a_new_key(stage):
    keys = []

    async def undo(job: Job, ended: Ended):
        for step in ended.unfinished:
            await job.undo(step, stage.do, "refund")

    async def order(job: Job):
        async def charge():
            keys.append(job.step_key())
            await asyncio.sleep(600 if len(keys) == 1 else 0)

        await job.step("charge", charge, timeout=0.05)

    assert stage.play(order, when_dead=declared(undo), max_attempts=1).retry().done() == ["refund"]
    assert len(set(keys)) == 2


def three_charges(stage, undone, *, together=False):
    """An order whose third charge is lost, and a `when_dead` job that undoes the items *undone*. Returns their keys."""
    keys = {item: [] for item in "abc"}

    async def undo(job: Job, ended: Ended):
        for item in undone:
            await job.undo(next(step for step in ended.steps if step.value == item), int)
        await job.wait_for("undone")

    async def order(job: Job):
        async def charge(item):
            keys[item].append(job.step_key())
            if item == "c" and len(keys[item]) == 1:
                raise OSError("no answer")
            return item

        if together:
            await job.wait_all([job.spawn("charge", job.step, "charge", charge, item) for item in keys])
        for item in () if together else keys:
            await job.step("charge", charge, item)

    stage.start(order, when_dead=declared(undo), max_attempts=1)
    return keys


@pytest.mark.parametrize("together", [False, True])
@pytest.mark.parametrize("undone", ["a", "b", "ab", "ba"])
def test_only_the_uses_of_a_name_that_were_compensated_get_new_keys(stage, undone, together):
    keys = three_charges(stage, undone, together=together)
    stage.signal("undone").retry().done()
    assert {item for item, used in keys.items() if len(set(used)) > 1} == set(undone)
    assert len(keys["c"]) == 2


@pytest.mark.parametrize("key_as_argument", [False, True])
@pytest.mark.parametrize("items", ["abcde", "abcdc"])
def test_a_forgotten_item_of_a_pool_keeps_its_key_whichever_worker_takes_it(stage, items, key_as_argument):
    """The first worker has had a and c. The first `when_dead` job undoes a, so c is forgotten. The second undoes c."""
    keys = {1: [], 2: [], 3: []}

    async def undo(job: Job, ended: Ended):
        item = "c" if keys[2] else "a"
        await job.undo(next(step for step in ended.steps if step.value == item), int)

    async def order(job: Job):
        left, run = list(items), keys[job.token]

        async def book(item, key=None):
            run.append((item, key or job.step_key()))
            while item == "b" and len(run) < 3:
                await asyncio.sleep(0.002)
            if (item, job.token) == ("c", 1):
                left.clear()
                raise OSError("no answer")
            await asyncio.sleep(0.02)
            return item

        async def worker():
            while left:
                item = left.pop(0)
                key = [job.step_key("book", item=item)] if key_as_argument else []
                await job.step("book", book, item, *key, item=item)

        await job.wait_all([job.spawn("worker", worker) for _ in range(2)])
        if job.token == 2:
            raise Cancel("no")

    stage.play(order, when_dead=declared(undo), max_attempts=1).retry().retry().done()
    lost = dict(keys[1])["c"]
    assert [item for item, key in keys[2] if key in dict(keys[1]).values()] == ["c"]
    assert ("c", lost) in keys[2]
    assert len({key for _, key in keys[2]}) == len(keys[2]) == 4
    assert ("c" in dict(keys[3]), lost in [key for _, key in keys[3]]) == (True, False)


def test_a_name_that_is_stored_as_compensated_keeps_its_keys_when_one_use_is_compensated_later(stage):
    keys = []

    async def undo(job: Job, ended: Ended):
        await job.undo(ended.steps[0], int)

    async def order(job: Job):
        for _ in range(2):
            await job.step("charge", lambda: keys.append(job.step_key()))
        keys.append(f"undone by 7 {job.id} {job.created_at.timestamp():.6f} charge")
        raise Cancel("no")

    job = declared(order, when_dead=declared(undo)).enqueue(stage.conn)
    stage.conn.execute("""update supervisor.job set headers = '{"supervisor-undone": {"charge": 7}}'""")
    stage.id = job.id
    stage.go().retry()
    stored = [str(uuid5(UUID("5f0d5a3e-6a55-4c0e-9a43-6d1d1f0a8b7e"), f"{keys[2]} {turn}")) for turn in (1, 2)]
    assert keys[:2] == stored
    assert (keys[3] in stored, keys[4]) == (False, stored[1])


def test_a_forgotten_step_whose_key_is_unknown_gets_a_new_one_with_all_of_its_name(stage):
    """The payload of a `when_dead` job may not say whose turn a step was."""
    keys = []

    async def undo(job: Job, ended: Ended):
        await job.wait_for("undo")
        for step in ended.steps:
            await job.undo(step, int)

    async def order(job: Job):
        for _ in range(2):
            await job.step("charge", lambda: keys.append(job.step_key()))
        raise Cancel("no")

    stage.start(order, when_dead=declared(undo))
    stage.conn.execute("update supervisor.job set payload = payload #- '{ended,steps,1,origin}'")
    stage.signal("undo").retry()
    assert len(set(keys)) == 4


@pytest.mark.parametrize("hotel_first", [True, False])
def test_a_retry_repeats_only_what_began_after_a_compensated_step_had_ended(stage, hotel_first):
    async def trip(job: Job):
        mailed = asyncio.Event()

        async def book():
            await mailed.wait()
            stage.do("hotel")

        async def mails():
            for number in (1, 2):
                await job.step("mail", stage.do, "mail", number)
            mailed.set()

        async def hotel():
            await job.step("hotel", book)
            await job.step("taxi", stage.do, "taxi")

        await job.wait_all(
            [job.spawn(one.__name__, one) for one in ([hotel, mails] if hotel_first else [mails, hotel])]
        )
        await job.step("tell", stage.do, "tell")
        if "undo" not in stage.effects:
            raise Cancel("no")

    stage.play(trip, when_dead=undoing(stage, "hotel"))
    booked = ["hotel", "taxi", "tell"]
    assert stage.retry().done() == ["mail 1", "mail 2", *booked, "undo", *booked]


@pytest.mark.parametrize("way", ["all at once", "two at a time", "pool"])
def test_an_item_that_is_compensated_is_the_only_one_that_runs_again(stage, way):
    async def undo(job: Job, ended: Ended):
        await job.undo(ended.steps[-1], stage.do, "undo")

    async def order(job: Job):
        left = list("abc")

        async def book(item):
            if item == "a":
                while "c" not in stage.effects:
                    await asyncio.sleep(0.01)
            return stage.do(item)

        async def worker():
            while left:
                item = left.pop(0)
                await job.step("book", book, item, item=item)

        if way == "pool":
            await job.wait_all([job.spawn("worker", worker) for _ in range(2)])
        else:
            limit = 2 if way == "two at a time" else None
            await job.wait_all([job.spawn("book", job.step, "book", book, one, limit=limit) for one in left])
        if "undo" not in stage.effects:
            raise Cancel("no")

    assert stage.play(order, when_dead=declared(undo)).retry().done() == ["b", "c", "a", "undo", "a"]


@pytest.mark.parametrize("undone", ["a", "b"])
def test_a_retry_from_a_forgotten_step_names_the_compensation(stage, undone):
    async def order(job: Job):
        for name in "abc":
            await job.step(name, int)
        raise Cancel("no")

    stage.play(order, when_dead=undoing(stage, undone))
    with pytest.raises(
        SupervisorError, match=f"has no step 'c'.* failure handler has compensated {undone}, .* plain retry"
    ):
        stage.retry(from_step="c")


@pytest.mark.parametrize("way", ["deadline", "restart", "cancel"])
def test_the_cancel_reason_of_child_jobs_names_an_operator_only_if_there_was_one(stage, told, way):
    async def part(job: Job, depth: int):
        await (job.gather("parts", [parts.new_job(depth - 1)]) if depth else job.wait_for("go"))

    async def whole(job: Job, again: bool = False):
        if not again:
            gathering = job.spawn("parts", job.gather, "parts", [parts.new_job(1)])
            if way == "restart":
                await job.sleep("patience", DAY)
                job.restart(again=True)
            await gathering

    parts = declared(part, when_dead=told)
    stage.start(whole, finish_within=DAY if way == "deadline" else None)
    if way == "cancel":
        cancel_jobs(stage.conn, stage.id)
    stage.go(2 * DAY).go()
    assert [one.reason for one in told.got] == ["operator" if way == "cancel" else "parent"] * 2
    if way != "restart":
        assert stage.signal("go").retry().status == "done"


def test_a_retry_that_comes_before_the_failure_handler_waits_for_it(stage):
    shop(stage)
    stage.conn.execute("select supervisor.pause_queue('default')")
    cancel_jobs(stage.conn, stage.id)
    for _ in range(2):  # it has not run meanwhile, so it keeps its one `when_dead` job
        retry_jobs(stage.conn, stage.id)
        cancel_jobs(stage.conn, stage.id)
    retry_jobs(stage.conn, stage.id)
    stage.conn.execute("select supervisor.resume_queue('default')")
    assert stage.signal("packed").done() == [*UNDONE, "reserve", "charge 2", "ship"]


def test_a_retry_waits_while_the_compensation_is_dead(stage):
    shop(stage, refund=stage.failing(1))
    cancel_jobs(stage.conn, stage.id)
    when_dead = stage.go().ran[-1]
    assert (when_dead.status, stage.signal("packed").retry().status) == ("dead", "queued")
    assert get_job(stage.conn, stage.id).waits_for == "parents"
    retry_jobs(stage.conn, when_dead.id)
    assert stage.go().done() == [*ORDERED, "charge 1 failed", "charge 1", "release", "reserve", "charge 2", "ship"]


def test_a_failure_handler_that_undoes_nothing_leaves_the_steps_and_the_next_end_has_another(stage, told):
    charge = stage.failing(2)

    async def order(job: Job):
        await job.step("reserve", stage.do, "reserve")
        await job.step("charge", charge, "charge")

    stage.play(order, when_dead=told, max_attempts=1).retry().retry()
    assert stage.done() == ["reserve", "charge failed", "charge failed", "charge"]
    assert [[step.name for step in one.steps] for one in told.got] == [["reserve"]] * 2


def test_steps_that_are_too_large_are_refused_only_when_the_failure_handler_asks_for_them(stage, told):
    async def order(job: Job):
        await job.step("first", int)
        await job.wait_for("never")

    stage.start(order, when_dead=told)
    stage.conn.execute(
        "update supervisor.step set value = to_json(repeat('x', 33 << 20)) where job_id = %s and name = 'first'",
        [stage.id],
    )
    cancel_jobs(stage.conn, stage.id)
    stage.go()
    with pytest.raises(Cancel, match=f"job {stage.id} had more than 32 MiB"):
        _ = told.got[0].steps


def test_a_unit_test_can_pass_made_up_data_to_a_failure_handler(stage):
    async def undo(job: Job, ended: Ended):
        await job.undo(ended.steps[0], stage.do, "refund", ended.steps[0].value)

    ended = Ended(id=7, kind="order", payload={"n": 1}, steps=[EndedStep(name="charge", value="p-1")])
    assert run(follows := declared(undo), ended=ended).status == "done"
    assert stage.effects == ["refund p-1"]
    assert json.loads(follows.encode(ended))["ended"]["steps"][0]["value"] == "p-1"


def one(ended: Ended): ...
def two(ended: Ended, order_id: int): ...
def none(order_id: int): ...
def several(items: Batch[Ended]): ...


@pytest.mark.parametrize(
    ("function", "options", "said"),
    [
        (none, {}, "must have one parameter of the type Ended"),
        (two, {}, r"read `ended.payload\['order_id'\]`"),
        (several, {"batch": 5}, "is a batch handler"),
        (one, {"unique_key": "undo"}, "has a unique_key, so another job could hold the key"),
        (one, {"start_within": 5}, "could expire"),
        (one, {"ordering_key": "o"}, "ordering_key"),
        (one, {"concurrency_key": "c:{ended}", "concurrency_limit": 1}, "names an argument in its concurrency_key"),
    ],
)
def test_a_failure_handler_that_could_be_lost_or_not_be_called_is_refused(stage, function, options, said):
    with pytest.raises(InvalidHandler, match=said):
        declared(lambda: None, when_dead=declared(function, **options))


def test_a_function_without_the_decorator_is_no_failure_handler(stage):
    with pytest.raises(InvalidHandler, match="when_dead must be a function with @handler, not function"):
        declared(lambda: None, when_dead=one)


def test_steps_that_one_statement_has_stored_come_in_the_order_in_which_they_ended(stage, told):
    async def order(job: Job):
        ended = asyncio.Event()

        async def fast():
            ended.set()

        await job.wait_all([job.spawn("slow", job.step, "slow", ended.wait), job.spawn("fast", job.step, "fast", fast)])
        raise Cancel("no")

    stage.play(order, when_dead=told)
    assert [step.name for step in told.got[0].steps] == ["fast", "slow"]
