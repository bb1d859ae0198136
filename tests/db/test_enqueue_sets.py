"""Bulks are added by the set, and make the same jobs as single calls."""

import json
import random
import threading
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import psycopg
import pytest

from supervisor import Enqueued, NewJob, enqueue, enqueue_many, handler
from supervisor.errors import InvalidJob, UniqueConflict
from tests.db.job_states import end
from tests.db.shared import own_db, shares_db
from tests.support.database import Database
from tests.support.declarations import declare
from tests.support.queue import Conn, Holder

pytestmark = [pytest.mark.slow, shares_db]

BLOCKED = "select wait_event_type from pg_stat_activity where pid = %s"
OPTIONS: list[dict[str, Any]] = [
    {"unique_key": "k{key}"},
    {"unique_for": 3600, "unique_key": "k{key}"},
    {"fair_key": "f{account}", "fair_weight": 2},
    {"ordering_key": "o{account}", "on_dead": "hold"},
    {"concurrency_key": "c{account}", "concurrency_limit": 3},
    {"rate_key": "r", "rate_limit": 5, "rate_period": 60},
    {"start_within": 600},
    {"in_": 3600},
    {"tags": ["b", "a"], "queue": "other", "priority": 5, "timeout": 9, "headers": {"a": "b"}},
]
MADE = b"""
select j.payload, to_jsonb(j) - '{id,run_at,created_at,start_by}'::text[], j.start_by is null,
       j.run_at > now() + interval '1 minute', to_jsonb(g) - '{job_id,due_at}'::text[], h.unique_key, h.states,
       array(select l.parent from supervisor.job_after l where l.child = j.id),
       exists (select from supervisor.gate_note n where n.key = j.id::text)
  from supervisor.job j
  left join supervisor.gated g on g.job_id = j.id
  left join supervisor.unique_hold h on h.job_id = j.id
 order by j.id"""


@handler("sets.job")
async def job(n: int, key: int | str | None = 0, account: int | bool = 0) -> None: ...


def numbered(count: int) -> list[dict[str, int]]:
    return [{"n": n, "key": n} for n in range(count)]


def made(conn: Conn, answers: list[Enqueued]) -> object:
    """What an enqueue has done, without the ids that it has taken. It is undone."""
    payloads = dict(conn.execute("select id, payload from supervisor.job").fetchall())
    found = conn.execute(MADE).fetchall(), [(payloads.get(one.id, one.id), one.created) for one in answers]
    conn.rollback()
    return found


@pytest.mark.pg("15", "18")
def test_generated_bulk_enqueues_equal_single_calls(db: Database) -> None:
    conn, rng = db.connect(autocommit=False), random.Random(1)
    for key, state in enumerate(["done", "dead", "running", "done", "running", "queued", "queued"]):
        held = {"unique_for": 3600} if key % 2 else {}
        parent = job.at(unique_key=f"k{key}", **held).enqueue(db.connect(), n=-key).id
        end(db, parent, state)

    def options() -> dict[str, Any]:
        chosen = rng.sample([*OPTIONS, {"after": [parent], "after_failed": "run"}], rng.randint(1, 4))
        return {name: value for one in chosen for name, value in one.items()}

    for case in range(16):
        payloads = [{"n": n, "key": rng.randrange(50), "account": rng.randrange(3)} for n in range(45)]
        alike = job.at(**options())
        each = [alike if case % 2 else job.at(**options() | (OPTIONS[0] if n % 5 else {})) for n in range(45)]
        singly = made(conn, [one.enqueue(conn, **payload) for one, payload in zip(each, payloads, strict=True)])
        jobs = [one.from_payload(payload) for one, payload in zip(each, payloads, strict=True)]
        assert made(conn, enqueue_many(conn, jobs)) == singly, case
        if case % 2:
            assert made(conn, alike.enqueue_many(conn, payloads)) == singly, case


def in_line(conn: Conn) -> list[int]:
    """The numbers of the jobs, in the order in which each lane gives them out. The enqueue is undone."""
    assert conn.execute("select count(*) from supervisor.job where run_at > clock_timestamp()").fetchone() == (0,)
    found = conn.execute("select payload -> 'n' from supervisor.job order by queue, priority, run_at, id").fetchall()
    conn.rollback()
    return [n for (n,) in found]


@pytest.mark.parametrize("unique", ["none", "all", "some", "few"])
def test_generated_bulk_enqueues_take_the_turns_of_single_calls(db: Database, unique: str) -> None:
    conn, rng = db.connect(autocommit=False), random.Random(2)
    share = {"none": 0, "all": 1, "some": 0.6, "few": 0.2}[unique]
    for case in range(8):
        each = [
            job.at(
                fair_key=rng.choice("aaaabbc"),
                fair_weight=rng.randint(1, 3) if case & 1 else 1,
                priority=rng.randrange(2) if case & 2 else 0,
                **({"unique_key": f"k{rng.randrange(40)}"} if rng.random() < share else {}),
            )
            for _ in range(60)
        ]
        lines = []
        for singly in (60, 10 if case & 4 else 0):
            for n in range(singly):
                each[n].enqueue(conn, n=n)
            enqueue_many(conn, [each[n].from_payload({"n": n}) for n in range(singly, 60)])
            lines.append(in_line(conn))
        assert lines[1] == lines[0], case


def test_a_large_bulk_enqueue_does_not_pass_the_jobs_that_came_just_before_it(db: Database) -> None:
    conn = db.connect(autocommit=False)
    jobs = {"like": {"kind": "a", "fair_key": "large"}, "each": {"payload": numbered(5000)}}
    text = json.dumps(jobs)
    enqueue(conn, "a", {"n": -1}, fair_key="small")
    conn.execute("select count(*) from supervisor.enqueue_many(%s)", [text])
    enqueue(conn, "a", {"n": 5000}, fair_key="large")
    assert in_line(conn) == list(range(-1, 5001))


@pytest.mark.parametrize("declared", [{}, {"queue": "own", "concurrency_limit": 2}, {"ordering_key": "o{account}"}])
def test_similar_jobs_enqueued_by_name_equal_single_calls(db: Database, declared: Any) -> None:
    declare(db, {"sets.named": declared})
    conn = db.connect(autocommit=False)
    limited = {"concurrency_key": "c", "concurrency_limit": 4}
    for common, last in [
        ({"unique_key": "k{key}"}, {}),
        ({"fair_key": "f"}, {"fair_key": "f{account}"}),
        ({"fair_key": "f"}, {"fair_key": None}),
        ({"fair_key": "f"}, {"fair_weight": 2}),
        ({"unique_key": "k"}, {"unique_key": None}),
        ({}, {"unique_key": "k"}),
        ({}, {"ordering_key": "o"}),
        ({}, {"queue": "default"}),
        ({}, {"in_": 3600}),
        ({}, {"timeout": 5}),
        ({}, {"headers": {"a": "b"}}),
        (limited, {"concurrency_key": "d"}),
        (limited, {"concurrency_limit": 5}),
    ]:
        each = [({"n": n, "key": n, "account": n % 3}, common | (last if n == 20 else {})) for n in range(21)]
        singly = made(conn, [enqueue(conn, "sets.named", payload, **options) for payload, options in each])
        jobs = [NewJob("sets.named", payload, **options) for payload, options in each]
        assert made(conn, enqueue_many(conn, jobs)) == singly, (common, last)


def test_jobs_with_unique_keys_take_one_insert_even_if_some_keys_are_taken(db: Database) -> None:
    conn, keyed = db.connect(), job.at(unique_key="k{key}")
    taken = [keyed.enqueue(conn, n=-1, key=3).id, keyed.at(unique_for=60).enqueue(conn, n=-1, key=4).id]
    answers = keyed.enqueue_many(conn, numbered(30))
    assert [one.id for one in answers if not one.created] == taken
    assert db.value("select count(distinct cmin::text)::int from supervisor.job where id <> all (%s)", [taken]) == 1


def test_a_taken_key_among_many_is_replaced_or_raised(db: Database) -> None:
    conn, keyed = db.connect(), job.at(unique_key="k{key}")
    old = keyed.enqueue(conn, n=-1, key=17).id
    with pytest.raises(UniqueConflict, match="k17"):
        keyed.at(on_conflict="raise").enqueue_many(conn, numbered(30))
    assert keyed.at(on_conflict="replace").enqueue_many(conn, numbered(30))[17] == (old, False)
    assert db.rows("select (payload ->> 'n')::int from supervisor.job order by 1") == [(n,) for n in range(30)]


@pytest.mark.parametrize("states", [None, ["queued"]], ids=["in its row", "in unique_hold"])
def test_a_key_that_is_committed_while_the_bulk_waits_is_not_taken_twice(db: Database, states: Any) -> None:
    conn, other = db.connect(), db.connect(autocommit=False)
    first = enqueue(other, job.kind, unique_key="k7", unique_states=states).id
    with ThreadPoolExecutor(1) as pool:
        adding = pool.submit(lambda: job.at(unique_key="k{key}").enqueue_many(conn, numbered(30)))
        db.wait_for(BLOCKED, "Lock", params=[conn.info.backend_pid])
        other.commit()
        assert [one.id for one in adding.result(30) if not one.created] == [first]
    assert db.value("select count(*)::int from supervisor.job") == 30


def test_a_key_holder_that_ends_after_the_conflict_is_still_returned(db: Database) -> None:
    conn, other = db.connect(), db.connect(autocommit=False)
    first = enqueue(conn, job.kind, unique_key="k0").id
    enqueue(other, "other", unique_key="k9")
    with ThreadPoolExecutor(1) as pool:
        adding = pool.submit(lambda: job.at(unique_key="k{key}").enqueue_many(conn, numbered(30)))
        db.wait_for(BLOCKED, "Lock", params=[conn.info.backend_pid])
        end(db, first, "done")
        other.rollback()
        assert [one.id for one in adding.result(30) if not one.created] == [first]


@own_db
def test_large_bulk_enqueues_with_keys_in_common_never_deadlock_and_each_answer_has_its_key(db: Database) -> None:
    stop = threading.Event()

    def produce(number: int) -> list[tuple[int, str]]:
        rng, conn, found = random.Random(number), db.connect(), []
        for _ in range(15):
            keys = rng.sample(range(60), 30)
            keyed = job.at(unique_key="k{key}", on_conflict=rng.choice(["skip", "skip", "replace"]))
            answers = keyed.enqueue_many(conn, [{"n": 0, "key": key} for key in keys])
            found += [(one.id, f"k{key}") for one, key in zip(answers, keys, strict=True)]
        return found

    def consume() -> None:
        holder = Holder(db)
        while not stop.is_set():
            holder.ack(*holder.claim(20).jobs)

    with ThreadPoolExecutor(4) as pool:
        consumer = pool.submit(consume)
        try:
            answers = {one for producer in [pool.submit(produce, n) for n in range(3)] for one in producer.result(60)}
        finally:
            stop.set()
        consumer.result(30)
    keys = (
        "select j.id, supervisor.key_of(j.id, j.unique_key) from supervisor.jobs j"  # a successor's is in unique_hold
    )
    assert answers == set(db.rows(keys))


def test_customers_of_one_bulk_enqueue_take_turns(db: Database) -> None:
    job.at(fair_key="f{account}").enqueue_many(db.connect(), [{"n": n, "account": n // 20} for n in range(40)])
    first = [key for (key,) in db.rows("select fair_key from supervisor.job order by run_at, id limit 10")]
    assert first.count("f0") == first.count("f1")


@pytest.mark.parametrize("key", ["{key}:{account}", "100%s{key}%", "{other}{key}", "{key}" * 6, "{n}"])
def test_keys_are_filled_for_many_as_for_one(db: Database, key: str) -> None:
    values = [7, -1, "", "a%sb", '"\\{n}', None, "é" * 100]
    payloads = [{"n": n, "key": values[n % 7], "account": [1, True, False][n % 3]} for n in range(21)]
    keyed = job.at(fair_key=key)
    keyed.enqueue_many(db.connect(), payloads)
    expected = [(keyed.from_payload(payload).fair_key,) for payload in payloads]
    assert db.rows("select fair_key from supervisor.job order by id") == expected


def test_one_empty_key_among_many_is_refused(db: Database) -> None:
    with pytest.raises(InvalidJob, match="is empty with these arguments"):
        job.at(unique_key="{key}").enqueue_many(db.connect(), [*numbered(30), {"n": 0, "key": ""}])


@pytest.mark.parametrize(
    ("like", "each", "problem"),
    [
        ({"priority": 101}, {"payload": [{}]}, "job 1: priority is 101"),
        ({}, {"payload": [{}, []]}, "job 2: payload must be a JSON object, not array"),
        ({}, {"payload": [{}, {"a": json.loads("[" * 300 + "]" * 300)}]}, "job 2: payload is nested deeper"),
        ({"unique_key": "k"}, {"payload": [{}, {}], "unique_key": ["a", ""]}, "job 2: unique_key must be 1 to 1024"),
        ({"fair_key": "k"}, {"payload": [{}], "fair_key": ["x" * 1025]}, "job 1: fair_key must be 1 to 1024"),
        ({"unique_key": "k"}, {"payload": [{}], "unique_key": ["a", "b"]}, "each must have"),
        ({}, {"payload": [{}], "rate_key": ["a"]}, "each must have"),
        ({"queue": "a"}, {"payload": [{}], "queue": ["b"]}, "each must have"),
        ({}, {"payload": []}, "each must have"),
        ({}, 7, "each must have"),
        ({}, None, "each must have"),
    ],
)
def test_the_short_form_is_checked_like_the_long_one(db: Database, like: Any, each: Any, problem: str) -> None:
    with pytest.raises(psycopg.errors.InvalidParameterValue, match=problem):
        db.execute("select supervisor.enqueue_many(%s)", [json.dumps({"like": {"kind": "a", **like}, "each": each})])
