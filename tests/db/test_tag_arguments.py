"""Braces in tags are filled as those in keys are, but no job is refused for them."""

import json
import random
import warnings

import pytest

from supervisor import NewJob, enqueue, enqueue_many, handler
from supervisor.core.model.keys import fill_keys
from supervisor.schedules import add_schedule, run_schedule
from tests.db.shared import shares_db
from tests.support.declarations import declare
from tests.support.key_templates import (
    IN_PYTHON,
    IN_SQL,
    PAYLOADS,
    stored_as,  # noqa: F401
)

pytestmark = shares_db
EXPECTED = [["a_1", "eu", "{other}"], ["a_{region}", "us", "{other}"], ["a_1", "eu", "{other}"]]


@pytest.fixture
def tagged(db):
    @handler("tags.sync", tags=["a_{account}", "{region}", "{other}"])
    def tagged(account: int | str, region: str = "eu") -> None: ...

    declare(db, {tagged.kind: tagged.declared})
    return tagged


def tags(db):
    return [row[0] for row in db.rows("select tags from supervisor.jobs order by id")]


@pytest.mark.usefixtures("stored_as")
@pytest.mark.parametrize("way", IN_PYTHON)
def test_every_way_in_python_fills_the_tags(db, tagged, way):
    conn = db.connect()
    for payload in PAYLOADS:
        IN_PYTHON[way](conn, tagged, payload)
    assert tags(db) == EXPECTED


@pytest.mark.parametrize("call", IN_SQL)
def test_every_way_in_sql_fills_the_tags(db, tagged, call):
    for payload in PAYLOADS:
        db.execute(f"select from supervisor.{call.replace('keys.', 'tags.')}", [json.dumps(payload)])
    assert tags(db) == EXPECTED


@pytest.mark.usefixtures("stored_as")
def test_each_job_has_its_own_tags_filled(db, tagged):
    conn, own = db.connect(), ["n{account}"]
    enqueue(conn, "unknown", {"account": 0}, tags=own)
    enqueue_many(conn, [NewJob("unknown", {"account": n}, tags=own) for n in (1, 2)])
    tagged.at(tags=own).enqueue_many(conn, [{"account": 3}, {"account": 4}])
    enqueue_many(conn, [NewJob(tagged.kind, {"account": n}, tags=own) for n in (5, 6)])
    add_schedule(conn, "one", tagged.kind, {"account": 7}, every=60, tags=own)
    run_schedule(conn, "one")
    assert tags(db) == [["n0"], ["n1"], ["n2"], *([f"a_{n}", "eu", f"n{n}", "{other}"] for n in range(3, 8))]


def test_python_and_sql_make_the_same_tags_and_warn_of_the_same(db):
    rng, conn, notices, warned = random.Random(1), db.connect(), [], 0
    conn.add_notice_handler(notices.append)
    values = [1, 2.50, None, True, "", "x,y", " x", "x\xa0", "\x85", "é" * 99, "{b}", "\n", [1], {}]
    for _ in range(300):
        tag = "".join(rng.choices(["{a}", "{b}", "{a.b}", "{c}", "{", "}", "t:", "%"], k=rng.randint(1, 3)))
        payload = json.dumps({"a": rng.choice(values), "b": rng.choice(values)})
        with warnings.catch_warnings(record=True, action="always") as said:
            made = fill_keys({"tags": [tag]}, payload, {})["tags"]
        [job] = conn.execute("select id from supervisor.enqueue('k', %s, tags => %s)", [payload, [tag]]).fetchone()
        warned += len(said)
        assert (db.value("select tags from supervisor.job where id = %s", [job]), len(notices)) == (made, warned), (
            payload
        )
    assert 50 < warned < 250


def test_a_queue_that_names_an_argument_gets_a_warning():
    with pytest.warns(RuntimeWarning, match="keeps its braces"):

        @handler("tags.queue", queue="q{tenant}")
        def queued(tenant: int) -> None: ...
