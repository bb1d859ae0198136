"""Any number of workflows of the kind `order`, written by SQL.

    reserve --> charge --> approval:ID --> delivered-ID

Of the unfinished ones, a quarter has been approved, and the oldest five have an older version. The dead ones have
failed at `charge`.
"""

from typing import Final

from tests.support.database import Database

_DONE: Final = """
insert into supervisor.history (id, finished_at, run_at, created_at, claims, attempts, max_attempts, crashes,
                                max_crashes, priority, queue, kind, steps)
select id, at, at, at - (60 + id %% 997) * interval '1 s', 1, 1, 20, 0, 3, 0, 'default', 'order',
       (select json_agg(json_build_object('name', s.name, 'kind', s.kind, 'state', 'done', 'ended_at', at,
                                          'began_at', at - s.ms * interval '1 ms'))
          from (values ('reserve', 'step', 10 + id %% 7), ('charge', 'step', 500 + id %% 1009),
                       ('approval:' || id, 'signal', 9000 + id %% 4001), ('delivered-' || id, 'signal', 40000)
               ) s (name, kind, ms))
  from (select nextval('supervisor.job_id_seq'), now() + n * interval '1 us' from generate_series(1, %s) n) x (id, at)
"""
_WAITING: Final = """
with jobs as (
    insert into supervisor.job (kind, gated, run_at)
    select 'order', true, supervisor.parked_at() from generate_series(1, %s) returning id)
insert into supervisor.step (job_id, name, number, place, kind, state, began_at, ended_at, origin)
select id, s.name, 1, s.place, s.kind, case when s.place = last then 'waiting' else 'done' end,
       now() - interval '2 days' + nth * interval '1 s',
       case when s.place < last then now() - interval '2 days' + nth * interval '1 s' + s.ms * interval '1 ms' end,
       case when nth <= 5 then '1 - s1.w ' else '1 - s2.w ' end
  from (select id, row_number() over (order by id) as nth, 3 + (id %% 4 = 0)::int as last from jobs) j,
       lateral (values (1, 'reserve', 'step', 10 + id %% 7), (2, 'charge', 'step', 500 + id %% 1009),
                       (3, 'approval:' || id, 'signal', 9000 + id %% 4001), (4, 'delivered-' || id, 'signal', 0)
               ) s (place, name, kind, ms)
 where s.place <= last
"""
_DEAD: Final = """
with jobs as (
    insert into supervisor.dead_letter (id, status, reason, finished_at, run_at, created_at, claims, attempts,
        max_attempts, crashes, max_crashes, priority, queue, kind, payload, headers, errors)
    select nextval('supervisor.job_id_seq'), 'dead', 'attempts', now(), now(), now(), 1, 1, 1, 0, 3, 0, 'default',
           'order', '{}', '{}', '[]'
      from generate_series(1, %s) returning id)
insert into supervisor.step (job_id, name, number, place, kind, state)
select id, 'charge', 1, 2, 'step', 'failed' from jobs
"""


def add_orders(db: Database, *, done: int = 0, waiting: int = 0, dead: int = 0) -> None:
    """Add this many workflows with each status."""
    for statement, number in ((_DONE, done), (_WAITING, waiting), (_DEAD, dead)):
        db.execute(statement, [number])
