"""Claims skip a paused kind, and its jobs wait out of the way of other jobs until the resume."""

from typing import Any

import pytest

from supervisor import NewJob, cancel_jobs, enqueue, enqueue_many
from supervisor.errors import InvalidJob
from supervisor.kinds import pause_kind, paused_kinds, resume_kind
from supervisor.needs import needs
from tests.db.shared import shares_db
from tests.support.database import Database
from tests.support.queue import Holder, stored

pytestmark = shares_db

LIMITS: list[dict[str, Any]] = [
    {"concurrency_key": "c", "concurrency_limit": 1},
    {"concurrency_key": "c", "concurrency_limit": 1, "fair_key": "f"},
]
LEFTOVERS = "select (select count(*) from supervisor.need_job) + (select count(*) from supervisor.kind_parking)"


def check(db: Database) -> None:
    """Do what a supervisor does a second later, in batches of ten jobs."""
    db.rows("select supervisor.discover()")
    db.execute("update supervisor.kind_parking set checked_at = 'epoch'")
    while db.value("select looked from supervisor.pass_gates('-infinity', 2)"):
        pass


def add(worker: Holder, count: int, **options: Any) -> list[int]:
    return [one.id for one in enqueue_many(worker.conn, [NewJob("mail", **options)] * count)]


def test_no_claim_takes_a_job_of_a_paused_kind_even_before_it_is_parked(db: Database) -> None:
    worker = Holder(db)
    [mail], other = add(worker, 1), enqueue(worker.conn, "other").id
    assert [pause_kind(worker.conn, "mail", by=who) for who in ("ann", "bob")] == [True, False]
    assert [(one.kind, one.paused_by) for one in paused_kinds(worker.conn)] == [("mail", "ann")]
    assert db.rows("select id from supervisor.claim_one(%s, %s)", [worker.session, mail]) == []
    assert worker.claim(5).ids == [other]
    assert [resume_kind(worker.conn, "mail") for _ in range(2)] == [True, False]
    assert worker.claim(5).ids == [mail]


def test_a_backlog_leaves_its_lane_and_returns_in_order_and_unchanged(db: Database) -> None:
    worker = Holder(db)
    others = [one.id for one in enqueue_many(worker.conn, [NewJob("other")] * 25)]
    mails, [later] = [enqueue(worker.conn, "mail").id for _ in range(35)], add(worker, 1, in_=3600)
    before = stored(db, mails[0]), stored(db, later)
    pause_kind(worker.conn, "mail")
    check(db)
    assert db.value("select array_agg(id order by id) from supervisor.job where run_at < now()") == others
    assert (paused_kinds(worker.conn)[0].waiting, stored(db, mails[0])["waits_for"]) == (35, "resume")
    assert needs(worker.conn) == []
    resume_kind(worker.conn, "mail")
    check(db)
    assert (stored(db, mails[0]) | {"run_at": before[0]["run_at"]}, stored(db, later)) == before
    assert worker.claim(100).ids == others + mails
    assert db.value(LEFTOVERS) == 0


def test_a_retry_and_a_late_commit_are_parked_too(db: Database) -> None:
    worker, slow = Holder(db), db.connect()
    with slow.transaction():
        enqueue(slow, "mail")
        add(worker, 1)
        running = worker.claim().jobs
        pause_kind(worker.conn, "mail")
        check(db)
    worker.settle(running, "failed", error="no", delay_s=0.0)
    check(db)
    assert paused_kinds(worker.conn)[0].waiting == 2


@pytest.mark.parametrize("searched", [False, True])
@pytest.mark.parametrize("limit", LIMITS, ids=str)
def test_paused_jobs_leave_a_shared_limit_to_other_kinds(db: Database, limit: dict[str, Any], searched: bool) -> None:
    worker = Holder(db)
    mails, other = add(worker, 25, **limit), enqueue(worker.conn, "other", **limit).id
    check(db)
    pause_kind(worker.conn, "mail")
    if searched:  # as if the jobs had committed after the search by id
        db.execute(f"update supervisor.kind_parking set last_id = {other}")
    check(db)
    assert paused_kinds(worker.conn)[0].waiting == 25
    [job] = worker.claim(5).jobs
    assert job.id == other
    resume_kind(worker.conn, "mail")
    while mails:
        worker.ack(job)
        check(db)
        [job] = worker.claim(5).jobs
        mails.remove(job.id)


def test_the_next_job_of_an_ordering_key_waits_and_keeps_its_turn(db: Database) -> None:
    worker = Holder(db)
    _, second = add(worker, 2, ordering_key="o")
    enqueue(worker.conn, "other", ordering_key="o")
    check(db)
    [first] = worker.claim(5).jobs
    pause_kind(worker.conn, "mail")
    assert worker.claim(5, acks=[first]).ids == []
    check(db)
    assert worker.claim(5).ids == []
    resume_kind(worker.conn, "mail")
    check(db)
    assert worker.claim(5).ids == [second]


def test_a_parked_job_can_be_cancelled_rescheduled_replaced_and_expire(db: Database) -> None:
    worker = Holder(db)
    cancelled, moved = add(worker, 2)
    [replaced], [expiring] = add(worker, 1, unique_key="k"), add(worker, 1, start_within=3600)
    pause_kind(worker.conn, "mail")
    check(db)
    cancel_jobs(worker.conn, [cancelled])
    db.rows("select supervisor.reschedule_job(%s, now() + interval '1 hour')", [[moved]])
    enqueue(worker.conn, "mail", {"n": 2}, unique_key="k", on_conflict="replace")
    db.execute("update supervisor.job set start_by = start_by - interval '2 hours'")
    db.execute("update supervisor.gate_note set at = now()")
    check(db)
    assert stored(db, expiring)["reason"] == "expired"
    assert worker.claim(5).ids == []
    resume_kind(worker.conn, "mail")
    check(db)
    assert worker.claim(5).ids == [replaced]
    assert (worker.claim(5).ids, db.value(LEFTOVERS)) == ([], 0)


def test_a_job_that_is_locked_during_the_resume_is_released_later(db: Database) -> None:
    worker, locker = Holder(db), db.connect()
    mails = add(worker, 1)
    pause_kind(worker.conn, "mail")
    check(db)
    with locker.transaction():
        locker.execute("select from supervisor.job for update")
        resume_kind(worker.conn, "mail")
        check(db)
    check(db)
    assert worker.claim().ids == mails


@pytest.mark.parametrize("kind", ["", "x" * 1000, "a\0b", None], ids=["empty", "long", "nul", "none"])
def test_an_invalid_kind_is_refused(db: Database, kind: Any) -> None:
    with pytest.raises(InvalidJob, match="kind"):
        pause_kind(db.connect(), kind)


def test_urgent_and_already_claimed_jobs_are_released_first(db: Database) -> None:
    worker = Holder(db)
    add(worker, 50)
    claimed = worker.claim(2)
    pause_kind(worker.conn, "mail")
    check(db)
    worker.settle(claimed.jobs, "released")
    urgent = add(worker, 1, priority=-5)
    check(db)
    resume_kind(worker.conn, "mail")
    assert sorted(db.value("select supervisor.pass_paused_kind('mail', 3)")) == claimed.ids + urgent


def test_a_small_tenant_is_released_before_the_backlog_of_a_large_one(db: Database) -> None:
    worker = Holder(db)
    pause_kind(worker.conn, "mail")
    add(worker, 300, fair_key="large")
    check(db)
    [small] = add(worker, 1, fair_key="small")
    check(db)
    resume_kind(worker.conn, "mail")
    assert small in db.value("select supervisor.pass_paused_kind('mail', 150)")
