"""A job whose handler has `max_crashes=0` is claimed only when it can start, so a lost machine cannot kill it early."""

from supervisor import enqueue
from supervisor.db.connections.link import Link
from supervisor.db.queries import worker as worker_sql
from supervisor.model.claims import Guard, Lane, Mark
from tests.support.queue import Holder
from tests.support.waiting import wait_until


async def test_a_claim_ends_before_the_first_guarded_job_without_a_slot(db):
    conn = db.connect()
    ids = [enqueue(conn, kind).id for kind in ("once", "other", "other", "once", "other")]
    session = Holder(db).session
    link = Link(db.conninfo, name="test", statement_timeout_s=30, connect_timeout_s=30)
    claim = {"lanes": [Lane("default", 0)], "marks": [Mark()], "limit": 10, "guard": Guard(frozenset({"once"}), 1)}
    answer = await link.call(lambda conn: worker_sql.work(conn, "supervisor", session=session, keep=1, **claim))
    await link.close()
    assert [job.id for job in answer.jobs] == ids[:3]
    rows = db.rows("select lease is not null, attempts from supervisor.job order by id")
    assert rows == [(True, 1)] * 3 + [(False, 0)] * 2


def test_guarded_jobs_never_wait_in_a_worker_but_others_do(db, service):
    conn = db.connect()
    db.execute("""
        create table waited (kind text);
        grant insert on waited to public;
        create function note_wait() returns trigger language plpgsql as $$ begin
            insert into public.waited select kind from supervisor.job where id = new.id and lease is not null;
            return null;
        end $$;
        create constraint trigger note_wait after update of lease on supervisor.job deferrable initially deferred
           for each row when (new.lease is not null and not new.had_slot) execute function note_wait()
    """)
    with conn.transaction():
        for kind in (["g.other"] * 100 + ["g.once"] * 5) * 3:
            enqueue(conn, kind)
    service(handlers="tests.process.guarded_handlers", processes=1, concurrency=1)
    wait_until(lambda: db.statuses() == {"done": 315}, 60)
    assert db.rows("select distinct kind from waited") == [("g.other",)]
