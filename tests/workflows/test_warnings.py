"""Queries outside steps get a warning, and right workflows get none."""

import inspect
from types import SimpleNamespace

import pytest
from sqlalchemy import text
from sqlalchemy.ext.asyncio import create_async_engine
from sqlalchemy.orm import Session
from structlog.testing import capture_logs

from supervisor import AsyncJob, Job, Reject, SyncJob, handler, workflow
from supervisor.errors import WorkflowWarning
from supervisor.service.worker.frameworks import orm_statements
from supervisor.service.worker.services.shared_services import SharedServices
from supervisor.testing import drain
from tests.support.libraries import url
from tests.support.library_fixtures import engine, shop  # noqa: F401
from tests.workflows.stage import stage  # noqa: F401

# ruff: noqa: F811 - the fixtures

pytestmark = pytest.mark.filterwarnings("error::supervisor.errors.WorkflowWarning")


def marked_line(function) -> tuple[str, int]:
    """The place of the line in *function* that ends with the comment "here"."""
    lines, first = inspect.getsourcelines(function)
    return __file__, first + next(at for at, line in enumerate(lines) if line.endswith("# here\n"))


def places(caught: pytest.WarningsRecorder) -> set[tuple[str, int]]:
    return {(one.filename, one.lineno) for one in caught if one.category is WorkflowWarning}


@pytest.mark.parametrize("in_branch", [False, True])
def test_a_query_outside_a_step_is_reported_and_still_runs(stage, engine, in_branch):
    def ask() -> int:
        with engine.connect() as conn:
            return conn.scalar(text("select 7"))

    def flow(job: SyncJob) -> int:  # here
        job.step("right", ask)
        return job.spawn("ask", ask_in_branch, job).result() if in_branch else ask()

    def ask_in_branch(job: SyncJob) -> int:
        job.step("right too", ask)
        return ask()

    with pytest.warns(WorkflowWarning, match="uses the database outside a step.*'select 7'.*job.step") as caught:
        assert stage.play(flow, declare=workflow).result == 7
    assert places(caught) == {marked_line(flow)}


def test_an_async_query_outside_a_step_is_reported(stage, shop):
    async def ask() -> int:
        engine = create_async_engine(url(shop, "psycopg"))
        async with engine.connect() as conn:
            found = await conn.scalar(text("select 7"))
        await engine.dispose()
        return found

    async def in_helper(job: AsyncJob) -> int:
        return await ask()

    async def flow(job: AsyncJob) -> int:  # here
        first = await job.step("right", ask)
        return first + await in_helper(job)

    with pytest.warns(WorkflowWarning, match="uses the database outside a step.*'select 7'") as caught:
        assert stage.play(flow, declare=workflow).result == 14
    assert places(caught) == {marked_line(flow)}


def test_queries_in_steps_and_in_sync_handlers_are_not_reported(stage, engine):
    def rows() -> list[tuple[int, str]]:
        with engine.connect() as conn:
            return conn.execute(text("select 1, 'a'")).all()

    def flow(job: SyncJob) -> None:
        assert job.wait_all([job.spawn("one", job.step, "rows", rows)]) == [[(1, "a")]]
        job.sleep("replay", 60)

    def plain(job: Job) -> None:
        rows()

    stage.play(flow, declare=workflow).done()
    stage.play(plain).done()


@pytest.mark.parametrize("is_async", [False, True])
def test_a_step_whose_result_cannot_be_fetched_is_not_called_again(stage, engine, is_async):
    def write():
        stage.do("written")
        with engine.begin() as conn:
            return conn.execute(text("set local work_mem = '1MB'"))  # like an UPDATE, it has no rows

    async def async_write():
        return write()

    async def flow(job: AsyncJob) -> None:
        await job.step("write", async_write if is_async else write)

    assert "cannot be stored" in stage.play(flow, declare=workflow).error("step")
    assert stage.effects == ["written"]


def test_the_statements_of_the_engine_on_a_session_are_not_reported(stage, engine):
    @handler("warnings.child")
    def child() -> None: ...

    @workflow("warnings.parent")
    def flow(job: SyncJob) -> None:
        job.step("one", int)
        job.gather("children", [child.new_job()])
        job.sleep("replay", 60)

    with Session(engine) as session:
        flow.enqueue(session)
        assert drain(session, ahead=120)[-1].status == "done"


def test_branches_that_are_left_behind_on_purpose_are_not_reported(stage):
    async def flow(job: AsyncJob, reject: bool) -> None:
        slow, fast = job.spawn("slow", job.wait_for, "never"), job.spawn("fast", job.sleep, "nap", 60)
        await job.wait_first([slow, fast])
        slow.cancel()
        with pytest.raises(TimeoutError):
            async with job.timeout(60):
                await job.wait_for("late")
        await job.sleep("replay", 60)
        if reject:
            raise Reject("no")

    stage.play(flow, {"reject": False}, declare=workflow).done()
    assert stage.play(flow, {"reject": True}, declare=workflow).status == "cancelled"


@pytest.mark.parametrize(("missing", "reports"), [("sqlalchemy.Engine", 0), ("sqlalchemy.event.listen", 1)])
def test_a_library_with_other_hooks_fails_no_workflow(stage, monkeypatch, missing, reports):
    def flow(job: SyncJob) -> int:
        return job.step("count", int)

    monkeypatch.delattr(missing)  # SQLAlchemy 1.4 lacks the first
    orm_statements._listen_to_engines.cache_clear()
    with capture_logs() as logs:
        assert stage.play(flow, declare=workflow).result == 0
    assert [one["event"] for one in logs].count("workflow.unwatched") == reports


def test_a_worker_adds_no_listener_while_other_jobs_may_run_statements():
    orm_statements._listen_to_engines.cache_clear()
    SharedServices.watch_statements(SimpleNamespace(steps=SimpleNamespace(in_test=False)))
    assert orm_statements._listen_to_engines.cache_info().misses == 0
