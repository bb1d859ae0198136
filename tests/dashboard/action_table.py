"""Every form of the dashboard, for tests/django/test_every_action.py. That test fails if a route has no row here."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any

from supervisor import NewEvent
from supervisor.core.features.needs.api import close_need
from supervisor.schedules import add_schedule
from supervisor.workflows.queries.steps import Wait
from tests.dashboard.parked_events import park
from tests.support.database import Database
from tests.support.jobs import dead, enqueue
from tests.support.queue import Holder
from tests.support.waits import awaiting


@dataclass(frozen=True)
class Row:
    """One thing that an operator does.

    Attributes:
        prepare: Makes the things that it acts on. Their ids begin at 1.
        page: Where the operator begins.
        buttons: What they press, page by page. The last one carries out the command.
        typed: What they fill in on the first page.
        meanwhile: The SQL of a colleague, after which the command is still possible. None if the form shows nothing.
        difference: What the page then says.
        bad: Values for the last form that must be refused.
        answer: What the page says after the command.
    """

    route: str
    prepare: Callable[[Database], object]
    page: str
    buttons: tuple[str, ...]
    meanwhile: str | None
    difference: str
    answer: str
    typed: Mapping[str, Any] = field(default_factory=dict)
    bad: Mapping[str, Any] = field(default_factory=lambda: {"order": "explode"})


def two_dead(db: Database) -> None:
    dead(db, "invoice.send", '{"to": "ann"}')
    dead(db, "refund.issue")


def two_queued(db: Database) -> None:
    for queue in ("mail", "post"):
        enqueue(db, "k", queue=queue, delay=3600)


def paused(db: Database) -> None:
    two_queued(db)
    db.execute("select supervisor.pause_queue('mail'), supervisor.pause_kind('k')")


def awaits_signal(db: Database) -> None:
    awaiting(db, Holder(db), "go")


def awaits_message(db: Database) -> None:
    holder = Holder(db)
    enqueue(db, "k")
    holder.wait(holder.claim().jobs[0], Wait("verdict", 1, 1, "message"))


def nightly(db: Database) -> None:
    add_schedule(db.connect(), "nightly", "k", cron="0 3 * * *")


def parked(db: Database) -> None:
    park(db, NewEvent("t"), NewEvent("t"))


def outage(db: Database) -> None:
    close_need(db.connect(), "stripe")


DEAD_PRIORITY = "update supervisor.dead_letter set priority = 7 where id = 1"
PRIORITY = "update supervisor.job set priority = 7 where id = 1"
NEW_PRIORITY = "The priority of job 1 was 0, and is now 7."
NEW_KIND = "update supervisor.dead_letter set kind = 'payout' where id = 2"
PAYOUT = "The number of matching jobs of the kind payout was 0, and is now 1."
ZONE = "update supervisor.schedule set tz = 'Asia/Tokyo'"
TOKYO = "The time zone of schedule nightly was UTC, and is now Asia/Tokyo."
PARKED_AGAIN = "update supervisor.outbox_parked set parked_at = parked_at + interval '1 s'"

# fmt: off
TABLE = {
    "retry a job": Row("/jobs/order", two_dead, "/jobs/1", ("Retry",), DEAD_PRIORITY, NEW_PRIORITY,
                       "1 job requeued. Selected: job 1."),
    "retry ticked jobs": Row("/jobs/order", two_dead, "/jobs?status=dead", ("Retry", "Retry 2 jobs"), DEAD_PRIORITY,
                             NEW_PRIORITY, "2 jobs requeued. Selected: jobs 1, 2.", {"id": [1, 2]}, {"id": []}),
    "cancel a job": Row("/jobs/order", two_queued, "/jobs/1", ("Cancel",), PRIORITY, NEW_PRIORITY, "1 job cancelled."),
    "delete a job": Row("/jobs/order", two_dead, "/jobs/1", ("Delete",), DEAD_PRIORITY, NEW_PRIORITY, "1 job deleted."),
    "postpone a job": Row("/jobs/order", two_queued, "/jobs/1", ("Set",),
                          "update supervisor.job set run_at = '2040-01-01Z'", "is now 2040-01-01 00:00:00.000 UTC",
                          "1 job rescheduled.", {"in": "5"}, {"in": "abc"}),
    "edit a job": Row("/jobs/order", two_dead, "/jobs/1", ("Save and retry",),
                      "update supervisor.dead_letter set payload = '{\"to\": \"eve\"}'",
                      "The payload of job 1 has changed.", "The job was updated.", {"payload": '{"to": "bob"}'},
                      {"payload": '{"to": bob'}),
    "send a signal": Row("/jobs/order", awaits_signal, "/jobs/1", ("Send the signal", "Send the signal"), PRIORITY,
                         NEW_PRIORITY, "The signal was sent to every job that waits for 'go'.", {"value": "17"},
                         {"value": "yes"}),
    "send a message": Row("/jobs/order", awaits_message, "/jobs/1", ("Send the message", "Send the message"), PRIORITY,
                          NEW_PRIORITY, "The message was sent to job 1", {"value": "17"}, {"value": "yes"}),
    "retry all matches": Row("/jobs/all", two_dead, "/jobs/all?order=retry&queue=default", ("Retry 2 jobs",), NEW_KIND,
                             PAYOUT, "2 jobs requeued. Selected: the jobs with queue default.", bad={"knid": "k"}),
    "postpone all matches": Row("/jobs/all", two_queued, "/jobs/all?order=reschedule&queue=mail", ("Reschedule",),
                                "update supervisor.job set queue = 'mail'", "of the kind k was 1, and is now 2.",
                                "2 jobs rescheduled.", {"in": "5"}, {"in": "abc"}),
    "retry a failure": Row("/failures/order", two_dead, "/failures", ("Retry all", "Retry 2 jobs"), NEW_KIND, PAYOUT,
                           "2 jobs requeued.", bad={"failure": "x"}),
    "resume a queue": Row("/queues/order", paused, "/queues?q=mail", ("Resume",),
                          "update supervisor.queue set paused_by = 'bob'", "is now paused by bob",
                          "Resumed the queue mail."),
    "limit a queue": Row("/queues/order", two_queued, "/queues?q=mail", ("Set",),
                         "select supervisor.set_queue('mail', max_running => 3)",
                         "The concurrency limit of queue mail was none, and is now 3.",
                         "Queue mail: set the rate limit to 10/s.", {"rate": "10/s"}, {"rate": "fast"}),
    "resume all queues": Row("/queues/all", paused, "/queues/all?order=resume", ("Resume",),
                             "select supervisor.pause_queue('post')", "was mail, and is now mail, post.",
                             "2 queues resumed: mail, post."),
    "pause a kind": Row("/kinds/order", two_queued, "/queues", ("Pause kind",), None, "", "Paused the kind k.",
                        {"kind": "k"}, {"kind": "k" * 500}),
    "resume a kind": Row("/kinds/order", paused, "/queues", ("Resume kind",),
                         "update supervisor.paused_kind set paused_by = 'bob'", "is now paused by bob",
                         "Resumed the kind k."),
    "end an outage": Row("/needs/order", outage, "/queues", ("Resume jobs",),
                         "update supervisor.need set closed_by = 'bob'", "held by bob",
                         "If stripe is still unavailable"),
    "pause a schedule": Row("/schedules/order", nightly, "/schedules", ("Pause",), ZONE, TOKYO,
                            "Paused the schedule nightly."),
    "run a schedule": Row("/schedules/order", nightly, "/schedules", ("Run now",), ZONE, TOKYO,
                          "Enqueued a job for the schedule nightly: job 1."),
    "edit a schedule": Row("/schedules/edit", nightly, "/schedules/edit?name=nightly", ("Preview", "Save"), ZONE, TOKYO,
                           "nightly was given the new timing: 0 4 * * * in Asia/Tokyo.", {"cron": "0 4 * * *"},
                           {"cron": "at four"}),
    "backfill a schedule": Row("/schedules/backfill", nightly, "/schedules/backfill?name=nightly",
                               ("Preview", "Enqueue 28 runs"), ZONE, TOKYO,
                               "Enqueued 28 runs of nightly (0 3 * * *, Asia/Tokyo).", {"first": "2026-02"},
                               {"first": "February"}),
    "replay events": Row("/outbox/order", parked, "/outbox", ("Replay",), PARKED_AGAIN, "The state of event 1 was",
                         "1 event returned to the outbox", {"id": [1]}, {"id": []}),
    "drop events": Row("/outbox/order", parked, "/outbox", ("Drop",), PARKED_AGAIN, "The state of event 1 was",
                       "Selected: event 1.", {"id": [1]}, {"id": []}),
}
# fmt: on
