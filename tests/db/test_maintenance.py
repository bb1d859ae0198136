"""Upkeep works in bounded pieces: neither much work nor a bad item holds up the rest."""

import random

import psycopg
import pytest

from supervisor.core.db.maintenance_task import MaintenanceTask
from supervisor.core.db.queries import retention as retention_sql
from supervisor.core.metrics import metrics
from supervisor.errors import SettingsInvalid
from supervisor.settings import Settings
from tests.support.gates import at_gate, bring_notes, gated, look
from tests.support.jobs import dead, enqueue
from tests.support.overdue import KEEP, OVERDUE, SIGNAL_ALL, WAITING
from tests.support.upkeep import keeping_gates, linked, retain
from tests.support.waiting import wait_until_async

pytestmark = pytest.mark.slow


def burst(db, jobs, signals):
    for statement in (WAITING, SIGNAL_ALL):
        db.execute(statement, {"jobs": jobs, "signals": signals})


def parked(db):
    return db.value("select array(select id from supervisor.job where run_at = supervisor.parked_at() order by 1)")


def count(db, table):
    return db.value(f"select count(*) from supervisor.{table}")


def trigger(db, when, does):
    db.execute(f"create function odd() returns trigger language plpgsql as $$ begin {does}; return null; end $$")
    db.execute(f"create trigger odd after {when} execute function odd()")


@pytest.mark.parametrize("signals", [1, 7, 60, 600])
def test_a_burst_is_woken_in_bounded_batches_and_blocks_no_other_gate(db, signals):
    conn = db.connect()
    burst(db, 600, signals)
    db.execute("update supervisor.gate_note set at = at - interval '1 minute'")
    pieces = [look(conn, most=20).let_in]
    other = gated(conn, order="other")
    pieces.append(look(conn, most=20).let_in - 1)
    assert at_gate(db, other) is None
    while (piece := look(conn, most=20)).looked:
        pieces.append(piece.let_in)
    assert max(pieces) <= 100
    assert (sum(pieces), parked(db)) == (600, [])


def test_locked_jobs_do_not_use_up_the_share_of_their_signal(db):
    burst(db, 40, 1)
    db.connect(autocommit=False).execute("select from supervisor.job where id <= 30 for update")
    assert look(db.connect(), most=2).let_in == 10


@pytest.mark.parametrize("seed", range(6))
def test_a_locked_job_or_wait_is_woken_later_and_holds_up_no_other(db, seed):
    chance, conn, other = random.Random(seed), db.connect(), db.connect(autocommit=False)
    burst(db, 90, [1, 4, 90][seed % 3])
    jobs, waits = (chance.sample(parked(db), chance.randrange(1, 40)) for _ in range(2))
    other.execute("select from supervisor.job where id = any (%s) for update", [jobs])
    other.execute("select from supervisor.step where job_id = any (%s) for update", [waits])
    woken = 0
    for left in (sorted({*jobs, *waits}), []):
        for _ in range(200):
            if parked(db) == left:
                break
            db.execute("update supervisor.gate_note set at = at - interval '100 ms'")
            woken += look(conn, most=chance.choice([2, 5, 50])).let_in
        assert (parked(db), woken) == (left, 90 - len(left))
        other.rollback()


async def test_batches_shrink_until_they_fit_the_timeout(db):
    burst(db, 300, 3)
    trigger(db, "update on supervisor.job for each row", "perform pg_sleep(0.005)")
    async with keeping_gates(db, timeout_s=1):
        await wait_until_async(lambda: not parked(db), 50)


@pytest.mark.parametrize("waits_for", ["one signal", "its signal", "its key"])
async def test_a_job_that_cannot_be_admitted_is_set_aside_and_not_lost(db, waits_for):
    if waits_for == "its key":
        conn = db.connect()
        for number in range(60):
            gated(conn, order=f"k{number}")
    else:
        burst(db, 60, 1 if waits_for == "one signal" else 60)
    trigger(db, "update on supervisor.job for each row when (old.id in (7, 31))", "raise 'no'")
    async with keeping_gates(db):
        await wait_until_async(lambda: parked(db) == [7, 31] and count(db, "set_aside") == 2, 30)
        db.execute("drop function odd cascade")
        db.execute("update supervisor.set_aside set until = now()")
        bring_notes(db)
        await wait_until_async(lambda: not parked(db), 30)


def blame(db):
    """Do what a supervisor does after a check of one timer has failed. Return how many items it blamed."""
    return db.value("select count(*) from supervisor.set_note_aside('-infinity')")


def pauses(db):
    return [pause.total_seconds() for (pause,) in db.rows("select pause from supervisor.set_aside")]


def end_pauses(db):
    db.execute("update supervisor.set_aside set until = now()")


def test_failures_during_its_pause_are_not_blamed_on_a_key(db):
    """While the server's lock table was full, each failure multiplied the pause: 15 minutes after two seconds."""
    gated(db.connect(), order="k")
    assert [blame(db) for _ in range(6)] == [1, 0, 0, 0, 0, 0]
    db.execute("select supervisor.put_aside(chore, item) from supervisor.set_aside")  # a second supervisor, at once
    assert pauses(db) == [5]


def test_a_pause_grows_with_each_failure_after_it_and_starts_again_after_a_success(db):
    conn, seen = db.connect(), []
    first = gated(conn, order="k")
    for _ in range(6):
        blame(db)
        seen += pauses(db)
        end_pauses(db)
    assert seen == [5, 20, 80, 320, 900, 900]

    look(conn)
    assert at_gate(db, first) is None
    gated(conn, order="k")

    assert (blame(db), pauses(db)) == (1, [5])


async def test_a_task_is_late_until_it_has_caught_up_and_does_not_shrink_needlessly(db):
    def late_s():
        [found] = metrics().maintenance_lag_seconds.collect()
        return next(one.value for one in found.samples if one.labels == {"chore": "odd"})

    async with linked(db) as link:
        task = MaintenanceTask("odd", link, 100)
        for _ in range(2):
            with pytest.raises(psycopg.errors.UndefinedTable):
                await task.run_batch(lambda conn, _: conn.execute("table missing"))
    assert (task.size, task.has_more) == (100, False)
    assert late_s() > 0
    task.record_batch(0, more=False)
    assert late_s() == 0


async def test_one_round_removes_all_that_is_overdue_of_each_kind(db, monkeypatch):
    monkeypatch.setattr("supervisor.service.parent.maintenance.retention._MAX_BATCH_ROWS", 40)
    for statement in OVERDUE.values():
        db.execute(statement, {"rows": 400})
    await retain(db, **KEEP)
    assert {table: count(db, table) for table in OVERDUE} == dict.fromkeys(OVERDUE, 0)


async def test_neither_a_job_nor_a_table_that_cannot_be_pruned_holds_up_others(db):
    for table in ("dead_letter", "result", "tally"):
        db.execute(OVERDUE[table], {"rows": 200})
    db.execute("create table ticket (job bigint references supervisor.dead_letter)")
    db.execute("insert into ticket values (1), (77)")
    trigger(db, "delete on supervisor.result for each row", "raise 'no'")
    await retain(db)
    assert db.rows("select id from supervisor.dead_letter order by 1") == [(1,), (77,)]
    assert (count(db, "set_aside"), count(db, "result"), count(db, "tally")) == (2, 200, 0)


async def test_the_children_of_a_dead_job_are_cancelled_in_batches(db):
    parent, _ = dead(db, "parent")
    enqueue(db, "child", count=25, after=[parent])
    keep = Settings.load(keep_dead_by="kind:parent=0").kept_s
    async with await db.aconnect() as conn:
        pieces = [await retention_sql.prune(conn, db.schema, ["dead"], keep=keep, limit=10) for _ in range(4)]
    assert pieces == [[10], [10], [6], [0]]
    assert db.rows("select status, count(*) from supervisor.jobs group by 1") == [("cancelled", 25)]


def add_days(db, days):
    for (day,) in db.rows("select (now() at time zone 'UTC')::date - n from unnest(%s::int[]) n", [list(days)]):
        db.execute(
            f"create table if not exists supervisor.history_{day:%Y%m%d} partition of supervisor.history"
            f" for values from ('{day} 00:00+00') to ('{day} 24:00+00')"
        )


@pytest.mark.pg("15", "18")
@pytest.mark.parametrize("seed", range(3))
async def test_each_job_is_kept_for_the_time_of_its_kind_else_of_its_queue_else_of_its_status(db, seed):
    rng = random.Random(seed)
    add_days(db, range(1, 9))  # older jobs lie in the default partition
    jobs = [(n, rng.choice("abc"), rng.choice("abc"), rng.choice([2, 5, 8, 11, 14])) for n in range(1, 301)]
    for table in ("history", "dead_letter"):
        db.execute(OVERDUE[table], {"rows": len(jobs)})
        db.execute(
            f"update supervisor.{table} t set kind = j.kind, queue = j.queue,"
            " finished_at = now() - age * interval '24h'"
            " from unnest(%s::int[], %s::text[], %s::text[], %s::int[]) j (id, kind, queue, age) where t.id = j.id",
            [list(column) for column in zip(*jobs, strict=True)],
        )
    for _ in range(2):  # changed rules apply to what earlier ones have left
        rules = {name: rng.choice([0, 3, 6, 12]) for name in rng.sample(["kind:a", "kind:b", "queue:a", "queue:c"], 3)}
        text, days = ",".join(f"{name}={days}d" for name, days in rules.items()), rng.choice([3, 9])
        await retain(db, keep_history_by=text, keep_dead_by=text, keep_history_days=days, keep_dead_days=days)
        jobs = [job for job in jobs if job[3] < rules.get(f"kind:{job[1]}", rules.get(f"queue:{job[2]}", days))]
        for table in ("history", "dead_letter"):
            assert db.rows(f"select id from supervisor.{table} order by 1") == [job[:1] for job in jobs], (table, text)


@pytest.mark.pg("15", "18")
async def test_a_thinned_day_is_read_again_only_when_due_and_gives_its_space_back(db):
    add_days(db, [5])
    db.execute(OVERDUE["history"].replace("n, now(),", "n, now() - interval '120h',"), {"rows": 5000})
    db.execute("update supervisor.history set kind = case id when 1 then 'mail' else 'invoice' end where id <= 9")
    part = db.value("select distinct tableoid::regclass::text from supervisor.history")
    before = db.value("select pg_total_relation_size(%s)", [part])
    await retain(db, keep_history_by="kind:ping=1h,kind:invoice=365d")
    due = "select round(extract(epoch from due_at - now()) / 86400) from supervisor.thinning where part = %s"
    assert db.value(due, [part.partition(".")[2]]) == 3, "a day after the mail's seven"
    db.wait_for(f"select pg_stat_get_tuples_deleted('{part}'::regclass)", 4991, 30)
    db.execute(f"vacuum {part}")
    await retain(db, keep_history_by="kind:ping=1h,kind:invoice=365d")
    assert count(db, "history") == 9
    assert db.value("select pg_total_relation_size(%s)", [part]) < before / 5


def test_a_rule_keeps_its_jobs_although_no_other_history_is_kept():
    assert Settings.load(keep_history_days=0, keep_history_by="kind:a:b=1d").keep_level == 1
    assert Settings.load(keep_history_days=0, keep_history_by="kind:a=0").keep_level == 0


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("ping=1h", "is not a retention rule"),
        ("kind:a=7", "needs a unit"),
        ("kind:=1h", "the kind"),
        ("kind:a=1h,kind:a=0", "twice"),
    ],
)
def test_a_wrong_rule_is_refused(text, said):
    with pytest.raises(SettingsInvalid, match=said):
        Settings.load(keep_dead_by=text)


@pytest.mark.parametrize("table", ["result", "run_log", "stream_part"])
async def test_a_job_that_is_removed_early_leaves_its_tags_with_its_data(db, table):
    add_days(db, [2])
    db.execute(OVERDUE["history"].replace("n, now(),", "n, now() - interval '48h',"), {"rows": 4})
    db.execute(OVERDUE[table], {"rows": 3})
    db.execute("update supervisor.history set tags = '{ann}' where id <> 1")
    db.execute(f"update supervisor.{table} set expires_at = now() + '1 hour' where job_id <= 2")
    await retain(db, keep_history_by="kind:ping=1h")
    assert db.rows("select id from supervisor.history") == []
    assert (2, ["ann"]) in db.rows("select job_id, tags from supervisor.kept_tags")
    assert db.rows("select from supervisor.kept_tags where job_id in (1, 4)") == []
