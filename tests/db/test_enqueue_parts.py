"""A bulk enqueue of several statements has the same result and the same lock order as a single statement."""

import json
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import psycopg
import pytest

from supervisor import NewJob, enqueue, enqueue_batch, enqueue_many, handler
from supervisor.core.db.queries import enqueue as enqueue_sql
from supervisor.errors import InvalidJob, UniqueConflict
from tests.support.database import Database

#: Neither the numbers nor their texts are sorted, and the last 20 repeat the first.
NUMBERS = [number * 37 % 100 for number in range(120)]
WAITING = "select count(*) from pg_stat_activity where datname = current_database() and wait_event_type = 'Lock'"


@pytest.fixture(autouse=True)
def small_parts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(enqueue_sql, "PART_JOBS", 25)


def declare(db: Database, **options: Any) -> None:
    db.execute("insert into supervisor.handler (kind, options) values ('k', %s)", [json.dumps(options)])


def in_order(db: Database, order: str, where: str = "true") -> list[int]:
    return [n for (n,) in db.rows(f"select (payload ->> 'n')::int from supervisor.job where {where} order by {order}")]


@pytest.mark.parametrize(
    "more", [{}, {"in_": 60}, {"ordering_key": "o"}, {"fair_key": "f"}, {"unique_for": 60}], ids=str
)
@pytest.mark.parametrize("on_conflict", ["skip", "replace"])
def test_jobs_keep_their_order_and_their_answers(db: Database, more: dict[str, Any], on_conflict: Any) -> None:
    jobs = [NewJob("k", {"n": n, "at": at}, unique_key="k:{n}", **more) for at, n in enumerate(NUMBERS)]
    with db.connect() as conn:
        added = enqueue_many(conn, jobs, on_conflict=on_conflict)
    assert in_order(db, "id") == in_order(db, "run_at, id") == NUMBERS[:100]
    assert [one.created for one in added] == [True] * 100 + [False] * 20
    stored: dict[int, Any] = dict(db.rows("select id, payload from supervisor.job"))
    assert [stored[one.id]["n"] for one in added] == NUMBERS
    assert stored[added[0].id]["at"] == (0 if on_conflict == "skip" else 100)


def test_fair_keys_take_turns_across_parts(db: Database) -> None:
    declare(db, unique_key="k:{n}", fair_key="{tenant}")
    with db.connect() as conn:
        enqueue_many(conn, [NewJob("k", {"n": n, "tenant": n // 50}) for n in NUMBERS])
    assert in_order(db, "run_at, id", "fair_key = '1'") == [n for n in NUMBERS[:100] if n >= 50]
    assert sum(n >= 50 for n in in_order(db, "run_at, id")[:20]) == 10


def test_a_batch_of_jobs_with_and_without_keys_keeps_its_order(db: Database) -> None:
    jobs = [NewJob("k", {"n": n}, unique_key=str(n) if n % 2 else None) for n in NUMBERS[:100]]
    with db.connect() as conn:
        with pytest.raises(InvalidJob, match=r"jobs\[100\]\.after"):
            enqueue_many(conn, [*jobs, NewJob("k", after=[10**9])])
        with pytest.raises(InvalidJob, match=r"then\.after"):
            enqueue_batch(conn, jobs, NewJob("k", after=[10**9]))
        enqueue_batch(conn, jobs, NewJob("k", {"n": -1}))
    assert in_order(db, "run_at, id") == [*NUMBERS[:100], -1]
    assert db.value("select count(*) from supervisor.job_after") == 100


@pytest.mark.parametrize("key", ["given", "template", "declared", "handler"])
def test_calls_in_opposite_orders_do_not_deadlock(db: Database, key: str) -> None:
    @handler(f"parts.{key}", unique_key="k:{n}")
    def keyed(n: int) -> None: ...

    def add(numbers: range) -> int:
        with db.connect() as conn:
            if key == "handler":
                return sum(one.created for one in keyed.enqueue_many(conn, [{"n": n} for n in numbers]))
            jobs = [
                NewJob("k", {"n": n}, unique_key={"given": f"k:{n}", "template": "k:{n}"}.get(key)) for n in numbers
            ]
            return sum(one.created for one in enqueue_many(conn, jobs))

    if key == "declared":
        declare(db, unique_key="k:{n}")
    with ThreadPoolExecutor() as pool, db.connect(autocommit=False) as holder:
        enqueue(holder, "k", unique_key="k:50")
        calls = [pool.submit(add, numbers) for numbers in (range(100), range(99, -1, -1))]
        db.wait_for(WAITING, 2)
        holder.rollback()
        assert sorted(call.result() for call in calls) == [0, 100]


@pytest.mark.parametrize("key", ["k:{n}", None])
def test_a_conflict_names_the_stored_key(db: Database, key: str | None) -> None:
    declare(db, unique_key="k:{n}")
    with db.connect() as conn:
        holder = enqueue(conn, "k", {"n": 74})
        with pytest.raises(UniqueConflict, match="'k:74'"):
            enqueue(conn, "k", {"n": 74}, unique_key=key, on_conflict="raise")
        with pytest.raises(UniqueConflict) as caught:
            enqueue_many(conn, [NewJob("k", {"n": n}, unique_key=key) for n in NUMBERS], on_conflict="raise")
    assert caught.value.args == ("k:74", holder.id, 20, "")
    assert in_order(db, "id") == [74]


def test_several_copy_statements_are_atomic_in_autocommit(db: Database, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(enqueue_sql, "_COPY_JOBS", 1000)
    db.execute("alter table supervisor.job add check (payload ->> 'n' <> '3000')")
    jobs = [NewJob("k", {"n": n}) for n in range(3001)]
    with db.connect() as conn:
        with pytest.raises(psycopg.errors.CheckViolation):
            enqueue_many(conn, jobs)
        assert len(enqueue_many(conn, jobs[:-1])) == 3000
    assert in_order(db, "run_at, id") == list(range(3000))
    assert db.value("select count(distinct cmin::text) from supervisor.job") == 3


@pytest.mark.parametrize(
    ("ids", "at"),
    [
        ("array[1]", "at"),
        ("array[0]", "at"),
        ("array[ids[1] + 1]", "at"),
        ("ids || ids", "at"),
        ("ids", "'2020-01-01'"),
    ],
)
def test_a_part_is_rejected_without_its_reservation(db: Database, ids: str, at: str) -> None:
    db.execute("select supervisor.cancel_job(array[id]) from supervisor.enqueue('k')")
    part = f"""jsonb_build_object('part', '[{{"kind": "k"}}]'::jsonb, 'ids', {ids}, 'at', {at})"""
    with pytest.raises(psycopg.errors.InvalidParameterValue, match="ids"):
        db.execute(f"select supervisor.enqueue_many({part}) from supervisor.reserve_ids(1, false)")
