"""The dashboard says what limits a backlog, and what to change."""

import pytest

from supervisor.core.db.queries.status import QueueDepth
from supervisor.core.features.queue_limits import queries as queues_sql
from supervisor.dashboard.bottlenecks import cause_of
from tests.support import pacing_handlers
from tests.support.dashboard import words
from tests.support.jobs import enqueue
from tests.support.waiting import wait_slowly

BEHIND = QueueDepth("mail", due=100, running=2, oldest_due_s=30)


def supervisor(*bottlenecks, queues=("*",), alive=True):
    return {"alive": alive, "queues": list(queues), "bottlenecks": list(bottlenecks)}


def name_of(*supervisors, depth=BEHIND, settings=None, ended=0):
    cause = cause_of(depth, settings, supervisors, ended)
    return cause and cause.name


def test_the_cause_is_what_most_of_the_queues_workers_report():
    assert name_of(supervisor("processor", "processor", "slots")) == "processor"
    assert (
        name_of(supervisor("slots", queues=["mail"]), supervisor("processor", "processor", queues=["video"])) == "slots"
    )
    assert name_of(supervisor("slots", queues=["video"]), supervisor("slots", alive=False)) == "unserved"


def test_a_supervisor_that_excludes_the_queue_does_not_serve_it():
    excluding = {**supervisor("slots"), "excluded_queues": ["mail"]}
    assert cause_of(BEHIND, None, [excluding], 0)[:2] == ("unserved", "SUPERVISOR_EXCLUDE_QUEUES")
    assert name_of(excluding, supervisor("processor", queues=["mail"])) == "processor"


def test_no_cause_is_named_without_evidence_or_without_a_backlog():
    assert name_of(supervisor("none", "none", "slots")) is None
    assert name_of(supervisor()) is None
    assert name_of(supervisor("of a later release")) is None
    assert name_of() is None
    assert name_of(supervisor("slots"), depth=QueueDepth("mail", due=3, oldest_due_s=0.2)) is None
    assert name_of(supervisor("slots"), depth=QueueDepth("mail", due=3, oldest_due_s=30, paused=True)) is None


def test_a_limit_is_the_cause_if_it_is_reached_or_the_workers_have_room(db):
    def limited(options):
        db.execute("delete from supervisor.queue")
        db.execute(f"select supervisor.set_queue('mail', {options})")
        [settings] = queues_sql.settings(db.connect(), db.schema)
        return settings

    rate = limited("rate_limit => 60, rate_period => '1 minute'")
    assert name_of(supervisor("none"), settings=rate) == "rate"
    assert name_of(supervisor("slots"), settings=rate, ended=59) == "rate"
    assert name_of(supervisor("slots"), settings=rate, ended=10) == "slots"
    assert name_of(supervisor("slots"), settings=limited("max_per_worker => 2")) == "max_per_worker"
    assert name_of(supervisor("slots"), settings=limited("max_per_worker => 3")) == "slots"
    assert name_of(supervisor("none"), settings=limited("max_running => 2")) == "max_running"


@pytest.mark.parametrize(
    ("kind", "limit", "said"),
    [
        ("p.spin", None, "limited by processor time: add worker processes"),
        ("p.wait", None, "limited by the workers&#39; slots: raise SUPERVISOR_CONCURRENCY"),
        ("p.transaction", None, "limited by database connections: set SUPERVISOR_POOL_SIZE=auto"),
        ("p.wait", 2, "limited by the queue&#39;s concurrency limit: raise its --max-running"),
    ],
    ids=["processor", "slots", "connections", "limit"],
)
def test_the_pages_name_the_cause_of_a_real_backlog(db, service, dashboard, open_dir, kind, limit, said):
    if limit is not None:
        db.execute("select supervisor.set_queue('default', max_running => %s)", [limit])
    enqueue(db, kind, {"until": str(open_dir / "go")}, count=30)
    db.execute("update supervisor.job set run_at = now() - interval '2 minutes'")
    service(handlers=pacing_handlers.__name__, processes=1, concurrency=4, renew_every_s=0.5)
    page = dashboard()
    try:
        wait_slowly(lambda: said in words(page.get("/queues").text), 30, said)
        wait_slowly(lambda: f"It is {said}" in words(page.get("/").text), 30, said)
    finally:
        (open_dir / "go").touch()
