"""Brings a shop into an incident. Its jobs really run; its past and its host's name are written by SQL."""

from datetime import UTC, datetime, timedelta
from typing import Final

from tests.pictures import shop_handlers as jobs
from tests.support.backlog import add_due, record
from tests.support.database import Database

HOST: Final = "jobs-1"
_PAST_HOUR: Final = """
insert into supervisor.tally (minute, queue, event, n)
select date_trunc('minute', now()) - back * interval '1 min', queue, event, n
  from generate_series(0, 59) back,
       lateral (values ('mail', 'done', 130), ('orders', 'done', 60), ('invoices', 'done', 55),
                       ('media', 'done', 280 * (back < 45)::int), ('catalog', 'done', 9 * (back %% 15 / 9)),
                       ('payments', 'done', 190 * (back > %(outage)s)::int),
                       ('mail', 'failed', (back %% 17 = 6)::int),
                       ('invoices', 'dead', coalesce((%(dead)s::int[])[back], 0))) usual (queue, event, mean),
       lateral (select 1 + sin(back / 9.0 + 1) / 9 + sin(back * back + ascii(queue)) / 7 as busy) shop,
       lateral (select case event when 'done' then mean * busy else mean end as n) counted
 where n >= 1
    on conflict (minute, queue, event) do update set n = excluded.n
"""
_OUTAGE_MIN: Final = 14
_DEAD_BY_MINUTE: Final = [6, 8, 5, 7, 6, 4, 6, 3]


def stage(db: Database) -> int:
    """Add the jobs, and wait until a running supervisor has made an incident of them. Returns a durable job's id."""
    dead = sum(_DEAD_BY_MINUTE)
    db.execute("select setval(pg_get_serial_sequence('supervisor.job', 'id'), 731904)")
    with db.connect() as conn:
        fulfilment = jobs.fulfil.enqueue(conn, order_id=48213).id
        for supplier in ("acme", "globex", "initech"):
            jobs.import_catalog.enqueue(conn, supplier=supplier)
        with conn.transaction():
            for order in range(48214, 48214 + dead):
                jobs.render.enqueue(conn, order_id=order, country="NO")
            for order in range(48214, 48626):
                jobs.capture.enqueue(conn, order_id=order)
            for order in range(48214, 48240):
                jobs.fulfil.enqueue(conn, order_id=order)
            for order in range(48100, 48184):
                jobs.receipt.at(run_at=datetime.now(UTC) + timedelta(hours=1)).enqueue(conn, order_id=order)
    db.wait_for("select count(*) from supervisor.dead_letter", dead, 60)
    db.wait_for("select count(*) from supervisor.step where signal is not null and state = 'waiting'", 27, 60)
    db.wait_for("select count(*) > 400 from supervisor.need_job where waits", True, 60)
    db.wait_for("select state from supervisor.need", "closed", 60)
    db.wait_for("select sum(n)::int from supervisor.tally where event = 'dead'", dead, 60)

    db.execute("delete from supervisor.tally")
    db.execute(_PAST_HOUR, {"outage": _OUTAGE_MIN, "dead": _DEAD_BY_MINUTE})
    db.execute("update supervisor.need set since = since - %s * interval '1 min'", [_OUTAGE_MIN])
    db.execute("update supervisor.parent set host = %s, started_at = now() - interval '2 days'", [HOST])
    db.execute("delete from supervisor.figure")
    sizes = {60 * back: {"media": min(7_400 + 260 * back, 900 * (45 - back))} for back in range(44, 0, -1)}
    record(db.connect(), sizes)
    add_due(db, "media", 7_400, kind="image.resize", waited_s=40)
    return fulfilment
