"""A job that waits has begun: for unique keys, for signals, and for operators who give it another time."""

import json
from datetime import UTC, datetime, timedelta

import pytest

from supervisor import signal
from supervisor.needs import close_need, open_need
from tests.db.shared import db, shared_dbs, shares_db  # noqa: F401
from tests.support.cli import Cli
from tests.support.needs import look
from tests.support.queue import Holder, enqueue, pruning, stored
from tests.support.waits import ends, running, wait, waiting, waits

# ruff: noqa: F811 - the fixtures

pytestmark = shares_db

KEYS = pytest.mark.parametrize(
    "keys",
    [
        {},
        {"ordering_key": "k"},
        {"concurrency_key": "k", "concurrency_limit": 5},
        {"rate_key": "k", "rate_limit": 50, "rate_period": timedelta(seconds=1)},
        {"fair_key": "k"},
    ],
    ids=lambda keys: next(iter(keys), "no key"),
)


@pytest.fixture
def holder(db):
    return Holder(db)


def due(db, job_id):
    return db.value("select run_at from supervisor.jobs where id = %s", [job_id])


def add(db, bulk=False, **options):
    """Enqueue with the unique key "u"; (id, created)."""
    if bulk:
        job = {"kind": "k", "unique_key": "u", **options}
        return db.rows("select id, created from supervisor.enqueue_many(%s)", [json.dumps([job])])[0]
    named = "".join(f", {name} => %({name})s" for name in options)
    return db.rows(f"select id, created from supervisor.enqueue('k', unique_key => 'u'{named})", options)[0]


# -- unique keys ---------------------------------------------------------------------------------------


@pytest.mark.parametrize("bulk", [False, True])
@pytest.mark.parametrize("event", ["waiting", "failed", "unavailable"])
@pytest.mark.parametrize("held_for", [{}, {"unique_for": timedelta(hours=1)}])
def test_a_replaced_job_that_has_only_waited_starts_afresh(db, holder, bulk, event, held_for):
    held = running(db, holder, unique_key="u", **held_for)
    wait(holder, held)
    holder.settle(held, event)
    before = stored(db, held.id)

    assert add(db, bulk, on_conflict="replace") == (held.id, False)

    for table in ("step", "job_after", "gated", "need_job"):
        assert db.value(f"select count(*) from supervisor.{table}") == 0, table
    assert stored(db, held.id)["created_at"] != before["created_at"], "the keys of its steps are new"
    assert holder.claim().ids == [held.id]


def test_a_replaced_job_gets_new_keys_even_if_its_run_has_stored_no_step(db, holder):
    job_id, _ = add(db)
    first = stored(db, job_id)["created_at"]
    add(db, on_conflict="replace")
    assert stored(db, job_id)["created_at"] == first
    holder.settle(holder.claim().jobs, "crashed")
    add(db, on_conflict="replace")
    assert stored(db, job_id)["created_at"] != first


@pytest.mark.parametrize("bulk", [False, True])
@pytest.mark.parametrize("on_conflict", ["skip", "replace"])
@pytest.mark.parametrize(("states", "is_free"), [(["queued"], True), (["running"], False)])
def test_a_job_that_waits_holds_its_key_as_a_running_one(db, holder, bulk, on_conflict, states, is_free):
    job_id = waiting(db, holder, unique_key="u", unique_states=states)
    other, created = add(db, bulk, unique_states=states, on_conflict=on_conflict)
    assert (created, other != job_id) == (is_free, is_free)
    assert db.value("select count(*) from supervisor.step") == (is_free or on_conflict == "skip")


# -- signals -------------------------------------------------------------------------------------------


def pass_time(db, seconds):
    for table, columns in {"signal": ("sent_at", "expires_at"), "step": ("began_at", "until", "ended_at")}.items():
        moved = ", ".join(f"{column} = {column} - make_interval(secs => {seconds})" for column in columns)
        db.execute(f"update supervisor.{table} set {moved}")


def prune(db, limit=100):
    return db.value(pruning(limit=limit))


@pytest.mark.parametrize("then", ["kept", "pruned", "overwritten"])
@pytest.mark.parametrize("job_was", ["waiting", "woken", "running", "dead"])
def test_a_signal_that_came_in_time_reaches_its_job_however_late(db, holder, job_was, then):
    held = running(db, holder)
    wait(holder, held, for_s=60)
    if job_was != "running":
        holder.settle(held, "dead" if job_was == "dead" else "waiting")
    look(db)
    assert signal(holder.conn, "go", "first", keep=1)
    if job_was == "woken":
        look(db)
    pass_time(db, 3600)
    if then == "pruned":
        prune(db)
        assert db.value("select count(*) from supervisor.signal") == 0
    elif then == "overwritten":
        assert signal(holder.conn, "go", "second")
        assert db.value("select value from supervisor.signal") == "second"
    if job_was == "running":
        holder.settle(held, "waiting")
    elif job_was == "dead":
        db.execute("select supervisor.retry_job(array[%s::bigint])", [held.id])
    look(db)

    assert ends(db, held.id) == [("done", '"first"')]
    [again] = holder.claim().jobs
    assert wait(holder, again) == ("done", '"first"')


@pytest.mark.parametrize("pruned", [False, True])
def test_a_signal_that_came_too_late_does_not_count(db, holder, pruned):
    job_id = waiting(db, holder, for_s=60)
    pass_time(db, 61)
    signal(holder.conn, "go", "late", keep=1)
    look(db)
    if pruned:
        pass_time(db, 2)
        prune(db)
    assert ends(db, job_id) == [("failed", None)]
    [again] = holder.claim().jobs
    assert wait(holder, again) == ("failed", None)


def test_a_signal_that_had_expired_before_the_wait_wakes_no_job(db, holder):
    signal(holder.conn, "go", "old", keep=1)
    pass_time(db, 2)
    job_id = waiting(db, holder)
    prune(db)
    assert (ends(db, job_id), stored(db, job_id)["waits_for"]) == ([(None, None)], "signal")


def test_a_signal_stays_until_all_its_waits_have_it(db, holder):
    jobs = [waiting(db, holder) for _ in range(5)]
    signal(holder.conn, "go", None, keep=1)
    pass_time(db, 2)
    with holder.conn.transaction():
        holder.conn.execute("select from supervisor.step where job_id = %s for update", [jobs[-1]])
        assert [prune(db, 3) for _ in range(3)] == [3, 1, 0]
    assert prune(db, 3) == 2
    assert [ends(db, job_id) for job_id in jobs] == [[("done", "null")]] * 5


def test_a_sender_that_keeps_its_transaction_open_holds_up_no_other_job(db, holder):
    job_id = waiting(db, holder)
    signal(holder.conn, "go", "first", keep=1)
    pass_time(db, 2)
    sender = db.connect()
    with sender.transaction(force_rollback=True):
        assert signal(sender, "go", "second")
        assert look(db) == 0
    db.wait_for("select let_in from supervisor.pass_gates('-infinity', 1000)", 1)
    assert ends(db, job_id) == [("done", '"first"')]


# -- another time --------------------------------------------------------------------------------------


def reschedule(db, job_id, hours=0):
    asked = "select run_at from supervisor.reschedule_job(array[%s::bigint], null, %s)"
    return db.value(asked, [job_id, timedelta(hours=hours)])


def needing(db, holder, **keys):
    close_need(holder.conn, "mail")
    held = running(db, holder, **keys)
    holder.settle(held, "held", reason="mail")
    return held.id


@KEYS
@pytest.mark.parametrize("waits_for", ["signal", "jobs", "need"])
def test_nothing_wakes_a_job_before_the_time_to_which_it_was_put_off(db, holder, waits_for, keys):
    if waits_for == "need":
        job_id = needing(db, holder, **keys)
    else:
        held = running(db, holder, **keys)
        children = enqueue(holder.conn, queue="other")
        wait(holder, held, kind=waits_for, jobs=children if waits_for == "jobs" else None)
        holder.settle(held, "waiting")
        job_id = held.id
    at = reschedule(db, job_id, 6)
    signal(holder.conn, "go")
    open_need(holder.conn, "mail")
    db.execute("select supervisor.cancel_job(array(select id from supervisor.job where queue = 'other'))")
    look(db)
    assert due(db, job_id) == at

    reschedule(db, job_id)
    db.wait_for(
        "select j.run_at <= clock_timestamp() from supervisor.pass_gates('-infinity', 1000), supervisor.job j", True
    )
    assert holder.claim().ids == [job_id]


def test_a_retry_forgets_that_a_job_was_put_off(db, holder):
    job_id = waiting(db, holder)
    reschedule(db, job_id, 6)
    db.execute("select supervisor.cancel_job(array[%s::bigint])", [job_id])
    db.execute("select supervisor.retry_job(array[%s::bigint])", [job_id])
    [held] = holder.claim().jobs
    wait(holder, held)
    holder.settle(held, "waiting")
    signal(holder.conn, "go")
    look(db)
    assert holder.claim().ids == [job_id]


@KEYS
def test_a_sleep_ends_when_its_job_is_made_due(db, holder, keys):
    job_id = waiting(db, holder, "sleep", 86400, **keys)
    reschedule(db, job_id)
    assert ends(db, job_id) == [("done", None)]


def test_only_the_first_sleep_or_pause_ends_and_no_timeout(db, holder):
    held = running(db, holder)
    waits(holder, held, [("asyncio.timeout", "sleep", 100), ("go", "signal", 200), ("long", "sleep", 400)])
    db.execute(
        "insert into supervisor.step (job_id, name, number, place, kind, state, until)"
        " values (%s, 'pauses', 1, 2, 'step', 'begun', now() + interval '300 seconds')",
        [held.id],
    )
    holder.settle(held, "waiting")
    reschedule(db, held.id)
    assert db.rows("select name from supervisor.step where until <= %s", [datetime.now(UTC)]) == [("pauses",)]


def test_the_command_says_what_becomes_of_each_wait(db, holder, tmp_path):
    jobs = [waiting(db, holder, "sleep", 86400), waiting(db, holder), needing(db, holder)]
    said = Cli(tmp_path, SUPERVISOR_DATABASE_URL=db.conninfo)("jobs", "reschedule", *map(str, jobs)).out.splitlines()
    endings = ("its sleep ends then", "still waits for its signal", "still waits for an unavailable dependency")
    assert [line.endswith(ending) for line, ending in zip(said, endings, strict=True)] == [True] * 3


def test_a_wait_that_is_no_longer_listed_does_not_wake_the_suspended_job(db, holder):
    held = running(db, holder)
    wait(holder, held, "dropped")
    signal(holder.conn, "over")
    assert [ends for ends, _ in waits(holder, held, [("over", "signal", None), ("open", "signal", None)])] == [
        "done",
        None,
    ]
    assert db.rows("select name from supervisor.step where state = 'woken'") == [("dropped",)]
