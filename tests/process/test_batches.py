"""Many jobs in one call, in real workers: each has its own end, also when the worker dies or the time is over."""

from collections.abc import Callable

from tests.support.database import Database
from tests.support.jobs import enqueue, enqueue_all
from tests.support.service import Service

COUNT = 300


def test_jobs_run_in_one_batch_and_have_separate_outcomes(db: Database, service: Callable[..., Service]) -> None:
    jobs = [
        {"kind": kind, "payload": {"number": number, "end": "fail" if number % 100 == 7 else "well"}, "queue": "bulk"}
        for kind in ("c.async", "c.plain")
        for number in range(COUNT)
    ]
    ids = enqueue_all(db, [{**job, "max_attempts": 1} for job in jobs])
    one = service(processes=1, concurrency=2, handlers="tests.process.batch_handlers")
    db.wait_for(f"select count(*)::int from {db.schema}.history", 2 * (COUNT - 3))
    db.wait_for(f"select count(*)::int from {db.schema}.dead_letter", 6)

    calls = [int(note.split()[1]) for (note,) in db.rows("select note from effects where note like 'call %%'")]
    assert sum(calls) == 2 * COUNT
    assert max(calls) == 100
    assert len(calls) < 2 * COUNT / 20, calls
    results = dict(db.rows(f"select job_id, value from {db.schema}.result"))
    assert results == {ids[number]: 2 * number for number in range(COUNT) if number % 100 != 7}
    assert db.value("select count(*)::int from effects where note = 'after'") == COUNT - 3
    assert db.value("select count(distinct job_id)::int from effects where note = 'report ValueError'") == 6

    # A job that kills its worker, among others: these run alone next, and only that one is charged.
    deadly = enqueue_all(
        db,
        [
            {"kind": "c.async", "payload": {"number": number, "end": "die" if number == 5 else "well"},
             "queue": "bulk", "max_crashes": 1}
            for number in range(10)
        ],
    )  # fmt: skip
    db.wait_for(f"select count(*)::int from {db.schema}.history where id = any(%s)", 9, params=[deadly])
    db.wait_for(f"select array_agg(id) from {db.schema}.dead_letter where id = any(%s)", [deadly[5]], params=[deadly])

    # Rows that are written in the transaction of the call are there once, as its jobs are done once.
    written = [
        {"kind": kind, "payload": {"number": 0, "end": "fail" if n == 3 else "well"}, "queue": "rows"}
        for kind in ("c.rows", "c.rows_plain")
        for n in range(60)
    ]
    ids = enqueue_all(db, written)
    db.wait_for(f"select count(*)::int from {db.schema}.history where id = any(%s)", 120, 20, params=[ids])
    rows = "select count(*)::int, count(distinct job_id)::int from effects where note = 'row' and job_id = any(%s)"
    assert db.rows(rows, [ids]) == [(120, 120)]
    kept = db.rows(f"select value from {db.schema}.result where job_id = any(%s) order by job_id", [ids])
    assert kept == [(f"row of {job_id}",) for job_id in ids[60:]]

    # A timeout ends the call, and if that does not help, the worker. All jobs of the call have run into it.
    for end in ("wait", "block"):
        late = enqueue(db, "c.slow", {"number": 1, "end": end}, count=4, queue="slow", max_attempts=1)
        db.wait_for(
            f"select count(*)::int from {db.schema}.dead_letter where id = any(%s) and errors::text like '%%timeout%%'",
            4,
            params=[late],
        )
    assert one.stop() == 0
    assert one.events("worker.failed") == []
