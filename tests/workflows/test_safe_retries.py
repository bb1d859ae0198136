"""A retry never silently skips or repeats work, and the commands that errors suggest are safe to paste."""

import shlex

import pytest

from supervisor import Cancel, Ended, Job, handler, workflow
from supervisor.core import adapters
from supervisor.core.control.retry_preview import preview
from tests.db.shared import shares_db
from tests.support.failure_handling import declared, undoing
from tests.workflows.stage import DAY, db, key, shared_dbs, stage, turned  # noqa: F401

pytestmark = shares_db
# ruff: noqa: F811 - the fixtures


def previewed(stage, *step, **options):
    found = adapters.of(stage.conn).run(preview("supervisor", stage.id, *step, **options))
    return [(one.step, one.new_key) for one in found]


def test_a_renamed_step_suggests_only_a_plain_retry(stage):
    async def order(job: Job):
        await job.step(turned(job, "charge", "pay"), stage.do, "charge")
        await job.sleep("rest", DAY)

    error = stage.play(order).error("step").splitlines()[0]
    assert error.endswith(f"supervisor jobs retry {stage.id}")
    assert "--from" not in error
    assert stage.retry().effects == ["charge"]


def test_a_suggested_command_quotes_the_name_for_the_shell(stage):
    name = "it's $(date) `id` \\"

    async def order(job: Job):
        await job.step(name, object)

    command = stage.play(order).error("step").splitlines()[0].partition("supervisor jobs ")[2]
    assert shlex.split(command) == ["answer", str(stage.id), name, "--value", "JSON"]
    assert '"' not in command


@pytest.mark.parametrize("options", [{}, {"from_start": True}, {"from_start": True, "new_keys": True}])
def test_the_preview_says_which_keys_change(stage, options):
    keys = {}

    async def order(job: Job):
        def call(name):
            keys.setdefault(name, []).append(job.step_key())

        for name in ("check", "charge", "mail"):
            await job.step(name, call, name)
        raise Cancel("no")

    stage.play(order, when_dead=undoing(stage, "charge"))
    for _ in range(2):
        said, before = previewed(stage, **options), {name: used[:] for name, used in keys.items()}
        stage.retry(**options)
        assert sorted(said) == sorted(
            (name, used[-1] != used[-2]) for name, used in keys.items() if used != before[name]
        )


def folder_job(stage, way, declare=handler):
    """Its folder is compensated, after a part that does not show its dependence has filled it."""

    async def set_up(job: Job):
        async def beside():
            await job.sleep("later", DAY)
            await job.step("files", stage.do, "files")

        branch = job.spawn("beside", beside) if way == "branch" else None
        await job.step("folder", stage.do, "folder", item="ann" if way == "item" else None)
        if way == "gather":
            await job.gather("files", [child.new_job()])
        else:
            await (branch or job.step("files", stage.do, "files", item="a.txt"))
        if "billing" not in stage.effects:
            raise Cancel("no")

    child = declared(lambda: stage.do("files"))
    stage.id = declare("customer.set_up", when_dead=undoing(stage, "folder"))(set_up).enqueue(stage.conn).id
    stage.go().finish().error("cancel")
    stage.effects[:] = ["billing"]
    return stage


@pytest.mark.parametrize("way", ["gather", "branch", "item"])
@pytest.mark.parametrize("declare", [handler, workflow])
@pytest.mark.parametrize("repeats", [True, False])
def test_a_retry_asks_before_it_keeps_work(stage, way, declare, repeats, request):
    if repeats:
        request.getfixturevalue("key")
    error = folder_job(stage, way, declare).retry().error("step")
    assert f"supervisor jobs retry {stage.id} --dry-run --from 'files'" in error
    assert stage.effects == ["billing"]
    stage.retry(**{"from_step": "files"} if repeats else {})
    assert sorted(stage.done()) == ["billing", *["files"] * repeats, "folder"]


@pytest.mark.parametrize("way", ["items", "branches"])
def test_other_items_of_a_loop_are_no_reason_to_ask(stage, way):
    async def undo(job: Job, ended: Ended):
        await job.undo(ended.steps[0], int)

    async def order(job: Job):
        async def one(item, delay):
            await job.sleep("later", delay, item=item)
            await job.step("charge", stage.do, "charge", item=item)
            await job.gather("mail", [], item=item and (item, "mail"))

        if way == "branches":
            await job.wait_all([job.spawn("one", one, None, delay) for delay in (0, DAY)])
        else:
            await job.step("charge", stage.do, "charge", item="a")
            await one("b", 0)
        if len(stage.effects) == 2:
            raise Cancel("no")

    stage.play(order, when_dead=declared(undo))
    if way == "branches":
        assert "step 'mail' started after" in stage.retry().error("step")
    stage.retry().done()
