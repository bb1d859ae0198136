"""A saga reverses its child jobs, and commands and pages know what has become of a child job's workflow."""

import pytest

from supervisor import SyncJob, cancel_jobs, delete_jobs, handler, retry_jobs, signal, workflow
from supervisor.core.control import paging
from supervisor.core.control.job_commands import CancelJobs, RescheduleJobs, RetryJobs
from supervisor.testing import drain
from tests.dashboard.conftest import dashboard  # noqa: F401
from tests.features.failure_handlers.previews import effects, press
from tests.features.failure_handlers.sagas import status
from tests.features.failure_handlers.trips import Trip, refunded
from tests.support.cli import cli  # noqa: F401
from tests.support.jobs import enqueue
from tests.support.registry import own_registry  # noqa: F401

# ruff: noqa: F811 - the fixtures


@pytest.mark.parametrize("way", ["cancelled", "deleted", "lacks a child", "recorded by 0.7.0"])
def test_children_are_reversed_once_and_in_order_with_the_steps(db, way):
    trip = Trip(db, [f"leg {number}" for number in range(13)])
    done = trip.work()
    if way == "recorded by 0.7.0":
        db.execute("update supervisor.step set jobs = jobs[1:11]")
    elif way == "lacks a child":
        delete_jobs(trip.conn, trip.id + 1)
    assert ("legs", "compensated") in effects(db, CancelJobs(), [trip.id])
    (delete_jobs if way == "deleted" else cancel_jobs)(trip.conn, trip.id)
    assert trip.work() == [f"undo {what}" for what in reversed(done)]


def test_results_that_are_too_large_for_a_step_or_a_payload_still_arrive(db):
    trip = Trip(db, list("abcd"), full="b", size=6_000_000)
    assert trip.work()[4:] == ["undo d", "undo c", "undo a", "undo charge"]
    assert {place: text.strip() for place, text in trip.results.items()} == {0: "a", 2: "c", 3: "d"}


def test_a_joined_job_is_not_reversed_and_a_reversed_one_frees_its_unique_key(db):
    trip = Trip(
        db, ["visa", "flight", "flight", "hotel"], ["hotel"], unique_key="{what}", unique_for=600, result_for=600
    )
    trip.leg.enqueue(trip.conn, "visa")
    assert trip.work() == ["charge", "visa", "flight", "undo flight", "undo charge"]
    trip.full.clear()
    retry_jobs(trip.conn, trip.id)
    assert sorted(trip.work()) == ["charge", "flight", "hotel", "mail"]


def test_a_retry_of_everything_before_the_compensation_books_each_leg_once(db):
    trip = Trip(db, queue="legs")
    trip.work(queue="default")
    cancel_jobs(trip.conn, trip.id)
    assert retry_jobs(trip.conn, status="cancelled").retried == 1
    assert trip.work() == ["undo charge", "charge", "hotel", "flight", "mail"]


@pytest.mark.parametrize("compensation", ["pending", "done"])
def test_a_child_that_is_retried_with_the_workflow_that_reverses_its_gather_is_skipped(db, compensation):
    trip = Trip(db, queue="legs")
    trip.work(queue="default")
    cancel_jobs(trip.conn, trip.id)
    if compensation == "done":
        trip.work()
    leg = trip.dead_leg()
    assert next(iter(effects(db, RetryJobs(), [leg]))) == (None, "orphan")
    assert retry_jobs(trip.conn, leg, skip_orphans=True).retried == 0
    assert (None, "replaced") in effects(db, RetryJobs(), [trip.id, leg])
    assert retry_jobs(trip.conn, [trip.id, leg]).retried == 1
    assert [what for what in trip.work() if what != "undo charge"] == ["charge", "hotel", "flight", "mail"]


def test_the_error_of_a_compensated_gather_does_not_advise_retrying_its_children(db):
    trip = Trip(db, full=["hotel"])

    def undo(what: str) -> None:
        pass

    @workflow("stay", compensate={"legs": undo})
    def stay(job: SyncJob) -> None:
        job.gather("legs", [trip.leg.new_job("hotel")])

    stay.enqueue(trip.conn)
    trip.work()
    assert "retry it without them" in db.value("select last_error from supervisor.dead_letter where kind = 'stay'")


@pytest.mark.parametrize("step_is", ["finished", "not reached", "named by a variable"])
def test_a_compensation_for_a_step_ignores_a_gather_of_the_same_name(db, step_is):
    conn, refunds = db.connect(), []

    @handler("quote")
    def quote() -> list[int]:
        return [5]

    def charge() -> str:
        return "payment"

    def refund(payment: str) -> None:
        refunds.append(payment)

    def literal(job: SyncJob) -> None:
        job.gather("charge", [quote.new_job()])
        if step_is == "finished":
            job.step("charge", charge)
        job.wait_for("over")

    def computed(job: SyncJob, name: str = "charge") -> None:
        job.step(name, charge)
        job.gather(name, [quote.new_job()])
        job.wait_for("over")

    function = computed if step_is == "named by a variable" else literal
    order = workflow("order", compensate={"charge": refund})(function).enqueue(conn).id
    drain(conn)
    assert bool(effects(db, CancelJobs(), [order])) == (step_is != "not reached")
    assert cancel_jobs(conn, order).cancelled == 1
    assert {run.status for run in drain(conn)} == {"done"}
    assert refunds == ([] if step_is == "not reached" else ["payment"])


@pytest.mark.parametrize("workflow_is", ["waiting", "done", "pruned"])
def test_a_filter_skips_a_replaced_child(db, workflow_is):
    trip = refunded(db)
    retry_jobs(trip.conn, trip.id, dependent="repeat")
    if workflow_is != "waiting":
        signal(trip.conn, "over")
    assert "hotel" in trip.work()
    if workflow_is == "pruned":
        db.execute("delete from supervisor.history")
    else:  # as release 0.7.0 has left it
        db.execute("update supervisor.dead_letter set headers = headers - 'supervisor-replaced'")
    assert retry_jobs(trip.conn, kind="leg").retried == db.value("select retried from supervisor.retry_jobs()") == 0
    assert effects(db, RetryJobs(), [trip.dead_leg()]) == {(None, "duplicate"): 1}
    assert retry_jobs(trip.conn, trip.dead_leg()).retried == 1


def test_failures_offers_no_retry_of_replaced_children_and_says_why_it_leaves_them_out(db, dashboard):
    trip = refunded(db)
    replaced = trip.dead_leg()
    retry_jobs(trip.conn, trip.id, dependent="repeat")
    trip.work()
    page = dashboard()
    [failure] = page.json("/failures")["failures"]

    def retry_all():
        return page.get(page.order("/failures/order", order="retry", failure=failure["id"]).headers["location"]).text

    assert "Retry all" not in page.get("/failures").text
    assert "1 job left out: the workflow has enqueued new child jobs instead." in retry_all()

    trip.full.add("hotel")
    trip.leg.enqueue(trip.conn, "hotel")
    trip.work()
    db.execute("update supervisor.failed_job set at = now() + interval '1 s' where job_id = %s", [replaced])
    [failure] = page.wait_json("/failures", lambda data: data["failures"][0]["dead"] == 2)["failures"]
    assert failure["job_id"] == replaced
    assert "Retry all" in page.get("/failures").text, "an earlier job of the failure can be retried"
    assert "1 job requeued. 1 job left out" in retry_all()


def test_an_orphan_is_named_first_and_left_out_unless_its_workflow_resumes(db, cli, monkeypatch):
    trip, retry = refunded(db), ("jobs", "retry", "--status", "dead")
    assert "has been compensated" in cli("jobs", "retry", str(trip.dead_leg()), "--dry-run").err.splitlines()[0]
    assert "would retry 0 jobs" in cli(*retry, "--skip-orphans", "--dry-run").out
    assert cli(*retry, "--skip-orphans", "--yes").code == 0
    for dry_run in (True, False):
        assert retry_jobs(trip.conn, kind="leg", skip_orphans=True, dry_run=dry_run).retried == 0
    assert effects(db, RetryJobs(), [trip.dead_leg()]).keys() == {(None, "orphan"), (None, "workflow_stays")}
    monkeypatch.setattr(paging, "BATCH", 1)
    retry_jobs(trip.conn, [trip.id, trip.dead_leg()], dependent="keep", skip_orphans=True)
    assert sorted(trip.work()) == ["charge", "hotel", "mail"]


def test_kept_children_stop_no_later_run(db):
    trip = refunded(db)
    retry_jobs(trip.conn, [trip.id, trip.dead_leg()], dependent="keep")
    trip.work()
    signal(trip.conn, "over")
    trip.work()
    assert status(db, trip.id) == "done"


def test_postponing_a_workflow_or_its_child_names_the_deadline(db):
    trip = Trip(db, queue="legs", reverses=["charge"])
    assert effects(db, RescheduleJobs(delay_s=90_000), [trip.id]) == {}  # it has not begun
    trip.work(queue="default")
    for job_id in (trip.id, trip.id + 1):
        assert effects(db, RescheduleJobs(delay_s=3600), [job_id]) == {}
        found = effects(db, RescheduleJobs(delay_s=90_000), [job_id])
        assert list(found) == [(None, "past_deadline"), ("charge", "deadline_compensated")]


def test_the_dashboard_shows_the_family_and_leaves_orphans_out(db, dashboard):
    trip, page = refunded(db, legs=[*map(str, range(15)), "hotel"]), dashboard()
    family = page.json(f"/jobs/{trip.id}")["family"]
    assert (family["counts"], len(family["children"])) == ({"dead": 1, "done": 15}, 10)
    assert family["children"][0]["id"] == trip.dead_leg()
    assert "6 more" in page.get(f"/jobs/{trip.id}").text.partition('id="family"')[2]
    for child in (trip.dead_leg(), trip.id + 1):
        assert "has been compensated" in page.get(f"/jobs/{child}").text
    press(page, page.get("/jobs/all?order=retry&status=dead").text, "Retry 1 job")
    page.order("/failures/order", order="retry", failure=db.value("select failure from supervisor.failed_job"))
    assert trip.work() == []


def test_a_deep_tree_is_bounded(db, dashboard):
    @workflow("node")
    def node(job: SyncJob, depth: int) -> None:
        job.gather("below", [node.new_job(depth - 1)] * 8 if depth else [])

    conn = db.connect()
    root = node.enqueue(conn, 2).id
    drain(conn)
    tree = dashboard().get(f"/jobs/{root}").text.partition('id="family"')[2].partition("</section>")[0]
    assert (tree.count("<li>"), tree.count("<ul>"), "cut off" in tree) == (56, 7, True)


BOOKINGS = (
    "create table booking (trip text, what text, key text unique, refunds text[] default '{}'); "
    "create table killed (trip text unique)"
)
UNFINISHED = "select count(*) from supervisor.job"


def test_a_child_that_succeeds_after_its_workflow_was_cancelled_is_reversed(db, service):
    db.execute(BOOKINGS)
    [trip] = enqueue(db, "trip", {"name": "late", "full": "hotel", "kill": ""})
    service(handlers="tests.features.failure_handlers.leg_handlers", processes=1)
    db.wait_for("select count(*) from booking where what = 'flight'", 1, 60)
    cancel_jobs(db.connect(), trip)
    db.wait_for(UNFINISHED, 0, 60)
    assert db.rows("select what, cardinality(refunds) from booking order by 1") == [("charge", 1), ("flight", 1)]


@pytest.mark.slow
@pytest.mark.timeout(900)
@pytest.mark.parametrize("full", ["", "flight", "hotel"])
def test_a_kill_at_any_step_keeps_or_reverses_each_booking_once(db, service, full):
    db.execute(BOOKINGS)
    service(handlers="tests.features.failure_handlers.leg_handlers", processes=1, retry_base_s=0.05)
    booked = [what for what in ("charge", "flight", "hotel") if what != full]
    calls = booked + [f"undo {what}" for what in booked if full]
    kills = ["gathered", *(f"{when} {call}" for call in calls for when in ("before", "after"))]
    for kill in kills:
        enqueue(db, "trip", {"name": kill, "full": full, "kill": kill})
        db.wait_for(UNFINISHED, 0, 120)
        found = db.rows("select what, cardinality(refunds) from booking where trip = %s order by 1", [kill])
        assert found == [(what, int(bool(full))) for what in booked], kill
    assert db.value("select count(*) from killed") == len(kills)
