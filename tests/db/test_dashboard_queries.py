"""Lists of jobs show what jobs wait for, and the times that they were asked for."""

from datetime import UTC, datetime, timedelta

from supervisor.core.adapters.psycopg import PsycopgAdapter
from supervisor.core.control import paging
from supervisor.core.control.selection import select
from supervisor.core.db.queries import dashboard as dashboard_sql
from supervisor.core.db.queries.finding import JobRow
from tests.support.database import Database


def added(db: Database, options: str = "") -> int:
    found = db.value(f"select id from supervisor.enqueue('t.noop' {options})")
    assert isinstance(found, int)
    return found


def listed(db: Database, *, scheduled: bool | None = None, after: int | None = None) -> dict[int, JobRow]:
    wanted = select({"status": "scheduled" if scheduled else "queued"})
    with db.connect() as conn:
        found = PsycopgAdapter(conn).run(paging.page("supervisor", wanted, after=after, limit=50))
    return {row.id: row for row in found.rows}


def test_a_job_at_a_gate_is_listed_with_its_gate_and_its_own_time_in_both_directions(db: Database) -> None:
    plain = added(db)
    waiting = {
        "order": added(db, ", ordering_key => 'k'"),
        "concurrency": added(db, ", concurrency_key => 'k', concurrency_limit => 1"),
        "rate": added(db, ", rate_key => 'k', rate_limit => 1, rate_period => '1 minute'"),
        "parents": added(db, f", after => array[{plain}]"),
    }
    later = added(db, ", ordering_key => 'l', delay => '1 hour'")
    for rows in (listed(db), listed(db, after=0)):
        assert rows[plain].waits_for is None
        for gate, job_id in waiting.items():
            assert rows[job_id].waits_for == gate
            assert rows[job_id].run_at < datetime.now(UTC) + timedelta(minutes=1)
        assert rows[later].run_at < datetime.now(UTC) + timedelta(hours=2)
    assert listed(db, scheduled=True).keys() == {later}


def test_a_list_reads_only_the_start_of_payloads_and_knows_encrypted_ones(db: Database) -> None:
    long = added(db, ", jsonb_build_object('key_id', repeat('x', 500))")
    sealed = added(db, ", jsonb_build_object('key_id', 'k', 'encrypted', 'AAAA')")
    large = added(db, ", (select jsonb_object_agg(n, md5(n::text)) from generate_series(1, 1000) n)")
    found = dashboard_sql.payload_previews(db.connect(), db.schema, [long, sealed, large, large + 1])
    assert {job_id: one.encrypted for job_id, one in found.items()} == {long: False, sealed: True, large: False}
    assert (len(found[long].text or ""), found[large].text) == (200, None)
