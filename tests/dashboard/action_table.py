"""Every form of the dashboard and the admin. tests/django/test_every_action.py fails if one has no row here."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any

import django

from supervisor import NewEvent, SyncJob, signal, workflow
from supervisor.core.features.needs.api import close_need
from supervisor.schedules import add_schedule, pause_schedule
from supervisor.testing import drain
from supervisor.workflows.queries.steps import Wait
from tests.dashboard.parked_events import park
from tests.support.database import Database
from tests.support.gates import look
from tests.support.jobs import dead, enqueue
from tests.support.orders import CHARGE, approve, place_orders, reverse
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
        meanwhile: What a colleague does, as SQL or as a function. The command is still possible after it. None if the
            form shows nothing.
        difference: What the page then says.
        bad: Values for the last form that must be refused.
        answer: What the page says after the command.
        back: Where Back leads, if that is not `page`.
    """

    route: str
    prepare: Callable[[Database], object]
    page: str
    buttons: tuple[str, ...]
    meanwhile: str | Callable[[Database], object] | None
    difference: str
    answer: str
    typed: Mapping[str, Any] = field(default_factory=dict)
    bad: Mapping[str, Any] = field(default_factory=lambda: {"order": "explode"})
    back: str | None = None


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


def holds_key(db: Database) -> None:
    holder = Holder(db)
    enqueue(db, "k", ordering_key="a", on_dead="hold", max_attempts=1)
    look(holder.conn)
    holder.settle(holder.claim().jobs, "failed", error="ValueError")


def held_saga(db: Database) -> None:
    steps, conn = ["charge"], db.connect()

    @workflow("order", compensate={"charge": reverse})
    def order(job: SyncJob) -> None:
        for name in steps:
            job.step(name, str)
        job.wait_for("go")

    order.enqueue(conn)
    drain(conn)
    steps.append("new")
    signal(conn, "go")
    drain(conn)


DEAD_PRIORITY = "update supervisor.dead_letter set priority = 7"
PRIORITY = "update supervisor.job set priority = 7 where id = 1"
NEW_PRIORITY = "The priority of job 1 was 0, and is now 7."
NEW_KIND = "update supervisor.dead_letter set kind = 'payout'"
PAYOUT = "the confirmation did not name its kind, payout"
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
    "delete a job": Row("/jobs/order", two_dead, "/jobs/1", ("Delete…", "Delete job 1"), DEAD_PRIORITY,
                        NEW_PRIORITY, "1 job deleted."),
    "release a key": Row("/jobs/order", holds_key, "/jobs/1", ("Release its key…", "Release the keys of job 1"),
                         DEAD_PRIORITY, NEW_PRIORITY, "1 job released"),
    "cancel a workflow": Row("/jobs/order", place_orders, "/jobs/1", ("Cancel", "Cancel job 1"), approve, CHARGE,
                             "1 job cancelled."),
    "delete a workflow": Row("/jobs/order", place_orders, "/jobs?kind=order", ("Delete…", "Delete job 1"), approve,
                                 CHARGE, "1 job deleted.", {"id": [1]}, {"id": []}),
    "cancel all workflows": Row("/jobs/all", place_orders, "/jobs/all?order=cancel&status=waiting", ("Cancel 1 job",),
                                approve, CHARGE, "1 job cancelled.", back="/jobs?status=waiting"),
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
                             PAYOUT, "2 jobs requeued. Selected: the jobs with queue default.", bad={"knid": "k"},
                             back="/jobs?queue=default"),
    "postpone all matches": Row("/jobs/all", two_queued, "/jobs/all?order=reschedule&queue=mail", ("Reschedule",),
                                "update supervisor.job set kind = 'payout'", PAYOUT,
                                "1 job rescheduled.", {"in": "5"}, {"in": "abc"}, "/jobs?queue=mail"),
    "retry a failure": Row("/failures/order", two_dead, "/failures?q=Error", ("Retry all", "Retry 2 jobs"), NEW_KIND,
                           PAYOUT, "2 jobs requeued.", bad={"failure": "x"}),
    "resume a queue": Row("/queues/order", paused, "/queues?q=mail", ("Resume",),
                          "update supervisor.queue set paused_by = 'bob'", "is now paused by bob",
                          "Resumed the queue mail."),
    "limit a queue": Row("/queues/order", two_queued, "/queues?q=mail", ("Set",),
                         "select supervisor.set_queue('mail', max_running => 3)",
                         "The concurrency limit of queue mail was none, and is now 3.",
                         "Queue mail: set the rate limit to 10/s.", {"rate": "10/s"}, {"rate": "fast"}),
    "resume all queues": Row("/queues/all", paused, "/queues/all?order=resume", ("Resume",),
                             "select supervisor.pause_queue('post')", "was mail, and is now mail, post.",
                             "2 queues resumed: mail, post.", back="/queues"),
    "pause a kind": Row("/kinds/order", two_queued, "/queues?q=mail", ("Pause kind",), None, "", "Paused the kind k.",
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
                           {"cron": "at four"}, "/schedules"),
    "backfill a schedule": Row("/schedules/backfill", nightly, "/schedules/backfill?name=nightly",
                               ("Preview", "Enqueue 28 runs"), ZONE, TOKYO,
                               "Enqueued 28 runs of nightly (0 3 * * *, Asia/Tokyo).", {"first": "2026-02"},
                               {"first": "February"}, "/schedules"),
    "replay events": Row("/outbox/order", parked, "/outbox", ("Replay",), PARKED_AGAIN, "The state of event 1 was",
                         "1 event returned to the outbox", {"id": [1]}, {"id": []}),
    "drop events": Row("/outbox/order", parked, "/outbox", ("Drop…", "Drop 1 event"), PARKED_AGAIN,
                       "The state of event 1 was", "Selected: event 1.", {"id": [1]}, {"id": []}),
}

RUN_ACTION = "Run" if django.VERSION >= (6, 0) else "Go"
_RUN, _YES = (RUN_ACTION,), (RUN_ACTION, "Yes")
_DUE_TIME = "update supervisor.job set run_at = '2040-01-01Z'"
_PAUSED_BY_BOB = "select supervisor.pause_queue('mail'); update supervisor.queue set paused_by = 'bob'"
_JOB_ACTIONS = {
    "retry": (two_dead, "Retry this job", False, DEAD_PRIORITY, NEW_PRIORITY, "Retried: 1"),
    "cancel": (place_orders, "Cancel this job", True, approve, CHARGE, "Cancelled: 1"),
    "reschedule": (two_queued, "Reschedule this job", False, _DUE_TIME, "is now 2040-01-01", "Rescheduled: 1"),
    "compensate": (held_saga, "Compensate this job", True, DEAD_PRIORITY, NEW_PRIORITY, "Compensated: 1"),
    "release": (holds_key, "Release the keys of this job", True, DEAD_PRIORITY, NEW_PRIORITY, "Released: 1"),
    "delete": (place_orders, "Delete this job", True, approve, CHARGE, "Deleted: 1"),
}


def _nightly_paused(db: Database) -> None:
    nightly(db)
    pause_schedule(db.connect(), "nightly")


ADMIN_TABLE = {
    **{f"{action} ticked jobs": Row(f"job {action}", prepare, "/job/?q=1", _YES if asks else _RUN, meanwhile,
                                    difference, answer, {"action": action, "_selected_action": [1]})
       for action, (prepare, _, asks, meanwhile, difference, answer) in _JOB_ACTIONS.items()},
    **{f"{action} a job": Row(f"job _{action}", prepare, "/job/1/change/?_changelist_filters=q%3Dk",
                              (label, "Yes") if asks else (label,), meanwhile, difference, answer)
       for action, (prepare, label, asks, meanwhile, difference, answer) in _JOB_ACTIONS.items()},
    "cancel all matches": Row("job cancel", place_orders, "/job/?status=waiting", _YES, approve, CHARGE, "Cancelled: 1",
                              {"action": "cancel", "_selected_action": [1], "select_across": 1}),
    **{f"{action} a schedule": Row(f"schedule {action}", prepare, "/schedule/", _RUN, ZONE, TOKYO, answer,
                                   {"action": action, "_selected_action": ["nightly"]})
       for action, prepare, answer in (("pause", nightly, "Paused: 1"), ("resume", _nightly_paused, "Resumed: 1"),
                                       ("run", nightly, "Enqueued a job: 1"))},
    "run all schedules": Row("schedule run", nightly, "/schedule/", _RUN,
                             lambda db: add_schedule(db.connect(), "weekly", "k", cron="@weekly"),
                             "other schedules match", "Enqueued a job: 2",
                             {"action": "run", "_selected_action": ["nightly"], "select_across": 1}),
    "pause a queue": Row("queue _pause", two_queued, "/queue/", ("Pause",), _PAUSED_BY_BOB, "is now paused by bob",
                         "Paused: 1"),
    "resume a queue": Row("queue _resume", paused, "/queue/", ("Resume",), _PAUSED_BY_BOB, "is now paused by bob",
                          "Resumed: 1"),
}
"""The `route` of each row is a model, and the name of its action or of its button."""
# fmt: on
