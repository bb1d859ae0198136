"""A backfill enqueues a schedule's runs for past times, each once, and as its preview has said.

Elsewhere: schedules with a unique key (test_backfill_turns.py).
"""

import shlex
import threading
from datetime import UTC, date, datetime, timedelta

import psycopg
import pytest
from cryptography.fernet import Fernet

from supervisor import cancel_jobs, delete_jobs
from supervisor.core.adapters.psycopg import PsycopgAdapter
from supervisor.core.features.cron.backfill import enqueue_previewed
from supervisor.core.features.cron.backfill_notes import notes_on
from supervisor.core.runtime import encryption, exit_codes
from supervisor.errors import InvalidSchedule
from supervisor.schedules import add_schedule, backfill_schedule, pause_schedule, run_schedule, set_schedule
from tests.support.backfills import TICKS, fire, ticks
from tests.support.cli import cli  # noqa: F401
from tests.support.pages import examples
from tests.support.schedules import declare, entry

# ruff: noqa: F811 - the fixture

FINISH = """
with moved as (delete from supervisor.job where id = %s returning *)
insert into supervisor.history (id, finished_at, run_at, created_at, claims, attempts, max_attempts, crashes,
                                max_crashes, priority, queue, kind, payload, headers)
select id, now(), run_at, created_at, 1, 1, 1, 0, 1, priority, queue, kind, payload, headers from moved
"""


@pytest.fixture
def conn(db):
    conn = db.connect()
    add_schedule(conn, "daily", "k", {"n": 1}, cron="30 2 * * *", tz="Europe/Paris")
    return conn


@pytest.mark.parametrize(
    ("first", "last", "count", "earliest", "latest"),
    [
        ("2026-02", None, 28, "2026-02-01T02:30:00+01:00", "2026-02-28T02:30:00+01:00"),
        ("2025-12", "2026-1", 62, "2025-12-01T02:30:00+01:00", "2026-01-31T02:30:00+01:00"),
        ("2026-02-10", date(2026, 2, 14), 5, "2026-02-10T02:30:00+01:00", "2026-02-14T02:30:00+01:00"),
        ("2026-02-10 02:30", None, 1, "2026-02-10T02:30:00+01:00", None),
        ("2026-02-10T01:30:00Z", None, 1, "2026-02-10T02:30:00+01:00", None),
        ("2026-02-10 01:30:00 UTC", None, 1, "2026-02-10T02:30:00+01:00", None),
        ("2026-02-10 02:30:00 +0100", None, 1, "2026-02-10T02:30:00+01:00", None),
        (datetime(2026, 2, 10, 1, 30, 0, 1, UTC), "2026-02-11T02:30", 1, "2026-02-11T02:30:00+01:00", None),
        ("2026-03-29T02:30", None, 1, "2026-03-29T03:00:00+02:00", None),  # the clocks skip it
        ("2025-10-26", None, 1, "2025-10-26T02:30:00+02:00", None),  # the clocks repeat it
    ],
)
def test_a_range_includes_both_ends_in_the_time_zone_of_the_schedule(conn, first, last, count, earliest, latest):
    times = [run.tick.isoformat() for run in backfill_schedule(conn, "daily", first, last, dry_run=True).runs]
    assert (len(times), times[0], times[-1]) == (count, earliest, latest or earliest)


def test_a_repeated_hour_has_both_of_its_runs(db, conn):
    add_schedule(conn, "hourly", "k", cron="0 * * * *", tz="Europe/Paris")
    preview = backfill_schedule(conn, "hourly", "2025-10-26", dry_run=True)
    PsycopgAdapter(conn).run(enqueue_previewed(db.schema, preview, None))
    assert len(set(ticks(db))) == 25


@pytest.mark.parametrize(
    ("arguments", "error"),
    [
        (("nightly", "2026-02"), "no schedule is called 'nightly'"),
        (("daily", "February"), "must be a month"),
        (("daily", "2026-02-30"), "must be a month"),
        (("daily", "2026"), "must be a month"),
        (("daily", 2026), "must be a month"),
        (("daily", "0001-01"), "has the year 1,"),
        (("daily", "2999-01"), "is in the future"),
        (("daily", "2026-03", "2026-02"), "before the start of the range"),
        (("daily", "2026-02-10T03:00"), r"its first time from .* on is 2026-02-11T02:30:00\+01:00"),
        (("daily", "2020-01", "now"), "more than 1,000 .* to 2022-09-26T02:30.* from 2022-09-27T02:30"),
    ],
)
def test_a_bad_range_enqueues_nothing_and_leaves_the_transaction_usable(db, conn, arguments, error):
    with conn.transaction():
        with pytest.raises(InvalidSchedule, match=error):
            backfill_schedule(conn, *arguments)
        assert conn.execute(TICKS).fetchall() == []


def test_the_limit_itself_is_allowed_and_a_range_stops_at_the_present(db, conn):
    assert len(backfill_schedule(conn, "daily", "2020-01", "2022-09-26").new_runs) == len(ticks(db)) == 1000
    now = db.value("select now()")
    runs = backfill_schedule(conn, "daily", now - timedelta(days=3), "2999-01").runs
    assert now - timedelta(hours=25) < runs[-1].tick <= db.value("select now()")


def test_a_run_is_the_job_that_the_schedule_would_have_enqueued_and_is_due_at_once(db, conn):
    add_schedule(
        conn, "s", "k", {"n": 7}, cron="@daily", jitter=86400, tags=["n:{n}"], headers={"a": 1}, start_within=5
    )
    job = "select payload, tags, headers -> 'a', headers -> 'tick', c.seed from supervisor.job, supervisor.cause c"
    job_id, _ = fire(db, "s", "2026-02-01Z")
    [regular] = db.rows(job)
    cancel_jobs(conn, job_id)
    delete_jobs(conn, job_id)
    pause_schedule(conn, "s")
    backfill_schedule(conn, "s", "2026-02-01", by="ann")
    assert db.rows(job) == [regular]
    assert db.rows("select run_at <= now(), start_by, headers ->> 'run_by' from supervisor.job") == [
        (True, None, "ann")
    ]


def test_times_with_a_known_job_are_left_out_and_the_preview_changes_nothing(db, conn):
    queued, done, cancelled, pruned = (fire(db, "daily", f"2026-02-0{day}T01:30Z")[0] for day in (1, 2, 3, 4))
    db.execute(FINISH, [done])
    cancel_jobs(conn, cancelled)
    db.execute("delete from supervisor.job where id = %s", [pruned])  # its cause outlasts it for a while
    preview = backfill_schedule(conn, "daily", "2026-02-01", "2026-02-05", dry_run=True)
    assert [run[1:] for run in preview.runs] == [
        (queued, "queued", False), (done, "done", False), (cancelled, "cancelled", False),
        (None, None, True), (None, None, True),
    ]  # fmt: skip
    assert len(ticks(db)) == 1

    result = backfill_schedule(conn, "daily", "2026-02-01", "2026-02-05")
    assert [run._replace(job=None) for run in result.new_runs] == preview.new_runs
    again = backfill_schedule(conn, "daily", "2026-02-01", "2026-02-05")  # as after a lost reply
    assert (again.new_runs, [run.job for run in again.runs]) == ([], [run.job for run in result.runs])
    fire(db, "daily", "2026-02-05T01:30Z")
    assert ticks(db) == [f"2026-02-0{day}T01:30:00Z" for day in (1, 4, 5)]


def test_a_run_that_a_restored_history_lacks_is_marked(db, conn):
    add_schedule(conn, "secondly", "k", every=1)
    tick = db.value("select date_trunc('second', now()) - interval '1 minute'")
    [run] = backfill_schedule(conn, "secondly", tick).runs
    db.execute("delete from supervisor.job where id = %s", [run.job])
    assert backfill_schedule(conn, "secondly", tick, dry_run=True).runs[0].is_older_than_history


@pytest.mark.parametrize(
    ("change", "is_retimed"),
    [
        ("set_schedule('daily', tz => 'Asia/Tokyo')", True),
        ("set_schedule('daily', tz => 'Europe/Paris', missed => 3)", False),
        ("add_schedule('daily', 'k', '0 3 * * *', tz => 'Europe/Paris')", True),
        ("add_schedule('daily', 'other', '30 2 * * *', tz => 'Europe/Paris')", False),
    ],
)
def test_the_preview_says_that_earlier_runs_had_another_timing(db, conn, change, is_retimed):
    db.execute(f"select supervisor.{change}")
    preview = backfill_schedule(conn, "daily", "2026-02-01", dry_run=True)
    assert any("timing has changed" in note for note in notes_on(preview)) == is_retimed


def test_runs_from_before_causes_were_recorded_are_left_out(db, conn):
    ids = [fire(db, "daily", f"2026-02-0{day}T01:30Z")[0] for day in (1, 2, 3, 5)]
    add_schedule(conn, "other", "k", cron="30 2 * * *", tz="Europe/Paris")
    other, _ = fire(db, "other", "2026-02-04T01:30Z")
    for job_id in (ids[1], ids[3], other):
        db.execute(FINISH, [job_id])
    cancel_jobs(conn, ids[2])
    db.execute("delete from supervisor.cause; update supervisor.migration set applied_at = now() where version = 61")
    run_schedule(conn, "other")
    runs = backfill_schedule(conn, "daily", "2026-02-01", "2026-02-04").runs
    assert [run.known_as for run in runs] == ["queued", "done", "cancelled", None]
    assert [run.job for run in runs[:3]] == ids[:3]


def test_an_earlier_run_without_headers_is_recognized_by_the_time_of_its_creation(db, conn):
    now = db.value("select date_trunc('hour', now(), 'UTC')")
    add_schedule(conn, "s", "k", every=3600)
    hours = [now - timedelta(hours=back) for back in (4, 3, 2, 1)]
    for tick, late_s in ((hours[1], 900), (hours[2], 1)):
        job_id, _ = fire(db, "s", tick)
        db.execute("update supervisor.job set created_at = %s", [tick + timedelta(seconds=late_s)])
        db.execute(FINISH, [job_id])
    db.execute("delete from supervisor.cause; update supervisor.migration set applied_at = now() where version = 61")
    db.execute("update supervisor.history set headers = null; update supervisor.schedule set created_at = '2026-01-01'")
    runs = backfill_schedule(conn, "s", hours[0], hours[-1], dry_run=True).runs
    assert [run[2:] for run in runs] == [(None, True), (None, True), ("done", False), (None, False)]


@pytest.mark.parametrize(
    ("rules", "days"), [({}, 7), ({"keep_history_days": 20}, 20), ({"keep_history_by": "kind:k=3d"}, 3)]
)
def test_the_preview_marks_the_times_that_are_older_than_the_history(db, conn, service, rules, days):
    add_schedule(conn, "s", "k", every=86400, queue="unserved")
    if rules:
        service(processes=1, **rules)
        db.wait_for("select count(*) from supervisor.parent", 1)
    runs = backfill_schedule(conn, "s", datetime.now(UTC) - timedelta(days=30), "now", dry_run=True).runs
    assert [run.is_older_than_history for run in runs] == [True] * (30 - days) + [False] * days


def test_a_confirmation_enqueues_no_more_than_its_preview(db, conn):
    [known] = backfill_schedule(conn, "daily", "2026-02-01").runs
    preview = backfill_schedule(conn, "daily", "2026-02-01", "2026-02-03", dry_run=True)
    db.execute("delete from supervisor.job where id = %s", [known.job])
    backfill_schedule(conn, "daily", "2026-02-02")
    result = PsycopgAdapter(conn).run(enqueue_previewed(db.schema, preview, None))
    assert [run.known_as for run in result.runs] == ["queued", "queued", None]
    set_schedule(conn, "daily", tz="UTC")
    with pytest.raises(InvalidSchedule, match="has just been changed"):
        PsycopgAdapter(conn).run(enqueue_previewed(db.schema, preview, None))
    assert ticks(db) == ["2026-02-02T01:30:00Z", "2026-02-03T01:30:00Z"]


def test_two_operators_enqueue_each_time_once(db, conn):
    second = []
    waiting = threading.Thread(target=lambda: second.append(backfill_schedule(db.connect(), "daily", "2026-02")))
    with conn.transaction():
        backfill_schedule(conn, "daily", "2026-02-01", "2026-02-20")
        waiting.start()
        db.wait_for(
            "select count(*) from pg_stat_activity where wait_event_type = 'Lock' and datname = current_database()", 1
        )
    waiting.join()
    assert (len(second[0].new_runs), len(ticks(db)), len(set(ticks(db)))) == (8, 28, 28)


def test_an_old_snapshot_cannot_enqueue_a_time_again(db, conn):
    late = db.connect(autocommit=False)
    late.execute("set transaction isolation level repeatable read; select 1")
    backfill_schedule(conn, "daily", "2026-02")
    with pytest.raises(psycopg.errors.SerializationFailure):
        backfill_schedule(late, "daily", "2026-02")


@pytest.mark.parametrize("dry_run", [True, False])
def test_a_retired_schedule_is_refused(db, conn, dry_run):
    declare(db, entry("k:old", cron="0 0 * * *"))
    declare(db)
    with pytest.raises(InvalidSchedule, match="is retired"):
        backfill_schedule(conn, "k:old", "2026-02", dry_run=dry_run)


def test_an_encrypted_schedule_has_the_keys_that_were_filled_in_for_it(db, conn):
    encryption.use(Fernet.generate_key().decode())
    try:
        add_schedule(conn, "unfilled", "x", {"account": 1}, cron="@daily")
        declared = '{"unique_key": "bill:{account}", "arguments": {"account": {}}}'
        db.execute("insert into supervisor.handler values ('x', %s)", [declared])
        add_schedule(conn, "filled", "x", {"account": 2}, cron="@daily")
    finally:
        encryption.use(None)
    result = backfill_schedule(conn, "filled", "2026-02")
    assert (result.unique_key, len(result.new_runs)) == ("bill:2", 28)
    assert db.value("select bool_and(payload ? 'encrypted') from supervisor.job")
    with pytest.raises(InvalidSchedule, match="'unfilled' is encrypted"):
        backfill_schedule(conn, "unfilled", "2026-02", dry_run=True)


def test_the_commands_of_the_guide_ask_first(db, cli):
    add_schedule(db.connect(), "usage.bill", "k", cron="@monthly")
    add_schedule(db.connect(), "report.daily", "k", cron="0 3 * * *", tz="Europe/Paris")
    [block] = examples("cron.md", __file__)
    for line, count in zip(block.code.splitlines(), (1, 5, 1), strict=True):
        words, before = shlex.split(line, comments=True)[1:], len(ticks(db))
        preview, unconfirmed = cli(*words, "--dry-run", COLUMNS="200"), cli(*words)
        assert f"would enqueue {count} run" in preview.out
        assert preview.out.count("to be enqueued; older than the history") == count
        assert (unconfirmed.code, len(ticks(db))) == (exit_codes.USAGE, before)
        assert f"enqueued {count} run" in cli(*words, "--yes").out
        assert len(ticks(db)) == before + count
        assert "left out: its job is queued" in cli(*words, COLUMNS="200").out


def test_a_plan_limits_the_command_to_the_times_of_its_dry_run(db, conn, cli, tmp_path):
    command, plan = ("schedules", "backfill", "daily"), f"--plan={tmp_path / 'plan'}"
    preview = cli(*command, "2026-02-01", "2026-02-02", plan, "--dry-run", "--json").document
    assert (preview["enqueued"], preview["runs"][0]["tick"]) == (2, "2026-02-01T02:30:00+01:00")
    assert "no scheduled time in this range" in cli(*command, "2026-03", plan, "--yes").err
    assert cli(*command, "2026-02", plan, "--yes", "--json").document["enqueued"] == len(ticks(db)) == 2
