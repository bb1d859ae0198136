"""`max_delay`: steady calls cannot postpone a debounced job forever."""

from collections.abc import Callable
from datetime import datetime, timedelta
from typing import Any

import psycopg
import pytest

from supervisor import NewJob, enqueue, enqueue_many
from tests.db.shared import shares_db
from tests.support.database import Database
from tests.support.queue import Holder, stored

pytestmark = shares_db

Debounce = Callable[..., dict[str, Any]]
WITH_KEYS = pytest.mark.parametrize(
    "keys",
    [
        {},
        {"unique_states": ["queued"]},
        {"ordering_key": "o"},
        {"concurrency_key": "c", "concurrency_limit": 5},
        {"fair_key": "f"},
    ],
    ids=str,
)


@pytest.fixture(params=["enqueue", "enqueue_many"])
def debounce(db: Database, request: pytest.FixtureRequest) -> Debounce:
    """Enqueue or replace the job, and return its row."""
    conn = db.connect()

    def call(n: int = 0, **options: Any) -> dict[str, Any]:
        options = {"unique_key": "k", "in_": 3600, "max_delay": 3600, **options}
        if request.param == "enqueue":
            row = stored(db, enqueue(conn, "a", {"n": n}, on_conflict="replace", **options).id)
        else:
            row = stored(db, enqueue_many(conn, [NewJob("a", {"n": n}, **options)], on_conflict="replace")[0].id)
        return row | {name: datetime.fromisoformat(row[name]) for name in ("run_at", "created_at")}

    return call


def admit(db: Database) -> None:
    db.rows("select from supervisor.pass_gates('-infinity', 1000)")


@WITH_KEYS
def test_calls_postpone_the_job_up_to_the_limit_of_the_first(debounce: Debounce, keys: dict[str, Any]) -> None:
    first = debounce(in_=600, **keys)
    limit = first["created_at"] + timedelta(hours=1)
    assert first["run_at"] < debounce(in_=600, **keys)["run_at"] < limit
    for n in (1, 2):
        job = debounce(n, **keys)
        assert (job["id"], job["run_at"], job["payload"]) == (first["id"], limit, {"n": n})


@WITH_KEYS
def test_an_overdue_job_keeps_its_position_and_takes_the_last_payload(
    db: Database, debounce: Debounce, keys: dict[str, Any]
) -> None:
    first = debounce(in_=0, max_delay=1e-6, **keys)
    admit(db)
    enqueue(db.connect(), "later", fair_key=keys.get("fair_key"))
    assert debounce(1, **keys)["payload"] == {"n": 1}
    assert [job.id for job in Holder(db).claim(1).jobs] == [first["id"]]


@pytest.mark.parametrize("changed", [{"queue": "other"}, {"ordering_key": "o"}, {"fair_key": "f"}], ids=str)
def test_an_overdue_job_takes_a_new_queue_or_key_and_stays_due(debounce: Debounce, changed: dict[str, Any]) -> None:
    first = debounce(in_=0, max_delay=1e-6)
    job = debounce(**changed)
    assert changed.items() <= job.items()
    assert job["run_at"] < first["run_at"] + timedelta(minutes=30)


def test_the_period_restarts_once_after_a_failed_run(db: Database, debounce: Debounce) -> None:
    debounce(in_=0, max_delay=1e-6)
    holder = Holder(db)
    holder.settle(holder.claim(1).jobs, "failed", error="no")
    again = debounce()
    assert (again["attempts"], again["run_at"]) == (0, again["created_at"] + timedelta(hours=1))
    assert debounce()["run_at"] == again["run_at"]


def test_the_period_does_not_restart_when_workers_pass_the_job_on(db: Database, debounce: Debounce) -> None:
    first = debounce(in_=0, max_delay=1e-6)
    holder = Holder(db)
    for _ in range(2):
        assert holder.settle(holder.claim(1).jobs, "released", reason="paced")
    assert debounce()["run_at"] == first["run_at"]


def test_a_call_without_max_delay_removes_the_limit(debounce: Debounce) -> None:
    first = debounce()
    job = debounce(max_delay=None)
    assert job["run_at"] > first["run_at"]
    assert job["headers"] == {}


def test_max_delay_needs_a_unique_key(db: Database) -> None:
    with pytest.raises(psycopg.errors.InvalidParameterValue, match="max_delay is given, and unique_key is not"):
        enqueue(db.connect(), "a", max_delay=5)
    with pytest.raises(psycopg.errors.InvalidParameterValue, match="max_delay is given, and unique_key is not"):
        db.rows("select supervisor.enqueue('a', max_delay => '5 s')")


def test_the_handler_may_supply_the_key(db: Database, debounce: Debounce) -> None:
    db.rows("""select supervisor.declare_kinds('{"a": {"unique_key": "declared"}}', 60)""")
    first, job = debounce(unique_key=None), debounce(unique_key=None)
    assert (job["id"], job["run_at"]) == (first["id"], first["run_at"])


def test_max_delay_never_shortens_the_first_delay(debounce: Debounce) -> None:
    first = debounce(max_delay=3)
    assert first["run_at"] == debounce(max_delay=3)["run_at"] == first["created_at"] + timedelta(hours=1)
    at = first["run_at"]
    for run_at in (at, at + timedelta(days=1)):
        assert debounce(unique_key="other", in_=None, run_at=run_at, max_delay=3)["run_at"] == at


def test_a_handler_may_declare_max_delay(db: Database, debounce: Debounce) -> None:
    db.rows("""select supervisor.declare_kinds('{"a": {"max_delay": 600}}', 60)""")
    first = debounce(in_=60, max_delay=None)
    assert debounce(max_delay=None)["run_at"] == first["created_at"] + timedelta(minutes=10)
