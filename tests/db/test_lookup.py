"""Jobs are found by id in whichever day of the history they lie, and only those days stay locked."""

import random

import pytest

from bench.tools.ageing import Size, age
from supervisor import get_job, list_jobs

SIZE = Size(days=12, done=1_500, dead=50, waiting=16, keys=300, queues=2, schedules=1)
_LOCKED_DAYS = """
select count(distinct relation) from pg_locks
 where pid = pg_backend_pid() and relation::regclass::text ~ 'history_[0-9]+$'
"""


@pytest.mark.pg("15", "18")
def test_look_ups_and_lists_agree_with_the_view(db):
    conn, rng = db.connect(), random.Random(1)
    age(conn, SIZE)
    # Days without jobs, a clock that was wrong, and rows in the default partition.
    conn.execute("delete from supervisor.history where id between 500 and 900")
    conn.execute("update supervisor.history set finished_at = now() + (id % 50 - 30) * interval '1 d' where id % 7 = 0")
    for _ in range(60):
        ids = rng.choices(range(SIZE.last_id + 5), k=rng.choice([1, 1, 3, 200]))
        for function, table in (("jobs_of", "jobs"), ("done_jobs", "history")):
            expected = db.rows(f"select * from supervisor.{table} where id = any (%s) order by id", [ids])
            assert db.rows(f"select * from supervisor.{function}(%s::bigint[]) order by id", [ids]) == expected
    for wanted, test in (({}, "true"), ({"kind": "aged.3"}, "kind = 'aged.3'"), ({"tags": "aged:7"}, "id % 300 = 7")):
        expected = db.rows(f"select id from supervisor.history where {test} order by id desc limit 40")
        assert [(job.id,) for job in list_jobs(conn, status="done", limit=40, **wanted)] == expected


@pytest.mark.pg("15", "18")
def test_a_transaction_keeps_no_day_of_the_history_locked(db):
    conn = db.connect()
    age(conn, SIZE)
    for job in (SIZE.last_id, 700, 101):
        for _ in range(12):  # the driver prepares a statement, and later the server may keep its plan
            with conn.transaction():
                assert get_job(conn, job).id == job
                assert conn.execute(_LOCKED_DAYS).fetchone() == (0,)
