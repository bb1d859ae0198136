"""Tags: stored alike by every way to add a job, kept to its end, refused if odd, and found without reading all jobs."""

import json
from collections.abc import Callable
from typing import Any

import psycopg
import pytest

from supervisor import NewJob, cancel_jobs, enqueue, enqueue_batch, enqueue_many, handler, retry_jobs
from supervisor.core.adapters.psycopg import PsycopgAdapter
from supervisor.core.client.enqueueing import COPY_ABOVE
from supervisor.core.control import paging
from supervisor.core.control.selection import select
from supervisor.errors import InvalidHandler, InvalidJob
from supervisor.schedules import add_schedule, run_schedule
from tests.db.shared import own_db, shares_db
from tests.support.database import Database
from tests.support.declarations import declare
from tests.support.queue import Conn, Holder

pytestmark = shares_db

ODD = ["NULL", "é" * 100, "a b", '"\\{x}%s', "Zebra", "a b"]
STORED = "select distinct tags from supervisor.jobs"


@handler("tags.invoice", tags=("billing", "a b"))
async def invoice() -> None: ...


def _scheduled(conn: Conn, kind: str, options: dict[str, Any]) -> None:
    add_schedule(conn, "s", kind, cron="0 0 1 1 *", **options)
    run_schedule(conn, "s")


WAYS: dict[str, Callable[[Conn, str, dict[str, Any]], object]] = {
    "one": lambda conn, kind, options: enqueue(conn, kind, **options),
    "keyed": lambda conn, kind, options: enqueue(conn, kind, unique_key="u", ordering_key="o", **options),
    "many": lambda conn, kind, options: enqueue_many(
        conn, [NewJob(kind, **options), NewJob(kind, unique_key="u", **options), NewJob(kind, fair_key="f", **options)]
    ),
    "large": lambda conn, kind, options: enqueue_many(conn, [NewJob(kind, **options)] * (COPY_ABOVE + 1)),
    "batch": lambda conn, kind, options: enqueue_batch(conn, [NewJob(kind, **options)], NewJob(kind, **options)),
    "schedule": _scheduled,
    "sql": lambda conn, kind, options: conn.execute(
        "select supervisor.enqueue(%s, tags => %s)", [kind, options.get("tags")]
    ),
    "json": lambda conn, kind, options: conn.execute(
        "select supervisor.enqueue_many(%s)", [json.dumps([{"kind": kind, **options}])]
    ),
}


@pytest.mark.parametrize("way", WAYS)
def test_a_job_has_its_own_tags_and_those_of_its_handler(db: Database, way: str) -> None:
    declare(db, {invoice.kind: invoice.declared})
    conn = db.connect(autocommit=False)
    cases: list[tuple[str, dict[str, Any], list[str] | None]] = [
        ("other", {"tags": ODD}, sorted(set(ODD))),
        ("other", {"tags": []}, None),
        (invoice.kind, {}, ["a b", "billing"]),
        (invoice.kind, {"tags": ODD}, sorted({*ODD, "billing"})),
    ]
    for kind, options, stored in cases:
        WAYS[way](conn, kind, options)
        assert conn.execute(STORED).fetchall() == [(stored,)]
        conn.rollback()


def test_a_handler_adds_its_tags_itself(db: Database) -> None:
    @handler("tags.cron", tags={"night"}, cron="0 3 * * *")
    async def nightly() -> None: ...

    conn = db.connect()
    invoice.enqueue(conn)
    invoice.at(tags=["vip", "billing"]).enqueue_many(conn, [{}])
    enqueue(conn, invoice, tags=None)
    own = ["a b", "billing"]
    assert db.rows("select tags from supervisor.jobs order by id") == [(own,), ([*own, "vip"],), (own,)]
    assert json.loads(nightly.entries[0].options) == {"tags": ["night"]}


def test_tags_stay_to_the_end_and_claims_stay_hot(db: Database) -> None:
    conn, holder = db.connect(), Holder(db)
    for tag in ("done", "again", "dead"):
        enqueue(conn, "k", tags=[tag])
    with holder.conn.transaction():
        done, again, dead = holder.claim(3).jobs
        hot = "select n_tup_upd, n_tup_hot_upd from pg_stat_xact_user_tables where relname = 'job'"
        assert holder.conn.execute(hot).fetchone() == (3, 3)
    holder.ack(done)
    holder.settle(again, "failed")
    holder.settle(dead, "dead")
    by_status = "select status, tags from supervisor.jobs order by id"
    assert db.rows(by_status) == [("done", ["done"]), ("queued", ["again"]), ("dead", ["dead"])]
    retry_jobs(conn, tags="dead")
    cancel_jobs(conn, tags=["again"])
    assert db.rows(by_status) == [("done", ["done"]), ("cancelled", ["again"]), ("queued", ["dead"])]


def test_a_job_that_replaces_another_has_its_own_tags(db: Database) -> None:
    conn = db.connect()
    for tags, conflict, stored in ((["a"], "skip", ["a"]), (["b"], "skip", ["a"]), (["c"], "replace", ["c"])):
        options: dict[str, Any] = {"unique_key": "u", "on_conflict": conflict, "tags": tags}
        enqueue(conn, "k", **options)
        assert db.rows(STORED) == [(stored,)]


@pytest.mark.parametrize(
    "tags",
    ["vip", {"a": "b"}, [""], ["a,b"], [" a"], ["b", "a "], ["a\nb"], ["a\x00"], ["x" * 101], [None], [["a"], ["b"]],
     [str(n) for n in range(33)]],
    ids=lambda tags: ascii(tags)[:20],
)  # fmt: skip
def test_odd_tags_are_refused(db: Database, tags: Any) -> None:
    with pytest.raises(InvalidJob, match="tags"):
        NewJob("k", tags=tags)
    with pytest.raises(InvalidJob, match="tags"):
        invoice.at(tags=tags).new_job()
    with pytest.raises(InvalidHandler, match="tags"):
        handler("tags.odd", tags=tags)(invoice.fn)
    declare(db, {invoice.kind: invoice.declared})
    for kind in ("k", invoice.kind):
        with pytest.raises(psycopg.DataError, match=r"tags|u0000"):
            WAYS["json"](db.connect(), kind, {"tags": tags})
    assert db.rows(STORED) == []


def test_the_limit_counts_each_tag_once_and_with_those_of_the_handler(db: Database) -> None:
    declare(db, {invoice.kind: invoice.declared})
    conn, most = db.connect(), ["billing", *map(str, range(30))]
    WAYS["sql"](conn, invoice.kind, {"tags": most * 2})
    assert db.value("select cardinality(tags) from supervisor.jobs") == 32
    with pytest.raises(psycopg.DataError, match="tags are 33, the limit is 32"):
        WAYS["sql"](conn, invoice.kind, {"tags": [*most, "more"]})
    with pytest.raises(InvalidJob, match="are 33, the limit is 32"):
        invoice.at(tags=[*most, "more"]).enqueue(conn)


@own_db
@pytest.mark.pg("15", "18")
def test_a_tag_is_found_without_reading_all_jobs(db: Database) -> None:
    """The ids 1 to 60,000 lie in the history, the dead letters and the queue in turns. There are no statistics."""
    has = {
        "rare": lambda n: n % 7001 == 0,
        "half": lambda n: n % 2 == 0,
        "old": lambda n: n <= 300,
        "none": lambda n: 0,
    }
    tags = (
        "nullif(array_remove(array[case when mod(n, 7001) = 0 then 'rare' end, case when mod(n, 2) = 0 then 'half' end,"
        " case when n <= 300 then 'old' end], null), '{}')"
    )
    columns = "id, kind, tags, finished_at, run_at, created_at, claims, attempts, max_attempts, crashes, max_crashes, priority, queue"  # noqa: E501
    ended = f"n, 'k', {tags}, now(), now(), now(), 1, 1, 20, 0, 3, 0, 'q'"
    db.execute(
        f"insert into supervisor.history ({columns}) select {ended} from generate_series(1, 60000, 3) n;"
        f"insert into supervisor.dead_letter ({columns}, status, reason, payload, headers, errors)"
        f" select {ended}, 'dead', 'attempts', '{{}}', '{{}}', '[]' from generate_series(2, 60000, 3) n;"
        f"insert into supervisor.job (id, kind, tags) select n, 'k', {tags} from generate_series(3, 60000, 3) n"
    )
    read = (
        "select sum(pg_stat_get_xact_tuples_fetched(oid) + case when relkind = 'r' then"
        " pg_stat_get_xact_tuples_returned(oid) else 0 end)"
        " from pg_class where relnamespace = 'supervisor'::regnamespace"
    )
    for wanted in (["rare"], ["half"], ["old"], ["none"], ["rare", "half"], ["half", "old"]):
        matching = [n for n in range(60_000, 0, -1) if all(has[tag](n) for tag in wanted)]
        with db.connect(autocommit=False) as conn:
            run, selection = PsycopgAdapter(conn).run, select({"tags": wanted})
            first = run(paging.page(db.schema, selection, limit=50))
            assert conn.execute(read).fetchone() < (10_000,), wanted
            assert [row.id for row in first.rows] == matching[:50]
            assert all(set(wanted) <= set(row.tags) for row in first.rows)
            assert run(paging.latest_ids(db.schema, selection, 20_000)) == matching[:20_000]
            if first.older is not None:
                second = run(paging.page(db.schema, selection, before=first.older, limit=50))
                assert [row.id for row in second.rows] == matching[50:100]
                assert run(paging.page(db.schema, selection, after=second.newer, limit=50)).rows == first.rows
