"""The guides to jobs: their tables, and the examples that need more than one successful job."""

import re
from datetime import UTC, datetime, timedelta
from typing import Any
from unittest.mock import ANY, Mock

import psycopg
import pytest

from manual.pages import DOCS
from supervisor import Backoff, enqueue
from supervisor.core.features.cron.timetable import Timetable
from supervisor.core.model.cron import check_missed
from supervisor.testing import drain, run
from tests.support.database import Database
from tests.support.pages import examples
from tests.support.queue import Holder

UNITS = {"s": 1, "min": 60, "h": 3600}


def declared(page: str, **names: Any) -> dict[str, Any]:
    """Run the example of *page*, and return the names that it defines."""
    [example] = examples(page, __file__)
    names["__name__"] = "page"
    exec(example.code, names)
    return names


def test_the_table_of_delays_shows_the_default_backoff() -> None:
    page = (DOCS / "retries.md").read_text(encoding="utf-8")
    rows = re.findall(r"(?m)^\| (\d+) \| (\d+) (\w+) \| (\d+) (\w+) \|$", page)
    assert len(rows) == 9
    for attempt, delay, delay_unit, total, total_unit in rows:
        delays = [Backoff().upper(number) for number in range(1, int(attempt) + 1)]
        assert round(delays[-1] / UNITS[delay_unit]) == int(delay)
        assert round(sum(delays) / UNITS[total_unit]) == int(total)


def test_the_alert_is_sent_once_after_the_last_attempt(db: Database) -> None:
    chat, prices = Mock(), Mock()
    prices.fetch.side_effect = ConnectionError("no route")
    names = declared("retries.md", chat=chat, prices=prices)
    with psycopg.connect(db.conninfo) as conn:
        job = names["fetch_prices"].enqueue(conn)
        while drain(conn, ahead=timedelta(minutes=5)):  # each call makes one attempt
            pass
    assert prices.fetch.call_count == 3
    [call] = chat.post.call_args_list
    assert call.args[0].startswith(f"Job {job.id} (prices.fetch) failed: ConnectionError: no route")


def test_a_periodic_job_bills_up_to_its_scheduled_time() -> None:
    payments = Mock()
    bill = declared("cron.md", payments=payments)["bill_usage"]
    assert run(bill.at(headers={"tick": "2030-02-01T00:00:00Z"}), customer_id=42).status == "done"
    payments.charge.assert_called_once_with(42, until="2030-02-01T00:00:00Z", idempotency_key=ANY)


@pytest.mark.parametrize(("missed", "hours"), [("once", [11]), ("skip", []), (24, [9, 10, 11])])
def test_the_table_of_missed_runs_shows_what_is_enqueued(missed: str | int, hours: list[int]) -> None:
    first = datetime(2030, 1, 31, 9, tzinfo=UTC)
    due = Timetable("0 * * * *").due(first, first.replace(hour=11, minute=30), check_missed(missed))
    assert [tick.hour for tick in due.to_fire] == hours
    page = (DOCS / "cron.md").read_text(encoding="utf-8")
    [jobs] = re.findall(rf'(?m)^\| `missed="?{missed}"?`.* \| (.+) \|$', page)
    assert [int(hour) for hour in re.findall(r"(\d\d):00", jobs)] == hours


def test_debouncing_merges_changes_but_misses_none_while_the_job_runs(db: Database) -> None:
    conn = db.connect()
    for _ in range(2):
        declared("enqueue.md", conn=conn, enqueue=enqueue)
    db.execute("update supervisor.job set run_at = now()")
    assert len(Holder(db).claim(2).jobs) == 1

    for _ in range(2):
        declared("enqueue.md", conn=conn, enqueue=enqueue)

    assert db.statuses() == {"running": 1, "queued": 1}
