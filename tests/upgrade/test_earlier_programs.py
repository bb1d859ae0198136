"""What release 0.4.0 changed in every database: programs of 0.3.0 and 0.2.0 keep their behaviour, as do its own."""

import asyncio
from contextlib import suppress
from contextvars import ContextVar
from itertools import count

import pytest
from structlog.testing import capture_logs

from supervisor import (
    Cancel,
    Ended,
    Job,
    cancel_jobs,
    compatibility,
    delete_jobs,
    handler,
    list_jobs,
    middleware,
    signal,
)
from supervisor.db.schema import expected_release
from supervisor.db.schema.migrate import migrate
from supervisor.db.statements import render
from supervisor.model.hooks import hooks
from supervisor.testing import drain
from tests.db.shared import shares_db
from tests.durable.stage import DAY, db, shared_dbs, stage  # noqa: F401
from tests.support.logins import OWNER
from tests.support.service import Service
from tests.upgrade.releases import restore

pytestmark = shares_db
# ruff: noqa: F811 - the fixtures

_kinds = count()


def declared(function, **options):
    return handler(f"earlier.{next(_kinds)}", **options)(function)


def expect(stage, release):
    stage.conn.execute(render(expected_release.store_sql(release), "supervisor"))


@pytest.fixture(params=[("0.3", None, True), ("0.5", "0.3", True), ("0.3-via-0.4", None, False), ("0.3", "0.4", False)])
def as_0_3(request, stage, monkeypatch):
    """Whether the stored release and the variable ask for the rules of 0.3.0."""
    stored, variable, is_kept = request.param
    expect(stage, stored)
    monkeypatch.setenv(compatibility.VARIABLE, variable or "")
    return is_kept


def waiting_follow_up():
    def tell(job: Job, ended: Ended):
        job.wait_for("never")

    return declared(tell, queue="alerts")


def fail():
    raise Cancel("bad input")


@pytest.mark.pg("18")
def test_a_database_that_0_4_has_migrated_keeps_its_behaviour_until_the_owner_chooses(blank_db):
    restore(blank_db, "0.4.0")
    blank_db.execute("update supervisor.migration set as_release = '0.3' where version <= 42")

    def kept():
        [(in_sql,)] = blank_db.rows("select supervisor.keeps_follow_ups('any')")
        points = compatibility.legacy_behaviours_of(expected_release.read(blank_db.connect(), "supervisor"))
        return in_sql, "follow_ups" in points, "transaction_in_step" in points

    assert migrate(blank_db.conninfo).as_release == "0.3", "an upgrade reports it"
    assert migrate(blank_db.conninfo).as_release is None
    assert kept() == (False, False, True)
    migrate(blank_db.conninfo, as_release="0.3")
    assert kept() == (True, True, True)
    assert blank_db.rows("select max(as_release) from supervisor.migration") == [("0.3",)], "what 0.4.0 reads"
    assert migrate(blank_db.conninfo, as_release="0.3-via-0.4").as_release == "0.3-via-0.4"
    assert kept() == (False, False, True)


@pytest.mark.parametrize(
    ("stored", "chosen", "warns"),
    [("0.4", "0.3", True), ("0.2-via-0.4", "0.2", True), ("0.4", "0.3-via-0.4", False), ("0.3", "0.3", False)],
)
def test_a_value_that_meant_something_else_in_0_4_gets_a_warning(blank_db, stored, chosen, warns):
    said = []
    migrate(blank_db.conninfo, as_release=stored, say=said.append)
    with Service(blank_db, roles=OWNER, processes=1, as_release=chosen) as service:
        service.wait_event("supervisor.ready")
        remedies = [line["remedy"] for line in service.events("compatibility.ambiguous")]
        assert service.stop() == 0
    migrate(blank_db.conninfo, as_release=chosen, say=said.append)
    assert [f"{chosen}-via-0.4" in text for text in remedies + said] == [True, True] * warns


@pytest.mark.parametrize("option", ["ordering_key", "unique_key"])
def test_a_failure_handler_of_0_3_holds_no_key(stage, as_0_3, option):
    stage.start(fail, when_dead=waiting_follow_up(), **{option: "k"})
    declared(lambda: stage.do("next"), **{option: "k"}).enqueue(stage.conn)
    assert stage.go().effects == ["next"] * as_0_3


def test_a_handler_with_a_later_option_has_the_later_rules(stage):
    expect(stage, "0.3")
    stage.start(fail, when_dead=waiting_follow_up(), ordering_key="k", replay="strict")
    declared(lambda: stage.do("next"), ordering_key="k").enqueue(stage.conn)
    assert stage.go().effects == []


def test_a_failure_handler_of_0_3_takes_no_concurrency_key(stage, as_0_3):
    stage.start(fail, when_dead=waiting_follow_up(), concurrency_key="k", concurrency_limit=1)
    assert len(list(list_jobs(stage.conn, key="k", status="queued"))) == (not as_0_3)


def test_child_jobs_of_0_3_go_on_without_the_tags_of_their_dead_parent(stage, as_0_3):
    def part(job: Job):
        job.wait_for("never")

    async def parent(job: Job):
        children = asyncio.create_task(job.gather("parts", [parts.new_job()]))
        await job.wait_for("fail")
        assert children.done()

    parts, conn = declared(part), stage.conn
    stage.start(parent, when_dead=waiting_follow_up(), tags=["customer:7"], max_attempts=1).signal("fail")
    assert [one.status for one in list_jobs(conn, kind=parts.kind)] == ["queued" if as_0_3 else "cancelled"]
    assert len(list(list_jobs(conn, tags="customer:7"))) == (1 if as_0_3 else 3)
    delete_jobs(conn, tags="customer:7")
    assert [(one.queue, one.status) for one in list_jobs(conn)] == [("alerts", "queued")] * as_0_3


@pytest.mark.parametrize("has_run", [False, True])
def test_a_delete_by_tag_leaves_a_failure_handler_of_0_3_that_has_yet_to_run(stage, has_run):
    def refund(job: Job, ended: Ended):
        job.wait_for("bank")
        stage.do("refunded")

    expect(stage, "0.3")
    stage.start(fail, when_dead=declared(refund), tags=["customer:7"])
    if has_run:
        stage.signal("bank")

    assert [delete_jobs(stage.conn, tags="customer:7") for _ in range(2)] == [(1 + has_run, 0), (0, 0)]

    signal(stage.conn, "bank")
    drain(stage.conn)
    assert stage.effects == ["refunded"]


def test_a_cancel_by_filter_reaches_a_failure_handler_of_0_3(stage, as_0_3):
    stage.start(fail, when_dead=waiting_follow_up())
    cancel_jobs(stage.conn, queue="alerts")
    assert [one.status for one in list_jobs(stage.conn, queue="alerts")] == ["cancelled" if as_0_3 else "queued"]


@pytest.mark.parametrize(
    ("stored", "variable", "found"), [("0.2", "", 1), ("0.5", "0.2", 1), ("0.2-via-0.4", "", 0), ("0.10", "", 0)]
)
def test_a_job_that_sleeps_is_scheduled_for_scripts_of_0_2(stage, monkeypatch, stored, variable, found):
    def campaign(job: Job):
        job.sleep("a day", DAY)

    expect(stage, stored)
    monkeypatch.setenv(compatibility.VARIABLE, variable)
    assert len(list(list_jobs(stage.start(campaign).conn, status="scheduled"))) == found


@pytest.mark.parametrize("fails", ["in the step", "after the step", "in the next run", "after another step"])
def test_a_transaction_in_the_last_step_ends_a_job_of_0_3(stage, as_0_3, fails):
    def store(job):
        with job.transaction() as conn:
            conn.execute("select")
        stage.do("stored")
        if fails in ("in the step", "in the next run"):
            raise ConnectionError

    def order(job: Job):
        job.step("store", store, job, attempts=2 if fails == "in the next run" else 1)
        if fails == "after another step":
            job.step("tell", stage.do, "told")
        raise ConnectionError

    assert stage.play(order).status == ("done" if as_0_3 and fails != "after another step" else "dead")
    assert not as_0_3 or stage.effects == ["stored", *["told"] * (fails == "after another step")]


def test_a_value_that_cannot_be_stored_makes_the_job_dead_in_every_database(stage, as_0_3):
    def order(job: Job):
        job.step("load", lambda: [object()])
        job.step("tell", stage.do, "told")

    assert "cannot be stored" in stage.play(order).error("step")
    assert "could not be stored" in stage.retry().error("step")


@pytest.mark.parametrize(("variable", "options", "warnings"), [("", {}, 1), ("0.5", {}, 0), ("", {"version": 1}, 0)])
def test_a_new_database_warns_that_a_transaction_in_a_step_commits_later(
    stage, monkeypatch, variable, options, warnings
):
    def store(job):
        with job.transaction():
            pass

    def order(job: Job):
        job.step("store", store, job)

    monkeypatch.setenv(compatibility.VARIABLE, variable)
    with capture_logs() as log:
        stage.play(order, **options).done()
    remedies = [one["remedy"] for one in log if one["event"] == "compatibility.changed"]
    assert ["SUPERVISOR_AS_RELEASE=0.3" in one for one in remedies] == [True] * warnings


@pytest.fixture
def current_job():
    current = ContextVar("job")

    @middleware
    def remember(job: Job):
        current.set(job)
        yield

    yield current
    hooks().around.pop()


@pytest.mark.parametrize("release", ["0.3", "0.5"])
def test_a_timeout_around_a_wait_fires_if_the_job_comes_from_a_middleware(stage, current_job, release):
    async def approval():
        with suppress(TimeoutError):
            async with asyncio.timeout(DAY):
                await current_job.get().wait_for("approved")
        await current_job.get().step("withdraw", stage.do, "withdrawn")

    expect(stage, release)
    with capture_logs() as log:
        assert stage.play(approval).done() == ["withdrawn"]
    assert [one["event"] for one in log].count("steps.undeclared") == (release == "0.5")


@pytest.mark.parametrize("release", ["0.3", "0.5"])
def test_a_new_worker_replays_a_timeout_if_the_job_comes_from_a_middleware(stage, current_job, release):
    async def quote():
        job = current_job.get()
        try:
            async with asyncio.timeout(0.05):
                await job.step("ask", asyncio.sleep, 100)
        except TimeoutError:
            await job.step("default", stage.do, "default")
        await job.wait_for("accepted")

    expect(stage, "0.3")
    stage.id = (made := declared(quote, max_attempts=1)).enqueue(stage.conn).id
    stage.go()
    expect(stage, release)
    made.expects_steps = False  # as after a restart
    assert stage.signal("accepted").done() == ["default"]
