"""`use_app` gives each run, step and branch its own application context."""

import pytest
from flask import Flask, current_app, g, has_app_context
from flask.globals import app_ctx
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy import event, text

from supervisor import AsyncJob, Job, SyncJob, middleware
from supervisor.core.model.hooks import hooks
from supervisor.flask import use_app
from supervisor.testing import provide
from tests.support.libraries import url
from tests.workflows.stage import db, shared_dbs, stage  # noqa: F401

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


@pytest.mark.parametrize(
    ("write", "said"),
    [
        ("added", "were not committed"),
        ("flushed", "were not committed"),
        ("sql", "were not committed"),
        ("outside", "were not committed"),
        ("inherited", "an object of its caller's db.session"),
        ("committed", None),
        ("read", None),
        ("no_row", None),
        ("locked", None),
        ("savepoint", None),
    ],
)
@pytest.mark.parametrize("bind", [None, "postgresql", "sqlite"])
def test_a_write_that_a_teardown_would_discard_makes_the_job_dead(stage, db, app, tmp_path, write, said, bind):
    app.config["SQLALCHEMY_DATABASE_URI"] = url(db, "psycopg")
    app.config["SQLALCHEMY_BINDS"] = {"postgresql": url(db, "psycopg"), "sqlite": f"sqlite:///{tmp_path}/notes"}
    orm = SQLAlchemy(app)

    class Note(orm.Model):
        __bind_key__ = bind
        __tablename__ = f"note_{write}"
        id = orm.Column(orm.Integer, primary_key=True)
        text = orm.Column(orm.Text)

    with app.app_context(), orm.engines[bind].begin() as conn:
        conn.execute(text(f"create table note_{write} as select 1 as id, '' as text"))
    use_app(app)

    def in_savepoint() -> None:
        savepoint = orm.session.begin_nested()
        orm.session.execute(orm.delete(Note))
        savepoint.rollback()

    def step() -> None:
        if write in ("added", "flushed", "committed"):
            orm.session.add(Note(id=2))
        {
            "flushed": orm.session.flush,
            "committed": orm.session.commit,
            "sql": lambda: orm.session.execute(text("delete from note_sql"), bind_arguments={"mapper": Note}),
            "no_row": lambda: orm.session.execute(orm.delete(Note).where(Note.id == 7)),
            "locked": lambda: orm.session.get(Note, 1, with_for_update=True),
            "savepoint": in_savepoint,
            "inherited": lambda: setattr(g.note, "text", "changed"),
        }.get(write, lambda: write == "read" and orm.session.get(Note, 1))()

    def flow(job: SyncJob) -> None:
        g.note = orm.session.get(Note, 1)
        if write == "outside":
            orm.session.add(Note(id=2))
        job.step("write", step)

    stage.play(flow)
    with app.app_context():
        orm.engines[bind].dispose()
    db.execute(f"drop table if exists note_{write}")
    assert stage.status == "done" if said is None else said in stage.error("step")


@pytest.mark.parametrize("listener_begins", [False, True])
def test_a_write_in_autocommit_needs_a_commit_only_after_a_begin(stage, app, tmp_path, listener_begins):
    app.config["SQLALCHEMY_DATABASE_URI"] = f"sqlite:///{tmp_path}/notes"
    orm = SQLAlchemy(app, engine_options={"isolation_level": "AUTOCOMMIT"})
    use_app(app)
    if listener_begins:
        with app.app_context():
            event.listen(orm.engine, "begin", lambda connection: connection.exec_driver_sql("begin"))

    def write() -> None:
        orm.session.execute(text("create table note (id)"))
        orm.session.execute(text("insert into note values (1)"))
        with orm.session.begin_nested():
            orm.session.execute(text("insert into note values (2)"))

    def flow(job: SyncJob) -> None:
        job.step("write", write)

    assert stage.play(flow).status == ("dead" if listener_begins else "done")
    with app.app_context():
        orm.engine.dispose()
