"""Gathered jobs are cancelled when their parent stops waiting, by the statements that workers and operators send."""

import pytest

from supervisor.core.db.statements import render, scripts
from tests.db.shared import db, shared_dbs, shares_db
from tests.support.gates import bring_notes, look
from tests.support.jobs import job
from tests.support.queue import Holder, enqueue

__all__ = ["db", "shared_dbs"]
pytestmark = [pytest.mark.slow, shares_db]


class Parent:
    """A running job with one gathered job, which is not due, for each name."""

    def __init__(self, db, *names):
        self.db = db
        self.worker = Holder(db)
        [self.id] = enqueue(self.worker.conn)
        [self.held] = self.worker.claim().jobs
        self.children = [self._gather(name, place) for place, name in enumerate(names, 1)]

    def _gather(self, name, place):
        db = self.db
        db.execute(
            "insert into supervisor.step (job_id, name, number, place, kind, state)"
            " values (%s, %s, 1, %s, 'jobs', 'waiting')",
            [self.id, name, place],
        )
        db.execute("select supervisor.resume_gather(%s, %s, 1, %s, 1)", [self.worker.session, self.id, name])
        child = db.value(
            "select id from supervisor.enqueue('child', delay => '1 day',"
            " headers => jsonb_build_object('supervisor-parent-job', %s::text))",
            [self.id],
        )
        db.execute("select supervisor.begin_gather(%s, %s, 1, %s, '{}')", [self.id, name, [child]])
        return child

    def give_up(self, name, again=None):
        self.db.execute(
            "update supervisor.step set state = 'woken', seen = 0, again = %s where name = %s", [again, name]
        )

    def statuses(self):
        return [job(self.db, child)["status"] for child in self.children]


@pytest.mark.parametrize(
    ("event", "expected"),
    [
        ("waiting", "cancelled"),
        ("done", "cancelled"),
        ("ack", "cancelled"),
        ("failed", "queued"),
        ("snoozed", "queued"),
    ],
)
def test_a_gather_that_was_given_up_loses_its_jobs_once_no_retry_can_take_it_up(db, event, expected):
    parent = Parent(db, "given up", "awaited")
    parent.give_up("given up")
    if event == "ack":
        parent.worker.ack(parent.held)
    else:
        parent.worker.settle(parent.held, event)
    assert parent.statuses() == [expected, "queued"]


def test_a_gather_that_the_next_run_tries_again_keeps_its_jobs(db):
    parent = Parent(db, "parts")
    parent.give_up("parts", again="next")
    parent.worker.settle(parent.held, "waiting")
    assert parent.statuses() == ["queued"]


def test_starting_afresh_cancels_the_jobs_and_leaves_no_link(db):
    parent = Parent(db, "parts")
    db.execute("select supervisor.start_afresh(%s, %s, 1, '{}', '{}')", [parent.worker.session, parent.id])
    assert parent.statuses() == ["cancelled"]
    assert db.value("select count(*) from supervisor.job_after") == 0


def test_the_end_of_a_parent_does_not_wait_for_a_locked_child(db):
    parent = Parent(db, "parts")
    parent.give_up("parts")
    parent.worker.conn.execute("set lock_timeout = '5s'")
    with db.connect(autocommit=False) as other:
        other.execute("select from supervisor.job where id = %s for update", parent.children)
        parent.worker.ack(parent.held)
    assert parent.statuses() == ["queued"]
    bring_notes(db)
    look(parent.worker.conn)
    assert parent.statuses() == ["cancelled"]


def test_a_chain_of_thousands_is_cancelled(db):
    """Each generation was one more level of calls, until the server's stack was full."""
    conn = db.connect()
    chain = enqueue(conn, 3000)
    pairs = "unnest(%(ids)s::bigint[], (%(ids)s::bigint[])[2:]) as p (id, member)"
    for statement in (
        "update supervisor.job set gated = true",
        "insert into supervisor.gated (job_id, due_at) select id, now() from supervisor.job",
        f"update supervisor.job j set headers = jsonb_build_object('supervisor-parent-job', p.id::text) from {pairs}"
        " where j.id = p.member",
        f"insert into supervisor.job_after select member, id, 'gather' from {pairs} where member is not null",
    ):
        db.execute(statement, {"ids": chain})
    conn.execute("select supervisor.cancel_job(%s)", [chain[:1]])
    while db.value("select count(*) from supervisor.gate_note where key like 'c:%%'", []):
        bring_notes(db)
        look(conn)
    assert db.statuses() == {"cancelled": 3000}


def test_the_migration_wakes_a_job_whose_links_the_previous_release_has_lost(db):
    parent = Parent(db, "parts")
    parent.worker.settle(parent.held, "waiting")
    db.execute("delete from supervisor.job_after; delete from supervisor.gate_note")
    db.execute("delete from supervisor.job where id = %s", parent.children)
    db.execute(render(dict(scripts("schema/migrations"))["0031_gathering"].split("\n\n")[-1], db.schema))
    look(parent.worker.conn)
    assert parent.worker.claim().ids == [parent.id]
