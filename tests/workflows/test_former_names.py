"""A step that was renamed finds what jobs have stored under its former names, and keeps its key."""

import pytest

from supervisor import Job
from supervisor.core.model.steps import HELD_PREFIX
from tests.db.shared import shares_db
from tests.workflows.stage import DAY, db, shared_dbs, stage, turned  # noqa: F401

pytestmark = [pytest.mark.slow, shares_db]
# ruff: noqa: F811 - the fixtures


def named(job):
    """The name of a step and its former ones. Each run is of a later release."""
    names = ["charge", "pay", "bill"][: job.token]
    return {"name": names[-1], "formerly": names[:-1]}


def test_a_loop_goes_on_under_each_new_name(stage):
    async def order(job: Job):
        values = []
        for month in range(3):
            name, formerly = named(job).values()
            values.append(await job.step(name, stage.do, month, formerly=formerly))
            await job.sleep(f"{name} next", DAY, formerly=[f"{one} next" for one in formerly])
        return values

    assert (stage.play(order).result, stage.effects) == (["0", "1", "2"],) * 2
    assert stage.events == ["waiting"] * 3 + ["done"]


def test_branches_find_their_steps_by_their_items(stage):
    async def order(job: Job):
        async def one(item):
            name, formerly = named(job).values()
            return await job.step(name, stage.do, item, formerly=formerly)

        values = await job.wait_all([job.spawn("one", one, item, item=item) for item in turned(job, "ab", "ba")])
        await job.sleep("rest", DAY)
        return values

    assert (stage.play(order).result, sorted(stage.effects)) == (["b", "a"], ["a", "b"])


@pytest.mark.parametrize("stored", [True, False])
def test_a_call_that_was_lost_is_repeated_with_its_key(stage, stored):
    keys = []

    def charge(job):
        keys.append(job.step_key())
        if len(keys) < 3:
            raise OSError("lost")

    async def order(job: Job):
        name, formerly = named(job).values()
        await job.step(name, charge, job, formerly=formerly)

    stage.start(order)
    if not stored:  # as if its process had died
        stage.conn.execute("delete from supervisor.step")
    stage.finish().done()
    assert (len(keys), len(set(keys))) == (3, 1)


def test_steps_of_the_release_before_are_found_too(stage):
    async def order(job: Job):
        name, formerly = named(job).values()
        values = [await job.step(name, stage.do, n, formerly=formerly) for n in range(2)]
        await job.sleep("rest", DAY)
        return values

    stage.start(order)
    stage.conn.execute("update supervisor.step set origin = null, seen = null")
    assert (stage.finish().result, stage.effects) == (["0", "1"],) * 2


@pytest.mark.parametrize("has_origins", [True, False])
def test_two_stored_steps_cannot_become_one(stage, has_origins):
    async def order(job: Job):
        for name in "ab":
            await job.step(turned(job, name, "mail"), stage.do, name, formerly=turned(job, (), name))
        await job.sleep("rest", DAY)

    stage.start(order)
    if has_origins:
        error = stage.finish().error("step")
    else:  # release 0.2.0 has begun the job, so it is held instead of dead
        stage.conn.execute("update supervisor.step set origin = null, seen = null")
        assert stage.go(DAY + 30).status == "queued"
        [(error,)] = stage.conn.execute("select last_error from supervisor.jobs")
        assert error.startswith(HELD_PREFIX)
    assert "a name of its own" in error
    assert stage.effects == ["a", "b"]


SPLITS = [("hello", "mail"), ("mail", "bye"), ("hello", "bye")]


@pytest.mark.parametrize("has_origins", [True, False])
@pytest.mark.parametrize("stored", [0, 1, 2, 3])
@pytest.mark.parametrize("names", SPLITS)
def test_some_uses_of_a_name_can_be_renamed(stage, names, stored, has_origins):
    """The release changes after *stored* of the four steps, and the call after these was lost."""
    keys = []

    def send(job, number):
        keys.append(job.step_key())
        if len(keys) == stored + 1:
            raise OSError("lost")
        return stage.do(number)

    async def order(job: Job):
        values = []
        for number, new in enumerate(names * 2):
            name = turned(job, "mail", new)
            values.append(await job.step(name, send, job, number, formerly=() if name == "mail" else "mail"))
        await job.sleep("rest", DAY)
        return values

    stage.start(order)
    stage.conn.execute("delete from supervisor.step where state <> 'done'")
    if not has_origins:
        stage.conn.execute("update supervisor.step set origin = null, seen = null")
    stage.go(60)
    rows = stage.conn.execute("select name from supervisor.step where kind = 'step' order by place").fetchall()
    assert [name for (name,) in rows] == ["mail"] * stored + [*names * 2][stored:]
    assert (stage.finish().result, stage.effects) == (["0", "1", "2", "3"],) * 2
    assert (keys[stored], len(set(keys))) == (keys[stored + 1], 4)


@pytest.mark.parametrize("names", SPLITS)
def test_branches_that_shared_a_name_can_get_their_own(stage, names):
    async def order(job: Job):
        async def one(item, new):
            for round_ in range(2):
                name = turned(job, "mail", new)
                await job.step(name, stage.do, item, round_, formerly=() if name == "mail" else "mail")
                await job.sleep(f"rest {item}", DAY)

        await job.wait_all([job.spawn("one", one, *each) for each in zip("ab", names, strict=True)])

    assert sorted(stage.play(order).done()) == ["a 0", "a 1", "b 0", "b 1"]


@pytest.mark.parametrize(
    "steps", [{"a": "b", "b": "a"}, {"b": "a", "c": "b"}, {"c": "b", "b": "a"}, {"c": ["a", "b"], "b": ()}]
)
def test_a_former_name_that_a_step_of_another_descent_has_is_refused(stage, steps):
    async def order(job: Job):
        for name, formerly in steps.items():
            await job.step(name, stage.do, name, formerly=formerly)

    assert "the same oldest name" in stage.play(order).error("step")
    assert stage.effects == [*steps][:1]
