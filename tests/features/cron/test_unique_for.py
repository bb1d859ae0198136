"""A scheduled run's `unique_for` counts from its tick. One that blocks the next run causes a warning."""

import json
from datetime import timedelta

import pytest

from supervisor import enqueue, handler
from supervisor.core.features.cron.pitfalls import holds_key_until_next_run
from supervisor.core.features.cron.timetable import Timetable
from supervisor.core.runtime.advice import redirected
from supervisor.schedules import add_schedule
from tests.support.queue import Holder

HOUR = 3600


@pytest.mark.parametrize(
    ("options", "warnings"),
    [
        ({"every": 4, "unique_for": 5}, 1),
        ({"every": 4, "unique_for": 4}, 0),
        ({"every": 4, "unique_for": 2}, 0),
        ({"every": 4}, 0),
        ({"every": 4, "unique_for": 60, "unique_states": ["queued", "running"]}, 0),
        ({"cron": "0 9,10 * * *", "unique_for": timedelta(hours=2)}, 1),
        ({"cron": "0 9 * * *", "unique_for": 23.5 * HOUR}, 0),
        ({"cron": "CRON_TZ=Europe/Paris 0 9 * * *", "unique_for": 23.5 * HOUR}, 1),
    ],
)
def test_a_schedule_warns_if_its_key_outlasts_the_shortest_gap(db, options, warnings):
    said = []
    with redirected(said.append):
        add_schedule(db.connect(), "digest", "digest.send", unique_key="digest", **options)

    assert ["unique_for" in text for text in said] == [True] * warnings


@pytest.mark.parametrize(
    ("cron", "hours", "holds", "most_ticks"),
    [("1 3 * * *", 1, False, 0), ("2 3 1 * *", 27 * 24, False, 30), ("3 3 1 * *", 28 * 24 + 1, True, 30)],
)
def test_the_check_computes_few_ticks(monkeypatch, cron, hours, holds, most_ticks):
    computed, ticks = [], Timetable.ticks
    monkeypatch.setattr(Timetable, "ticks", lambda *args: (computed.append(tick) or tick for tick in ticks(*args)))

    assert holds_key_until_next_run(cron, "Europe/Berlin", {"unique_for": hours * HOUR}) == holds
    assert len(computed) <= most_ticks


def test_many_added_schedules_cause_one_warning_for_each_kind(db):
    @handler("digest.own", unique_key="digest:{customer}", unique_for=HOUR)
    def digest(customer: int) -> None: ...

    conn, said = db.connect(), []
    with redirected(said.append):
        add_schedule(conn, "rare", digest, {"customer": 0}, every=2 * HOUR)
        assert said == []
        for n in range(1, 4):
            add_schedule(conn, f"a{n}", digest, {"customer": n}, every=60 * n)
            add_schedule(conn, f"b{n}", "digest.named", every=60, unique_key=f"b{n}", unique_for=61)

    assert [text.split("'")[1] for text in said] == ["digest.own", "digest.named"]


def test_a_supervisor_warns_once_for_declared_schedules_and_for_those_from_sql(db, service):
    kinds = {
        "yearly": [{"cron": "0 0 1 7 *"}],
        "declared": [{"cron": "* * * * * *"}],
        "added": [],
        "slow": [{"cron": "* * * * * *"}],
    }
    options = {kind: {"unique_key": kind, "unique_for": HOUR} for kind in ("declared", "added")}
    options["yearly"] = {"unique_key": "yearly", "unique_for": 367 * 24 * HOUR}
    options["slow"] = {"unique_key": "slow", "runs_s": HOUR}
    env = {"CRON_ENTRIES": json.dumps(kinds), "CRON_OPTIONS": json.dumps(options)}
    supervisor = service(processes=1, drain_timeout_s=0, handlers="tests.support.cron_handlers", env=env)
    db.execute("select supervisor.add_schedule(name, 'added', '* * * * * *') from unnest(array['a', 'b']) name")

    db.wait_for("select count(*)::int from supervisor.schedule where skipped >= 3", 4, 60)
    supervisor.stop()

    warned = sorted(event["reason"].split("'")[1] for event in supervisor.events("input.doubtful"))
    assert warned == ["added", "declared", "yearly"]


def fire(db, *hours_ago):
    """Fire these ticks of the only schedule, and return how many were skipped."""
    db.execute("update supervisor.schedule set next_at = now() - interval '1 day'")
    ticks = "array(select now() - h * interval '1 hour' from unnest(%s::int[]) h)"
    call = f"supervisor.fire_ticks(s.name, s.revision, s.next_at, {ticks}, 0, null)"
    return db.value(f"select f.held from supervisor.schedule s, {call} f", [list(hours_ago)])


def test_a_unique_for_of_one_period_skips_no_tick_but_a_run_by_hand(db):
    conn, worker = db.connect(), Holder(db)
    add_schedule(conn, "digest", "digest.send", every=HOUR, unique_key="digest", unique_for=HOUR)
    for hours_ago in (1, 0):
        assert fire(db, hours_ago) == 0
        [run] = worker.claim().jobs
        worker.ack(run)

    assert enqueue(conn, "digest.send", unique_key="digest") == (run.id, False)


def test_a_tick_is_skipped_for_another_kind_and_ignores_a_stored_unknown_option(db):
    conn = db.connect()
    add_schedule(conn, "digest", "digest.send", every=HOUR, unique_key="digest")
    db.execute("""update supervisor.schedule set options = options || '{"runat": 1}'""")
    enqueue(conn, "other", unique_key="digest")

    assert fire(db, 0) == 1
