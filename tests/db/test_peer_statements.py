"""What a supervisor reads about its peers, and about the jobs that it has left to them."""

import json

from supervisor.core.db.connections.link import connect
from supervisor.core.db.queries import parent as parent_sql
from supervisor.core.model.claims import ServedQueues
from tests.support.jobs import enqueue


async def test_peers_are_the_others_that_are_ready_listen_and_have_room(db):
    well = {"listening": True, "has_room": True, "queues": ["a", "*"], "excluded_queues": ["b"], "handlers": "d"}
    older_release = {key: value for key, value in well.items() if key != "has_room"}
    rows = [
        ("ready", well, 60),
        ("ready", well, 60),
        ("draining", well, 60),
        ("starting", well, 60),
        ("ready", well, -1),
        ("ready", older_release, 60),
        ("ready", {}, 60),
        *(("ready", well | change, 60) for change in ({"listening": False}, {"has_room": False}, {"handlers": None})),
    ]
    db.execute("""insert into supervisor.handler_version values ('d', '{"k": {}, "it''s": {}}', now(), now())""")
    async with await connect(db.conninfo, statement_timeout_s=30, connect_timeout_s=30) as conn:
        for number, (state, detail, ttl_s) in enumerate(rows, 1):
            await parent_sql.send_heartbeat(
                conn, db.schema, parent=number, name="n", host="h", pid=1, version="0", state=state,
                detail=json.dumps(detail), ttl_s=ttl_s, waiting=True,
            )  # fmt: skip

        assert await parent_sql.peers(conn, db.schema, parent=1) == [(2, ServedQueues(("a", "*"), ("b",)), "d")]
        assert await parent_sql.kinds_by_digest(conn, db.schema, {"d", "unknown"}) == {"d": {"k", "it's"}}


async def test_a_job_counts_as_unclaimed_until_a_claim_has_committed(db):
    due, being_claimed, not_quite_due, revived, running, retried_later, gone = ids = enqueue(db, "k", count=7)
    change = "update supervisor.job set {} where id = %s".format
    db.execute(change("run_at = now() + interval '1 hour'"), [not_quite_due])
    db.execute(change("claims = 3"), [revived])
    db.execute(change("claims = 1, lease = 1"), [running])
    db.execute(change("claims = 1, run_at = now() + interval '1 hour'"), [retried_later])
    db.execute("delete from supervisor.job where id = %s", [gone])
    claiming = db.connect()
    async with await connect(db.conninfo, statement_timeout_s=30, connect_timeout_s=30) as conn:
        with claiming.transaction():
            claiming.execute(change("claims = 1, lease = 1"), [being_claimed])
            found = await parent_sql.unclaimed_jobs(conn, db.schema, ids)

    assert sorted(found) == [due, being_claimed, not_quite_due, revived]
