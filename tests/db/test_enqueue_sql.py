"""The public SQL functions, called as any language calls them, and the wake-ups they send."""

import contextlib
import json
import random
import threading
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import psycopg
import pytest

from tests.db.shared import shares_db
from tests.support.database import Database
from tests.support.queue import Conn, Holder, enqueue, stored, sweep
from tests.support.sizes import FULL

pytestmark = shares_db

COUNT = "select count(*)::int from supervisor.job"


@pytest.fixture
def conn(db: Database) -> Conn:
    return db.connect()


def call(conn: Conn, arguments: str) -> tuple[int, bool]:
    row = conn.execute(f"select id, created from supervisor.enqueue({arguments})".encode()).fetchone()
    assert row is not None
    return row[0], row[1]


def many(conn: Conn, jobs: list[dict[str, Any]]) -> list[tuple[int, bool]]:
    rows = conn.execute("select id, created from supervisor.enqueue_many(%s) order by ord", [json.dumps(jobs)])
    return [(row[0], row[1]) for row in rows.fetchall()]


# -- arguments ----------------------------------------------------------------------------------


@pytest.mark.pg("15", "16", "18")
def test_one_argument_is_enough_and_the_others_are_named(db: Database, conn: Conn) -> None:
    first, created = call(conn, "'k'")
    assert created
    job = stored(db, first)
    assert (job["queue"], job["priority"], job["payload"], job["headers"]) == ("default", 0, {}, {})
    assert (job["max_attempts"], job["max_crashes"], job["timeout"]) == (20, 3, None)
    second, _ = call(
        conn,
        """'k', '{"a": 1}', headers => '{"h": null}', queue => 'q', priority => -3, delay => '1 hour',
           max_attempts => 1, max_crashes => 1, timeout => '2 s', unique_key => 'u'""",
    )
    job = stored(db, second)
    assert (job["queue"], job["priority"], job["payload"], job["headers"]) == ("q", -3, {"a": 1}, {"h": None})
    assert (job["max_attempts"], job["max_crashes"], job["timeout"], job["unique_key"]) == (1, 1, "00:00:02", "u")
    assert db.value("select run_at - created_at from supervisor.job where id = %s", [second]).total_seconds() == 3600
    third, _ = call(conn, "'k', queue => null, priority => null, max_attempts => null, max_crashes => null")
    assert (stored(db, third)["queue"], stored(db, third)["max_attempts"]) == ("default", 20)


def test_a_time_in_the_past_means_now(db: Database, conn: Conn) -> None:
    for past in ("run_at => '2001-01-01+00'", "run_at => '-infinity'", "delay => '-1 day'", ""):
        job, _ = call(conn, f"'k', {past}".rstrip(", "))
        assert db.value("select run_at = created_at from supervisor.job where id = %s", [job])
    later, _ = call(conn, "'k', run_at => '2100-01-01+00'")
    assert stored(db, later)["run_at"].startswith("2100-01-01")


@pytest.mark.parametrize("option", ["", ", timeout => '1 s'", ", unique_key => n::text", ", tags => '{t}'"])
def test_a_job_without_a_time_is_due_at_the_moment_of_its_creation(db: Database, conn: Conn, option: str) -> None:
    """Many jobs, because two readings of the clock mostly give the same microsecond."""
    conn.execute(f"select from generate_series(1, 1000) n, supervisor.enqueue('k' || n{option})".encode())
    assert db.value(f"{COUNT} where run_at = created_at") == 1000


REFUSED = [
    ({"run_at": "2100-01-01+00", "delay": 5}, "give run_at or delay, not both"),
    ({"on_conflict": "ignore"}, "on_conflict is 'ignore', must be skip, replace or raise"),
    ({"payload": [1]}, "payload must be a JSON object, not array"),
    ({"payload": None}, "payload must be a JSON object, not null"),
    ({"headers": 7}, "headers must be a JSON object, not number"),
    ({"run_at": "infinity"}, "run_at must be finite"),
    ({"kind": None}, "kind must be 1 to 128 bytes long, not null"),
    ({"kind": ""}, "kind must be 1 to 128 bytes long, not 0"),
    ({"kind": "é" * 65}, "kind must be 1 to 128 bytes long, not 130"),
    ({"queue": ""}, "queue must be 1 to 128 bytes long, not 0"),
    ({"queue": "q" * 129}, "queue must be 1 to 128 bytes long, not 129"),
    ({"unique_key": ""}, "unique_key must be 1 to 1024 bytes long, not 0"),
    ({"unique_key": "u" * 1025}, "unique_key must be 1 to 1024 bytes long, not 1025"),
    ({"priority": 101}, "priority is 101, must be -100 to 100"),
    ({"priority": 70000}, "priority is 70000, must be -100 to 100"),
    ({"max_attempts": 0}, "max_attempts is 0, must be at least 1"),
    ({"max_crashes": -1}, "max_crashes is -1, must be at least 0"),
    ({"timeout": 0}, "timeout must be above 0"),
    ({"timeout": -1}, "timeout must be above 0"),
]


@pytest.mark.parametrize(("bad", "text"), REFUSED, ids=[text for _, text in REFUSED])
def test_the_error_for_an_invalid_job_quotes_no_payload(
    db: Database, conn: Conn, bad: dict[str, Any], text: str
) -> None:
    """Single and bulk refuse the same, with the field named; the caller's savepoint survives."""
    job = {"kind": "k", "payload": {"secret": "s3cret"}, **bad}
    casts = {
        "payload": "jsonb",
        "headers": "jsonb",
        "delay": "interval",
        "timeout": "interval",
        "run_at": "timestamptz",
    }
    named = ", ".join(f"{name} => %({name})s::{casts.get(name, 'text')}" for name in job)
    named = named.replace("::text", "") if "priority" in job or "max_attempts" in job or "max_crashes" in job else named
    params = {
        name: json.dumps(value)
        if name in ("payload", "headers")
        else f"{value} s"
        if name in ("delay", "timeout")
        else value
        for name, value in job.items()
    }
    with conn.transaction():
        with pytest.raises(psycopg.errors.InvalidParameterValue) as single, conn.transaction():
            conn.execute(f"select supervisor.enqueue({named})".encode(), params)
        with pytest.raises(psycopg.errors.InvalidParameterValue) as bulk, conn.transaction():
            many(conn, [{"kind": "k"}, job])
        kept = call(conn, "'k'")[0]
    assert single.value.diag.message_primary == text
    assert bulk.value.diag.message_primary == f"job 2: {text}"
    for error in (single, bulk):
        assert "s3cret" not in str(error.value)
    assert db.rows("select id from supervisor.job") == [(kept,)]


def test_a_bulk_enqueue_that_is_no_array_of_objects_is_refused(conn: Conn) -> None:
    for text, message in (("{}", "jobs must be a JSON array"), ("[{}, 3]", "job 2 must be a JSON object, not number")):
        with pytest.raises(psycopg.errors.InvalidParameterValue, match=message):
            conn.execute("select supervisor.enqueue_many(%s)", [text])
    assert many(conn, []) == []


@pytest.mark.parametrize(
    "payload",
    [
        {}, {"n": 2**63}, {"f": 1.5e-7}, {"t": "😀" * 2000}, {"big": "x" * 10_000_000}, {"q": "'\"\\;--$$"},
        {"": {"": []}},
        json.loads('{"a":' * 100 + "1" + "}" * 100),
    ],
    ids=["empty", "2^63", "float", "four-byte text", "10 MB", "quotes", "empty keys", "100 deep"],
)  # fmt: skip
def test_a_job_is_claimed_as_it_was_stored(db: Database, conn: Conn, payload: dict[str, Any]) -> None:
    """Any JSON value, while a supervisor waits for notifications."""
    db.execute("insert into supervisor.waiting values (1)")
    [one] = enqueue(conn, payload=json.dumps(payload))
    [(two, _)] = many(conn, [{"kind": "k", "payload": payload}])
    claim = Holder(db).claim(2)
    assert [(job.id, json.loads(job.payload)) for job in claim.jobs] == [(one, payload), (two, payload)]


# -- unique keys --------------------------------------------------------------------------------


def test_skip_keeps_the_job_that_has_the_key_queued_or_running(db: Database, conn: Conn) -> None:
    first = call(conn, "'old', unique_key => 'u'")
    assert call(conn, "'old', unique_key => 'u'") == (first[0], False)
    holder = Holder(db)
    [held] = holder.claim().jobs
    assert call(conn, "'new', unique_key => 'u', on_conflict => 'skip'") == (first[0], False)
    assert stored(db, first[0])["kind"] == "old"
    holder.ack(held)
    assert call(conn, "'new', unique_key => 'u'")[1] is True


def test_replace_makes_another_job_of_a_queued_one(db: Database, conn: Conn) -> None:
    """The new job starts with fresh counts. The crashes of the replaced job would bury it early."""
    first, _ = call(conn, """'new', '{"v": 1}', unique_key => 'u', timeout => '1 s'""")
    db.execute("update supervisor.job set attempts = 7, crashes = 2, priority = priority + 1000, unknown_since = now()")
    again = call(
        conn,
        """'new', '{"v": 2}', unique_key => 'u', on_conflict => 'replace', queue => 'q', priority => 5, delay => '1 h',
           headers => '{"h": 1}'""",
    )
    assert again == (first, False)
    job = stored(db, first)
    assert (job["kind"], job["payload"], job["queue"], job["priority"], job["timeout"], job["headers"]) == (
        "new", {"v": 2}, "q", 5, None, {"h": 1}
    )  # fmt: skip
    assert (job["attempts"], job["crashes"], job["suspect"]) == (0, 0, False)
    assert db.value("select unknown_since is null and run_at > now() + interval '59 min' from supervisor.job")


def test_raise_names_the_job_that_has_the_key(conn: Conn) -> None:
    first, _ = call(conn, "'k', unique_key => 'u', on_conflict => 'raise'")
    with pytest.raises(psycopg.errors.UniqueViolation) as error:
        call(conn, "'k', unique_key => 'u', on_conflict => 'raise'")
    assert error.value.diag.message_detail == f"job {first} holds it"
    with pytest.raises(psycopg.errors.UniqueViolation):
        many(conn, [{"kind": "k"}, {"kind": "k", "unique_key": "u", "on_conflict": "raise"}])


@pytest.mark.pg("15", "16", "18")
@pytest.mark.parametrize("on_conflict", ["skip", "replace"])
def test_a_bulk_enqueue_equals_single_calls(db: Database, conn: Conn, on_conflict: str) -> None:
    """With keys repeated in the bulk, taken by queued and running jobs, and different options."""
    running = call(conn, "'b', unique_key => 'k-running'")[0]
    assert Holder(db).claim(1).ids == [running]
    call(conn, "'f', unique_key => 'k-queued'")
    jobs: list[dict[str, Any]] = [
        {"kind": "a", "payload": {"n": 0}, "queue": "q", "priority": 3, "max_attempts": 2, "max_crashes": 4,
         "timeout": 1.5},
        {"kind": "b", "unique_key": "k-running", "payload": {"n": 1}},
        {"kind": "c", "unique_key": "z", "payload": {"n": 2}, "delay": 3600},
        {"kind": "d", "unique_key": "a", "payload": {"n": 3}, "headers": {"x": 1}},
        {"kind": "c", "unique_key": "z", "payload": {"n": 4}, "priority": 9},
        {"kind": "f", "unique_key": "k-queued", "payload": {"n": 5}, "run_at": "2100-01-01T00:00:00+00:00"},
        {"kind": "c", "unique_key": "z", "payload": {"n": 6}},
    ]  # fmt: skip
    for job in jobs:
        job["on_conflict"] = on_conflict
    question = (
        "select unique_key, kind, payload, queue, priority, max_attempts, max_crashes, timeout, headers, lease is null,"
        " run_at > now() + interval '1 min' from supervisor.job order by unique_key, kind"
    )
    with conn.transaction(force_rollback=True):
        singles = []
        for job in jobs:
            named = {**job, "payload": json.dumps(job["payload"]), "headers": json.dumps(job.get("headers", {}))}
            for seconds in ("delay", "timeout"):
                if seconds in named:
                    named[seconds] = f"{named[seconds]} s"
            arguments = ", ".join(f"{name} => %({name})s" for name in named)
            row = conn.execute(f"select id, created from supervisor.enqueue({arguments})".encode(), named).fetchone()
            assert row is not None
            singles.append((row[0], row[1]))
        by_singles = conn.execute(question.encode()).fetchall()
    bulk = many(conn, jobs)
    assert conn.execute(question.encode()).fetchall() == by_singles
    assert [created for _, created in bulk] == [created for _, created in singles]
    for one in range(len(jobs)):
        for other in range(one):
            assert (bulk[one][0] == bulk[other][0]) is (singles[one][0] == singles[other][0])


def test_ids_of_a_bulk_enqueue_without_keys_rise_with_the_position(conn: Conn) -> None:
    jobs = [{"kind": "k", "unique_key": f"u{97 * n % 50}" if n % 3 == 0 else None} for n in range(50)]
    answers = many(conn, jobs)
    assert all(created for _, created in answers)
    ids = [answers[n][0] for n in range(50) if n % 3]
    assert ids == sorted(ids)


def test_a_cancel_of_many_and_a_bulk_enqueue_that_replaces_them_cannot_deadlock(db: Database, conn: Conn) -> None:
    """Ids rise as keys fall here: taken in the order of ids, the two would meet half-way."""
    later, first = enqueue(conn, unique_key="z")[0], enqueue(conn, unique_key="a")[0]
    gate = db.connect(autocommit=False)
    gate.execute("select from supervisor.job where id = %s for update", [first])
    other = db.connect()
    bulk = [{"kind": "k", "unique_key": key, "on_conflict": "replace"} for key in ("a", "z")]
    blocked = "select wait_event_type from pg_stat_activity where pid = %s"
    with ThreadPoolExecutor(2) as pool:
        replacing = pool.submit(many, conn, bulk)
        db.wait_for(blocked, "Lock", params=[conn.info.backend_pid])
        cancelling = pool.submit(
            lambda: other.execute("select * from supervisor.cancel_job(%s)", [[later, first]]).fetchall()
        )
        db.wait_for(blocked, "Lock", params=[other.info.backend_pid])
        gate.rollback()
        assert replacing.result(30) == [(first, False), (later, False)]
        assert cancelling.result(30) == [(first, "cancelled"), (later, "cancelled")]


def test_a_bulk_enqueue_starts_over_if_it_meets_a_session_that_locks_in_another_order(db, conn):
    """As a claim does, in the rare case that the server makes it wait."""
    a, b, c = (enqueue(conn, unique_key=key)[0] for key in "abc")
    gate, other = db.connect(autocommit=False), db.connect()
    gate.execute("select from supervisor.job where id = %s for update", [b])
    bulk = [{"kind": "k", "unique_key": key, "on_conflict": "replace"} for key in "abc"]
    has_looked_for_a_deadlock = """select count(*) from pg_locks where pid = %s and not granted
        and waitstart < clock_timestamp() - 2 * current_setting('deadlock_timeout')::interval"""
    with ThreadPoolExecutor(2) as pool:
        replacing = pool.submit(many, conn, bulk)
        db.wait_for(
            "select wait_event_type from pg_stat_activity where pid = %s", "Lock", params=[conn.info.backend_pid]
        )
        locking = pool.submit(
            other.execute, f"select from supervisor.job where id in ({a}, {c}) order by id desc for update"
        )
        db.wait_for(has_looked_for_a_deadlock, 1, params=[other.info.backend_pid])
        gate.rollback()
        assert replacing.result(30) == [(a, False), (b, False), (c, False)]
        with contextlib.suppress(psycopg.errors.DeadlockDetected):  # on a busy machine, it can lose the second round
            assert locking.result(30).rowcount == 2


def test_a_producer_that_comes_second_to_a_running_job_does_not_keep_the_keys_row_locked(db, conn):
    """It goes on to lock the first one's successor, and whoever has that lock needs the row next."""
    enqueue(conn, unique_key="a")
    Holder(db).claim(1)
    first, second = db.connect(autocommit=False), db.connect(autocommit=False)
    [successor] = enqueue(first, unique_key="a", on_conflict="replace")
    db.execute("select supervisor.cancel_job(array(select id from supervisor.job))")
    with ThreadPoolExecutor(1) as pool:
        skipping = pool.submit(enqueue, second, unique_key="a", on_conflict="skip")
        db.wait_for(
            "select wait_event_type from pg_stat_activity where pid = %s", "Lock", params=[second.info.backend_pid]
        )
        first.commit()
        assert skipping.result(30) == [successor]
    assert db.rows("select job_id from supervisor.unique_hold for update skip locked") == [(successor,)]


@pytest.mark.pg("15", "16", "18")
def test_bulk_enqueues_with_keys_in_common_workers_and_operators_never_deadlock(db: Database) -> None:
    """Keys are locked one by one in the order of keys. Running jobs are locked in the order of ids.

    Two bulks would deadlock if each inserted its new keys first and locked the others afterwards.
    """
    stop = threading.Event()

    def produce(number: int) -> None:
        rng, conn = random.Random(number), db.connect()
        for _ in range(40):
            keys = [f"key-{rng.randrange(30)}" for _ in range(20)]
            many(
                conn, [{"kind": "k", "unique_key": key, "on_conflict": rng.choice(["skip", "replace"])} for key in keys]
            )

    def consume() -> None:
        rng, holder = random.Random(9), Holder(db)
        while not stop.is_set():
            jobs = holder.claim(8).jobs
            holder.ack(*jobs[:4])
            holder.settle(jobs[4:], rng.choice(["released", "dead"]))

    def operate() -> None:
        conn = db.connect()
        while not stop.is_set():
            conn.execute("select * from supervisor.cancel_job(array(select id from supervisor.job limit 1))")
            # A key that is held again by now is refused, as it should be; a deadlock is not.
            with contextlib.suppress(psycopg.errors.UniqueViolation):
                conn.execute("select supervisor.retry_job(array(select id from supervisor.dead_letter limit 3))")
            sweep(conn, front="2026-01-01 00:00:00.000001+00")

    with ThreadPoolExecutor(5) as pool:
        others = [pool.submit(consume), pool.submit(operate)]
        try:
            for producer in [pool.submit(produce, number) for number in range(3)]:
                producer.result(60)
        finally:
            stop.set()
        for other in others:
            other.result(30)
    # A successor has its key in unique_hold.
    assert db.rows("select id from supervisor.job where supervisor.key_of(id, unique_key) is null") == []


# -- wake-ups -----------------------------------------------------------------------------------


class Ear:
    """A listening connection. `heard` returns the notifications of all committed transactions."""

    def __init__(self, db: Database, waiting: bool = True) -> None:
        self.db = db
        if waiting:
            db.execute("insert into supervisor.waiting values (1)")
        self.conn = db.connect()
        self.conn.execute("listen supervisor")

    def heard(self) -> list[dict[str, Any]]:
        """Everything before a notification of our own: they are delivered in order of commit."""
        self.db.execute("select pg_notify('supervisor', 'over')")
        found: list[dict[str, Any]] = []
        for notice in self.conn.notifies(timeout=30):
            if notice.payload == "over":
                return found
            assert len(notice.payload.encode()) < 8000
            found.append(json.loads(notice.payload))
        pytest.fail("its own notification did not arrive")


def test_a_statement_notifies_each_queue_once(db: Database, conn: Conn) -> None:
    ear = Ear(db)
    conn.execute(
        b"insert into supervisor.job (kind, queue, priority, run_at)"
        b" select 'k', 'q' || n % 3, n % 2, now() + n * interval '1 s' from generate_series(1, 900) n"
    )
    notices = ear.heard()
    assert sorted(notice["queue"] for notice in notices) == ["q0", "q1", "q2"]
    assert all(notice["priorities"] == [0, 1] for notice in notices)
    first = {row[0]: float(row[1]) for row in db.rows(
        "select queue, extract(epoch from min(run_at)) from supervisor.job group by 1")}  # fmt: skip
    assert {notice["queue"]: notice["at"] for notice in notices} == first


@pytest.mark.pg(*(("15", "16", "18") if FULL else ("18",)))
@pytest.mark.parametrize("keys", ["none", "new", "taken"])
def test_a_bulk_enqueue_of_thousands_notifies_each_queue_once(db: Database, conn: Conn, keys: str) -> None:
    """5,000 jobs in 500 queues with 60-byte names. A unique_key adds no notification."""
    key = None if keys == "none" else "u"
    jobs = [
        {"kind": "k", "queue": f"{n % 500:060}", "unique_key": key and f"{key}{n}", "on_conflict": "replace"}
        for n in range(5000)
    ]
    if keys == "taken":
        many(conn, jobs)
    ear = Ear(db)
    with conn.transaction():
        assert len(many(conn, jobs)) == 5000
    notices = ear.heard()
    assert sorted(notice["queue"] for notice in notices) == sorted(f"{n:060}" for n in range(500))
    assert db.value(COUNT) == 5000


@pytest.mark.parametrize("keyed", [0, 1, 30])
def test_a_bulk_enqueue_with_options_notifies_each_queue_once_with_a_position(
    db: Database, conn: Conn, keyed: int
) -> None:
    jobs = [
        {"kind": "k", "queue": "now", "priority": 1, "tags": ["a"]},
        {"kind": "k", "queue": "now", "priority": 2, "delay": 60},
        {"kind": "k", "queue": "now", "priority": 3, "ordering_key": "parked"},
        {"kind": "k", "queue": "later", "delay": 60},
        *({"kind": "k", "queue": "now", "unique_key": f"u{n}"} for n in range(keyed)),
    ]
    ear = Ear(db)
    many(conn, jobs)
    told = [(one["queue"], one["priorities"], one["at"]) for one in ear.heard() if not one.get("gate")]
    assert sorted(told) == db.rows(
        "select queue, array_agg(distinct priority), extract(epoch from min(run_at))::float8"
        " from supervisor.job where gated is null group by 1 order by 1"
    )


def test_no_notification_is_sent_if_no_supervisor_waits(db: Database, conn: Conn) -> None:
    ear = Ear(db, waiting=False)
    call(conn, "'k'")
    many(conn, [{"kind": "k"}, {"kind": "k", "unique_key": "u"}])
    call(conn, "'k', unique_key => 'u', on_conflict => 'replace'")
    holder = Holder(db)
    holder.settle(holder.claim(5).jobs, "released")
    assert ear.heard() == []


def test_a_rolled_back_enqueue_sends_no_notification(db: Database, conn: Conn) -> None:
    ear = Ear(db)
    with conn.transaction():
        with conn.transaction(force_rollback=True):
            call(conn, "'k', queue => 'gone'")
        call(conn, "'k', queue => 'stays'")
    assert [notice["queue"] for notice in ear.heard()] == ["stays"]


def test_a_replacement_notifies_and_a_skipped_conflict_does_not(db: Database, conn: Conn) -> None:
    call(conn, "'k', unique_key => 'u'")
    ear = Ear(db)
    call(conn, "'k', unique_key => 'u'")
    many(conn, [{"kind": "k", "unique_key": "u"}])
    assert ear.heard() == []
    call(conn, "'k', unique_key => 'u', on_conflict => 'replace', queue => 'q', priority => 7, delay => '1 min'")
    [notice] = ear.heard()
    assert (notice["queue"], notice["priorities"]) == ("q", [7])
    assert notice["at"] == float(db.value("select extract(epoch from run_at) from supervisor.job"))


def test_more_priorities_than_fit_are_left_out_and_odd_names_do_fit(db: Database, conn: Conn) -> None:
    ear = Ear(db)
    odd = '\x01"\\\n' * 32
    conn.execute(
        "insert into supervisor.job (kind, queue, priority) select 'k', %s, n - 100 from generate_series(0, 200) n",
        [odd],
    )
    [notice] = ear.heard()
    assert (notice["queue"], notice["priorities"]) == (odd, None)


def test_released_jobs_notify_with_their_position(db: Database, conn: Conn) -> None:
    ids = [call(conn, f"'k', queue => '{queue}'")[0] for queue in ("default", "default", "other")]
    holder = Holder(db)
    jobs = holder.claim(2).jobs
    ear = Ear(db)
    holder.settle(jobs, "released")
    [notice] = ear.heard()
    assert notice["queue"] == "default"
    assert notice["at"] == float(
        db.value("select extract(epoch from run_at) from supervisor.job where id = %s", [ids[0]])
    )
    # The worker itself reports jobs that are due later.
    holder.settle(holder.claim(2).jobs, "failed", delay_s=60)
    assert ear.heard() == []


def test_cancelling_a_running_job_notifies_even_if_no_supervisor_waits(db: Database, conn: Conn) -> None:
    ear = Ear(db, waiting=False)
    [job, queued] = enqueue(conn, 2)
    holder = Holder(db)
    [held] = holder.claim(1).jobs
    what: dict[int, str] = dict(db.rows("select * from supervisor.cancel_job(%s)", [[job, queued]]))
    assert what == {job: "asked", queued: "cancelled"}
    assert ear.heard() == [{"cancel": job, "session": holder.session, "claims": held.token}]
