"""A command by filter undoes no decision: it retries no cancelled job or orphan, and deletes no compensation."""

import sys

import pytest
import typer

from supervisor import cancel_jobs, delete_jobs, retry_jobs
from supervisor.core.control.job_commands import CancelJobs, DeleteJobs, RescheduleJobs
from supervisor.settings import Settings
from supervisor.tools.cli.matching_jobs import confirm_and_run
from tests.dashboard.conftest import dashboard  # noqa: F401
from tests.features.failure_handlers.trips import Trip, refunded
from tests.support.cli import cli  # noqa: F401
from tests.support.jobs import dead, enqueue
from tests.support.registry import own_registry  # noqa: F401

# ruff: noqa: F811 - the fixtures


@pytest.fixture
def by_filter(db, cli, dashboard):
    def give(way, command):
        if way == "command line":
            cli("jobs", command, "--queue", "default", "--yes")
        elif way == "python":
            {"retry": retry_jobs, "delete": delete_jobs}[command](db.connect(), queue="default")
        elif way == "sql":
            db.execute("select supervisor.retry_jobs(queue => 'default')")
        else:
            page = dashboard()
            page.order(page.json(f"/jobs/all?order={command}&queue=default")["next"])

    return give


@pytest.mark.parametrize("way", ["command line", "python", "sql", "dashboard"])
def test_a_retry_takes_neither_cancelled_jobs_nor_orphans(db, by_filter, way):
    trip = refunded(db)
    cancel_jobs(trip.conn, trip.leg.enqueue(trip.conn, "cancelled payout"))
    trip.full.add("invoice")
    trip.leg.enqueue(trip.conn, "invoice")
    trip.work()
    trip.full.clear()

    by_filter(way, "retry")

    assert trip.work() == ["invoice"]


def test_a_retry_counts_no_job_whose_transaction_has_committed_and_says_why(db, cli, dashboard):
    committed, _ = dead(db, "k")
    db.execute("update supervisor.dead_letter set reason = 'committed'")
    page, retry = dashboard(), ("jobs", "retry", "--kind", "k")
    [failure] = page.json("/failures")["failures"]

    preview, answer = cli(*retry, "--dry-run"), cli(*retry, "--yes")

    assert "would retry 0 jobs" in preview.out
    assert all("skipping 1 job whose transaction has committed" in ran.err for ran in (preview, answer))
    assert retry_jobs(db.connect(), kind="k", dry_run=True).retried == 0
    assert db.value("select retried from supervisor.retry_jobs(kind => 'k', dry_run => true)") == 0
    assert page.json("/jobs/all?order=retry&kind=k")["matching"] == 0
    said = page.order("/failures/order", order="retry", failure=failure["id"]).headers["location"]
    assert "would repeat a committed transaction" in page.get(said).text
    assert db.rows("select id from supervisor.dead_letter") == [(committed,)]


@pytest.mark.parametrize("way", ["command line", "python", "dashboard"])
def test_a_deletion_waits_for_the_compensation(db, by_filter, way):
    trip = Trip(db)
    done = trip.work()
    cancel_jobs(trip.conn, [trip.id, trip.leg.enqueue(trip.conn, "another job")])

    by_filter(way, "delete")

    assert db.value("select count(*) from supervisor.jobs") == 4, "the trip, its two legs and its compensation"
    assert trip.work() == [f"undo {what}" for what in reversed(done)]
    by_filter(way, "delete")
    assert db.statuses() == {}


def test_the_command_fails_while_a_compensation_remains(db, cli):
    trip, delete = Trip(db, reverses=["charge"]), ("jobs", "delete", "--queue", "default")
    trip.work()

    first = cli(*delete, "--yes")  # it cancels the trip, which enqueues the compensation

    assert (first.code, "unfinished compensation" in first.err) == (1, True)
    assert "would delete 0 jobs" in cli(*delete, "--dry-run").out
    compensation = db.value("select id from supervisor.job")
    cancel_jobs(trip.conn, compensation)
    db.execute("update supervisor.dead_letter set status = 'dead'")
    assert cli(*delete, "--yes").code == 1
    assert delete_jobs(trip.conn, queue="default") == (0, 1)
    assert cli("jobs", "delete", str(compensation)).code == 0


def test_the_command_names_the_cancelled_jobs_that_it_skips(db, cli):
    trip = Trip(db)
    cancel_jobs(trip.conn, trip.id)

    assert "skipping 1 cancelled job" in cli("jobs", "retry", "--kind", "trip", "--yes").err


def test_a_cancelled_compensation_has_been_given_up(db):
    trip = Trip(db)
    trip.work()
    cancel_jobs(trip.conn, trip.id)
    cancel_jobs(trip.conn, kind="trip.compensate")

    assert delete_jobs(trip.conn, queue="default") == (4, 0)


@pytest.mark.parametrize("due_count", [0, 2])
@pytest.mark.parametrize("command", [CancelJobs(), DeleteJobs(), RescheduleJobs(delay_s=60)], ids=lambda one: one.name)
def test_a_command_leaves_the_jobs_that_become_due_during_its_question(db, monkeypatch, command, due_count):
    for _ in range(due_count):
        enqueue(db, "k")
    enqueue(db, "k", delay=3600)
    monkeypatch.setattr(sys.stdin, "isatty", lambda: True)
    monkeypatch.setattr(typer, "confirm", lambda *_, **__: db.execute("update supervisor.job set run_at = now()"))

    result = confirm_and_run(
        command, Settings(database_url=db.conninfo), command.select({"status": "due"}), yes=False, dry_run=False
    )

    assert result.done == due_count
