"""`use_app` gives each run, step and branch its own application context."""

import pytest
from flask import Flask, current_app, g, has_app_context
from flask.globals import app_ctx

from supervisor import AsyncJob, Job, SyncJob, middleware
from supervisor.flask import use_app
from supervisor.model.hooks import hooks
from supervisor.testing import provide
from tests.durable.stage import db, shared_dbs, stage  # noqa: F401

# ruff: noqa: F811 - the fixtures


@pytest.fixture
def app(monkeypatch):
    monkeypatch.setattr(hooks(), "around", [])
    monkeypatch.setattr(hooks(), "life", [])
    return Flask("shop")


@pytest.mark.parametrize("is_async", [False, True])
def test_each_step_and_branch_has_its_own_context_with_a_copy_of_g(stage, app, is_async):
    @middleware
    def in_tenant(job: Job):  # declared first, but it runs in the context
        g.tenant = "ann"
        yield

    use_app(app)
    seen = []

    def look() -> None:
        seen.append((app_ctx._get_current_object(), g.tenant))
        g.tenant = "changed"

    async def async_look() -> None:
        look()

    def flow(job: SyncJob) -> None:
        job.step("first", look)
        job.step("second", async_look)
        job.spawn("branch", look).result()
        look()

    async def async_flow(job: AsyncJob) -> None:
        await job.step("first", look)
        await job.step("second", async_look)
        await job.spawn("branch", look)
        look()

    stage.play(async_flow if is_async else flow).done()
    assert [tenant for _, tenant in seen] == ["ann"] * 4
    assert len({id(context) for context, _ in seen}) == 4
    assert not has_app_context()


def test_the_teardown_of_a_step_closes_only_what_the_step_has_opened(stage, app):
    use_app(lambda: app)

    @app.teardown_appcontext
    def close(error):
        if (client := g.pop("client", None)) is not None:
            stage.do("closed", client)

    def open_own() -> None:
        g.client = "step's"

    def flow(job: SyncJob) -> None:
        g.client = "run's"
        job.step("borrow", lambda: stage.do("used", g.client))
        job.step("open", open_own)

    assert stage.play(flow).done() == ["used run's", "closed step's", "closed run's"]


def test_a_test_can_provide_its_application_and_a_second_call_replaces_the_first(stage, app):
    use_app(lambda: pytest.fail("replaced"))
    application = use_app(lambda: pytest.fail("provided"))

    def name() -> str:
        return current_app.name

    with provide(application, app):
        assert stage.play(name).result == "shop"
