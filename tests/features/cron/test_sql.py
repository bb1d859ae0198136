"""Cron in the database: who defines an entry, who fires it, what operators may set.

Elsewhere: ticks (test_timetable.py); services that fire them (test_service.py).
"""

import asyncio
import json
import random
from datetime import UTC, datetime, timedelta
from typing import Any

import psycopg
import pytest
from psycopg import errors

from supervisor.core.features.cron import queries as schedules_sql
from supervisor.core.features.cron.queries import ActiveSchedule, FireResult, NextDue
from supervisor.core.features.cron.timetable import DueTicks, Timetable
from supervisor.errors import InvalidSchedule
from tests.db.shared import shares_db
from tests.support.database import Database
from tests.support.schedules import SECOND, declare, due_now, entry, fire, look

pytestmark = shares_db


def plan(db: Database, found: ActiveSchedule, next_at: datetime | None, problem: str | None = None) -> bool:
    async def send() -> bool:
        async with await psycopg.AsyncConnection.connect(db.conninfo, autocommit=True) as conn:
            return await schedules_sql.plan(conn, db.schema, [NextDue(found, next_at, problem)]) == 1

    return asyncio.run(send())


def jobs(db: Database) -> list[tuple[Any, ...]]:
    return db.rows(
        "select kind, queue, payload, headers ->> 'schedule', headers ->> 'tick' from supervisor.job order by id"
    )


def row(db: Database, name: str = "k") -> dict[str, Any]:
    return dict(db.rows("select to_jsonb(s) from supervisor.schedule s where name = %s", [name])[0][0])


# -- firing ----------------------------------------------------------------------------------------


def test_a_tick_fires_once_whichever_supervisor_tries(db: Database) -> None:
    declare(db, entry(queue="q", payload='{"n": 1}'))
    found = due_now(db)
    assert found.next_at is not None
    due = DueTicks((found.next_at,), 2, found.now + SECOND)
    first = fire(db, found, due)
    assert first is not None
    assert 0.9 < first.late_s < 30
    assert fire(db, found, due) is None
    tick = found.next_at.astimezone(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
    assert jobs(db) == [("k", "q", {"n": 1}, "k", tick)]
    after = row(db)
    assert (after["fired"], after["skipped"], after["last_job"]) == (1, 2, first.job)
    assert datetime.fromisoformat(after["next_at"]) == due.next


def test_a_tick_that_adds_no_job_is_skipped_and_not_fired(db: Database) -> None:
    """The job of an earlier tick still has the entry's unique key. The last tick shown is one that added a job."""
    declare(db, entry(unique_key="u"))
    fired = []
    for _ in range(3):
        found = due_now(db)
        assert found.next_at is not None
        fired.append(fire(db, found, DueTicks((found.next_at,), 0, found.now + SECOND)))
        if len(fired) == 1:
            first = row(db)
    assert [one and (one.job, one.duplicate_count) for one in fired] == [
        (first["last_job"], held) for held in (0, 1, 1)
    ]
    after = row(db)
    assert (after["fired"], after["skipped"], len(jobs(db))) == (1, 2, 1)
    assert (after["last_tick"], after["last_at"]) == (first["last_tick"], first["last_at"])


def test_only_one_of_many_concurrent_callers_fires_a_tick(db: Database) -> None:
    declare(db, entry())
    found = due_now(db)
    assert found.next_at is not None

    async def race() -> list[FireResult | None]:
        conns = [await psycopg.AsyncConnection.connect(db.conninfo, autocommit=True) for _ in range(8)]
        due = DueTicks((found.next_at or found.now,), 0, found.now + SECOND)
        try:
            answers = await asyncio.gather(*(schedules_sql.fire(conn, db.schema, [(found, due)]) for conn in conns))
            return [answer.get(found.name) for answer in answers]
        finally:
            for conn in conns:
                await conn.close()

    assert sum(one is not None for one in asyncio.run(race())) == 1
    assert len(jobs(db)) == 1


def test_a_hung_lock_holder_blocks_nothing_and_loses_no_tick(db: Database) -> None:
    """A supervisor fires in one statement, so it cannot hang there. It skips a row that another session locks."""
    declare(db, entry())
    found = due_now(db)
    due = DueTicks((found.now,), 0, found.now + SECOND)
    holder = db.connect(autocommit=False)
    holder.execute("select 1 from supervisor.schedule for update")
    assert fire(db, found, due) is None
    holder.rollback()
    assert fire(db, found, due) is not None


def test_a_killed_connection_leaves_the_tick_whole(db: Database) -> None:
    declare(db, entry())
    found = due_now(db)
    conn = db.connect(autocommit=False)
    conn.execute(
        "select * from supervisor.fire_ticks('k', %s, %s, array[%s], 0, %s)",
        [found.revision, found.next_at, found.next_at, found.now + SECOND],
    )
    db.execute("select pg_terminate_backend(%s)", [conn.info.backend_pid])
    with pytest.raises(psycopg.OperationalError):
        conn.execute("commit")
    assert jobs(db) == []
    assert fire(db, found, DueTicks((found.now,), 0, found.now + SECOND)) is not None
    assert len(jobs(db)) == 1


def test_nothing_is_fired_before_its_time_by_the_databases_clock(db: Database) -> None:
    """A supervisor whose idea of now is an hour ahead changes nothing."""
    declare(db, entry())
    soon = due_now(db, late=-timedelta(minutes=30))
    assert soon.next_at is not None
    assert fire(db, soon, DueTicks((soon.next_at,), 0, soon.now + timedelta(hours=1))) is None
    late = due_now(db)
    assert fire(db, late, DueTicks((late.now + timedelta(minutes=30),), 0, None)) is None
    assert jobs(db) == []


@pytest.mark.parametrize(
    "order", ["pause_schedule('k')", "set_schedule('k', cron => '0 0 1 1 *')", "unset_schedule('k')"]
)
def test_a_tick_computed_before_a_command_does_not_fire(db: Database, order: str) -> None:
    declare(db, entry())
    db.rows("select supervisor.set_schedule('k', missed => 2)")
    found = due_now(db)
    db.rows(f"select supervisor.{order}")
    assert fire(db, found, DueTicks((found.now,), 0, None)) is None


def test_a_plan_or_problem_is_stored_once(db: Database) -> None:
    declare(db, entry())
    found = look(db)["k"]
    assert found.next_at is None
    assert plan(db, found, None, "tz: gone")
    assert not plan(db, found, None, "tz: gone")
    assert row(db)["problem"] == "tz: gone"
    assert plan(db, found, found.now + SECOND)
    assert row(db)["problem"] is None
    assert not plan(db, found, found.now + 2 * SECOND)
    assert look(db)["k"].next_at == found.now + SECOND


# -- who defines -----------------------------------------------------------------------------------


def test_a_definition_is_taken_over_once(db: Database) -> None:
    assert declare(db, entry(), entry("k:b", cron="0 3 * * *")) == {"k", "k:b"}
    assert declare(db, entry(), entry("k:b", cron="0 3 * * *")) == set()
    db.rows("update supervisor.schedule set next_at = '2030-01-01'")
    assert declare(db, entry(missed=5), entry("k:b", cron="0 4 * * *")) == {"k", "k:b"}
    assert look(db)["k"].next_at is not None, "when it is due has not changed"
    assert look(db)["k:b"].next_at is None


def test_the_newer_of_two_definitions_counts_until_its_last_supervisor_is_gone(db: Database) -> None:
    old, new = entry(cron="0 1 * * *"), entry(cron="0 2 * * *")
    declare(db, old)
    declare(db, new)
    assert look(db)["k"].cron == "0 2 * * *"
    assert declare(db, old) == set(), "the old release says its word again, and changes nothing"
    assert look(db)["k"].cron == "0 2 * * *"
    # The new release is rolled back: its supervisors stop, and the old definition applies.
    db.execute(
        "update supervisor.schedule_version set expires_at = clock_timestamp() where entries @> %s",
        ['[{"cron": "0 2 * * *"}]'],
    )
    assert declare(db, old) == {"k"}
    assert look(db)["k"].cron == "0 1 * * *"
    # And rolled out once more, soon after: it is still the newer one.
    assert declare(db, new) == {"k"}


def test_a_definition_that_was_away_for_long_is_a_new_one(db: Database) -> None:
    old, new = entry(cron="0 1 * * *"), entry(cron="0 2 * * *")
    declare(db, old)
    declare(db, new)
    db.execute(
        "update supervisor.schedule_version set expires_at = expires_at - interval '20 minutes' where entries @> %s",
        ['[{"cron": "0 1 * * *"}]'],
    )
    assert declare(db, old) == {"k"}, "a release that is put back weeks later"
    assert look(db)["k"].cron == "0 1 * * *"


def test_entries_of_a_removed_handler_are_retired_when_its_last_supervisor_is_gone(db: Database) -> None:
    declare(db, entry(), entry("other", "other"), kinds=("k", "other"))
    assert declare(db, entry("other", "other"), kinds=("other",)) == set(), "another supervisor runs k still"
    db.execute("update supervisor.schedule_version set expires_at = clock_timestamp() where kind = 'k'")
    assert declare(db, entry("other", "other"), kinds=("other",)) == {"k"}
    assert set(look(db)) == {"other"}
    retired = row(db)
    assert retired["retired_at"] is not None
    with pytest.raises(errors.InvalidParameterValue, match="is retired"):
        db.rows("select supervisor.run_schedule('k')")
    assert declare(db, entry(), kinds=("k",)) == {"k"}
    assert row(db)["retired_at"] is None


def test_an_entry_stays_defined_while_a_supervisor_that_has_it_is_alive(db: Database) -> None:
    declare(db, entry("a"), entry("b", "other"), kinds=("k", "other"))
    assert {one.can_fire for one in look(db).values()} == {True}
    db.execute(
        "update supervisor.schedule_version set expires_at = clock_timestamp() - interval '1 s' where kind = 'k'"
    )
    assert {name: one.can_fire for name, one in look(db).items()} == {"a": False, "b": True}
    declare(db, entry("a"))
    assert look(db)["a"].can_fire


def test_an_entry_taken_off_its_handler_is_retired_at_once(db: Database) -> None:
    declare(db, entry(), entry("k:b"))
    assert declare(db, entry()) == {"k:b"}
    assert declare(db, kinds=("k",)) == {"k"}
    assert look(db) == {}


def test_a_handler_that_was_renamed_fires_under_one_name(db: Database) -> None:
    """Its old name is an alias, a kind that it has without entries."""
    declare(db, entry())
    assert declare(db, entry("new", "new"), kinds=("k", "new")) == {"k", "new"}
    assert declare(db, entry()) == set()
    assert set(look(db)) == {"new"}


def test_kinds_without_entries_write_nothing(db: Database) -> None:
    assert declare(db, kinds=("a", "b")) == set()
    assert db.value("select count(*)::int from supervisor.schedule_version") == 0


def test_concurrent_declarations_do_not_block_each_other(db: Database) -> None:
    conn = db.connect(autocommit=False)
    conn.execute(
        "select supervisor.declare_schedules(array['k'], %s, 60)", [json.dumps([{**entry()._asdict(), "payload": {}}])]
    )
    assert declare(db, entry()) is None
    conn.rollback()
    assert declare(db, entry()) == {"k"}


def test_an_operators_edit_survives_a_new_definition(db: Database) -> None:
    declare(db, entry(cron="0 1 * * *"))
    db.rows("select supervisor.set_schedule('k', cron => '30 5 * * *', tz => 'Europe/Paris', by => 'ann')")
    db.rows("update supervisor.schedule set next_at = '2030-01-01'")
    declare(db, entry(cron="0 2 * * *", missed=0))
    found = look(db)["k"]
    assert (found.cron, found.tz, found.missed) == ("30 5 * * *", "Europe/Paris", 0)
    assert found.next_at is not None, "the definition changed, when it is due did not"
    assert db.value("select supervisor.unset_schedule('k')") is True
    found = look(db)["k"]
    assert (found.cron, found.tz, found.next_at) == ("0 2 * * *", "UTC", None)
    assert db.value("select supervisor.unset_schedule('k')") is False


# -- orders ----------------------------------------------------------------------------------------


def test_an_entry_is_paused_and_resumed(db: Database) -> None:
    declare(db, entry())
    due_now(db)
    assert db.value("select supervisor.pause_schedule('k', by => 'ann')") is True
    assert db.value("select supervisor.pause_schedule('k', by => 'bob')") is False
    assert row(db)["paused_by"] == "ann"
    assert look(db) == {}
    assert db.value("select (supervisor.run_schedule('k', by => 'ann')).created") is True
    [(kind, headers, created_at)] = db.rows("select kind, headers, created_at from supervisor.job")
    assert abs(datetime.fromisoformat(headers.pop("tick")) - created_at) < timedelta(minutes=1)
    assert (kind, headers) == ("k", {"schedule": "k", "run_by": "ann"})
    assert db.value("select supervisor.resume_schedule('k')") is True
    assert db.value("select supervisor.resume_schedule('k')") is False
    assert look(db)["k"].next_at is None, "what was due meanwhile is not missed"


BAD_ORDERS = [
    ("set_schedule('k')", "nothing to set"),
    ("set_schedule('k', cron => '61 * * * *')", "cron is not a cron expression: bad minute"),
    ("set_schedule('k', cron => '* * * *')", "cron has 4 fields"),
    ("set_schedule('k', cron => '')", "cron has 0 fields"),
    ("set_schedule('k', cron => '0 0 30 2 *')", "bad day-of-month"),
    ("set_schedule('k', tz => 'Mars/Phobos')", "tz is 'Mars/Phobos'"),
    ("set_schedule('k', tz => 'europe/paris')", "tz is 'europe/paris'"),
    ("set_schedule('k', tz => 'localtime')", "tz is 'localtime'"),
    ("set_schedule('k', missed => -1)", "missed is -1"),
    ("set_schedule('k', missed => 1001)", "missed is 1001"),
    ("set_schedule('nobody', missed => 1)", "name: no schedule is called 'nobody'"),
    ("pause_schedule('nobody')", "name: no schedule is called 'nobody'"),
    ("pause_schedule('k', by => repeat('x', 201))", "by must be at most 200 bytes"),
    ("run_schedule(null)", "name: no schedule is called null"),
]


def test_bad_commands_are_refused_with_the_field_named(db: Database) -> None:
    declare(db, entry())
    before = row(db)
    for call, named in BAD_ORDERS:
        with pytest.raises(errors.InvalidParameterValue) as caught:
            db.rows(f"select supervisor.{call}")
        assert named in str(caught.value), call
        assert row(db) == before


def test_the_database_and_the_service_refuse_the_same_expressions(db: Database) -> None:
    """Random fields, good and bad. Only the service detects days that never fall on their weekdays."""
    draw = random.Random(7)
    good = [
        ["*", "0", "59", "*/5", "1-5", "5/10", "1,2,3", "10-20/3", "007"], ["*", "0", "30", "*/7", "58-59"],
        ["*", "0", "23", "0-23", "*/2", "1,5"], ["*", "1", "31", "L", "LW", "15-20", "*/9", "L/2", "30", "29"],
        ["*", "1", "jan", "FEB", "2", "4,6", "MAR-MAY", "*/3", "feb-apr/2"],
        ["*", "0", "7", "sun", "MON-FRI", "1#2", "5L", "*/2"],
    ]  # fmt: skip
    bad = [
        "60",
        "-1",
        "a",
        "",
        "1-",
        "*/0",
        "5-1",
        "1,,2",
        "MON#6",
        "8",
        "L",
        "JAN",
        "1#2",
        "32",
        "*-5",
        "1/2/3",
        "²",
        "?",
        "0x1",
        "9L",
        "1-L",
    ]
    texts = []
    for _ in range(1500):
        fields = [draw.choice(options) for options in good]
        if draw.random() < 0.4:
            fields[draw.randrange(6)] = draw.choice(bad)
        texts.append(" ".join(fields if draw.random() < 0.5 else fields[1:]))
    said: dict[str, str | None] = dict(
        db.rows("select t, supervisor.cron_problem(t) from unnest(%s::text[]) t", [texts])
    )
    differ, refused = [], 0
    for text in texts:
        try:
            Timetable(text)
            problem = None
        except InvalidSchedule as error:
            problem = error.reason
            refused += 1
        if (problem is None) != (said[text] is None) and "is never due" not in (problem or ""):
            differ.append((text, problem, said[text]))
    assert differ == []
    assert 200 < refused < 1200
